//! A scenario for P18: nodes beyond loopback have neither certificates nor a secret. Their password is changed by commands and by edits of
//! their configs, while they restart in a random order. Only the newest password may log in or join, and no member may be cut off.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::process::Program;
use crate::profile::{Profile, Scenario, config};
use crate::world::World;

/// Time for elections, and for a node to catch up.
const SETTLE: Duration = Duration::from_secs(4);
/// Time for a node to start. A change of the users may wait 11 s for a silent node.
const START: Duration = Duration::from_secs(30);
/// In the order in which they take effect.
const PASSWORDS: [&str; 6] = ["initial", "first", "second", "third", "fourth", "fifth"];

impl Profile {
    pub fn draw_credentials(_seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Credentials,
            ..Profile::draw_incidents(0, rng)
        }
    }
}

impl World<'_> {
    pub fn have_passwords_change(&mut self) {
        let mut hosts = [0, 1, 2];
        hosts.shuffle(&mut self.rng);
        let [early, unchanged, late] = hosts;
        let [initial, first, second, third, fourth, fifth] = PASSWORDS;

        // A node of a new cluster gets a password as soon as it serves. Its peers know no such password yet.
        while !self.succeeds(early, &[&["PING"]]) {
            assert!(self.sim.elapsed() < START, "the cluster doesn't begin");
        }
        self.restart_with(early, initial, initial);
        assert!(self.succeeds(
            early,
            &[&["AUTH", initial], &["CONFIG", "SET", "requirepass", ""]]
        ));
        self.wait_until_refilled(&hosts);
        self.run_for(SETTLE);

        self.crash(late);
        self.run_for(SETTLE);
        assert!(self.succeeds(early, &[&["CONFIG", "SET", "requirepass", first]]));
        self.restart_with(late, "", first);
        self.restart_with(unchanged, first, first);

        // A rolling restart with an edited config, which one node doesn't get, and a command in the middle of it.
        self.restart_with(early, second, second);
        self.restart_with(unchanged, first, second);
        assert!(self.succeeds(
            early,
            &[&["AUTH", second], &["CONFIG", "SET", "requirepass", third]]
        ));
        self.restart_with(late, second, third);

        // Without its disk, a node is a stranger.
        self.crash(late);
        self.hosts[late].disk.replace();
        self.start_node(late);
        self.run_for(3 * SETTLE);
        assert!(!self.serves(late, third), "a revoked password lets a node in");
        self.restart_with(late, third, third);

        // A password goes into the cluster and into a config, and is then revoked only in the cluster.
        for [old, new] in [[third, fourth], [fourth, fifth]] {
            assert!(self.succeeds(late, &[&["AUTH", old], &["CONFIG", "SET", "requirepass", new]]));
            self.run_for(SETTLE);
        }
        self.restart_with(late, fourth, fifth);

        // The checks at the end of a run don't log in.
        assert!(self.succeeds(late, &[&["AUTH", fifth], &["CONFIG", "SET", "requirepass", ""]]));
    }

    fn serves(&mut self, host: usize, password: &str) -> bool {
        self.succeeds(host, &[&["AUTH", password], &["INCR", "guarded"]])
    }

    /// Restarts a node with a password in its config. Afterwards, all nodes must accept only the `current` one.
    fn restart_with(&mut self, host: usize, configured: &str, current: &str) {
        let mut config = config(&self.profile);
        config.access.requirepass = configured.to_owned().into();
        self.run_program(host, Program::Configured(Arc::new(config), host as u64 + 1));
        let end = self.sim.elapsed() + START;
        while !PASSWORDS.iter().any(|password| self.serves(host, password)) {
            assert!(self.sim.elapsed() < end, "a member is cut off: node {}", host + 1);
            self.run_for(Duration::from_millis(500));
        }
        self.run_for(SETTLE);
        for host in 0..3 {
            for password in PASSWORDS.into_iter().filter(|password| *password != current) {
                assert!(
                    !self.serves(host, password),
                    "a revoked password is back: {password}"
                );
            }
            assert!(self.serves(host, current), "node {} refuses {current}", host + 1);
        }
    }
}
