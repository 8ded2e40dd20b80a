//! Read leases: a voter of a shard answers linearizable reads from its own memory, without a message. (Moraru, Andersen and Kaminsky,
//! "Paxos Quorum Leases", 2014.)
//!
//! ```text
//!  holder ── Lease ──▶ leader, then a quorum: each promises to keep its vote for PROMISE       no other leader     promises.rs
//!  leader ─ Receipt ─▶ holder: no acknowledgement of an entry counts until it has answered     no unknown commit   holders.rs
//!  read at the holder: is the lease valid, and does no received entry change the keys?         else ask the leader received.rs
//! ```
//!
//! The leader gets its own lease in the same way. Every node gives promises when it is asked, so nodes needn't agree on who may hold
//! leases, and that can change at any time.
//!
//! # Why a read under a lease is linearizable
//!
//! The holder may answer from its applied state if no committed entry beyond that state changes the read's keys. It can't know which
//! entries are committed, but it knows of all that may be:
//!
//! 1. **No other leader commits.** The lease rests on promises of a quorum that includes the leader. An election needs one of them to store
//!    another vote, and its log store delays that until the promise has ended. Promises are only in memory, so a replica that restarts acts
//!    as if it had just given one.
//! 2. **This leader commits nothing that the holder hasn't heard of.** A commit needs a follower's acknowledgement. The leader holds that
//!    back until each other holder has confirmed that the entry exists, or its lease has ended. Entries from before the grant are covered,
//!    too, since the grant tells where the log ends.
//! 3. **The holder treats all these entries as committed.** It answers only if it has the content of each one that it hasn't applied, and
//!    none may change the keys. For example, with `SET a 1` received but not applied, it answers `GET b`, and leaves `GET a` to the leader.
//!    It does the same with a read that meets a lock, or an expiry that isn't logged.
//!
//! A leader needs only the first step, and a current state. It must have applied an entry of its own term, and so all that earlier leaders
//! have committed. It must also have applied every commit index that it has sent, since a follower may have shown those entries to a
//! client.
//!
//! A lost message only ends a lease or delays a write: writes wait up to `PROMISE` for a holder that has failed. But unlike Raft itself,
//! the argument depends on the speed of clocks, and on the group staying the same:
//!
//! - **Clocks.** The giver of a promise counts from when it is asked. The holder counts four fifths of that time from before it has asked,
//!   by a clock that goes on during suspension. So each clock may run a tenth too fast or too slow.
//! - **Members.** A lease rests on a quorum of the members by which it was acquired, and ends when they change. `members/known.rs` tells why
//!   no other leader can be elected without that quorum. A follower holds none while voters change, because the next members may commit
//!   without any follower.
//! - **Slots** leave a shard by log entries, and those count as changing all keys.

mod holders;
mod holding;
mod promises;
mod received;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::holders::Holders;
pub(crate) use self::holding::{Holding, renew};
pub(crate) use self::promises::Promises;
use crate::Figures;
use quorate_base::NodeId;
use quorate_host::Uptime;

/// How long a promise lasts. That is also the longest time for which writes wait for a holder that has failed. Nodes rely on each other's
/// value, so it can't change without a new wire version.
const PROMISE: Duration = Duration::from_millis(280);
/// A follower that owes a receipt for longer gets no lease, so that writes wait for only one to end.
const SLOW: Duration = Duration::from_millis(100);

/// Which replicas of a shard ask for leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseScope {
    Nobody,
    Leader,
    Voters,
}

/// What a node's replicas need to hold leases.
#[derive(Clone)]
pub struct LeaseOptions {
    /// May change at any time.
    pub scope: Arc<dyn Fn() -> LeaseScope + Send + Sync>,
    /// Whether this node is fit for a lease from that leader. Every write waits for a round trip to each holder.
    pub is_fit: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    pub uptime: Uptime,
}

/// A replica's three parts in leases.
#[derive(Default)]
pub(crate) struct Leases {
    pub promises: Arc<Promises>,
    pub holders: Arc<Holders>,
    pub holding: Holding,
}

impl Leases {
    pub(crate) fn new(figures: &Figures) -> Leases {
        Leases {
            promises: Arc::default(),
            holders: Arc::new(Holders::new(Arc::clone(&figures.lease_waits))),
            holding: Holding::new(Arc::clone(&figures.lease_reads)),
        }
    }
}
