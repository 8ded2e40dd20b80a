//! The scenario in which one node after another hears nothing for a while, although its own messages arrive. The writes of its clients are
//! then executed without an answer, so they must be neither repeated nor reported as refused.

use std::time::Duration;

use rand::RngExt;

use crate::workload::Worker;
use crate::world::World;

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_answers_stay_away(&mut self) {
        let count = self.hosts.len();
        // A request is sent again after the short times, and has timed out after the long ones.
        for (node, lasts) in (0..count).zip([1800, 5000, 5000]) {
            let pause = self.rng.random_range(500..1500);
            self.run_for(Duration::from_millis(pause));
            let others = (0..count).filter(|other| *other != node);
            others.clone().for_each(|other| self.pause_reading(node, other));
            self.run_for(Duration::from_millis(lasts));
            others.for_each(|other| self.resume_reading(node, other));
        }
    }
}

impl Worker {
    pub async fn keep_counting(mut self) {
        while !self.stop.get() {
            self.count().await;
            if self.rng.random_bool(0.05) {
                self.switch_node();
            }
        }
    }
}
