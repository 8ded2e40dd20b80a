//! The latest time that a script has seen whose writes were committed here. Gateways get it with the values that they read, and give the
//! next script a later one (`cluster/data_plane/time.rs`).
//!
//! Snapshots and moving slots don't carry it: the replica then takes the end of the millisecond of replicated time. A script's time is past
//! that only if some node's clock is ahead of the leader's, and then all gateways follow that clock. Replicas may therefore differ in it,
//! and nothing that they store depends on it.

use super::Shard;
use crate::{Options, RequestOption, Rules};
use quorate_base::limits::SCRIPT_TIME_AHEAD_MS;
use quorate_base::{Micros, Millis, Mutant, mutant};

/// The last microsecond of a millisecond.
pub(super) fn end_of(time: Millis) -> Micros {
    time.saturating_mul(1000).saturating_add(999)
}

impl Shard {
    /// Remembers the time among the options of a request that has run.
    pub(super) fn note_script_time(&mut self, options: &Options, entry_time: Millis) {
        let Some(time) = options.script_time() else { return };
        // A gateway whose clock is far ahead must not keep the time of scripts ahead for long.
        let time = time.min(end_of(entry_time.saturating_add(SCRIPT_TIME_AHEAD_MS)));
        self.script_time = self.script_time.max(time);
        if self.keyspace.rules < Rules::ONLY_LEADERS_SET_TIME || mutant::is(Mutant::ScriptTimeExpiresKeys) {
            self.head.time = self.head.time.max(time / 1000);
        }
    }

    pub(crate) fn script_time(&self) -> Option<RequestOption> {
        let is_known = self.script_time > 0 && self.keyspace.rules >= Rules::SCRIPT_TIME;
        is_known.then_some(RequestOption::ScriptTime(self.script_time))
    }
}
