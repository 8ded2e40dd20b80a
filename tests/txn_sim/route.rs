//! Routes operations with the real [`classify`], for gateways without a scheduler. `batches/` has the others.

use bytes::Bytes;
use quorate_base::{GroupId, RequestId};
use quorate_txn::{Execution, Plan, Route, Situation, classify};

use super::op::Op;

/// A gateway that knows of no leaders, and therefore shares no commits.
struct Alone<'a>(&'a Plan);

impl Situation for Alone<'_> {
    fn are_led(&self, _: &[&Bytes]) -> bool {
        false
    }

    fn plan(&self, _: &Execution) -> Option<Plan> {
        Some(self.0.clone())
    }

    fn shard_of(&self, _: &quorate_machine::Command) -> Option<u16> {
        unreachable!("independent commands are simulated with whole nodes")
    }
}

impl Op {
    /// The shard that runs the operation by itself. `None`: it needs a coordinator. `id` is its client's number.
    pub fn only_shard(&self, id: Option<(RequestId, u64)>) -> Option<GroupId> {
        let request = Execution {
            commands: self.commands.clone(),
            id,
            exec: true,
            strict: self.strict,
            ..Execution::default()
        };
        // The reads that come here go through the logs, where the model checks them.
        match classify(&request, Some(&self.plan), &Alone(&self.plan)) {
            Route::Read | Route::Write => self.parts.first().map(|part| part.shard),
            Route::Snapshot | Route::Commit => None,
            route => unreachable!("{route:?} needs a scheduler"),
        }
    }
}
