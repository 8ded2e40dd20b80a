//! Keeps file descriptors free for what a node cannot do without. A node that cannot open its next journal
//! segment has to stop, so new connections are refused while descriptors are still left: clients first, then
//! operators, then the admin port, and peers last.
//!
//! The kernel gives a new file the lowest free descriptor. The descriptor of a new connection therefore shows
//! how many are in use, whatever the process has opened.

use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::Instant;

use super::is_simulated;
use quorate_base::limits::{
    FILES_LEFT_BY_ADMIN, FILES_LEFT_BY_CLIENTS, FILES_LEFT_BY_OPERATORS, FILES_LEFT_BY_PEERS, FILES_RESERVED,
};

/// Descriptors that others may take between [`has_room_for_operators`] and the next connection.
const SLACK: usize = 8;
/// How long a [`Throttle`] waits for a descriptor, and how often it looks for one.
const ROOM_WAIT: Duration = Duration::from_secs(1);
pub(super) const ROOM_POLL: Duration = Duration::from_millis(2);

/// Running nodes in this process. They share its descriptors.
static NODES: AtomicUsize = AtomicUsize::new(0);

/// The kind of a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Client,
    /// At a client port, before it is known who calls.
    Operator,
    Admin,
    Peer,
}

/// Counts a node among those that share the process's descriptors, until it is dropped.
#[derive(Debug)]
pub struct Share(());

impl Share {
    /// Raises the process's soft limit to the hard limit, and counts one more node.
    #[must_use]
    pub fn take() -> Share {
        raise_limit();
        NODES.fetch_add(1, Ordering::Relaxed);
        Share(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        NODES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Raises the process's soft limit to the hard limit.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let Some(raised) = raised(limit) else { return };
    if let Err(e) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(
            "cannot raise the limit of open files from {:?}: {e}",
            limit.current
        );
    }
}

/// The highest limit that can be set. `None`: it is in effect already.
fn raised(limit: Rlimit) -> Option<Rlimit> {
    // macOS has no hard limit by default, and documents `OPEN_MAX` as the soft limit to ask for then.
    const OPEN_MAX: u64 = 10_240;
    let most = limit.maximum.unwrap_or(OPEN_MAX);
    let current = Some(most);
    (limit.current? < most).then_some(Rlimit { current, ..limit })
}

/// The process's limit of open files.
#[must_use]
pub fn limit() -> usize {
    if is_simulated() {
        return usize::MAX;
    }
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// How many clients a node can serve: its share of the limit without [`FILES_RESERVED`], but at least one.
#[must_use]
pub fn clients_max() -> usize {
    clients_of(limit(), NODES.load(Ordering::Relaxed))
}

/// How many clients each node will be able to serve if this process starts so many `nodes`.
#[must_use]
pub fn clients_max_among(nodes: usize) -> usize {
    raise_limit();
    clients_of(limit(), nodes)
}

fn clients_of(limit: usize, nodes: usize) -> usize {
    (limit / nodes.max(1)).saturating_sub(FILES_RESERVED).max(1)
}

/// True if enough descriptors are left for more important uses after a connection with this `descriptor` was
/// opened. Always true without a descriptor, as in a simulation.
#[must_use]
pub fn leaves_enough(descriptor: Option<i32>, caller: Caller) -> bool {
    let Some(descriptor) = descriptor.and_then(|number| usize::try_from(number).ok()) else {
        return true;
    };
    fits(descriptor, caller, limit(), NODES.load(Ordering::Relaxed))
}

/// Whether the next connection to a client port would get a descriptor that an operator may keep.
#[must_use]
pub fn has_room_for_operators() -> bool {
    let has_room = |lowest: usize| {
        fits(
            lowest + SLACK,
            Caller::Operator,
            limit(),
            NODES.load(Ordering::Relaxed),
        )
    };
    let lowest_free = || std::io::stderr().as_fd().try_clone_to_owned();
    is_simulated() || lowest_free().is_ok_and(|free| usize::try_from(free.as_raw_fd()).is_ok_and(has_room))
}

/// Leaves new connections in the kernel's queue while those before them hold the last descriptors. So an operator gets a turn among
/// applications that keep reconnecting, instead of being dropped with most of them.
#[derive(Debug, Default)]
pub struct Throttle {
    /// When a wait was last in vain. Something else may hold the descriptors, so for a while callers are better refused at once.
    gave_up: Option<Instant>,
}

impl Throttle {
    /// To be called before each `accept` at a client port.
    pub async fn pass(&mut self) {
        let began = Instant::now();
        if self.gave_up.is_some_and(|at| began < at + ROOM_WAIT) {
            return;
        }
        while !has_room_for_operators() {
            if began.elapsed() >= ROOM_WAIT {
                self.gave_up = Some(Instant::now());
                return;
            }
            tokio::time::sleep(ROOM_POLL).await;
        }
    }
}

fn fits(descriptor: usize, caller: Caller, limit: usize, nodes: usize) -> bool {
    let left = match caller {
        Caller::Client => FILES_LEFT_BY_CLIENTS,
        Caller::Operator => FILES_LEFT_BY_OPERATORS,
        Caller::Admin => FILES_LEFT_BY_ADMIN,
        Caller::Peer => FILES_LEFT_BY_PEERS,
    };
    descriptor < limit.saturating_sub(left * nodes.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_to_a_number_and_never_lowered() {
        let soft = |current, maximum| raised(Rlimit { current, maximum }).map(|limit| limit.current);
        assert_eq!(soft(Some(1024), Some(4096)), Some(Some(4096)));
        assert_eq!(soft(Some(256), None), Some(Some(10_240)));
        assert_eq!([soft(Some(20_000), None), soft(None, None)], [None; 2]);
    }

    #[test]
    fn nodes_of_one_process_share_its_files_and_keep_some_free() {
        assert_eq!(clients_of(1024, 1), 1024 - FILES_RESERVED);
        assert_eq!(clients_of(1024, 3), 1024 / 3 - FILES_RESERVED);
        assert_eq!(clients_of(64, 1), 1, "a node must accept at least one client");
        assert_eq!(clients_of(usize::MAX, 0), usize::MAX - FILES_RESERVED);
    }

    #[test]
    fn clients_are_refused_before_the_admin_port_and_that_before_peers() {
        let taken_by = |descriptor| {
            [Caller::Client, Caller::Admin, Caller::Peer].map(|caller| fits(descriptor, caller, 1024, 1))
        };
        assert_eq!(taken_by(1024 - FILES_LEFT_BY_CLIENTS - 1), [true, true, true]);
        assert_eq!(taken_by(1024 - FILES_LEFT_BY_CLIENTS), [false, true, true]);
        assert_eq!(taken_by(1024 - FILES_LEFT_BY_ADMIN), [false, false, true]);
        assert_eq!(taken_by(1024 - FILES_LEFT_BY_PEERS), [false, false, false]);
        assert!(fits(
            1024 - FILES_LEFT_BY_CLIENTS + SLACK,
            Caller::Operator,
            1024,
            1
        ));
        assert!(!fits(1024 - FILES_LEFT_BY_OPERATORS, Caller::Operator, 1024, 1));
        assert!(!fits(1024 - 3 * FILES_LEFT_BY_CLIENTS, Caller::Client, 1024, 3));
    }
}
