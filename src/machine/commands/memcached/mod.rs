//! The commands of memcached clients. Each is one command on one key, whatever conditions it has, so it is atomic and
//! costs one round of the shard's Raft group. Only `get` takes several keys, which are read at the same moment.
//!
//! ```text
//!  get gets                                ─▶ Get
//!  gat gats mg                             ─▶ Look
//!  set add replace append prepend cas ms   ─▶ Store
//!  delete md                               ─▶ Delete
//!  incr decr ma                            ─▶ Delta
//!  touch                                   ─▶ Touch
//! ```
//!
//! All commands reply an error that names the type if the key holds something other than a string.
//!
//! Not here: the protocol (`gateway/memcached/`).

mod cas;
mod delta;
mod look;
mod store;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub use delta::{Delta, NOT_A_NUMBER};
pub use look::Look;
pub use store::{Delete, Mode, Store};

use super::{Done, View, bounded};
use crate::keyspace::{Blob, Value};
use crate::overlay::Overlay;
use crate::values::{Flagged, ValueRef};
use quorate_base::limits::BULK_BYTES_MAX;
use quorate_base::{Millis, Reply};

/// The error for data that is too large, as memcached words it.
pub const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";
/// An expiry of more than 30 days, in seconds, is a Unix time.
const RELATIVE_SECONDS_MAX: i64 = 60 * 60 * 24 * 30;

/// One command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Memcached {
    /// Replies an array with an element for each key: nil, an error, or data, flags and CAS number. An item without
    /// flags is only its data, unless `cas` asks for the numbers.
    Get {
        keys: Vec<Bytes>,
        cas: bool,
    },
    Look(Look),
    Store(Store),
    Delete(Delete),
    Delta(Delta),
    Touch {
        key: Bytes,
        exptime: i64,
    },
}

/// The outcome of a command that has nothing else to reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Word {
    Stored,
    NotStored,
    Exists,
    NotFound,
    Deleted,
    Touched,
    /// A [`Look`] has to write, but may not.
    Writes,
}

impl Word {
    const ALL: [Word; 7] = [
        Word::Stored,
        Word::NotStored,
        Word::Exists,
        Word::NotFound,
        Word::Deleted,
        Word::Touched,
        Word::Writes,
    ];

    /// The text that the protocol has for it.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Word::Stored => "STORED",
            Word::NotStored => "NOT_STORED",
            Word::Exists => "EXISTS",
            Word::NotFound => "NOT_FOUND",
            Word::Deleted => "DELETED",
            Word::Touched => "TOUCHED",
            Word::Writes => "WRITES",
        }
    }

    fn reply(self) -> Reply {
        Reply::Simple(self.text().into())
    }

    /// The outcome in a reply, if it is one.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Word> {
        let Reply::Simple(text) = reply else { return None };
        Word::ALL.into_iter().find(|word| word.text() == text)
    }
}

impl Memcached {
    #[must_use]
    pub fn keys(&self) -> SmallVec<&Bytes, 2> {
        match self {
            Memcached::Get { keys, .. } => keys.iter().collect(),
            Memcached::Look(Look { key, .. })
            | Memcached::Store(Store { key, .. })
            | Memcached::Delete(Delete { key, .. })
            | Memcached::Delta(Delta { key, .. })
            | Memcached::Touch { key, .. } => SmallVec::from([key]),
        }
    }

    pub(crate) fn keys_mut(&mut self) -> SmallVec<&mut Bytes, 2> {
        match self {
            Memcached::Get { keys, .. } => keys.iter_mut().collect(),
            Memcached::Look(Look { key, .. })
            | Memcached::Store(Store { key, .. })
            | Memcached::Delete(Delete { key, .. })
            | Memcached::Delta(Delta { key, .. })
            | Memcached::Touch { key, .. } => SmallVec::from([key]),
        }
    }

    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Memcached::Get { .. } => false,
            Memcached::Look(look) => look.writes,
            _ => true,
        }
    }

    /// Whether the command compares or replies CAS numbers. They come from the log entry, so buffered writes have none yet.
    #[must_use]
    pub fn uses_cas(&self) -> bool {
        match self {
            Memcached::Get { cas, .. } | Memcached::Look(Look { cas, .. }) => *cas,
            Memcached::Store(Store { cas, tell, .. }) | Memcached::Delta(Delta { cas, tell, .. }) => {
                cas.is_some() || *tell
            }
            Memcached::Delete(delete) => delete.cas.is_some(),
            Memcached::Touch { .. } => false,
        }
    }

    /// Whether the command may need more memory.
    #[must_use]
    pub fn grows(&self) -> bool {
        match self {
            Memcached::Get { .. } | Memcached::Delete(_) | Memcached::Touch { .. } => false,
            Memcached::Look(look) => look.writes && look.vivify.is_some(),
            Memcached::Store(_) | Memcached::Delta(_) => true,
        }
    }

    /// Approximate size in bytes, without the keys, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Memcached::Store(store) => store.value.len() + size_of::<Memcached>(),
            _ => size_of::<Memcached>(),
        }
    }

    /// The keyspace event for a key that the command has written, which is that of the corresponding Redis command, and
    /// whether the key gets an expiry. `None` if the event is not one of strings.
    #[must_use]
    pub fn event(&self) -> Option<(&'static str, bool)> {
        match self {
            Memcached::Store(store) => match store.mode {
                Mode::Append | Mode::Prepend => Some(("append", false)),
                Mode::Set | Mode::Add | Mode::Replace => Some(("set", store.exptime != 0)),
            },
            Memcached::Delta(delta) => Some(("incrby", delta.exptime.is_some_and(|at| at != 0))),
            Memcached::Delete(delete) if delete.invalidate => Some(("set", delete.exptime.is_some())),
            Memcached::Look(look) if look.touch.is_none() => Some(("set", false)),
            _ => None,
        }
    }

    /// The command's part for the keys at these positions; `None` if it can't be split.
    #[must_use]
    pub fn share(&self, places: &[usize]) -> Option<Memcached> {
        match self {
            Memcached::Get { keys, cas } => Some(Memcached::Get {
                keys: places.iter().map(|&at| keys[at].clone()).collect(),
                cas: *cas,
            }),
            _ => None,
        }
    }

    pub(super) fn run(&self, view: View<'_, '_>) -> Done {
        match self {
            Memcached::Get { keys, cas } => {
                let rules = view.rules();
                let one = |key| look::get(view, key, *cas).unwrap_or_else(|error| error);
                bounded::replies(rules, keys.iter().map(one)).map(Reply::Array)
            }
            Memcached::Look(look) => look.run(view),
            Memcached::Store(store) => store.run(view),
            Memcached::Delete(delete) => delete.run(view),
            Memcached::Delta(delta) => delta.run(view),
            Memcached::Touch { key, exptime } => match Item::of(view, key)? {
                None => Ok(Word::NotFound.reply()),
                Some(mut item) => {
                    item.expires = expiry(*exptime, view.now());
                    item.put(view, key);
                    Ok(Word::Touched.reply())
                }
            },
        }
    }
}

/// A string with its expiry and the metadata of [`Flagged`].
#[derive(Debug, Clone)]
struct Item {
    data: Blob,
    flags: u32,
    stale: bool,
    won: bool,
    issued_cas: u64,
    expires: Option<Millis>,
}

impl Item {
    fn new(data: &[u8], flags: u32, expires: Option<Millis>) -> Item {
        Item {
            data: Blob::from(data),
            flags,
            stale: false,
            won: false,
            issued_cas: 0,
            expires,
        }
    }

    /// # Errors
    /// The key holds no string.
    fn of(view: &Overlay<'_>, key: &Bytes) -> Result<Option<Item>, Reply> {
        let Some((value, expires)) = view.get(key) else {
            return Ok(None);
        };
        let Some(data) = value.as_str() else {
            return Err(wrong_type(value));
        };
        let (flags, stale, won, issued_cas) = match value.whole() {
            Some(Value::Flagged(flagged)) => (flagged.flags, flagged.stale, flagged.won, flagged.issued_cas),
            _ => (0, false, false, 0),
        };
        Ok(Some(Item {
            data: data.to_blob(),
            flags,
            stale,
            won,
            issued_cas,
            expires,
        }))
    }

    /// Writes a changed item, whose CAS number no client has received yet.
    fn put(self, view: View<'_, '_>, key: &Bytes) {
        Item {
            issued_cas: 0,
            ..self
        }
        .put_with_issued_cas(view, key);
    }

    /// Writes the item with the CAS number in `issued_cas`. Without metadata it becomes a plain string.
    fn put_with_issued_cas(self, view: View<'_, '_>, key: &Bytes) {
        let Item {
            data,
            flags,
            stale,
            won,
            issued_cas,
            expires,
        } = self;
        let value = if flags == 0 && !stale && !won && issued_cas == 0 {
            Value::Str(data)
        } else {
            Value::Flagged(Box::new(Flagged {
                data,
                flags,
                stale,
                won,
                issued_cas,
            }))
        };
        view.put(key, value, expires);
    }

    /// The reply for an item: data, flags, CAS number, time to live in seconds before and after (-1: no expiry), and marks.
    fn shown(&self, cas: u64, ttl: (i64, i64), marks: u8) -> Reply {
        Reply::Array(vec![
            Reply::Bulk(self.data.to_bytes()),
            Reply::Int(i64::from(self.flags)),
            cas::reply(cas),
            Reply::Int(ttl.0),
            Reply::Int(ttl.1),
            Reply::Int(i64::from(marks)),
        ])
    }
}

/// A mark in the reply for an item: it is out of date.
pub const STALE: u8 = 1;
/// Another client was already asked to renew the item.
pub const WON_BEFORE: u8 = 2;
/// This client is asked to renew the item.
pub const WINS: u8 = 4;

fn wrong_type(value: ValueRef<'_>) -> Reply {
    Reply::err(format!(
        "WRONGTYPE the key holds a {}, which memcached clients cannot use",
        value.type_name()
    ))
}

fn fits(bytes: usize) -> Result<(), Reply> {
    if bytes <= BULK_BYTES_MAX {
        Ok(())
    } else {
        Err(Reply::err(TOO_LARGE))
    }
}

/// Converts an expiry of the protocol: 0 is none, a negative one has passed, up to 30 days are relative, and more is a Unix time.
fn expiry(exptime: i64, now: Millis) -> Option<Millis> {
    match u64::try_from(exptime) {
        Ok(0) => None,
        Ok(seconds) if exptime <= RELATIVE_SECONDS_MAX => Some(now.saturating_add(seconds * 1000)),
        Ok(seconds) => Some(seconds.saturating_mul(1000)),
        Err(_) => Some(0),
    }
}

/// Seconds until the expiry, rounded up; -1 if there is none.
fn ttl(expires: Option<Millis>, now: Millis) -> i64 {
    expires.map_or(-1, |at| {
        i64::try_from(at.saturating_sub(now).div_ceil(1000)).unwrap_or(i64::MAX)
    })
}
