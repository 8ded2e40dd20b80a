//! Nodes restart with the next release or go back, and upgrades are made final, while members change and the usual faults go on. The
//! cluster begins with an earlier release, so the first upgrade changes what log entries do.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::version;
use quorate::machine::Rules;
use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::runtime::{Handle, Id};

use crate::client::{Client, Sent, command};
use crate::world::{World, client_address};

/// How long the last upgrade may take after all faults are repaired.
const FINAL: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(500);

thread_local! {
    /// By how many releases the nodes of this thread's run are ahead. Each start of a host has a runtime of its own.
    static AHEAD: RefCell<HashMap<Id, i32>> = RefCell::default();
}

/// Lets the node of the current host pretend to be so many releases ahead.
pub fn run_release(ahead: i32) {
    version::pretend(|| {
        let host = Handle::try_current().ok().map(|runtime| runtime.id());
        AHEAD.with_borrow(|all| host.and_then(|host| all.get(&host).copied()).unwrap_or(0))
    });
    AHEAD.with_borrow_mut(|all| all.insert(Handle::current().id(), ahead));
}

/// How far the operator is.
#[derive(Debug, Clone, Copy)]
pub struct Rollout {
    /// The release that the nodes are upgraded to.
    to: i32,
    /// The operator has tried to make it final, so no node may go back.
    is_ordered: bool,
}

impl Rollout {
    pub fn after(release: i32) -> Rollout {
        Rollout {
            to: release + 1,
            is_ordered: false,
        }
    }
}

impl World<'_> {
    /// Lets the cluster begin with the rules of two releases back, and then restarts its nodes with the release before. No node may
    /// serve before the cluster has that release's rules. To be called before any client starts.
    pub fn begin_unfinalized(&mut self) {
        assert!(
            self.wait_for_map(FINAL, |map| map.epoch > 0),
            "the cluster doesn't begin"
        );
        assert!(Rules::from(self.map().version) < Rules::KNOWN_TO_ALL);
        let running = self.running();
        self.hosts.iter().for_each(|host| host.release.set(-1));
        for &host in &running {
            self.reboot(host);
        }
        let limit = self.sim.elapsed() + FINAL;
        while !self.succeeds(running[0], &[&["PING"]]) {
            assert!(self.sim.elapsed() < limit, "an unfinalized cluster doesn't serve");
        }
        let is_raised = self.wait_for_map(LOOK, |map| Rules::from(map.version) == Rules::KNOWN_TO_ALL);
        assert!(is_raised, "a node serves under older rules");
        self.rollout = Rollout::after(-1);
    }

    /// Takes the next step of an upgrade, or now and then one back.
    pub fn change_releases(&mut self) {
        let Rollout { to, is_ordered } = self.rollout;
        if self.is_final() {
            self.history.count("upgrades made final beside faults");
            self.rollout = Rollout::after(to);
            return;
        }
        let (old, new): (Vec<usize>, Vec<usize>) =
            (0..self.hosts.len()).partition(|&host| self.hosts[host].release.get() < to);
        if !is_ordered && !new.is_empty() && self.rng.random_bool(0.2) {
            let host = new[self.rng.random_range(0..new.len())];
            self.history.count("nodes that went back");
            self.install(host, to - 1);
        } else if old.is_empty() {
            self.finalize();
        } else {
            let host = old[self.rng.random_range(0..old.len())];
            self.install(host, to);
        }
    }

    /// Upgrades the other nodes, and makes that final. To be called when all faults are repaired.
    pub fn end_upgrade(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].release.get() < self.rollout.to {
                self.install(host, self.rollout.to);
            }
        }
        let (limit, mut has_struck) = (self.sim.elapsed() + FINAL, false);
        while !self.is_final() {
            assert!(
                self.sim.elapsed() < limit,
                "the upgrade isn't final {FINAL:?} after all faults were mended"
            );
            let is_ordered = self.finalize();
            // Finalizing needs an answer from every node, so it seldom succeeds among random faults. These come while the groups take the
            // new rules.
            if is_ordered && !std::mem::replace(&mut has_struck, true) {
                self.history.count("upgrades made final beside faults");
                (0..3).for_each(|_| self.strike());
                self.run_for(Duration::from_secs(1));
                self.heal();
            }
            self.run_for(LOOK);
        }
        self.tell("the upgrade is final");
    }

    fn is_final(&self) -> bool {
        self.map().version >= u32::from(Rules::NEWEST).saturating_add_signed(self.rollout.to)
    }

    fn install(&mut self, host: usize, release: i32) {
        self.hosts[host].release.set(release);
        self.tell(&format!("node {} gets release {release}", host + 1));
        if self.hosts[host].up && !self.hosts[host].removed.get() {
            self.reboot(host);
        }
    }

    /// Sends the command once, and waits for its end. Returns whether it has succeeded.
    fn finalize(&mut self) -> bool {
        self.rollout.is_ordered = true;
        let running = self.running();
        let node = client_address(running[self.rng.random_range(0..running.len())]);
        let done = Rc::new(Cell::new(None));
        let ending = Rc::clone(&done);
        let name = format!("finalize-{}", self.sim.elapsed().as_millis());
        self.sim.client(name, async move {
            let finalize = command(&["QUORATE", "UPGRADE", "FINALIZE"]);
            let sent = Client::new(node).send(&[finalize]).await;
            ending.set(Some(
                matches!(sent, Sent::Replied(replies) if !matches!(replies[0], Frame::Error(_))),
            ));
            Ok(())
        });
        while done.get().is_none() {
            self.step();
        }
        done.get() == Some(true)
    }
}
