//! The manifest of a backup: its contents, and the moment that it stands for.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use quorate::base::date;
use quorate::import::{Contents, Readable};
use serde::{Deserialize, Serialize};

use super::blob::Blob;
use super::place::Place;

pub const NAME: &str = "manifest.json";
/// The version of the format. Others are refused.
pub const FORMAT: u32 = 1;
/// A larger file is no manifest.
const BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The cluster's id.
    pub cluster: String,
    /// The moment of which all files are, in milliseconds since 1970. By the clocks, even if replicated time was ahead of them: otherwise the
    /// backup would count as the newest long after later ones.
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
    /// How far the shard's replicated time was ahead of the clocks, and with it the expiries and other times in the file.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ahead_ms: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Manifest {
    /// Writes it into the folder of its backup. It is on disk when this returns.
    pub fn save(&self, folder: &Path) -> io::Result<()> {
        let mut options = OpenOptions::new();
        // Only the owner may read it, since it has the hashes of passwords.
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(folder.join(NAME))?;
        file.write_all(&self.json()?)?;
        file.sync_all()
    }

    pub fn json(&self) -> io::Result<Vec<u8>> {
        let mut json = serde_json::to_vec_pretty(self)?;
        json.push(b'\n');
        Ok(json)
    }

    /// # Errors
    /// Of the kind `InvalidData` if it is damaged or of a later release.
    pub fn read(blob: &Blob) -> io::Result<Manifest> {
        let invalid = |why: String| io::Error::new(ErrorKind::InvalidData, format!("{}: {why}", blob.name()));
        let mut text = Vec::new();
        blob.reader()?.take(BYTES_MAX).read_to_end(&mut text)?;
        let format =
            serde_json::from_slice::<serde_json::Value>(&text).map_err(|e| invalid(e.to_string()))?;
        if format["format"] != FORMAT {
            let why = format!("unknown backup format {}: use a newer release", format["format"]);
            return Err(invalid(why));
        }
        serde_json::from_slice(&text).map_err(|e| invalid(e.to_string()))
    }

    /// `None`: the folder has none, and so is no backup.
    pub fn of_folder(folder: &Place) -> io::Result<Option<Manifest>> {
        match folder.join(NAME).blob() {
            Ok(blob) => Manifest::read(&blob).map(Some),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            // S3 gives this answer for missing objects if only some prefixes may be listed.
            Err(e) if e.kind() == ErrorKind::PermissionDenied && !folder.list()?.contains(NAME) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// The name of the backup's folder. Later ones have higher names.
    #[must_use]
    pub fn name(&self) -> String {
        name_at(self.time)
    }

    /// A version that no key of the cluster can have had until `now`. The cluster has gone on after the backup, and its clients know the
    /// versions of that time as tokens of locks.
    #[must_use]
    pub fn version_at(&self, now: u64) -> u64 {
        /// More than clocks differ, and than what a recovery or the promotion of a standby has added for that since the backup.
        const MARGIN_MS: u64 = 2 * 3_600_000;
        quorate::machine::version_bound(self.version, self.time, now + MARGIN_MS)
    }

    /// The highest [`FileFacts::ahead_ms`].
    #[must_use]
    pub fn ahead_ms(&self) -> u64 {
        self.files.iter().map(|file| file.ahead_ms).max().unwrap_or(0)
    }

    /// What the backup has, for a user.
    #[must_use]
    pub fn summary(&self) -> String {
        let partial = if self.is_partial() {
            " (taken during an import or restore)"
        } else {
            ""
        };
        format!("{} keys, {} bytes{partial}", self.keys(), self.bytes())
    }

    /// See [`Contents::is_partial`].
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.files.iter().any(|file| file.contents.is_partial)
    }

    /// Whether a restore gives back all keys that the cluster had.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        !self.is_partial() && self.files.iter().all(|file| file.contents.refused.is_empty())
    }

    #[must_use]
    pub fn keys(&self) -> u64 {
        self.files
            .iter()
            .flat_map(|file| file.contents.keys.values())
            .sum()
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    #[must_use]
    pub fn has_files_among(&self, names: &BTreeSet<String>) -> bool {
        self.files.iter().all(|file| names.contains(&file.name))
    }
}

/// The name of a backup of this moment.
#[must_use]
pub fn name_at(time: u64) -> String {
    let text = date::text(time).replace(':', "-");
    format!("{}Z", text.split_once('.').map_or(&*text, |(seconds, _)| seconds))
}

/// Whether a folder has the name of a backup, and not one that a user has given to it.
#[must_use]
pub fn is_name(name: &str) -> bool {
    const LIKE: &str = "0000-00-00T00-00-00Z";
    let fits = |(byte, like): (u8, u8)| byte == like || like == b'0' && byte.is_ascii_digit();
    name.len() == LIKE.len() && name.bytes().zip(LIKE.bytes()).all(fits)
}

#[must_use]
pub fn shard_name(shard: u16) -> String {
    format!("shard-{shard}.rdb")
}

#[must_use]
pub fn is_shard_name(name: &str) -> bool {
    let number = name.trim_matches(|c: char| !c.is_ascii_digit());
    number.parse::<u16>().is_ok_and(|shard| shard_name(shard) == name)
}

impl FileFacts {
    pub fn check_size(&self, blob: &Blob) -> io::Result<()> {
        if blob.bytes == self.bytes {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "it has {} bytes instead of {}",
            blob.bytes, self.bytes
        )))
    }
}
