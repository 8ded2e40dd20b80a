//! Two scenarios in which a node loses power before its disk has written something that others already rely on.
//!
//! - A forgotten vote: a voter with a slow disk helps to elect a new leader, loses power before its vote is on disk,
//!   and reconnects to the old leader. If nodes voted without waiting for their disks, both leaders would have a
//!   majority, and the new leader would lack what the old one acknowledges.
//! - Forgotten entries: a leader's disk is slow, so only the two followers have the latest entries on disk. It loses
//!   power and restarts before an election, with the vote that had made it the leader. In the end, all three nodes lose power
//!   with slow disks.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::GroupId;
use rand::RngExt;

use crate::client::Client;
use crate::history::Shared as History;
use crate::verify::until;
use crate::world::{World, gateways};

/// Longer than the whole scenario.
const NEVER_SYNCED_MS: u64 = 60_000;
const READ_EVERY: Duration = Duration::from_millis(3);
const CHECK_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
struct Shared {
    /// The last number that was acknowledged, and the last one that was sent.
    acknowledged: Rc<Cell<i64>>,
    sent: Rc<Cell<i64>>,
    stop: Rc<Cell<bool>>,
    /// Set while the writer has to pause.
    rests: Rc<Cell<bool>>,
}

/// Writes increasing numbers, and switches to the next node after each failure.
async fn write(mut client: Client, nodes: [usize; 3], shared: Shared, history: History) {
    let mut turn = 0;
    while !shared.stop.get() {
        if shared.rests.get() {
            tokio::time::sleep(READ_EVERY).await;
            continue;
        }
        let n = shared.sent.get() + 1;
        shared.sent.set(n);
        if client.done(&["SET", "voted", &n.to_string()]).await.is_some() {
            shared.acknowledged.set(n);
            history.count("writes around a forgotten vote");
        } else {
            turn += 1;
            client.switch_to(gateways()[nodes[turn % 3]]);
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Checks that the last acknowledged number, or a later one, can be read.
async fn check(mut client: Client, shared: Shared) {
    let acknowledged = || shared.acknowledged.get();
    let value = until(CHECK_EVERY, async || {
        client.get_at_least("voted", acknowledged()).await
    })
    .await;
    assert!(value <= shared.sent.get(), "{value} was never written");
}

/// Reads continuously, and checks that no acknowledged number is missing.
async fn watch(mut client: Client, shared: Shared, history: History) {
    while !shared.stop.get() {
        if client
            .get_at_least("voted", shared.acknowledged.get())
            .await
            .is_some()
        {
            history.count("reads around forgotten entries");
        }
        tokio::time::sleep(READ_EVERY).await;
    }
}

impl World<'_> {
    /// The "forgotten entries" scenario, up to the point where all faults are repaired.
    pub fn have_entries_forgotten(&mut self) {
        let leader = self.preferred(GroupId::Shard(0));
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let (shared, history) = (Shared::default(), Rc::clone(&self.history));
        let writing = shared.clone();
        let nodes = [leader, others[0], others[1]];
        self.sim.client("writer", async move {
            write(Client::new(gateways()[leader]), nodes, writing, history).await;
            Ok(())
        });
        for node in others {
            let (client, watching) = (Client::new(gateways()[node]), shared.clone());
            let history = Rc::clone(&self.history);
            self.sim.client(format!("watcher-{node}"), async move {
                watch(client, watching, history).await;
                Ok(())
            });
        }
        self.run_for(Duration::from_secs(3));
        for _ in 0..3 {
            // After a pause, the leader's disk says that its whole log is committed. So nothing looks amiss after the restart.
            shared.rests.set(true);
            self.run_for(Duration::from_millis(400));
            shared.rests.set(false);
            self.slow_disk(leader, NEVER_SYNCED_MS);
            let unsynced = self.rng.random_range(20..300);
            self.run_for(Duration::from_millis(unsynced));
            self.slow_disk(leader, 1);
            self.reboot(leader);
            // Until it leads again: it is the group's preferred leader.
            self.run_for(Duration::from_secs(6));
        }
        for node in nodes {
            self.slow_disk(node, NEVER_SYNCED_MS);
        }
        self.run_for(Duration::from_millis(200));
        for node in nodes {
            self.slow_disk(node, 1);
            self.reboot(node);
        }
        self.run_for(Duration::from_secs(4));
        shared.stop.set(true);
    }

    /// The "forgotten vote" scenario, up to the point where all faults are repaired.
    pub fn have_a_vote_forgotten(&mut self) {
        let leader = self.preferred(GroupId::Shard(0));
        let turn = self.rng.random_range(0..2);
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let (elected, forgetful) = (others[turn], others[1 - turn]);
        let (shared, history) = (Shared::default(), Rc::clone(&self.history));
        let writing = shared.clone();
        let first = gateways()[leader];
        self.sim.client("writer", async move {
            write(Client::new(first), [leader, forgetful, elected], writing, history).await;
            Ok(())
        });
        self.run_for(Duration::from_secs(3));
        // The voter takes part in an election, but its disk is too slow to write the vote.
        self.cut_both(leader, elected);
        self.cut_both(leader, forgetful);
        self.slow_disk(forgetful, NEVER_SYNCED_MS);
        let pause = self.rng.random_range(1000..4000);
        self.run_for(Duration::from_millis(pause));
        // It restarts and reaches only the old leader, which has not heard of the election.
        self.cut_both(elected, forgetful);
        self.slow_disk(forgetful, 1);
        self.reboot(forgetful);
        self.mend_both(leader, forgetful);
        self.run_for(Duration::from_secs(4));
        // Now it reaches only the leader that was elected.
        self.cut_both(leader, forgetful);
        self.mend_both(elected, forgetful);
        self.run_for(Duration::from_secs(3));
        shared.stop.set(true);
        self.mend_both(leader, forgetful);
        self.mend_both(leader, elected);
        let client = Client::new(gateways()[elected]);
        self.sim.client("checker", async move {
            check(client, shared).await;
            Ok(())
        });
    }
}
