//! `quorate restore`: fills a cluster from a backup.

use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use clap::Args;
use quorate::client::Options;
use quorate::host::system_clock;
use quorate::import::{self, Check, Existing, Follow, How};

use super::manifest::{FileFacts, Manifest};
use super::{bar, server_state};
use crate::cli::import::carry_out;
use crate::cli::nodes::{NodeOptions, Nodes};
use crate::cli::out;

/// Time for a command, which includes elections of new leaders.
const PATIENCE: Duration = Duration::from_secs(60);
/// Files whose checksums are computed at the same time.
const CHECKS_AT_ONCE: usize = 4;

/// Options of `quorate restore`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub struct RestoreOptions {
    /// A backup, or a directory of backups, in which case the newest is restored.
    #[arg(value_name = "DIR")]
    from: PathBuf,
    /// Delete the cluster's existing data: first the keys of all databases and the functions, then the settings and users that are not in
    /// the backup.
    #[arg(long)]
    replace: bool,
    /// Keep the cluster's existing data, but overwrite keys that are also in the backup.
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Skip values that the cluster can't store, and list them.
    #[arg(long)]
    skip: bool,
    /// Don't restore ACL users. By default, they replace users of the same name, including `default`, after all keys are restored.
    #[arg(long)]
    no_users: bool,
    /// Don't restore settings. By default, those changed with CONFIG SET are applied before the keys are written.
    #[arg(long)]
    no_settings: bool,
    #[command(flatten)]
    nodes: NodeOptions,
}

/// Exit code 1 if the restore is not complete, 2 if there is no backup, 3 if --skip has left something out.
pub fn run(options: &RestoreOptions) -> ExitCode {
    let (folder, manifest) = match Manifest::find(&options.from) {
        Ok(found) => found,
        Err(why) => {
            out::error(why);
            return ExitCode::from(2);
        }
    };
    let nodes = match options.nodes.nodes() {
        Ok(nodes) => nodes,
        Err(code) => return code,
    };
    let runtime = match crate::cli::runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    match runtime.block_on(Box::pin(restore(options, &nodes, &folder, &manifest))) {
        Ok(code) => code,
        Err(why) => {
            out::error(why);
            ExitCode::FAILURE
        }
    }
}

async fn restore(
    options: &RestoreOptions,
    nodes: &Nodes,
    folder: &Path,
    manifest: &Manifest,
) -> Result<ExitCode, String> {
    let patient = Options {
        timeout: PATIENCE,
        ..Options::default()
    };
    let addresses = options.nodes.reach(nodes).await?;
    let client = nodes.client(&addresses, patient).await?;
    check(folder, manifest)?;
    // Tokens of locks must be higher than any that clients have seen.
    let version = manifest.version_at(system_clock()()).to_string();
    let raise = ["QUORATE", "BACKUP", "RAISE", &version];
    let raised = client.command(&raise, false).await;
    raised.map_err(|e| e.to_string())?;
    let how = How {
        existing: match (options.replace, options.merge) {
            (true, _) => Existing::Replace,
            (_, true) => Existing::Keep,
            _ => Existing::Refuse,
        },
        follow: Follow::No,
        check: Check::Sample,
        skips: options.skip,
        scans: false,
        folder: PathBuf::new(),
    };
    let (name, files) = (name(manifest), manifest.files_in(folder));
    let settings = async || match manifest.settings.as_ref().filter(|_| !options.no_settings) {
        Some(settings) => server_state::restore_settings(&client, settings, options.replace).await,
        None => Ok(()),
    };
    let evicted = server_state::evictions(nodes, &addresses).await;
    let code = carry_out((&options.nodes, nodes), how, async |job: &import::Job<'_>| {
        import::from_backup(&name, &files, job, settings).await
    });
    let code = Box::pin(code).await;
    let mut now = server_state::evictions(nodes, &addresses).await.into_iter();
    if now.any(|(address, count)| evicted.get(&address).is_some_and(|before| *before < count)) {
        return Err("the cluster has evicted keys during the restore, so it is not complete. Give it more memory or nodes, or raise its \
                    maxmemory and add --no-settings. Then restore again"
            .into());
    }
    let code = code?;
    if let Some(users) = manifest.users.as_ref().filter(|_| !options.no_users) {
        server_state::restore_users(&client, users, options.replace).await?;
    }
    Ok(code)
}

/// What tells this backup from others.
fn name(manifest: &Manifest) -> String {
    format!("{} of the cluster {}", manifest.name(), manifest.cluster)
}

/// Checks the files before anything is written.
fn check(folder: &Path, manifest: &Manifest) -> Result<(), String> {
    let bar = bar("checking [{bar:40}] {bytes}/{total_bytes}, {eta} left");
    bar.set_length(manifest.bytes());
    let check = |files: &[FileFacts]| {
        let check = |file: &FileFacts| file.check(folder, &|read| bar.inc(read)).map(drop);
        files.iter().try_for_each(check)
    };
    let shares = manifest
        .files
        .chunks(manifest.files.len().div_ceil(CHECKS_AT_ONCE).max(1));
    std::thread::scope(|scope| {
        let spawn = |files| std::thread::Builder::new().spawn_scoped(scope, move || check(files));
        let checks: io::Result<Vec<_>> = shares.map(spawn).collect();
        let checks = checks.map_err(|e| format!("cannot check the files: {e}"))?;
        let ended =
            |check: ScopedJoinHandle<'_, _>| check.join().unwrap_or_else(|panic| resume_unwind(panic));
        checks.into_iter().try_for_each(ended)
    })?;
    bar.finish_and_clear();
    Ok(())
}
