//! Reads the replies of memcached's commands, whichever protocol the client speaks, and counts hits and misses.

use bytes::Bytes;

use super::request::{Counted, OUT_OF_MEMORY};
use super::stats::{Counter, Stats};
use quorate_base::error::NO_ROOM;
use quorate_base::{ErrorKind, Reply};
use quorate_machine::commands::memcached::Word;

/// An item from a reply.
pub(crate) struct FetchedItem<'a> {
    pub data: &'a Bytes,
    pub flags: i64,
    pub cas: i64,
    /// Seconds to live before and after the command, or -1 without an expiry.
    pub ttl: (i64, i64),
    /// `STALE`, `WINS` and `WON_BEFORE` of the commands.
    pub marks: u8,
}

impl<'a> FetchedItem<'a> {
    /// Reads an item from a reply; `None` if the key doesn't exist.
    ///
    /// # Errors
    /// The line to send if the reply is an error.
    pub(crate) fn of(reply: &'a Reply) -> Result<Option<FetchedItem<'a>>, String> {
        let whole = |data, flags, cas, ttl, marks| {
            Ok(Some(FetchedItem {
                data,
                flags,
                cas,
                ttl,
                marks,
            }))
        };
        match reply {
            Reply::Nil => Ok(None),
            Reply::Bulk(data) => whole(data, 0, 0, (-1, -1), 0),
            Reply::Array(parts) => match parts.as_slice() {
                [Reply::Bulk(data), Reply::Int(flags), Reply::Int(cas)] => {
                    whole(data, *flags, *cas, (-1, -1), 0)
                }
                [
                    Reply::Bulk(data),
                    Reply::Int(flags),
                    Reply::Int(cas),
                    Reply::Int(before),
                    Reply::Int(after),
                    Reply::Int(marks),
                ] => whole(
                    data,
                    *flags,
                    *cas,
                    (*before, *after),
                    u8::try_from(*marks).unwrap_or_default(),
                ),
                _ => Err(wrong(reply)),
            },
            other => Err(wrong(other)),
        }
    }
}

/// The line to send for a reply that is an error or is unexpected.
pub(crate) fn wrong(reply: &Reply) -> String {
    match reply {
        Reply::Error(text) => {
            let text = text.replace(['\r', '\n'], " ");
            match ErrorKind::of(&text) {
                ErrorKind::OutOfMemory => OUT_OF_MEMORY.into(),
                ErrorKind::DiskFull => text.replacen(NO_ROOM, "SERVER_ERROR out of disk space: ", 1),
                ErrorKind::Memcached => text,
                _ => format!("SERVER_ERROR {text}"),
            }
        }
        _ => "SERVER_ERROR ERR stopped: an unexpected reply".into(),
    }
}

/// `gat` touches each key by itself. If any key fails, the client gets a single error instead of all values. An unknown outcome takes
/// precedence over errors that say that nothing happened.
pub(crate) fn failed_touch(replies: &[Reply]) -> Result<(), String> {
    let errors = replies.iter().filter(|reply| reply.is_error());
    let count = errors.clone().count();
    let Some(worst) = errors.max_by_key(|reply| reply.error_kind() == Some(ErrorKind::Unknown)) else {
        return Ok(());
    };
    let touched = replies.len() - count;
    let others = if touched > 0 {
        format!(" ({touched} other keys were touched)")
    } else {
        String::new()
    };
    Err(wrong(worst) + &others)
}

/// The outcome in a reply.
///
/// # Errors
/// The line to send if the reply is none.
pub(crate) fn word(reply: &Reply) -> Result<Word, String> {
    Word::of(reply).ok_or_else(|| wrong(reply))
}

/// The counters of a kind of command that reads items: for all, hits and misses.
type Reads = [Counter; 3];
pub(crate) const GET: Reads = [Counter::CmdGet, Counter::GetHits, Counter::GetMisses];
pub(crate) const TOUCH: Reads = [Counter::CmdTouch, Counter::TouchHits, Counter::TouchMisses];

/// The item in a reply, which is counted.
///
/// # Errors
/// Those of [`FetchedItem::of`].
pub(crate) fn item<'a>(
    stats: &Stats,
    reply: &'a Reply,
    [all, hits, misses]: Reads,
) -> Result<Option<FetchedItem<'a>>, String> {
    stats.count(all);
    let found = FetchedItem::of(reply)?;
    stats.found(found.is_some(), hits, misses);
    Ok(found)
}

/// Counts the outcome of a command.
pub(crate) fn tally(stats: &Stats, counted: Counted, word: Word) {
    let found = word != Word::NotFound;
    match counted {
        Counted::Set => stats.count(Counter::CmdSet),
        Counted::Cas => {
            stats.count(Counter::CmdSet);
            stats.count(match word {
                Word::NotFound => Counter::CasMisses,
                Word::Exists => Counter::CasBadval,
                _ => Counter::CasHits,
            });
        }
        Counted::Delete => stats.found(found, Counter::DeleteHits, Counter::DeleteMisses),
        Counted::Touch => {
            stats.count(Counter::CmdTouch);
            stats.found(found, Counter::TouchHits, Counter::TouchMisses);
        }
    }
}

/// A number after `incr` or `decr`.
pub(crate) struct Number<'a> {
    pub text: &'a Bytes,
    pub cas: i64,
    /// Seconds to live before and after the command, or -1 without an expiry.
    pub ttl: (i64, i64),
}

/// The number in a reply, or the word that was replied instead. Both are counted.
///
/// # Errors
/// The line to send if the reply is neither.
pub(crate) fn number<'a>(
    stats: &Stats,
    reply: &'a Reply,
    decr: bool,
) -> Result<Result<Number<'a>, Word>, String> {
    let (hits, misses) = if decr {
        (Counter::DecrHits, Counter::DecrMisses)
    } else {
        (Counter::IncrHits, Counter::IncrMisses)
    };
    if let Reply::Array(parts) = reply
        && let [
            Reply::Bulk(text),
            Reply::Int(cas),
            Reply::Int(before),
            Reply::Int(after),
        ] = parts.as_slice()
    {
        stats.count(hits);
        return Ok(Ok(Number {
            text,
            cas: *cas,
            ttl: (*before, *after),
        }));
    }
    let word = word(reply)?;
    stats.count(misses);
    Ok(Err(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_a_server_error() {
        let said = wrong(&Reply::err("MISCONF the disk of node 1 is full"));
        assert_eq!(said, "SERVER_ERROR out of disk space: the disk of node 1 is full");
    }

    #[test]
    fn an_unknown_outcome_takes_precedence_over_errors_of_other_touched_keys() {
        let error = |text: &str| Reply::err(text.to_owned());
        let wrong_type = "WRONGTYPE the key holds a list";
        let unknown = "UNKNOWN outcome";
        let cases = [
            (vec![Reply::Nil, Reply::Nil], None),
            (
                vec![error(wrong_type)],
                Some("SERVER_ERROR WRONGTYPE the key holds a list"),
            ),
            (
                vec![error(wrong_type), Reply::Nil],
                Some("SERVER_ERROR WRONGTYPE the key holds a list (1 other keys were touched)"),
            ),
            (
                vec![error(wrong_type), error(unknown)],
                Some("SERVER_ERROR UNKNOWN outcome"),
            ),
            (
                vec![error(unknown), error(wrong_type)],
                Some("SERVER_ERROR UNKNOWN outcome"),
            ),
        ];
        for (replies, said) in cases {
            assert_eq!(failed_touch(&replies).err().as_deref(), said, "{replies:?}");
        }
    }
}
