//! The scenario in which clients at all nodes run scripts on the same few keys, so that these run at a home. Faults come often and are
//! short: many of them meet a batch between its run and its commit, and some let two nodes take themselves for the home.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;

use crate::client::{Sent, Verdict, command, number, text, verdict};
use crate::workload::Worker;
use crate::world::World;

/// The longest fault. Shorter ones end within each of the timeouts of a home and its gateways.
const FAULT_MS_MAX: u64 = 1800;
/// The clocks differ by up to this much, which is longer than a script takes, and too little to be corrected. They keep changing, since
/// gateways allow for the skews that they know of.
const SKEW_MS_MAX: i64 = 95;

/// Stores the time, and replies by how much it is later than the stored one.
const TIMED: &str = "local time = redis.call('time')
    local now = time[1] .. string.format('%06d', time[2])
    return now - (redis.call('getset', 'time', now) or 0)";

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_clients_crowd(&mut self) {
        let end = self.sim.elapsed() + Duration::from_millis(self.profile.fault_ms);
        while self.sim.elapsed() < end {
            for host in &self.hosts {
                host.offset_ms
                    .store(self.rng.random_range(0..SKEW_MS_MAX), Ordering::Relaxed);
            }
            let pause = self.rng.random_range(200..self.profile.pace_ms * 2);
            self.run_for(Duration::from_millis(pause));
            let node = self.rng.random_range(0..self.hosts.len());
            let other = (node + self.rng.random_range(1..self.hosts.len())) % self.hosts.len();
            let lasts = Duration::from_millis(self.rng.random_range(0..FAULT_MS_MAX));
            match self.rng.random_range(0..5) {
                0 => self.reboot(node),
                1 => {
                    self.cut_both(node, other);
                    self.run_for(lasts);
                    self.mend_both(node, other);
                }
                2 => {
                    self.hold(node, other);
                    self.run_for(lasts);
                    self.release(node, other);
                }
                _ => {
                    self.pause_reading(node, other);
                    self.run_for(lasts);
                    self.resume_reading(node, other);
                }
            }
        }
    }
}

impl Worker {
    /// Runs scripts, beside some numbered ones and plain transactions on the same keys.
    pub async fn crowd(mut self) {
        while !self.stop.get() {
            match self.rng.random_range(0..20) {
                0 => self.append_and_read(0.0).await,
                1 => self.send_numbered().await,
                2 => self.move_token().await,
                3 => self.count_homes().await,
                4 | 5 => self.store_time().await,
                _ => self.append_and_read(1.0).await,
            }
        }
    }

    async fn store_time(&mut self) {
        // Unless it declares the key, it runs at its gateway, and so by another clock than at the key's leader.
        let declared = if self.rng.random_bool(0.5) { "1" } else { "0" };
        let Sent::Replied(replies) = self.send(&[command(&["EVAL", TIMED, declared, "time"])]).await else {
            return;
        };
        if let Verdict::Done(reply) = verdict(&replies[0]) {
            let later = number(&reply).expect("a number");
            assert!(
                later > 0,
                "a script's time is {later} µs after that of the script before"
            );
            self.history.count("scripts that have stored their time");
        }
    }

    /// Notes what the node's scripts have met with at their homes, so that a series of runs can show that it has seen each case.
    async fn count_homes(&mut self) {
        let Sent::Replied(replies) = self.send(&[command(&["INFO", "quorate"])]).await else {
            return;
        };
        let info = text(&replies[0]).unwrap_or_default();
        let Some(line) = info.lines().find(|line| line.starts_with("sent_home:")) else {
            return;
        };
        for (none, what) in [
            ("committed=0", "gateways whose scripts a home has committed"),
            ("returned=0", "gateways whose scripts came back from a home"),
            ("looked_up=0", "gateways that have looked up what a home did"),
        ] {
            if !line.contains(none) {
                self.history.count(what);
            }
        }
    }
}
