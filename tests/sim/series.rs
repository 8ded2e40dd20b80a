//! The series of runs. Each is a test of the extended suite.

use quorate::base::bounds::ReachedBy;
use test_support::bounds;

use crate::profile::Profile;
use crate::runs::{Series, Stats};
use crate::{contention, pipelines, rounds, swarm};

/// Declares a [`Series`] and its test. The default seeds must contain all `events`, and pass the `check`.
macro_rules! series {
    ($($(#[$doc:meta])* $name:ident: $test:ident {
        seeds: $seeds:expr, draw: $draw:expr, events: $events:expr, $(check: $check:path,)?
    })*) => {$(
        $(#[$doc])*
        pub const $name: Series = Series {
            test: concat!("series::", stringify!($test)),
            seeds: $seeds,
            draw: $draw,
        };

        #[test]
        #[ignore = "extended suite"]
        fn $test() {
            if let Some((seen, seeds)) = $name.run_all() {
                has_each(&seen, seeds, &$events);
                $($check(&seen, seeds);)?
            }
        }
    )*};
}

series! {
    /// Includes seed 8, which found reads that were confirmed by late answers (`late.rs`).
    USUAL: clusters_stay_consistent_under_random_faults {
        seeds: 16,
        draw: |_, rng| Profile::draw(rng),
        events: [
            "reads around late answers",
            "snapshot faults",
            "snapshots cut while one is sent",
            "writes under a lock",
            "writes refused because the lock was lost",
        ],
        check: has_enough_of_the_usual,
    }
    /// Runs whose seeds draw their whole shape.
    SWARM: clusters_stay_consistent_in_swarm_runs {
        seeds: 19,
        draw: Profile::draw_swarm,
        events: [
            "runs without faults",
            "runs with faults",
            "reads of several lists",
            "watched transactions",
            "pipelines of transactions",
            "interactive transactions",
            "reads of aborted transactions",
            "transactions with conditions",
            "strict failures",
            "transactions read from a feed",
            "transactions at a replica",
            "keyspace events",
            "messages in order",
            "invalidations",
            "writes of short sessions sent again",
            "outcomes of short sessions",
        ],
        check: reaches_all_bounds,
    }
    /// Swarm runs in which gateways leave values at other nodes.
    OF_REMOTE_VALUES: transactions_stay_consistent_on_remote_values {
        seeds: 6,
        draw: Profile::draw_remote,
        events: ["COPIED_VALUE_BYTES_MAX", "scripts committed", "scripts on long counters",
            "interactive transactions", "runs with faults"],
    }
    /// Runs in which the cluster's members change. These seeds have each scenario.
    OF_MEMBERS: clusters_stay_consistent_while_their_members_change {
        seeds: 8,
        draw: Profile::draw_members,
        events: [
            "reads beside a node that was replaced",
            "reads at a learner",
            "reads beside a replica that has come back",
            "nodes joined",
            "nodes removed",
            "nodes lost for good",
            "txns committed",
        ],
    }
    /// Runs in which a node loses its disk. These seeds have each scenario.
    OF_EMPTIED: clusters_stay_consistent_when_a_node_loses_its_disk {
        seeds: 5,
        draw: Profile::draw_emptied,
        events: [
            "emptied nodes beside an old leader",
            "candidates elected by a forgotten vote",
            "reads beside a replica that has come back",
        ],
    }
    /// Runs in which a cluster grows, repairs damaged files, or loses its first coordinator.
    OF_GROWTH: clusters_stay_consistent_while_they_grow_and_heal {
        seeds: 3,
        draw: Profile::draw_growing,
        events: ["repaired journals", "repaired snapshots", "shards served without the first coordinator"],
    }
    OF_ORCHESTRATORS: an_orchestrator_that_trusts_the_probes_loses_nothing {
        seeds: 5,
        draw: Profile::draw_orchestrated,
        events: [
            "old volumes restored",
            "old volumes restored in outages",
            "volumes from before the growth",
            "majorities emptied",
            "first nodes claimed",
            "disks replaced",
            "machines replaced",
            "nodes removed",
            "txns committed",
        ],
    }
    /// These seeds have one and three founders, with and without a token.
    OF_NEIGHBOURS: a_node_serves_only_its_own_cluster {
        seeds: 4,
        draw: Profile::draw_neighbours,
        events: [
            "silent machines",
            "majorities without volumes",
            "second clusters",
            "strangers claimed",
            "copies refused",
            "seeds outlived",
        ],
    }
    /// Runs in which the number of shards changes.
    OF_SHARDS: clusters_stay_consistent_while_slots_move {
        seeds: 4,
        draw: Profile::draw_shards,
        events: [
            "changes of shards",
            "moves of slots",
            "txns committed",
            "numbered commands sent again",
            "writes that waited for a dead backup",
        ],
        check: pipelines::check_enough,
    }
    OF_SHARDING: shards_split_and_merge_by_themselves_while_clients_see_no_error {
        seeds: 1,
        draw: Profile::draw_sharding,
        events: ["splits and merges"],
    }
    OF_ROOM: no_move_makes_a_write_fail_or_evicts_a_key {
        seeds: 5,
        draw: Profile::draw_room,
        events: ["repairs that fit", "repairs without room", "removals refused"],
    }
    /// Runs in which releases change as well as members.
    OF_RELEASES: clusters_stay_consistent_while_they_are_upgraded {
        seeds: 3,
        draw: Profile::draw_releases,
        events: ["nodes that went back", "upgrades made final beside faults", "txns committed"],
    }
    /// Runs in which scripts of all nodes use the same keys.
    OF_SCRIPTS: clusters_stay_consistent_while_scripts_run_at_their_homes {
        seeds: 8,
        draw: Profile::draw_scripts,
        events: [
            "gateways whose scripts a home has committed",
            "scripts that have stored their time",
            "gateways whose scripts came back from a home",
            "gateways that have looked up what a home did",
            "numbered requests done",
        ],
    }
    /// Runs in which clients send only pipelines.
    OF_PIPELINES: pipelines_keep_their_order {
        seeds: 4,
        draw: Profile::draw_pipelines,
        events: ["pipelines with a write after a failure", "pipelines without replies", "transactions whose WATCH was refused"],
        check: has_many_pipelines,
    }
    /// Runs in which scripts publish messages.
    OF_MESSAGES: messages_follow_commits {
        seeds: 3,
        draw: Profile::draw_messages,
        events: ["messages in order", "new subscriptions"],
    }
    /// Runs in which a leader crashes before it has published. These seeds have each kind.
    OF_UNPUBLISHED: no_message_is_silently_lost_with_its_leader {
        seeds: 3,
        draw: Profile::draw_unpublished,
        events: ["publishers crashed after the commit"],
    }
    OF_REPUBLISHED: no_message_comes_twice_after_its_commit_was_forgotten {
        seeds: 1,
        draw: Profile::draw_republished,
        events: ["messages before a coordinator's crash"],
    }
    /// Runs in which writes try to take the elements of blocked clients.
    OF_BLOCKED: no_write_takes_the_element_of_a_blocked_client {
        seeds: 2,
        draw: Profile::draw_blocked,
        events: ["all blocked clients served"],
    }
    OF_REDELIVERY: no_job_dies_with_its_gateway {
        seeds: 2,
        draw: Profile::draw_redelivery,
        events: ["all jobs delivered"],
    }
    OF_RECEIPTS: an_interrupted_pop_delivers_its_job_once {
        seeds: 2,
        draw: Profile::draw_receipts,
        events: ["tokens delivered late", "all interrupted pops checked"],
    }
    /// Runs in which scripts read keys that keep expiring.
    OF_EXPIRING: scripts_are_committed_while_their_keys_keep_expiring {
        seeds: 2,
        draw: Profile::draw_expiring,
        events: ["all expiring keys counted"],
    }
    /// Runs in which writes are executed without an answer.
    OF_UNANSWERED: writes_without_an_answer_count_once {
        seeds: 1,
        draw: Profile::draw_unanswered,
        events: [],
    }
    OF_BUNDLES: writes_that_travel_together_count_once {
        seeds: 1,
        draw: Profile::draw_unanswered_together,
        events: [],
    }
    /// Runs in which all nodes read under leases. These seeds have each kind.
    OF_LEASES: reads_under_leases_are_never_stale {
        seeds: 8,
        draw: Profile::draw_leases,
        events: ["reads beside leases"],
    }
    OF_UNDECIDED: reads_under_leases_see_only_committed_transactions {
        seeds: 2,
        draw: Profile::draw_leases_beside_transactions,
        events: ["reads beside leases", "rollbacks beside leases"],
    }
    OF_SHRINKING: reads_under_leases_are_not_stale_when_one_replica_remains {
        seeds: 1,
        draw: Profile::draw_leases_while_shrinking,
        events: ["reads beside leases"],
    }
    OF_CONNECTIONS: clusters_stay_consistent_while_single_connections_fail {
        seeds: 1,
        draw: Profile::draw_connections,
        events: ["one of several connections failed"],
    }
    OF_INCIDENTS: single_faults_cost_little_time_and_few_elections {
        seeds: 6,
        draw: Profile::draw_incidents,
        events: ["crashes", "cuts"],
    }
    OF_FIRST_PASSWORD: a_first_password_holds_on_nodes_that_miss_it {
        seeds: 2,
        draw: Profile::draw_first_password,
        events: [],
    }
    OF_CREDENTIALS: revoked_passwords_stay_revoked_and_cut_no_member_off {
        seeds: 2,
        draw: Profile::draw_credentials,
        events: [],
    }
    OF_RECOVERIES: lost_nodes_stay_out_after_a_recovery {
        seeds: 2,
        draw: Profile::draw_recoveries,
        events: [],
    }
    OF_PAUSES: clusters_stay_consistent_while_nodes_are_paused {
        seeds: 1,
        draw: Profile::draw_pauses,
        events: ["tasks paused"],
    }
    /// Runs in which a consumer follows a change feed.
    OF_FEEDS: a_backup_and_a_feed_give_the_state_of_the_cluster {
        seeds: 2,
        draw: Profile::draw_feeds,
        events: [
            "backups with a position",
            "exports with a position",
            "transactions read from a feed",
            "transfers",
            "moves of slots",
            "crashes",
            "cuts",
        ],
    }
    OF_OVERLOAD: overload_slows_a_cluster_down_and_never_stops_it {
        seeds: 2,
        draw: Profile::draw_overload,
        events: ["overloads survived"],
    }
    OF_QUEUED_STEPS: steps_run_once_although_they_wait_for_their_admission {
        seeds: 4,
        draw: Profile::draw_queued_steps,
        events: ["ADMITTED_COMMANDS_MAX"],
    }
    OF_BUSY_KEYS: busy_keys_stay_readable {
        seeds: 2,
        draw: Profile::draw_busy,
        events: ["busy keys read"],
    }
    OF_SIMULTANEITY: a_transaction_sees_one_moment_on_all_its_shards {
        seeds: 3,
        draw: Profile::draw_simultaneous,
        events: ["transactions amid expiries"],
    }
    OF_SKEW: no_gateway_shortens_a_ttl {
        seeds: 4,
        draw: Profile::draw_skewed,
        events: ["TTLs checked"],
    }
    OF_ABANDONED: abandoned_writes_overtake_no_later_ones {
        seeds: 10,
        draw: Profile::draw_abandoned,
        events: ["writes given up", "writes waited for"],
    }
    /// Runs in which partial faults stay. Ten seeds have each kind.
    OF_SICKNESS: a_sick_node_costs_no_more_than_a_dead_one {
        seeds: 7,
        draw: Profile::draw_sick,
        events: ["recoveries from lasting faults", "txns committed"],
    }
    /// Five seeds have each trouble.
    OF_PLACEMENT: leaders_and_replicas_leave_far_and_sick_nodes_for_good {
        seeds: 5,
        draw: Profile::draw_placement,
        events: ["leaders at rest"],
    }
    OF_SPARING: whatever_may_be_stopped_costs_no_quorum {
        seeds: 4,
        draw: Profile::draw_sparing,
        events: ["nodes spared", "nodes kept"],
    }
    /// Runs in which a link goes through a third node. These seeds have each scenario.
    OF_DETOURS: clusters_stay_consistent_while_links_take_detours {
        seeds: 3,
        draw: Profile::draw_detours,
        events: ["detours", "crashes", "messages in order", "all blocked clients served"],
    }
    OF_STEPS: resumable_connections_run_each_write_once {
        seeds: 2,
        draw: Profile::draw_resuming,
        events: ["steps cut", "steps failed", "watched steps committed", "elements popped in steps", "commits in steps", "aborts in steps",
            "session locks kept", "connections ended with their locks", "pipelines compared", "failures compared",
            "pipelines given up after a commit", "pipelines given up before a commit",
            "writes abandoned", "pops abandoned"],
    }
    OF_PROXIES: steps_through_the_proxy_run_once_and_in_order_at_any_node {
        seeds: 3,
        draw: Profile::draw_proxied,
        events: ["pipelines through the proxy", "hundreds of routed steps", "links of the proxy reset", "tasks paused", "changes of shards",
            "large values read slowly", "writes of closed connections"],
    }
    OF_CLOSES: no_copy_of_a_step_runs_after_its_session_has_ended {
        seeds: 2,
        draw: Profile::draw_closing,
        events: ["steps held up", "sessions ended", "sessions that outlast a pause"],
    }
    /// One run for each mixture of ways of writing.
    OF_CONTENTION: nobody_starves_on_hot_keys {
        seeds: contention::MIXTURES.len() as u64,
        draw: Profile::draw_contention,
        events: [],
    }
    /// One run for each feature.
    OF_ROUNDS: no_feature_multiplies_the_rounds_of_a_request {
        seeds: rounds::FEATURES.len() as u64,
        draw: Profile::draw_rounds,
        events: [],
    }
}

fn has_each(seen: &Stats, seeds: u64, events: &[&str]) {
    for &what in events {
        let count = seen.get(what).copied().unwrap_or(0);
        assert!(count > 0, "{seeds} runs contain no {what}");
    }
}

fn has_enough_of_the_usual(seen: &Stats, seeds: u64) {
    pipelines::check_enough(seen, seeds / 4);
    for what in [
        "txns committed",
        "register operations",
        "transfers",
        "strict failures",
        "numbered requests done",
        "crashes",
        "cuts",
        "reads of a leader that is usurped",
    ] {
        assert!(
            seen.get(what).copied().unwrap_or(0) > seeds / 4,
            "{seeds} runs contain too few {what}"
        );
    }
}

fn has_many_pipelines(seen: &Stats, seeds: u64) {
    pipelines::check_enough(seen, seeds * 5);
}

/// Checks that the swarm reaches each bound that is declared for it (P26). Any change of the server changes all runs, so the default seeds
/// may miss a bound by chance. Then the series goes on until it has reached that one too.
fn reaches_all_bounds(seen: &Stats, seeds: u64) {
    const FURTHER_SEEDS: u64 = 48;
    let mut seen = seen.clone();
    let mut further = (seeds..seeds + FURTHER_SEEDS).filter(|seed| swarm::is_aged(*seed));
    loop {
        let missing = bounds::unreached(
            |bound| bound.reached_by == ReachedBy::Swarm,
            |name| seen.contains_key(name),
        );
        if missing.is_empty() {
            return;
        }
        let Some(seed) = further.next() else {
            panic!(
                "no swarm run reaches {missing:?}: add a workload to filling.rs, or name another test in src/base/bounds.rs"
            );
        };
        println!("seed {seed} runs as well, for {missing:?}");
        seen.extend(SWARM.run(seed));
    }
}
