//! Scenarios of a cluster that grows and heals.
//!
//! - Growth: one node becomes three, and the groups get three replicas by themselves. Then they go to five and back, beside random faults.
//!   Whenever they are whole, a bit flips in a node's journal or snapshots.
//! - Lost users: the first coordinator has no quorum, or is cut off from a shard that has one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::base::GroupId;
use quorate::machine::map::ClusterMap;
use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Client, Sent, command};
use crate::profile::config;
use crate::world::{World, client_address};

/// How long anything may take that the scenarios wait for.
const STEP: Duration = Duration::from_secs(60);
/// Longer than a node relies on its users without a confirmation.
const UNCONFIRMED: Duration = Duration::from_secs(13);
/// Longer than a damaged node waits for its peers.
const GIVES_UP: Duration = Duration::from_secs(7);

pub fn host_of(node: u64) -> usize {
    usize::try_from(node - 1).expect("few nodes")
}

impl World<'_> {
    /// Lets faults strike while the groups change, and then waits until each has so many replicas.
    fn settle_at(&mut self, replicas: usize) {
        self.run_for(Duration::from_millis(self.profile.pace_ms));
        self.strike_for(Duration::from_millis(self.profile.fault_ms));
        self.heal();
        self.wait_for_replicas(replicas);
    }

    pub fn wait_for_replicas(&mut self, replicas: usize) {
        let is_done = |map: &ClusterMap| map.groups.values().all(|voters| voters.len() == replicas);
        let is_there = self.wait_for_map(STEP, |map| map.moves.is_empty() && is_done(map));
        assert!(is_there, "not at {replicas} replicas: {:?}", self.map());
    }

    pub fn order_replicas(&mut self, replicas: usize) {
        self.order(
            &["QUORATE", "REPLICAS", "SET", &replicas.to_string()],
            &self.running(),
        );
    }

    fn set_replicas(&mut self, replicas: usize) {
        self.order_replicas(replicas);
        self.settle_at(replicas);
    }

    fn flip_a_bit(&mut self, folder: &str) {
        let running = self.running();
        self.wait_until_refilled(&running);
        let host = running[self.rng.random_range(0..running.len())];
        self.crash(host);
        let (disk, before) = (
            self.hosts[host].disk.clone(),
            self.hosts[host].disk.times_set_aside(),
        );
        self.tell(&format!("a bit flips in the {folder} of host {}", host + 1));
        disk.flip_a_bit(folder);
        // After a power loss, a damaged frame beyond the watermark looks like a torn write. Only the peers know that it was acknowledged.
        self.hosts[host].has_old_volume = folder == "journal";
        if running.len() == 3 {
            self.start_without_quorum(host, (host + 1) % 3);
        }
        self.start_node(host);
        self.run_for(Duration::from_millis(100));
        self.heal();
        self.wait_until_refilled(&running);
        self.hosts[host].has_old_volume = false;
        // Otherwise the bit was in something that is no longer needed.
        if disk.times_set_aside() > before {
            self.history.count(if folder == "journal" {
                "repaired journals"
            } else {
                "repaired snapshots"
            });
        }
    }

    /// Its files may have the last copy of a write while another node is down, so it must leave them where they are.
    fn start_without_quorum(&mut self, host: usize, down: usize) {
        let before = self.hosts[host].disk.times_set_aside();
        self.crash(down);
        self.start_node(host);
        self.hosts[host].may_end.store(true, Ordering::Relaxed);
        self.run_for(GIVES_UP);
        assert_eq!(
            self.hosts[host].disk.times_set_aside(),
            before,
            "files are set aside without a quorum of peers"
        );
        self.crash(host);
        self.hosts[host].may_end.store(false, Ordering::Relaxed);
        self.start_node(down);
        self.run_for(Duration::from_secs(1));
    }

    /// The "growth" scenario.
    pub fn have_the_cluster_grow(&mut self) {
        for hosts in [1..3, 3..5] {
            let nodes = hosts.end;
            hosts.for_each(|host| self.begin(host));
            assert!(
                self.wait_for_map(STEP, |map| map.nodes.len() == nodes),
                "nodes don't join"
            );
            if nodes == 3 {
                self.settle_at(3);
            } else {
                self.set_replicas(5);
            }
            self.flip_a_bit("journal");
        }
        assert!(
            self.wait_for_map(STEP, |map| map.coordinators() == 5),
            "no coordinator for each node"
        );
        if self.rng.random_bool(0.5) {
            self.set_replicas(1);
        }
        self.set_replicas(3);
        self.flip_a_bit("snapshots");
    }

    /// Sends commands to a host's node, and returns whether the last one succeeds.
    pub fn succeeds(&mut self, host: usize, commands: &[&[&str]]) -> bool {
        let commands: Vec<Frame> = commands.iter().map(|words| command(words)).collect();
        let sent = self.ask(async move {
            let mut client = Client::new(client_address(host));
            client.timeout = STEP;
            client.send(&commands).await
        });
        matches!(sent, Sent::Replied(replies) if !matches!(replies.last(), Some(Frame::Error(_))))
    }

    /// The "lost users" scenario.
    pub fn have_the_users_cut_off(&mut self) {
        let (config, all) = (config(&self.profile), self.running());
        self.wait_until_refilled(&all);
        let placement = config.placement();
        let home = &placement[&GroupId::Coordinator(0)][..2];
        let is_elsewhere = |key: &String| {
            let voters = &placement[&GroupId::Shard(config.ring().shard_of(key.as_bytes()))];
            voters.iter().filter(|node| home.contains(node)).count() < 2
        };
        let key = (0..100).map(|n| format!("guarded:{n}")).find(is_elsewhere);
        let key = key.expect("some shard has a quorum without those two");
        let home: Vec<usize> = home.iter().copied().map(host_of).collect();
        let rest: Vec<usize> = all.into_iter().filter(|host| !home.contains(host)).collect();
        self.serve_without_users(&home, &rest, &key);
        assert!(self.succeeds(
            home[0],
            &[&["ACL", "SETUSER", "ann", "on", "nopass", "~*", "+@all"]]
        ));
        for &host in &home {
            self.cut_off(host, &rest);
        }
        self.run_for(UNCONFIRMED);
        let write: [&[&str]; 2] = [&["AUTH", "ann", "any"], &["INCR", &key]];
        for &host in &rest {
            assert!(
                self.succeeds(host, &write),
                "host {} refuses a healthy shard",
                host + 1
            );
        }
        let is_acknowledged = self.succeeds(home[0], &[&["ACL", "SETUSER", "ann", "-@all"]]);
        let is_served = self.succeeds(rest[0], &write);
        assert!(
            !(is_acknowledged && is_served),
            "a right is used after its removal was acknowledged"
        );
        self.history.count("shards served without the first coordinator");
        self.heal();
        self.run_for(Duration::from_secs(3));
        assert!(
            !self.succeeds(rest[0], &write),
            "the stored change doesn't arrive"
        );
    }
}
