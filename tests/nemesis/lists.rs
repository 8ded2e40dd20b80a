//! Transactions that append to lists and read them, on keys of all shards. The order of a list's elements shows in which order the
//! transactions were executed, so that the checker can find cycles. In a pipeline, each command is a transaction that follows the one
//! before it.
//!
//! A list is a string: `APPEND key "7,"` appends 7. After `LENGTH` elements, a new key takes the list's place.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::RngExt;
use test_support::checker::list_append::{Op, Outcome, Txn};

use super::unknowns::KnownOutcome;
use super::world::{Session, World, lock};
use test_support::wire::{Fate, Reply, words};

/// How many lists are in use at a time.
const LISTS: u64 = 24;
const LENGTH: u64 = 100;
/// A part of all requests goes to these places, so that transactions, scripts and plain writes meet on a few keys.
const HOT: u64 = 3;
/// The places from this one on are on one shard.
const TOGETHER: u64 = 14;
/// Appends to lists and reads them, one after another. Finds the keys among its arguments if there are none in `KEYS`.
const SCRIPT: &str = "
    local keys, out = KEYS, {}
    if #keys == 0 then
        keys = {}
        for i = 1, #ARGV / 2 do keys[i] = table.remove(ARGV) end
    end
    for i, key in ipairs(keys) do
        out[i] = ARGV[i] == '' and redis.call('get', key) or ARGV[i] ~= '' and redis.call('append', key, ARGV[i])
    end
    return out";
/// How many lists a read at the end takes in one transaction.
const READ_AT_ONCE: usize = 50;

/// What all clients saw, and the ids of the transactions whose outcome they didn't see.
#[derive(Debug, Default)]
pub struct History {
    pub txns: Vec<Txn>,
    /// Each id with the index of its transaction.
    pub ids: Vec<(usize, String)>,
}

pub struct Lists {
    /// For each place, how many elements were ever appended or tried. Key and element follow from this number.
    places: Vec<AtomicU64>,
    pub history: Mutex<History>,
}

fn name(world: &World, key: u64) -> String {
    let tag = if key % LISTS >= TOGETHER { "{together}" } else { "" };
    world.key(&format!("list:{tag}{key}"))
}

fn parse(world: &World, reply: &Reply) -> Vec<u64> {
    let text = match reply {
        Reply::Nil => return Vec::new(),
        other => other.text(),
    };
    let list = text.as_deref().and_then(|text| {
        let numbers = text.strip_suffix(',')?.split(',');
        numbers
            .map(|number| number.parse().ok())
            .collect::<Option<Vec<u64>>>()
    });
    list.unwrap_or_else(|| {
        world.found(format!("{reply:?} is not a list"));
        Vec::new()
    })
}

impl Lists {
    pub fn new() -> Lists {
        Lists {
            places: (0..LISTS).map(|_| AtomicU64::new(0)).collect(),
            history: Mutex::default(),
        }
    }

    fn key_at(place: u64, count: u64) -> u64 {
        (count / LENGTH) * LISTS + place
    }

    fn some_place(session: &mut Session) -> u64 {
        let places = if session.chance(40) { HOT } else { LISTS };
        session.rng.random_range(0..places)
    }

    fn some_key(&self, session: &mut Session) -> u64 {
        self.current_key(Lists::some_place(session))
    }

    fn current_key(&self, place: u64) -> u64 {
        let at = usize::try_from(place).expect("it is small");
        Lists::key_at(place, self.places[at].load(Ordering::Relaxed))
    }

    fn append(&self, session: &mut Session) -> Op {
        let place = Lists::some_place(session);
        let at = usize::try_from(place).expect("it is small");
        let count = self.places[at].fetch_add(1, Ordering::Relaxed);
        Op::Append {
            key: Lists::key_at(place, count),
            element: count,
        }
    }

    fn read(&self, session: &mut Session) -> Op {
        Op::Read {
            key: self.some_key(session),
            list: None,
        }
    }

    fn some_ops(&self, session: &mut Session) -> Vec<Op> {
        let count = session.rng.random_range(1..=4);
        let op = |_| {
            if session.chance(60) {
                self.append(session)
            } else {
                self.read(session)
            }
        };
        (0..count).map(op).collect()
    }

    pub fn step(&self, session: &mut Session) {
        match session.rng.random_range(0..34) {
            28..=31 => self.interactive(session),
            32.. => self.conditional(session),
            0 | 20..=23 => self.one_command(session),
            24..=27 => self.read_one_shard(session),
            1..=4 => self.watched(session),
            5..=7 => {
                let count = session.rng.random_range(2..=4);
                let reads = (0..count).map(|_| self.read(session)).collect();
                self.transaction(session, reads);
            }
            8..=9 => self.pipeline(session),
            _ => {
                let ops = self.some_ops(session);
                self.transaction(session, ops);
            }
        }
    }

    fn one_command(&self, session: &mut Session) {
        let op = if session.chance(50) {
            self.append(session)
        } else {
            self.read(session)
        };
        let invoked = session.world.time();
        let request = command(session.world, &op);
        let request: Vec<&str> = request.iter().map(String::as_str).collect();
        let fate = as_transaction(session.call(&request));
        self.note(session, invoked, vec![op], fate, 0);
    }

    /// An `MGET` of many lists of one shard. Unlike a read over shards, it isn't checked by a second round.
    fn read_one_shard(&self, session: &mut Session) {
        let keys: Vec<u64> = (TOGETHER..LISTS).map(|place| self.current_key(place)).collect();
        let names: Vec<String> = keys.iter().map(|&key| name(session.world, key)).collect();
        let mut request = vec!["MGET"];
        request.extend(names.iter().map(String::as_str));
        let invoked = session.world.time();
        let fate = session.call(&request);
        let reads = keys.into_iter().map(|key| Op::Read { key, list: None });
        self.note(session, invoked, reads.collect(), fate, 0);
    }

    /// 2 commands, or 6 to 12, in one write and without MULTI: only reads, only appends, or both.
    fn pipeline(&self, session: &mut Session) {
        let count = if session.chance(40) {
            session.rng.random_range(6..=12)
        } else {
            2
        };
        let appends = [0, 50, 100][session.rng.random_range(0..3)];
        let op = |_| {
            if session.chance(appends) {
                self.append(session)
            } else {
                self.read(session)
            }
        };
        let ops: Vec<Op> = (0..count).map(op).collect();
        let requests: Vec<_> = ops.iter().map(|op| command(session.world, op)).collect();
        let invoked = session.world.time();
        let fates = session.pipeline(&requests);
        let mut follows = None;
        for (op, fate) in ops.into_iter().zip(fates) {
            if let Some(index) = self.note(session, invoked, vec![op], as_transaction(fate), 0) {
                lock(&self.history).txns[index].follows = follows.replace(index);
            }
        }
    }

    fn transaction(&self, session: &mut Session, ops: Vec<Op>) {
        let invoked = session.world.time();
        let fate = if session.chance(40) {
            let request = script(session.world, &ops, session.chance(50));
            let request: Vec<&str> = request.iter().map(String::as_str).collect();
            session.call(&request)
        } else {
            let commands: Vec<_> = ops.iter().map(|op| command(session.world, op)).collect();
            session.multi(&commands)
        };
        self.note(session, invoked, ops, fate, 0);
    }

    /// WATCH and GET of one or two keys, then appends if these keys haven't changed. So the GETs belong to the transaction.
    fn watched(&self, session: &mut Session) {
        let invoked = session.world.time();
        let count = session.rng.random_range(1..=2);
        let mut ops: Vec<Op> = (0..count).map(|_| self.read(session)).collect();
        let mut requests = vec![words(&["WATCH"])];
        for op in &ops {
            let get = command(session.world, op);
            requests[0].push(get[1].clone());
            requests.push(get);
        }
        let Some(replies) = session.look(&requests) else {
            return session.move_on();
        };
        for (op, reply) in ops.iter_mut().zip(&replies[1..]) {
            if let Op::Read { list, .. } = op {
                *list = Some(parse(session.world, reply));
            }
        }
        let read = ops.len();
        for _ in 0..session.rng.random_range(1..=2) {
            ops.push(self.append(session));
        }
        let commands: Vec<_> = ops[read..].iter().map(|op| command(session.world, op)).collect();
        let fate = session.multi(&commands);
        self.note(session, invoked, ops, fate, read);
    }

    /// One command after the other, between BEGIN and COMMIT. Whatever the outcome is, its reads must fit one moment.
    fn interactive(&self, session: &mut Session) {
        let (invoked, mut ops) = (session.world.time(), vec![self.read(session)]);
        ops.extend(self.some_ops(session));
        let mut is_open = session.look(&[words(&["BEGIN", "PINNED"])]).is_some();
        for op in &mut ops {
            let reply = is_open
                .then(|| session.look(&[command(session.world, op)]))
                .flatten();
            is_open = reply.is_some();
            if let (Op::Read { list, .. }, Some(reply)) = (op, reply) {
                *list = Some(parse(session.world, &reply[0]));
            }
        }
        let view = Txn::view(session.id, (invoked, session.world.time()), &ops);
        let fate = if is_open {
            session.call(&["COMMIT"])
        } else {
            session.move_on();
            Fate::Conflict
        };
        let read = ops.len();
        if let Fate::Done(_) = fate {
            self.note(session, invoked, ops, Fate::Done(Reply::Array(Vec::new())), read);
        } else {
            ops.retain(|op| matches!(op, Op::Append { .. }));
            self.note(session, invoked, ops, fate, 0);
            lock(&self.history).txns.push(view);
        }
    }

    /// A GET, then a transaction on the condition that the key still has this value. So the GET belongs to the transaction.
    fn conditional(&self, session: &mut Session) {
        let key = self.some_key(session);
        let name = name(session.world, key);
        let Some(seen) = session.look(&[words(&["GET", &name])]) else {
            return;
        };
        let (list, ops) = (Some(parse(session.world, &seen[0])), self.some_ops(session));
        let exec = match seen[0].text() {
            Some(value) => words(&["EXEC", "IFEQ", &name, &value]),
            None => words(&["EXEC", "NX", &name]),
        };
        let commands = ops.iter().map(|op| command(session.world, op));
        let requests: Vec<_> = [words(&["MULTI"])]
            .into_iter()
            .chain(commands)
            .chain([exec])
            .collect();
        let invoked = session.world.time();
        let fate = session.transact(&requests);
        self.note(
            session,
            invoked,
            [vec![Op::Read { key, list }], ops].concat(),
            fate,
            1,
        );
    }

    /// Adds a transaction to the history and returns its index, unless its reply is malformed. `before`: how many of its ops were reads
    /// before MULTI.
    fn note(
        &self,
        session: &Session,
        invoked: u64,
        mut ops: Vec<Op>,
        fate: Fate,
        before: usize,
    ) -> Option<usize> {
        let at = session.world.time();
        let mut id = None;
        let outcome = match fate {
            Fate::Done(Reply::Array(replies)) if replies.len() + before == ops.len() => {
                for (op, reply) in ops[before..].iter_mut().zip(&replies) {
                    match (op, reply) {
                        (Op::Read { list, .. }, reply) => *list = Some(parse(session.world, reply)),
                        (Op::Append { .. }, Reply::Int(_)) => {}
                        (op, reply) => session.world.found(format!("{op:?} got {reply:?}")),
                    }
                }
                Outcome::Committed { at }
            }
            Fate::Done(reply) => {
                session.world.found(format!("{ops:?} got {reply:?}"));
                return None;
            }
            Fate::Conflict | Fate::Refused(_) => Outcome::Aborted { at },
            Fate::Open(open) => {
                id = Some(open);
                Outcome::Unknown
            }
            Fate::Lost(_) => Outcome::Unknown,
        };
        if outcome == Outcome::Unknown {
            // Without a commit, the reads after WATCH belong to no transaction.
            for op in &mut ops {
                if let Op::Read { list, .. } = op {
                    *list = None;
                }
            }
        }
        let mut history = lock(&self.history);
        let index = history.txns.len();
        history.ids.extend(id.map(|id| (index, id)));
        history.txns.push(Txn {
            client: session.id,
            invoked,
            outcome,
            ops,
            follows: None,
        });
        Some(index)
    }

    /// Reads all lists once more, without concurrent writes. Completes the history.
    ///
    /// # Errors
    /// If a read fails.
    pub fn read_all(&self, session: &mut Session) -> Result<(), String> {
        let mut keys = Vec::new();
        for (place, count) in (0..).zip(&self.places) {
            let count = count.load(Ordering::Relaxed);
            keys.extend((0..=count / LENGTH).map(|generation| generation * LISTS + place));
        }
        for some in keys.chunks(READ_AT_ONCE) {
            let reads: Vec<Op> = some.iter().map(|&key| Op::Read { key, list: None }).collect();
            let commands: Vec<_> = reads.iter().map(|op| command(session.world, op)).collect();
            let invoked = session.world.time();
            let fate = session.multi(&commands);
            if !matches!(fate, Fate::Done(_)) {
                return Err(format!("the last read of {} lists: {fate:?}", some.len()));
            }
            self.note(session, invoked, reads, fate, 0);
        }
        Ok(())
    }
}

/// The fate of a single command, with its reply in an array as `EXEC` gives it.
fn as_transaction(fate: Fate) -> Fate {
    match fate {
        Fate::Done(reply) => Fate::Done(Reply::Array(vec![reply])),
        fate => fate,
    }
}

fn command(world: &World, op: &Op) -> Vec<String> {
    match op {
        Op::Append { key, element } => words(&["APPEND", &name(world, *key), &format!("{element},")]),
        Op::Read { key, .. } => words(&["GET", &name(world, *key)]),
    }
}

/// The same operations as a script. `named`: its keys are in `KEYS`.
fn script(world: &World, ops: &[Op], named: bool) -> Vec<String> {
    let of = |op: &Op| match op {
        Op::Append { key, element } => (name(world, *key), format!("{element},")),
        Op::Read { key, .. } => (name(world, *key), String::new()),
    };
    let (keys, elements): (Vec<String>, Vec<String>) = ops.iter().map(of).unzip();
    let mut request = words(&["EVAL", SCRIPT, &(if named { keys.len() } else { 0 }).to_string()]);
    if named {
        request.extend(keys.into_iter().chain(elements));
    } else {
        request.extend(elements.into_iter().chain(keys.into_iter().rev()));
    }
    request
}

/// Uses what `TXN STATUS` said about unknown outcomes. Returns an error for each committed transaction of which elements are missing.
/// Aborted transactions are marked as aborted in the history, so that the checkers notice if their elements are there.
pub fn apply_outcomes(world: &World, history: &mut History) -> Vec<String> {
    let reads = history.txns.iter().flat_map(|txn| &txn.ops);
    let mut there = BTreeSet::new();
    for op in reads {
        if let Op::Read {
            key,
            list: Some(list),
        } = op
        {
            there.extend(list.iter().map(|&element| (*key, element)));
        }
    }
    let mut wrong = Vec::new();
    for (index, id) in &history.ids {
        let txn = &mut history.txns[*index];
        match world.unknowns.told(id) {
            Some(KnownOutcome::Committed) => {
                let is_lost = |op: &Op| match op {
                    Op::Append { key, element } => !there.contains(&(*key, *element)),
                    Op::Read { .. } => false,
                };
                if txn.ops.iter().any(is_lost) {
                    wrong.push(format!(
                        "{id} is reported as committed, but elements are missing: {txn:?}"
                    ));
                }
            }
            // It ended at some time before now; nothing more is known.
            Some(KnownOutcome::Aborted) => txn.outcome = Outcome::Aborted { at: world.time() },
            _ => {}
        }
    }
    wrong
}
