//! Counters on all shards, each written by one worker only, so every reply must be the next number.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Run;
use crate::cluster::settled::Settled;

pub struct Record(Mutex<BTreeMap<String, i64>>);

impl Record {
    pub fn new(keys: Vec<String>) -> Record {
        Record(Mutex::new(keys.into_iter().map(|key| (key, 0)).collect()))
    }
}

pub async fn count(run: Arc<Run>) {
    let mut counts = run.counters.0.lock().clone();
    while run.load.goes_on() {
        for (key, count) in &mut counts {
            match run.settle(run.client.incr(key.as_str()).await).await {
                Settled::Done(reply) => assert_eq!(reply, *count + 1, "{key}"),
                Settled::Happened => {}
                Settled::Refused(_) => continue,
            }
            *count += 1;
            run.load.did("counts");
        }
    }
    *run.counters.0.lock() = counts;
}

pub async fn check(run: &Run) {
    let counts = run.counters.0.lock().clone();
    for (key, count) in counts {
        let there: i64 = run.client.get_as(&key).await.expect("the cluster is up");
        assert_eq!(there, count, "{key}");
    }
}
