//! Which keys a feed is about, and the options of `FEED CREATE`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::commands::{parse_i64, shown};
use quorate_base::database::{LEDGERS, split};
use quorate_base::limits::{FEED_PREFIX_BYTES_MAX, FEED_PREFIXES_MAX};
use quorate_base::{Millis, Reply};

/// What a shard has to know of a feed to capture for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// A random number, which tells the feed from an earlier one at the same key.
    pub id: u64,
    /// The feed's own key.
    pub key: Bytes,
    /// Never empty. The empty prefix matches all keys.
    pub prefixes: Vec<Bytes>,
    /// `None`: all.
    pub database: Option<u16>,
}

impl Filter {
    /// Standbys count as replicas, too.
    #[must_use]
    pub fn is_for_replicas(&self) -> bool {
        super::is_backlog(&self.key)
    }

    /// Whether this is the feed of Redis replicas, and not that of standbys.
    #[must_use]
    pub fn is_for_redis(&self) -> bool {
        split(&self.key) == super::REPLICATION
    }

    pub(super) fn is_for_standbys(&self) -> bool {
        split(&self.key) == super::STANDBY
    }

    #[must_use]
    pub fn has_database(&self, database: u16) -> bool {
        database < LEDGERS && self.database.is_none_or(|only| only == database)
    }

    #[must_use]
    pub fn matches(&self, database: u16, name: &[u8]) -> bool {
        self.has_database(database) && self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// The arguments of `FEED CREATE` behind the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    pub prefixes: Vec<Bytes>,
    pub database: Option<u16>,
    pub max_age_ms: Millis,
    pub max_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            prefixes: vec![Bytes::new()],
            database: None,
            max_age_ms: 24 * 60 * 60 * 1000,
            max_bytes: 64 << 20,
        }
    }
}

fn option_named(word: &[u8]) -> Option<&'static str> {
    let mut all = ["PREFIX", "DB", "MAXAGE", "MAXBYTES"].into_iter();
    all.find(|option| word.eq_ignore_ascii_case(option.as_bytes()))
}

fn number<T: TryFrom<i64>>(option: &str, text: &[u8], least: i64) -> Result<T, Reply> {
    let number = parse_i64(text).filter(|number| *number >= least);
    number.and_then(|number| T::try_from(number).ok()).ok_or_else(|| {
        let text = shown(text);
        Reply::err(format!(
            "ERR {option} of FEED CREATE must be an integer from {least} on, not '{text}'"
        ))
    })
}

impl Options {
    /// # Errors
    /// The reply for wrong arguments.
    pub fn parse(mut args: &[Bytes]) -> Result<Options, Reply> {
        let (mut options, mut prefixes) = (Options::default(), Vec::new());
        while let [word, rest @ ..] = args {
            let (Some(option), Some(value)) = (option_named(word), rest.first()) else {
                return Err(Reply::err(format!(
                    "ERR syntax error at '{}'. Try FEED CREATE key [PREFIX prefix ...] [DB n] [MAXAGE milliseconds] [MAXBYTES bytes]",
                    shown(word)
                )));
            };
            let mut values = 1;
            match option {
                "DB" => options.database = Some(number(option, value, 0)?),
                "MAXAGE" => options.max_age_ms = number(option, value, 1)?,
                "MAXBYTES" => options.max_bytes = number(option, value, 1)?,
                _ => {
                    values += rest[1..]
                        .iter()
                        .take_while(|arg| option_named(arg).is_none())
                        .count();
                    prefixes.extend(rest[..values].iter().map(|prefix| Bytes::copy_from_slice(prefix)));
                }
            }
            args = &rest[values..];
        }
        if prefixes.len() > FEED_PREFIXES_MAX || prefixes.iter().any(|it| it.len() > FEED_PREFIX_BYTES_MAX) {
            return Err(Reply::err(format!(
                "ERR a feed may have {FEED_PREFIXES_MAX} prefixes of up to {FEED_PREFIX_BYTES_MAX} bytes"
            )));
        }
        if !prefixes.is_empty() {
            options.prefixes = prefixes;
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &'static str) -> Result<Options, Reply> {
        Options::parse(&text.split(' ').map(Bytes::from).collect::<Vec<_>>())
    }

    #[test]
    fn prefixes_go_up_to_the_next_option() {
        let options = parsed("PREFIX db b db 3 prefix c MAXAGE 5").expect("valid options");
        assert_eq!(options.prefixes, ["db", "b", "c"]);
        assert_eq!((options.database, options.max_age_ms), (Some(3), 5));
        for wrong in [
            "PREFIX",
            "DB -1",
            "DB 70000",
            "MAXAGE 0",
            "MAXBYTES x",
            "FORMAT json",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
