//! Pauses nodes, as `SIGSTOP` does: none of their tasks runs, while their timers expire and their sockets fill.

use std::cell::RefCell;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::runtime::{Handle, Id};

use crate::client::Client;
use crate::profile::{Profile, Scenario};
use crate::world::{World, client_address};

thread_local! {
    /// The runtime of the paused node, and its tasks that want to run.
    static PAUSED: RefCell<Option<(Id, Vec<Waker>)>> = const { RefCell::new(None) };
}

/// Pending in the tasks of a paused node.
pub fn gate(cx: &Context<'_>) -> Poll<()> {
    PAUSED.with_borrow_mut(|paused| match paused {
        Some((runtime, tasks)) if *runtime == Handle::current().id() => {
            tasks.push(cx.waker().clone());
            Poll::Pending
        }
        _ => Poll::Ready(()),
    })
}

impl Profile {
    pub fn draw_pauses(_: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Pausing,
            ..Profile::draw(rng)
        }
    }
}

impl World<'_> {
    /// The node is paused while `meanwhile` runs. Afterwards its tasks go on in any order.
    pub fn with_paused(&mut self, node: usize, meanwhile: impl FnOnce(&mut Self)) {
        let runtime = self.hosts[node].runtime.get().expect("the node has started");
        self.tell(&format!("node {} is paused", node + 1));
        PAUSED.set(Some((runtime, Vec::new())));
        meanwhile(self);
        let (_, mut tasks) = PAUSED.take().expect("one node is paused at a time");
        tasks.shuffle(&mut self.rng);
        for task in tasks {
            self.history.count("tasks paused");
            task.wake();
        }
        self.tell(&format!("node {} goes on", node + 1));
    }

    /// The usual workload, with pauses that outlast a heartbeat, a lease, a link or a request.
    pub fn have_nodes_paused(&mut self) {
        for longest in [100, 500, 2500, 500, 12_000] {
            self.run_for(Duration::from_millis(600));
            let node = self.rng.random_range(0..self.hosts.len());
            let ms = self.rng.random_range(longest / 4..longest);
            self.with_paused(node, |world| world.run_for(Duration::from_millis(ms)));
        }
        self.run_for(Duration::from_secs(1));
    }

    /// A pause outlasts the time for which a node relies on its users. A request that has arrived meanwhile must still be served.
    pub fn serve_after_a_long_pause(&mut self) {
        self.with_paused(0, |world| {
            world.run_for(Duration::from_secs(11));
            world.sim.client("after the pause", async {
                let done = Client::new(client_address(0)).done(&["SET", "after", "1"]).await;
                assert!(done.is_some(), "a node refuses a client after a pause");
                Ok(())
            });
            world.run_for(Duration::from_millis(100));
        });
        self.run_for(Duration::from_secs(1));
    }
}
