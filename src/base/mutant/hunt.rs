//! Names the tests that have to find a [`Mutant`](super::Mutant).

/// The simulation that has to find a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hunt {
    /// `tests/machine/costs.rs`: random log entries with little room, some of them on forks of the state.
    Costs,
    /// `tests/cluster/halting/agreement.rs`.
    Skips,
    /// `tests/sharding.rs`.
    Sharding,
    /// `tests/txn_sim`: the deterministic layers, with logs that never fail.
    Logs,
    /// `tests/txn_sim`, in the runs with schedulers.
    Batches,
    /// `tests/sim`: whole nodes, with Raft and disks.
    Nodes,
    /// `tests/sim`, in the runs in which the cluster's members change.
    Members,
    /// `tests/sim`, in the runs in which scripts of all nodes use the same keys.
    Homes,
    /// `tests/sim`, in the runs in which a node loses its disk.
    Emptied,
    /// `tests/sim`, in the runs in which a cluster grows from one node.
    Growing,
    /// `tests/sim`, in the runs in which clients send pipelines.
    Pipelines,
    /// `tests/sim`, in the runs in which transactions publish messages.
    Messages,
    /// `tests/sim`, in the runs in which all nodes read under leases.
    Leases,
    /// `tests/sim/swarm.rs`.
    Swarm,
    /// `tests/sim/busy.rs`.
    Busy,
    /// `tests/sim/abandoned.rs`.
    Abandoned,
    /// `tests/sim/resuming.rs`.
    Steps,
    /// `tests/sim/orchestrator.rs`.
    Orchestrated,
    /// `tests/sim/neighbours.rs`.
    Neighbours,
    /// `tests/sim/sick.rs`.
    Sick,
    /// `tests/sim/skewed.rs`.
    Skewed,
    /// `tests/machine/large_replies.rs`.
    Replies,
    /// `tests/machine/snapshot.rs`.
    Snapshots,
    /// `tests/machine/queues.rs`.
    Queues,
    /// `tests/backups/past.rs`.
    Restores,
    /// `tests/machine/recovery.rs`.
    Repairs,
    /// `tests/machine/feeds.rs`.
    Feeds,
    /// `tests/sim/blocked.rs`.
    Blocked,
    /// `tests/sim/redelivery.rs`.
    Loans,
    /// `tests/sim/expiring.rs`.
    Timed,
    /// `tests/machine/expiry.rs`.
    Expiries,
    /// `tests/machine/protection.rs`.
    Evictions,
    /// `tests/machine/sessions.rs`.
    Sessions,
    /// `tests/sim/closing.rs`.
    Closes,
    /// `tests/machine/coordinator.rs`.
    Attempts,
    /// `tests/sim`, in the runs in which a node remembers few commits.
    Deliveries,
    /// [`Hunt::Logs`] and [`Hunt::Nodes`].
    Both,
    /// `tests/machine/moving.rs`: slots that move from one state machine to another.
    Slots,
    /// [`Hunt::Slots`] and [`Hunt::Logs`].
    SlotsAndLogs,
    /// [`Hunt::Slots`], and both simulations in the runs in which slots move.
    Moves,
    /// None; see [`Mutant::Inert`](super::Mutant::Inert).
    Nobody,
}
