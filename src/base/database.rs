//! Names of keys in databases, as `SELECT` chooses them. Commands, locks and messages between nodes name a key together with its database in
//! one byte string, so only what handles whole databases has to know about them.
//!
//! ```text
//!  database 0    the name as the client has it
//!  others        MARK · number (2 bytes) · name
//! ```
//!
//! A name in database 0 that begins with the mark gets the second form, too, with the number 0.

use std::borrow::Cow;

use bytes::Bytes;

/// No UTF-8 text contains these bytes, and neither do patterns and hash tags have a special character in common with them.
const MARK: [u8; 6] = [0xf7, b'd', b'b', 0xf6, 0xf5, 0xf7];
const PREFIX_BYTES: usize = MARK.len() + 2;

/// The highest possible number of databases: a number has two bytes of 7 bits.
pub const DATABASES_MAX: u16 = 1 << 14;
/// Added to the number of a database, gives a hidden one with what its keys have lent (`machine/commands/loans.rs`). Its keys lack the
/// highest bit in the first byte of the number, so no client can name them.
pub const LEDGERS: u16 = DATABASES_MAX;

/// The key with this name in a database.
#[must_use]
pub fn key_in(database: u16, name: &Bytes) -> Bytes {
    if database == 0 && !name.starts_with(&MARK) {
        return name.clone();
    }
    // The highest bit keeps the digits apart from all special characters.
    let digits = [(database >> 7) ^ 0x80, database & 0x7f | 0x80].map(|digit| digit as u8);
    [&MARK, &digits[..], name].concat().into()
}

/// A key's database, and its name there.
#[must_use]
pub fn split(key: &[u8]) -> (u16, &[u8]) {
    // Most keys differ from the mark in the first byte.
    match key.first() {
        Some(&first) if first == MARK[0] && key.len() >= PREFIX_BYTES && key.starts_with(&MARK) => {
            let number = u16::from(key[MARK.len()] ^ 0x80) << 7 | u16::from(key[MARK.len() + 1] & 0x7f);
            (number, &key[PREFIX_BYTES..])
        }
        _ => (0, key),
    }
}

/// A key's name without its database, as clients see it.
#[must_use]
pub fn name_of(key: &Bytes) -> Bytes {
    let (_, name) = split(key);
    key.slice(key.len() - name.len()..)
}

/// Whether a name differs from its key even in database 0.
#[must_use]
pub fn is_marked(name: &[u8]) -> bool {
    name.first() == Some(&MARK[0]) && name.starts_with(&MARK)
}

/// A key for people: its name, with the number of its database unless that is 0.
#[must_use]
pub fn shown(key: &[u8]) -> Cow<'_, str> {
    match split(key) {
        (0, name) => String::from_utf8_lossy(name),
        (database, name) => format!("{} (database {database})", String::from_utf8_lossy(name)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_a_key_of_its_own_in_each_database() {
        let marked = Bytes::from([&MARK[..], &[0x80, 0x81], b"a"].concat());
        let names = [Bytes::new(), Bytes::from("a"), Bytes::from(&MARK[..]), marked];
        let mut keys = std::collections::BTreeSet::new();
        for database in [0, 1, 42, 127, 128, 300, DATABASES_MAX - 1] {
            for name in &names {
                let key = key_in(database, name);
                assert_eq!(split(&key), (database, &name[..]), "{key:?}");
                assert_eq!(name_of(&key), name);
                assert!(
                    !key[..key.len() - name.len()]
                        .iter()
                        .any(|byte| b"*?[]\\{}".contains(byte))
                );
                keys.insert(key);
            }
        }
        assert_eq!(keys.len(), 28);
    }

    #[test]
    fn keys_of_database_0_are_what_clients_call_them() {
        assert_eq!(key_in(0, &Bytes::from("user:1")), "user:1");
        assert_eq!(shown(&key_in(3, &Bytes::from("user:1"))), "user:1 (database 3)");
    }
}
