//! Reads a consumer's keys from the RDB files that `SYNC` sends.

use std::collections::BTreeMap;

use quorate_machine::rdb::file::{FEED_FACT, facts};
use quorate_machine::rdb::{self, form};

use super::Rules;

const HEADER_BYTES: usize = 9;
const MARK_BYTES: usize = 40;

/// Codes that stand where a key's type could be.
const FACT: u8 = 0xfa;
const SIZE: u8 = 0xfb;
const EXPIRY: u8 = 0xfc;
const DATABASE: u8 = 0xfe;
const END: u8 = 0xff;

/// The keys of a feed at one moment, and the id of its last entry before that.
pub struct Backup {
    pub(super) keys: BTreeMap<String, String>,
    pub(super) position: String,
}

/// Asks for an export, or for a shard that `QUORATE BACKUP BEGIN` has copied. The node closes the connection, also after an error.
pub fn sync_request(copy: Option<&str>) -> String {
    let copy = copy
        .map(|name| format!(" quorate-copy {name}"))
        .unwrap_or_default();
    format!("REPLCONF capa eof rdb-only 1{copy}\r\nSYNC\r\nQUIT\r\n")
}

/// The file in all that a node has replied to [`sync_request`]. `None` if it is missing or incomplete.
fn file_in(replies: &[u8]) -> Option<&[u8]> {
    let begin = replies.windows(5).position(|bytes| bytes == b"$EOF:")?;
    let (mark, rest) = replies[begin + 5..].split_at_checked(MARK_BYTES)?;
    rest.strip_prefix(b"\r\n")?.strip_suffix(mark)
}

impl Backup {
    /// From the replies to [`sync_request`]. `None` if the export is incomplete or has no position in the feed.
    pub fn of_export(replies: &[u8], feed: &str, rules: &Rules) -> Option<Backup> {
        let ending = format!(" 0 {feed}");
        let mut facts = facts(file_in(replies)?, FEED_FACT).into_iter();
        let position = facts.find_map(|fact| str::from_utf8(fact).ok()?.strip_suffix(&ending))?;
        Backup::of_shards(&[replies], position, rules)
    }

    /// From the replies to [`sync_request`] for each shard. `None` if one is incomplete.
    pub fn of_shards(replies: &[impl AsRef<[u8]>], position: &str, rules: &Rules) -> Option<Backup> {
        let mut keys = BTreeMap::new();
        for replies in replies {
            let mut file = File(&file_in(replies.as_ref())?[HEADER_BYTES..]);
            while let Some((key, value)) = file.next_string() {
                let key = text(key);
                if rules.iter().any(|(prefix, _)| key.starts_with(prefix)) {
                    assert!(!keys.contains_key(&key), "a backup has {key} twice");
                    keys.insert(key, text(value));
                }
            }
        }
        let position = position.into();
        Some(Backup { keys, position })
    }
}

fn text(stored: &[u8]) -> String {
    String::from_utf8_lossy(&rdb::string(stored).expect("a string")).into_owned()
}

/// The rest of a complete file.
struct File<'a>(&'a [u8]);

impl<'a> File<'a> {
    /// The next key that holds a string, and its value, both as they are stored.
    fn next_string(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        loop {
            match self.take(1)[0] {
                END => return None,
                form::STRING => return Some((self.string(), self.string())),
                EXPIRY => self.0 = &self.0[8..],
                DATABASE => assert_eq!(self.number(), 0, "only database 0 is used"),
                SIZE => _ = (self.number(), self.number()),
                FACT | form::SET_INTSET | form::SET_LISTPACK | form::HASH_LISTPACK | form::ZSET_LISTPACK => {
                    _ = (self.string(), self.string());
                }
                form::LIST_QUICKLIST_2 => {
                    self.string();
                    for _ in 0..self.number() {
                        _ = (self.number(), self.string());
                    }
                }
                form @ (form::SET | form::HASH) => {
                    self.string();
                    for _ in 0..self.number() * if form == form::HASH { 2 } else { 1 } {
                        self.string();
                    }
                }
                other => panic!("the consumer cannot skip a value of type {other}"),
            }
        }
    }

    fn take(&mut self, count: usize) -> &'a [u8] {
        let taken;
        (taken, self.0) = self.0.split_at(count);
        taken
    }

    fn number(&mut self) -> usize {
        let (high, more) = match self.take(1)[0] {
            first @ ..0x80 => (first & 0x3f, first >> 6),
            0x80 => (0, 4),
            _ => (0, 8),
        };
        let bytes = self.take(more.into()).iter();
        bytes.fold(high.into(), |number, &byte| number << 8 | usize::from(byte))
    }

    /// A string as it is stored: plain, as an integer, or compressed.
    fn string(&mut self) -> &'a [u8] {
        let before = self.0;
        let length = match before[0] {
            first @ 0xc0..=0xc2 => 1 + (1 << (first & 3)),
            0xc3 => {
                self.take(1);
                (self.number(), self.number()).0
            }
            _ => self.number(),
        };
        self.take(length);
        &before[..before.len() - self.0.len()]
    }
}
