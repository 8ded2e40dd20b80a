//! Fault injection under load: three server processes are killed, paused, cut off from each other and given wrong clocks. Consistency
//! checkers then judge everything that the clients saw. With the fault `members`, nodes also join, leave and get lost for good. With
//! `shards`, slots move, because the number of shards changes.
//!
//! `cargo test --release --features mutants --test nemesis` runs it for half a minute. To run it longer, or with certain faults only:
//!
//! ```text
//! cargo test --release --features mutants --test nemesis -- --duration 30m --faults kill,pause,partition,clock --seed 7
//! cargo test --release --features mutants --test nemesis -- --duration 30m --faults kill,pause,partition,clock,members
//! cargo test --release --features mutants --test nemesis -- --duration 30m --faults kill,pause,partition,clock,shards
//! cargo test --release --features mutants --test nemesis -- --duration 30m --faults kill,pause,partition,clock,shards --feed
//! ```
//!
//! Partitions need root, `unshare`, `ip` and `setpriv`. Without them, the other faults run on the loopback interface.
//! `NEMESIS_LOG=debug` sets the nodes' log level. After a violation, the histories and the nodes' logs are below target/tmp.
//! The seed determines the faults and the clients' requests, but not their timing.
//!
//! A run consists of epochs, each with keys of its own. An epoch injects each kind of fault once, in random order. After each fault the
//! load is held back until everything pending is resolved, which may take [`RESOLVE`]. At the end of the epoch all keys are read once
//! more, and the histories are checked.
//!
//! `--faults members` also has nodes join, leave and get lost (`changes.rs`). Such a change goes on while other faults hit, and must be
//! over soon after the last one of the epoch.
//!
//! `--faults shards` changes the number of shards in the same way (`shards.rs`).
//!
//! `--faults cut,delay,loss,hang,throttle,crashloop` make one link or node sick instead of dead (`sick.rs`).
//!
//! `--feed` adds a change feed and its consumer to each epoch (`feed.rs`).
//!
//! Not covered: disks that fail or lose writes (`power_loss.rs`), nodes that send false data, clusters of more than five nodes.

mod bank;
mod changes;
mod counters;
mod epoch;
mod expiry;
mod faults;
mod feed;
mod judge;
mod lists;
mod network;
mod options;
mod probes;
mod registers;
mod report;
mod shards;
mod sick;
mod unknowns;
mod world;

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::SeedableRng;
use rand::rngs::StdRng;

use self::faults::Cluster;
use self::network::Network;
use self::options::{Kind, Options};
use self::report::Report;
use test_support::nodes::{Launch, NODES, Nodes};
use test_support::wait::now;

/// How long after a quorum is back anything may stay unresolved: a transaction, a lock, an unknown outcome, a client's request.
pub const RESOLVE: Duration = Duration::from_secs(5);

/// Parses the arguments, moves into network namespaces if partitions are wanted, and runs the epochs.
fn main() -> ExitCode {
    let mut options = match Options::parse(std::env::args().skip(1), some_seed()) {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("nemesis: test");
            return ExitCode::SUCCESS;
        }
        Err(why) => {
            eprintln!("nemesis: {why}\n{}", options::USAGE);
            return ExitCode::from(2);
        }
    };
    if options.kinds.iter().any(|kind| kind.needs_network()) && !network::is_inside() {
        match network::hindrance() {
            None => {
                eprintln!("nemesis: {}", network::move_inside());
                return ExitCode::FAILURE;
            }
            Some(why) if options.kinds_named => {
                eprintln!("nemesis: partitions need root and network namespaces: {why}");
                return ExitCode::FAILURE;
            }
            Some(why) => {
                println!("no partitions: they need root and network namespaces ({why})");
                options.kinds.retain(|kind| *kind != Kind::Partition);
            }
        }
    }
    run(&options)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the default seed; it is printed, so that a run can be repeated"
)]
fn some_seed() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs() % 1_000_000
}

fn run(options: &Options) -> ExitCode {
    let kinds: Vec<&str> = options.kinds.iter().map(|kind| kind.name()).collect();
    println!(
        "seed {}, {:?} of {}",
        options.seed,
        options.duration,
        kinds.join(", ")
    );
    let network = options
        .kinds
        .iter()
        .any(|kind| kind.needs_network())
        .then(Network::build);
    let mut cluster = start(network, options);
    let (begun, mut report) = (now(), Report::default());
    let (mut number, mut over) = (0, false);
    while !over {
        number += 1;
        let left = options.duration.saturating_sub(begun.elapsed());
        let mut findings = epoch::run(&mut cluster, options, number, left, &mut report);
        over = begun.elapsed() >= options.duration;
        if over && findings.is_empty() {
            findings = epoch::look_back(&cluster, options.seed, number);
        }
        if !findings.is_empty() {
            println!("{report}");
            println!("FAILED in epoch {number}, seed {}:", options.seed);
            for finding in findings {
                println!("- {finding}");
            }
            keep_logs(&cluster.nodes);
            return ExitCode::FAILURE;
        }
    }
    println!("{report}");
    println!(
        "  reads under leases between faults, by node: {:?}",
        report.lease_reads
    );
    if report.lease_reads.values().filter(|&&reads| reads > 0).count() < NODES.len() {
        println!("FAILED: too few nodes have read under leases, so those are not tested");
        return ExitCode::FAILURE;
    }
    let rate = report.rate();
    if rate <= options.min_rate {
        println!(
            "FAILED: {rate:.0} transactions a second between faults, and it takes more than {:.0}",
            options.min_rate
        );
        return ExitCode::FAILURE;
    }
    println!("nemesis: ok");
    ExitCode::SUCCESS
}

/// The start of a command that ends when this process ends, for whatever reason. Empty where there is no `setpriv`.
fn dies_with_this_process() -> Vec<String> {
    let words = ["setpriv", "--pdeathsig", "KILL"];
    let tried = Command::new(words[0]).args(&words[1..]).arg("true").output();
    match tried {
        Ok(output) if output.status.success() => words.map(String::from).to_vec(),
        _ => Vec::new(),
    }
}

fn keep_logs(nodes: &Nodes) {
    for node in 1..nodes.next_id() {
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("nemesis-node-{node}.log"));
        match fs::write(&file, nodes.said(node)) {
            Ok(()) => println!("- the log of node {node} is {}", file.display()),
            Err(e) => println!("- the log of node {node} cannot be written: {e}"),
        }
    }
}

/// Sets how a node is launched: with a clock and a disk that faults can change, and in its own part of the network.
fn equip(nodes: &mut Nodes, network: Option<&Network>, node: u64) {
    faults::set_clock(nodes, node, 0);
    let file = faults::clock_file(nodes, node).display().to_string();
    let mut inside = dies_with_this_process();
    inside.extend(network.iter().flat_map(|network| network.inside(node)));
    let launch = Launch {
        inside,
        args: vec!["--clock-offset-file".into(), file],
        env: std::env::var("NEMESIS_LOG")
            .into_iter()
            .map(|log| ("QUORATE_LOG".into(), log))
            .chain([("QUORATE_PROTECTED_MODE".into(), "false".into())])
            .collect(),
    };
    nodes.launches.insert(node, launch);
    nodes.prepare_hang(node);
}

/// Starts a cluster and waits until it is ready. Gateways give up early, so that clients see unknown outcomes during faults.
fn start(network: Option<Network>, options: &Options) -> Cluster {
    let replaces = options.kinds.contains(&Kind::Members);
    test_support::elections::allow_elections();
    let mut nodes = Nodes::prepare(|text| {
        let text = text
            .replace("# request_ms = 10000", "request_ms = 3000")
            // All nodes have several threads, and node 2 has enough to use two coordinators.
            .replace("\nthreads = 1\n", "\nthreads = 9\n")
            .replace("\ncoordinators = 3\n", "\ncoordinators = 6\n")
            .replace("# txn_ms = 5000", "txn_ms = 2000")
            // Otherwise five nodes that restart at once on two cores replay their logs for longer than a start may take.
            .replace("# snapshot_log_bytes = 16777216", "snapshot_log_bytes = 2097152");
        let text = if replaces {
            let after = format!("replace_after_ms = {}", changes::REPLACE_AFTER_MS);
            text.replace("# replace_after_ms = 900000", &after)
        } else {
            text
        };
        if network.is_some() {
            Network::move_config(&text)
        } else {
            text
        }
    });
    assert_eq!(
        (nodes.config.timeouts.request_ms, nodes.config.timeouts.txn_ms),
        (3000, 2000),
        "the shipped config has other defaults"
    );
    let replace_after = nodes.config.timeouts.replace_after_ms;
    assert!(!replaces || replace_after == changes::REPLACE_AFTER_MS);
    for node in NODES {
        equip(&mut nodes, network.as_ref(), node);
    }
    nodes.start_all();
    let mut cluster = Cluster::new(nodes, network, StdRng::seed_from_u64(options.seed));
    let listening: Vec<_> = NODES.map(|node| (node, cluster.nodes.address(node))).to_vec();
    if let Some(network) = &mut cluster.network {
        network.check(&listening);
    }
    cluster
}
