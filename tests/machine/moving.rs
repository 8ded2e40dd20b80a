//! Slots that move from one state machine to another, step by step, while clients go on. Each reply must be that of a third machine, which
//! never gives anything away.
//!
//! ```text
//!  client ─▶ the shard that the map names ──Moved──▶ the move goes on, then again
//!       └──▶ the model ─▶ the same reply
//! ```
//!
//! `tests/mutations.rs` runs this with each planted fault about moves.

mod mover;

use std::collections::BTreeMap;

use quorate_base::slot::slot_of;
use quorate_base::{AttemptId, Millis, Reply, RetryReason};
use quorate_machine::keyspace::Value;
use quorate_machine::{Condition, No, ReadOutcome, Refusal, Request, Response, Seen, SlotSet, Vote};

use self::mover::Move;
use test_support::talk::*;

const ACTIONS: usize = 90;
const KEYS: u64 = 8;
/// How often a request is sent again after it was told `Moved`.
const TRIES: usize = 5;

/// A random number generator (SplitMix64).
struct Chance(u64);

impl Chance {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % n
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// A command for one key.
    fn command(&mut self, key: &str) -> String {
        let (number, ms) = (self.below(1000), self.below(60));
        match self.below(13) {
            0..4 => format!("SET {key} {number}"),
            4 => format!("SET {key} {number} PX {}", ms + 1),
            5 => format!("APPEND {key} {number}"),
            6 => format!("DEL {key}"),
            7 => format!("PEXPIRE {key} {ms}"),
            8 => format!("RPUSH {key} {number} {ms}"),
            9 => format!("MOVE {key} 1"),
            10 => format!("HSET {key} {ms} {number}"),
            11 => format!("GETDEL {key}"),
            _ => format!("GET {key};EXISTS {key}"),
        }
    }
}

/// A prepared transaction.
struct PreparedTxn {
    key: String,
    at: usize,
    attempt: AttemptId,
}

/// Conditions that a client has got for the same key from its shard and from the model.
struct Watched {
    key: String,
    here: Condition,
    model: Condition,
}

struct World {
    chance: Chance,
    now: Millis,
    shards: [Talk; 2],
    model: Talk,
    /// The slots that the second shard has. The first has all others.
    moved: SlotSet,
    /// How many moves have left each shard, as the map knows it.
    given: [u64; 2],
    moves: Option<Move>,
    last_id: u64,
    attempts: u64,
    held: Option<PreparedTxn>,
    watched: Vec<Watched>,
    /// Conditions for absent keys that have existed since.
    outdated: Vec<(String, Condition)>,
    /// Numbered requests with their replies, from the oldest that isn't finished.
    numbered: Vec<(String, Request, Response)>,
    last_seq: u64,
    /// The version of each key after its last `SET`.
    versions: BTreeMap<String, u64>,
    /// Whether databases are exchanged. That changes the versions of all keys, not at the same moments on all shards, so nothing is
    /// watched.
    swaps: bool,
}

/// Reads as a leader does: an expiry is logged before it is reported.
fn look(talk: &mut Talk, text: &str, conditions: &[Condition]) -> Seen {
    for _ in 0..TRIES {
        match talk.read(text, conditions) {
            ReadOutcome::Ready(seen) => return seen,
            ReadOutcome::Expired => drop(talk.ask(sweep())),
            ReadOutcome::Locked => panic!("'{text}' meets a lock"),
        }
    }
    panic!("'{text}' waits for an expiry that is never logged");
}

fn moved() -> Response {
    refused(Refusal::Again(RetryReason::Moved))
}

fn agrees(vote: &Response) -> bool {
    matches!(vote, Response::Vote(Vote::Yes(_)))
}

impl World {
    fn new(seed: u64) -> World {
        World {
            chance: Chance(seed),
            now: 1000,
            shards: [Talk::shard(), Talk::shard()],
            model: Talk::shard(),
            moved: SlotSet::default(),
            given: [0, 0],
            moves: None,
            last_id: 0,
            attempts: 0,
            held: None,
            watched: Vec::new(),
            outdated: Vec::new(),
            numbered: Vec::new(),
            last_seq: 0,
            versions: BTreeMap::new(),
            swaps: seed.is_multiple_of(4),
        }
    }

    fn pass(&mut self, ms: Millis) {
        self.now += ms;
        for talk in self.shards.iter_mut().chain([&mut self.model]) {
            talk.now = self.now;
        }
    }

    /// A key that no transaction has locked.
    fn key(&mut self) -> String {
        let key = format!("k{}", self.chance.below(KEYS));
        if self.is_free(&key) { key } else { "free".into() }
    }

    fn is_free(&self, key: &str) -> bool {
        self.held.as_ref().is_none_or(|held| held.key != key)
    }

    fn owner(&self, key: &str) -> usize {
        usize::from(self.moved.contains(slot_of(key.as_bytes())))
    }

    /// Sends a request for a key to the shard that has it.
    fn ask(&mut self, key: &str, request: &Request) -> Response {
        for _ in 0..TRIES {
            let at = self.owner(key);
            let response = self.shards[at].ask(request.clone());
            if response != moved() {
                return response;
            }
            self.settle();
        }
        panic!("'{key}' moves for ever");
    }

    /// As [`World::ask`], for a read.
    fn see(&mut self, key: &str, text: &str, conditions: &[Condition]) -> Seen {
        for _ in 0..TRIES {
            let at = self.owner(key);
            let seen = look(&mut self.shards[at], text, conditions);
            if seen != Seen::Moved {
                return seen;
            }
            self.settle();
        }
        panic!("'{key}' moves for ever");
    }

    /// Sends the same request to the key's shard and to the model, which must agree.
    fn both(&mut self, key: &str, request: &Request) -> Response {
        let response = self.ask(key, request);
        let expected = self.model.ask(request.clone());
        assert_eq!(response, expected, "{request:?}");
        response
    }

    fn write(&mut self) {
        let key = self.key();
        let text = self.chance.command(&key);
        self.both(&key, &run(&text));
        if text.starts_with("SET ") {
            let version = self.shards[self.owner(&key)].version(&key);
            let before = self.versions.insert(key, version).unwrap_or(0);
            assert!(version > before, "'{text}' has version {version} after {before}");
        }
    }

    fn read(&mut self) {
        let key = self.key();
        let text = format!("GET {key};STRLEN {key}");
        let replies = |seen| match seen {
            Seen::Run { replies, .. } => replies,
            other => panic!("a read saw {other:?}"),
        };
        let seen = replies(self.see(&key, &text, &[]));
        assert_eq!(seen, replies(look(&mut self.model, &text, &[])), "{text}");
    }

    fn watch(&mut self) {
        let key = self.key();
        let text = format!("GET {key}");
        let condition = |seen| match seen {
            Seen::Run { mut touched, .. } => touched.remove(0),
            other => panic!("a read saw {other:?}"),
        };
        let here = condition(self.see(&key, &text, &[]));
        let model = condition(look(&mut self.model, &text, &[]));
        if matches!(here, Condition::Absent { .. }) && self.chance.one_in(2) {
            self.both(&key, &run(&format!("SET {key} 1;DEL {key}")));
            self.outdated.push((key, here));
        } else {
            self.watched.push(Watched {
                key,
                here: here.for_commit(),
                model: model.for_commit(),
            });
        }
    }

    /// Writes if a watched key is unchanged.
    fn write_watched(&mut self) {
        if let Some(at) = self.watched.iter().position(|watched| self.is_free(&watched.key)) {
            let Watched { key, here, model } = self.watched.remove(at);
            let text = format!("SET {key} watched");
            let response = self.ask(&key, &run_if(&text, &[here]));
            let expected = self.model.ask(run_if(&text, &[model]));
            assert_eq!(response, expected, "a condition for '{key}'");
        }
        if let Some(at) = self.outdated.iter().position(|(key, _)| self.is_free(key)) {
            let (key, condition) = self.outdated.remove(at);
            let seen = self.see(&key, &format!("GET {key}"), &[condition]);
            assert_eq!(seen, Seen::Conflict, "'{key}' existed in the meantime");
        }
    }

    fn write_numbered(&mut self) {
        if !self.numbered.is_empty() && self.chance.one_in(2) {
            let at = self.chance.below(self.numbered.len() as u64) as usize;
            let (key, request, response) = self.numbered[at].clone();
            let again = self.both(&key, &request);
            assert_eq!(again, response, "a repeated request is executed once");
            return;
        }
        if self.numbered.len() > 4 {
            self.numbered.remove(0);
        }
        self.last_seq += 1;
        let first = self.last_seq - self.numbered.len() as u64;
        let key = format!("count{}", self.chance.below(KEYS));
        let request = run(&format!("INCR {key}")).numbered(self.last_seq, first);
        let response = self.both(&key, &request);
        self.numbered.push((key, request, response));
    }

    /// Prepares a transaction on one key, or ends the one that is prepared.
    fn transact(&mut self) {
        if self.held.is_some() {
            return self.end_transaction();
        }
        let key = self.key();
        let text = format!("APPEND {key} txn;GET {key}");
        for _ in 0..TRIES {
            self.attempts += 1;
            let (at, attempt) = (self.owner(&key), attempt(self.attempts, 1));
            let vote = self.shards[at].ask(first_phase(prepare(attempt, &text)));
            if agrees(&vote) {
                assert_eq!(vote, self.model.ask(first_phase(prepare(attempt, &text))));
                self.held = Some(PreparedTxn { key, at, attempt });
                return;
            }
            assert_eq!(vote, no(No::Again(RetryReason::Moved)));
            self.settle();
        }
        panic!("'{key}' moves for ever");
    }

    fn end_transaction(&mut self) {
        if let Some(PreparedTxn { at, attempt, .. }) = self.held.take() {
            let commit = !self.chance.one_in(4);
            for talk in [&mut self.shards[at], &mut self.model] {
                assert_eq!(talk.ask(finish(attempt, commit)), Response::Done);
            }
        }
    }

    fn count_all(&mut self) {
        self.end_transaction();
        let counted = |seen| match seen {
            Seen::Run { replies, .. } => match replies[..] {
                [Reply::Int(keys)] => Some(keys),
                _ => panic!("DBSIZE answers {replies:?}"),
            },
            Seen::Moved => None,
            other => panic!("DBSIZE saw {other:?}"),
        };
        for _ in 0..TRIES {
            let given = self.given.map(Condition::Given);
            let counts = [0, 1].map(|at| counted(look(&mut self.shards[at], "DBSIZE", &given[at..=at])));
            if let [Some(one), Some(other)] = counts {
                let all = counted(look(&mut self.model, "DBSIZE", &[]));
                assert_eq!(Some(one + other), all, "each key is counted once");
                return;
            }
            self.settle();
        }
        panic!("the shards can't be counted");
    }

    /// Runs a command on all keys, as a transaction over both shards.
    fn change_all(&mut self, text: &str) {
        self.end_transaction();
        for _ in 0..TRIES {
            self.attempts += 1;
            let attempt = attempt(self.attempts, 1);
            let given = self.given.map(Condition::Given);
            let votes = [0, 1].map(|at| {
                let part = prepare_if(attempt, text, &given[at..=at]);
                self.shards[at].ask(first_phase(part))
            });
            let commit = votes.iter().all(agrees);
            for talk in &mut self.shards {
                talk.ask(finish(attempt, commit));
            }
            if commit {
                self.model.run(text);
                return;
            }
            self.settle();
        }
        panic!("'{text}' is never possible");
    }

    fn act(&mut self) {
        let passes = self.chance.below(12);
        self.pass(passes);
        match self.chance.below(24) {
            0..7 => self.write(),
            7 | 8 => self.read(),
            9 if !self.swaps => self.watch(),
            10 if !self.swaps => self.write_watched(),
            11 | 12 => self.write_numbered(),
            13 | 14 => self.transact(),
            15 => self.count_all(),
            16 if self.chance.one_in(4) => self.change_all("FLUSHALL"),
            16 if self.swaps => self.change_all("SWAPDB 0 1"),
            17 => {
                for talk in self.shards.iter_mut().chain([&mut self.model]) {
                    assert_eq!(talk.ask(sweep()), Response::Done);
                }
            }
            _ => self.go_on(),
        }
        for keyspace in self.shards.iter().map(|talk| talk.state().keyspace()) {
            assert_eq!(keyspace.digest(), keyspace.digest_by_walk());
            assert_eq!(keyspace.bytes(), keyspace.bytes_by_walk());
        }
    }

    /// Compares all keys of the two shards with those of the model.
    fn compare(&mut self) {
        self.settle();
        self.end_transaction();
        self.pass(100);
        for talk in self.shards.iter_mut().chain([&mut self.model]) {
            talk.ask(sweep());
        }
        let [mut all, other] = [0, 1].map(|at| content(&self.shards[at]));
        let keys = all.len() + other.len();
        all.extend(other);
        assert_eq!(all.len(), keys, "no key is on both shards");
        assert_eq!(all, content(&self.model));
    }
}

type Content = BTreeMap<(u16, Vec<u8>), (Value, Option<Millis>)>;

fn content(talk: &Talk) -> Content {
    let databases = talk.state().keyspace().databases();
    let keys = databases.flat_map(|(number, database)| {
        database.iter().map(move |object| {
            let held = (object.value().to_value(), object.expires());
            ((number, object.name().to_vec()), held)
        })
    });
    keys.collect()
}

/// One random run.
///
/// # Panics
/// A client has noticed a move.
pub fn run_seed(seed: u64) {
    let mut world = World::new(seed);
    for _ in 0..ACTIONS {
        world.act();
    }
    world.compare();
}
