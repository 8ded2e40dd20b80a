//! The scenario in which nodes of a well filled cluster die, leave and join (P31). Clients only overwrite keys, so each refused write and
//! each evicted key is the cluster's own doing.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::GroupId;
use quorate::config::Reads;
use rand::RngExt;
use rand::rngs::SmallRng;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::sleep;

use crate::client::{Client, Sent, command};
use crate::growing::host_of;
use crate::profile::{Profile, Scenario};
use crate::world::{World, client_address};

/// Longer than it takes to replace a node, and to move what fits.
const MOVES: Duration = Duration::from_secs(9);
const VALUE_BYTES: usize = 2000;

impl Profile {
    pub fn draw_room(seed: u64, rng: &mut SmallRng) -> Profile {
        let zones = ["abcabc", "----", "abcab", "-----", "abcabc", "abcd"][seed as usize % 6];
        Profile {
            founders: zones.len() as u16,
            // Such that all nodes hold about the same, and none holds everything.
            shards: if zones.len() == 6 {
                2 * rng.random_range(1..=2)
            } else {
                zones.len() as u16
            },
            snapshot_log_bytes: 1 << 20,
            replace_after_ms: Some(1500),
            reads: Reads::Local,
            scenario: Scenario::Room(zones),
            ..Profile::draw_members(0, rng)
        }
    }
}

fn set(key: usize) -> Frame {
    command(&["SET", &format!("room:{key}"), &"v".repeat(VALUE_BYTES)])
}

async fn overwrite(keys: usize, stop: Rc<Cell<bool>>) -> turmoil::Result {
    let mut client = Client::new(client_address(0));
    for key in (0..keys).cycle().take_while(|_| !stop.get()) {
        if let Sent::Replied(replies) = client.send(&[set(key)]).await {
            assert!(
                !format!("{replies:?}").contains("OOM"),
                "a move has filled a node: {replies:?}"
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

impl World<'_> {
    fn reply(&mut self, words: &[&str]) -> String {
        let request = command(words);
        format!(
            "{:?}",
            self.ask(async move { Client::new(client_address(0)).send(&[request]).await })
        )
    }

    /// Writes so many keys, and limits all nodes so that the fullest is filled to a drawn share.
    fn fill(&mut self, keys: usize) {
        for first in (0..keys).step_by(10) {
            let sets: Vec<Frame> = (first..keys.min(first + 10)).map(set).collect();
            let sent = self.ask(async move { Client::new(client_address(0)).send(&sets).await });
            assert!(
                matches!(sent, Sent::Replied(replies) if !replies.iter().any(|it| matches!(it, Frame::Error(_))))
            );
        }
        // Nodes measure their memory only now and then.
        self.run_for(Duration::from_secs(2));
        let statuses = self.statuses(&self.running());
        let fullest = statuses
            .iter()
            .filter_map(|it| it["memory"]["used"].as_u64())
            .max();
        let limit = fullest.expect("nodes answer") * 100 / self.rng.random_range(55..92);
        let policy = ["noeviction", "allkeys-lru"][self.rng.random_range(0..2)];
        self.tell(&format!(
            "the fullest node has {fullest:?} of {limit} bytes, with {policy}"
        ));
        assert!(self.succeeds(
            0,
            &[&[
                "CONFIG",
                "SET",
                "maxmemory",
                &limit.to_string(),
                "maxmemory-policy",
                policy
            ]]
        ));
        self.run_for(Duration::from_secs(3));
    }

    fn lose_as_foretold(&mut self, node: u64) {
        let could = self.statuses(&[0])[0]["verdict"]["room"]["without_node"][node.to_string()].is_null();
        self.crash(host_of(node));
        self.run_for(MOVES);
        let is_whole = self.map().groups_of(node).is_empty();
        assert!(is_whole || !could, "the verdict has promised a repair");
        let is_told = format!("{}", self.statuses(&[0])[0]["verdict"]["findings"]).contains("no_room");
        assert_eq!(is_told, !is_whole, "whether the verdict tells of missing room");
        self.history.count(if is_whole {
            "repairs that fit"
        } else {
            "repairs without room"
        });
    }

    fn remove_if_it_fits(&mut self, node: u64) {
        let said = self.reply(&["QUORATE", "REMOVE", &node.to_string()]);
        self.tell(&format!("the removal of node {node} gets {said}"));
        if said.contains("nothing is changed") {
            self.history.count("removals refused");
            assert!(!self.map().nodes[&node].leaves);
            self.reply(&["QUORATE", "REMOVE", &node.to_string(), "FORCE"]);
            self.run_for(MOVES);
        } else {
            let is_gone = self.wait_for_map(MOVES * 3, |map| !map.nodes.contains_key(&node));
            assert!(is_gone, "a removal has begun that doesn't end: {said}");
        }
    }

    pub fn have_room_run_short(&mut self) {
        self.heal();
        let keys = self.rng.random_range(150..300);
        self.fill(keys);
        let size = self.reply(&["DBSIZE"]);
        self.sim
            .client("overwriting", overwrite(keys, Rc::clone(&self.stop)));
        let mut holders = self.map().replicas(GroupId::Shard(0));
        holders.retain(|node| *node != 1);
        let node = holders[self.rng.random_range(0..holders.len())];
        if self.rng.random_bool(0.5) {
            self.lose_as_foretold(node);
        } else {
            self.remove_if_it_fits(node);
        }
        // A new node is what the tools ask for.
        self.begin(self.hosts.len() - 1);
        self.run_for(MOVES);
        let shards = self.rng.random_range(1..=5).to_string();
        if self
            .reply(&["QUORATE", "SHARDS", "SET", &shards])
            .contains("nothing is changed")
        {
            self.history.count("resharding refused");
        }
        self.run_for(MOVES);
        assert_eq!(
            self.reply(&["DBSIZE"]),
            size,
            "a move has filled a node, so keys are gone"
        );
        assert!(self.succeeds(0, &[&["CONFIG", "SET", "maxmemory", "0"]]));
        self.heal();
        let is_spread = self.wait_for_map(MOVES * 3, |map| {
            map.slots.moves.is_empty() && map.slots.spreading.is_none()
        });
        assert!(is_spread, "slots wait although there is room");
    }
}
