//! The journal's record types, and their encoding in a frame's payload.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_base::codec::{self, CodecError};

/// A change to one group's log. Replaying all records in order yields the group's [`super::GroupLog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// Consecutive entries from index `first`. They replace all earlier entries at or after `first`.
    Append {
        group: u32,
        first: u64,
        entries: Vec<Bytes>,
    },
    /// Removes the entries from index `from`.
    Truncate {
        group: u32,
        from: u64,
    },
    /// Removes the entries up to index `upto`, whose log id is `id`.
    Purge {
        group: u32,
        upto: u64,
        id: Bytes,
    },
    Vote {
        group: u32,
        vote: Bytes,
    },
    /// The last known commit index. Written only together with a frame that another record needs.
    Committed {
        group: u32,
        id: Bytes,
    },
    /// The current snapshot: its directory's name, and its metadata.
    Snapshot {
        group: u32,
        name: String,
        meta: Bytes,
    },
    /// Copies of existing entries, written so that their old segment can be reused. A replay that starts
    /// after the old segment gets the entries from here.
    Keep {
        group: u32,
        first: u64,
        entries: Vec<Bytes>,
    },
    /// The replica was removed from this node: its entries, commit index and snapshot are gone. Its vote stays.
    Remove {
        group: u32,
    },
    /// The id of the last entry that the replica had when it was removed. `None`: it has that much log again.
    Had {
        group: u32,
        id: Option<Bytes>,
    },
}

impl Record {
    #[must_use]
    pub fn group(&self) -> u32 {
        match self {
            Record::Append { group, .. }
            | Record::Truncate { group, .. }
            | Record::Purge { group, .. }
            | Record::Vote { group, .. }
            | Record::Committed { group, .. }
            | Record::Snapshot { group, .. }
            | Record::Keep { group, .. }
            | Record::Remove { group }
            | Record::Had { group, .. } => *group,
        }
    }
}

/// Appends the encoded records to `buffer`. Returns the buffer's length after each record.
pub(super) fn encode(records: &[Record], buffer: &mut Vec<u8>) -> Result<Vec<usize>, CodecError> {
    codec::encode_onto(&records.len(), buffer)?;
    let encode_one = |record| codec::encode_onto(record, buffer).map(|()| buffer.len());
    records.iter().map(encode_one).collect()
}

/// Decodes a frame's payload: its records, and the offset at which each one ends.
///
/// # Errors
/// The codec's.
pub(super) fn decode(bytes: &[u8]) -> Result<Vec<(Record, usize)>, CodecError> {
    let (count, mut at): (usize, usize) = codec::decode_prefix(bytes)?;
    let mut records = Vec::new();
    for _ in 0..count {
        let (record, used) = codec::decode_front(&bytes[at..])?;
        at += used;
        records.push((record, at));
    }
    match bytes.len() - at {
        0 => Ok(records),
        left => Err(CodecError::Trailing(left)),
    }
}

/// Offsets of the bytes of a record's entries, for a record that ends at `end`. Entries are a record's last
/// field, each with its length in front.
pub(super) fn entries_at(record: &Record, end: usize) -> Vec<usize> {
    let (Record::Append { entries, .. } | Record::Keep { entries, .. }) = record else {
        return Vec::new();
    };
    let mut end = end;
    let mut at: Vec<usize> = entries
        .iter()
        .rev()
        .map(|entry| {
            let begin = end - entry.len();
            end = begin - codec::length_bytes(entry.len());
            begin
        })
        .collect();
    at.reverse();
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_at_finds_each_entry_in_the_frame() {
        let sizes = [0, 1, 250, 251, 300, 65_535, 65_536, 70_000];
        let entries = |salt| -> Vec<Bytes> {
            let entry = |(n, &size): (usize, &usize)| Bytes::from(vec![n as u8 + salt; size]);
            sizes.iter().enumerate().map(entry).collect()
        };
        let records = [
            Record::Truncate { group: 300, from: 1 },
            Record::Append {
                group: 1,
                first: 1 << 40,
                entries: entries(1),
            },
            Record::Vote {
                group: 1,
                vote: Bytes::from_static(b"vote"),
            },
            Record::Keep {
                group: 70_000,
                first: 7,
                entries: entries(100),
            },
            Record::Remove { group: 7 },
            Record::Had {
                group: 7,
                id: Some(Bytes::from_static(b"id")),
            },
        ];
        let mut buffer = vec![9; 28];
        let ends = encode(&records, &mut buffer).expect("encodes");
        let decoded = decode(&buffer[28..]).expect("decodes");
        assert_eq!(decoded.iter().map(|(_, end)| end + 28).collect::<Vec<_>>(), ends);
        for (record, (read, end)) in records.iter().zip(&decoded) {
            assert_eq!(record, read);
            let (Record::Append { entries, .. } | Record::Keep { entries, .. }) = read else {
                assert!(entries_at(read, *end).is_empty());
                continue;
            };
            let found = entries_at(read, *end);
            assert_eq!(found.len(), entries.len());
            for (at, entry) in found.into_iter().zip(entries) {
                assert_eq!(&buffer[28 + at..][..entry.len()], &entry[..]);
            }
        }
    }
}
