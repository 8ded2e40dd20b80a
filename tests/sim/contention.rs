//! Many clients write the same few keys, and none may starve (P28).
//!
//! The seed chooses a mixture of ways of writing. One client runs it alone, and then 32 do on 2, 20 and 1,000 keys. They are spread over
//! the nodes, and some have resumable connections. Time is simulated, so the rates don't depend on the machine's load.

use std::cell::RefCell;
use std::time::Duration;

use futures::future::{join, join_all};
use quorate::config::Reads;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::Instant;

use self::Release::{ByCommand, ByScript, InTransaction};
use self::UpdateMethod::{
    Begin, CompareAndSet, IfEqual, Lock, Multi, OnManyKeys, Plain, Pop, Reconnecting, Script, SlowWatch,
    Touch, Watch, WatchOther,
};
use crate::client::{Client, Sent, command, text};
use crate::history::Shared as History;
use crate::profile::{Profile, Scenario};
use crate::resuming::Connection;
use crate::world::{World, client_address};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateMethod {
    /// Reads two accounts, and writes what it has computed.
    Watch,
    /// The same, but it thinks for most of its turn. Sixteen of them make a longer queue than one try waits for.
    SlowWatch,
    /// Reads before its `WATCH` too, and gives up if the accounts have changed since.
    CompareAndSet,
    /// Watches a key of its own, and changes the accounts without reading them.
    WatchOther,
    /// Reads the accounts, and has its `EXEC` compare them. `true`: on a new connection for each try.
    IfEqual(bool),
    /// Watches or reads 70 keys that never change, and then the accounts. `true`: after `BEGIN`.
    OnManyKeys(bool),
    /// Takes a new connection for each try. It only watches the accounts, or else changes them after `BEGIN`.
    Reconnecting {
        begins: bool,
    },
    /// Changes one account after the other, between `BEGIN` and `COMMIT`.
    Begin,
    Multi,
    Script,
    /// Two commands, one after the other.
    Plain,
    /// Writes only the later account, so a turn on the other one doesn't hold it up.
    Touch,
    /// The owner keeps its name.
    Lock(Release),
    /// Takes the only element of a list, and puts it back.
    Pop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    ByCommand,
    InTransaction,
    ByScript,
}

/// Locks and lists are keys of their own, so their users compete only with each other.
pub const MIXTURES: &[&[UpdateMethod]] = &[
    &[Watch],
    &[Watch, Plain],
    &[Watch, Multi],
    &[Lock(InTransaction)],
    &[Multi],
    &[Script],
    &[Pop],
    &[Watch, Script],
    &[Script, Plain],
    &[Watch, WatchOther],
    &[Watch, Multi, Script, Plain],
    &[Lock(ByCommand), Lock(InTransaction), Lock(ByScript)],
    &[Watch, CompareAndSet],
    &[Watch, SlowWatch],
    &[Begin],
    &[Begin, Watch, Script, Plain],
    &[Begin, Touch],
    &[IfEqual(false)],
    &[IfEqual(false), Plain, Script],
    &[OnManyKeys(false), OnManyKeys(true), Plain],
    &[Reconnecting { begins: false }, Plain],
    &[Reconnecting { begins: true }, Touch],
    &[IfEqual(true)],
    &[IfEqual(true), Plain, Watch],
];
const CLIENTS: usize = 32;
/// A measurement ends when the median client has so many commits, or after the longest time. With few keys, it outlasts the losses by
/// which the nodes learn of the contention.
const COMMITS: usize = 24;
const SHORTEST: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(8);
const THINKING: Duration = Duration::from_millis(60);
const TRANSFER: &str = "redis.call('DECR',KEYS[1])return(redis.call('INCR',KEYS[2]))";
const RELEASE: &str = "redis.call('DECR',KEYS[1])redis.call('INCR',KEYS[2])return(redis.call('DEL',KEYS[3]))";

enum Link {
    Plain(Client),
    Resumable(Box<Connection>),
}

fn render(reply: &Frame) -> String {
    match reply {
        Frame::Array(all) => format!("[{}]", all.iter().map(render).collect::<Vec<_>>().join(", ")),
        Frame::Error(why) => format!("(error) {why}"),
        other => text(other).unwrap_or_else(|| "(nil)".into()),
    }
}

impl Link {
    /// Sends commands, and returns the last reply.
    async fn run(&mut self, lines: &str) -> String {
        let replies = match self {
            Link::Resumable(connection) => connection.run(lines).await,
            Link::Plain(client) => {
                let commands = lines
                    .split("; ")
                    .map(|line| command(&line.split(' ').collect::<Vec<_>>()));
                let Sent::Replied(replies) = client.send(&commands.collect::<Vec<_>>()).await else {
                    panic!("a client starves: {lines} is not answered");
                };
                replies.iter().map(render).collect::<Vec<_>>().join("; ")
            }
        };
        let others = replies.replace("(error) CONFLICT", "");
        assert!(!others.contains("(error)"), "{lines}: {replies}");
        replies.rsplit("; ").next().expect("a reply").into()
    }

    async fn balances(&mut self, keys: &str) -> Vec<i64> {
        let reply = self.run(&format!("MGET {keys}")).await;
        let values = reply.trim_matches(['[', ']']).split(", ");
        values.map(|value| value.parse().unwrap_or(0)).collect()
    }

    /// Watches and reads accounts. `None`: it has given up.
    async fn watch(&mut self, way: UpdateMethod, keys: &str) -> Option<Vec<i64>> {
        let mut expected = None;
        if way == CompareAndSet {
            expected = Some(self.balances(keys).await);
        }
        self.run(&format!("WATCH {keys}")).await;
        let seen = self.balances(keys).await;
        if expected.is_some_and(|expected| expected != seen) {
            self.run("UNWATCH").await;
            return None;
        }
        if way == SlowWatch {
            tokio::time::sleep(THINKING).await;
        }
        Some(seen)
    }

    /// One try. Returns whether it has committed.
    async fn write(&mut self, way: UpdateMethod, (from, to): (&str, &str), owner: usize) -> bool {
        let (transfer, lock) = (
            format!("DECR {from}; INCR {to}"),
            format!("lock:{}", from.min(to)),
        );
        if let Reconnecting { .. } | IfEqual(true) = way {
            *self = Link::Plain(Client::new(client_address(owner % 3)));
        }
        let unchanging = || {
            (0..70)
                .map(|n| format!("article:{n}"))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let last = match way {
            IfEqual(_) => {
                let seen = self.balances(&format!("{from} {to}")).await;
                format!(
                    "MULTI; {transfer}; EXEC IFEQ {from} {} IFEQ {to} {}",
                    seen[0], seen[1]
                )
            }
            OnManyKeys(false) => {
                self.watch(way, &format!("{} {from} {to}", unchanging())).await;
                format!("MULTI; {transfer}; EXEC")
            }
            OnManyKeys(true) => {
                self.run(&format!("BEGIN PINNED; MGET {} {from} {to}", unchanging()))
                    .await;
                return self.run(&format!("{transfer}; COMMIT")).await == "OK";
            }
            Reconnecting { begins: false } => {
                self.watch(way, &format!("{from} {to}")).await;
                format!("MULTI; INCR report:{owner}; EXEC")
            }
            Watch | SlowWatch | CompareAndSet => {
                let Some(seen) = self.watch(way, &format!("{from} {to}")).await else {
                    return false;
                };
                format!(
                    "MULTI; SET {from} {}; SET {to} {}; EXEC",
                    seen[0] - 1,
                    seen[1] + 1
                )
            }
            WatchOther => {
                self.run(&format!("SET {{{from}}}{owner} 1; WATCH {{{from}}}{owner}"))
                    .await;
                format!("MULTI; {transfer}; EXEC")
            }
            Begin | Reconnecting { begins: true } => {
                self.run(&format!("BEGIN PINNED; DECR {from}")).await;
                self.run(&format!("INCR {to}")).await;
                return self.run("COMMIT").await == "OK";
            }
            Multi => format!("MULTI; {transfer}; EXEC"),
            Script => format!("EVAL {TRANSFER} 2 {from} {to}"),
            Plain => {
                self.run(&format!("DECR {from}")).await;
                format!("INCR {to}")
            }
            Touch => format!("INCRBY {} 0", from.max(to)),
            Lock(release) => {
                let token = self.run(&format!("LOCK {lock} {owner} 30000 WAIT 0")).await;
                match release {
                    ByCommand => format!("UNLOCK {lock} {owner}"),
                    InTransaction => {
                        format!("MULTI; LOCKCHECK {lock} {token}; {transfer}; UNLOCK {lock} {owner}; EXEC")
                    }
                    ByScript => format!("EVAL {RELEASE} 3 {from} {to} {lock}"),
                }
            }
            Pop => {
                self.run(&format!("BLPOP list:{from} 0")).await;
                format!("MULTI; {transfer}; RPUSH list:{from} x; EXEC")
            }
        };
        let is_done = self.run(&last).await != "(nil)";
        let may_lose = matches!(
            way,
            Watch | SlowWatch | CompareAndSet | IfEqual(_) | OnManyKeys(_) | Reconnecting { .. }
        );
        assert!(is_done || may_lose, "a conflict is invented: {last}");
        is_done
    }
}

/// The commits of each client, and of all in a second.
struct Measured {
    commits: Vec<usize>,
    rate: f64,
}

/// The commits of the slowest client, and of the median one. Those that only [`Touch`] don't count, since they wait in fewer queues.
fn least_and_median(commits: &[usize], ways: &[UpdateMethod]) -> (usize, usize) {
    let counted = commits
        .iter()
        .zip(ways.iter().cycle())
        .filter(|(_, way)| **way != Touch);
    let mut sorted: Vec<usize> = counted.map(|(commits, _)| *commits).collect();
    sorted.sort_unstable();
    (sorted[0], sorted[sorted.len() / 2])
}

/// A client that is alone takes the ways in turn. Otherwise each keeps to one.
async fn measure(links: &mut [Link], ways: &[UpdateMethod], keys: usize) -> Measured {
    let (clients, name) = (links.len(), |key: usize| format!("{keys}:{key}"));
    let name = |key| format!("{clients}:{}", name(key));
    if ways.contains(&Pop) {
        let pushes = (0..keys).map(|key| format!("RPUSH list:{} x", name(key)));
        links[0].run(&pushes.collect::<Vec<_>>().join("; ")).await;
    }
    if ways.iter().any(|way| matches!(way, IfEqual(_))) {
        let zeros: Vec<String> = (0..keys).map(|key| format!("{} 0", name(key))).collect();
        links[0].run(&format!("MSET {}", zeros.join(" "))).await;
    }
    let (commits, began, took) = (RefCell::new(vec![0; clients]), Instant::now(), RefCell::new(None));
    let run = async |(client, link): (usize, &mut Link)| {
        let mut rng = SmallRng::seed_from_u64(client as u64);
        while took.borrow().is_none() {
            let from = rng.random_range(0..keys);
            let to = (from + rng.random_range(1..keys)) % keys;
            let turn = if clients == 1 { commits.borrow()[0] } else { client };
            let way = match ways[turn % ways.len()] {
                // Without contention, it would commit less only because it thinks.
                SlowWatch if keys > CLIENTS => Watch,
                way => way,
            };
            let mut is_done = false;
            while !is_done && took.borrow().is_none() && began.elapsed() < LONGEST {
                is_done = link.write(way, (&name(from), &name(to)), client).await;
            }
            commits.borrow_mut()[client] += usize::from(is_done && took.borrow().is_none());
            let is_long_enough = keys > clients || began.elapsed() >= SHORTEST;
            let (_, median) = least_and_median(&commits.borrow(), ways);
            if median >= COMMITS && is_long_enough || began.elapsed() >= LONGEST {
                took.borrow_mut().get_or_insert(began.elapsed());
            }
        }
    };
    join_all(links.iter_mut().enumerate().map(&run)).await;
    let all = links[0]
        .balances(&(0..keys).map(name).collect::<Vec<_>>().join(" "))
        .await;
    assert_eq!(all.iter().sum::<i64>(), 0, "{ways:?} have changed the total");
    let (commits, took) = (commits.take(), took.take().expect("it has ended"));
    Measured {
        rate: commits.iter().sum::<usize>() as f64 / took.as_secs_f64(),
        commits,
    }
}

/// Transactions write a watched key, and then fail at another shard. Replicas doubt the key meanwhile, but it never changes.
async fn watch_beside_aborts(watcher: &mut Link) {
    let mut aborter = Client::new(client_address(1));
    watcher
        .run("MSET quiet 1 text:0 x text:1 x text:2 x text:3 x")
        .await;
    for round in 0..COMMITS {
        watcher.run("WATCH quiet").await;
        let text = format!("text:{}", round % 4);
        let doomed = [
            &["MULTI", "STRICT"][..],
            &["INCR", "quiet"],
            &["INCR", &text],
            &["EXEC"],
        ];
        let commit = async {
            tokio::time::sleep(Duration::from_millis(round as u64 / 2)).await;
            watcher.run("MULTI; INCR commits; EXEC").await
        };
        let (_, reply) = join(aborter.send(&doomed.map(command)), commit).await;
        assert_ne!(
            reply, "(nil)",
            "a conflict is invented by a transaction that was aborted"
        );
    }
    assert_eq!(watcher.run("MGET quiet commits").await, format!("[1, {COMMITS}]"));
}

async fn contend(ways: &[UpdateMethod], history: History) {
    let link = |client: usize| match client % 5 {
        4 => Link::Resumable(Box::new(Connection::never_cut(client as u64, &history))),
        _ => Link::Plain(Client::new(client_address(client % 3))),
    };
    let mut links = (0..CLIENTS).map(link).collect::<Vec<_>>();
    join_all(links.iter_mut().map(|link| link.run("SET warm 1"))).await;
    let alone = measure(&mut links[..1], ways, 2).await.rate;
    for keys in [2, 20, 1000] {
        let Measured { commits, rate } = measure(&mut links, ways, keys).await;
        let row =
            format!("{ways:?} on {keys} keys: {rate:.0} a second, {alone:.0} alone, by client {commits:?}");
        history.tell(|| row.clone());
        let (least, median) = least_and_median(&commits, ways);
        assert!(least > 0 && 4 * least >= median, "a client starves: {row}");
        assert!(3.0 * rate >= alone, "contention collapses: {row}");
    }
    watch_beside_aborts(&mut links[0]).await;
}

impl Profile {
    pub fn draw_contention(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Contention(seed as usize % MIXTURES.len()),
            reads: Reads::Local,
            snapshot_log_bytes: 16 << 20,
            ..Profile::draw_unpublished(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn have_keys_contended(&mut self, mixture: usize) {
        self.heal();
        self.run_for(Duration::from_secs(1));
        self.run_client("contention", contend(MIXTURES[mixture], self.history.clone()));
    }
}
