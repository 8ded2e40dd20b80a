//! The connections that calls have for themselves, and the choice of their node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::runtime::Handle;
use tokio::time::Instant;

use super::Connection;
use crate::error::Result;
use crate::{Client, Value};

/// Idle connections that are kept for later calls.
const IDLE_MAX: usize = 64;

impl Client {
    /// Takes an idle connection, or opens one: it tries all addresses in turn until one answers or the deadline passes.
    pub(crate) async fn open(&self, deadline: Instant) -> Result<Connection> {
        if let Some(connection) = self.take_idle() {
            return Ok(connection);
        }
        let (nodes, current) = (self.nodes(), &self.inner.current);
        let first = current.load(Ordering::Relaxed);
        let open = |address: Arc<str>| async move { Connection::open(&self.inner.reach, &address).await };
        let (at, connection) = nodes.search(first, deadline, open).await?;
        // Fails if another call has moved on.
        let _ = current.compare_exchange(first, at, Ordering::Relaxed, Ordering::Relaxed);
        Ok(connection)
    }

    /// As [`Client::open`], for work that may go on at any node. Finds out which others there are, if no call has done so.
    pub(crate) async fn open_any(&self, deadline: Instant) -> Result<Connection> {
        self.nodes().look_once();
        self.open(deadline).await
    }

    /// Takes a connection of this runtime from the pool.
    fn take_idle(&self) -> Option<Connection> {
        let runtime = Handle::current().id();
        let mut idle = self.inner.idle.lock();
        loop {
            let mine = idle.iter().rposition(|idle| idle.runtime == runtime)?;
            let mut connection = idle.swap_remove(mine);
            if connection.is_open() {
                return Some(connection);
            }
        }
    }

    /// Returns a connection to the pool. One with unread replies is closed.
    pub(crate) fn give_back(&self, connection: Connection) {
        if !connection.is_clean() {
            return;
        }
        let mut idle = self.inner.idle.lock();
        // Those of other runtimes make room, since these may have ended.
        if idle.len() >= IDLE_MAX
            && let Some(other) = idle.iter().position(|idle| idle.runtime != connection.runtime)
        {
            idle.swap_remove(other);
        }
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    /// As [`Client::give_back`], unless the last reply says that another node would do better.
    pub(crate) fn give_back_after(&self, connection: Connection, reply: &Value) {
        if reply.is_cut_off() {
            self.fail_over(&connection);
        } else {
            self.give_back(connection);
        }
    }

    /// Leaves the node of a connection that has broken, or whose node is cut off from the others, and closes the idle connections to it.
    pub(crate) fn fail_over(&self, from: &Connection) {
        if let Some(address) = from.address() {
            self.leave(address);
        }
    }

    /// Many calls may notice the same failure. If each of them moved on, they could end at the failed node again.
    fn leave(&self, address: &Arc<str>) {
        let addresses = self.nodes().addresses();
        let next = |current: usize| (addresses[current % addresses.len()] == *address).then_some(current + 1);
        // Fails if another call has moved on.
        let _ = self
            .inner
            .current
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        self.inner
            .idle
            .lock()
            .retain(|idle| idle.address() != Some(address));
    }
}
