//! Tests the simulation: activates each planted fault that needs whole nodes, and looks for the first seed that
//! fails.

use quorate::base::mutant::{Hunt, Mutant};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::availability::Incident;
use crate::leases::Trial;
use crate::profile::Scenario;
use crate::unpublished::Publisher;
use crate::{OF_EMPTIED, OF_MEMBERS, OF_SCRIPTS, OF_SHARDS, USUAL, process_for};

/// How many seeds may be tried for each fault; `QUORATE_MUTATION_SEEDS` overrides it.
const SEEDS: u64 = 400;
/// How much of the failure's message the table shows.
const SEEN_CHARS: usize = 70;

/// The scenario that was staged for a fault. The search skips the seeds of others, which hardly ever find it.
fn scenario_for(mutant: Mutant) -> Option<Scenario> {
    match mutant.name() {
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

/// Where the search begins. For faults that few seeds find, this is the seed that found them last; any other only takes longer.
fn first_seed_for(mutant: Mutant) -> u64 {
    match mutant.name() {
        "vote-not-waited-for" => 152,
        "lease-outlives-leader" => 122,
        "lease-counted-from-answer" => 119,
        "reads-pass-later-locks" => 93,
        "lease-forgotten-at-restart" => 91,
        "found-vote-leads" | "acknowledged-before-write" => 76,
        "lease-kept-over-restart" => 73,
        "id-used-again" => 71,
        "lease-without-margin" => 64,
        "transferred-before-messages" => 23,
        "silent-home-taken-for-abort" => 18,
        "lease-kept-after-slots-left" => 12,
        "new-replica-takes-any-term" => 11,
        "records-follow-keys" => 10,
        "script-time-unseen" | "abandoned-transactions-go-on" | "follower-reads-unasked" => 8,
        "one-replica-differs" => 6,
        "stamped-value-lost" => 5,
        "term-without-entry" => 4,
        "versions-dont-rise" | "slot-served-by-two" => 3,
        "vote-forgotten-on-removal" | "stale-ring" | "sick-without-comparison" => 2,
        "feed-splits-transaction"
        | "repair-without-peers"
        | "empty-node-trusts-any-peer"
        | "silence-taken-for-empty"
        | "sick-nodes-lead"
        | "sick-nodes-hold-leases"
        | "sick-nodes-stay-ready" => 1,
        _ => 0,
    }
}

/// The first seed that fails, and the beginning of its message.
fn hunt(mutant: Mutant, seeds: u64) -> Option<(u64, String)> {
    let runs = match mutant.hunt() {
        _ if matches!(mutant, Mutant::RequestsUnnumbered | Mutant::UnknownToldAsRefused) => {
            &crate::OF_UNANSWERED
        }
        _ if matches!(mutant, Mutant::HeartbeatsWithoutQuorum | Mutant::GraceOnlyOnce) => {
            &crate::OF_INCIDENTS
        }
        Hunt::Busy => &crate::OF_BUSY_KEYS,
        Hunt::Sick => &crate::OF_SICKNESS,
        Hunt::Steps => &crate::OF_STEPS,
        Hunt::Closes => &crate::OF_CLOSES,
        Hunt::Deliveries => &crate::OF_REPUBLISHED,
        Hunt::Swarm => &crate::SWARM,
        Hunt::Skewed => &crate::OF_SKEW,
        Hunt::Abandoned => &crate::OF_ABANDONED,
        _ if mutant == Mutant::OpenNodesNeverDoubt => &crate::OF_FIRST_PASSWORD,
        Hunt::Members => &OF_MEMBERS,
        Hunt::Emptied => &OF_EMPTIED,
        Hunt::Growing => &crate::OF_GROWTH,
        Hunt::Orchestrated => &crate::OF_ORCHESTRATORS,
        Hunt::Neighbours => &crate::OF_NEIGHBOURS,
        Hunt::Moves => &OF_SHARDS,
        Hunt::Homes => &OF_SCRIPTS,
        Hunt::Pipelines => &crate::OF_PIPELINES,
        Hunt::Blocked => &crate::OF_BLOCKED,
        Hunt::Loans => &crate::OF_REDELIVERY,
        Hunt::Timed => &crate::OF_EXPIRING,
        Hunt::Feeds => &crate::OF_FEEDS,
        Hunt::Leases if mutant == Mutant::ReadsSeeUndecided => &crate::OF_UNDECIDED,
        Hunt::Leases => &crate::OF_LEASES,
        Hunt::Messages if scenario_for(mutant).is_some() => &crate::OF_UNPUBLISHED,
        Hunt::Messages => &crate::OF_MESSAGES,
        _ => &USUAL,
    };
    let first = first_seed_for(mutant);
    let drawn = |seed| (runs.draw)(seed, &mut SmallRng::seed_from_u64(seed)).scenario;
    let is_staged = |seed: &u64| scenario_for(mutant).is_none_or(|staged| drawn(*seed) == staged);
    (first..first + seeds).filter(is_staged).find_map(|seed| {
        let output = process_for(runs, seed)
            .env("QUORATE_MUTANT", mutant.name())
            .env("RUST_BACKTRACE", "0")
            .output()
            .expect("this test can be run");
        let said = String::from_utf8_lossy(&output.stdout);
        let (_, why) = said.lines().find_map(|line| line.split_once(" panics: "))?;
        Some((seed, why.chars().take(SEEN_CHARS).collect()))
    })
}

/// Each of these faults has a scenario of its own, so they are found at once.
#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_the_faults_of_nodes_that_lose_their_disks() {
    for (mutant, seed) in [
        (Mutant::EmptiedNodeTakesAnyTerm, 0),
        (Mutant::TermWithoutEntry, 4),
        (Mutant::NewReplicaTakesAnyTerm, 11),
    ] {
        let found = hunt(mutant, OF_EMPTIED.seeds);
        println!("{}: {found:?}", mutant.name());
        assert_eq!(found.map(|(seed, _)| seed), Some(seed), "{}", mutant.name());
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_every_planted_fault_of_whole_nodes() {
    let seeds = crate::number_from("QUORATE_MUTATION_SEEDS").unwrap_or(SEEDS);
    // The other tests of this file hunt the rest.
    let of_nodes = Mutant::ALL.iter().filter(|mutant| {
        matches!(
            mutant.hunt(),
            Hunt::Nodes
                | Hunt::Members
                | Hunt::Both
                | Hunt::Moves
                | Hunt::Homes
                | Hunt::Leases
                | Hunt::Growing
                | Hunt::Orchestrated
                | Hunt::Swarm
                | Hunt::Busy
                | Hunt::Abandoned
                | Hunt::Skewed
        )
    });
    let mut missed = Vec::new();
    println!("| mutant | breaks | seed | what was seen | what it does |\n|---|---|---|---|---|");
    for &mutant in of_nodes {
        let (name, promise, what) = (mutant.name(), mutant.promise(), mutant.what());
        match hunt(mutant, seeds) {
            Some((seed, seen)) => println!("| `{name}` | {promise} | {seed} | {seen} | {what} |"),
            None => missed.push(name),
        }
    }
    assert!(missed.is_empty(), "not found within {seeds} seeds: {missed:?}");
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_nodes_in_the_wrong_cluster() {
    for (mutant, failure) in [
        (Mutant::EmptyNodeTrustsAnyPeer, "a node is in a foreign cluster"),
        (Mutant::AnyClaimFollowed, "a node is in a foreign cluster"),
        (Mutant::SilenceTakenForEmpty, "a node is in a second cluster"),
        (Mutant::FirstNodeListensBriefly, "a node is in a second cluster"),
        (Mutant::CopyLinked, "a copy of a node"),
        // The copy lacks acknowledged entries, which openraft may notice before the checker does.
        (Mutant::CopyAnnounced, ""),
    ] {
        let found = hunt(mutant, 1);
        println!("{}: {found:?}", mutant.name());
        assert!(
            found.is_some_and(|(_, seen)| seen.starts_with(failure)),
            "{}",
            mutant.name()
        );
    }
}

/// Most seeds find each of them, and a search ends at the first.
#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_the_faults_of_pipelines() {
    for (mutant, failure) in [
        (Mutant::PipelinesUnordered, "not strictly serializable"),
        (Mutant::PipelineReadsUnchecked, "not strictly serializable"),
        (Mutant::WritesFollowFailure, "not strictly serializable"),
        (Mutant::NilUnasked, "XREAD has found nothing"),
        (Mutant::RefusedWatchForgotten, "EXEC has run"),
    ] {
        let found = hunt(mutant, 8);
        println!("{}: {found:?}", mutant.name());
        let is_by_checker = |(_, seen): &(u64, String)| seen.starts_with(failure);
        assert!(
            found.as_ref().is_some_and(is_by_checker),
            "{}: {found:?}",
            mutant.name()
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_the_faults_of_resumable_connections() {
    for (mutant, failure) in [
        (Mutant::FirstStepWrites, "not exactly once: a late copy"),
        (Mutant::UnansweredWritesIgnored, "not exactly once: a late copy"),
        (Mutant::StepsUnnumbered, "not exactly once"),
        (Mutant::LostWatchForgotten, "EXEC has run"),
        (Mutant::BlockingCopyWaits, "not exactly once: a pop"),
    ] {
        let found = hunt(mutant, 2);
        println!("{}: {found:?}", mutant.name());
        assert!(
            found.is_some_and(|(_, seen)| seen.starts_with(failure)),
            "{}",
            mutant.name()
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_a_feed_that_splits_a_transaction() {
    let found = hunt(Mutant::FeedSplitsTransaction, 4);
    let is_by_consumer = |(_, seen): &(u64, String)| seen.starts_with("the feed has a wrong entry");
    assert!(found.as_ref().is_some_and(is_by_consumer), "{found:?}");
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_a_script_whose_time_goes_back() {
    let found = hunt(Mutant::ScriptTimeUnseen, 4);
    let is_by_time = |(_, seen): &(u64, String)| seen.starts_with("a script's time");
    assert!(found.as_ref().is_some_and(is_by_time), "{found:?}");
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_messages_that_are_late_or_lost() {
    for (mutant, failure) in [
        (Mutant::AnswersOvertakeMessages, "a message is out of order"),
        (Mutant::UnlockedBeforeMessages, "a message is out of order"),
        (Mutant::SubscriptionUnannounced, "a message is lost"),
        (Mutant::ForgottenCommitsDelivered, "a message comes twice"),
    ] {
        let found = hunt(mutant, 12);
        println!("{}: {found:?}", mutant.name());
        assert!(
            found.is_some_and(|(_, seen)| seen.starts_with(failure)),
            "{}",
            mutant.name()
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_messages_that_are_lost_with_their_leader() {
    for mutant in [
        Mutant::FailedLeaderTrusted,
        Mutant::RecordedBeforeMessages,
        Mutant::TransferredBeforeMessages,
    ] {
        let found = hunt(mutant, 120);
        println!("{}: {found:?}", mutant.name());
        let is_lost = |(_, seen): (u64, String)| seen.starts_with("a message is lost with its leader");
        assert!(found.is_some_and(is_lost), "{}", mutant.name());
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_lost_and_doubled_jobs() {
    for (mutant, failure) in [
        (Mutant::LoansNeverReclaimed, "a popped job is lost"),
        (Mutant::LoansNeverConfirmed, "a popped element comes twice"),
    ] {
        let found = hunt(mutant, 8);
        println!("{}: {found:?}", mutant.name());
        assert!(
            found.is_some_and(|(_, seen)| seen.starts_with(failure)),
            "{}",
            mutant.name()
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_writes_that_overtake_blocked_clients() {
    for &mutant in Mutant::ALL.iter().filter(|mutant| mutant.hunt() == Hunt::Blocked) {
        let found = hunt(mutant, 2);
        println!("{}: {found:?}", mutant.name());
        let is_overtaken = |(_, seen): (u64, String)| seen.starts_with("a blocked client is overtaken");
        assert!(found.is_some_and(is_overtaken), "{}", mutant.name());
    }
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_a_leader_that_ignores_the_time_of_a_commit() {
    let found = hunt(Mutant::CommitTimeIgnored, 1);
    println!("{found:?}");
    assert!(found.is_some_and(|(_, seen)| seen.contains("ABORTED")));
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_a_coordinator_that_ignores_a_reservation() {
    let found = hunt(Mutant::CoordinatorsUnreserved, 1);
    println!("{found:?}");
    assert!(found.is_some_and(|(_, seen)| seen.starts_with("a script is not committed beside writes")));
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_sick_nodes_that_are_treated_wrongly() {
    for (mutant, failure) in [
        // One end of the cut link steps aside instead.
        (Mutant::NoDetours, "a false alarm"),
        (Mutant::SickNodesLead, "bad service"),
        (Mutant::SickNodesHoldLeases, "bad service"),
        (Mutant::SickNodesStayReady, "a sick node is ready"),
        (Mutant::SickWithoutComparison, "a false alarm"),
    ] {
        let found = hunt(mutant, 1);
        println!("{}: {found:?}", mutant.name());
        assert!(
            found.is_some_and(|(_, seen)| seen.starts_with(failure)),
            "{}",
            mutant.name()
        );
    }
}
