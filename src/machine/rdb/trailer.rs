//! The trailer of every payload: the RDB version (2 bytes) and a CRC-64 of everything before it (8 bytes), both little endian.

use crc_fast::{CrcAlgorithm, Digest};

use super::is_expiring_hash;

/// The version of Redis 7.0, which refuses later ones.
const WRITTEN: u16 = 10;
/// The version of Redis 7.4, the first that reads hashes with fields that expire.
const WRITTEN_FOR_EXPIRING_HASHES: u16 = 12;

const VERSION_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 8;
/// The size of a trailer.
pub const BYTES: usize = VERSION_BYTES + CHECKSUM_BYTES;

/// Redis's checksum of payloads and files. `before` is that of the bytes in front of these, or 0.
#[must_use]
pub fn checksum(before: u64, bytes: &[u8]) -> u64 {
    let mut sum = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, before);
    sum.update(bytes);
    sum.finalize()
}

/// Appends the trailer to a body.
#[must_use]
pub fn seal(mut body: Vec<u8>) -> Vec<u8> {
    let version = if body.first().is_some_and(|form| is_expiring_hash(*form)) {
        WRITTEN_FOR_EXPIRING_HASHES
    } else {
        WRITTEN
    };
    body.extend_from_slice(&version.to_le_bytes());
    let sum = checksum(0, &body);
    body.extend_from_slice(&sum.to_le_bytes());
    body
}

/// Returns the body of a payload, or `None` if the trailer is missing or its checksum is wrong. Every version is
/// accepted: later servers keep the encodings of existing types, and a new type is refused when its code is read.
#[must_use]
pub fn open(payload: &[u8]) -> Option<&[u8]> {
    let (summed, sum) = payload.split_last_chunk::<CHECKSUM_BYTES>()?;
    let (body, _) = summed.split_last_chunk::<VERSION_BYTES>()?;
    (checksum(0, summed) == u64::from_le_bytes(*sum)).then_some(body)
}

/// The version that a payload's trailer states; 0 if the payload is too short for one.
#[must_use]
pub fn version(payload: &[u8]) -> u16 {
    let version = payload.split_last_chunk::<CHECKSUM_BYTES>();
    let version = version.and_then(|(summed, _)| summed.split_last_chunk::<VERSION_BYTES>());
    version.map_or(0, |(_, version)| u16::from_le_bytes(*version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_the_same_wherever_the_bytes_are_cut() {
        let bytes: Vec<u8> = (0..1500_u32).map(|at| (at * at % 251) as u8).collect();
        for cut in 0..=bytes.len() {
            let (first, second) = bytes.split_at(cut);
            assert_eq!(checksum(0, first), crc64::crc64(0, first), "{cut}");
            assert_eq!(checksum(checksum(0, first), second), crc64::crc64(0, &bytes));
        }
    }

    #[test]
    fn the_trailer_equals_redis_and_detects_damage() {
        // What Redis 7.0 replies to `DUMP k` after `SET k 7`.
        let seven = b"\x00\xc0\x07\x0a\x00\x74\xcd\x48\xa2\x83\xab\xce\x92";
        assert_eq!(open(seven).map(<[u8]>::len), Some(3));
        assert_eq!(seal(vec![0, 0xc0, 7]), seven);
        for at in 0..seven.len() {
            let mut damaged = seven.to_vec();
            damaged[at] ^= 1;
            assert_eq!(open(&damaged), None, "byte {at}");
            assert_eq!(open(&seven[..at]), None, "cut at {at}");
        }
        // The versions of Redis 8 and Valkey 9.
        for version in [12u16, 80] {
            let mut later = vec![0, 0xc0, 7];
            later.extend_from_slice(&version.to_le_bytes());
            later.extend_from_slice(&crc64::crc64(0, &later).to_le_bytes());
            assert_eq!(open(&later), Some(&later[..3]));
            assert_eq!(super::version(&later), version);
        }
    }
}
