//! A scenario for P27: one node of three goes on alone by `quorate recover`, and then the other two return with their data. They are a
//! majority of the old cluster, which must not serve again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::cluster::salvage;
use quorate::storage::Store;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::neighbours::DECIDES;
use crate::profile::{Profile, Scenario};
use crate::world::World;

impl Profile {
    pub fn draw_recoveries(_seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            // A recovery may lose their last writes.
            clients: 0,
            scenario: Scenario::Recovered,
            ..Profile::draw_incidents(0, rng)
        }
    }
}

impl World<'_> {
    pub fn have_lost_nodes_return(&mut self) {
        let mut hosts = [0, 1, 2];
        self.wait_until_refilled(&hosts);
        hosts.shuffle(&mut self.rng);
        let [survivor, lost @ ..] = hosts;
        assert!(self.succeeds(survivor, &[&["SET", "home", "old"]]));
        self.run_for(Duration::from_secs(1));
        for host in hosts {
            self.crash(host);
        }
        self.recover(survivor, &lost);
        self.wait_until_served(survivor, "old");
        assert!(self.succeeds(survivor, &[&["SET", "home", "recovered"]]));

        // So that the checker below gives the verdict, also if the survivor gives up.
        self.allow_exits(&hosts, true);
        for host in lost {
            self.start_node(host);
            let pause = self.rng.random_range(0..100);
            self.run_for(Duration::from_millis(pause));
        }
        self.check_silent(&lost);
        // Once told, they stay out without the survivor, too.
        self.crash(survivor);
        for host in lost {
            self.crash(host);
            self.start_node(host);
        }
        self.check_silent(&lost);

        for host in lost {
            self.empty_disk(host);
        }
        self.start_node(survivor);
        self.allow_exits(&hosts, false);
        for host in hosts {
            self.wait_until_served(host, "recovered");
        }
    }

    /// Does what `quorate recover` does, and starts the node.
    fn recover(&mut self, host: usize, lost: &[usize]) {
        let disk = Arc::new(self.hosts[host].disk.clone());
        let lost: BTreeSet<u64> = lost.iter().map(|&host| host as u64 + 1).collect();
        self.ask(async move {
            let store = Store::open(disk).expect("the disk works");
            salvage(&store, &lost).await.expect("each group has a survivor");
        });
        self.start_node(host);
    }

    fn allow_exits(&self, hosts: &[usize], may_end: bool) {
        for &host in hosts {
            self.hosts[host].may_end.store(may_end, Ordering::Relaxed);
        }
    }

    fn check_silent(&mut self, lost: &[usize]) {
        let end = self.sim.elapsed() + DECIDES;
        while self.sim.elapsed() < end {
            for &host in lost {
                assert_eq!(
                    self.served_at(host),
                    None,
                    "a replaced cluster is back, on host {}",
                    host + 1
                );
            }
            self.run_for(Duration::from_millis(200));
        }
    }
}
