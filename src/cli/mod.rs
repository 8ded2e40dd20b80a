//! The command line: parses the arguments, starts the log and runs a subcommand. Each subcommand has its own file. No cluster logic
//! belongs here.
//!
//! Doc comments on options and subcommands are the texts of `--help`; `-h` shows only their first paragraph.

mod addresses;
mod backup;
mod bench;
mod certificate;
mod clock;
mod export;
mod feed;
mod fresh;
mod health;
mod import;
mod init;
mod init_model;
mod init_node;
mod log_writer;
mod manager;
mod map;
mod member;
mod nodes;
#[cfg(feature = "otel")]
mod otel;
mod out;
mod proxy;
mod rdb_transfer;
mod recover;
mod redis_conf;
mod relay;
mod reply;
mod restart;
mod run;
mod signals;
mod source;
mod started;
mod status;
mod successors;
mod table;
mod template;
mod txn;
mod upgrade;
mod user;
mod variables;
mod workdir;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// Quorate: a Raft-replicated, transactional key-value cache that any Redis client can use.
#[derive(Debug, Parser)]
#[command(
    version,
    about,
    after_help = "Start with `quorate dev`, then `redis-cli -p 7001`."
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    log: LogOptions,
}

#[derive(Debug, Clone, Args)]
struct LogOptions {
    /// Log level (error, warn, info, debug or trace), or a filter such as `quorate::raft=debug`.
    ///
    /// Logs of the openraft library (several lines a second) are hidden unless the filter names it.
    #[arg(
        long,
        global = true,
        env = "QUORATE_LOG",
        default_value = "warn,openraft=off,quorate=info"
    )]
    log: String,
    /// Format of the log, which goes to standard error.
    #[arg(long, global = true, env = "QUORATE_LOG_FORMAT", default_value = "human")]
    log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum LogFormat {
    Human,
    Json,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a whole cluster in one process, for development.
    ///
    /// Prints a line once clients can connect. Ctrl-C or closing the terminal stops all nodes; their data is kept for the next run.
    Dev(DevOptions),
    /// Write a config file for a cluster, and print the commands that start it.
    ///
    /// For this machine: `quorate init`. For three others: `quorate init db1 db2 db3`, which also sets a password and makes certificates
    /// for TLS. The file is quorate.toml; it explains every setting.
    ///
    /// For new nodes of a running cluster: `quorate init node db4 db5 db6 --zones a,b,c --like quorate.toml`. Each gets a file with the ports
    /// and the TLS settings of the others, and a certificate if the CA key is at hand. Without hosts, the node is for this machine.
    Init(init::InitOptions),
    /// Issue a client or node certificate, signed by the CA that `quorate init --tls` created.
    Certificate(certificate::CertificateOptions),
    /// Run a node: by itself, as one of a new cluster, or as one that joins a running cluster.
    ///
    /// It needs no config file: flags and `QUORATE_…` variables can set everything, and override a file. docs/containers.md has examples.
    ///
    /// Prints a line once clients can connect. SIGINT (Ctrl-C) or SIGTERM shuts down gracefully: the node transfers leadership and finishes
    /// running commands, which takes up to 25 seconds. A second signal exits immediately. SIGHUP is ignored. Exit code: 0 if it was
    /// stopped, 1 if it failed, 2 if the arguments or the config file are wrong.
    Server(ServerOptions),
    /// Check the health of the local node, for container probes and scripts.
    ///
    /// Exit code: 0 if the node is healthy, else 1; 2 if the arguments or the config file are wrong.
    Health(health::HealthOptions),
    /// Recover from permanent loss of quorum: reconfigure this stopped node to continue with the surviving nodes.
    ///
    /// Reports which groups may have lost acknowledged writes. Run it on every surviving node, with the same --lost, before you start any
    /// of them. docs/runbook.md has all steps. Exit code: 0 if the node can be started, 1 if nothing was changed, 2 if the arguments or the
    /// config file are wrong.
    Recover(recover::RecoverOptions),
    /// Show problems, nodes with their throughput, Raft groups with their leaders, and keys per shard.
    ///
    /// Exit code: 0 if all nodes answer, all groups have a leader and a quorum of working disks, and all replicas run, else 1; 2 if the
    /// arguments or the config file are wrong.
    Status(status::StatusOptions),
    /// List the cluster's nodes, remove (decommission) one, or cancel a removal.
    ///
    /// Exit code when listing: 0 if all nodes are up, 1 if one doesn't answer or has a finding that is worse than a warning, 3 if
    /// all are up and one is being removed. For a change: 1 if it is refused.
    Nodes(map::nodes::NodesOptions),
    /// List each group's leader, and why it is there.
    ///
    /// Exit code: 0 if all groups have leaders, else 1.
    Leaders(map::ListOptions),
    /// List replica moves and slot migrations with what they are waiting for, or cancel one.
    ///
    /// Exit code when listing: 0 if nothing is planned, 3 if something is, 1 if no node answers. For `cancel`: 1 if it is refused.
    Plan(map::plan::PlanOptions),
    /// Show how many replicas each group has and how many node failures the cluster can survive, or change the number of replicas.
    ///
    /// Exit code when showing: 0 if all groups have their replicas, 3 if some have yet to change, 1 if no node answers. For `set`: 1 if it
    /// is refused.
    Replicas(map::replicas::ReplicasOptions),
    /// List the shards with their sizes, change their number (reshard), or migrate slots between them.
    ///
    /// Exit code when listing: 0 if all shards have a leader, 1 if one has none or no node answers, 3 if all have one and slots are
    /// migrating. For a change: 1 if it is refused.
    Shards(map::shards::ShardsOptions),
    /// List replicas that are halted because a log entry crashes their nodes, and skip or retry that entry.
    ///
    /// docs/runbook.md has all steps. Exit code when listing: 0 if no replica is halted, 3 if one is, 1 if no node answers. For `skip` and
    /// `retry`: 1 if it is refused or unfinished.
    Halted(map::halted::HaltedOptions),
    /// Show the largest keys, and memory by key prefix.
    ///
    /// The nodes count the keys that the user may read, in the background. Exit code: 0 if all shards are counted, 3 if some are missing, 1
    /// if no node answers or the command is refused.
    Keys(map::ListOptions),
    /// Show the busiest clients of all nodes, measured over a second.
    ///
    /// Exit code: 0 if all nodes answer, 3 if some are missing, 1 if none answers or the command is refused.
    Clients(map::ListOptions),
    /// List the cluster's recent events: starts, lost nodes, new leaders, moves, changed settings and users, backups and warnings.
    ///
    /// Exit code: 0 if all nodes answer, 3 if some are missing, 1 if none answers or the command is refused.
    Events(map::activity::EventsOptions),
    /// Show which releases the nodes run, or finalize a rolling upgrade.
    ///
    /// Exit code: 0 if there is nothing to do, 3 if all nodes run the new release and --finalize is next, 4 if the upgrade is blocked; 1 if
    /// no node is usable or --finalize was refused, 2 if the arguments or the config file are wrong.
    Upgrade(upgrade::UpgradeOptions),
    /// List unfinished transactions, look up the outcome of one, or force a decision.
    ///
    /// Exit code: 0 on success, 1 if a group or the node didn't answer or returned an error, 3 if the outcome is not known yet.
    #[command(after_help = "--node is an alias of --addr.")]
    Txn(txn::TxnOptions),
    /// Create, list and drop change feeds, or print the transactions of one as JSON lines.
    ///
    /// Exit code: 0 on success, 1 if no node answered or the command was refused, 2 if the arguments are wrong, 3 if `tail` needs entries
    /// that the feed no longer has, 4 if a feed has ended with an error.
    Feed(feed::FeedOptions),
    /// Apply the commands that PostgreSQL transactions emit: once, atomically and in commit order.
    ///
    /// Run `quorate relay install URL` first. The relay outlives outages of PostgreSQL and the cluster; further relays with the same name are
    /// standbys. Exit code: 0 after SIGINT or SIGTERM, 1 if it can't go on, as after a gap or a lost slot, 2 if the arguments are wrong.
    Relay(relay::RelayOptions),
    /// Run beside an application, so that its Redis connections outlive their node and each write runs once.
    ///
    /// The application connects to the proxy as to a single Redis, and logs in as usual. Prints a line once it can. SIGINT or SIGTERM lets
    /// running commands finish, for up to 25 seconds. docs/proxy.md has the details. Exit code: 0 if it was stopped, 1 if it can't listen, 2
    /// if the arguments are wrong.
    Proxy(proxy::ProxyOptions),
    /// Export all data to an RDB file that Redis can load.
    ///
    /// The cluster stays online. An existing file is replaced only once the new one is complete and on disk. Exit code: 1 if the export
    /// failed, 2 if the file can't be written or the arguments are wrong.
    Export(export::ExportOptions),
    /// Import all data from Redis or Valkey, from an RDB file or a running server, and optionally replicate its changes.
    ///
    /// `quorate import dump.rdb`, or `quorate import redis://old:6379 --follow`. If interrupted, run the same command to resume. Exit code:
    /// 0 if everything is in the cluster, 3 if --skip has left something out, 1 if the import is not complete, 2 if the arguments are
    /// wrong.
    Import(import::ImportOptions),
    /// Take a consistent backup of all data and users, build one for an earlier point in time, or verify one.
    ///
    /// The cluster stays online. `quorate backup /var/backups/quorate --keep 7` suits a nightly job: older backups are deleted only when
    /// the new one is complete and on disk. Exit code: 1 if the backup failed, 2 if the directory can't be used or the arguments are wrong,
    /// 3 if the backup is complete but older ones can't be deleted.
    Backup(backup::BackupOptions),
    /// Restore a backup into a new cluster with any number of nodes and shards.
    ///
    /// If interrupted, run the same command to resume. Exit code: 1 if the restore is not complete, 2 if there is no backup or the
    /// arguments are wrong, 3 if --skip has left something out.
    Restore(backup::restore::RestoreOptions),
    /// Measure throughput and latency of any server that speaks the Redis protocol.
    ///
    /// Each client sends a pipeline, waits for all replies and sends the next one. Latency is the time of a whole pipeline. Clients are
    /// spread evenly over the addresses; without any, all use 127.0.0.1:7001.
    ///
    /// Don't run it on data that you need: the tests overwrite keys such as `key:000000000042`. Exit code: 1 if a request failed.
    Bench(bench::BenchOptions),
}

#[derive(Debug, Args)]
struct DevOptions {
    /// Port of the first node for Redis clients; the other nodes use the next ones.
    ///
    /// Ports for peers start at this + 100, admin ports at + 200, ports for memcached clients at + 300.
    #[arg(long, default_value_t = 7001)]
    base_port: u16,
    /// Directory for the data of all nodes. It is created if it doesn't exist.
    #[arg(long, default_value = "./quorate-data")]
    data_dir: PathBuf,
    /// Number of nodes, 1 to 99. With 3 or more, each shard has 3 replicas, else one. It can't change while the data directory has data.
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Number of shards at bootstrap. Don't change it once there is data: use `quorate shards set` instead.
    #[arg(long, default_value_t = 4)]
    shards: u16,
    /// Delete the data of earlier runs first. Fails if a running node uses the data or the ports, or if `dev` hasn't written the data.
    #[arg(long)]
    fresh: bool,
}

#[derive(Debug, Args)]
struct ServerOptions {
    #[command(flatten)]
    source: source::Source,
    /// Rack or availability zone of the node; overrides the config file.
    ///
    /// For machines that learn their zone only at startup. At bootstrap, replicas are placed by the zones in the config file.
    #[arg(long, env = "QUORATE_ZONE")]
    zone: Option<String>,
    /// Check the settings, and the certificates, secret and users that they name, and exit without starting the node.
    #[arg(long)]
    check: bool,
    /// Test builds only: a file with the milliseconds to add to this node's clock. Changes take effect while the node runs.
    #[arg(long, hide = true)]
    clock_offset_file: Option<PathBuf>,
    /// Test builds only: where to look for the files that tell how much memory is left, instead of `/`.
    #[arg(long, hide = true)]
    memory_root: Option<PathBuf>,
    /// Test builds only: pretend to be the next release, with one more wire version and one more version of the rules.
    #[arg(long, hide = true)]
    next_release: bool,
}

impl ServerOptions {
    /// The zone, if there is one. An empty variable in the environment means none.
    fn zone(&self) -> Option<String> {
        self.zone.clone().filter(|zone| !zone.is_empty())
    }
}

/// Runs the program and returns its exit code: 0 for success, 1 for a failure, 2 for wrong arguments or a wrong config file. `quorate txn`,
/// `nodes`, `plan`, `shards` and `upgrade` have more, for what isn't over yet, and `feed` for changes that are lost.
#[must_use]
pub fn main() -> ExitCode {
    let matches = variables::without_empty(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    let serves_clients = matches!(
        cli.command,
        Command::Dev(_) | Command::Server(_) | Command::Proxy(_)
    );
    if let Err(why) = start_log(&cli.log, serves_clients) {
        out::error(format_args!("--log: {why}"));
        return ExitCode::from(2);
    }
    quorate::host::use_small_pages();
    let exit = match cli.command {
        Command::Dev(options) => run::dev(&options),
        Command::Init(options) => init::run(&options),
        Command::Certificate(options) => certificate::run(&options),
        Command::Server(options) => run::server(&options),
        Command::Health(options) => health::run(&options),
        Command::Recover(options) => recover::run(&options),
        Command::Status(options) => status::run(&options),
        Command::Nodes(options) => map::nodes::run(&options),
        Command::Leaders(options) => map::leaders::run(&options),
        Command::Plan(options) => map::plan::run(&options),
        Command::Replicas(options) => map::replicas::run(&options),
        Command::Shards(options) => map::shards::run(&options),
        Command::Halted(options) => map::halted::run(&options),
        Command::Keys(options) => map::activity::keys(&options),
        Command::Clients(options) => map::activity::clients(&options),
        Command::Events(options) => map::activity::events(&options),
        Command::Txn(options) => txn::run(&options),
        Command::Feed(options) => feed::run(&options),
        Command::Relay(options) => relay::run(&options),
        Command::Proxy(options) => proxy::run(&options),
        Command::Upgrade(options) => upgrade::run(&options),
        Command::Export(options) => export::run(&options),
        Command::Import(options) => import::run(&options),
        Command::Backup(options) => backup::run(&options),
        Command::Restore(options) => backup::restore::run(&options),
        Command::Bench(options) => bench::run(&options),
    };
    exit.unwrap_or_else(|failure| {
        out::error(failure.why);
        ExitCode::from(failure.code)
    })
}

/// A runtime in this thread.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Parses the value of a flag that takes a size.
fn parse_size(text: &str) -> Result<u64, &'static str> {
    quorate::base::memory::parse_bytes(text).ok_or("not a size such as 4096, 512mb or 2Gi")
}

/// The filter, without the lines of openraft unless the user wants them: it reports each tick of each group, even at level `info`.
fn without_openraft(filter: &str) -> String {
    if filter.is_empty() || filter.contains("openraft") {
        return filter.into();
    }
    format!("{filter},openraft=off")
}

/// The layers that are crates of their own. Their log lines have targets such as `quorate_raft::group`.
const LAYERS: [&str; 13] = [
    "base", "cluster", "config", "gateway", "host", "machine", "proxy", "raft", "relay", "ring", "script",
    "storage", "txn",
];

/// Lets a filter name a layer as `quorate::raft`, too.
fn with_crate_names(filter: &str) -> String {
    let rename = |filter: String, layer: &str| {
        filter.replace(&format!("quorate::{layer}"), &format!("quorate_{layer}"))
    };
    LAYERS.into_iter().fold(filter.into(), rename)
}

fn start_log(options: &LogOptions, serves_clients: bool) -> Result<(), String> {
    // These are Redis's levels. The filter would take them for modules, and log nothing.
    let filter = match options.log.to_lowercase().as_str() {
        "warning" => "warn",
        "notice" => "info",
        "verbose" => "debug",
        _ => &options.log,
    };
    let filter = tracing_subscriber::EnvFilter::try_new(without_openraft(&with_crate_names(filter)))
        .map_err(|e| e.to_string())?;
    let writer = if serves_clients {
        let writer = log_writer::LogWriter::start(std::io::stderr()).map_err(|e| e.to_string())?;
        BoxMakeWriter::new(move || writer.clone())
    } else {
        BoxMakeWriter::new(std::io::stderr)
    };
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(std::io::stderr().is_terminal())
        // They would be printed with `eprintln!`, which ends the node's thread if nobody reads standard error any more.
        .log_internal_errors(false);
    match options.log_format {
        LogFormat::Human => log.init(),
        LogFormat::Json => log.json().init(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_of_earlier_releases_find_the_layers() {
        let filter = "quorate=info,quorate::raft::links=debug,quorate::import=warn";
        assert_eq!(
            with_crate_names(filter),
            "quorate=info,quorate_raft::links=debug,quorate::import=warn"
        );
    }

    #[test]
    fn a_plain_level_is_not_for_openraft() {
        assert_eq!(without_openraft("info"), "info,openraft=off");
        assert_eq!(without_openraft("info,openraft=debug"), "info,openraft=debug");
    }
}
