//! Copies all that a Redis has into a cluster: from a file that it has saved, or over the network, and then follows its changes.
//!
//! ```text
//!  source/ ─ each master, as to a replica ─▶ spool ─ dump.rdb ─▶ rdb/ ─▶ store ─▶ cluster ◀─▶ compare/ ◀─▶ source/
//!      │                                       └──── changes ──▶ follow/ ──────────▶ │
//!      └─ where replicas are forbidden ────▶ scan ─────────────────────▶ store ────▶ │
//! ```
//!
//! **Going on after an interruption.** The folder has what the old server has sent; a key in the cluster, the *mark*, says how much
//! of it is there. Keys of the dump may be written twice, since they replace what is there. Changes are not: each transaction that makes
//! some also moves the mark, and fails if the mark isn't where it should be.
//!
//! **Expiry.** A key may expire in the dump before the change arrives that prolongs its life. So while the import is behind, no key may
//! expire early: see `follow/hold.rs`.

mod backup;
mod begin;
mod census;
mod compare;
mod follow;
mod job;
mod keys;
mod libraries;
mod lineage;
mod live;
mod mark;
pub mod pieces;
pub mod rdb;
mod readable;
mod replica;
mod scan;
mod source;
mod spool;
mod store;
mod target;

use std::path::Path;

pub use backup::{BackupFile, Contents, from_backup, look_through};
pub use job::{Check, Existing, Failed, Follow, Job, JobOptions, LeftOut, Show, Unit};
pub use live::from_server;
use mark::{Mark, Progress};
pub use readable::Readable;
pub use source::Server;
use source::Slots;
pub use target::Target;

/// Imports a file that Redis or Valkey has saved.
///
/// # Errors
/// The import is not complete. What it has written stays, and the next one goes on from there.
pub async fn from_file(file: &Path, job: &Job<'_>) -> Result<(), Failed> {
    let import = async {
        if file.is_dir() {
            return Err(Failed::told(format!(
                "{} is a directory. Name the RDB file in it; for a backup, use `quorate restore`. Or does it have append-only files? {}",
                file.display(),
                rdb::FROM_SERVER
            )));
        }
        let census = census::take(file, &Slots::all(), job).await?;
        refuse_part(file, census.facts, job)?;
        let databases: Vec<u16> = census.keys.keys().copied().collect();
        let first = Progress::Dump {
            position: 0,
            database: 0,
        };
        let mut mark = begin::at(job, &databases, Mark::new(census.from.clone(), first)).await?;
        if mark.held != 0 {
            return Err(Failed::told(
                "the interrupted import was to follow the old server's changes: name the server, and add --follow",
            ));
        }
        if let Some(version) = census.facts.version {
            lineage::raise(version, job).await?;
        }
        if !mark.releasing {
            store::dump(file, &census, job, &mut mark, |place| Some(place)).await?;
            if let Some(found) =
                compare::with_files(&[(file, census.bytes, 0)], census.keys.values().sum(), job).await?
            {
                backup::take_on(&found, &mut mark, job).await?;
            }
        }
        if mark.releasing {
            follow::Release::new(follow::SHIFT).unshift(job).await?;
        }
        begin::end(job).await?;
        compare::sizes(job, census.keys.into_iter().collect(), "in the file").await?;
        Ok(())
    };
    job.unless_stopped(Box::pin(import)).await
}

/// Ends the import of a standby whose source is lost.
///
/// # Errors
/// The cluster is no standby, or has not loaded all of its source's dump.
pub async fn promote(job: &Job<'_>) -> Result<(), Failed> {
    let promoting = async {
        let found = Mark::read(&job.target).await?;
        let Some(mut mark) = found.filter(|mark| mark.held == follow::SHIFT) else {
            return Err(Failed::told(
                "this cluster is no standby: no `quorate import --follow` from a Quorate cluster is unfinished in it. If it has followed a \
                 Redis that is lost, its keys can't get their true expiry: QUORATE BACKUP STANDBY NO lets it take writes as it is",
            ));
        };
        if !mark.has_loaded() {
            return Err(Failed::told(
                "this standby has not loaded all keys of its source: restore a backup instead",
            ));
        }
        // An import that still runs fails at its next transaction.
        mark.releasing = true;
        mark.write(&job.target).await?;
        follow::Release::new(mark.held).unshift(job).await?;
        begin::end(job).await?;
        if mark.lacks_queues {
            job.show.say("warning: this standby lacks the entries that were still delayed, and the settings for dead letters");
        }
        job.show
            .say("the standby is promoted: its keys have their true expiry");
        Ok(())
    };
    job.unless_stopped(Box::pin(promoting)).await
}

/// Refuses a file that has only a part of a server's data, unless the user puts parts together.
fn refuse_part(file: &Path, facts: rdb::Facts, job: &Job<'_>) -> Result<(), Failed> {
    let file = file.display();
    if facts.is_base {
        return Err(Failed::told(format!(
            "{file} is the base of append-only files, and lacks the changes in the others. {}",
            rdb::FROM_SERVER
        )));
    }
    if facts.is_of_cluster && job.how.existing != Existing::Keep {
        return Err(Failed::told(format!(
            "{file} has only the slots of one master of a Redis Cluster. Import the whole cluster from any of its nodes as \
             redis://host:port, or the file of each master with --merge"
        )));
    }
    Ok(())
}
