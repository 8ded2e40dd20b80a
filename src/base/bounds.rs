//! The bounds of a node's tables, queues and counters (P26).
//!
//! A table of 65,536 entries is never full in a test, and one of 8 always is. So simulations draw tiny values for these bounds, and fail if
//! one of them is never reached (`docs/testing.md`). Code asks a bound whether it is reached, and the bound takes note of that:
//!
//! ```text
//!  if PARKED_MAX.is_reached(self.parked.len()) {
//!      return Err(Refusal::Full);
//!  }
//! ```
//!
//! In release builds without the feature `mutants`, a bound is a constant and notes nothing. In others, tiny values and notes belong to the
//! thread, since each simulation runs in one thread, and a process may run several.
//!
//! Limits on the size of one request or value are in [`limits`](crate::limits).

mod bound;
#[cfg(any(feature = "mutants", debug_assertions))]
mod tiny;

use crate::limits::{
    CHECKS_MIN, COMMAND_BYTES_MAX, ENTRY_BYTES_MAX, JOURNAL_SEGMENT_BYTES, LONG_WORK_ITEMS,
    REPLIES_BYTES_MAX, WATCHED_KEYS_MAX,
};
use bound::bounds;
pub use bound::{Bound, ReachedBy};
#[cfg(any(feature = "mutants", debug_assertions))]
pub use tiny::reset;

// NAME = normal value, tiny values, [bounds that have to be tiny whenever this one is,] the test that has to reach it;
bounds! {
    // ── Sessions
    /// The memory of clients' live sessions and their replies on one node. Beyond it, or beyond a quarter of the node's memory limit, new
    /// sessions are refused.
    SESSIONS_BYTES_MAX = 1 << 30, tiny 16 << 10..=64 << 10, with [SESSION_IDLE_MS], by Swarm;
    /// Idle sessions of which a reply table keeps the watermark. The one that has been idle longest is forgotten first.
    IDLE_SESSIONS_MAX = 16 << 10, tiny 1..=8, with [SESSION_IDLE_MS], by Swarm;
    /// Ended sessions of which a reply table keeps the watermark.
    ENDED_SESSIONS_MAX = 4096, tiny 1..=2, by Swarm;
    /// Sessions that one log entry makes idle, and that it forgets.
    EXPIRE_SESSIONS_MAX = 512, tiny 1..=2, with [SESSION_IDLE_MS], by Swarm;
    /// Words of 64 bits in a reply table's filter of forgotten sessions. Snapshots depend on it.
    FORGOTTEN_FILTER_WORDS = 64 << 10, tiny 1..=2, by Test("sessions_keep_their_promises_while_every_bound_is_reached");
    /// Sessions in one reply table under the rules of 0.3.0 and earlier. Logs depend on it.
    RELEASED_SESSIONS_MAX = 64 << 10, tiny 16..=48, by Test("under_released_rules_a_full_table_drops_sessions");
    /// Replies that a group keeps for one session until the session has acknowledged them.
    SESSION_REPLIES_MAX = 64 << 10, tiny 8..=16, with [SESSION_NUMBERS_MAX], by Swarm;
    /// If a gateway's oldest open request is this many numbers behind, the gateway starts a new session. Well
    /// below [`SESSION_REPLIES_MAX`].
    SESSION_NUMBERS_MAX = 16 << 10, tiny 2..=4, by Swarm;
    /// After this time without requests, in replicated time, only the watermark of a session is kept.
    SESSION_IDLE_MS = 10 * 60 * 1000, tiny 10_000..=12_000, by Swarm;

    // ── Transactions
    /// Requests that wait for locks in one shard.
    PARKED_MAX = 64 << 10, tiny 1..=4, by Swarm;
    /// Prepared transactions in one shard.
    PREPARED_MAX = 64 << 10, tiny 3..=12, by Swarm;
    /// Transactions that one coordinator leader runs or queues.
    TXNS_ACTIVE_MAX = 64 << 10, tiny 2..=4, by Swarm;
    /// Attempts of a coordinator's leader before their numbers wrap around. With a smaller value, the numbers begin nearer to their end.
    ATTEMPTS_BEFORE_WRAP = u32::MAX as usize, tiny 1..=24, by Swarm;
    /// Jobs in one batch of the scheduler.
    BATCH_JOBS_MAX = 256, tiny 2..=3, by Swarm;
    /// Tries of a job that may fail on changed or moving keys before it runs alone: the cause may be the key of another job.
    SHARED_TRIES_MAX = 12, tiny 1..=2, by Swarm;
    /// Runs of a command that reads first (such as `RENAME` over shards) when conflicts make it start again.
    OPTIMISTIC_TRIES_MAX = 64, tiny 2..=3, with [SHARED_TRIES_MAX], by Swarm;
    /// Keys whose values a gateway keeps for a moment after it has committed them. Batches with more keys keep none.
    RECENT_KEYS_MAX = 8192, tiny 1..=4, by Swarm;
    /// Whole copies of other nodes' values that the runs of a node have at once. Further runs wait for their first one.
    COPIES_BYTES_MAX = 128 << 20, tiny 1 << 20..=2 << 20, by Test("a_run_waits_for_its_first_copy_and_never_for_further_ones");
    /// Turns in the queue of one shard. Further transactions go on without one.
    TURNS_MAX = 512, tiny 1..=4, by Test("a_full_queue_refuses_turns_until_one_leaves");
    /// Keys with losses that a node remembers, and as many transactions that have lost. Further keys are ignored.
    CONTENDED_KEYS_MAX = 4096, tiny 1..=4, by Swarm;
    /// Watched keys that are absent, in each of the two generations that a leader remembers.
    ABSENT_KEYS_MAX = 64 << 10, tiny 1..=3, by Swarm;
    /// Buckets of keys by which a shard records removals. Logged conditions depend on it.
    REMOVAL_BUCKETS = 4096, tiny 1..=4, by Swarm;
    /// Undecided attempts that a shard asks about in one round. The others follow in the next.
    RECOVERY_ASKS_MAX = 256, tiny 1..=1, by Swarm;
    /// Committed attempts that a shard asks a coordinator about in one round, in order to forget their votes.
    FORGET_ASKS_MAX = 8192, tiny 2..=4, by Swarm;

    // ── Keys and slots
    /// Keys removed by one expiry entry in the log.
    EXPIRE_KEYS_MAX = 512, tiny 1..=2, by Swarm;
    /// Locks that one log entry grants. Their fencing tokens have a counter of 13 bits.
    ENTRY_LOCKS_MAX = 1 << 13, tiny 1..=2, by Test("an_entry_without_tokens_left_refuses_instead_of_repeating_one");
    /// Reads that a replica reports to the others in one log entry. It leaves out further ones.
    REPORTED_READS_MAX = 4 << 10, tiny 1..=4, by Test("unreported_reads_are_bounded");
    /// The keys of those reads.
    REPORTED_READS_BYTES_MAX = 256 << 10, tiny 8..=64, by Test("unreported_reads_are_bounded");
    /// Keys and replies that one log entry brings to the new shard of their slots. They are applied in a millisecond or two.
    MOVED_ITEMS_MAX = 1000, tiny 8..=32, by Swarm;
    /// Earlier cluster maps that a node keeps. Each has some 40 KiB once slots have moved.
    PAST_MAPS_MAX = 64, tiny 1..=1, by Swarm;
    /// Splits and merges that the stored settings list.
    SHARD_ACTIONS_MAX = 10, tiny 1..=2, by Test("notes_on_shards_are_bounded_and_are_no_settings");
    /// Clusters that the stored settings name as replaced by this one. The clients of earlier ones need a restart.
    REPLACED_CLUSTERS_MAX = 16, tiny 1..=2, by Test("only_the_latest_replaced_clusters_are_kept");
    /// Chores of one shard that run at once. Those that wait for a shard without a quorum hold up no other shard's.
    CHORES_RUNNING_MAX = 64, tiny 1..=1, by Swarm;
    /// The last deliveries of popped elements that a node remembers of each other one. Older ones are in the logs.
    HEARD_DELIVERIES_MAX = 16 << 10, tiny 2..=8, by Test("only_the_last_deliveries_of_each_process_are_kept");
    /// Large values that wait for the thread that frees them. Further ones get threads of their own.
    GARBAGE_QUEUE_MAX = 1024, tiny 1..=4, by Test("values_are_freed_in_the_background_also_if_the_queue_is_full");

    // ── Groups and links
    /// Requests that wait for a group's proposer or reader.
    GROUP_QUEUE_MAX = 8192, tiny 2..=6, by Swarm;
    /// Requests in one log entry.
    BATCH_REQUESTS_MAX = 1024, tiny 1..=4, by Swarm;
    /// Requests that travel to a group together.
    BUNDLE_REQUESTS_MAX = 256, tiny 1..=2, by Swarm;
    /// Requests in a bundle before further plain writes are joined into one.
    UNJOINED_REQUESTS_MAX = 2, tiny 1..=1, by Swarm;
    /// Log entries that a group's proposer has in flight if disks or links are slow.
    BATCHES_IN_FLIGHT_MAX = 8, tiny 1..=2, by Swarm;
    /// Log entries in one append to a follower.
    APPEND_ENTRIES_MAX = 512, tiny 1..=4, by Swarm;
    /// Appends to one follower that may be unanswered.
    APPENDS_IN_FLIGHT_MAX = 8, tiny 1..=2, by Swarm;
    /// Messages that wait for one connection between two nodes.
    LINK_QUEUE_MAX = 16 << 10, tiny 6..=16, by Swarm;
    /// Entries that a follower with a lease has received and not applied. With more, the oldest ones only count as existing.
    RECEIVED_ENTRIES_MAX = 32, tiny 1..=3, by Swarm;
    /// Appends to a log whose end is remembered. Few entries are under way at a time.
    SYNCS_KEPT = 16, tiny 1..=2, by Swarm;
    /// Callers that wait for a group's parked requests. Beyond it, those that have given up are removed.
    PARKED_WAITERS_KEPT = 1024, tiny 0..=1, by Swarm;
    /// Digests that a replica keeps of one group, for comparison with replicas that are behind.
    DIGESTS_KEPT = 16, tiny 1..=2, by Swarm;
    /// State other than keys that a group's digest covers. Hashing this much takes a few milliseconds.
    DIGEST_REST_BYTES_MAX = 8 << 20, tiny 64..=512, by Swarm;
    /// Calls of peers that have arrived during a stall of the disk, and are not answered yet.
    STALLED_CALLS_BYTES_MAX = 32 << 20, tiny 16 << 10..=64 << 10, by Test("waiting_calls_are_limited_only_during_a_stall");
    /// Nodes that have joined later, of which a starting node without a map takes note. It ignores further ones.
    CALLERS_MAX = 100, tiny 5..=8, by Test("a_starting_node_takes_note_of_a_limited_number_of_callers");
    /// Addresses of present and former members that a node remembers, as evidence in its claims. The oldest are forgotten first.
    MEMBER_ADDRESSES_MAX = 512, tiny 8..=16, by Test("the_addresses_of_the_newest_members_are_remembered");
    /// Nodes that an empty node asks because they have claimed it. A new one replaces the oldest, which may be gone.
    CLAIMANTS_MAX = 8, tiny 1..=2, by Test("a_waiting_node_asks_the_last_claimants");
    /// How many replaced logins of a configured user a node remembers until its next start.
    REPLACED_LOGINS_KEPT = 16, tiny 2..=4, by Test("only_the_last_replaced_logins_are_kept");
    /// How many refills of a peer are remembered.
    REFILLS_KEPT = 16, tiny 2..=4, by Test("the_oldest_refills_are_forgotten_but_not_that_there_were_some");
    /// Operators' calls about the entry of a halted replica that wait for a node.
    ENTRY_CALLS_MAX = 16, tiny 1..=2, by Test("calls_about_entries_are_refused_while_too_many_wait");

    // ── Disks
    /// Operations that wait for a node's flusher.
    JOURNAL_QUEUE_MAX = 64 << 10, tiny 4..=12, by Swarm;
    /// Their bytes while the disk works. A few of the largest entries must not make other writes fail.
    JOURNAL_QUEUE_BYTES_MAX = 3 * ENTRY_BYTES_MAX, tiny 2 << 10..=8 << 10, by Swarm;
    /// Their bytes while the disk is stalled.
    JOURNAL_STALLED_BYTES_MAX = 32 << 20, tiny 256..=1024,
        by Test("a_stall_is_measured_while_it_lasts_and_lowers_the_limit_of_the_backlog");
    /// Once its records reach this size, a journal frame is complete.
    JOURNAL_FRAME_BYTES = 2 << 20, tiny 256..=2048, by Swarm;
    /// Spare journal segments, so that votes and the ends of transactions can still be written on a full disk.
    JOURNAL_FREE_SEGMENTS_MAX = 4, tiny 1..=3, by Swarm;
    /// The journal may take twice the size of its live entries plus this. Beyond that, the live records of its
    /// oldest segment are written again at the head, and the segment is reused.
    JOURNAL_SLACK_BYTES = 16 << 20, tiny 64 << 10..=96 << 10, by Swarm;
    /// Entries that wait for the archive's writer. Further ones leave a gap.
    ARCHIVE_QUEUE_MAX = 16_384, tiny 1..=4, by Test("entries_that_do_not_fit_into_the_queue_leave_a_gap");
    /// Their bytes. One larger entry is taken if no other waits.
    ARCHIVE_QUEUE_BYTES_MAX = 64 << 20, tiny 256..=1024, by Test("entries_that_do_not_fit_into_the_queue_leave_a_gap");

    // ── Change feeds
    /// Change feeds in a cluster.
    FEEDS_MAX = 32, tiny 1..=1, by Swarm;
    /// The changes that wait in one shard for one feed. Beyond that the feed ends.
    CAPTURED_BYTES_MAX = 128 << 20, tiny 1 << 10..=4 << 10, by Swarm;
    /// Records that wait in a feed's merger. While so many wait, it awaits no more.
    MERGER_WAITING_MAX = 50_000, tiny 1..=8, by Swarm;
    /// Cuts of a feed that are remembered for the backups that have made them.
    CUTS_KEPT = 8, tiny 1..=2, by Swarm;

    // ── Messages and tracking
    /// Messages that a subscriber may leave unread before it is disconnected. Also bounds the queues of messages and invalidations before it.
    PUSHES_MAX = 64 << 10, tiny 2..=6, by Swarm;
    /// Their size.
    PUSHES_BYTES_MAX = 32 << 20, tiny 128..=512, by Swarm;
    /// Names of all channels and patterns that the clients of a node are subscribed to. Each client counts.
    LISTENED_BYTES_MAX = 256 << 20, tiny 1 << 10..=2 << 10, by Swarm;
    /// A node whose subscriptions take more memory doesn't announce them.
    ANNOUNCED_BYTES_MAX = 4 << 20, tiny 200..=600, by Swarm;
    /// Channels whose messages may have been lost, in one note. With more, all channels count.
    NOTED_CHANNELS_MAX = 1024, tiny 0..=1, by Swarm;
    /// How many transactions over shards are remembered, so that their messages are delivered once.
    DELIVERED_COMMITS_MAX = 1 << 16, tiny 1..=2, by Swarm;
    /// Keys of one shard that a node tracks for its clients' caches (`CLIENT TRACKING`).
    TRACKED_KEYS_MAX = 1_000_000, tiny 2..=8, by Swarm;
    /// Keys that a node tracks for its clients' caches, with their clients. Beyond it some are dropped, and their
    /// clients are told to invalidate them.
    TRACKED_BYTES_MAX = 256 << 20, tiny 64..=256, by Swarm;
    /// Different key prefixes that the clients of a node track.
    TRACKED_PREFIXES_MAX = 4096, tiny 1..=2, by Swarm;
    /// Recent writes that a node remembers for clients which don't want to be notified of their own (`NOLOOP`).
    TRACKED_WRITES_MAX = 64 << 10, tiny 1..=4, by Swarm;
    /// Dropped keys of a shard that a node has yet to unregister. Others stay registered at the source, to no effect.
    GIVEN_UP_KEYS_MAX = 64 << 10, tiny 0..=1, with [TRACKED_BYTES_MAX], by Swarm;

    // ── Scripts, functions and users
    /// Scripts that a node runs at the same time, and as many again on values at other nodes. Others wait.
    SCRIPTS_RUNNING_MAX = 8, tiny 1..=2, by Test("a_script_waits_while_too_many_run");
    /// A gateway without a replica copies values up to this size for a transaction. Larger ones stay at their shard's leader.
    COPIED_VALUE_BYTES_MAX = 32 << 10, tiny 0..=16,
        by Test("large_values_are_pinned_until_they_are_given_back_or_their_time_is_over");
    /// Values that a node keeps for such transactions. Further ones have to wait.
    PINNED_VALUES_MAX = 64 << 10, tiny 4..=16, with [COPIED_VALUE_BYTES_MAX],
        by Test("large_values_are_pinned_until_they_are_given_back_or_their_time_is_over");
    /// Compiled scripts that an interpreter keeps.
    SCRIPTS_COMPILED_MAX = 256, tiny 1..=2, by Swarm;
    /// Scripts that a node knows by SHA1, all together. Above it, scripts that came with `EVAL` are forgotten, the oldest
    /// first.
    SCRIPTS_BYTES_MAX = 64 << 20, tiny 800..=1200, by Swarm;
    /// Scripts whose last runs a node remembers. Then all are forgotten.
    SCRIPT_PROFILES_MAX = 1024, tiny 1..=2, by Swarm;
    /// All function libraries together, with the functions that they register.
    FUNCTIONS_BYTES_MAX = 16 << 20, tiny 200..=300, by Swarm;
    /// All users together, with their rules.
    USERS_BYTES_MAX = 4 << 20, tiny 500..=700, by Swarm;
    /// Changes of the users that are recognised if they are logged again.
    USER_CHANGES_KEPT = 64, tiny 1..=2, by Swarm;

    // ── Connections
    /// Commands that a session reads from its socket at once.
    BURST_COMMANDS_MAX = 1024, tiny 2..=5, by Swarm;
    /// Small commands that run at a time for each of a node's threads. Further ones wait for their admission.
    ADMITTED_COMMANDS_MAX = 4096, tiny 1..=4, by Test("each_kind_of_work_waits_only_for_its_own");
    /// The same for large values, and again for long pipelines and transactions. Each command and each KiB counts as one.
    ADMITTED_BULK_MAX = 8192, tiny 128..=256, by Test("each_kind_of_work_waits_only_for_its_own");
    /// The same for slow scripts, by the time of their last runs.
    ADMITTED_SCRIPT_MICROS_MAX = 100_000, tiny 1000..=2000, by Test("each_kind_of_work_waits_only_for_its_own");
    /// Connections of a node that wait for turns on the same disputed key at its leader.
    ADMITTED_TURNS_MAX = 16, tiny 1..=2, by Test("each_kind_of_work_waits_only_for_its_own");
    /// The same as for small commands, in bytes, for those that are read only after their admission. They count from their first bytes.
    ADMITTED_UPLOAD_BYTES_MAX = 16 << 20, tiny 128 << 10..=1 << 20, by Test("uploads_wait_for_capacity_long_before_memory_runs_out");
    /// Those of them up to 1 MiB that a node has received, or is receiving, and has not answered.
    UPLOADS_BYTES_MAX = 64 << 20, tiny 1 << 20..=4 << 20, by Test("uploads_wait_for_capacity_long_before_memory_runs_out");
    /// Large commands that a node has received, or is receiving, and has not answered. Further ones wait in their sockets.
    LARGE_COMMANDS_BYTES_MAX = 2 * COMMAND_BYTES_MAX, tiny COMMAND_BYTES_MAX..=COMMAND_BYTES_MAX, by Test("commands_wait_for_room");
    /// Large `MULTI` queues of a node, all together.
    LARGE_QUEUES_BYTES_MAX = 512 << 20, tiny 2 << 20..=4 << 20, by Test("queues_share_their_room_and_give_it_back");
    /// Output buffer of one client. While it is full, nothing more is read from the client.
    OUTPUT_BYTES_MAX = 256 << 20, tiny 256..=1024,
        by Test("a_client_that_reads_nothing_is_disconnected_only_above_the_limit");
    /// Output buffers of all clients of a node together. Above it, nothing more is read from clients that have
    /// unsent replies.
    OUTPUTS_BYTES_MAX = 512 << 20, tiny 256..=1024,
        by Test("a_stalled_client_is_disconnected_when_others_need_its_memory");
    /// Parts after the first that are read from a connection whose request waits. They are more than the kernels of both sides hold by default.
    READ_AHEAD_PARTS_MAX = 256, tiny 1..=2, by Test("reading_ahead_is_limited_for_each_connection_and_for_all");
    /// The same for all connections of a node together.
    NODE_READ_AHEAD_PARTS_MAX = 2048, tiny 1..=4, by Test("reading_ahead_is_limited_for_each_connection_and_for_all");
    /// Connections to one port that are in their TLS handshake, or prove that they come from a node. A new one replaces the oldest. Fewer if the
    /// process may have few open files, but always [`CHECKS_MIN`].
    CHECKS_MAX = 1024, tiny CHECKS_MIN..=CHECKS_MIN, by Test("silent_connections_delay_nobody_and_are_given_up");
    /// Connections that have passed that check, and wait to be accepted.
    CHECKED_MAX = 64, tiny 1..=2, by Test("checked_connections_wait_until_they_are_accepted");
    /// Locks of one connection that are released when it ends (`LOCK … SESSION`). The oldest ones beyond that end with their leases.
    SESSION_LOCKS_MAX = 1024, tiny 1..=2, by Swarm;
    /// The names and owners of those locks.
    SESSION_LOCKS_BYTES_MAX = 256 << 10, tiny 16..=64, by Swarm;
    /// Addresses whose failed logins are remembered: the last ones.
    FAILED_ORIGINS_MAX = 1024, tiny 1..=4, by Test("the_number_of_remembered_addresses_is_bounded");
    /// Hosts whose Sentinel master is remembered. Then the one that has not asked for the longest time is forgotten.
    SENTINEL_HOSTS_MAX = 16 << 10, tiny 1..=4, by Test("the_table_is_bounded");

    // ── Statistics and logs
    /// Entries in the slow log, whatever `slowlog-max-len` says.
    SLOWLOG_LEN_MAX = 16 << 10, tiny 1..=4, by Swarm;
    /// Slow steps of requests that a node remembers, so that gateways can ask for them.
    SLOW_STEPS_MAX = 2048, tiny 1..=4, by Swarm;
    /// Samples that `LATENCY` keeps for each kind of event.
    LATENCY_SAMPLES_MAX = 160, tiny 1..=2, by Test("each_second_keeps_its_longest_event_and_old_samples_are_dropped");
    /// Error codes that `INFO errorstats` counts separately.
    ERROR_KINDS_MAX = 128, tiny 1..=2, by Swarm;
    /// Points in the history of a node's traffic: those of an hour.
    TRAFFIC_POINTS_MAX = 720, tiny 1..=2, by Test("steps_have_rates_and_latencies_of_their_own_and_an_hour_of_them_is_kept");
    /// Keys whose uses a node counts. A new one replaces the least used.
    HOT_KEYS_MAX = 64, tiny 1..=2, by Swarm;
    /// Prefixes in the table of a walk over a shard's keys. Beyond it, the smaller half is dropped.
    COUNTED_PREFIXES_MAX = 16 << 10, tiny 4..=16, by Test("large_prefixes_and_keys_are_found_among_more_prefixes_than_fit");
    /// Results of such walks that a node keeps or waits for: one for each shard and each set of rights to keys. Further ones are refused.
    KEY_COUNTS_MAX = 2048, tiny 1..=4, by Test("counts_run_one_at_a_time_and_their_number_is_bounded");
    /// Connections that end while a node measures its clients, and still count.
    ENDED_CONNECTIONS_MAX = 16 << 10, tiny 1..=4, by Test("only_the_window_counts_also_for_some_connections_that_end_in_it");
    /// Events of one kind that a node remembers: the newest.
    EVENTS_KEPT = 256, tiny 1..=4, by Test("a_flood_of_events_displaces_only_the_oldest_of_its_kind");
    /// Sampled slots of a group's newest writes.
    WRITE_SAMPLES_MAX = 8192, tiny 1..=4, by Swarm;
    /// Entries of `ACL LOG`.
    ACL_LOG_ENTRIES_MAX = 128, tiny 1..=2, by Swarm;
    /// Refusals that the audit log gets in one window of time. The rest is only counted.
    AUDITED_REFUSALS_MAX = 20, tiny 1..=2, by Test("omitted_refusals_are_counted_in_the_next_line");
}

const _: () = assert!(4 * SESSION_NUMBERS_MAX.normal() <= SESSION_REPLIES_MAX.normal());
const _: () = assert!(ABSENT_KEYS_MAX.normal() >= WATCHED_KEYS_MAX);
// A client that sends a whole transaction before it reads anything still gets all replies.
const _: () = assert!(OUTPUT_BYTES_MAX.normal() > REPLIES_BYTES_MAX);
const _: () = assert!(OUTPUTS_BYTES_MAX.normal() >= OUTPUT_BYTES_MAX.normal());
const _: () = assert!(JOURNAL_SLACK_BYTES.normal() as u64 >= 2 * JOURNAL_SEGMENT_BYTES);
const _: () = assert!(BURST_COMMANDS_MAX.normal() <= BATCH_REQUESTS_MAX.normal());
// A burst of small commands is not long work.
const _: () = assert!(LONG_WORK_ITEMS > BURST_COMMANDS_MAX.normal());
