//! A client's random operations, repeated until the run stops it. Replies are checked here or recorded in the history.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::types::BytesFrame as Frame;
use test_support::checker::linear::{Operation, Outcome as Seen};
use test_support::checker::register::{Call, Reply};

use crate::client::{Client, Sent, Verdict, command, number, verdict};
use crate::history::Shared;
use crate::shape::{Action, Behaviour};

pub const ACCOUNTS: u64 = 5;
pub const OPENING: i64 = 100;
const REGISTERS: u64 = 4;
const COUNTERS: u64 = 2;

pub struct Worker {
    pub id: u64,
    pub nodes: Vec<SocketAddr>,
    pub history: Shared,
    pub stop: Rc<Cell<bool>>,
    pub rng: SmallRng,
    pub behaviour: Behaviour,
    /// See [`Behaviour::finds_leader`].
    pub leader: Option<SocketAddr>,
    client: Client,
    next: u64,
}

/// A transaction's outcome, as far as the client knows it.
pub enum Ended {
    Committed(Vec<Frame>),
    Aborted,
    Unknown(Option<String>),
}

impl Worker {
    pub fn new(id: u64, seed: u64, nodes: Vec<SocketAddr>, history: Shared, stop: Rc<Cell<bool>>) -> Worker {
        let mut rng = SmallRng::seed_from_u64(seed);
        let client = Client::new(nodes[rng.random_range(0..nodes.len())]);
        Worker {
            id,
            nodes,
            history,
            stop,
            rng,
            behaviour: Behaviour::default(),
            leader: None,
            client,
            next: 0,
        }
    }

    pub async fn run(mut self) {
        self.client.tracking = self.behaviour.tracking;
        while !self.stop.get() {
            let action = self.behaviour.next(&mut self.rng);
            if let Some(leader) = self.leader.filter(|&leader| leader != self.client.node)
                && matches!(action, Action::Append | Action::Reads)
            {
                self.client.switch_to(leader);
            }
            match action {
                Action::Mixed => self.append_and_read(self.behaviour.scripts).await,
                Action::Appends => self.append_to_several().await,
                Action::Append => self.append_to_one().await,
                Action::Reads => self.read_several().await,
                Action::Watched => self.watch_and_transact().await,
                Action::Pipeline => self.send_any_pipeline().await,
                Action::Numbered => self.send_numbered().await,
                Action::Token => self.move_token().await,
                Action::Register => self.register().await,
                Action::Transfer => self.transfer().await,
                Action::Audit => self.audit().await,
                Action::Pair => self.unique().await,
                Action::Count => self.count().await,
                Action::Lock => self.write_under_lock().await,
                Action::Expire => self.expire().await,
                Action::Strict => self.fail_strictly().await,
                Action::Transactions => self.pipeline_transactions().await,
                Action::Publish => self.count_aloud().await,
                Action::Interactive => self.interact().await,
                Action::Conditional => self.transact_on_conditions().await,
                Action::Invalidate => self.write_cached_key().await,
            }
            if self.rng.random_bool(self.behaviour.pauses) {
                let ms = self.rng.random_range(0..self.behaviour.pause_ms);
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
            if self.rng.random_bool(self.behaviour.switches) {
                self.switch_node();
            }
        }
    }

    /// A value that no other write uses.
    pub fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.id << 32 | self.next
    }

    pub fn switch_node(&mut self) {
        let node = self.nodes[self.rng.random_range(0..self.nodes.len())];
        self.client.switch_to(node);
    }

    pub async fn send(&mut self, commands: &[Frame]) -> Sent {
        let sent = self.client.send(commands).await;
        if !matches!(sent, Sent::Replied(_)) {
            self.switch_node();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        sent
    }

    /// Sends `MULTI`, the commands and `EXEC`.
    pub async fn exec(&mut self, commands: Vec<Frame>) -> Ended {
        let all = self.in_multi(commands);
        let sent = self.send(&all).await;
        self.outcome_of_exec(&sent, all.len() - 1)
    }

    pub fn in_multi(&self, mut commands: Vec<Frame>) -> Vec<Frame> {
        commands.insert(0, command(self.behaviour.multi));
        commands.push(command(&["EXEC"]));
        commands
    }

    /// `at`: the place of the `EXEC` among the commands that were sent.
    pub fn outcome_of_exec(&self, sent: &Sent, at: usize) -> Ended {
        let ended = match sent {
            Sent::Never => Ended::Aborted,
            Sent::Lost => Ended::Unknown(None),
            Sent::Replied(replies) => match replies.get(at).map(verdict) {
                Some(Verdict::Done(Frame::Array(replies))) => Ended::Committed(replies),
                Some(Verdict::Done(Frame::Null) | Verdict::Refused) => Ended::Aborted,
                Some(Verdict::Unknown(id)) => Ended::Unknown(Some(id)),
                other => panic!("EXEC answered {other:?}"),
            },
        };
        self.history.count(match &ended {
            Ended::Committed(_) => "txns committed",
            Ended::Aborted => "txns aborted",
            Ended::Unknown(_) => "txns unknown",
        });
        ended
    }

    async fn register(&mut self) {
        let key = format!("r:{}", self.rng.random_range(0..REGISTERS));
        let call = match self.rng.random_range(0..10) {
            0..4 => Call::Get,
            4..8 => Call::Set(self.fresh()),
            8 => Call::Incr,
            _ => Call::Delete,
        };
        let sent = match call {
            Call::Set(value) => command(&["SET", &key, &value.to_string()]),
            Call::Incr => command(&["INCR", &key]),
            Call::Delete => command(&["DEL", &key]),
            _ => command(&["GET", &key]),
        };
        let invoked = self.history.now();
        let outcome = match self.send(&[sent]).await {
            Sent::Never => return,
            Sent::Lost => Seen::Unknown,
            Sent::Replied(replies) => match verdict(&replies[0]) {
                Verdict::Refused => return,
                Verdict::Unknown(_) => Seen::Unknown,
                Verdict::Done(reply) => Seen::Returned {
                    at: self.history.now(),
                    reply: register_reply(call, &reply),
                },
            },
        };
        let client = self.id;
        self.history
            .tell(|| format!("client {client} {key} {call:?} {outcome:?}"));
        self.history.count("register operations");
        if call == Call::Get && outcome == Seen::Unknown {
            return;
        }
        let operation = Operation {
            client,
            call,
            invoked,
            outcome,
        };
        self.history
            .registers
            .borrow_mut()
            .entry(key)
            .or_default()
            .push(operation);
    }

    /// Moves money between two accounts, under a WATCH of both.
    async fn transfer(&mut self) {
        let from = self.rng.random_range(0..ACCOUNTS);
        let to = (from + self.rng.random_range(1..ACCOUNTS)) % ACCOUNTS;
        let (from, to) = (format!("a:{from}"), format!("a:{to}"));
        let look = [
            command(&["WATCH", &from, &to]),
            command(&["GET", &from]),
            command(&["GET", &to]),
        ];
        let Sent::Replied(replies) = self.send(&look).await else {
            return;
        };
        if replies
            .iter()
            .any(|reply| !matches!(verdict(reply), Verdict::Done(_)))
        {
            self.switch_node(); // closes the connection, and with it the WATCH
            return;
        }
        let (Some(balance), Some(other)) = (number(&replies[1]), number(&replies[2])) else {
            self.switch_node();
            return;
        };
        let amount = self.rng.random_range(1..20).min(balance);
        if amount <= 0 {
            self.switch_node();
            return;
        }
        let moves = vec![
            command(&["SET", &from, &(balance - amount).to_string()]),
            command(&["SET", &to, &(other + amount).to_string()]),
        ];
        let ended = self.exec(moves).await;
        if matches!(ended, Ended::Committed(_)) {
            self.history.count("transfers");
        }
        let client = self.id;
        self.history
            .tell(|| format!("client {client} moves {amount} from {from} to {to}"));
    }

    /// Reads all accounts at once: the total never changes.
    async fn audit(&mut self) {
        let accounts: Vec<String> = (0..ACCOUNTS).map(|account| format!("a:{account}")).collect();
        let mut words = vec!["MGET"];
        words.extend(accounts.iter().map(String::as_str));
        let Sent::Replied(replies) = self.send(&[command(&words)]).await else {
            return;
        };
        if let Verdict::Done(Frame::Array(balances)) = verdict(&replies[0]) {
            let balances: Vec<Option<i64>> = balances.iter().map(number).collect();
            let opened = balances.iter().any(Option::is_some);
            let total: i64 = balances.iter().flatten().sum();
            assert!(
                !opened || total == OPENING * ACCOUNTS.cast_signed(),
                "the total has changed: {balances:?}"
            );
            self.history.count("audits");
        }
    }

    /// Writes two keys, on one shard or two, in one transaction: both must exist or neither, and they must stay.
    async fn unique(&mut self) {
        let element = self.fresh();
        let set = vec![
            command(&["SET", &format!("u:{element}"), "1"]),
            command(&["SET", &format!("m:{element}"), "1"]),
        ];
        let ended = self.exec(set).await;
        match ended {
            Ended::Committed(_) => drop(self.history.acked.borrow_mut().insert(element)),
            Ended::Unknown(_) => drop(self.history.open.borrow_mut().insert(element)),
            Ended::Aborted => {}
        }
    }

    /// A strict transaction that writes two keys and then fails: neither key may ever exist.
    async fn fail_strictly(&mut self) {
        let element = self.fresh();
        self.history.rolled_back.borrow_mut().push(element);
        let mark = format!("m:{element}");
        let commands = [
            command(&["MULTI", "STRICT"]),
            command(&["SET", &format!("u:{element}"), "1"]),
            command(&["SET", &mark, "text"]),
            command(&["INCR", &mark]),
            command(&["EXEC"]),
        ];
        if let Sent::Replied(replies) = self.send(&commands).await
            && let Some(last) = replies.last()
        {
            if matches!(last, Frame::Error(why) if why.starts_with("EXECABORT ") && why.contains("command 3 ('incr')"))
            {
                self.history.count("strict failures");
            } else {
                assert!(
                    !matches!(verdict(last), Verdict::Done(_)),
                    "EXEC answered {last:?}"
                );
            }
        }
    }

    /// Increments a counter, and retries only if the reply says that nothing happened.
    pub async fn count(&mut self) {
        let key = format!("c:{}", self.rng.random_range(0..COUNTERS));
        for _ in 0..4 {
            let sent = self.send(&[command(&["INCR", &key])]).await;
            let mut counts = self.history.counts.borrow_mut();
            let (acked, unknown) = counts.entry(key.clone()).or_default();
            match sent {
                Sent::Never => {}
                Sent::Lost => {
                    *unknown += 1;
                    return;
                }
                Sent::Replied(replies) => match verdict(&replies[0]) {
                    Verdict::Refused => {}
                    Verdict::Unknown(_) => {
                        *unknown += 1;
                        return;
                    }
                    Verdict::Done(_) => {
                        *acked += 1;
                        return;
                    }
                },
            }
        }
    }

    /// Reads a key with a time to live. Once any client has seen it expired, no later read may find it.
    async fn expire(&mut self) {
        let known = self.history.expiring.borrow().len();
        let key = if known == 0 || self.rng.random_bool(0.5) {
            let key = format!("e:{}", self.fresh());
            let lifetime = self.rng.random_range(20..1500).to_string();
            let set = command(&["SET", &key, "1", "PX", &lifetime]);
            let Sent::Replied(replies) = self.send(&[set]).await else {
                return;
            };
            if !matches!(verdict(&replies[0]), Verdict::Done(_)) {
                return;
            }
            self.history.expiring.borrow_mut().push(key.clone());
            key
        } else {
            let recent = self.rng.random_range(known.saturating_sub(4)..known);
            self.history.expiring.borrow()[recent].clone()
        };
        for _ in 0..6 {
            let asked = self.history.now();
            let Sent::Replied(replies) = self.send(&[command(&["GET", &key])]).await else {
                continue;
            };
            let Verdict::Done(reply) = verdict(&replies[0]) else {
                continue;
            };
            let gone = self.history.gone.borrow().get(&key).copied();
            if reply == Frame::Null {
                let at = self.history.now();
                self.history.gone.borrow_mut().entry(key.clone()).or_insert(at);
                self.history.count("expiries seen");
            } else if gone.is_some_and(|gone| gone < asked) {
                panic!("{key} had expired, and was read again");
            }
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..400))).await;
            self.switch_node();
        }
    }
}

fn register_reply(call: Call, reply: &Frame) -> Reply {
    let value = |reply: &Frame| number(reply).and_then(|n| u64::try_from(n).ok());
    match call {
        Call::Set(_) => Reply::Stored,
        Call::Incr => Reply::Count(value(reply).expect("a count")),
        Call::Delete => Reply::Deleted(value(reply) == Some(1)),
        _ => Reply::Value(value(reply)),
    }
}
