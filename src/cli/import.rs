//! `quorate import`: copies what a Redis has into the cluster, and shows how far it is.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quorate::host::tls::TlsFiles;
use quorate::import::{self, Check, Existing, Failed, Follow, Job, JobOptions, Server, Show, Target, Unit};
use tokio::sync::watch;

use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit, wrong};
use super::signals::{Signals, ignore_hangups};
use super::user;

/// The environment variable with the old server's password.
pub const PASSWORD: &str = "QUORATE_FROM_PASSWORD";
/// Time for one transaction, which includes elections of new leaders.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code if the import is complete without some keys.
pub const LEFT_OUT: u8 = 3;

/// Options of `quorate import`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub struct ImportOptions {
    /// A file that Redis or Valkey has saved, or a running server: redis://host:port, or rediss://host:port for TLS.
    ///
    /// Any node of a Redis Cluster stands for the whole cluster, and a Sentinel for its master. Any node of another Quorate cluster
    /// stands for that cluster.
    ///
    /// A user can precede the host: redis://ann@old:6379. The password is the first line of --from-password-file, or else the environment
    /// variable `QUORATE_FROM_PASSWORD`, or else you are asked for it. redis://ann:password@old:6379 works, too, but shows the password to
    /// other users of this machine.
    #[arg(value_name = "FILE|ADDRESS", required_unless_present = "promote")]
    from: Option<String>,
    /// Make a standby ready for clients after the Quorate cluster that it followed is lost. End the import that follows first.
    #[arg(long, conflicts_with_all = ["from", "follow", "until_caught_up", "replace", "merge", "scan"])]
    promote: bool,
    /// Follow the server's changes until Ctrl-C, which prepares the switch. A second Ctrl-C takes over the last changes.
    ///
    /// Until then the cluster refuses writes, unless --merge is given.
    #[arg(long)]
    follow: bool,
    /// Follow the server's changes until there are no more, and end then.
    #[arg(long, conflicts_with = "follow")]
    until_caught_up: bool,
    /// Delete what the cluster has in the databases that are imported. Without effect on an import that goes on after an interruption.
    #[arg(long)]
    replace: bool,
    /// Keep what the cluster has, except for keys and libraries of functions that the import has as well.
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Leave out what the cluster can't take, such as values above 64 MiB, and list it at the end. Otherwise the import stops there.
    #[arg(long)]
    skip: bool,
    /// How many keys to compare at the end.
    #[arg(long, value_enum, default_value = "sample")]
    compare: Compare,
    /// Read the server key by key, instead of being its replica. Changes made meanwhile may be missed.
    #[arg(long, conflicts_with_all = ["follow", "until_caught_up"])]
    scan: bool,
    /// A file with the old server's password in its first line.
    #[arg(long, env = "QUORATE_FROM_PASSWORD_FILE", value_name = "FILE")]
    from_password_file: Option<PathBuf>,
    /// The authority (PEM) that has issued the old server's certificate. Default: those that this system trusts.
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// The certificate (PEM) to show to the old server, if it wants one.
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// The private key (PEM) of --from-cert.
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// The master to import, if the address is of a Sentinel that watches several.
    #[arg(long, value_name = "NAME")]
    from_master: Option<String>,
    /// Directory for what the server has sent until it is in the cluster. It needs as much room as the server's dump.
    #[arg(long, default_value = "./quorate-import", value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    nodes: NodeOptions,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Compare {
    /// None.
    None,
    /// About 10,000.
    Sample,
    /// All.
    All,
}

/// What is imported.
enum Source<'a> {
    File(&'a Path),
    Server(Server),
    /// The source of a standby is gone.
    Lost,
}

impl ImportOptions {
    fn how(&self) -> JobOptions {
        JobOptions {
            existing: match (self.replace, self.merge) {
                (true, _) => Existing::Replace,
                (_, true) => Existing::Keep,
                _ => Existing::Refuse,
            },
            follow: match (self.follow, self.until_caught_up) {
                (true, _) => Follow::UntilStopped,
                (_, true) => Follow::UntilCaughtUp,
                _ => Follow::No,
            },
            check: match self.compare {
                Compare::None => Check::None,
                Compare::Sample => Check::Sample,
                Compare::All => Check::All,
            },
            skips: self.skip,
            scans: self.scan,
            folder: self.dir.clone(),
        }
    }

    /// # Errors
    /// Text for the user: the arguments are wrong.
    fn source(&self) -> Result<Source<'_>, String> {
        let Some(from) = self.from.as_ref().filter(|_| !self.promote) else {
            return Ok(Source::Lost);
        };
        if !from.contains("://") {
            if self.follow || self.until_caught_up || self.scan {
                return Err(
                    "a file has no changes to follow: name a running server as redis://host:port".into(),
                );
            }
            return Ok(Source::File(Path::new(from)));
        }
        let tls = TlsFiles {
            authority: self.from_cacert.clone(),
            certificate: self.from_cert.clone().zip(self.from_key.clone()),
        };
        let file = self.from_password_file.as_deref();
        let file = file.map(|file| ("--from-password-file", file));
        let server = Server::new(from, &tls, |named| user::credentials(named, file, PASSWORD));
        server.map(Source::Server)
    }
}

pub fn run(options: &ImportOptions) -> Exit {
    let nodes = options.nodes.nodes()?.for_application();
    let from = options.source().map_err(wrong)?;
    if options.follow {
        ignore_hangups()?;
    }
    let importing = async |job: &Job<'_>| match &from {
        Source::Lost => import::promote(job).await,
        Source::File(file) => import::from_file(file, job).await,
        Source::Server(server) => import::from_server(server, options.from_master.as_deref(), job).await,
    };
    let importing = Box::pin(carry_out(&options.nodes, &nodes, options.how(), importing));
    Ok(super::runtime()?.block_on(importing)?)
}

/// A client for each node that can be used. Each begins with another one.
async fn target(options: &NodeOptions, nodes: &Nodes) -> Result<Target, String> {
    let mut addresses = options.reach(nodes).await?;
    let mut clients = Vec::new();
    for _ in 0..addresses.len() {
        clients.push(nodes.client_with_timeout(&addresses, TIMEOUT).await?);
        addresses.rotate_left(1);
    }
    Ok(Target::new(&clients))
}

/// Carries out an import, shows how far it is, and says what was left out. The user can end it.
///
/// # Errors
/// Text for the user: the import is not complete.
pub async fn carry_out(
    options: &NodeOptions,
    nodes: &Nodes,
    how: JobOptions,
    import: impl AsyncFnOnce(&Job<'_>) -> Result<(), Failed>,
) -> Result<ExitCode, String> {
    let (stop, stopped) = watch::channel(0);
    let progress = Progress(ProgressBar::new(0));
    let follows = how.follow == Follow::UntilStopped;
    let job = Job::new(target(options, nodes).await?, how, &progress, stopped);
    let importing = import(&job);
    let mut signals = Signals::listen().map_err(|e| e.to_string())?;
    // The third signal ends the program at once.
    let three_signals = async {
        for count in 1..=3 {
            signals.next().await;
            // The next step needs the source, which may be lost.
            if follows && count < 3 {
                progress.say(&format!(
                    "signal {count} of 3: the third ends the import at once, without a switch"
                ));
            }
            stop.send_modify(|asked| *asked += 1);
        }
    };
    let outcome = tokio::select! {
        outcome = importing => outcome,
        () = three_signals => Err(Failed::Stopped),
    };
    progress.0.finish_and_clear();
    let left_out = job.left_out();
    for what in &left_out.told {
        out::error(format_args!("not taken: {what}"));
    }
    if left_out.more > 0 {
        out::error(format_args!("not taken: {} more", left_out.more));
    }
    outcome.map_err(|e| e.to_string())?;
    Ok(if left_out.told.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(LEFT_OUT)
    })
}

/// The bar that shows the current step.
struct Progress(ProgressBar);

impl Progress {
    fn look(&self, template: &str) {
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.0.set_style(style);
        }
    }
}

impl Show for Progress {
    fn step(&self, name: &str, whole: u64, unit: Unit) {
        self.look(match unit {
            Unit::Bytes => "{msg:10} [{bar:40}] {bytes}/{total_bytes}, {eta} left",
            Unit::Keys => "{msg:10} [{bar:40}] {pos}/{len} keys, {eta} left",
        });
        self.0.reset();
        self.0.set_length(whole);
        self.0.set_message(name.to_owned());
    }

    fn done(&self, part: u64) {
        self.0.set_position(part);
    }

    fn state(&self, text: &str) {
        self.look("{msg}");
        self.0.set_message(text.to_owned());
    }

    fn say(&self, text: &str) {
        // The import goes on, even if this line can't be printed.
        self.0.suspend(|| {
            let _ = out::print(&format!("{text}\n"));
        });
    }
}
