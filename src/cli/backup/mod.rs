//! `quorate backup` and `quorate restore`.
//!
//! ```text
//!  DIR/.lock                             held while a backup is written
//!  DIR/.unfinished-…/                    becomes the next backup when it is whole and on disk
//!  DIR/2026-02-28T03-00-01Z/             a backup: its name is its moment
//!                          manifest.json what the files have, with their checksums; the users and settings
//!                          shard-0.rdb … the keys of each shard, as Redis saves them; the first file has the functions, too
//! ```

mod archive;
pub mod manifest;
mod replay;
pub mod restore;
mod server_state;
mod shelf;
mod syncer;
mod take;
mod verify;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use quorate::host::{Urgency, background};
use tempfile::TempDir;

use self::manifest::FeedPosition;
use self::manifest::Manifest;
use self::shelf::Shelf;
use super::export::interrupted;
use super::nodes::{NodeOptions, Nodes};
use super::out;

/// Options of `quorate backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupOptions {
    /// Directory in which to create the backup, or - for a tar archive on standard output.
    #[arg(value_name = "DIR", required = true)]
    to: Option<PathBuf>,
    /// After a successful backup, delete older ones of this cluster in the directory, except for the newest N.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Leave out the users, and the hashes of their passwords.
    #[arg(long)]
    no_users: bool,
    #[command(flatten)]
    nodes: NodeOptions,
    #[command(subcommand)]
    what: Option<What>,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Verify a backup's checksums, and that every value can be decoded.
    ///
    /// Exit code: 1 if something is wrong, 2 if there is no backup.
    Verify {
        /// A backup, or a directory of backups, in which case the newest is verified.
        #[arg(value_name = "DIR")]
        from: PathBuf,
    },
    /// Build a backup of an earlier point in time from the nodes' log archives (point-in-time recovery).
    ///
    /// Load it with `quorate restore`. Exit code: 1 if the archives are incomplete, 2 if the directory can't be used or the arguments are
    /// wrong, 3 if --partial accepted an incomplete backup.
    Replay(replay::ReplayOptions),
}

/// Exit code 1 if the backup failed, 2 if the directory can't be used. Older backups are still there then.
pub fn run(options: &BackupOptions) -> ExitCode {
    let to = match (&options.what, &options.to) {
        (Some(What::Verify { from }), _) => return verify::run(from),
        (Some(What::Replay(options)), _) => return replay::run(options),
        (None, Some(to)) => to,
        (None, None) => return ExitCode::from(2),
    };
    let runtime = match crate::cli::runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    let shelf = if to != Path::new("-") {
        Shelf::open(to)
    } else if io::stdout().is_terminal() {
        Err(io::Error::other(
            "refusing to write binary data to a terminal; redirect standard output",
        ))
    } else {
        Shelf::temporary()
    };
    let shelf = match shelf {
        Ok(shelf) => shelf,
        Err(why) => {
            out::error(format_args!("{}: {why}", to.display()));
            return ExitCode::from(2);
        }
    };
    let nodes = match options.nodes.nodes() {
        Ok(nodes) => nodes,
        Err(code) => return code,
    };
    let taken = runtime.block_on(async {
        tokio::select! {
            taken = Box::pin(back_up(options, &nodes, &shelf)) => taken,
            () = interrupted() => Err("interrupted".into()),
        }
    });
    match taken {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            out::error(why);
            ExitCode::FAILURE
        }
    }
}

/// Writes the files of a backup into a new folder.
async fn fetch(options: &BackupOptions, nodes: &Nodes, shelf: &Shelf) -> Result<(TempDir, Manifest), String> {
    let unfinished = shelf.begin().map_err(|e| e.to_string())?;
    let bar = bar("{spinner} {bytes} in {elapsed} ({bytes_per_sec}), {msg}");
    let taken = take::take(&options.nodes, nodes, !options.no_users, unfinished.path(), &bar).await;
    bar.finish_and_clear();
    Ok((unfinished, taken?))
}

async fn back_up(options: &BackupOptions, nodes: &Nodes, shelf: &Shelf) -> Result<(), String> {
    let (mut unfinished, mut manifest) = fetch(options, nodes, shelf).await?;
    if shelf.has(&manifest.name()) {
        // Names tell only the second, and the backup before is of the same one.
        tokio::time::sleep(Duration::from_secs(1)).await;
        (unfinished, manifest) = fetch(options, nodes, shelf).await?;
    }
    let unkept = |e: io::Error| format!("cannot save the backup: {e}");
    manifest.save(unfinished.path()).map_err(unkept)?;
    for refused in manifest.files.iter().flat_map(|file| &file.contents.refused) {
        out::error(format_args!("it can't be restored: {refused}"));
    }
    let record = async || {
        if let Err(why) = take::record(&options.nodes, nodes, &manifest).await {
            out::error(format_args!(
                "warning: the backup is complete, but the cluster has not recorded its time: {why}"
            ));
        }
    };
    if shelf.is_spool() {
        let (folder, manifest) = (unfinished.path().to_owned(), manifest.clone());
        // Writing may block for long. In a thread of its own, it doesn't delay an end by Ctrl-C.
        let sent = background("archive", Urgency::Lower, move || {
            archive::send(&folder, &manifest)
        });
        sent.await.map_err(|e| format!("cannot write the archive: {e}"))?;
        record().await;
        return Ok(());
    }
    let kept = shelf.finish(unfinished, &manifest.name()).map_err(unkept)?;
    // The backup is complete, even if this line can't be printed.
    let _ = out::print(&format!(
        "{}: {}\n{}",
        kept.display(),
        manifest.summary(),
        FeedPosition::lines(&manifest.feeds)
    ));
    record().await;
    if let Some(count) = options.keep {
        // Otherwise a job that goes on with a new, empty cluster would soon have deleted all that is left of the old one.
        let is_of_this_cluster =
            |folder: &Path| Manifest::find(folder).is_ok_and(|(_, other)| other.cluster == manifest.cluster);
        let deleted = shelf.keep(count as usize, is_of_this_cluster);
        deleted.map_err(|e| format!("the backup is complete, but older ones can't be deleted: {e}"))?;
    }
    Ok(())
}

/// A progress bar of unknown length.
fn bar(template: &str) -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
