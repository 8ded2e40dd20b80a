//! Tests the simulation: it must find each planted fault that needs whole nodes.
//!
//! Each seed of a search also runs without the fault, and has to pass. So if the fault ever gets into the real code, these tests fail.

use std::collections::BTreeSet;

use quorate::base::mutant::{Hunt, Mutant};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use test_support::seeds::number_from;

use crate::availability::Incident;
use crate::leases::Trial;
use crate::profile::Scenario;
use crate::runs::{PANICS, Series};
use crate::series;
use crate::unpublished::Publisher;

/// How many seeds may be tried for each fault; `QUORATE_MUTATION_SEEDS` overrides it.
const TRIES: u64 = 60;

const STALE: &str = "a stale read or a lost write";
const CYCLE: &str = "not strictly serializable";
const DIFFERS: &str = "a resumable connection differs from a plain one";
/// The assertion of openraft that a follower is never sent a newer entry in the place of a committed one.
const REPLACED: &str = "assertion failed: Some(log_id.to_ref()) <= self.committed().to_ref()";

/// Declares a test for each fault, with the seed at which its search begins, and the findings that count as a catch.
///
/// The seed is the one that found the fault last. A change of the server changes all runs, and then the search goes on from there. A finding
/// is a part of the message of a checker, or of an assertion that guards the broken rule.
macro_rules! hunts {
    ($($series:ident { $($mutant:ident: $seed:literal, $($finding:tt)|+;)* })*) => {
        const HUNTED: &[&str] = &[$($(stringify!($mutant),)*)*];
        $($(
            #[test]
            #[ignore = "extended suite"]
            fn $mutant() {
                hunt(stringify!($mutant), &series::$series, $seed, &[$($finding),+]);
            }
        )*)*
    };
}

hunts! {
    OF_ABANDONED {
        abandoned_writes_resent: 0, "an abandoned write has overtaken a later one";
        abandoned_transactions_go_on: 9, "an abandoned write has overtaken a later one";
        joined_write_abandoned_by_one: 0, "has failed because another client gave up";
        queued_without_quorum: 0, "an abandoned write has run after the outage";
        stalls_unnoticed: 2, "an abandoned write has overtaken a later one";
    }
    OF_BLOCKED {
        writes_overtake_blocked: 0, "a blocked client is overtaken";
        transactions_overtake_blocked: 0, "a blocked client is overtaken";
        pipelines_hide_pushes: 0, "a blocked client is overtaken";
        batches_hide_pushes: 0, "a blocked client is overtaken";
        batches_hide_entries: 0, "a blocked client is overtaken";
        swaps_hide_elements: 0, "a blocked client is overtaken";
        pushes_replace_elements: 0, "a blocked client is overtaken";
    }
    OF_OVERLOAD {
        all_work_admitted: 0, "overload outlasts" | "overload stops the cluster";
        oldest_admitted_first: 0, "overload outlasts" | "overload stops the cluster";
        oldest_never_admitted: 0, "overload starves a patient client";
    }
    OF_BUSY_KEYS {
        reads_claim_nothing: 0, "a read starves";
    }
    OF_CLOSES {
        first_step_writes: 0, "not exactly once: a late copy";
        unanswered_writes_ignored: 0, "not exactly once: a late copy";
    }
    OF_CREDENTIALS {
        config_edit_repeated: 0, "a revoked password is back";
        member_key_unused: 0, "a member is cut off";
        serves_without_member_key: 2, "a member is cut off";
        replaced_logins_forgotten: 0, "a revoked password is back";
    }
    OF_ROOM {
        moves_ignore_room: 1, "a move has filled a node";
    }
    OF_REMOTE_VALUES {
        remote_writes_unseen: 0, "a number was given twice" | CYCLE;
        kept_copy_unchecked: 4, "a number was given twice" | "the feed has a wrong entry" | CYCLE;
    }
    OF_EMPTIED {
        emptied_node_takes_any_term: 0, "a lost write";
        term_without_entry: 10, REPLACED | "a lost write";
        new_replica_takes_any_term: 11, STALE;
    }
    OF_EXPIRING {
        commit_time_ignored: 0, "a script is not committed during the expiries";
        coordinators_unreserved: 0, "a script is not committed beside writes";
    }
    OF_FEEDS {
        feed_splits_transaction: 1, "the feed has a wrong entry";
    }
    OF_FIRST_PASSWORD {
        open_nodes_never_doubt: 0, "a stranger is served";
    }
    OF_GROWTH {
        users_ignore_shards: 0, "a right is used after its removal";
        repair_without_peers: 1, "set aside without a quorum";
    }
    OF_INCIDENTS {
        heartbeats_without_quorum: 4, "a write took";
        grace_only_once: 5, "caused an election";
    }
    OF_LEASES {
        lease_forgotten_at_restart: 91, STALE;
        lease_outlives_leader: 122, STALE;
        commit_ignores_holders: 0, STALE;
        received_entry_ignored: 0, STALE;
        lease_kept_over_restart: 73, STALE;
        lease_kept_after_slots_left: 12, STALE;
        lease_without_margin: 64, STALE;
        lease_counted_from_answer: 119, STALE;
    }
    OF_MEMBERS {
        old_quorum_counted: 0, STALE;
        learner_confirms_reads: 1, STALE;
        vote_forgotten_on_removal: 2, STALE;
        id_used_again: 71, "is used again";
    }
    OF_MESSAGES {
        answers_overtake_messages: 0, "a message is out of order";
        unlocked_before_messages: 0, "a message is out of order";
        subscription_unannounced: 0, "a message is lost";
    }
    OF_RECOVERIES {
        replaced_cluster_untold: 0, "a replaced cluster is back";
    }
    OF_NEIGHBOURS {
        empty_node_trusts_any_peer: 1, "a node is in a foreign cluster";
        first_node_listens_briefly: 0, "a node is in a second cluster";
        any_claim_followed: 0, "a node is in a foreign cluster";
        copy_linked: 0, "a copy of a node";
        copy_announced: 0, REPLACED | "a copy of a node";
    }
    OF_ORCHESTRATORS {
        second_node_takes_half: 0, "a replica is missing";
        taken_place_not_refilled: 0, "counts as a voter";
        new_node_ready_at_once: 0, "a replica is missing";
        claim_ignored: 0, "two clusters serve side by side";
        old_volume_accepted: 12, REPLACED | "an old volume serves" | "a quorum lacks an acknowledged write";
        short_journal_accepted: 3, REPLACED | STALE | "a quorum lacks an acknowledged write";
        positions_forgotten: 3, REPLACED | STALE | "a quorum lacks an acknowledged write";
        claimants_unasked: 4, STALE | "an old volume serves";
        silence_taken_for_empty: 3, "a node is in a second cluster";
        creator_admits_nodes: 4, "a node is in a second cluster";
    }
    OF_PIPELINES {
        pipelines_unordered: 0, CYCLE;
        pipeline_reads_unchecked: 0, CYCLE;
        writes_follow_failure: 2, CYCLE;
        nil_unasked: 0, "XREAD has found nothing";
        refused_watch_forgotten: 0, "EXEC has run";
    }
    OF_PLACEMENT {
        far_nodes_lead: 0, "bad service";
        far_nodes_hold_leases: 0, "bad service";
        flapping_nodes_lead: 1, "bad service";
        sick_nodes_keep_replicas: 2, "bad service";
    }
    OF_PROXIES {
        window_ignored: 0, "a link has broken without a fault";
        visit_keeps_number: 0, "not once and in order";
        guest_keeps_login: 0, "not once and in order";
        lost_visit_renumbered: 1, "not once and in order";
        abandoned_keys_unheld: 1, "a write of a closed connection is out of order";
    }
    OF_RECEIPTS {
        deliveries_untold: 0, "a popped element comes twice";
        late_replies_unclaimed: 0, "a popped element comes twice";
        proxy_loans_confirmed_unseen: 0, "a popped job is lost";
        resumed_loans_unconfirmed: 0, "a popped element comes twice";
    }
    OF_REDELIVERY {
        loans_never_reclaimed: 0, "a popped job is lost";
        loans_never_confirmed: 0, "a popped element comes twice";
    }
    OF_RELEASES {
        serves_under_old_rules: 1, "a node serves under older rules";
    }
    OF_REPUBLISHED {
        forgotten_commits_delivered: 0, "a message comes twice";
    }
    OF_SCRIPTS {
        script_time_unseen: 2, "a script's time";
        silent_home_taken_for_abort: 18, CYCLE;
    }
    OF_SHARDS {
        slot_served_by_two: 3, "a token is lost or duplicated" | CYCLE;
        versions_dont_rise: 3, "is granted with token";
        reply_left_behind: 1, "is executed again";
        barrier_stays: 0, "slots stay closed";
    }
    OF_SICKNESS {
        no_detours: 0, "a false alarm";
        sick_nodes_lead: 1, "bad service";
        sick_nodes_hold_leases: 1, "bad service";
        sick_nodes_stay_ready: 1, "a sick node is ready";
        sick_without_comparison: 2, "a false alarm";
    }
    OF_SIMULTANEITY {
        shards_count_own_time: 0, "TTLs count from different times";
        validity_ignored: 0, "keys expire apart";
        draft_time_stands_still: 0, "TIME is wrong";
    }
    OF_SKEW {
        ttls_by_gateway_clock: 0, "a TTL is too long";
        script_time_expires_keys: 0, "a TTL is too short";
    }
    OF_SPARING {
        unfit_nodes_count: 0, "a quorum is lost";
        relays_may_stop: 1, "a quorum is lost";
    }
    OF_STEPS {
        steps_unnumbered: 0, "not exactly once" | DIFFERS | "a wrong outcome is told";
        lost_watch_forgotten: 0, "EXEC has run" | DIFFERS;
        blocking_copy_waits: 0, "not exactly once: a pop";
        watch_not_carried: 0, "a conflict is invented";
        abandoned_step_unsettled: 0, "an abandoned step has overtaken" | "an abandoned pop has lost";
        abandoned_pop_kept: 0, "an abandoned pop has lost";
        return_unnumbered: 0, "an abandoned pop has doubled";
        lost_begin_forgotten: 0, "not exactly once" | DIFFERS;
        lost_commit_unasked: 0, "not exactly once" | DIFFERS;
        release_ignores_holder: 0, "a lock is released while";
        copy_keeps_lock: 0, "a lock is released while";
        queued_unlock_trusted: 0, "a lock is released while";
        queued_writes_follow_failure: 0, DIFFERS;
        part_unannounced: 0, "a wrong outcome is told";
    }
    OF_UNANSWERED {
        requests_unnumbered: 0, "increments acknowledged";
        unknown_told_as_refused: 0, "increments acknowledged";
    }
    OF_BUNDLES {
        bundle_shares_number: 0, "increments acknowledged";
        unknown_joined_write_split: 0, "increments acknowledged";
    }
    OF_CONTENTION {
        nobody_takes_turns: 0, "a client starves";
        writes_overtake_turns: 1, "a client starves";
        batches_overtake_turns: 2, "a client starves";
        owner_overtakes_waiters: 3, "a client starves";
        doubt_taken_for_loss: 9, "a conflict is invented";
        retries_queue_again: 12, "a client starves";
        waiters_spoil_turns: 13, "a client starves";
        turns_never_widen: 16, "a client starves";
        comparers_queue_again: 18, "a client starves";
        new_connections_forgotten: 20, "a client starves";
        turns_end_with_connections: 23, "a client starves";
    }
    OF_SHRINKING {
        joint_configuration_skipped: 0, STALE;
    }
    OF_UNDECIDED {
        reads_see_undecided: 0, STALE;
    }
    OF_UNPUBLISHED {
        failed_leader_trusted: 0, "a message is lost with its leader";
        recorded_before_messages: 1, "a message is lost with its leader";
        transferred_before_messages: 23, "a message is lost with its leader";
    }
    SWARM {
        reads_pass_later_locks: 93, CYCLE;
        values_uncompared: 0, CYCLE;
        drafts_unvalidated: 0, CYCLE;
        moment_by_replica: 0, CYCLE;
        only_writes_checked: 0, CYCLE;
    }
    USUAL {
        sync_skipped: 1, "the journal ends before";
        acknowledged_before_write: 82, REPLACED | "a lost write";
        vote_not_waited_for: 152, REPLACED | "a lost write";
        read_without_quorum: 0, STALE;
        read_anywhere: 0, STALE;
        follower_reads_unasked: 8, STALE;
        found_vote_leads: 76, STALE;
        one_replica_differs: 6, "this replica differs from the others";
        stale_ring: 2, "only half of transaction" | CYCLE;
        records_follow_keys: 10, "of a numbered request";
        stamped_value_lost: 5, "a token is lost or duplicated" | CYCLE;
    }
}

/// The scenario that was staged for a fault. The search skips the seeds of others, which hardly ever find it.
fn scenario_for(mutant: &str) -> Option<Scenario> {
    match mutant {
        "vote-not-waited-for" | "found-vote-leads" | "acknowledged-before-write" => Some(Scenario::Amnesia),
        "commit-ignores-holders" | "received-entry-ignored" | "lease-without-margin" => {
            Some(Scenario::Leasing(Trial::Deaf))
        }
        "lease-kept-over-restart" => Some(Scenario::Leasing(Trial::Lagging)),
        "lease-counted-from-answer" => Some(Scenario::Leasing(Trial::Paused)),
        "lease-outlives-leader" => Some(Scenario::Leasing(Trial::Reset)),
        "lease-forgotten-at-restart" => Some(Scenario::Leasing(Trial::ResetAndRestart)),
        "lease-kept-after-slots-left" => Some(Scenario::Leasing(Trial::Slots)),
        "heartbeats-without-quorum" => Some(Scenario::Available(Incident::Minority)),
        "grace-only-once" => Some(Scenario::Available(Incident::Reconnects)),
        "users-ignore-shards" => Some(Scenario::UsersCutOff),
        "failed-leader-trusted" => Some(Scenario::Unpublished(Publisher::Shard)),
        "recorded-before-messages" => Some(Scenario::Unpublished(Publisher::Coordinator)),
        "transferred-before-messages" => Some(Scenario::Unpublished(Publisher::LeavingShard)),
        _ => None,
    }
}

fn hunt(test: &str, series: &Series, first: u64, findings: &[&str]) {
    let mutant = test.replace('_', "-");
    let tries = number_from("QUORATE_MUTATION_SEEDS").unwrap_or(TRIES);
    let drawn = |seed| (series.draw)(seed, &mut SmallRng::seed_from_u64(seed)).scenario;
    let is_staged = |seed: &u64| scenario_for(&mutant).is_none_or(|staged| drawn(*seed) == staged);
    let staged = (first..first + 1000 * tries).filter(is_staged);
    search(&mutant, series, staged.take(tries as usize), findings);
}

/// Fails unless a run with the fault ends in one of the findings.
fn search(mutant: &str, series: &Series, seeds: impl IntoIterator<Item = u64>, findings: &[&str]) {
    for seed in seeds {
        series.run(seed);
        let output = series.process(seed).env("QUORATE_MUTANT", mutant).output();
        let said = output.expect("this test can be run").stdout;
        let said = String::from_utf8_lossy(&said);
        // Later panics follow from the first.
        let Some((_, why)) = said.lines().find_map(|line| line.split_once(PANICS)) else {
            continue;
        };
        println!("{mutant}: seed {seed}: {why:.200}");
        if findings.iter().any(|finding| why.contains(finding)) {
            return;
        }
    }
    panic!("the runs with {mutant} end in none of {findings:?}");
}

#[test]
fn every_fault_of_whole_nodes_is_hunted() {
    let hunted: BTreeSet<String> = HUNTED.iter().map(|test| test.replace('_', "-")).collect();
    let of_nodes = |mutant: &&Mutant| matches!(mutant.hunt(), Hunt::Nodes | Hunt::Both | Hunt::Moves);
    let names = Mutant::ALL.iter().filter(of_nodes).map(|mutant| mutant.name());
    let missing: Vec<&str> = names.filter(|name| !hunted.contains(*name)).collect();
    assert!(missing.is_empty(), "add {missing:?} to `hunts!`");
}

#[test]
#[ignore = "extended suite"]
#[should_panic(expected = "end in none of")]
fn a_failure_of_another_kind_is_no_catch() {
    let series = &series::OF_UNANSWERED;
    search("requests-unnumbered", series, [0], &["a message comes twice"]);
}
