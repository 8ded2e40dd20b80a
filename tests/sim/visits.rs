//! Short-lived clients, as forked workers are: each visit is a new session with one write. Copies of the write follow for some seconds,
//! through any gateway, while leaders change and slots move. So reply tables are full of sessions that are still needed (P26).

use std::time::Duration;

use quorate::base::RequestId;
use quorate::base::bounds::SESSION_IDLE_MS;
use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{Client, Sent, TIMEOUT, Verdict, command, number, text, verdict};
use crate::once::{ClientOutcome, is_remembered};
use crate::resuming::Connection;
use crate::shape::one_of;
use crate::verify::{RESOLVED, ask, until};
use crate::workload::Worker;

/// A client's last 12 visits get copies.
const RECENT: usize = 12;
const SCRIPT: &str = "redis.call('incr', KEYS[2]) return redis.call('incr', KEYS[1])";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// The key's shard records the reply.
    Call,
    /// A coordinator records the replies of this and of a script.
    Exec,
    Script,
    /// A resumable connection, which sends its copies by itself.
    Steps,
}

struct Visit {
    session: u64,
    form: Form,
    /// Whether it marks its first copy, so that this may commit without a coordinator.
    marks: bool,
    copies: usize,
    began: Instant,
    known: ClientOutcome,
}

impl Visit {
    /// It counts the executions.
    fn key(&self) -> String {
        format!("v:{}", self.session)
    }

    fn commands(&self) -> Vec<Frame> {
        let sign = if self.marks { "+" } else { "" };
        let (session, key) = (format!("{sign}{:x}", self.session), self.key());
        let (other, number) = (
            format!("w:{}", self.session),
            if self.copies == 1 { "+1" } else { "1" },
        );
        let once = command(&["QUORATE", "ONCE", &session, number, "1"]);
        match self.form {
            Form::Call => vec![command(&["QUORATE", "CALL", &session, number, "1", "INCR", &key])],
            Form::Script => vec![once, command(&["EVAL", SCRIPT, "2", &key, &other])],
            Form::Exec => {
                let exec = [&["MULTI"][..], &["INCR", &key], &["INCR", &other], &["EXEC"]];
                std::iter::once(once).chain(exec.map(command)).collect()
            }
            Form::Steps => unreachable!("the connection numbers its steps"),
        }
    }

    fn learn(&mut self, known: ClientOutcome) {
        let (key, before) = (self.key(), self.known);
        assert!(
            before == ClientOutcome::Open || before == known,
            "an outcome changes: the write of {key} is {before:?}, and then {known:?}"
        );
        self.known = known;
    }

    fn learn_runs(&mut self, runs: Option<i64>) {
        let (key, form) = (self.key(), self.form);
        assert!(
            runs == Some(1),
            "a retry runs twice: {form:?} increments {key} to {runs:?}"
        );
        self.learn(ClientOutcome::Done);
    }
}

impl Worker {
    pub async fn keep_visiting(mut self) {
        let mut visits: Vec<Visit> = Vec::new();
        while !self.stop.get() {
            let mut visit = Visit {
                session: self.fresh(),
                form: one_of(
                    &mut self.rng,
                    &[Form::Call, Form::Call, Form::Exec, Form::Script, Form::Steps],
                ),
                marks: self.rng.random_bool(0.6),
                copies: 0,
                began: Instant::now(),
                known: ClientOutcome::Open,
            };
            self.send_copy(&mut visit).await;
            self.history.count("short sessions");
            visits.push(visit);
            let at = self
                .rng
                .random_range(visits.len().saturating_sub(RECENT)..visits.len());
            let visit = &mut visits[at];
            if visit.form != Form::Steps && is_remembered(visit.began) {
                self.send_copy(visit).await;
                self.history.count("writes of short sessions sent again");
            }
            sleep(Duration::from_millis(self.rng.random_range(0..40))).await;
        }
        self.check_visits(&mut visits).await;
    }

    async fn send_copy(&mut self, visit: &mut Visit) {
        if visit.form == Form::Steps {
            return self.connect_resumably(visit).await;
        }
        self.switch_node();
        visit.copies += 1;
        let Sent::Replied(replies) = self.send(&visit.commands()).await else {
            return;
        };
        let (reply, key) = (replies.last().expect("each command is answered"), visit.key());
        self.history
            .tell(|| format!("{:?} on {key}: {reply:?}", visit.form));
        match verdict(reply) {
            Verdict::Done(Frame::Array(replies)) => visit.learn_runs(number(&replies[0])),
            Verdict::Done(reply) => visit.learn_runs(number(&reply)),
            _ if matches!(reply, Frame::Error(why) if why.starts_with("ABORTED ")) => {
                visit.learn(ClientOutcome::Aborted);
            }
            Verdict::Refused | Verdict::Unknown(_) => {}
        }
    }

    async fn connect_resumably(&mut self, visit: &mut Visit) {
        let mut connection = Connection::new(visit.session, &self.history);
        let limit = Duration::from_millis(SESSION_IDLE_MS.get_u64())
            .saturating_sub(TIMEOUT)
            .min(TIMEOUT);
        let line = format!("INCR {}", visit.key());
        // Anything but a number is an error, as with a full disk.
        if let Ok(reply) = timeout(limit, connection.run(&line)).await
            && let Ok(runs) = reply.parse()
        {
            visit.learn_runs(Some(runs));
            connection.quit().await;
        }
    }

    /// After all faults: the last writes have an outcome, and the keys agree with all that the client was told.
    async fn check_visits(&mut self, visits: &mut [Visit]) {
        let mut client = Client::new(one_of(&mut self.rng, &self.nodes));
        let numbered = visits.iter_mut().rev().filter(|visit| visit.form != Form::Steps);
        for visit in numbered
            .take(RECENT / 2)
            .filter(|visit| is_remembered(visit.began))
        {
            let id = RequestId {
                session: visit.session.into(),
                seq: 1,
            }
            .to_string();
            let start = Instant::now();
            let known = until(Duration::from_millis(50), async || {
                match text(&ask(&mut client, &["TXN", "STATUS", &id, "RECENT"]).await).as_deref() {
                    Some("committed") => return Some(ClientOutcome::Done),
                    Some("aborted") => return Some(ClientOutcome::Aborted),
                    status => assert!(
                        start.elapsed() < RESOLVED,
                        "an outcome stays unknown: {id} is {status:?}"
                    ),
                }
                None
            });
            visit.learn(known.await);
            self.history.count("outcomes of short sessions");
        }
        let keys: Vec<String> = visits.iter().map(Visit::key).collect();
        let words: Vec<&str> = ["MGET", "v:none"]
            .into_iter()
            .chain(keys.iter().map(String::as_str))
            .collect();
        let Frame::Array(counts) = ask(&mut client, &words).await else {
            panic!("MGET answers an array");
        };
        for (visit, count) in visits.iter().zip(&counts[1..]) {
            let (key, known, runs) = (visit.key(), visit.known, number(count).unwrap_or(0));
            assert!(
                known.allows(runs),
                "the write of {key}, which is {known:?}, was executed {runs} times"
            );
        }
    }
}
