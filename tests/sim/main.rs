//! Simulates whole clusters, each in one thread: three real nodes (gateway, drivers, openraft, journal) on a
//! simulated network, disk and clock, under crashes, partitions, clock jumps and failing or full disks. Tokio's clock
//! is paused, so a simulated minute takes about a second. A second test has up to five nodes, which join, leave and are lost. In
//! a third one, slots move between shards, in a fourth, nodes are upgraded while they come and go, and in a fifth, scripts of all
//! nodes use the same keys. Further ones have pipelines, messages, a change feed, and writes without an answer.
//!
//! The seed alone determines a run, so every failure can be replayed. For that, each run has a process of its own: tokio numbers tasks
//! across all threads, and drops those of a crashed node in an order that depends on their numbers.
//!
//! ```text
//! QUORATE_SIM_SEEDS=2000 bash tests/extended sim in_swarm_runs     more runs; QUORATE_SIM_FIRST: the first seed,
//!                                                                  QUORATE_SIM_THREADS: how many run in parallel
//! QUORATE_SIM_SEED=17 bash tests/extended sim in_swarm_runs        one run; prints its last events if it fails, and all
//!                                                                  events with QUORATE_SIM_TELL=1 and --nocapture
//! bash tests/extended sim hunt --nocapture                         checks that the simulation finds planted faults
//! ```
//!
//! `tests/txn_sim` simulates transactions without Raft, disks and sockets, a thousand times faster.
#![expect(clippy::panic, reason = "a test fails by panicking")]
#![allow(unexpected_cfgs, reason = "tokio declares `tokio_unstable`")]

mod abandoned;
mod amnesia;
mod availability;
mod away;
mod backups;
mod blocked;
mod busy;
mod calls;
mod client;
mod closing;
mod connections;
mod crowding;
mod disk;
mod emptied;
mod expiring;
mod feeds;
mod filling;
mod first_password;
mod growing;
mod history;
mod hosts;
#[cfg(any(feature = "mutants", debug_assertions))]
mod hunt;
mod late;
mod leases;
mod lists;
mod locks;
mod members;
mod messages;
mod moving;
mod neighbours;
mod net;
mod observers;
mod once;
mod orchestrator;
mod pauses;
mod pipelines;
mod process;
mod profile;
mod redelivery;
mod resuming;
mod rounds;
mod shape;
mod sharding;
mod sick;
mod skewed;
mod spreading;
mod strays;
mod swarm;
mod tokens;
mod trusting;
mod unanswered;
mod unpublished;
mod upgrading;
mod usurp;
mod verify;
mod visits;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::Command;

use profile::Profile;
use quorate::base::bounds::ReachedBy;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use test_support::bounds;
use world::World;

/// The product's allocator. The simulation makes many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The runs of one test.
struct Runs {
    test: &'static str,
    /// How many there are unless `QUORATE_SIM_SEEDS` says otherwise.
    seeds: u64,
    /// Chooses the profile for a seed.
    draw: fn(u64, &mut SmallRng) -> Profile,
}

/// Includes seed 8, which found reads that were confirmed by late answers (`late.rs`).
const USUAL: Runs = Runs {
    test: "clusters_stay_consistent_under_random_faults",
    seeds: 16,
    draw: |_, rng| Profile::draw(rng),
};
/// Runs whose seeds draw their whole shape.
const SWARM: Runs = Runs {
    test: "clusters_stay_consistent_in_swarm_runs",
    seeds: 12,
    draw: Profile::draw_swarm,
};
/// Runs in which the cluster's members change. These seeds have each scenario.
const OF_MEMBERS: Runs = Runs {
    test: "clusters_stay_consistent_while_their_members_change",
    seeds: 8,
    draw: Profile::draw_members,
};
/// Runs in which a node loses its disk. These seeds have each scenario.
const OF_EMPTIED: Runs = Runs {
    test: "clusters_stay_consistent_when_a_node_loses_its_disk",
    seeds: 5,
    draw: Profile::draw_emptied,
};
/// Runs in which a cluster grows, repairs damaged files, or loses its first coordinator.
const OF_GROWTH: Runs = Runs {
    test: "clusters_stay_consistent_while_they_grow_and_heal",
    seeds: 3,
    draw: Profile::draw_growing,
};
const OF_ORCHESTRATORS: Runs = Runs {
    test: "an_orchestrator_that_trusts_the_probes_loses_nothing",
    seeds: 3,
    draw: Profile::draw_orchestrated,
};
/// These seeds have one and three founders, with and without a token.
const OF_NEIGHBOURS: Runs = Runs {
    test: "a_node_serves_only_its_own_cluster",
    seeds: 4,
    draw: Profile::draw_neighbours,
};
/// Runs in which the number of shards changes.
const OF_SHARDS: Runs = Runs {
    test: "clusters_stay_consistent_while_slots_move",
    seeds: 4,
    draw: Profile::draw_shards,
};
const OF_SHARDING: Runs = Runs {
    test: "shards_split_and_merge_by_themselves_while_clients_see_no_error",
    seeds: 1,
    draw: Profile::draw_sharding,
};
/// Runs in which releases change as well as members.
const OF_RELEASES: Runs = Runs {
    test: "clusters_stay_consistent_while_they_are_upgraded",
    seeds: 3,
    draw: Profile::draw_releases,
};
/// Runs in which scripts of all nodes use the same keys.
const OF_SCRIPTS: Runs = Runs {
    test: "clusters_stay_consistent_while_scripts_run_at_their_homes",
    seeds: 8,
    draw: Profile::draw_scripts,
};
/// Runs in which clients send only pipelines.
const OF_PIPELINES: Runs = Runs {
    test: "pipelines_keep_their_order",
    seeds: 4,
    draw: Profile::draw_pipelines,
};
/// Runs in which scripts publish messages.
const OF_MESSAGES: Runs = Runs {
    test: "messages_follow_commits",
    seeds: 3,
    draw: Profile::draw_messages,
};
/// Runs in which a leader crashes before it has published. These seeds have each kind.
const OF_UNPUBLISHED: Runs = Runs {
    test: "no_message_is_silently_lost_with_its_leader",
    seeds: 3,
    draw: Profile::draw_unpublished,
};
const OF_REPUBLISHED: Runs = Runs {
    test: "no_message_comes_twice_after_its_commit_was_forgotten",
    seeds: 1,
    draw: Profile::draw_republished,
};
/// Runs in which writes try to take the elements of blocked clients.
const OF_BLOCKED: Runs = Runs {
    test: "no_write_takes_the_element_of_a_blocked_client",
    seeds: 2,
    draw: Profile::draw_blocked,
};
const OF_REDELIVERY: Runs = Runs {
    test: "no_job_dies_with_its_gateway",
    seeds: 2,
    draw: Profile::draw_redelivery,
};
/// Runs in which scripts read keys that keep expiring.
const OF_EXPIRING: Runs = Runs {
    test: "scripts_are_committed_while_their_keys_keep_expiring",
    seeds: 2,
    draw: Profile::draw_expiring,
};
/// Runs in which writes are executed without an answer.
const OF_UNANSWERED: Runs = Runs {
    test: "writes_without_an_answer_count_once",
    seeds: 1,
    draw: Profile::draw_unanswered,
};
/// Runs in which all nodes read under leases. These seeds have each kind.
const OF_LEASES: Runs = Runs {
    test: "reads_under_leases_are_never_stale",
    seeds: 8,
    draw: Profile::draw_leases,
};
const OF_UNDECIDED: Runs = Runs {
    test: "reads_under_leases_see_only_committed_transactions",
    seeds: 2,
    draw: Profile::draw_leases_beside_transactions,
};
const OF_CONNECTIONS: Runs = Runs {
    test: "clusters_stay_consistent_while_single_connections_fail",
    seeds: 1,
    draw: Profile::draw_connections,
};
const OF_INCIDENTS: Runs = Runs {
    test: "single_faults_cost_little_time_and_few_elections",
    seeds: 6,
    draw: Profile::draw_incidents,
};
const OF_FIRST_PASSWORD: Runs = Runs {
    test: "a_first_password_holds_on_nodes_that_miss_it",
    seeds: 2,
    draw: Profile::draw_first_password,
};
const OF_PAUSES: Runs = Runs {
    test: "clusters_stay_consistent_while_nodes_are_paused",
    seeds: 1,
    draw: Profile::draw_pauses,
};
/// Runs in which a consumer follows a change feed.
const OF_FEEDS: Runs = Runs {
    test: "a_backup_and_a_feed_give_the_state_of_the_cluster",
    seeds: 2,
    draw: Profile::draw_feeds,
};
const OF_BUSY_KEYS: Runs = Runs {
    test: "busy_keys_stay_readable",
    seeds: 2,
    draw: Profile::draw_busy,
};
const OF_SKEW: Runs = Runs {
    test: "no_gateway_shortens_a_ttl",
    seeds: 4,
    draw: Profile::draw_skewed,
};
const OF_ABANDONED: Runs = Runs {
    test: "abandoned_writes_overtake_no_later_ones",
    seeds: 10,
    draw: Profile::draw_abandoned,
};
/// Runs in which partial faults stay. Ten seeds have each kind.
const OF_SICKNESS: Runs = Runs {
    test: "a_sick_node_costs_no_more_than_a_dead_one",
    seeds: 7,
    draw: Profile::draw_sick,
};
/// Runs in which a link goes through a third node. These seeds have each scenario.
const OF_DETOURS: Runs = Runs {
    test: "clusters_stay_consistent_while_links_take_detours",
    seeds: 3,
    draw: Profile::draw_detours,
};
const OF_STEPS: Runs = Runs {
    test: "resumable_connections_run_each_write_once",
    seeds: 2,
    draw: Profile::draw_resuming,
};
const OF_CLOSES: Runs = Runs {
    test: "no_copy_of_a_step_runs_after_its_session_has_ended",
    seeds: 2,
    draw: Profile::draw_closing,
};
/// One run for each feature.
const OF_ROUNDS: Runs = Runs {
    test: "no_feature_multiplies_the_rounds_of_a_request",
    seeds: rounds::FEATURES.len() as u64,
    draw: Profile::draw_rounds,
};
/// How many of its last events a failing run prints.
const STORY_LINES: usize = 300;
/// Begins the line in which a run reports its [`Stats`].
const COUNTS: &str = "counts: ";

/// How often each kind of event occurred.
type Stats = BTreeMap<String, u64>;

fn number_from(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("a number"))
}

/// Runs one seed in this process.
fn run_here(runs: &Runs, seed: u64) {
    trace();
    #[cfg(any(feature = "mutants", debug_assertions))]
    if let Ok(name) = std::env::var("QUORATE_MUTANT") {
        quorate::base::mutant::activate(&name).expect("a mutant's name");
    }
    // A panic inside a node can abort the process while tokio's runtime shuts down, so the hook prints the seed at once.
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let text = info.payload().downcast_ref::<String>().map_or("", String::as_str);
        let text = info.payload().downcast_ref::<&str>().copied().unwrap_or(text);
        println!("seed {seed} panics: {}", text.lines().next().unwrap_or_default());
        usual(info);
    }));
    let tiny = (runs.draw)(seed, &mut SmallRng::seed_from_u64(seed)).tiny_bounds(seed);
    if !tiny.is_empty() {
        println!("QUORATE_SIM_BOUNDS=\"{}\"", bounds::describe(&tiny));
    }
    let ((world, outcome), reached) = bounds::with(&tiny, || {
        let mut world = World::new(seed, runs.draw);
        let outcome = catch_unwind(AssertUnwindSafe(|| world.run()));
        (world, outcome)
    });
    for bound in reached {
        world.history.count(bound);
    }
    let story = world.history.story.borrow();
    let told = match outcome {
        _ if std::env::var_os("QUORATE_SIM_TELL").is_some() => story.len(),
        Ok(()) => 0,
        Err(_) => STORY_LINES.min(story.len()),
    };
    println!("{}", story[story.len() - told..].join("\n"));
    outcome.unwrap_or_else(|why| resume_unwind(why));
    println!("{COUNTS}{}", serde_json::json!(*world.history.stats.borrow()));
}

/// The command that runs one seed in a process of its own.
fn process_for(runs: &Runs, seed: u64) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this test"));
    command.args([runs.test, "--exact", "--include-ignored", "--nocapture"]);
    command.env("QUORATE_SIM_SEED", seed.to_string());
    command
}

fn run_apart(runs: &Runs, seed: u64) -> Stats {
    let output = process_for(runs, seed).output().expect("this test can be run");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{said}{}\nseed {seed} fails; to replay it:\n    QUORATE_SIM_SEED={seed} bash tests/extended sim {} --nocapture",
        String::from_utf8_lossy(&output.stderr),
        runs.test
    );
    let counts = said.lines().find_map(|line| line.strip_prefix(COUNTS));
    serde_json::from_str(counts.expect("a run reports its counts")).expect("counts are JSON")
}

fn trace() {
    if std::env::var_os("QUORATE_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_env("QUORATE_LOG");
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .try_init()
            // Another test of this process was faster.
            .unwrap_or_default();
    }
}

/// Runs one seed, if the environment names it, or all. Returns how often each kind of event occurred, and the number of seeds.
fn run_all(runs: &Runs) -> Option<(Stats, u64)> {
    if let Some(seed) = number_from("QUORATE_SIM_SEED") {
        run_here(runs, seed);
        return None;
    }
    let first = number_from("QUORATE_SIM_FIRST").unwrap_or(0);
    let seeds = number_from("QUORATE_SIM_SEEDS").unwrap_or(runs.seeds);
    let threads = number_from("QUORATE_SIM_THREADS").unwrap_or(1);
    let seen: Vec<Stats> = std::thread::scope(|scope| {
        let part = |thread| {
            move || {
                let own = (first + thread..first + seeds).step_by(usize::try_from(threads).expect("few"));
                own.map(|seed| run_apart(runs, seed)).collect::<Vec<Stats>>()
            }
        };
        let running: Vec<_> = (0..threads).map(|thread| scope.spawn(part(thread))).collect();
        running
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_else(|why| resume_unwind(why)))
            .collect()
    });
    let mut all = Stats::new();
    for (what, n) in seen.into_iter().flatten() {
        *all.entry(what).or_default() += n;
    }
    println!("{seeds} runs: {all:?}");
    Some((all, seeds))
}

/// Whether a series of so many seeds has all the default ones.
fn is_whole(runs: &Runs, seeds: u64) -> bool {
    number_from("QUORATE_SIM_FIRST").unwrap_or(0) == 0 && seeds >= runs.seeds
}

/// Checks that the swarm reaches each bound that is declared for it (P26). Any change of the server changes all runs, so the default seeds
/// may miss a bound by chance. Then the series goes on until it has reached that one too.
fn check_bounds(mut seen: Stats, seeds: u64) {
    const FURTHER_SEEDS: u64 = 48;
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
        seen.extend(run_apart(&SWARM, seed));
    }
}

/// Checks that rare events have occurred. A short run need not contain them, but the default seeds do.
fn check_rare(runs: &Runs, (seen, seeds): (&Stats, u64), rare: &[&str]) {
    let is_whole = is_whole(runs, seeds);
    for &what in rare {
        let count = seen.get(what).copied().unwrap_or(0);
        assert!(count > 0 || !is_whole, "{seeds} runs contain no {what}");
    }
}

/// Without the flag, turmoil neither seeds tokio nor notices the panic of a task.
#[test]
fn the_simulation_is_built_with_the_flag_that_it_needs() {
    if !cfg!(tokio_unstable) {
        test_support::skip::skip(
            "your rustflags replace those of .cargo/config.toml: add `--cfg tokio_unstable`",
        );
    }
}

/// For `cargo test`, whose build is not optimised. The extended suite runs all kinds of runs, with more seeds.
#[test]
fn a_few_runs_with_random_faults_are_consistent() {
    let runs = [0, 1].map(|seed| run_apart(&USUAL, seed));
    assert!(runs.iter().any(|seen| seen.contains_key("crashes")));
}

#[test]
fn a_few_swarm_runs_are_consistent() {
    let runs = [0, 1].map(|seed| run_apart(&SWARM, seed));
    assert!(
        runs.iter()
            .any(|seen| seen.contains_key("reads of several lists"))
    );
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_in_swarm_runs() {
    if let Some((all, seeds)) = run_all(&SWARM) {
        let rare = [
            "runs without faults",
            "runs with faults",
            "reads of several lists",
            "watched transactions",
            "pipelines of transactions",
            "strict failures",
            "transactions read from a feed",
            "transactions at a replica",
            "keyspace events",
            "messages in order",
            "invalidations",
            "writes of short sessions sent again",
            "outcomes of short sessions",
        ];
        check_rare(&SWARM, (&all, seeds), &rare);
        if is_whole(&SWARM, seeds) {
            check_bounds(all, seeds);
        }
    }
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_their_members_change() {
    let Some((all, seeds)) = run_all(&OF_MEMBERS) else {
        return;
    };
    let rare = [
        "reads beside a node that was replaced",
        "reads at a learner",
        "reads beside a replica that has come back",
        "nodes joined",
        "nodes removed",
        "nodes lost for good",
        "txns committed",
    ];
    check_rare(&OF_MEMBERS, (&all, seeds), &rare);
}

#[test]
#[ignore = "extended suite"]
fn reads_under_leases_are_never_stale() {
    if let Some((all, seeds)) = run_all(&OF_LEASES) {
        check_rare(&OF_LEASES, (&all, seeds), &["reads beside leases"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn reads_under_leases_see_only_committed_transactions() {
    if let Some((all, seeds)) = run_all(&OF_UNDECIDED) {
        check_rare(
            &OF_UNDECIDED,
            (&all, seeds),
            &["reads beside leases", "rollbacks beside leases"],
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_single_connections_fail() {
    if let Some((all, seeds)) = run_all(&OF_CONNECTIONS) {
        check_rare(
            &OF_CONNECTIONS,
            (&all, seeds),
            &["one of several connections failed"],
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn single_faults_cost_little_time_and_few_elections() {
    if let Some((all, seeds)) = run_all(&OF_INCIDENTS) {
        check_rare(&OF_INCIDENTS, (&all, seeds), &["crashes", "cuts"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn a_sick_node_costs_no_more_than_a_dead_one() {
    if let Some((all, seeds)) = run_all(&OF_SICKNESS) {
        check_rare(
            &OF_SICKNESS,
            (&all, seeds),
            &["recoveries from lasting faults", "txns committed"],
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_links_take_detours() {
    if let Some((all, seeds)) = run_all(&OF_DETOURS) {
        let rare = [
            "detours",
            "crashes",
            "messages in order",
            "all blocked clients served",
        ];
        check_rare(&OF_DETOURS, (&all, seeds), &rare);
    }
}

#[test]
#[ignore = "extended suite"]
fn a_first_password_holds_on_nodes_that_miss_it() {
    run_all(&OF_FIRST_PASSWORD);
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_nodes_are_paused() {
    if let Some((all, seeds)) = run_all(&OF_PAUSES) {
        check_rare(&OF_PAUSES, (&all, seeds), &["tasks paused"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_when_a_node_loses_its_disk() {
    let Some((all, seeds)) = run_all(&OF_EMPTIED) else {
        return;
    };
    let rare = [
        "emptied nodes beside an old leader",
        "candidates elected by a forgotten vote",
        "reads beside a replica that has come back",
    ];
    check_rare(&OF_EMPTIED, (&all, seeds), &rare);
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_they_grow_and_heal() {
    let Some((all, seeds)) = run_all(&OF_GROWTH) else {
        return;
    };
    let rare = [
        "repaired journals",
        "repaired snapshots",
        "shards served without the first coordinator",
    ];
    check_rare(&OF_GROWTH, (&all, seeds), &rare);
}

#[test]
#[ignore = "extended suite"]
fn an_orchestrator_that_trusts_the_probes_loses_nothing() {
    if let Some((all, seeds)) = run_all(&OF_ORCHESTRATORS) {
        let rare = [
            "first nodes claimed",
            "disks replaced",
            "machines replaced",
            "nodes removed",
            "txns committed",
        ];
        check_rare(&OF_ORCHESTRATORS, (&all, seeds), &rare);
    }
}

#[test]
#[ignore = "extended suite"]
fn a_node_serves_only_its_own_cluster() {
    if let Some((all, seeds)) = run_all(&OF_NEIGHBOURS) {
        let rare = [
            "silent machines",
            "majorities without volumes",
            "second clusters",
            "strangers claimed",
            "copies refused",
            "seeds outlived",
        ];
        check_rare(&OF_NEIGHBOURS, (&all, seeds), &rare);
    }
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_they_are_upgraded() {
    let Some((all, seeds)) = run_all(&OF_RELEASES) else {
        return;
    };
    let rare = [
        "nodes that went back",
        "upgrades made final beside faults",
        "txns committed",
    ];
    check_rare(&OF_RELEASES, (&all, seeds), &rare);
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_slots_move() {
    let Some((all, seeds)) = run_all(&OF_SHARDS) else {
        return;
    };
    let rare = [
        "changes of shards",
        "moves of slots",
        "txns committed",
        "numbered commands sent again",
        "writes that waited for a dead backup",
    ];
    check_rare(&OF_SHARDS, (&all, seeds), &rare);
    pipelines::check_enough(&all, seeds);
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_while_scripts_run_at_their_homes() {
    let Some((all, seeds)) = run_all(&OF_SCRIPTS) else {
        return;
    };
    let rare = [
        "gateways whose scripts a home has committed",
        "scripts that have stored their time",
        "gateways whose scripts came back from a home",
        "gateways that have looked up what a home did",
        "numbered requests done",
    ];
    check_rare(&OF_SCRIPTS, (&all, seeds), &rare);
}

#[test]
#[ignore = "extended suite"]
fn a_backup_and_a_feed_give_the_state_of_the_cluster() {
    let Some((all, seeds)) = run_all(&OF_FEEDS) else {
        return;
    };
    let rare = [
        "backups with a position",
        "exports with a position",
        "transactions read from a feed",
        "transfers",
        "moves of slots",
        "crashes",
        "cuts",
    ];
    check_rare(&OF_FEEDS, (&all, seeds), &rare);
}

#[test]
#[ignore = "extended suite"]
fn writes_without_an_answer_count_once() {
    run_all(&OF_UNANSWERED);
}

#[test]
#[ignore = "extended suite"]
fn no_feature_multiplies_the_rounds_of_a_request() {
    run_all(&OF_ROUNDS);
}

#[test]
#[ignore = "extended suite"]
fn shards_split_and_merge_by_themselves_while_clients_see_no_error() {
    if let Some((all, seeds)) = run_all(&OF_SHARDING) {
        check_rare(&OF_SHARDING, (&all, seeds), &["splits and merges"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn busy_keys_stay_readable() {
    if let Some((all, seeds)) = run_all(&OF_BUSY_KEYS) {
        check_rare(&OF_BUSY_KEYS, (&all, seeds), &["busy keys read"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn no_gateway_shortens_a_ttl() {
    if let Some((all, seeds)) = run_all(&OF_SKEW) {
        check_rare(&OF_SKEW, (&all, seeds), &["TTLs checked"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn abandoned_writes_overtake_no_later_ones() {
    if let Some((all, seeds)) = run_all(&OF_ABANDONED) {
        check_rare(&OF_ABANDONED, (&all, seeds), &["writes given up"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn resumable_connections_run_each_write_once() {
    if let Some((all, seeds)) = run_all(&OF_STEPS) {
        let rare = [
            "steps cut",
            "steps failed",
            "watched steps committed",
            "elements popped in steps",
        ];
        check_rare(&OF_STEPS, (&all, seeds), &rare);
    }
}

#[test]
#[ignore = "extended suite"]
fn no_copy_of_a_step_runs_after_its_session_has_ended() {
    if let Some((all, seeds)) = run_all(&OF_CLOSES) {
        check_rare(
            &OF_CLOSES,
            (&all, seeds),
            &["steps held up", "sessions ended", "sessions that outlast a pause"],
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn messages_follow_commits() {
    let Some((all, seeds)) = run_all(&OF_MESSAGES) else {
        return;
    };
    check_rare(
        &OF_MESSAGES,
        (&all, seeds),
        &["messages in order", "new subscriptions"],
    );
}

#[test]
#[ignore = "extended suite"]
fn scripts_are_committed_while_their_keys_keep_expiring() {
    if let Some((all, seeds)) = run_all(&OF_EXPIRING) {
        check_rare(&OF_EXPIRING, (&all, seeds), &["all expiring keys counted"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn no_job_dies_with_its_gateway() {
    if let Some((all, seeds)) = run_all(&OF_REDELIVERY) {
        check_rare(&OF_REDELIVERY, (&all, seeds), &["all jobs delivered"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn no_write_takes_the_element_of_a_blocked_client() {
    if let Some((all, seeds)) = run_all(&OF_BLOCKED) {
        check_rare(&OF_BLOCKED, (&all, seeds), &["all blocked clients served"]);
    }
}

#[test]
#[ignore = "extended suite"]
fn no_message_comes_twice_after_its_commit_was_forgotten() {
    if let Some((all, seeds)) = run_all(&OF_REPUBLISHED) {
        check_rare(
            &OF_REPUBLISHED,
            (&all, seeds),
            &["messages before a coordinator's crash"],
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn no_message_is_silently_lost_with_its_leader() {
    if let Some((all, seeds)) = run_all(&OF_UNPUBLISHED) {
        check_rare(
            &OF_UNPUBLISHED,
            (&all, seeds),
            &["publishers crashed after the commit"],
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn pipelines_keep_their_order() {
    let Some((all, seeds)) = run_all(&OF_PIPELINES) else {
        return;
    };
    let rare = [
        "pipelines with a write after a failure",
        "pipelines without replies",
        "transactions whose WATCH was refused",
    ];
    check_rare(&OF_PIPELINES, (&all, seeds), &rare);
    pipelines::check_enough(&all, seeds * 5);
}

#[test]
#[ignore = "extended suite"]
fn clusters_stay_consistent_under_random_faults() {
    let Some((all, seeds)) = run_all(&USUAL) else {
        return;
    };
    // No earlier seed has this scenario.
    assert!(run_apart(&USUAL, 29).contains_key("writes around a forgotten vote"));
    let rare = [
        "reads around late answers",
        "snapshot faults",
        "snapshots cut while one is sent",
        "writes under a lock",
        "writes refused because the lock was lost",
    ];
    check_rare(&USUAL, (&all, seeds), &rare);
    pipelines::check_enough(&all, seeds / 4);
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
            all.get(what).copied().unwrap_or(0) > seeds / 4,
            "{seeds} runs contain too few {what}"
        );
    }
}

#[test]
#[ignore = "extended suite"]
fn the_same_seed_replays_the_same_run() {
    let story = |seed: u64| {
        let output = process_for(&USUAL, seed)
            .env("QUORATE_SIM_TELL", "1")
            .output()
            .expect("this test can be run");
        assert!(output.status.success(), "seed {seed} fails");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        let lines = said.lines().filter(|line| !line.contains("finished in"));
        lines.map(str::to_owned).collect::<Vec<String>>()
    };
    for seed in 0..2 {
        let [one, other] = [story(seed), story(seed)];
        assert!(one.len() > 8, "seed {seed} logs no events: {one:?}");
        if let Some(at) = (0..one.len().max(other.len())).find(|&at| one.get(at) != other.get(at)) {
            panic!(
                "seed {seed} differs at line {at}:\n{:?}\n{:?}",
                one.get(at),
                other.get(at)
            );
        }
    }
}
