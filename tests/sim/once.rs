//! Requests under the client's own number (`QUORATE ONCE`), sent repeatedly through different nodes. They must be
//! executed once. A copy that is executed again writes to one more key, which may be on another shard.

use std::time::Duration;

use quorate::base::bounds::SESSION_IDLE_MS;
use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::Instant;

use crate::client::{Client, Sent, TIMEOUT, Verdict, command, number, verdict};
use crate::history::Shared;
use crate::workload::Worker;

/// Counts its executions and returns the count. From the second one on it also increments another key.
const SCRIPT: &str = "local runs = redis.call('incr', ARGV[1])
    if runs > 1 then redis.call('incr', ARGV[2]) end
    return runs";
const TRIES: u32 = 8;

/// How a request ended, as far as its client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientOutcome {
    Done,
    Aborted,
    Open,
}

impl ClientOutcome {
    /// Whether the request may have been executed so many times.
    pub fn allows(self, runs: i64) -> bool {
        match self {
            ClientOutcome::Done => runs == 1,
            ClientOutcome::Aborted => runs == 0,
            ClientOutcome::Open => runs <= 1,
        }
    }
}

/// Whether the cluster still has to know a request that was first sent at this time, when a copy arrives that is sent now.
pub fn is_remembered(first: Instant) -> bool {
    first.elapsed() + TIMEOUT < Duration::from_millis(SESSION_IDLE_MS.get_u64())
}

fn keys(element: u64) -> [String; 2] {
    [format!("o:{element}"), format!("p:{element}")]
}

impl Worker {
    /// Sends one numbered request until it has had one to three replies, or [`TRIES`] times.
    pub async fn send_numbered(&mut self) {
        let element = self.fresh();
        let [counter, other] = keys(element);
        let (session, seq) = (format!("{:x}", 0xc0de_0000 + self.id), element.to_string());
        let as_exec = self.rng.random_bool(0.3);
        let mut wanted = self.rng.random_range(1..4);
        let mut known = ClientOutcome::Open;
        let first = Instant::now();
        for copy in (0..TRIES).take_while(|_| is_remembered(first)) {
            // The last argument says that all earlier numbers of this client are finished.
            let mut commands = vec![command(&["QUORATE", "ONCE", &session, &seq, &seq])];
            if as_exec {
                commands.extend([command(&["MULTI"]), command(&["INCR", &counter])]);
                commands.extend((copy > 0).then(|| command(&["INCR", &other])));
                commands.push(command(&["EXEC"]));
            } else {
                commands.push(command(&["EVAL", SCRIPT, "0", &counter, &other]));
            }
            let sent = self.send(&commands).await;
            self.switch_node();
            let Sent::Replied(replies) = sent else { continue };
            let reply = replies.last().expect("each command is answered");
            if matches!(reply, Frame::Error(why) if why.starts_with("ABORTED ")) {
                assert_ne!(known, ClientOutcome::Done, "{counter}: aborted after it was done");
                known = ClientOutcome::Aborted;
                break;
            }
            if let Verdict::Done(reply) = verdict(reply) {
                let runs = match &reply {
                    Frame::Array(replies) => number(&replies[0]),
                    other => number(other),
                };
                assert_eq!(
                    runs,
                    Some(1),
                    "copy {copy} of a numbered request on {counter}: {reply:?}"
                );
                known = ClientOutcome::Done;
                wanted -= 1;
                if wanted == 0 {
                    break;
                }
            }
        }
        self.history.count(match known {
            ClientOutcome::Done => "numbered requests done",
            ClientOutcome::Aborted => "numbered requests aborted",
            ClientOutcome::Open => "numbered requests open",
        });
        let client = self.id;
        self.history
            .tell(|| format!("client {client} {counter} once: {known:?}"));
        self.history.numbered.borrow_mut().push((element, known));
    }
}

/// Checks that every request was executed once, or at most once if the client never got a reply.
pub async fn check(client: &mut Client, history: &Shared) {
    let numbered = history.numbered.borrow().clone();
    for (element, known) in numbered {
        let [counter, other] = keys(element);
        let Frame::Array(counts) = crate::verify::ask(client, &["MGET", &counter, &other]).await else {
            panic!("MGET answers an array");
        };
        let [runs, others] = [&counts[0], &counts[1]].map(|count| number(count).unwrap_or(0));
        assert!(
            known.allows(runs),
            "{counter}, which is {known:?}, was executed {runs} times"
        );
        // If the first copy of an `EXEC` was lost, a later one, which increments both keys, may have been the one executed.
        assert!(
            others <= runs,
            "{other} was written {others} times, and {counter} {runs} times"
        );
    }
}
