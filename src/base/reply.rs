//! Replies to commands, independent of the protocol version (RESP2 or RESP3).

mod kind;
mod status;

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Micros, Millis};
pub use kind::{ErrorKind, JSON_LIMIT, LARGE_DUMP, LONG_KEY};
use kind::{LEFT_OUT, TOO_LARGE};

/// A reply of any type that Redis has. RESP2 lacks some of them; their documentation says what is sent
/// instead.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Simple(#[serde(deserialize_with = "status::read")] Cow<'static, str>),
    /// The whole error line, beginning with its code: `ERR syntax error`.
    Error(String),
    Int(i64),
    Bulk(Bytes),
    /// A verbatim string in RESP3 (`INFO`), a bulk string in RESP2.
    Verbatim(Bytes),
    /// A missing value: `$-1` in RESP2, `_` in RESP3.
    Nil,
    /// A missing array (an aborted `EXEC`): `*-1` in RESP2, `_` in RESP3.
    NilArray,
    Array(Vec<Reply>),
    /// A map in RESP3, a flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// A set in RESP3, an array in RESP2.
    Set(Vec<Reply>),
    /// A push message, which answers no request; an array in RESP2.
    Push(Vec<Reply>),
    /// A floating-point number; a string in RESP2.
    Double(f64),
    /// An array of pairs in RESP3, a flat array in RESP2.
    Pairs(Vec<(Reply, Reply)>),
    /// A map in RESP3, an array of pairs in RESP2.
    Keyed(Vec<(Reply, Reply)>),
    /// A floating-point number that is already formatted.
    Number(Bytes),
    /// A boolean; 1 or 0 in RESP2.
    Bool(bool),
    /// Decimal digits; a string in RESP2.
    BigNumber(Bytes),
    /// A verbatim string with its three-letter format; a bulk string in RESP2.
    Formatted([u8; 3], Bytes),
}

impl Reply {
    #[must_use]
    pub fn ok() -> Reply {
        Reply::Simple("OK".into())
    }

    pub fn err(text: impl Into<String>) -> Reply {
        Reply::Error(text.into())
    }

    pub fn bulk(bytes: impl Into<Bytes>) -> Reply {
        Reply::Bulk(bytes.into())
    }

    /// An integer reply for a count.
    #[must_use]
    pub fn count(n: usize) -> Reply {
        Reply::Int(i64::try_from(n).unwrap_or(i64::MAX))
    }

    /// The reply to `TIME`: Unix time in seconds, and the microseconds within the second.
    #[must_use]
    pub fn time(now: Millis) -> Reply {
        Reply::precise_time(now * 1000)
    }

    /// As [`Reply::time`].
    #[must_use]
    pub fn precise_time(now: Micros) -> Reply {
        let parts = [now / 1_000_000, now % 1_000_000];
        Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
    }

    #[must_use]
    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        16 + match self {
            Reply::Simple(text) => text.len(),
            Reply::Error(text) => text.len(),
            Reply::Bulk(bytes)
            | Reply::Verbatim(bytes)
            | Reply::Number(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Formatted(_, bytes) => bytes.len(),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                items.iter().map(Reply::weight).sum()
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
                pairs.iter().map(|(k, v)| k.weight() + v.weight()).sum()
            }
            Reply::Int(_) | Reply::Bool(_) | Reply::Double(_) | Reply::Nil | Reply::NilArray => 0,
        }
    }

    /// The error for a command or transaction that had no effect, because its reply would have more than `most` bytes.
    #[must_use]
    pub fn too_large(most: usize) -> Reply {
        Reply::err(format!(
            "{TOO_LARGE} {most} bytes, so nothing was executed. Ask for less at once, for example with COUNT"
        ))
    }

    /// Limits the total size of `replies` to `most` bytes: replaces each reply that would exceed it by an
    /// error. Only for reads, and for logs under rules that didn't refuse such requests.
    pub fn leave_out<'a>(replies: impl Iterator<Item = &'a mut Reply>, most: usize) {
        let mut left = most;
        for reply in replies {
            reply.fit(&mut left, most);
        }
    }

    /// Subtracts the size of this reply from `left`, what remains of `most` bytes. If that is too little, replaces the reply by an error
    /// and returns `false`.
    pub fn fit(&mut self, left: &mut usize, most: usize) -> bool {
        let bytes = self.weight();
        if let Some(rest) = left.checked_sub(bytes) {
            *left = rest;
            return true;
        }
        *self = Reply::err(format!(
            "{LEFT_OUT}{bytes} bytes was left out: those to one request may have {most} in all"
        ));
        false
    }

    #[must_use]
    pub fn wrong_type() -> Reply {
        Reply::err("WRONGTYPE Operation against a key holding the wrong kind of value")
    }

    #[must_use]
    pub fn syntax() -> Reply {
        Reply::err("ERR syntax error")
    }

    #[must_use]
    pub fn not_an_integer() -> Reply {
        Reply::err("ERR value is not an integer or out of range")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replies_that_exceed_the_limit_are_left_out() {
        let bulk = |bytes: usize| Reply::bulk(vec![0; bytes]);
        let list = Reply::Array(vec![bulk(40), bulk(40)]);
        let mut replies = [bulk(40), list.clone(), Reply::Int(1), bulk(30)];
        let most = bulk(40).weight() + list.weight();
        Reply::leave_out(replies.iter_mut(), most);
        assert!(replies[..2] == [bulk(40), list.clone()] && replies[2..].iter().all(Reply::is_error));
        let mut replies = [bulk(40), list, Reply::Int(1), bulk(30)];
        Reply::leave_out(replies.iter_mut(), 150);
        assert!(replies[1].is_error(), "56 and 128");
        assert_eq!(
            [&replies[0], &replies[2], &replies[3]],
            [&bulk(40), &Reply::Int(1), &bulk(30)]
        );
    }
}
