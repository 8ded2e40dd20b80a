//! Changes of the number of shards. Slots then move while other faults come and go, and have to be in place soon after the last one.

use std::time::Duration;

use rand::RngExt;

use super::faults::Cluster;
use super::world::World;
use test_support::nodes::READY;
use test_support::wait::{eventually, now, within};

/// The most shards. Three nodes on two cores have enough to do with their replicas.
const SHARDS_MAX: u16 = 8;
/// How long after the last fault slots may move.
const OVER: Duration = Duration::from_secs(60);

impl Cluster {
    /// Has the slots spread over another number of shards, and describes that. Earlier changes may still be under way.
    pub fn change_shards(&mut self) -> String {
        let before = self.shards;
        let others = self.rng.random_range(1..SHARDS_MAX);
        self.shards = (before + others - 1) % SHARDS_MAX + 1;
        let number = self.shards.to_string();
        eventually("the number of shards can be changed", READY, || {
            let ran = self.nodes.command(&["shards", "set", &number]);
            (ran.code == Some(0)).then_some(())
        });
        format!("{before} shards become {number}")
    }

    /// Waits until all slots are where they should be. Returns how long that took, and notes a violation if it was too long.
    pub fn finish_shards(&self, world: &World) -> Duration {
        let begun = now();
        let over = within(OVER, || {
            // It ends with another code while slots move.
            let rests = self.nodes.command(&["shards"]).code == Some(0);
            (rests || world.gate.is_stopped()).then_some(())
        });
        if over.is_none() {
            let shards = self.nodes.command(&["shards"]);
            world.found(format!(
                "{OVER:?} after the last fault, slots still move:\n{}{}",
                shards.out, shards.err
            ));
        }
        begun.elapsed()
    }
}
