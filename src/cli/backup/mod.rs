//! `quorate backup` and `quorate restore`.
//!
//! ```text
//!  DIR/.lock                             held while a backup is written
//!  DIR/.unfinished-…/                    becomes the next backup when it is whole and on disk
//!  DIR/2026-02-28T03-00-01Z/             a backup: its name is its moment
//!                          manifest.json what the files have, with their checksums; the users and settings
//!                          shard-0.rdb … the keys of each shard, as Redis saves them; the first file has the functions, too
//! ```
//!
//! A prefix in a bucket has the same backups, and claims in place of the first two. `shelf` writes to either, and `stored` reads from either
//! or from an archive.

mod archive;
mod blob;
mod bucket;
mod directory;
pub mod manifest;
mod place;
mod replay;
pub mod restore;
mod s3;
mod server_state;
mod shelf;
mod stored;
mod syncer;
mod take;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use quorate::base::protection::IMPORT_MARK;
use quorate::host::{Urgency, background, random_u64};

use self::directory::Directory;
use self::manifest::{FeedPosition, Manifest};
use self::shelf::{Shelf, Unfinished};
use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit, wrong};
use super::signals::unless_interrupted;

/// How many moments are tried, if other backups have their names.
const MOMENTS_MAX: usize = 5;

/// Options of `quorate backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupOptions {
    /// Directory or s3://BUCKET/PREFIX in which to create the backup, or - for a tar archive on standard output.
    ///
    /// A bucket needs `AWS_REGION` or `AWS_ENDPOINT_URL`, and credentials: `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, or
    /// `AWS_WEB_IDENTITY_TOKEN_FILE` and `AWS_ROLE_ARN`.
    #[arg(value_name = "DEST", required = true)]
    to: Option<PathBuf>,
    /// After a successful backup, delete older ones of this cluster in DEST, except for the newest N.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Leave out the users, and the hashes of their passwords.
    #[arg(long)]
    no_users: bool,
    #[command(flatten)]
    nodes: NodeOptions,
    #[command(subcommand)]
    what: Option<BackupCommand>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Verify a backup's checksums, and that every value can be decoded.
    ///
    /// Exit code: 1 if something is wrong, 2 if there is no backup.
    Verify {
        /// A backup, a directory of backups (the newest is verified), or an archive of `quorate backup -`: a path, s3://BUCKET/PREFIX, or - for
        /// standard input.
        #[arg(value_name = "SOURCE")]
        from: PathBuf,
    },
    /// Build a backup of an earlier point in time from the nodes' log archives (point-in-time recovery).
    ///
    /// Load it with `quorate restore`. Exit code: 1 if the archives are incomplete, 2 if the directory can't be used or the arguments are
    /// wrong, 3 if --partial accepted an incomplete backup.
    Replay(replay::ReplayOptions),
}

/// Exit code 1 if the backup failed, 2 if the directory can't be used. Older backups are still there then. 3 if it is
/// stored but lacks keys or `--keep` has failed, for which a repetition is no cure.
pub fn run(options: &BackupOptions) -> Exit {
    let to = match (&options.what, &options.to) {
        (Some(BackupCommand::Verify { from }), _) => return verify::run(from),
        (Some(BackupCommand::Replay(options)), _) => return replay::run(options),
        (None, Some(to)) => to,
        (None, None) => return Ok(ExitCode::from(2)),
    };
    let runtime = crate::cli::runtime()?;
    let shelf = if to != Path::new("-") {
        Shelf::open(to)
    } else if options.keep.is_some() {
        Err("--keep cannot delete archives that went to standard output; name a directory or a bucket".into())
    } else if io::stdout().is_terminal() {
        Err("refusing to write binary data to a terminal; redirect standard output".into())
    } else {
        Directory::temporary()
            .map(Shelf::Directory)
            .map_err(|e| format!("the temporary directory (TMPDIR): {e}"))
    };
    let shelf = shelf.map_err(wrong)?;
    let nodes = options.nodes.nodes()?;
    Ok(runtime.block_on(unless_interrupted(Box::pin(back_up(options, &nodes, &shelf))))?)
}

/// Writes the files of a backup into a new folder.
async fn fetch<'a>(
    options: &BackupOptions,
    nodes: &Nodes,
    shelf: &'a Shelf,
) -> Result<(Unfinished<'a>, Manifest), String> {
    for _ in 0..MOMENTS_MAX {
        let bar = bar("{spinner} {bytes} in {elapsed} ({bytes_per_sec}), {msg}");
        let taken = Box::pin(take::take(&options.nodes, nodes, !options.no_users, shelf, &bar)).await;
        bar.finish_and_clear();
        if let Some(taken) = taken? {
            return Ok(taken);
        }
        // Names tell only the second. Jobs that have collided in a bucket must not do so again.
        tokio::time::sleep(Duration::from_millis(1000 + random_u64() % 1000)).await;
    }
    Err(format!(
        "{}: other backups are being written there",
        shelf.place()
    ))
}

async fn back_up(options: &BackupOptions, nodes: &Nodes, shelf: &Shelf) -> Result<ExitCode, String> {
    let (unfinished, manifest) = fetch(options, nodes, shelf).await?;
    let kept = unfinished
        .finish(&manifest)
        .map_err(|e| format!("cannot save the backup: {e}"))?;
    let code = ExitCode::from(if manifest.is_whole() { 0 } else { 3 });
    let record = async || {
        if manifest.is_partial() {
            return out::error(format_args!(
                "warning: an import or restore is not complete, so this backup may lack keys, and counts neither for --keep nor as the \
                 cluster's last one. Finish that, or give it up with `DEL {IMPORT_MARK}`"
            ));
        }
        if let Err(why) = take::record(&options.nodes, nodes, &manifest).await {
            out::error(format_args!(
                "warning: the backup is complete, but the cluster has not recorded its time: {why}"
            ));
        }
    };
    if matches!(shelf, Shelf::Directory(directory) if directory.is_spool()) {
        let manifest = manifest.clone();
        // Writing may block for long. In a thread of its own, it doesn't delay an end by Ctrl-C.
        let sent = background("archive", Urgency::Lower, move || {
            archive::write(&kept, &manifest, io::stdout().lock())
        });
        sent.await.map_err(|e| format!("cannot write the archive: {e}"))?;
        record().await;
        return Ok(code);
    }
    // The backup is complete, even if this line can't be printed.
    let _ = out::print(&format!(
        "{kept}: {}\n{}",
        manifest.summary(),
        FeedPosition::lines(&manifest.feeds)
    ));
    record().await;
    if let Some(count) = options.keep
        && let Err(e) = shelf.keep(count as usize, &manifest)
    {
        out::error(format_args!(
            "the backup is complete, but older ones can't be deleted: {e}. Until that is possible, --keep leaves all newer ones, too"
        ));
        return Ok(ExitCode::from(3));
    }
    Ok(code)
}

/// A progress bar of unknown length.
pub fn bar(template: &str) -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
