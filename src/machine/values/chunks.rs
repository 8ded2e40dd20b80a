//! A long string in chunks. A copy shares all chunks, and a change costs the same however long the string is.

use std::ops::Range;
use std::sync::LazyLock;

use imbl::Vector;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Blob, diff};
use crate::rules::Rules;

/// Copying this much costs as little as changing a chunk, and a HyperLogLog fits.
const FLAT_BYTES_MAX: usize = 16 << 10;

/// With the header of its [`Blob`], a chunk takes 4 KiB. Snapshots and digests depend on this number.
const CHUNK_BYTES: usize = 4072;

/// All chunks of zeros share this one, so that a sparse bitmap is created quickly.
static ZEROS: LazyLock<Blob> = LazyLock::new(|| Blob::from(&[0; CHUNK_BYTES][..]));

#[derive(Debug, Clone, Default)]
pub struct Chunks {
    /// All are full. The last one is padded with zeros.
    all: Vector<Blob>,
    len: usize,
    /// Sum of the chunks' shares.
    digest: u64,
}

fn share(position: usize, hash: u64) -> u64 {
    xxh3_64_with_seed(&(position as u64).to_le_bytes(), hash)
}

/// The chunks that a range of bytes touches, each with its part of the range.
fn parts(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    (range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)).map(move |position| {
        let begin = position * CHUNK_BYTES;
        (
            position,
            range.start.saturating_sub(begin)..(range.end - begin).min(CHUNK_BYTES),
        )
    })
}

impl Chunks {
    /// Whether a string of this length is divided into chunks when a part of it is changed.
    pub(crate) fn suit(len: usize, rules: Rules) -> bool {
        len > FLAT_BYTES_MAX && rules >= Rules::COMPACT_VALUES
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest ^ self.len as u64
    }

    pub(super) fn digest_by_walk(&self) -> u64 {
        let chunks = self.all.iter().enumerate();
        let shares = chunks.map(|(position, chunk)| share(position, xxh3_64(chunk)));
        shares.fold(0, u64::wrapping_add) ^ self.len as u64
    }

    fn push(&mut self, chunk: Blob) {
        self.digest = self.digest.wrapping_add(share(self.all.len(), chunk.hash()));
        self.all.push_back(shared(chunk));
    }

    /// Appends zeros until the string has at least this length.
    pub(crate) fn extend(&mut self, len: usize) {
        self.len = self.len.max(len);
        while self.all.len() * CHUNK_BYTES < self.len {
            self.push(ZEROS.clone());
        }
    }

    /// Copies a range, which must lie within the string.
    pub(super) fn read(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(range.len());
        for (position, part) in parts(range) {
            bytes.extend_from_slice(&self.all[position][part]);
        }
        bytes
    }

    /// The ranges of this string outside of which it equals `before`, padded with zeros. `before` must not be longer.
    pub(crate) fn changed_since(&self, before: &Chunks) -> Vec<Range<usize>> {
        let (mut positions, common) = (diff::of_vectors(&before.all, &self.all), before.all.len());
        positions.extend((common..self.all.len()).filter(|&at| !diff::is_same(&self.all[at], &ZEROS)));
        let range = |position| position * CHUNK_BYTES..self.len.min((position + 1) * CHUNK_BYTES);
        positions.into_iter().map(range).collect()
    }

    /// Overwrites bytes, and extends the string if it ends before them.
    pub(crate) fn write(&mut self, at: usize, mut bytes: &[u8]) {
        self.extend(at + bytes.len());
        for (position, part) in parts(at..at + bytes.len()) {
            let (here, later) = bytes.split_at(part.len());
            bytes = later;
            if self.all[position][part.clone()] == *here {
                continue;
            }
            let mut changed = [0; CHUNK_BYTES];
            changed.copy_from_slice(&self.all[position]);
            changed[part].copy_from_slice(here);
            let new = shared(Blob::from(&changed[..]));
            self.digest = self.digest.wrapping_add(share(position, new.hash()));
            let old = self.all.set(position, new);
            self.digest = self.digest.wrapping_sub(share(position, old.hash()));
        }
    }
}

fn shared(chunk: Blob) -> Blob {
    let is_zeros = chunk.hash() == ZEROS.hash() && chunk == *ZEROS;
    if is_zeros { ZEROS.clone() } else { chunk }
}

/// Compares digests first, so that a changed string is told from its predecessor at once.
impl PartialEq for Chunks {
    fn eq(&self, other: &Chunks) -> bool {
        (self.len, self.digest) == (other.len, other.digest)
            && (self.all.ptr_eq(&other.all) || self.changed_since(other).is_empty())
    }
}

impl Eq for Chunks {}

impl Serialize for Chunks {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.len, &self.all).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Chunks {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Decoded as a `Vec`, because imbl's own decoder allocates whatever length the input claims.
        let (len, all) = <(usize, Vec<Blob>)>::deserialize(deserializer)?;
        if all.len() != len.div_ceil(CHUNK_BYTES) || all.iter().any(|chunk| chunk.len() != CHUNK_BYTES) {
            return Err(D::Error::custom("the chunks of a string don't fit its length"));
        }
        let mut chunks = Chunks {
            len,
            ..Chunks::default()
        };
        for chunk in all {
            chunks.push(chunk);
        }
        Ok(chunks)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_base::codec;

    proptest! {
        #[test]
        fn chunks_behave_like_plain_bytes(writes in prop::collection::vec((0..20_000_usize, 0..9000_usize, 0..3_u8), 1..12)) {
            let (mut chunks, mut model) = (Chunks::default(), Vec::new());
            for (at, len, byte) in writes {
                let (before, was) = (chunks.clone(), model.clone());
                chunks.write(at, &vec![byte; len]);
                model.resize(model.len().max(at + len), 0);
                model[at..at + len].fill(byte);
                prop_assert!(chunks.read(0..chunks.len()) == model);
                prop_assert!(chunks.read(at / 2..at) == model[at / 2..at]);
                prop_assert!(before.read(0..before.len()) == was, "a copy doesn't change");
                prop_assert_eq!(before == chunks, was == model);
            }
            prop_assert_eq!(chunks.digest(), chunks.digest_by_walk());
            let decoded: Chunks = codec::decode_whole(&codec::encode(&chunks).expect("it encodes")).expect("it decodes");
            prop_assert!(decoded == chunks);
        }
    }

    #[test]
    fn chunks_that_do_not_fit_the_length_are_refused() {
        for (len, bytes) in [(CHUNK_BYTES + 1, CHUNK_BYTES), (5, 5)] {
            let encoded = codec::encode(&(len, vec![Blob::from(&vec![1; bytes][..])])).expect("it encodes");
            assert!(codec::decode_whole::<Chunks>(&encoded).is_err());
        }
    }
}
