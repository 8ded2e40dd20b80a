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
    let (head, words) = words_of(name);
    // Most names have no tag, and are so short that a call of `memchr` would cost as much as their CRC.
    let (head, words) = if has_brace(head) || words.iter().any(|word| has_brace(u64::from_ne_bytes(*word))) {
        words_of(hash_tag(name))
    } else {
        (head, words)
    };
    let next = |rest, word: &[u8; 8]| shift_out(rest) ^ u64::from_be_bytes(*word);
    crc16(words.iter().fold(head, next)) % SLOTS
}

/// Splits bytes into words. Leading zeros don't change the CRC, so the incomplete one comes first.
fn words_of(bytes: &[u8]) -> (u64, &[[u8; 8]]) {
    let (head, words) = bytes.as_rchunks();
    let head = match bytes.first_chunk() {
        Some(first) => u64::from_be_bytes(*first).unbounded_shr(64 - 8 * head.len() as u32),
        None => head.iter().fold(0, |word, &byte| word << 8 | u64::from(byte)),
    };
    (head, words)
}

/// Whether one of the eight bytes is `{`.
fn has_brace(word: u64) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let zero_at_braces = word ^ (ONES * u64::from(b'{'));
    zero_at_braces.wrapping_sub(ONES) & !zero_at_braces & ONES << 7 != 0
}

/// The remainder of `word` · x⁶⁴ divided by x⁶⁴ + x⁴⁸ + x²⁰ + 1, found as in [`crc16`]. That is the fourth power of the CRC's polynomial, so
/// the remainder has the same CRC as the product.
fn shift_out(word: u64) -> u64 {
    let mut quotient = word ^ word >> 16 ^ word >> 44;
    quotient ^= quotient >> 32;
    quotient << 48 ^ quotient << 20 ^ quotient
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

        #[test]
        fn a_tag_counts_wherever_it_is(before in "[^{]{0,20}", tag in "[a-z]{1,20}", after in ".{0,20}") {
            let name = format!("{before}{{{tag}}}{after}");
            assert_eq!(slot_of_name(name.as_bytes()), slot_of_name(tag.as_bytes()));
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
