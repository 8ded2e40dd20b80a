//! What this node knows that bears on the route of a request.

use std::sync::Arc;

use bytes::Bytes;

use super::planner::Planner;
use crate::data_plane::blocking::contention::Contention;
use quorate_machine::{Command, RequestOption, Terms};
use quorate_txn::{Execution, Optimistic, Plan, Situation};

pub(crate) struct LiveSituation {
    pub contention: Arc<Contention>,
    pub planner: Arc<Planner>,
}

impl Situation for LiveSituation {
    fn are_led(&self, keys: &[&Bytes]) -> bool {
        let ring = self.planner.ring();
        // Usually all shards have leaders, which is quicker to find out than the shards of many keys.
        keys.len() > ring.shards().into() && (0..ring.shards()).all(|shard| self.planner.has_leader(shard))
            || keys.iter().all(|key| self.planner.has_leader(ring.shard_of(key)))
    }

    fn is_contended(&self, request: &Execution) -> bool {
        let contention = &self.contention;
        // Any other key would be copied from another node, and may be too large for that.
        let is_near =
            |key: &Bytes| self.planner.has_replica_of(key) || contention.has_any(std::slice::from_ref(key));
        let joins = |keys: Vec<Bytes>| contention.group_of(&keys).is_some() && keys.iter().all(is_near);
        !contention.is_over() && Optimistic::keys(&request.commands).is_some_and(joins)
    }

    fn plan(&self, request: &Execution) -> Option<Plan> {
        // The record of a plan has another form than that of a computed job, and slots may move between two copies.
        let is_numbered_exec = || request.exec && request.id.is_some();
        if (request.is_step || is_numbered_exec()) && !Plan::survives_moves(&request.commands) {
            return None;
        }
        let mut plan = self.planner.plan_for(&request.commands, &request.conditions)?;
        if let Some(time) = request.script_time {
            plan.add_options(&Terms::from(RequestOption::ScriptTime(time)).options);
        }
        if let Some(shards) = &request.shards {
            plan.keep_to(shards);
        }
        if request.id.is_some() && !request.only_reads() {
            plan.add_layout(&request.commands, self.planner.agreed_rules(), |key| {
                self.planner.ring().shard_of(key)
            });
        }
        Some(plan)
    }

    fn shard_of(&self, command: &Command) -> Option<u16> {
        self.planner.shard_of(command, &self.planner.ring())
    }
}
