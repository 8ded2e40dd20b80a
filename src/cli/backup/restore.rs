//! `quorate restore`: fills a cluster from a backup.

use std::collections::BTreeMap;
use std::io;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate::client::Client;
use quorate::host::system_clock;
use quorate::import::{self, BackupFile, Check, Existing, Follow, JobOptions};

use super::bar;
use super::blob::Blob;
use super::manifest::{FileFacts, Manifest};
use super::server_state::{Memory, Settings, Users, is_cluster, memories};
use super::stored::{Stored, Summing};
use crate::cli::import::{LEFT_OUT, carry_out};
use crate::cli::nodes::{NodeOptions, Nodes};
use crate::cli::out::{self, Exit, wrong};

/// Time for a command, which includes elections of new leaders.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Files whose checksums are computed at the same time.
const CHECKS_AT_ONCE: usize = 4;

/// Options of `quorate restore`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub struct RestoreOptions {
    /// A backup, a directory of backups (the newest is restored), or an archive of `quorate backup -`: a path, s3://BUCKET/PREFIX, or - for
    /// standard input.
    #[arg(value_name = "SOURCE")]
    from: PathBuf,
    /// Delete the cluster's keys in all databases, and its functions. Its users and settings stay.
    #[arg(long)]
    replace: bool,
    /// Keep the cluster's existing data, but overwrite keys that are also in the backup.
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Skip values that the cluster can't store, and list them.
    #[arg(long)]
    skip: bool,
    /// Add the backup's ACL users that the cluster lacks, even if it has or had users of its own. They get the passwords of the backup,
    /// which may have been revoked since.
    #[arg(long, conflicts_with = "no_users")]
    users: bool,
    /// Don't restore ACL users. By default, a cluster that has never had any gets those of the backup.
    #[arg(long)]
    no_users: bool,
    /// Don't restore the settings that CONFIG SET had stored. By default, the cluster gets those for which it has stored no value.
    #[arg(long)]
    no_settings: bool,
    /// Keep expiries as they are in the backup. By default, if the log time of its cluster was ahead of the clocks, they are set back by
    /// as much, so that keys keep their remaining TTLs.
    #[arg(long)]
    no_rewind: bool,
    #[command(flatten)]
    nodes: NodeOptions,
}

/// Exit code 1 if the restore is not complete, 2 if there is no backup, 3 if --skip has left something out.
pub fn run(options: &RestoreOptions) -> Exit {
    let stored = Stored::find(&options.from).and_then(announce).map_err(wrong)?;
    let nodes = options.nodes.nodes()?;
    let runtime = crate::cli::runtime()?;
    Ok(runtime.block_on(Box::pin(restore(options, &nodes, &stored)))?)
}

/// Says which backup is restored, and refuses one that the user can hardly mean.
fn announce(stored: Stored) -> Result<Stored, String> {
    let name = &stored.name;
    if let Some(other) = stored.whole_predecessor() {
        return Err(format!(
            "the newest backup, {name}, was taken during an import or restore, and may lack keys. Name the one to restore, such as {other}"
        ));
    }
    match stored.larger_predecessor() {
        Some(other) if stored.manifest.keys() == 0 => {
            return Err(format!(
                "the newest backup, {name}, has no keys, but {other}. Name the one to restore"
            ));
        }
        Some(other) => out::error(format_args!("warning: {other}. If you mean that one, name it")),
        None => {}
    }
    // The restore goes on, even if this line can't be printed.
    let _ = out::print(&format!("restoring {name}: {}\n", stored.manifest.summary()));
    Ok(stored)
}

async fn restore(options: &RestoreOptions, nodes: &Nodes, stored: &Stored) -> Result<ExitCode, String> {
    let addresses = options.nodes.reach(nodes).await?;
    let client = nodes.client_with_timeout(&addresses, TIMEOUT).await?;
    let manifest = &stored.manifest;
    let rewinds = !options.no_rewind && announce_rewind(manifest);
    let files = check(stored, rewinds)?;
    raise_versions(&client, manifest).await?;
    let how = JobOptions {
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
    let name = name(manifest, rewinds);
    let values = manifest.settings.as_ref().filter(|_| !options.no_settings);
    let settings = Settings::plan(&client, values).await?;
    let lines = manifest.users.as_deref().filter(|_| !options.no_users);
    let users = Users::plan(&client, lines.unwrap_or_default(), options.users).await?;
    let before = memories(nodes, &addresses).await;
    let code = carry_out(&options.nodes, nodes, how, async |job: &import::Job<'_>| {
        import::from_backup(&name, &files, job, async || settings.lift_memory_limit().await).await
    });
    let code = Box::pin(code).await;
    let after = memories(nodes, &addresses).await;
    let mut code = match check_memory(code, &before, &after) {
        Ok(code) => code,
        Err(why) => {
            settings.give_up().await;
            return Err(why);
        }
    };
    let used = after.values().map(|memory| memory.used).max();
    if !settings.restore(used.unwrap_or(0)).await? {
        code = ExitCode::from(LEFT_OUT);
    }
    users.restore(&client).await?;
    Ok(code)
}

/// Lets new tokens of locks be higher than any that clients have seen.
async fn raise_versions(client: &Client, manifest: &Manifest) -> Result<(), String> {
    // The backup's own cluster has gone on from there. A jump would take it beyond the bounds that follow from its other backups.
    if is_cluster(client, &manifest.cluster).await {
        return Ok(());
    }
    let version = manifest.version_at(system_clock()()).to_string();
    let raise = ["QUORATE", "BACKUP", "RAISE", &version];
    client
        .command(&raise, false)
        .await
        .map(drop)
        .map_err(|e| e.to_string())
}

/// Fails if the cluster had too little memory for the keys. `code` is how their restore has ended.
fn check_memory(
    code: Result<ExitCode, String>,
    before: &BTreeMap<String, Memory>,
    after: &BTreeMap<String, Memory>,
) -> Result<ExitCode, String> {
    const ADVICE: &str =
        "Raise its maxmemory by CONFIG SET, or give it more memory or nodes. Then restore again";
    let has_evicted = |(address, now): (&String, &Memory)| {
        before.get(address).is_some_and(|then| then.evicted < now.evicted)
    };
    if after.iter().any(has_evicted) {
        return Err(format!(
            "the cluster has evicted keys during the restore, so it is not complete. {ADVICE}"
        ));
    }
    code.map_err(|why| {
        if why.contains("OOM ") {
            format!("{why} {ADVICE}")
        } else {
            why
        }
    })
}

/// Returns whether the times in the backup have to be set back, and says so.
fn announce_rewind(manifest: &Manifest) -> bool {
    let ahead_ms = manifest.ahead_ms();
    // If the clock has got there since, the clocks may have been wrong instead. A key that lives too long does less harm than a lost one.
    let is_ahead = ahead_ms > 0 && manifest.time + ahead_ms > system_clock()();
    if is_ahead {
        let seconds = ahead_ms / 1000;
        let _ = out::print(&format!(
            "its cluster's log time was up to {seconds} s ahead of the clocks, so expiries are set back by as much\n"
        ));
    }
    is_ahead
}

/// What tells this restore from others, so that it resumes only one that has written the same.
fn name(manifest: &Manifest, rewinds: bool) -> String {
    let how = if rewinds { ", with its times set back" } else { "" };
    format!("{} of the cluster {}{how}", manifest.name(), manifest.cluster)
}

/// Checks the files before anything is written.
fn check(stored: &Stored, rewinds: bool) -> Result<Vec<BackupFile<Blob>>, String> {
    let manifest = &stored.manifest;
    let bar = bar("checking [{bar:40}] {bytes}/{total_bytes}, {eta} left");
    bar.set_length(manifest.bytes());
    let check_one = |facts: &FileFacts| -> io::Result<BackupFile<Blob>> {
        let origin = stored.file(facts)?;
        Summing::new(&origin, &|read| bar.inc(read))?.check(facts)?;
        Ok(BackupFile {
            origin,
            bytes: facts.bytes,
            contents: facts.contents.clone(),
            rewind_ms: if rewinds { facts.ahead_ms } else { 0 },
        })
    };
    let check = |files: &[FileFacts]| -> Result<Vec<BackupFile<Blob>>, String> {
        let named = |file: &FileFacts| check_one(file).map_err(|e| format!("{}: {e}", file.name));
        files.iter().map(named).collect()
    };
    let shares = manifest
        .files
        .chunks(manifest.files.len().div_ceil(CHECKS_AT_ONCE).max(1));
    let checked = std::thread::scope(|scope| {
        let spawn = |files| std::thread::Builder::new().spawn_scoped(scope, move || check(files));
        let checks: io::Result<Vec<_>> = shares.map(spawn).collect();
        let checks = checks.map_err(|e| format!("cannot check the files: {e}"))?;
        let mut all: Vec<BackupFile<Blob>> = Vec::new();
        for check in checks {
            all.extend(check.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok::<_, String>(all)
    });
    bar.finish_and_clear();
    checked
}
