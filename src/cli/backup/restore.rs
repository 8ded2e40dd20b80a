//! `quorate restore`: fills a cluster from a backup.

use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use clap::Args;
use quorate::client::{Client, Options};
use quorate::host::system_clock;
use quorate::import::{self, Check, Existing, Follow, How};

use super::bar;
use super::manifest::{self, FileFacts, Manifest};
use crate::cli::import::carry_out;
use crate::cli::nodes::{NodeOptions, Nodes};
use crate::cli::out;

/// Time for a command, which includes elections of new leaders.
const PATIENCE: Duration = Duration::from_secs(60);
/// Files whose checksums are computed at the same time.
const CHECKS_AT_ONCE: usize = 4;
const DEFAULT_USER: &str = "default";

/// Options of `quorate restore`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub struct RestoreOptions {
    /// A backup, or a directory for backups, of which the newest is restored.
    #[arg(value_name = "DIR")]
    from: PathBuf,
    /// Delete what the cluster has in the databases of the backup.
    #[arg(long)]
    replace: bool,
    /// Keep what the cluster has, except for keys that the backup has as well.
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Leave out values that the cluster can't take, and list them.
    #[arg(long)]
    skip: bool,
    /// Restore no users. Otherwise those in the backup replace users of the same name, also `default`, once all keys are there.
    #[arg(long)]
    no_users: bool,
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
    let code = carry_out((&options.nodes, nodes), how, async |job: &import::Job<'_>| {
        import::from_backup(&name, &files, job).await
    });
    let code = Box::pin(code).await?;
    if !options.no_users {
        restore_users(&client, manifest.users.as_deref().unwrap_or_default()).await?;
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

/// The requests that restore users, from lines of `ACL LIST`. The user `default` comes last: it may lose the right to go on.
fn requests(lines: &[String]) -> Vec<Vec<&str>> {
    let mut requests: Vec<Vec<&str>> = lines.iter().filter_map(|line| request(line)).collect();
    requests.sort_by_key(|words| words[2] == DEFAULT_USER);
    requests
}

/// `user NAME RULE …` becomes `ACL SETUSER NAME reset RULE …`.
fn request(line: &str) -> Option<Vec<&str>> {
    let mut words = line.split(' ').skip(1);
    let begin = ["ACL", "SETUSER", words.next()?, "reset"];
    Some(begin.into_iter().chain(words).collect())
}

async fn restore_users(client: &Client, lines: &[String]) -> Result<(), String> {
    let requests = requests(lines);
    let mut missing = Vec::new();
    for request in &requests {
        if let Err(e) = client.command(request, false).await {
            missing.push(format!("{} ({e})", request[2]));
        }
    }
    if !missing.is_empty() {
        return Err(format!(
            "all keys are restored, but not these users: {}. {} has their rules, for ACL SETUSER",
            missing.join(", "),
            manifest::NAME
        ));
    }
    if !requests.is_empty() {
        // The users are restored, even if this line can't be printed.
        let _ = out::print(&format!(
            "{} users, with the passwords of the backup\n",
            requests.len()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_user_is_restored_last() {
        let lines = ["user default off", "user zoe on #12 (~a +get) +@all"].map(String::from);
        let requests: Vec<String> = requests(&lines).iter().map(|words| words.join(" ")).collect();
        assert_eq!(
            requests,
            [
                "ACL SETUSER zoe reset on #12 (~a +get) +@all",
                "ACL SETUSER default reset off"
            ]
        );
    }
}
