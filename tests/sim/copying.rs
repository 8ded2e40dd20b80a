//! Clients whose scripts run on what a node believes about keys at other nodes: on the copies that its last batches have left, and on its
//! guess that an undeclared key is absent. Other clients keep making both wrong.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Sent, Verdict, command, number, verdict};
use crate::workload::Worker;

const COUNTERS: [&str; 4] = ["counter:a", "counter:b", "counter:c", "counter:d"];
/// Counts up in its keys, whose values are too long to be copied for a run. Its first reply is whether an undeclared key exists.
const COUNT: &str = "local replies = {redis.call('exists', ARGV[1])}
    for at, key in ipairs(KEYS) do
        replies[at + 1] = (redis.call('get', key) or 0) + 1
        redis.call('set', key, string.format('%020d', replies[at + 1]))
    end
    return replies";

/// The numbers that each counter has given out.
pub type Counted = Rc<RefCell<BTreeSet<(&'static str, i64)>>>;

impl Worker {
    async fn done(&mut self, words: &[&str]) -> Option<Frame> {
        let Sent::Replied(replies) = self.send(&[command(words)]).await else {
            return None;
        };
        let Verdict::Done(reply) = verdict(&replies[0]) else {
            return None;
        };
        Some(reply)
    }

    /// Counts up in all counters at once, or else in one at a time, which happens at another home.
    pub async fn count_in_long_strings(mut self, in_all: bool, counted: Counted) {
        while !self.stop.get() {
            let (one, job) = (
                self.rng.random_range(0..COUNTERS.len()),
                format!("job:{}", self.rng.random::<u64>()),
            );
            let keys = if in_all {
                &COUNTERS[..]
            } else {
                &COUNTERS[one..=one]
            };
            let exists = self.rng.random_bool(0.2) && self.done(&["SET", &job, "1"]).await.is_some();
            let count = keys.len().to_string();
            let reply = self
                .done(&[&["EVAL", COUNT, &count], keys, &[&job]].concat())
                .await;
            if let Some(Frame::Array(replies)) = reply {
                assert!(
                    !exists || number(&replies[0]) == Some(1),
                    "a script has missed {job}"
                );
                for (key, reply) in keys.iter().zip(&replies[1..]) {
                    let is_new = counted
                        .borrow_mut()
                        .insert((key, number(reply).expect("a number")));
                    assert!(is_new, "a number was given twice: {reply:?} of {key}");
                }
                self.history.count("scripts on long counters");
            }
            let pause = self.rng.random_range(1..if in_all { 10 } else { 200 });
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }
}
