//! Tells whether the cluster is a standby, and how old its data may be. An import that follows another server notes that in its mark, a key
//! of the cluster (`import/mark.rs`).
//!
//! A node looks at its own replica of that key's shard, or else asks another node for its. Neither is a read, so it wakes no idle group and
//! counts in no statistics. A replica that is behind has an older mark, which only makes the lag look longer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::limits::INLINE_BYTES_MAX;
use quorate_base::protection::IMPORT_MARK;
use quorate_base::{GroupId, Millis};
use quorate_host::until_beat;
use quorate_raft::Group;

const ASK_EVERY: Duration = Duration::from_secs(2);

/// What a cluster shows while an import follows another server into it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Standby {
    /// `host:port` of that server; `unknown` if the import is of release 0.3.0.
    pub source: String,
    /// How old the data may be, in seconds. `None`: the import hasn't caught up yet, or is of release 0.3.0.
    pub lag_s: Option<u64>,
}

/// The part of an import's mark that is for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Followed {
    pub source: String,
    /// The cluster has all changes that the source had made by this time, on the import's clock.
    pub complete_at: Option<Millis>,
}

/// What a node needs of the mark.
#[derive(Deserialize)]
struct Mark {
    /// Not 0 if the import follows.
    held: Millis,
    followed: Option<Followed>,
}

/// The mark in a replica. A client may have put anything under its name.
pub(crate) fn mark_in(group: &Group) -> Option<Bytes> {
    group.peek(|machine| {
        let text = machine
            .as_shard()?
            .keyspace()
            .get(IMPORT_MARK.as_bytes())?
            .value()
            .as_str()?;
        (text.len() <= INLINE_BYTES_MAX).then(|| text.to_bytes())
    })
}

fn shard(router: &Router) -> GroupId {
    GroupId::Shard(router.map().ring().shard_of(IMPORT_MARK.as_bytes()))
}

/// This node's replica of the mark's shard. One that is moving here has no data yet.
fn own_replica(router: &Router) -> Option<Group> {
    let (shard, map) = (shard(router), router.map().get());
    let votes = map.groups.get(&shard)?.contains(&router.me());
    router.group(shard).filter(|_| votes)
}

/// The mark as another node has last told it. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct KnownMark(Arc<Mutex<Option<Bytes>>>);

impl KnownMark {
    pub(crate) fn standby(&self, router: &Router, now: Millis) -> Option<Standby> {
        let text = own_replica(router).map_or_else(|| self.0.lock().clone(), |group| mark_in(&group));
        standby_by(&text?, now)
    }

    /// Runs until the runtime ends.
    pub(crate) async fn run(self, router: Router) {
        loop {
            sleep(until_beat(ASK_EVERY)).await;
            if let Some(group) = own_replica(&router) {
                // For the moment at which the replica leaves.
                let mark = mark_in(&group);
                *self.0.lock() = mark;
                continue;
            }
            let (shard, linked) = (shard(&router), router.linked());
            let voters = router.map().get().groups.get(&shard).cloned().unwrap_or_default();
            for node in voters.into_iter().filter(|node| linked.contains(node)) {
                let limit = Instant::now() + ASK_EVERY;
                let reply = router
                    .ask_member(node, shard, &PeerRequest::ImportMark, limit)
                    .await;
                if let Some(PeerReply::ImportMark(mark)) = reply {
                    *self.0.lock() = mark;
                    break;
                }
            }
        }
    }
}

fn standby_by(mark: &[u8], now: Millis) -> Option<Standby> {
    let mark = serde_json::from_slice(mark)
        .ok()
        .filter(|mark: &Mark| mark.held != 0)?;
    let followed = mark.followed.as_ref();
    Some(Standby {
        // It becomes a line of `INFO`.
        source: followed.map_or("unknown".into(), |followed| {
            followed.source.escape_debug().to_string()
        }),
        lag_s: followed.and_then(|followed| Some(now.saturating_sub(followed.complete_at?) / 1000)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mark_of_an_import_that_follows_makes_a_standby() {
        let shown = |mark: &str| standby_by(mark.as_bytes(), 9500).map(|shown| (shown.source, shown.lag_s));
        let of_0_3 = r#"{"from":"a server","held":5,"releasing":false,"lacks":false,"place":{"Files":[]}}"#;
        assert_eq!(shown(of_0_3), Some(("unknown".into(), None)));
        assert_eq!(shown(&of_0_3.replace('5', "0")), None);
        assert_eq!(shown("a client's value"), None);
        let following = |at| format!(r#"{{"held":5,"followed":{{"source":"db1:7001","complete_at":{at}}}}}"#);
        for (at, lag) in [("null", None), ("2000", Some(7)), ("12000", Some(0))] {
            assert_eq!(shown(&following(at)), Some(("db1:7001".into(), lag)));
        }
    }
}
