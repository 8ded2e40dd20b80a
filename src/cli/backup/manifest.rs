//! The manifest of a backup: its contents, and the moment that it stands for.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate::base::date;
use quorate::import::{BackupFile, Contents};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub const NAME: &str = "manifest.json";
/// The version of the format. Others are refused.
pub const FORMAT: u32 = 1;
const READ_BYTES: usize = 1 << 20;
/// By how much the versions of a shard's keys rise in a millisecond, at most: by 1 with each log entry.
const VERSIONS_PER_MS: u64 = 10;
/// Backups that are older count as this old, since versions are limited, too: 100 days.
const AGE_MS_MAX: u64 = 100 * 86_400_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The cluster's id.
    pub cluster: String,
    /// The moment of which all files are, in milliseconds since 1970.
    pub time: u64,
    /// The nodes that had the keys, with the versions of their programs.
    pub nodes: BTreeMap<u64, String>,
    /// How many databases the cluster had.
    pub databases: u16,
    /// An upper bound of the versions of all keys.
    pub version: u64,
    pub files: Vec<FileFacts>,
    /// As `ACL LIST` shows them. `None`: they were left out.
    pub users: Option<Vec<String>>,
    /// What `CONFIG SET` had stored. `None`: the backup is of a release that stored nothing.
    #[serde(default)]
    pub settings: Option<BTreeMap<String, String>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub feeds: Vec<FeedPosition>,
}

/// A change feed's last entry before the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPosition {
    pub key: String,
    pub db: u16,
    pub id: String,
}

impl FeedPosition {
    /// Parses a fact of an RDB file.
    pub fn of_fact(fact: &[u8]) -> Option<FeedPosition> {
        let fact = String::from_utf8_lossy(fact);
        let (id, rest) = fact.split_once(' ')?;
        let (db, key) = rest.split_once(' ')?;
        Some(FeedPosition {
            key: key.into(),
            db: db.parse().ok()?,
            id: id.into(),
        })
    }

    /// Lines for a user.
    #[must_use]
    pub fn lines(all: &[FeedPosition]) -> String {
        let line = |FeedPosition { key, db, id }: &FeedPosition| {
            format!("feed {key} (database {db}) goes on after {id}\n")
        };
        all.iter().map(line).collect::<Vec<_>>().concat()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFacts {
    pub name: String,
    pub bytes: u64,
    pub sha256: String,
    pub contents: Contents,
}

impl Manifest {
    /// Writes it into the folder of its backup. It is on disk when this returns.
    pub fn save(&self, folder: &Path) -> io::Result<()> {
        let mut options = OpenOptions::new();
        // Only the owner may read it, since it has the hashes of passwords.
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(folder.join(NAME))?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.write_all(b"\n")?;
        file.sync_all()
    }

    /// Reads the one of this backup, or of the newest in this directory. Returns the backup's folder, too.
    ///
    /// # Errors
    /// Text for the user: there is none, or it is of another release.
    pub fn find(given: &Path) -> Result<(PathBuf, Manifest), String> {
        let failed = |path: &Path, why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
        let folder = if given.join(NAME).exists() {
            given.to_owned()
        } else {
            let all = super::shelf::backups(given).map_err(|e| failed(given, &e))?;
            all.into_iter()
                .next_back()
                .ok_or_else(|| failed(given, &"there is no backup"))?
        };
        let path = folder.join(NAME);
        let text = fs::read(&path).map_err(|e| failed(&path, &e))?;
        let format = serde_json::from_slice::<serde_json::Value>(&text).map_err(|e| failed(&path, &e))?;
        if format["format"] != FORMAT {
            let why = format!("unknown backup format {}: use a newer release", format["format"]);
            return Err(failed(&path, &why));
        }
        let manifest = serde_json::from_slice(&text).map_err(|e| failed(&path, &e))?;
        Ok((folder, manifest))
    }

    /// The name of the backup's folder. Later ones have higher names.
    #[must_use]
    pub fn name(&self) -> String {
        let text = date::text(self.time).replace(':', "-");
        format!("{}Z", text.split_once('.').map_or(&*text, |(seconds, _)| seconds))
    }

    /// A version that no key of the cluster can have had until `now`. The cluster has gone on after the backup, and its clients know the
    /// versions of that time as tokens of locks.
    #[must_use]
    pub fn version_at(&self, now: u64) -> u64 {
        let age = now.saturating_sub(self.time).min(AGE_MS_MAX);
        self.version.saturating_add(VERSIONS_PER_MS * age)
    }

    /// What the backup has, for a user.
    #[must_use]
    pub fn summary(&self) -> String {
        let keys: u64 = self
            .files
            .iter()
            .flat_map(|file| file.contents.keys.values())
            .sum();
        format!("{keys} keys, {} bytes", self.bytes())
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// The files in the backup's folder.
    pub fn files_in(&self, folder: &Path) -> Vec<BackupFile> {
        let file = |facts: &FileFacts| BackupFile {
            path: folder.join(&facts.name),
            bytes: facts.bytes,
            contents: facts.contents.clone(),
        };
        self.files.iter().map(file).collect()
    }
}

/// Whether a folder has the name of a backup, and not one that a user has given to it.
#[must_use]
pub fn is_name(name: &str) -> bool {
    const LIKE: &str = "0000-00-00T00-00-00Z";
    let fits = |(byte, like): (u8, u8)| byte == like || like == b'0' && byte.is_ascii_digit();
    name.len() == LIKE.len() && name.bytes().zip(LIKE.bytes()).all(fits)
}

impl FileFacts {
    /// Opens the file and checks its size and checksum. `told` hears how many bytes were read since it was last called.
    ///
    /// # Errors
    /// Text for the user.
    pub fn check(&self, folder: &Path, told: &dyn Fn(u64)) -> Result<File, String> {
        let failed = |why: String| format!("{}: {why}", self.name);
        // The name must not lead out of the folder, wherever the manifest comes from.
        if Path::new(&self.name).file_name() != Some(self.name.as_ref()) {
            return Err(failed("it is not the name of a file".into()));
        }
        let read = |e: io::Error| failed(e.to_string());
        let mut file = File::open(folder.join(&self.name)).map_err(read)?;
        let size = file.metadata().map_err(read)?.len();
        if size != self.bytes {
            return Err(failed(format!("it has {size} bytes instead of {}", self.bytes)));
        }
        let (mut sum, mut buffer) = (Sha256::new(), vec![0; READ_BYTES]);
        loop {
            let count = file.read(&mut buffer).map_err(read)?;
            if count == 0 {
                break;
            }
            sum.update(&buffer[..count]);
            told(count as u64);
        }
        if format!("{:x}", sum.finalize()) != self.sha256 {
            return Err(failed("checksum mismatch: the file is corrupt".into()));
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn facts(name: &str, content: &[u8]) -> FileFacts {
        FileFacts {
            name: name.into(),
            bytes: content.len() as u64,
            sha256: format!("{:x}", Sha256::digest(content)),
            contents: Contents {
                keys: [(0, 2), (3, 1)].into(),
                ..Contents::default()
            },
        }
    }

    fn manifest(time: u64) -> Manifest {
        Manifest {
            feeds: Vec::new(),
            format: FORMAT,
            cluster: "ab".into(),
            time,
            nodes: [(1, "0.1.0".into())].into(),
            databases: 16,
            version: 7,
            files: vec![facts("shard-0.rdb", b"some keys")],
            users: None,
            settings: None,
        }
    }

    #[test]
    fn the_newest_manifest_in_a_directory_is_found() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(Manifest::find(dir.path()).is_err());
        for time in [
            20_512 * 86_400_000 + 1000,
            20_513 * 86_400_000,
            11_016 * 86_400_000,
        ] {
            let manifest = manifest(time);
            let folder = dir.path().join(manifest.name());
            fs::create_dir(&folder).expect("a folder");
            manifest.save(&folder).expect("a file");
            assert_eq!(Manifest::find(&folder), Ok((folder, manifest)));
        }
        let (folder, newest) = Manifest::find(dir.path()).expect("there are three");
        assert_eq!(newest.name(), "2026-03-01T00-00-00Z");
        assert!(folder.ends_with(newest.name()));
        let mode = fs::metadata(folder.join(NAME))
            .expect("a file")
            .permissions()
            .mode();
        assert_eq!(mode & 0o77, 0, "others can read it");
        fs::write(folder.join(NAME), r#"{"format": 2}"#).expect("a file");
        let later = Manifest::find(dir.path()).expect_err("it is of a later release");
        assert!(later.contains("newer release"), "{later}");
    }

    #[test]
    fn versions_after_a_restore_are_higher_than_those_that_the_cluster_gave_after_the_backup() {
        let day = 86_400_000;
        let manifest = manifest(20_512 * day);
        assert_eq!(manifest.version_at(manifest.time), manifest.version);
        // Twelve hours with 5000 log entries a second.
        let last = manifest.version + 12 * 3600 * 5000;
        assert!(manifest.version_at(manifest.time + day / 2) > last);
        assert_eq!(manifest.version_at(0), manifest.version, "a clock is behind");
        assert!(manifest.version_at(manifest.time + 4000 * day) < 1 << 37);
    }

    #[test]
    fn a_file_with_another_size_content_or_place_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let check = |facts: &FileFacts| facts.check(dir.path(), &|_| {}).map(drop);
        let right = facts("a.rdb", b"some keys");
        assert!(check(&right).is_err(), "it is missing");
        for (content, is_right) in [
            (&b"some keys"[..], true),
            (&b"some kexs"[..], false),
            (&b"some"[..], false),
        ] {
            fs::write(dir.path().join("a.rdb"), content).expect("a file");
            assert_eq!(check(&right).is_ok(), is_right);
        }
        let elsewhere = FileFacts {
            name: "../a.rdb".into(),
            ..right
        };
        assert!(check(&elsewhere).is_err_and(|why| why.contains("not the name")));
    }
}
