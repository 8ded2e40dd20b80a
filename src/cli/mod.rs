//! The command line: parses the arguments, starts the log and runs a subcommand. Each subcommand has its own file. No cluster logic
//! belongs here.
//!
//! Doc comments on options and subcommands are the texts of `--help`; `-h` shows only their first paragraph.

mod backup;
mod bench;
mod certificate;
mod clock;
mod export;
mod fresh;
mod health;
mod import;
mod init;
mod init_node;
mod manager;
mod map;
mod member;
mod nodes;
#[cfg(feature = "otel")]
mod otel;
mod out;
mod recover;
mod reply;
mod run;
mod started;
mod status;
mod table;
mod txn;
mod upgrade;
mod user;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};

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
    /// Lines of the library openraft, several a second, are left out unless the filter names it.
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
    /// Prints a line once clients can connect. Ctrl-C stops all nodes; their data is kept for the next run.
    Dev(DevOptions),
    /// Write a config file for a cluster, and print the commands that start it.
    ///
    /// For this machine: `quorate init`. For three others: `quorate init db1 db2 db3`, which also sets a password and makes certificates
    /// for TLS. The file is quorate.toml; it explains every setting.
    ///
    /// For a new node of a running cluster, on the machine that it will run on: `quorate init node --join HOST:PEER_PORT DIR`. The file is
    /// node.toml. Add --tls if the cluster uses it.
    Init(init::InitOptions),
    /// Issue a certificate for a client or a node, with the authority that `quorate init --tls` has made.
    Certificate(certificate::CertificateOptions),
    /// Run one node of the cluster that a config file describes, or let a new node join a running cluster.
    ///
    /// Prints a line once clients can connect. SIGINT (Ctrl-C) or SIGTERM stops the node: other nodes take over its groups, and running
    /// commands are answered, which takes up to 25 seconds. A second signal ends it at once. Exit code: 0 if it was stopped, 1 if it
    /// failed, 2 if the arguments or the config file are wrong.
    Server(ServerOptions),
    /// Ask the node on this machine for its health, as containers and scripts need it.
    ///
    /// Exit code: 0 if the node is healthy, else 1; 2 if the arguments or the config file are wrong.
    Health(health::HealthOptions),
    /// After the loss of a majority of nodes: let this stopped node go on with those that are left.
    ///
    /// Says which groups may have lost acknowledged writes. Run it on each node that is left, with the same --lost, before you start any of
    /// them. docs/runbook.md has all steps. Exit code: 0 if the node can be started, 1 if nothing was changed, 2 if the arguments
    /// or the config file are wrong.
    Recover(recover::RecoverOptions),
    /// Show what is wrong, nodes with their throughput, Raft groups with their leaders, and keys per shard.
    ///
    /// Exit code: 0 if all nodes answer and all groups have a leader, else 1; 2 if the arguments or the config file are wrong.
    Status(status::StatusOptions),
    /// List the cluster's nodes, remove one, or keep it after all.
    ///
    /// Exit code of the list: 0 if all nodes are up, 1 if one doesn't answer, 3 if all are up and one leaves. Of a change: 1 if it is
    /// refused.
    Nodes(map::nodes::NodesOptions),
    /// List the groups that change their replicas or slots and what they wait for, or call off a change.
    ///
    /// Exit code of the list: 0 if nothing is planned, 3 if something is, 1 if no node answers. Of `cancel`: 1 if it is refused.
    Plan(map::plan::PlanOptions),
    /// List the shards with their sizes, change how many there are, or move a part of one to another.
    ///
    /// Exit code of the list: 0 if all shards have a leader, 1 if one has none or no node answers, 3 if all have and slots move. Of a
    /// change: 1 if it is refused.
    Shards(map::shards::ShardsOptions),
    /// Show which releases the nodes run, and make an upgrade final.
    ///
    /// Exit code: 0 if there is nothing to do, 3 if all nodes run the new release and --finalize is next, 4 if the upgrade waits for
    /// something; 1 if no node can be used or --finalize was refused, 2 if the arguments or the config file are wrong.
    Upgrade(upgrade::UpgradeOptions),
    /// List unfinished transactions, look up the outcome of one, or force a decision.
    ///
    /// Exit code: 0 on success, 1 if a group or the node didn't answer or returned an error, 3 if the outcome is not known yet.
    #[command(after_help = "--node is an alias of --addr.")]
    Txn(txn::TxnOptions),
    /// Write all data to an RDB file, which a Redis can load.
    ///
    /// The cluster serves its clients meanwhile. The file replaces an older one only once it is whole and on disk. Exit code: 1 if the
    /// export failed, 2 if the file can't be written or the arguments are wrong.
    Export(export::ExportOptions),
    /// Copy all that a Redis or Valkey has into the cluster, from a file or from the running server, and follow its changes.
    ///
    /// `quorate import dump.rdb`, or `quorate import redis://old:6379 --follow`. After an interruption, the same command goes on. Exit
    /// code: 0 if everything is in the cluster, 3 if --skip has left something out, 1 if the import is not complete, 2 if the arguments
    /// are wrong.
    Import(import::ImportOptions),
    /// Write all data and users into a new folder, as they are at one moment or were at an earlier one, or check such a backup.
    ///
    /// The cluster serves its clients meanwhile. `quorate backup /var/backups/quorate --keep 7` suits a nightly job: older backups are
    /// deleted only when the new one is whole and on disk. Exit code: 1 if the backup failed, 2 if the directory can't be used or the
    /// arguments are wrong.
    Backup(backup::BackupOptions),
    /// Fill a new cluster, of any number of nodes and shards, from a backup.
    ///
    /// After an interruption, the same command goes on. Exit code: 1 if the restore is not complete, 2 if there is no backup or the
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
    /// Number of shards at the first start. Keep it while the data directory has data: `quorate shards set` changes how many there are.
    #[arg(long, default_value_t = 4)]
    shards: u16,
    /// Delete the data of earlier runs first. Fails if a running node uses the data or the ports.
    #[arg(long)]
    fresh: bool,
}

#[derive(Debug, Args)]
struct ServerOptions {
    /// The config file of the cluster, or of this node alone. `quorate init` writes one that explains every key.
    #[arg(long, env = "QUORATE_CONFIG")]
    config: PathBuf,
    /// Id of the node to run, as in the cluster's config file. A node with a file of its own gets an id from the cluster.
    #[arg(long, env = "QUORATE_NODE")]
    node: Option<u64>,
    /// Rack or availability zone of the node, instead of the one in the config file.
    ///
    /// For machines that learn it only when they start. The first replicas of a new cluster are placed by the config file.
    #[arg(long, env = "QUORATE_ZONE")]
    zone: Option<String>,
    /// For a node with a file of its own: peer addresses of running nodes through which it joins the cluster, separated by commas.
    ///
    /// Replaces `join` of the file. A node that has joined starts without it.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PEER_PORT")]
    join: Vec<String>,
    /// This node's data directory, instead of `<data_dir>/node-<id>` with data_dir from the cluster's config file, or the one in its own.
    #[arg(long)]
    data_dir: Option<PathBuf>,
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
/// `nodes`, `plan`, `shards` and `upgrade` have more, for what isn't over yet.
#[must_use]
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    if let Err(why) = start_log(&cli.log) {
        out::error(format_args!("--log: {why}"));
        return ExitCode::from(2);
    }
    quorate::host::use_small_pages();
    match cli.command {
        Command::Dev(options) => run::dev(&options),
        Command::Init(options) => init::run(&options),
        Command::Certificate(options) => certificate::run(&options),
        Command::Server(options) => run::server(&options),
        Command::Health(options) => health::run(&options),
        Command::Recover(options) => recover::run(&options),
        Command::Status(options) => status::run(&options),
        Command::Nodes(options) => map::nodes::run(&options),
        Command::Plan(options) => map::plan::run(&options),
        Command::Shards(options) => map::shards::run(&options),
        Command::Txn(options) => txn::run(&options),
        Command::Upgrade(options) => upgrade::run(&options),
        Command::Export(options) => export::run(&options),
        Command::Import(options) => import::run(&options),
        Command::Backup(options) => backup::run(&options),
        Command::Restore(options) => backup::restore::run(&options),
        Command::Bench(options) => bench::run(&options),
    }
}

/// A runtime in this thread. If there can't be one, the user is told, and the error is the program's exit code.
fn runtime() -> Result<tokio::runtime::Runtime, ExitCode> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
    built.map_err(|e| {
        out::error(e);
        ExitCode::FAILURE
    })
}

/// The filter, without the lines of openraft unless the user wants them: it reports each tick of each group, even at level `info`.
fn without_openraft(filter: &str) -> String {
    if filter.is_empty() || filter.contains("openraft") {
        return filter.into();
    }
    format!("{filter},openraft=off")
}

fn start_log(options: &LogOptions) -> Result<(), String> {
    let filter =
        tracing_subscriber::EnvFilter::try_new(without_openraft(&options.log)).map_err(|e| e.to_string())?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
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
    fn a_plain_level_is_not_for_openraft() {
        assert_eq!(without_openraft("info"), "info,openraft=off");
        assert_eq!(without_openraft("info,openraft=debug"), "info,openraft=debug");
    }
}
