//! What a node remembers between the requests that `execute/` runs. It is only in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::blocking::contention::Contention;
use crate::commit::numbering::Numbering;
use crate::commit::outcomes::Outcomes;
use crate::jobs::Jobs;
use crate::profiles::ScriptProfiles;
use crate::recent::Recent;
use crate::rpc::visits::{Visit, Visited};
use crate::time::HybridClock;
use quorate_base::{Millis, NodeId};
use quorate_host::{BoxFuture, Stripes};

/// Runs a job that another gateway has forwarded. `None`: the node has stopped.
type Host = Box<dyn Fn(Visit) -> Option<BoxFuture<'static, Visited>> + Send + Sync>;

pub(crate) struct ExecutionState {
    pub numbering: Numbering,
    pub jobs: Arc<Jobs>,
    /// Keys on which transactions of several gateways have failed.
    pub contention: Contention,
    /// Keys that were written so lately that the values of followers were too old.
    pub lagging: Contention,
    /// Values that this gateway's last batches have written.
    pub recent: Arc<Recent>,
    pub time: HybridClock,
    /// How scripts have behaved in their last runs.
    pub profiles: Arc<ScriptProfiles>,
    /// How transactions of this node's clients have ended.
    pub outcomes: Outcomes,
    /// Set when the node has started.
    pub host: OnceLock<Host>,
    /// For each shard: the epoch of the cluster map, and the [settled](quorate_machine::Shard::settled) version that the shard has told
    /// then. A version of another epoch may be that of a group which is gone.
    settled: Stripes<BTreeMap<u16, (u64, u64)>>,
    /// The latest replicated time that a group without a replica here has told, and when.
    far_time: Mutex<Option<(Millis, Instant)>>,
}

impl ExecutionState {
    pub(crate) fn new(me: NodeId, threads: usize) -> ExecutionState {
        ExecutionState {
            numbering: Numbering::new(me),
            jobs: Arc::new(Jobs::new(threads)),
            contention: Contention::default(),
            lagging: Contention::default(),
            recent: Arc::default(),
            time: HybridClock::default(),
            profiles: Arc::default(),
            outcomes: Outcomes::default(),
            host: OnceLock::new(),
            settled: Stripes::default(),
            far_time: Mutex::default(),
        }
    }

    /// The settled version that a shard has told in this epoch.
    pub(crate) fn settled(&self, shard: u16, epoch: u64) -> Option<u64> {
        let told = self.settled.of(shard.into()).get(&shard).copied();
        told.filter(|(of, _)| *of == epoch).map(|(_, version)| version)
    }

    pub(crate) fn note_settled(&self, shard: u16, epoch: u64, version: u64) {
        self.settled.of(shard.into()).insert(shard, (epoch, version));
    }

    /// An estimate of the latest replicated time of the groups without a replica here. 0 if none has told it.
    pub(crate) fn far_time(&self) -> Millis {
        let heard = *self.far_time.lock();
        // Replicated time that is ahead of the clocks goes on at half speed.
        heard.map_or(0, |(time, at)| time + at.elapsed().as_millis() as u64 / 2)
    }

    pub(crate) fn note_far_time(&self, time: Millis) {
        *self.far_time.lock() = Some((time, Instant::now()));
    }
}
