//! Hash slots, as Redis Cluster computes them (redis.io, "Redis cluster specification", key distribution
//! model).

use memchr::memchr;

use super::database::split;

/// Number of slots.
pub const SLOTS: u16 = 16384;

/// The part of a name that is hashed: what is between the first `{` and the next `}`, or all of it if there is nothing.
#[must_use]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr(b'{', key) else {
        return key;
    };
    let rest = &key[open + 1..];
    match memchr(b'}', rest) {
        Some(close) if close > 0 => &rest[..close],
        _ => key,
    }
}

/// The slot of a key. It has the same one in each database.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    slot_of_name(split(key).1)
}

/// The slot of a key with this name: CRC16 (XMODEM) of its hashed part, modulo [`SLOTS`].
#[must_use]
pub fn slot_of_name(name: &[u8]) -> u16 {
    // Leading zeros don't change this CRC, so the incomplete word comes first.
    let (head, words) = hash_tag(name).as_rchunks();
    let head = head.iter().fold(0, |word, &byte| word << 8 | u64::from(byte));
    let next = |crc, word: &[u8; 8]| crc16(u64::from(crc) << 48 ^ u64::from_be_bytes(*word));
    words.iter().fold(crc16(head), next) % SLOTS
}

/// The CRC of eight bytes: the remainder of `word` · x¹⁶ divided by x¹⁶ + x¹² + x⁵ + 1. Each lookup of a key needs it, and the tables of
/// CRC crates cost cache misses.
fn crc16(word: u64) -> u16 {
    // With u = x⁻⁴ + x⁻¹¹ + x⁻¹⁶, the quotient is word / (1 + u), which in 64 bits is word · (1 + u)(1 + u²)(1 + u⁴)(1 + u⁸).
    let mut quotient = word ^ word >> 4 ^ word >> 11 ^ word >> 16;
    quotient ^= quotient >> 8 ^ quotient >> 22 ^ quotient >> 32;
    quotient ^= quotient >> 16 ^ quotient >> 44;
    quotient ^= quotient >> 32;
    (quotient << 12 ^ quotient << 5 ^ quotient) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_redis_cluster() {
        // From `redis-cli CLUSTER KEYSLOT`, Redis 7.0.15.
        for (key, slot) in [
            ("b", 3300),
            ("f", 3168),
            ("a", 15495),
            ("foo", 12182),
            ("123456789", 12739),
            ("a name of more than twice sixteen bytes", 3492),
        ] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
    }

    proptest::proptest! {
        #[test]
        fn slots_match_the_crc_crate(name: Vec<u8>) {
            let crc = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM).checksum(hash_tag(&name));
            assert_eq!(slot_of_name(&name), crc % SLOTS);
        }
    }

    #[test]
    fn only_what_follows_the_first_brace_is_a_tag() {
        assert_eq!(hash_tag(b"{user1}.a"), b"user1");
        assert_eq!(hash_tag(b"x{}y{z}"), b"x{}y{z}");
        assert_eq!(hash_tag(b"x{{y}}"), b"{y");
        assert_eq!(hash_tag(b"x{y"), b"x{y");
        assert_eq!(hash_tag(b"x{a}{b}"), b"a");
    }
}
