//! Writes keys and libraries of functions as an RDB file, for clients that ask for it by `SYNC`.
//!
//! The file stands for one moment, at which the shards were copied (`cluster/control_plane/backups/cluster_copy.rs`). Memory holds a few parts of it, whatever
//! the cluster has.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;

use crate::connections::output::STALL;
use quorate_base::Result;
use quorate_base::database::{name_of as name_of_key, split};
use quorate_cluster::{ClusterCopy, CopiedShard, Node};
use quorate_machine::rdb::file::{Dialect, FEED_FACT, FileWriter, VERSION_FACT};
use quorate_machine::values::stream::Id;
use quorate_machine::{Libraries, PartStart};

/// How often the nodes hear that copies are needed which come later in the file.
const TOUCH: Duration = Duration::from_secs(60);
/// How long a backup may leave its connection unread. It does so while it uploads a part, which takes minutes on a slow line.
const BACKUP_STALL: Duration = Duration::from_secs(60 * 60);

/// What a file has. `REPLCONF` can choose less than everything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Content {
    #[default]
    All,
    Functions,
    Nothing,
    /// One shard of a backup. The first one has the libraries.
    Shard(CopiedShard),
}

/// An export that can begin.
#[derive(Debug, Clone)]
pub(crate) struct Export {
    libraries: Arc<Libraries>,
    copied: Vec<CopiedShard>,
    /// The number of keys in each database.
    keys: BTreeMap<u16, u64>,
    /// Whether nobody else reads the copies.
    is_owner: bool,
    /// The id of the copy that an export of all keys has made. 0 for any other export.
    pub cut: u64,
    positions: Vec<Position>,
    /// See [`VERSION_FACT`].
    version: Option<String>,
    pub dialect: Dialect,
}

/// The key of a feed, and the id of its last entry before a copy.
pub(crate) type Position = (Bytes, Id);

/// Copies all shards at one moment, and finds that moment in the feeds. A feed that doesn't get there in time is left out.
pub(crate) async fn copy_with_positions(node: &Node) -> Result<(ClusterCopy, Vec<Position>)> {
    let feeds = node.feeds().running_feeds().await;
    let copy = node.copier().copy_all().await?;
    let found = join_all(feeds.iter().map(|feed| node.feeds().feed_position(feed, copy.id))).await;
    let mut positions = Vec::new();
    for (feed, found) in feeds.into_iter().zip(found) {
        match found {
            Ok(id) => positions.push((feed.key, id)),
            Err(error) => tracing::warn!("a backup or export lacks its position in a feed: {error}"),
        }
    }
    Ok((copy, positions))
}

/// The name of a copied shard for clients.
#[must_use]
pub(crate) fn name_of(copied: CopiedShard) -> String {
    let CopiedShard { id, shard, node } = copied;
    format!("{id:016x}/{shard}/{node}")
}

/// The copied shard with this name.
#[must_use]
pub(crate) fn named(name: &[u8]) -> Option<CopiedShard> {
    let mut parts = std::str::from_utf8(name).ok()?.splitn(3, '/');
    Some(CopiedShard {
        id: u64::from_str_radix(parts.next()?, 16).ok()?,
        shard: parts.next()?.parse().ok()?,
        node: parts.next()?.parse().ok()?,
    })
}

impl Export {
    /// Copies what the file will have.
    ///
    /// # Errors
    /// The cluster doesn't answer, or its transactions don't end.
    pub(crate) async fn prepare(node: &Node, content: Content) -> Result<Export> {
        let mut export = Export {
            libraries: Arc::default(),
            copied: Vec::new(),
            keys: BTreeMap::new(),
            is_owner: false,
            cut: 0,
            positions: Vec::new(),
            version: None,
            dialect: Dialect::Redis,
        };
        match content {
            Content::All => {
                let (copy, positions) = copy_with_positions(node).await?;
                (export.cut, export.positions) = (copy.id, positions);
                export.copied = copy.copied().collect();
                export.is_owner = true;
                let version = copy.shards.values().map(|facts| facts.version).max();
                export.version = version.map(|version| format!("{version} {}", node.now()));
                for (&database, &keys) in copy.shards.values().flat_map(|facts| &facts.keys) {
                    *export.keys.entry(database).or_default() += keys;
                }
            }
            Content::Shard(copied) => export.copied.push(copied),
            Content::Functions => export.libraries = node.functions().libraries().await?,
            Content::Nothing => {}
        }
        Ok(export)
    }

    /// Sends the parts of the file, and waits while the receiver is behind.
    ///
    /// # Errors
    /// A node with a copy is away for long, or a value can't be written. The file is incomplete then.
    pub(crate) async fn write(&self, node: &Node, to: Sender<Vec<u8>>) -> io::Result<()> {
        let mut file = FileWriter::begin_for(node.now(), self.dialect);
        for (key, id) in &self.positions {
            let before = format!("{id} {} ", split(key).0);
            file.fact(FEED_FACT, &[before.as_bytes(), &name_of_key(key)].concat());
        }
        if let Some(version) = &self.version {
            file.fact(VERSION_FACT, version.as_bytes());
        }
        for library in self.libraries.iter() {
            file.library(&library.code);
        }
        for (&database, &keys) in &self.keys {
            file.database(database);
            // Both numbers are only hints for the reader. How many keys expire isn't known.
            file.size(keys, 0);
        }
        let mut touched = Instant::now();
        for copied in &self.copied {
            let mut next = Some(PartStart::default());
            while let Some(from) = next {
                let part = node.copier().copied_part(*copied, from, self.dialect).await;
                let (bytes, following) = part.map_err(io::Error::other)?;
                file.add(&bytes);
                send(file.take(), &to).await?;
                next = following;
                if self.is_owner && touched.elapsed() >= TOUCH {
                    touched = Instant::now();
                    node.copier().touch_copies(&self.copied).await;
                }
            }
        }
        send(file.end(), &to).await
    }

    /// For how long the client may read nothing.
    pub(crate) fn stall(&self) -> Duration {
        if self.is_owner || self.copied.is_empty() {
            STALL
        } else {
            BACKUP_STALL
        }
    }

    /// Frees the copies, unless they belong to a backup.
    pub(crate) async fn end(&self, node: &Node) {
        if self.is_owner {
            node.copier().drop_copies(&self.copied).await;
        }
    }
}

async fn send(part: Vec<u8>, to: &Sender<Vec<u8>>) -> io::Result<()> {
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    to.send(part).await.map_err(gone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_shard_is_found_by_its_name() {
        let copied = CopiedShard {
            id: 0xab,
            shard: 3,
            node: 12,
        };
        assert_eq!(name_of(copied), "00000000000000ab/3/12");
        assert_eq!(named(name_of(copied).as_bytes()), Some(copied));
        for wrong in ["", "ab", "ab/3", "ab/3/", "xy/3/12", "ab/3/12/1"] {
            assert_eq!(named(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
