//! Backups below a prefix of a bucket. Objects can't be locked or renamed, so a backup claims its name with an empty object, and exists
//! once it has its manifest.

use std::io;

use quorate::host::random_u64;

use super::manifest::{self, Manifest};
use super::s3::Object;
use crate::cli::out;

/// How the names of a cluster's claims begin. A claim stays, so that a backup needs no permission to delete.
fn claim_of(cluster: &str) -> String {
    format!(".claim-{cluster}-")
}

/// A backup that is being written. It is deleted unless it is finished.
pub struct UnfinishedBackup {
    pub folder: Object,
    cluster: String,
    is_finished: bool,
}

impl UnfinishedBackup {
    /// `None`: the name is taken. Of two that claim it at once, at least one sees the other's claim.
    pub fn new(folder: Object, cluster: &str) -> io::Result<Option<UnfinishedBackup>> {
        if !folder.list()?.is_empty() {
            return Ok(None);
        }
        let own = format!("{}{:016x}", claim_of(cluster), random_u64());
        folder.join(&own).put(Vec::new())?;
        if folder.list()?.iter().any(|name| *name != own) {
            folder.join(&own).delete()?;
            return Ok(None);
        }
        Ok(Some(UnfinishedBackup {
            folder,
            cluster: cluster.into(),
            is_finished: false,
        }))
    }

    pub fn finish(mut self, manifest: &Manifest) -> io::Result<Object> {
        if !manifest.has_files_among(&self.folder.list()?) {
            return Err(io::Error::other("some of its objects were deleted meanwhile"));
        }
        self.folder.join(manifest::NAME).put(manifest.json()?)?;
        self.is_finished = true;
        Ok(self.folder.clone())
    }
}

impl Drop for UnfinishedBackup {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let folder = self.folder.cancel();
        let aborted = folder.abort_uploads();
        if let Err(e) = aborted.and(delete(&folder, &self.cluster)) {
            out::error(format_args!(
                "warning: parts of the failed backup remain in {folder}: {e}"
            ));
        }
    }
}

/// Deletes the objects of a backup, and no others. The manifest goes first, so that the rest doesn't look like a backup. Claims go last, so
/// that [`sweep`] recognizes the rest.
pub fn delete(folder: &Object, cluster: &str) -> io::Result<()> {
    let (names, claim) = (folder.list()?, claim_of(cluster));
    let first = names.iter().filter(|name| *name == manifest::NAME);
    let shards = names.iter().filter(|name| manifest::is_shard_name(name));
    let claims = names.iter().filter(|name| name.starts_with(&claim));
    first
        .chain(shards)
        .chain(claims)
        .try_for_each(|name| folder.join(name).delete())
}

/// Deletes a backup without a manifest, if this cluster has begun it.
pub fn sweep(folder: &Object, cluster: &str) -> io::Result<()> {
    let (names, claim) = (folder.list()?, claim_of(cluster));
    if !names.contains(manifest::NAME) && names.iter().any(|name| name.starts_with(&claim)) {
        delete(folder, cluster)?;
    }
    Ok(())
}
