//! What this node knows that bears on the route of a request.

use bytes::Bytes;

use super::planner::Planner;
use quorate_machine::{Command, RequestOption, Terms};
use quorate_txn::{Execution, Plan, Situation};

impl Situation for Planner {
    fn are_led(&self, keys: &[&Bytes]) -> bool {
        let ring = self.ring();
        // Usually all shards have leaders, which is quicker to find out than the shards of many keys.
        keys.len() > ring.shards().into() && (0..ring.shards()).all(|shard| self.has_leader(shard))
            || keys.iter().all(|key| self.has_leader(ring.shard_of(key)))
    }

    fn plan(&self, request: &Execution) -> Option<Plan> {
        // The record of a plan has another form than that of a computed job, and slots may move between two copies.
        let is_numbered_exec = || request.exec && request.id.is_some();
        if (request.is_step || is_numbered_exec()) && !Plan::survives_moves(&request.commands) {
            return None;
        }
        let mut plan = self.plan_for(&request.commands, &request.conditions)?;
        if let Some(time) = request.script_time {
            plan.add_options(&Terms::from(RequestOption::ScriptTime(time)).options);
        }
        if let Some(shards) = &request.shards {
            plan.keep_to(shards);
        }
        if request.id.is_some() && !request.only_reads() {
            plan.add_layout(&request.commands, self.agreed_rules(), |key| {
                self.ring().shard_of(key)
            });
        }
        Some(plan)
    }

    fn shard_of(&self, command: &Command) -> Option<u16> {
        Planner::shard_of(self, command, &self.ring())
    }
}
