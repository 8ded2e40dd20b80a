//! The identity of a data directory: which node and cluster it belongs to. Checked at every start.

use std::io;

use serde::{Deserialize, Serialize};

use super::Store;
use quorate_base::{NodeId, codec};

/// Version of all on-disk formats. Other versions are refused.
const FORMAT_VERSION: u32 = 2;
pub(super) const NAME: &str = "identity";
const KEY: &[u8] = NAME.as_bytes();

/// The file that marks a data directory as a copy. It is not a record, so that an operator can delete it.
pub const COPY_MARK: &str = "is-copy";

/// What a data directory stores about its node and cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    pub cluster_id: u128,
    pub node_id: NodeId,
    /// Shards, coordinators, virtual nodes and replication: the settings that decide where keys are stored.
    pub layout: String,
    /// True for a node that joined an existing cluster with an empty directory. It has lost its votes, so it
    /// grants none until it has caught up with what the cluster had committed.
    pub refilling: bool,
}

/// Why a data directory cannot be used by this node.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot read the identity: {0}")]
    Io(#[from] io::Error),
    #[error("format version {found}, this program reads {FORMAT_VERSION}")]
    Format { found: u32 },
    #[error(
        "it belongs to node {found}, not to node {wanted}. Give node {wanted} its own directory, or an empty one, which its peers refill"
    )]
    Node { found: NodeId, wanted: NodeId },
    #[error(
        "it was written with '{found}', the config says '{wanted}': keys would be looked up in the wrong shards. Undo the change of \
         the config; `quorate shards set` and `quorate replicas set` change a running cluster"
    )]
    Layout { found: String, wanted: String },
    #[error(
        "it is a copy of a directory on which its node has gone on, or its cluster was recovered without it. So it lacks what has been \
         acknowledged since. Use the original, or an empty directory. If this is the last copy of the data, delete the file {COPY_MARK} in it"
    )]
    Copy,
}

impl Identity {
    #[must_use]
    pub fn new(cluster_id: u128, node_id: NodeId, layout: String, refilling: bool) -> Identity {
        Identity {
            format: FORMAT_VERSION,
            cluster_id,
            node_id,
            layout,
            refilling,
        }
    }

    /// The same identity, for a node that has caught up.
    #[must_use]
    pub fn refilled(self) -> Identity {
        Identity {
            refilling: false,
            ..self
        }
    }

    /// Reads the identity, whichever node and cluster it names. `None` for a new directory.
    ///
    /// # Errors
    /// It can't be read, or has another format.
    pub fn find(store: &Store) -> Result<Option<Identity>, IdentityError> {
        let Some(bytes) = store.db.get(KEY)? else {
            return Ok(None);
        };
        let (format, _) = codec::decode_prefix::<u32>(&bytes).map_err(io::Error::other)?;
        if format != FORMAT_VERSION {
            return Err(IdentityError::Format { found: format });
        }
        let found = codec::decode(&bytes).map_err(io::Error::other)?;
        store.update_copy(NAME, &bytes);
        Ok(Some(found))
    }

    /// Reads the identity and compares it with the config's node id and layout. `None` for a new directory.
    ///
    /// # Errors
    /// [`IdentityError`], which says what differs.
    pub fn load(store: &Store, node_id: NodeId, layout: &str) -> Result<Option<Identity>, IdentityError> {
        let Some(found) = Identity::find(store)? else {
            return Ok(None);
        };
        found.check(node_id, layout)?;
        Ok(Some(found))
    }

    /// Compares the identity with the config's node id and layout.
    ///
    /// # Errors
    /// [`IdentityError`], which says what differs.
    pub fn check(&self, node_id: NodeId, layout: &str) -> Result<(), IdentityError> {
        if self.node_id != node_id {
            return Err(IdentityError::Node {
                found: self.node_id,
                wanted: node_id,
            });
        }
        if self.layout != layout {
            return Err(IdentityError::Layout {
                found: self.layout.clone(),
                wanted: layout.into(),
            });
        }
        Ok(())
    }

    /// Writes the identity; it is durable when this returns.
    ///
    /// # Errors
    /// I/O errors.
    pub fn save(&self, store: &Store) -> io::Result<()> {
        store.keep_identity(&codec::encode(self).map_err(io::Error::other)?)
    }
}

impl Store {
    /// Keeps nodes from starting on this directory. Durable when this returns.
    ///
    /// # Errors
    /// I/O errors.
    pub fn mark_as_copy(&self) -> io::Result<()> {
        self.disk.create(COPY_MARK, 0)
    }

    /// # Errors
    /// [`IdentityError::Copy`] after [`Store::mark_as_copy`], and I/O errors.
    pub fn refuse_copy(&self) -> Result<(), IdentityError> {
        self.disk
            .read(COPY_MARK)?
            .map_or(Ok(()), |_| Err(IdentityError::Copy))
    }

    pub(super) fn keep_identity(&self, encoded: &[u8]) -> io::Result<()> {
        self.copy(NAME, encoded)?;
        self.db.put(KEY, encoded)?;
        self.db.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open_store;

    #[test]
    fn a_directory_of_another_node_or_layout_is_refused() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = open_store(dir.path()).expect("opens");
        assert!(Identity::load(&store, 1, "a").expect("reads").is_none());
        let identity = Identity::new(9, 1, "a".into(), false);
        identity.save(&store).expect("saves");
        drop(store);
        let store = open_store(dir.path()).expect("opens again");
        assert_eq!(Identity::load(&store, 1, "a").expect("reads"), Some(identity));
        assert!(matches!(
            Identity::load(&store, 2, "a"),
            Err(IdentityError::Node { found: 1, wanted: 2 })
        ));
        assert!(matches!(
            Identity::load(&store, 1, "b"),
            Err(IdentityError::Layout { .. })
        ));
    }
}
