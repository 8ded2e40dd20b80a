//! The scenario in which the number of shards changes at random, so that slots move while the workload and the usual faults go on.
//! Meanwhile a client repeats its numbered commands (`calls.rs`), and in the end a node dies while it takes a backup (`backups.rs`).

use std::time::Duration;

use rand::RngExt;

use crate::world::World;

const SHARDS_MAX: u16 = 5;
/// How long slots may move after all faults are repaired.
pub const SPREAD: Duration = Duration::from_secs(60);

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_shards_change(&mut self) {
        let span = Duration::from_millis(self.profile.fault_ms);
        let end = self.sim.elapsed() + span;
        self.call_for(span);
        while self.sim.elapsed() < end {
            let pause = self.rng.random_range(0..self.profile.pace_ms * 2);
            self.run_for(Duration::from_millis(pause));
            if self.rng.random_bool(0.6) {
                self.strike();
                continue;
            }
            let shards = self.rng.random_range(1..=SHARDS_MAX).to_string();
            self.history.count("changes of shards");
            let running = self.running();
            self.order(&["QUORATE", "SHARDS", "SET", &shards], &running);
        }
    }

    /// Runs until all slots are where they should be, and has them closed once more. To be called when all faults are repaired.
    pub fn end_all_moves(&mut self) {
        let is_over = self.wait_for_map(SPREAD, |map| {
            map.slots.moves.is_empty() && map.slots.spreading.is_none()
        });
        let slots = self.map().slots;
        assert!(
            is_over,
            "slots still move {SPREAD:?} after all faults were mended: {:?}",
            slots.moves
        );
        for _ in 0..slots.given.values().sum::<u64>() {
            self.history.count("moves of slots");
        }
        self.tell("no slot moves");
        self.have_a_backup_die();
        self.call_all();
    }
}
