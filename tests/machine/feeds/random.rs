//! Random runs of a cluster with a feed: transactions, expiry, eviction, flushes, restarts, and two mergers that crash. `upkeep.rs` adds
//! cuts and moves of slots.
//!
//! Each transaction of the bank writes its number to a *receipt* beside each of its accounts, so that the feed's entries can be told apart.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::AttemptId;
use quorate_base::database::key_in;
use quorate_machine::commands::FeedCommand;
use quorate_machine::{Body, Command, Condition, Prepare, Request, Response, Ticket};
use serde_json::Value as Json;

use super::cluster::Cluster;
use super::upkeep::{Cut, Move};
use super::{commands_in, words_of};
use crate::machine::digest::thawed;
use test_support::feed::{Consumer, Content, Merging, Shards, Taken, content_at, of_all_keys, running};
use test_support::rng::Rng;
use test_support::talk::*;

const ACTIONS: usize = 1200;
/// Each tag has an account, a receipt and a key of any type, in each database.
pub const TAGS: u64 = 6;
const DATABASES: u16 = 2;
const OPEN_MAX: usize = 3;

/// How often each kind of event occurred.
pub type Counts = BTreeMap<&'static str, u64>;

/// A transaction over shards.
struct Open {
    attempt: AttemptId,
    shards: Vec<u16>,
    unsent: Vec<(u16, Prepare)>,
    /// Whether it commits, and the shards that don't know that yet.
    decision: Option<(bool, Vec<u16>)>,
}

pub struct World {
    pub rng: Rng,
    pub cluster: Cluster,
    counts: Counts,
    pub cut: Option<Cut>,
    pub moving: Option<Move>,
    /// The last id of a transaction, cut or move.
    last_id: u64,
    /// The keys at each cut.
    backups: BTreeMap<u64, Content>,
    mergers: [Merging; 2],
    open: Vec<Open>,
    /// The transactions of the bank that wait for locks on their only shard.
    parked: BTreeMap<(u16, Ticket), u64>,
    /// The number of receipts of each transaction, and those that have committed.
    receipts: BTreeMap<u64, usize>,
    committed: BTreeSet<u64>,
    /// Those that had committed when each cut was made.
    committed_at: BTreeMap<u64, BTreeSet<u64>>,
    /// The states that the cluster had, in order.
    history: Vec<Content>,
    /// The digests of the shards' keys in the last of them.
    digests: Vec<u64>,
    /// All keys that may exist.
    keys: Vec<Bytes>,
}

/// The transaction of the bank that these changes belong to, and its number of receipts among them.
fn receipts_in(changes: &[Json]) -> Option<(u64, usize)> {
    let is_receipt =
        |it: &&Json| it["op"] == "SET" && it["key"].as_str().is_some_and(|key| key.starts_with('r'));
    let numbers = changes.iter().filter(is_receipt);
    let numbers: Vec<u64> = numbers
        .filter_map(|it| it["args"][0].as_str()?.parse().ok())
        .collect();
    let first = *numbers.first()?;
    assert!(
        numbers.iter().all(|it| *it == first),
        "transactions share an entry: {changes:?}"
    );
    Some((first, numbers.len()))
}

impl World {
    fn new(seed: u64) -> World {
        let names =
            (0..TAGS).flat_map(|tag| ['a', 'r', 'k'].map(|kind| Bytes::from(format!("{kind}{{{tag}}}"))));
        let keys = names.flat_map(|name| [0, 1, 2].map(|database| key_in(database, &name)));
        World {
            keys: keys.collect(),
            digests: Vec::new(),
            rng: Rng::new(seed),
            cluster: Cluster::new(),
            counts: Counts::new(),
            cut: None,
            moving: None,
            last_id: 0,
            backups: BTreeMap::new(),
            mergers: Default::default(),
            open: Vec::new(),
            parked: BTreeMap::new(),
            receipts: BTreeMap::new(),
            committed: BTreeSet::new(),
            committed_at: BTreeMap::new(),
            history: vec![Content::new()],
        }
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Notes what a backup has that is made now.
    pub fn back_up(&mut self, id: u64) {
        self.backups.insert(id, self.content());
        self.committed_at.insert(id, self.committed.clone());
    }

    /// Logs a request that may change keys. `number` is that of a transaction of the bank on this shard alone.
    fn log(&mut self, shard: u16, request: Request, number: Option<u64>) {
        let answers = self.cluster.at(shard).entry(vec![request]);
        let ticket = self.cluster.at(shard).ticket();
        self.parked.extend(number.map(|number| ((shard, ticket), number)));
        for (ticket, response) in answers {
            let number = self.parked.remove(&(shard, ticket));
            self.committed
                .extend(number.filter(|_| matches!(response, Response::Replies(_))));
        }
        self.note_state();
    }

    /// Adds the shards' keys to the history, unless a transaction is applied only in part or slots are on no shard.
    pub fn note_state(&mut self) {
        let is_torn =
            |open: &Open| matches!(&open.decision, Some((true, left)) if left.len() < open.shards.len());
        if self.open.iter().any(is_torn) || self.moving.as_ref().is_some_and(Move::is_in_transit) {
            return;
        }
        let shards = self.cluster.shards.iter().map(Talk::state);
        let digests: Vec<u64> = shards.map(|it| it.keyspace().digest()).collect();
        if digests != self.digests {
            self.digests = digests;
            self.history.push(self.content());
        }
    }

    fn content(&self) -> Content {
        let shards = self.cluster.shards.iter().map(Talk::state);
        shards.flat_map(|it| content_at(it, &self.keys)).collect()
    }

    fn database(&mut self) -> u16 {
        u16::from(self.rng.per_mille(250))
    }

    fn shard(&mut self) -> u16 {
        self.rng.index(self.cluster.shards.len()) as u16
    }

    fn owner(&self, tag: u64) -> u16 {
        self.cluster.owner(tag.to_string().as_bytes())
    }

    /// A command for the key of any type.
    fn any_write(&mut self, tag: u64) -> String {
        let (key, n, ms) = (format!("k{{{tag}}}"), self.rng.below(5), 1 + self.rng.below(150));
        match self.rng.below(20) {
            0 => format!("SET {key} {ms}"),
            1 => format!("SET {key} {n} PX {ms}"),
            2 => format!("SETBIT {key} {n} 1"),
            3..6 => format!("DEL {key}"),
            6 | 7 => format!("PEXPIRE {key} {ms}"),
            8 | 9 => format!("RPUSH {key} {n} {ms}"),
            10 => format!("LPOP {key}"),
            11 | 12 => format!("HSET {key} {n} {ms}"),
            13 => format!("HPEXPIRE {key} {ms} FIELDS 1 {n}"),
            14 => format!("SADD {key} {n} {ms}"),
            15 => format!("SPOP {key}"),
            16 => format!("ZINCRBY {key} {ms} {n}"),
            17 => format!("XADD {key} * {n} {ms}"),
            18 => format!("PERSIST {key}"),
            _ => format!("COPY {key} {key} DB 2 REPLACE"),
        }
    }

    fn write(&mut self) {
        let (tag, database) = (self.rng.below(TAGS), self.database());
        let text = self.any_write(tag);
        self.log(self.owner(tag), running(commands_in(database, &text)), None);
    }

    fn transfer(&mut self) {
        let (number, database) = (self.next_id(), self.database());
        let from = self.rng.below(TAGS);
        let to = (from + 1 + self.rng.below(TAGS - 1)) % TAGS;
        let mut parts: BTreeMap<u16, Vec<Command>> = BTreeMap::new();
        for (tag, command) in [(from, "DECRBY"), (to, "INCRBY")] {
            let mut texts = vec![format!("{command} a{{{tag}}} {number};SET r{{{tag}}} {number}")];
            if self.rng.per_mille(300) {
                texts.push(self.any_write(tag));
            }
            let part = parts.entry(self.owner(tag)).or_default();
            part.extend(commands_in(database, &texts.join(";")));
        }
        self.receipts.insert(number, 2);
        if parts.len() > 1 {
            return self.begin(number, parts);
        }
        let (shard, commands) = parts.pop_first().expect("one part");
        self.log(shard, running(commands), Some(number));
    }

    /// Flushes or swaps databases, and then writes all receipts.
    fn arrange(&mut self) {
        let (number, database) = (self.next_id(), self.database());
        let text = ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "SWAPDB 0 1"][self.rng.index(4)];
        let shards = 0..self.cluster.given.len() as u16;
        let mut parts: BTreeMap<u16, Vec<Command>> =
            shards.map(|it| (it, commands_in(database, text))).collect();
        for tag in 0..TAGS {
            let part = parts.entry(self.owner(tag)).or_default();
            part.extend(commands_in(database, &format!("SET r{{{tag}}} {number}")));
        }
        self.receipts.insert(number, TAGS as usize);
        self.begin(number, parts);
    }

    fn begin(&mut self, number: u64, parts: BTreeMap<u16, Vec<Command>>) {
        let attempt = attempt(number, 1);
        let shards = parts.keys().copied().collect();
        let unsent = parts.into_iter().map(|(shard, commands)| {
            let is_whole = commands[0].keys() == 0;
            let given = is_whole.then(|| Condition::Given(self.cluster.given[usize::from(shard)]));
            let mut prepare = prepare_of(attempt, commands, given.as_slice());
            // As the oldest transaction, one on all keys waits for locks. Otherwise it would hardly ever commit.
            prepare.age.0 *= u64::from(!is_whole);
            (shard, prepare)
        });
        let unsent = unsent.collect();
        self.open.push(Open {
            attempt,
            shards,
            unsent,
            decision: None,
        });
    }

    /// Sends one prepare or one decision, or decides.
    fn advance(&mut self) {
        let at = self.rng.index(self.open.len());
        let open = &mut self.open[at];
        let attempt = open.attempt;
        if !open.unsent.is_empty() {
            let (shard, prepare) = open.unsent.swap_remove(self.rng.index(open.unsent.len()));
            return self.log(shard, first_phase(prepare), None);
        }
        if let Some((commit, left)) = &mut open.decision {
            let (shard, commit) = (left.swap_remove(self.rng.index(left.len())), *commit);
            if left.is_empty() {
                self.open.remove(at);
            }
            return self.log(shard, finish(attempt, commit), None);
        }
        let states = || {
            open.shards
                .iter()
                .map(|it| self.cluster.shards[usize::from(*it)].state())
        };
        let gives_up = self.rng.per_mille(120);
        if !gives_up && states().any(|it| it.is_waiting(attempt)) {
            return;
        }
        let commit = !gives_up && states().all(|it| it.takes_part_in(attempt));
        open.decision = Some((commit, open.shards.clone()));
        self.committed.extend(commit.then_some(attempt.txn.seq));
        self.count(if commit { "commits over shards" } else { "aborts" });
    }

    fn evict(&mut self) {
        let tag = self.rng.below(TAGS);
        let (shard, key) = (self.owner(tag), format!("k{{{tag}}}"));
        let version = self.cluster.at(shard).version(&key);
        let body = Body::Evict(vec![(key.into(), version)]);
        self.log(shard, Request::anonymous(body), None);
    }

    fn restart(&mut self) {
        let shard = self.shard();
        let talk = self.cluster.at(shard);
        let restored = thawed(&talk.machine);
        let [before, after] = [&talk.machine, &restored].map(|it| it.running_digest().expect("encoded"));
        assert_eq!(before, after, "a snapshot has everything");
        talk.machine = restored;
    }

    fn merge(&mut self, which: usize) {
        if self.rng.per_mille(5) {
            self.count("crashes");
            return self.mergers[which].crash(&mut self.cluster, self.rng.per_mille(500));
        }
        for _ in 0..=self.rng.below(6) {
            self.mergers[which].act(&mut self.cluster, self.rng.next());
        }
    }

    /// While the cluster `is_calm`, no transactions over shards begin, so that surveys can find it quiet.
    fn act(&mut self, has_rival: bool, is_calm: bool) {
        self.cluster.pass(self.rng.below(4));
        let may_begin = self.open.len() < OPEN_MAX && self.cut.is_none() && !is_calm;
        match self.rng.below(200) {
            0..20 => self.write(),
            20..38 if may_begin => self.transfer(),
            38..41 if may_begin => self.arrange(),
            41..90 if !self.open.is_empty() => self.advance(),
            90..96 => {
                let shard = self.shard();
                self.log(shard, sweep(), None);
            }
            96..98 => self.evict(),
            98 => self.restart(),
            99..115 => self.move_on(),
            115..150 => self.cut_on(),
            150..170 => self.merge(usize::from(has_rival)),
            170.. => self.merge(0),
            _ => {}
        }
    }

    /// Ends all that is under way, and makes a last cut.
    fn settle(&mut self) {
        while !self.open.is_empty() {
            self.advance();
        }
        self.end_upkeep();
        self.mergers[0].catch_up(&mut self.cluster);
        let overtaken = self.mergers.iter().map(|it| it.overtaken).sum();
        self.counts.insert("mergers overtaken", overtaken);
    }

    /// Loads the backup of the feed's first cut, and applies all later entries.
    fn consume(&mut self) {
        assert_eq!(self.cluster.description().feed.progress.ended, None);
        let entries = self.cluster.entries();
        let cuts: BTreeMap<_, _> = self
            .cluster
            .positions
            .iter()
            .map(|(cut, id)| (*id, *cut))
            .collect();
        let first = cuts[&entries[0].id];
        let mut consumer = Consumer::new(&self.backups[&first]);
        let (mut seen, mut moment) = (self.committed_at[&first].clone(), 0);
        let accounts = |database| (0..TAGS).map(move |tag| key_in(database, &format!("a{{{tag}}}").into()));
        let banks: Vec<Vec<Bytes>> = (0..DATABASES).map(|it| accounts(it).collect()).collect();
        for entry in &entries {
            let Taken::Transaction(changes) = consumer.take(entry) else {
                let content = content_at(consumer.shard(), &self.keys);
                let later = self.history[moment..].iter().position(|it| *it == content);
                moment += later.unwrap_or_else(|| panic!("the cluster never had the state at {entry:?}"));
                if let Some(cut) = cuts.get(&entry.id) {
                    assert_eq!(content, self.backups[cut], "the state at cut {cut}");
                }
                self.count(if cuts.contains_key(&entry.id) {
                    "cuts"
                } else {
                    "other marks"
                });
                continue;
            };
            assert!(
                banks.iter().all(|it| consumer.total(it) == 0),
                "the total after {entry:?}"
            );
            if let Some((number, receipts)) = receipts_in(&changes) {
                assert!(self.committed.contains(&number), "aborted: {entry:?}");
                assert!(seen.insert(number), "repeated: {entry:?}");
                assert_eq!(receipts, self.receipts[&number], "split: {entry:?}");
            }
            for word in words_of(&changes) {
                let mut kinds = ["expired", "evicted", "FLUSHALL", "FLUSHDB", "SWAPDB"].into_iter();
                kinds.find(|it| *it == word).inspect(|kind| self.count(kind));
            }
        }
        assert_eq!(seen, self.committed, "the transactions in the feed");
        assert_eq!(consumer.content(), self.cluster.content(), "the state at the end");
    }
}

/// One random run.
pub fn run_seed(seed: u64) -> Counts {
    let mut world = World::new(seed);
    let mut feed = Some(of_all_keys());
    for action in 0..ACTIONS {
        world.act(seed.is_multiple_of(2), action % 400 >= 280);
        if let Some(new) = feed.clone().filter(|_| action >= 50) {
            feed.take_if(|_| world.cluster.command(FeedCommand::Create(new, None)).is_some());
        }
    }
    world.settle();
    world.consume();
    world.counts
}
