//! The scenario in which a leader crashes between a commit and its message (P15). The publisher is at the leader's node, so no gateway is
//! left that knows of the message. The subscriber has to get it, or its connection has to end.
//!
//! The next leader of a coordinator publishes again. No subscriber may get a message twice, however few commits its node remembers (P26).

use std::time::Duration;

use quorate::base::GroupId;
use quorate::base::bounds::DELIVERED_COMMITS_MAX;
use rand::RngExt;
use tokio::time::timeout;

use crate::client::{Client, number};
use crate::profile::config;
use crate::world::{World, client_address};

const SCRIPT: &str =
    "redis.call('publish', 'news', 1) for _, key in ipairs(KEYS) do redis.call('set', key, 1) end";

/// Which leader crashes while it delivers the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Publisher {
    Shard,
    Coordinator,
    /// That of a shard, which has begun to hand over because its disk is full.
    LeavingShard,
}

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_a_publisher_crash(&mut self, publisher: Publisher) {
        // Leaders are moved at regular times, one of which has to come before the crash.
        let settles = Duration::from_millis(self.rng.random_range(4000..6000));
        self.run_for(settles);
        let (leader, mut keys) = self.two_keys_at_one_leader();
        keys.truncate(if publisher == Publisher::Coordinator { 2 } else { 1 });
        let other = (leader + self.rng.random_range(1..self.hosts.len())) % self.hosts.len();
        let (key, history) = (keys[0].clone(), self.history.clone());
        self.sim.client("subscriber", async move {
            let mut subscriber = Client::new(client_address(other));
            subscriber
                .done(&["SUBSCRIBE", "news"])
                .await
                .expect("its node is up");
            let heard = timeout(Duration::from_secs(6), subscriber.receive()).await;
            let value = Client::new(client_address(other)).done(&["GET", &key]).await;
            if value.as_ref().and_then(number).is_some() {
                assert!(heard.is_ok(), "a message is lost with its leader");
                history.count("publishers crashed after the commit");
            }
            Ok(())
        });
        self.run_for(Duration::from_millis(200));
        self.cut_both(leader, other);
        self.sim.client("publisher", async move {
            let count = keys.len().to_string();
            let mut request = vec!["EVAL", SCRIPT, &count];
            request.extend(keys.iter().map(String::as_str));
            Client::new(client_address(leader)).done(&request).await;
            Ok(())
        });
        self.run_for(Duration::from_millis(20));
        if publisher == Publisher::LeavingShard {
            self.hosts[leader].disk.fill(Some(0));
        }
        // Shorter than the timeout of a delivery, after which the leader would tell the third node.
        self.run_for(Duration::from_millis(900));
        self.crash(leader);
        self.hosts[leader].disk.fill(None);
        self.mend_both(leader, other);
        self.run_for(Duration::from_secs(6));
    }

    /// The messages of two commits reach one subscriber. Their coordinator crashes while it waits for the node of another one.
    pub fn have_commits_published_again(&mut self) {
        DELIVERED_COMMITS_MAX.set(1);
        self.run_for(Duration::from_secs(4));
        let (leader, keys) = self.two_keys_at_one_leader();
        let [near, far] = [1, 2].map(|next| (leader + next) % self.hosts.len());
        for node in [near, far] {
            let history = self.history.clone();
            self.sim.client(format!("subscriber-{node}"), async move {
                let (mut subscriber, mut heard) = (Client::new(client_address(node)), Vec::new());
                subscriber
                    .done(&["SUBSCRIBE", "news"])
                    .await
                    .expect("its node is up");
                while let Ok(Ok(message)) = timeout(Duration::from_secs(6), subscriber.receive()).await {
                    assert!(!heard.contains(&message), "a message comes twice: {message:?}");
                    heard.push(message);
                    history.count("messages before a coordinator's crash");
                }
                Ok(())
            });
        }
        self.run_for(Duration::from_millis(200));
        self.cut_both(leader, far);
        for text in ["first", "second"] {
            let [one, other] = [0, 1].map(|at| format!("{{{}}}{text}", keys[at]));
            self.sim.client(text, async move {
                let script = SCRIPT.replace("'news', 1", "'news', ARGV[1]");
                let request = ["EVAL", &script, "2", &one, &other, text];
                Client::new(client_address(leader)).done(&request).await;
                Ok(())
            });
            self.run_for(Duration::from_millis(100));
        }
        self.crash(leader);
        self.mend_both(leader, far);
        self.run_for(Duration::from_secs(6));
    }

    /// A node that leads two shards, and a key of each.
    fn two_keys_at_one_leader(&self) -> (usize, Vec<String>) {
        let ring = config(&self.profile).ring();
        let keys = (0..64).map(|n| format!("key:{n}"));
        let keys: Vec<(u16, String)> = keys.map(|key| (ring.shard_of(key.as_bytes()), key)).collect();
        let leader = |shard| self.preferred(GroupId::Shard(shard));
        let pair = |(shard, key): &(u16, String)| {
            let is_beside = |(other, _): &&(u16, String)| other != shard && leader(*other) == leader(*shard);
            Some((
                leader(*shard),
                vec![key.clone(), keys.iter().find(is_beside)?.1.clone()],
            ))
        };
        keys.iter()
            .find_map(pair)
            .expect("there are more shards than nodes")
    }
}
