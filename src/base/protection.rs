//! The keys that eviction spares because of their database or name.

use std::str::FromStr;

use bytes::Bytes;

use crate::database::DATABASES_MAX;

/// Tools keep their state in keys with this prefix, which are not evicted, flushed or swapped. It is a hash tag, so one slot has them all.
pub const RESERVED_PREFIX: &str = "{quorate}:";

/// The progress of an import or standby. Its name is that of earlier releases; it is not evicted either.
pub const IMPORT_MARK: &str = "quorate:import";

/// Each written key is compared with all prefixes.
const WORDS_MAX: usize = 64;
const BYTES_MAX: usize = 4096;

/// Whether a name begins with [`RESERVED_PREFIX`].
#[inline]
#[must_use]
pub fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(RESERVED_PREFIX.as_bytes())
}

/// The setting `never-evict`, such as `1 queue:*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Protection {
    pub databases: Vec<u16>,
    /// These apply in all databases.
    pub prefixes: Vec<Bytes>,
}

impl FromStr for Protection {
    type Err = String;

    fn from_str(text: &str) -> Result<Protection, String> {
        if text.len() > BYTES_MAX || text.split_ascii_whitespace().count() > WORDS_MAX {
            return Err(format!(
                "argument must have at most {WORDS_MAX} words and {BYTES_MAX} bytes: use common prefixes, or a database"
            ));
        }
        let mut protection = Protection::default();
        for word in text.split_ascii_whitespace() {
            // A pattern or a list that was taken for a prefix would silently protect nothing.
            let is_plain = |prefix: &&str| !prefix.contains(['*', '?', '[', '\\', ',', ';']);
            if let Some(prefix) = word.strip_suffix('*').filter(is_plain) {
                protection.prefixes.push(prefix.to_owned().into());
            } else if let Ok(database @ ..DATABASES_MAX) = word.parse() {
                protection.databases.push(database);
            } else {
                return Err(format!(
                    "'{:.64}' is neither a database number nor a plain prefix that ends with *. Separate them by spaces, as in '1 queue:*'",
                    word.escape_debug().to_string()
                ));
            }
        }
        Ok(protection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_databases_or_prefixes() {
        let protection: Protection = " 1 {bull}:*  15 7*".parse().expect("it is valid");
        assert_eq!(protection.databases, [1, 15]);
        assert_eq!(protection.prefixes, ["{bull}:", "7"]);
        assert_eq!("".parse(), Ok(Protection::default()));
    }

    #[test]
    fn what_would_protect_nothing_is_refused() {
        for word in [
            "queue:",
            "*:lock",
            "a:*:b*",
            "job[12]*",
            "1,2",
            "1,queue:*",
            "-1",
            "1-3",
            "16384",
            "db1",
        ] {
            let why = word.parse::<Protection>().expect_err(word);
            assert!(why.starts_with(&format!("'{word}' is neither")), "{why}");
        }
        assert!("a* ".repeat(WORDS_MAX + 1).parse::<Protection>().is_err());
    }
}
