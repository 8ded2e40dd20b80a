//! `quorate dev` and `quorate server`: start nodes, print when they are ready, and run until a signal arrives or a node fails.

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use quorate::base::version;
use quorate::cluster::{CheckConfig, Env, StartError};
use quorate::config::Config;
use quorate::gateway::{Server, ServerError, ServerOptions, check_files};
use quorate::host::{Clock, LookAtMemory, files, system_clock, system_memory, with_stated_limit};

use super::manager::Manager;
use super::out::{self, Exit, wrong};
use super::signals::{Signals, ignore_hangups};
use super::source::Role;
use super::started::{self, Origin};
use super::variables::Variables;
use super::workdir::make_parent;
use super::{clock, fresh, member, restart};

/// How often to check whether a node has stopped by itself.
const WATCH: Duration = Duration::from_millis(200);
/// How often to check whether a node that was told to stop has done so.
const LOOK: Duration = Duration::from_millis(10);
/// Time for the nodes to stop. Closing files on a hung disk never ends, and Kubernetes kills a process after 30 s.
const STOP_MAX: Duration = Duration::from_secs(26);

pub fn dev(options: &super::DevOptions) -> Exit {
    let dir = &options.data_dir;
    make_parent(dir);
    let config = Config::dev(options.nodes, options.shards, options.base_port, dir.clone());
    let mut config = config.map_err(|error| wrong(format!("{}: {}", flag(&error.key), error.reason)))?;
    config.access = Variables::new(std::env::vars_os()).access().map_err(wrong)?;
    if options.fresh {
        fresh::clear(&config, dir).map_err(|why| format!("cannot clear {}: {why}", dir.display()))?;
    }
    let nodes: Vec<u64> = config.nodes.iter().map(|node| node.id).collect();
    // The user has not asked for a number of clients, so a lower one than the default is no reason for a warning.
    config.limits.connections = config
        .limits
        .connections
        .min(files::clients_max_among(nodes.len()));
    Ok(run(config, &nodes, &Origin::Dev, &Machine::real()))
}

/// The flag of `quorate dev` that sets a config key.
fn flag(key: &str) -> String {
    let name = key.rsplit('.').next().unwrap_or(key);
    format!("--{}", name.replace('_', "-"))
}

pub fn server(options: &super::ServerOptions) -> Exit {
    // Not for `dev`, which would keep its ports after its terminal was closed.
    ignore_hangups()?;
    let found = options.source.find_for_server(!options.check).map_err(wrong)?;
    for warning in &found.warnings {
        tracing::warn!("{warning}");
    }
    // Not for `dev`: its nodes are one program, so they agree in any case.
    quorate::machine::json::self_test()?;
    if options.check {
        return check(&found.role);
    }
    let file = found.file.clone();
    let member = member::enroll(found, options.zone())?;
    let clock = match &options.clock_offset_file {
        None => system_clock(),
        Some(file) => clock::with_offset(file).map_err(|why| wrong(format!("--clock-offset-file: {why}")))?,
    };
    let memory_root = options.memory_root.as_deref();
    if memory_root.is_some() && !crate::has_failpoints() {
        return Err(wrong(
            "--memory-root: only test builds (with failpoints) support this option",
        ));
    }
    if options.next_release {
        if !crate::has_failpoints() {
            return Err(wrong(
                "--next-release: only test builds (with failpoints) support this option",
            ));
        }
        version::pretend_to_be_next();
    }
    let stated = member
        .config
        .node(member.node)
        .map_or(0, |own| own.container_memory);
    if let Some(dir) = &member.data_dir {
        make_parent(dir);
    }
    let origin = Origin::File {
        config: &file,
        data_dir: member.data_dir.as_deref(),
    };
    let dir = origin.dir(&member.config, member.node);
    let machine = Machine {
        clock,
        look_at_memory: with_stated_limit(system_memory(memory_root.unwrap_or(Path::new("/"))), stated),
        check_config: Some(restart::check_of(&options.source, &member, dir)),
    };
    Ok(run(member.config, &[member.node], &origin, &machine))
}

/// The rest of `--check`, once the settings are known to be valid.
fn check(role: &Role) -> Exit {
    let faults = match role {
        Role::Bootstrap(config, node) => check_files(&config.tls, &config.peers, &config.access, *node),
        // The cluster chooses its id.
        Role::Joins(own) => check_files(&own.tls, &own.peers, &own.access, 0),
    };
    if faults.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    Err(wrong(faults.join("\n")))
}

/// The parts of a node's environment that depend on the command and its flags.
struct Machine {
    clock: Clock,
    look_at_memory: LookAtMemory,
    check_config: Option<Arc<CheckConfig>>,
}

impl Machine {
    fn real() -> Machine {
        Machine {
            clock: system_clock(),
            look_at_memory: system_memory(Path::new("/")),
            check_config: None,
        }
    }
}

fn run(config: Config, ids: &[u64], origin: &Origin<'_>, machine: &Machine) -> ExitCode {
    let config = Arc::new(config);
    started::log(&config, ids, origin, &machine.look_at_memory);
    #[cfg(feature = "otel")]
    let _exporting = super::otel::start(ids);
    loop {
        match run_once(&config, ids, origin, machine) {
            End::Exit(code) => return code,
            End::Outdated => tracing::warn!("{}. Starting again, to be refilled", StartError::Outdated),
        }
    }
}

/// How the nodes have ended.
enum End {
    Exit(ExitCode),
    /// One has found its data directory outdated.
    Outdated,
}

fn run_once(config: &Arc<Config>, ids: &[u64], origin: &Origin<'_>, machine: &Machine) -> End {
    let mut servers = Vec::new();
    for &node in ids {
        let dir = origin.dir(config, node);
        let is_new = !fresh::has_data(&dir);
        match Server::start(ServerOptions {
            config: Arc::clone(config),
            node,
            env: Env {
                clock: Arc::clone(&machine.clock),
                look_at_memory: Arc::clone(&machine.look_at_memory),
                check_config: machine.check_config.clone(),
                ..Env::real(&dir)
            },
        }) {
            Ok(server) => servers.push(server),
            Err(ServerError::Start(StartError::Outdated)) => return End::Outdated,
            Err(error) => {
                out::error(format_args!("node {node}: {error}"));
                if let Some(advice) = origin.advice(&error, node, &dir) {
                    out::error(advice);
                }
                return End::Exit(ExitCode::FAILURE);
            }
        }
        let marked = match origin {
            Origin::Dev if is_new => fresh::mark(&dir),
            Origin::Dev => Ok(()),
            Origin::File { .. } => fresh::unmark(&dir),
        };
        if let Err(error) = marked {
            out::error(format_args!("cannot write to {}: {error}", dir.display()));
            return End::Exit(ExitCode::FAILURE);
        }
    }
    let failed = |e: io::Error| {
        out::error(e);
        End::Exit(ExitCode::FAILURE)
    };
    let greeting = started::greeting(config, ids, origin);
    match super::runtime() {
        Ok(runtime) => runtime.block_on(serve(&greeting, servers)).unwrap_or_else(failed),
        Err(e) => failed(e),
    }
}

/// Runs the nodes until a signal arrives or one of them has stopped by itself. Then stops all. A second signal ends the process at once,
/// which is safe, since acknowledged writes are on disk.
async fn serve(greeting: &str, servers: Vec<Server>) -> io::Result<End> {
    let (mut signals, manager) = (Signals::listen()?, Manager::find());
    let is_signalled = tokio::select! {
        what = signals.next() => {
            tracing::info!("{what}: stopping");
            true
        }
        () = wait(greeting, &servers, &manager) => false,
    };
    // A service manager would kill a node that says this and then starts again.
    if is_signalled {
        manager.tell("STOPPING=1");
    }
    Ok(tokio::select! {
        end = stop(servers) => match end {
            End::Outdated if is_signalled => End::Exit(ExitCode::SUCCESS),
            end => end,
        },
        () = tokio::time::sleep(STOP_MAX) => {
            tracing::error!("not stopped after {STOP_MAX:?}: exiting anyway. No acknowledged write is lost. Check whether the disk hangs");
            End::Exit(ExitCode::FAILURE)
        }
        what = signals.next() => {
            tracing::warn!("{what} again: exiting immediately");
            End::Exit(ExitCode::SUCCESS)
        }
    })
}

/// Prints the greeting when all nodes are ready. Returns when one has stopped by itself.
async fn wait(greeting: &str, servers: &[Server], manager: &Manager) {
    let ready = async {
        for server in servers {
            if server.ready().wait_for(|&ready| ready).await.is_err() {
                // The node has stopped, which `ended` notices.
                std::future::pending::<()>().await;
            }
        }
        // The nodes go on, even if it can't be printed.
        let _ = out::print(greeting);
        manager.tell("READY=1");
        manager.keep_notifying(servers).await;
    };
    let ended = async {
        while !servers.iter().any(Server::has_ended) {
            tokio::time::sleep(WATCH).await;
        }
    };
    tokio::select! {
        () = ended => {}
        () = ready => {}
    }
}

/// Stops the nodes. A single one leaves its work to the others of its cluster. Several are all that there are, and stop at the same time:
/// the last one would wait for its peers otherwise.
async fn stop(servers: Vec<Server>) -> End {
    let end: fn(Server) -> Result<(), ServerError> = match servers.len() {
        1 => Server::leave,
        _ => Server::stop,
    };
    let stopping: Vec<_> = servers
        .into_iter()
        .map(|server| (server.id(), std::thread::spawn(move || end(server))))
        .collect();
    let mut ended = End::Exit(ExitCode::SUCCESS);
    for (node, stopping) in stopping {
        while !stopping.is_finished() {
            tokio::time::sleep(LOOK).await;
        }
        match stopping.join() {
            Ok(Err(ServerError::Start(StartError::Outdated))) => ended = End::Outdated,
            Ok(Err(error)) => {
                out::error(format_args!("node {node}: {error}"));
                ended = End::Exit(ExitCode::FAILURE);
            }
            _ => {}
        }
    }
    ended
}
