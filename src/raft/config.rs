//! openraft's configuration for a group.

use openraft::{Config, SnapshotPolicy};

use super::options::GroupOptions;
use quorate_base::GroupId;
use quorate_base::bounds::APPEND_ENTRIES_MAX;

pub(super) fn config(id: GroupId, options: &GroupOptions) -> Config {
    Config {
        cluster_name: id.to_string(),
        heartbeat_interval: options.heartbeat_ms,
        election_timeout_min: options.election_min_ms,
        election_timeout_max: options.election_max_ms,
        max_payload_entries: APPEND_ENTRIES_MAX.get_u64(),
        // Other messages of replication also count as heartbeats.
        heartbeat_min_interval: Some(options.heartbeat_ms / 2),
        // Snapshots depend on the bytes of log, not on the number of entries, so `cluster/control_plane/local_replicas/housekeeping.rs` triggers them.
        snapshot_policy: SnapshotPolicy::Never,
        // The same holds for purging the log: see `Group::purge_behind_snapshot`.
        max_in_snapshot_log_to_keep: u64::MAX / 4,
        // A follower gets a snapshot only if entries that it needs are purged, however far it is behind.
        replication_lag_threshold: u64::MAX / 4,
        install_snapshot_timeout: 60_000,
        enable_pre_vote: Some(true),
        // Otherwise a former leader would campaign as soon as it starts, regardless of `enable_elect`.
        enable_leader_restore: Some(false),
        // `Group::may_elect` enables elections when the node is ready.
        enable_elect: false,
        // A node that has lost its data returns under the same id with an empty log. `members/term.rs` makes that safe.
        allow_log_reversion: Some(true),
        // `check_quorum.rs` silences a leader that has lost its quorum.
        quorum_loss_probe_interval: None,
        ..Config::default()
    }
}
