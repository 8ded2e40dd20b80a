//! Small records of a node beside its identity, such as the last cluster map that it has seen. Their content is opaque here.
//!
//! sled would store a large value as a file of its own, and never sync it. So a record is written in pieces. It has two copies: a new value
//! replaces the older one, and then the record's head names it. So the head names a whole copy whenever the process ends.

use std::io;

use serde::{Deserialize, Serialize};

use super::Store;
use quorate_base::codec;
use quorate_base::limits::SNAPSHOT_CHUNK_BYTES;

#[derive(Debug, Serialize, Deserialize)]
struct Head {
    /// The copy that counts, 0 or 1.
    copy: u8,
    bytes: u64,
    checksum: u32,
}

/// The database's key for a piece of a record.
fn key(name: &str, copy: u8, number: usize) -> Vec<u8> {
    format!("{name}/{copy}/{number}").into_bytes()
}

impl Store {
    fn head(&self, name: &str) -> io::Result<Option<Head>> {
        match self.db.get(name.as_bytes())? {
            Some(head) => codec::decode(&head).map(Some).map_err(io::Error::other),
            None => Ok(None),
        }
    }

    /// Reads a record. `None` if there is none.
    ///
    /// # Errors
    /// I/O errors, and `InvalidData` for a damaged record.
    pub fn record(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.stored(name)?.inspect(|value| self.update_copy(name, value)))
    }

    pub(super) fn stored(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(head) = self.head(name)? else {
            return Ok(None);
        };
        let damaged = || {
            let why = format!("the record {name:?} is corrupt");
            io::Error::new(io::ErrorKind::InvalidData, why)
        };
        let length = usize::try_from(head.bytes).map_err(io::Error::other)?;
        let mut value = Vec::new();
        for number in 0..length.div_ceil(SNAPSHOT_CHUNK_BYTES) {
            let piece = self.db.get(&key(name, head.copy, number))?;
            value.extend(piece.ok_or_else(damaged)?);
        }
        if value.len() != length || crc32fast::hash(&value) != head.checksum {
            return Err(damaged());
        }
        Ok(Some(value))
    }

    /// Writes a record; it is durable when this returns. After an error, the record has its old or its new value.
    ///
    /// # Errors
    /// I/O errors.
    pub fn keep(&self, name: &str, value: &[u8]) -> io::Result<()> {
        self.copy(name, value)?;
        // With a damaged head, neither copy counts.
        let before = self.head(name).ok().flatten();
        let copy = before.map_or(0, |head| u8::from(head.copy == 0));
        for (number, piece) in value.chunks(SNAPSHOT_CHUNK_BYTES).enumerate() {
            self.db.put(&key(name, copy, number), piece)?;
        }
        self.db.sync()?;
        let head = Head {
            copy,
            bytes: value.len() as u64,
            checksum: crc32fast::hash(value),
        };
        let head = codec::encode(&head).map_err(io::Error::other)?;
        self.db.put(name.as_bytes(), &head)?;
        self.note_copy(name, value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open_store;

    #[test]
    fn records_of_any_size_are_replaced_and_outlive_the_process() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = open_store(dir.path()).expect("opens");
        assert_eq!(store.record("map").expect("reads"), None);
        for size in [0, 1, SNAPSHOT_CHUNK_BYTES, 3 * SNAPSHOT_CHUNK_BYTES + 1, 7] {
            let value = vec![7; size];
            store.keep("map", &value).expect("writes");
            assert_eq!(store.record("map").expect("reads"), Some(value), "{size}");
        }
        store.keep("other", b"b").expect("writes");
        drop(store);
        let store = open_store(dir.path()).expect("opens again");
        assert_eq!(store.record("map").expect("reads"), Some(vec![7; 7]));
        store.db.put(&key("other", 0, 0), b"c").expect("writes");
        let error = store.record("other").expect_err("damaged");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
