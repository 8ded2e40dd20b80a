//! Computes the digests by which the replicas of a group are compared while the cluster runs.
//!
//! ```text
//!  keys: sum of the hashes of all keys, each with its value, version and expiry     updated at every write
//!  rest: hash of everything else, in its encoded form                               computed on request
//! ```
//!
//! A sum doesn't depend on the order of writes, so a replica that started from a snapshot has the same digest as one that applied the
//! whole log. The rest consists of locks, intents, finished attempts, parked requests, the reply table, times and function libraries; for
//! a coordinator, it is the whole state. It is usually small. If it is large, only its first [`DIGEST_REST_BYTES_MAX`] bytes are hashed,
//! which are the same ones on every replica.
//!
//! Not here: finding values that have changed in memory without a write. [`Machine::digest`] does that, by a walk over all keys.

use std::{fmt, io};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::feed::Queues;
use super::keyspace::Stored;
use super::{Machine, Rules};
use quorate_base::Millis;
use quorate_base::bounds::DIGEST_REST_BYTES_MAX;
use quorate_base::codec::{self, CodecError};

/// The encoded rest is hashed in chunks of this size.
const CHUNK_BYTES: usize = 4 << 10;

/// The digest of a replica's state. Equal on all replicas of a group at equal log indexes (P8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Digest {
    pub keys: u64,
    pub rest: u64,
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.keys, self.rest)
    }
}

/// A key's summand in the digest.
/// `version` is the one that it gets where it arrives.
pub(super) fn share_at(key: Stored<'_>, version: u64) -> u64 {
    share_of(key.name(), key.expires(), version, key.value().hash())
}

/// As [`share_at`], but computes the value's hash from its bytes instead of using the stored one.
pub(super) fn share_by_bytes(key: Stored<'_>) -> u64 {
    share_of(
        key.name(),
        key.expires(),
        key.version(),
        key.value().hash_by_bytes(),
    )
}

/// As [`share_at`], from the parts of an object. `value` is the hash of its value.
pub(super) fn share_of(key: &[u8], expires: Option<Millis>, version: u64, value: u64) -> u64 {
    // Odd constants (of SplitMix64) give versions and expiries different effects. No expiry is 0, so an expiry at time 0 is 1.
    const VERSION: u64 = 0xbf58_476d_1ce4_e5b9;
    const EXPIRY: u64 = 0x94d0_49bb_1331_11eb;
    let expires = expires.map_or(0, |at| at.wrapping_add(1));
    let seed = value ^ version.wrapping_mul(VERSION) ^ expires.wrapping_mul(EXPIRY);
    xxh3_64_with_seed(key, seed)
}

impl Machine {
    /// The digest of the current state. The keys' sum is always up to date, so only the rest is walked.
    ///
    /// # Errors
    /// The state cannot be encoded.
    pub fn running_digest(&self) -> Result<Digest, CodecError> {
        let mut digest = self.digest_of_state()?;
        if self.rules() > Rules::FIRST {
            digest.rest ^= hash_of(&self.rules())?;
        }
        if self.rules() >= Rules::LASTING_SESSIONS {
            digest.rest ^= match self {
                Machine::Shard(shard) => hash_of(&shard.head.sessions.summary())?,
                Machine::Coordinator(coordinator) => hash_of(&coordinator.outcomes.summary())?,
            };
        }
        Ok(digest)
    }

    fn digest_of_state(&self) -> Result<Digest, CodecError> {
        Ok(match self {
            Machine::Shard(shard) => {
                let (keyspace, head) = shard.parts();
                Digest {
                    keys: keyspace.digest(),
                    // The parts are hashed separately, so that a long reply table can't push the libraries out of the hashed bytes.
                    rest: hash_of(head)?
                        ^ hash_if(shard.libraries().version() > 0, shard.libraries())?
                        ^ hash_of_queues(&keyspace.queues)?
                        ^ hash_if(!shard.slots().is_new(), shard.slots())?,
                }
            }
            Machine::Coordinator(coordinator) => Digest {
                keys: 0,
                rest: hash_of(coordinator)?
                    ^ coordinator.map().map_or(Ok(0), hash_of)?
                    ^ hash_if(coordinator.users.version() > 0, &*coordinator.users)?
                    ^ hash_if(coordinator.settings.version() > 0, &*coordinator.settings)?
                    ^ hash_if(!coordinator.claims.is_empty(), &coordinator.claims)?,
            },
        })
    }
}

/// 0 for a part of the state that is not in use.
fn hash_if<T: Serialize>(is_used: bool, part: &T) -> Result<u64, CodecError> {
    if is_used { hash_of(part) } else { Ok(0) }
}

/// 0 without feeds.
fn hash_of_queues(queues: &Queues) -> Result<u64, CodecError> {
    if queues.is_empty() {
        return Ok(0);
    }
    hash_of(&queues.summary())
}

fn hash_of<T: Serialize>(value: &T) -> Result<u64, CodecError> {
    let mut hashing = Hashing {
        state: 0,
        chunk: Vec::with_capacity(2 * CHUNK_BYTES),
        left: DIGEST_REST_BYTES_MAX.get(),
    };
    let encoded = codec::encode_to(value, &mut hashing);
    if !DIGEST_REST_BYTES_MAX.note_if(hashing.left == 0) {
        encoded?;
    }
    hashing.close_chunk();
    Ok(hashing.state)
}

struct Hashing {
    state: u64,
    chunk: Vec<u8>,
    left: usize,
}

impl Hashing {
    fn close_chunk(&mut self) {
        self.state = xxh3_64_with_seed(&self.chunk, self.state);
        self.chunk.clear();
    }
}

impl io::Write for Hashing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.left == 0 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let taken = bytes.len().min(CHUNK_BYTES).min(self.left);
        self.left -= taken;
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() >= CHUNK_BYTES {
            self.close_chunk();
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
