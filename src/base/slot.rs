//! Hash slots, as Redis Cluster computes them (redis.io, "Redis cluster specification", key distribution
//! model).

use crc::{CRC_16_XMODEM, Crc, Table};

use super::database::split;

/// Number of slots.
pub const SLOTS: u16 = 16384;

/// The part of a name that is hashed: what is between the first `{` and the next `}`, or all of it if there is nothing.
#[must_use]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&b| b == b'{') else {
        return key;
    };
    let rest = &key[open + 1..];
    match rest.iter().position(|&b| b == b'}') {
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
    static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);
    CRC16.checksum(hash_tag(name)) % SLOTS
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

    #[test]
    fn only_what_follows_the_first_brace_is_a_tag() {
        assert_eq!(hash_tag(b"{user1}.a"), b"user1");
        assert_eq!(hash_tag(b"x{}y{z}"), b"x{}y{z}");
        assert_eq!(hash_tag(b"x{{y}}"), b"{y");
        assert_eq!(hash_tag(b"x{y"), b"x{y");
        assert_eq!(hash_tag(b"x{a}{b}"), b"a");
    }
}
