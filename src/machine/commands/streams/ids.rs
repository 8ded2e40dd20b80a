//! Parses the entry ids in stream commands.

use bytes::Bytes;

use crate::commands::args::{Args, parse_i64};
use crate::values::stream::Id;
use quorate_base::Reply;

pub(crate) fn invalid() -> Reply {
    Reply::err("ERR Invalid stream ID specified as stream command argument")
}

/// Parses an unsigned 64-bit number, which may have leading zeros.
fn number(text: &[u8]) -> Option<u64> {
    let digits = text.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(text).ok().filter(|_| digits)?.parse().ok()
}

/// Parses `ms-seq`, or only `ms`, which is completed with `seq`.
pub(crate) fn exact(text: &[u8], seq: u64) -> Result<Id, Reply> {
    let parts: Vec<&[u8]> = text.splitn(2, |byte| *byte == b'-').collect();
    let id = match parts.as_slice() {
        [ms, rest] => number(ms).zip(number(rest)).map(|(ms, seq)| Id { ms, seq }),
        [ms] => number(ms).map(|ms| Id { ms, seq }),
        _ => None,
    };
    id.ok_or_else(invalid)
}

/// Like [`exact`], but `-` and `+` stand for the smallest and the greatest id.
pub(crate) fn bound(text: &[u8], seq: u64) -> Result<Id, Reply> {
    match text {
        b"-" => Ok(Id::ZERO),
        b"+" => Ok(Id::MAX),
        _ => exact(text, seq),
    }
}

/// Reads `numids id [id …]`, which follow the word `IDS`. The ids are parsed later, because Redis checks other arguments first. The errors
/// are for a wrong number, and for fewer ids than the number says.
pub(crate) fn counted(a: &mut Args<'_>, wrong: &str, few: &str) -> Result<Vec<Bytes>, Reply> {
    let count = parse_i64(a.value()?).and_then(|count| usize::try_from(count).ok());
    let count = count
        .filter(|count| *count > 0)
        .ok_or_else(|| Reply::err(wrong))?;
    if count > a.remaining() {
        return Err(Reply::err(few));
    }
    (0..count).map(|_| a.key()).collect()
}

pub(crate) fn all_exact(texts: &[Bytes]) -> Result<Vec<Id>, Reply> {
    texts.iter().map(|text| exact(text, 0)).collect()
}

/// Parses the start of a range, which `(` in front of the id makes exclusive.
pub(crate) fn start(text: &[u8]) -> Result<Id, Reply> {
    match text.strip_prefix(b"(") {
        None => bound(text, 0),
        Some(id) => exact(id, 0)?
            .next()
            .ok_or_else(|| Reply::err("ERR invalid start ID for the interval")),
    }
}

/// Parses the end of a range, which `(` in front of the id makes exclusive.
pub(crate) fn end(text: &[u8]) -> Result<Id, Reply> {
    match text.strip_prefix(b"(") {
        None => bound(text, u64::MAX),
        Some(id) => exact(id, u64::MAX)?
            .prev()
            .ok_or_else(|| Reply::err("ERR invalid end ID for the interval")),
    }
}

/// The id that `XADD` requests for a new entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum New {
    /// `*`
    Now,
    /// `ms-*`
    Within(u64),
    Exact(Id),
}

impl New {
    pub(crate) fn parse(text: &[u8]) -> Result<New, Reply> {
        if text == b"*" {
            return Ok(New::Now);
        }
        match text.strip_suffix(b"-*") {
            Some(ms) => number(ms).map(New::Within).ok_or_else(invalid),
            None => exact(text, 0).map(New::Exact),
        }
    }

    /// The id of an entry that is added at time `now` to a stream whose last id is `last`.
    pub(crate) fn after(self, last: Id, now: u64) -> Result<Id, Reply> {
        let small =
            || Reply::err("ERR The ID specified in XADD is equal or smaller than the target stream top item");
        if last == Id::MAX {
            return Err(Reply::err(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            ));
        }
        let id = match self {
            New::Now if now > last.ms => Id { ms: now, seq: 0 },
            New::Now => last.next().ok_or_else(small)?,
            New::Within(ms) if ms == last.ms => {
                let seq = last.seq.checked_add(1).ok_or_else(small)?;
                Id { ms, seq }
            }
            New::Within(ms) => Id { ms, seq: 0 },
            New::Exact(id) => id,
        };
        if id <= last { Err(small()) } else { Ok(id) }
    }
}
