//! Copies all that a Redis has into a cluster: from a file that it has saved, or over the network, and then follows its changes.
//!
//! ```text
//!  old server ─ as to a replica ─▶ spool/ ─ dump.rdb ─▶ rdb/ ─▶ store ───▶ cluster ◀─▶ compare
//!      │                              └──── changes ──▶ changes ─▶ follow ─▶ │
//!      └─ where replicas are forbidden ──▶ scan ────────────────▶ store ───▶ │
//! ```
//!
//! **Going on after an interruption.** The folder has what the old server has sent; a key in the cluster, the *mark*, says how much
//! of it is there. Keys of the dump may be written twice, since they replace what is there. Changes are not: each transaction that makes
//! some also moves the mark, and fails if the mark isn't where it should be.
//!
//! **Expiry.** A key may expire in the dump before the change arrives that prolongs its life. So while the import is behind, no key may
//! expire early: see `hold`.

mod backup;
mod begin;
mod census;
mod changes;
mod compare;
mod follow;
mod hold;
mod job;
mod keys;
mod live;
mod mark;
mod old;
pub mod pieces;
pub mod rdb;
mod replica;
mod scan;
mod spool;
mod store;
mod target;

use std::path::Path;

pub use backup::{BackupFile, Contents, from_backup, look_through};
pub use job::{Check, Existing, Failed, Follow, How, Job, LeftOut, Show, Unit};
pub use live::from_server;
pub use old::Server;
pub use target::Target;

/// Imports a file that Redis or Valkey has saved.
///
/// # Errors
/// The import is not complete. What it has written stays, and the next one goes on from there.
pub async fn from_file(file: &Path, job: &Job<'_>) -> Result<(), Failed> {
    let import = async {
        let census = census::take(file, job).await?;
        let begun = begin::begin(job, &census, 0).await?;
        if begun.held != 0 {
            return Err(Failed::told(
                "the interrupted import was to follow the old server's changes: add --follow or --until-caught-up",
            ));
        }
        store::dump(file, &census, job, begun).await?;
        compare::with_files(&[(file, census.bytes)], census.keys.values().sum(), job).await?;
        begin::end(job).await?;
        compare::sizes(job, census.keys.into_iter().collect(), "in the file").await?;
        Ok(())
    };
    job.unless_stopped(Box::pin(import)).await
}
