//! Finds the backup that an argument names: in a folder, in a folder of backups, or in an archive.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::path::Path;

use quorate::host::system_clock;
use quorate::import::Readable;
use sha2::{Digest, Sha256};

use super::archive::{self, Members};
use super::blob::{Blob, Reader};
use super::manifest::{self, FileFacts, Manifest};
use super::place::Place;
use super::shelf::FUTURE_MS;

const READ_BYTES: usize = 256 << 10;

/// A backup to read.
pub struct Stored {
    /// Where it is, for a user.
    pub name: String,
    pub manifest: Manifest,
    files: Files,
    /// The folders of older backups, newest first, unless the user has named this one.
    older: Vec<Place>,
}

enum Files {
    Folder(Place),
    Archive(Members),
}

impl Stored {
    /// # Errors
    /// Text for the user: there is none, or it is of a later release.
    pub fn find(given: &Path) -> Result<Stored, String> {
        if given == Path::new("-") {
            let name = "standard input";
            let input = io::stdin().as_fd().try_clone_to_owned();
            let found = input
                .and_then(|input| Stored::in_archive(&archive::seekable(name.into(), File::from(input))?));
            return found.map_err(|e| format!("{name}: {e}"));
        }
        let place = Place::parse(given)?;
        Stored::at(&place).map_err(|e| format!("{place}: {e}"))
    }

    fn at(place: &Place) -> io::Result<Stored> {
        let none = || io::Error::other("there is no backup");
        match place {
            Place::Disk(path) if path.is_dir() => Stored::in_folder(place)?.ok_or_else(none),
            Place::Disk(path) => {
                Stored::in_archive(&archive::seekable(place.to_string(), File::open(path)?)?)
            }
            Place::Bucket(_) => match place.blob() {
                // Some tools mark a folder with an empty object.
                Ok(blob) if blob.bytes > 0 => Stored::in_archive(&blob),
                // Permissions may cover only what is below the prefix.
                Err(e) if e.kind() != ErrorKind::NotFound => Stored::in_folder(place)?.ok_or(e),
                _ => Stored::in_folder(place)?.ok_or_else(none),
            },
        }
    }

    /// The backup in this folder, or else the newest below it. Those that a user has renamed don't count: their names don't tell their age.
    fn in_folder(place: &Place) -> io::Result<Option<Stored>> {
        let names = place.list()?;
        let own = names.contains(manifest::NAME).then(|| place.clone());
        if own.is_none() {
            refuse_future(names.iter().filter(|name| manifest::is_name(name)))?;
        }
        let below = names.iter().rev().filter(|name| manifest::is_name(name));
        let mut folders = own.into_iter().chain(below.map(|name| place.join(name)));
        while let Some(folder) = folders.next() {
            if let Some(manifest) = Manifest::of_folder(&folder)? {
                return Ok(Some(Stored {
                    name: folder.to_string(),
                    manifest,
                    files: Files::Folder(folder),
                    older: folders.collect(),
                }));
            }
        }
        Ok(None)
    }

    fn in_archive(blob: &Blob) -> io::Result<Stored> {
        let (manifest, members) = archive::read(blob)?;
        Ok(Stored {
            name: blob.name(),
            manifest,
            files: Files::Archive(members),
            older: Vec::new(),
        })
    }

    fn readable_older(&self) -> impl Iterator<Item = (&Place, Manifest)> {
        let older = self.older.iter();
        older.filter_map(|folder| Some((folder, Manifest::of_folder(folder).ok()??)))
    }

    /// If this one was taken during an import or restore: the last one beside it that wasn't.
    pub fn whole_predecessor(&self) -> Option<&Place> {
        self.manifest.is_partial().then_some(())?;
        let (folder, _) = self.readable_older().find(|(_, other)| !other.is_partial())?;
        Some(folder)
    }

    /// Describes the last readable backup of another cluster beside this one, if it has more keys. After a disaster, the nightly job may
    /// have backed up the new cluster before anybody has restored the old one.
    pub fn larger_predecessor(&self) -> Option<String> {
        let mut older = self.readable_older();
        let (folder, other) = older.find(|(_, other)| other.cluster != self.manifest.cluster)?;
        (other.keys() > self.manifest.keys())
            .then(|| format!("{folder} is of an earlier cluster, and has {}", other.summary()))
    }

    /// Finds a file, and checks its size.
    pub fn file(&self, facts: &FileFacts) -> io::Result<Blob> {
        // The name must not lead out of the folder, wherever the manifest comes from.
        if Path::new(&facts.name).file_name() != Some(facts.name.as_ref()) {
            return Err(io::Error::other("it is not the name of a file"));
        }
        let blob = match &self.files {
            Files::Folder(folder) => folder.join(&facts.name).blob()?,
            Files::Archive(members) => {
                let member = members.get(&facts.name).cloned();
                member.ok_or_else(|| io::Error::other("it is not in the archive"))?
            }
        };
        facts.check_size(&blob)?;
        Ok(blob)
    }
}

/// Fails if only some of these sorted names are in the future. A clock was or is wrong then, so either kind may be the newest.
fn refuse_future<'a>(names: impl Iterator<Item = &'a String>) -> io::Result<()> {
    let limit = manifest::name_at(system_clock()() + FUTURE_MS);
    let (ahead, past): (Vec<&String>, Vec<&String>) = names.partition(|name| **name > limit);
    match (ahead.last(), past.last()) {
        (Some(ahead), Some(past)) => Err(io::Error::other(format!(
            "{ahead} is dated in the future, so {past} may be newer. Name the backup that you mean"
        ))),
        _ => Ok(()),
    }
}

/// Computes the checksum of a file while it is read.
pub struct Summing<'a> {
    from: Reader,
    sum: Sha256,
    /// Hears how many more bytes were read.
    told: &'a dyn Fn(u64),
}

impl<'a> Summing<'a> {
    pub fn new(blob: &Blob, told: &'a dyn Fn(u64)) -> io::Result<Summing<'a>> {
        Ok(Summing {
            from: blob.reader()?,
            sum: Sha256::new(),
            told,
        })
    }

    /// Reads the rest, and compares the checksum.
    pub fn check(mut self, facts: &FileFacts) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        while self.read(&mut buffer)? > 0 {}
        if hex::encode(self.sum.finalize()) != facts.sha256 {
            return Err(io::Error::other("checksum mismatch: the file is corrupt"));
        }
        Ok(())
    }
}

impl Read for Summing<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.sum.update(&buffer[..count]);
        (self.told)(count as u64);
        Ok(count)
    }
}
