//! Where backups are written: a directory, or a prefix in a bucket. Older ones go only after a new one is whole and durable.

use std::io::{self, ErrorKind};
use std::path::Path;

use tempfile::TempDir;

use super::bucket::{self, UnfinishedBackup};
use super::directory::Directory;
use super::manifest::{self, Manifest};
use super::place::Place;
use super::s3::Object;
use crate::cli::out;

/// An unfinished backup in a bucket counts as abandoned after a day.
const ABANDONED_MS: u64 = 86_400_000;
/// A backup that is so much later than the new one isn't that of an overlapping job: a clock was or is wrong.
pub const FUTURE_MS: u64 = 86_400_000;

pub enum Shelf {
    Directory(Directory),
    Bucket(Object),
}

/// A new backup. It is deleted unless it is finished.
pub enum Unfinished<'a> {
    Directory(&'a Directory, TempDir),
    Bucket(UnfinishedBackup),
}

impl Shelf {
    /// # Errors
    /// Text for the user.
    pub fn open(given: &Path) -> Result<Shelf, String> {
        let place = Place::parse(given)?;
        let shelf = match &place {
            Place::Disk(path) => Directory::open(path).map(Shelf::Directory),
            // Wrong keys or names show before the cluster copies anything.
            Place::Bucket(prefix) => prefix.list().map(|_| Shelf::Bucket(prefix.clone())),
        };
        shelf.map_err(|e| format!("{place}: {e}"))
    }

    pub fn place(&self) -> Place {
        match self {
            Shelf::Directory(directory) => Place::Disk(directory.folder.clone()),
            Shelf::Bucket(prefix) => Place::Bucket(prefix.clone()),
        }
    }

    /// `None`: there is another backup of the same second.
    pub fn begin(&self, cluster: &str, time: u64) -> io::Result<Option<Unfinished<'_>>> {
        let name = manifest::name_at(time);
        Ok(match self {
            Shelf::Directory(directory) if directory.has(&name) => None,
            Shelf::Directory(directory) => Some(Unfinished::Directory(directory, directory.begin()?)),
            Shelf::Bucket(prefix) => {
                UnfinishedBackup::new(prefix.join(&name), cluster)?.map(Unfinished::Bucket)
            }
        })
    }

    /// Deletes complete backups of the new one's cluster, until `count` are left. If those of other clusters counted, a job that goes on
    /// with a new, empty cluster would soon have deleted all that is left of the old one. Only whole backups count, or replace others.
    ///
    /// The oldest goes first, and the first failure ends it. A job that fails may be repeated, and each repetition adds a backup: if newer
    /// ones were deleted in spite of the failure, minutes of history would replace days.
    pub fn keep(&self, count: usize, new: &Manifest) -> io::Result<()> {
        if !new.is_whole() {
            return Ok(());
        }
        if let Shelf::Directory(directory) = self {
            directory.sweep()?;
        }
        for (name, is_complete) in self.expired(count, new)?.iter().rev() {
            let deleted = match self {
                Shelf::Directory(directory) if *is_complete => directory.delete(name),
                Shelf::Directory(_) => Ok(()),
                Shelf::Bucket(prefix) if *is_complete => bucket::delete(&prefix.join(name), &new.cluster),
                Shelf::Bucket(prefix) => bucket::sweep(&prefix.join(name), &new.cluster),
            };
            deleted.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", self.place().join(name))))?;
        }
        Ok(())
    }

    /// The backups beyond `count` and the other folders that may be abandoned, newest first, and whether each is a complete backup.
    fn expired(&self, count: usize, new: &Manifest) -> io::Result<Vec<(String, bool)>> {
        let (place, own) = (self.place(), new.name());
        let abandoned = manifest::name_at(new.time.saturating_sub(ABANDONED_MS));
        let mut names = place.list()?;
        names.retain(|name| manifest::is_name(name) && *name != own);
        let (mut kept, mut expired) = (1, Vec::new());
        for name in names.into_iter().rev() {
            match complete(&place.join(&name), &new.cluster)? {
                Some(found) if found.time > new.time + FUTURE_MS => out::error(format_args!(
                    "warning: {} is dated in the future, so `restore` can't tell the newest. Rename or delete it",
                    place.join(&name)
                )),
                Some(found) if kept < count => kept += usize::from(found.is_whole()),
                // Of two jobs that overlap, the earlier must not delete the later one's backup.
                Some(_) if name < own => expired.push((name, true)),
                None if name < abandoned => expired.push((name, false)),
                _ => {}
            }
        }
        Ok(expired)
    }
}

/// The manifest of a folder, if that has a backup of this cluster with all its files.
fn complete(folder: &Place, cluster: &str) -> io::Result<Option<Manifest>> {
    match Manifest::of_folder(folder) {
        Ok(Some(found)) => {
            Ok((found.cluster == cluster && found.has_files_among(&folder.list()?)).then_some(found))
        }
        Ok(None) => Ok(None),
        Err(e) if matches!(e.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied) => {
            out::error(format_args!("warning: --keep leaves {folder} alone: {e}"));
            Ok(None)
        }
        Err(e) => Err(e),
    }
}

impl Unfinished<'_> {
    /// The folder for its files.
    pub fn place(&self) -> Place {
        match self {
            Unfinished::Directory(_, folder) => Place::Disk(folder.path().to_owned()),
            Unfinished::Bucket(claim) => Place::Bucket(claim.folder.clone()),
        }
    }

    /// Makes a backup of files that are durable, and returns its folder.
    pub fn finish(self, manifest: &Manifest) -> io::Result<Place> {
        for refused in manifest.files.iter().flat_map(|file| &file.contents.refused) {
            out::error(format_args!("it can't be restored: {refused}"));
        }
        let folder = match self {
            Unfinished::Directory(directory, folder) => {
                manifest.save(folder.path())?;
                Place::Disk(directory.finish(folder, &manifest.name())?)
            }
            Unfinished::Bucket(claim) => Place::Bucket(claim.finish(manifest)?),
        };
        if Manifest::of_folder(&folder)?.as_ref() != Some(manifest) {
            return Err(io::Error::other(format!(
                "the manifest in {folder} is not as it was written"
            )));
        }
        Ok(folder)
    }
}
