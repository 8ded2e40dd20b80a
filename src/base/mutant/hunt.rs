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
    /// `tests/growth.rs`.
    Growth,
    /// `tests/txn_sim`: the deterministic layers, with logs that never fail.
    Logs,
    /// `tests/txn_sim`, in the runs with schedulers.
    Batches,
    /// `tests/sim`: whole nodes, with Raft and disks. `tests/sim/hunt.rs` names the runs and the finding.
    Nodes,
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
    /// `tests/machine/expiry.rs`.
    Expiries,
    /// `tests/machine/protection.rs`.
    Evictions,
    /// `tests/machine/sessions.rs`.
    Sessions,
    /// `tests/machine/coordinator.rs`.
    Attempts,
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
