//! `quorate relay`: runs and administers the relay from PostgreSQL.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate::client::{Client, Options};
use quorate_relay::{Error, Name, Relay, Retry, Url, client_options, migration};

use super::addresses::require_ports;
use super::nodes::{NodeOptions, Nodes, is_refused_login};
use super::out::{self, Exit, wrong};
use super::signals::{Signals, ignore_hangups};

/// Options of `quorate relay`.
#[derive(Debug, Args)]
pub struct RelayOptions {
    /// The database, as `postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full` or `host=HOST dbname=DATABASE`.
    ///
    /// Other users of this machine can see arguments, so pass the password in PGPASSWORD or ~/.pgpass, or the whole URL in the variable.
    #[arg(global = true, env = "QUORATE_POSTGRES_URL", hide_env_values = true)]
    url: Option<String>,
    /// Name of the replication slot, and part of the relay's keys. Each database needs its own.
    #[arg(long, global = true, default_value = "quorate")]
    name: Name,
    /// Serve metrics for Prometheus at this address, under /metrics.
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,
    #[command(flatten)]
    nodes: NodeOptions,
    #[command(subcommand)]
    what: Option<RelayCommand>,
}

#[derive(Debug, Subcommand)]
enum RelayCommand {
    /// Check PostgreSQL's settings, and create the schema `quorate` and the replication slot. It is safe to run again.
    Install {
        /// Let this PostgreSQL role emit commands and add rules; may be repeated.
        #[arg(long, value_name = "ROLE")]
        allow: Vec<String>,
        /// Revoke the rights of roles that the last installation with this option has allowed, and that --allow no longer names.
        #[arg(long, env = "QUORATE_REVOKE_UNLISTED")]
        revoke_unlisted: bool,
    },
    /// Print the SQL of the schema `quorate`, for a migration. Needs no database and no cluster.
    Sql {
        /// Let this PostgreSQL role emit commands and add rules; may be repeated.
        #[arg(long, value_name = "ROLE")]
        allow: Vec<String>,
    },
    /// Show the commits that wait, what holds them up, and those that are skipped. Needs no cluster.
    Status,
    /// Let later commits pass one that holds them up. It stays in the outbox until `retry`.
    Skip {
        /// Its transaction, as `status` shows it.
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(..1 << 63))]
        xid: u64,
    },
    /// Send a skipped commit or a dead letter again.
    Retry(Retried),
    /// Accept the loss after a gap, as when the cluster was restored, so that the relay can run again. Changes nothing if there is none.
    Resume,
    /// Drop the slot, the schema with its triggers, and the position in the cluster. Dead letters stay.
    Uninstall,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Retried {
    /// The transaction of a skipped commit, as `status` shows it.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(..1 << 63))]
    xid: Option<u64>,
    /// A dead letter's id in its stream, such as 1700000000000-0. The letter is deleted if its commands succeed.
    #[arg(long, value_name = "ID", value_parser = letter_id)]
    letter: Option<String>,
    /// All dead letters, from the oldest, and all skipped commits.
    #[arg(long)]
    all: bool,
}

fn letter_id(text: &str) -> Result<String, &'static str> {
    let is_number = |part: &str| part.parse::<u64>().is_ok();
    let is_id = text
        .split_once('-')
        .is_some_and(|(time, serial)| is_number(time) && is_number(serial));
    is_id
        .then(|| text.into())
        .ok_or("write two numbers with a hyphen, as XRANGE shows them")
}

pub fn run(options: &RelayOptions) -> Exit {
    if let Some(RelayCommand::Sql { allow }) = &options.what {
        return Ok(out::finish(&migration(allow), 0));
    }
    // A variable that isn't UTF-8 must not count as absent: it may ask for a check of the server.
    let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    // Not parsed by clap, whose errors would quote the password.
    let url = match &options.url {
        Some(url) => Url::parse(url, variable),
        None => Err("pass it as an argument, or set QUORATE_POSTGRES_URL".into()),
    };
    let url = url.map_err(|why| wrong(format!("the PostgreSQL URL: {why}")))?;
    let relay = Relay {
        url,
        name: options.name.clone(),
    };
    let (nodes, runtime) = (options.nodes.nodes()?.for_application(), super::runtime()?);
    require_ports(&nodes.addresses).map_err(wrong)?;
    let ended = match &options.what {
        Some(what) => runtime
            .block_on(Box::pin(set_up(options, &relay, &nodes, what)))
            .map(|text| out::finish(&(text + "\n"), 0)),
        None => {
            ignore_hangups()?;
            runtime
                .block_on(serve(options, &relay, &nodes))
                .map(|()| ExitCode::SUCCESS)
        }
    };
    // Doesn't wait for a DNS lookup that hangs.
    runtime.shutdown_background();
    Ok(ended.map_err(|e| e.to_string())?)
}

async fn set_up(
    options: &RelayOptions,
    relay: &Relay,
    nodes: &Nodes,
    what: &RelayCommand,
) -> Result<String, Error> {
    let client = async || connect(options, nodes, Options::default()).await;
    match what {
        RelayCommand::Install {
            allow,
            revoke_unlisted,
        } => relay.install(client().await?, allow, *revoke_unlisted).await,
        RelayCommand::Sql { allow } => Ok(migration(allow)),
        RelayCommand::Status => relay.status().await,
        RelayCommand::Skip { xid } => relay.skip(*xid).await,
        RelayCommand::Retry(Retried { xid, letter, .. }) => {
            let what = xid.map(Retry::Skipped).or(letter.clone().map(Retry::Letter));
            relay
                .retry(&what.unwrap_or(Retry::All), async || {
                    connect(options, nodes, client_options()).await
                })
                .await
        }
        RelayCommand::Resume => relay.resume(client().await?).await,
        RelayCommand::Uninstall => relay.uninstall(client().await?).await,
    }
}

async fn serve(options: &RelayOptions, relay: &Relay, nodes: &Nodes) -> Result<(), Error> {
    let mut signals = Signals::listen().map_err(|e| Error::Fatal(format!("cannot handle signals: {e}")))?;
    // Any cluster may answer: its position tells whether it is the right one.
    let reconnect = async || connect(options, &nodes.anew(), client_options()).await;
    tokio::select! {
        error = Box::pin(relay.run(reconnect, options.metrics.as_deref())) => Err(error),
        _ = signals.next() => Ok(()),
    }
}

async fn connect(options: &RelayOptions, nodes: &Nodes, client: Options) -> Result<Client, Error> {
    let error = |why: String| {
        if is_refused_login(&why) {
            Error::Refused(why)
        } else {
            Error::Temporary(why)
        }
    };
    options.nodes.reach(nodes).await.map_err(error)?;
    // Also those that are down now, since a relay runs for long.
    nodes.client(&nodes.addresses, client).await.map_err(error)
}
