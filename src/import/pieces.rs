//! Writes a value that is too large for `RESTORE` by ordinary commands, a piece at a time. The first command replaces the key, so an
//! interrupted import can write it again.

use std::iter::{from_fn, once};

use bytes::Bytes;

use super::target::command;
use crate::base::limits::{BULK_BYTES_MAX, IMPORTED_BYTES_MAX};
use crate::base::{Millis, float};
use crate::machine::json;
use crate::machine::rdb::{self, Refused};
use crate::machine::values::list::{self, End};
use crate::machine::values::stream::{self, Stream};
use crate::machine::values::{Kind, Marks, Value, hash, set, zset};

/// Larger payloads may hold more than `RESTORE` unpacks, since strings and lists can be compressed to less than a thousandth.
pub const SMALL_BYTES: usize = 128 << 10;
/// Limits of one command and of one transaction. A single element may be larger.
const PIECE_WORDS: usize = 2000;
const PIECE_BYTES: usize = 512 << 10;

type Words = Vec<Bytes>;
type Commands<'a> = Box<dyn Iterator<Item = Words> + 'a>;

/// Whether `RESTORE` would refuse a payload for its size.
pub fn are_needed(payload: &[u8]) -> bool {
    payload.len() > BULK_BYTES_MAX
        || payload.len() > SMALL_BYTES && matches!(rdb::load(payload), Err(Refused::TooLarge(_)))
}

/// A decoded value that can be written in pieces.
pub struct Pieces {
    value: Value,
    /// For a stream: the payload of its groups and producers, without entries.
    groups: Bytes,
}

impl Pieces {
    /// # Errors
    /// The payload is malformed, or has a part that is too large for any command.
    pub fn of(payload: &[u8]) -> Result<Pieces, Refused> {
        let value = rdb::load_within(payload, IMPORTED_BYTES_MAX)?;
        let groups = stream::of(value.view()).map(groups_of).transpose()?;
        let groups = groups.unwrap_or_default().into();
        Ok(Pieces { value, groups })
    }

    /// The transactions that write the value, in order. Each sets the expiry, so that a part that an interrupted import leaves doesn't
    /// stay for ever. `expires` is 0 if the key has none.
    pub fn transactions<'a>(&'a self, key: &'a [u8], expires: Millis) -> impl Iterator<Item = Vec<Words>> {
        let expiry = (expires > 0).then(|| command(&[b"PEXPIREAT", key, expires.to_string().as_bytes()]));
        let commands = once(command(&[b"DEL", key])).chain(self.commands(key));
        in_pieces(commands).map(move |piece| piece.into_iter().chain(expiry.clone()).collect())
    }

    fn commands<'a>(&'a self, key: &'a [u8]) -> Commands<'a> {
        let value = &self.value;
        if let Some(stream) = stream::of(value.view()) {
            let groups = command(&[b"RESTORE", key, b"0", &self.groups]);
            return Box::new(
                once(groups)
                    .chain(entries(key, stream))
                    .chain(delayed(key, stream)),
            );
        }
        match value.kind() {
            Some(Kind::List) => adding(
                "RPUSH",
                key,
                list::iter(value.view(), End::Left).map(|item| command(&[&item[..]])),
            ),
            Some(Kind::Set) => adding(
                "SADD",
                key,
                set::iter(value.view()).map(|item| command(&[&item[..]])),
            ),
            Some(Kind::Zset) => {
                let members = zset::iter(value.view()).map(|(member, score)| {
                    command(&[float::general(score.into_inner()).as_bytes(), &member])
                });
                adding("ZADD", key, members)
            }
            Some(Kind::Hash) => {
                let fields = hash::iter(value.view()).map(|(field, text)| command(&[&field[..], &text]));
                let expiries = hash::iter(value.view()).filter_map(move |(field, _)| {
                    let at = hash::expiry(value.view(), &field)?.to_string();
                    Some(command(&[
                        b"HPEXPIREAT",
                        key,
                        at.as_bytes(),
                        b"FIELDS",
                        b"1",
                        &field,
                    ]))
                });
                Box::new(adding("HSET", key, fields).chain(expiries))
            }
            Some(Kind::Json) => {
                let text = json::text(value.view());
                Box::new(
                    text.map(|text| command(&[b"JSON.SET", key, b"$", &text]))
                        .into_iter(),
                )
            }
            Some(Kind::Stream) | None => Box::new(
                value
                    .as_str()
                    .map(|string| command(&[b"SET", key, &string.whole()]))
                    .into_iter()
                    .chain(marks(key, Marks::of(value.view()))),
            ),
        }
    }
}

/// The command that gives a string its marks, if it has any.
fn marks(key: &[u8], marks: Marks) -> Option<Words> {
    let (token, memcached) = (marks.token.to_string(), marks.memcached.to_string());
    let words = [
        b"STANDBYEDIT",
        key,
        b"MARKS",
        token.as_bytes(),
        memcached.as_bytes(),
    ];
    (marks != Marks::default()).then(|| command(&words))
}

/// Encodes a stream without its entries, so that `XADD` takes any id afterwards.
fn groups_of(whole: &Stream) -> Result<Vec<u8>, Refused> {
    let mut value = Value::empty(Kind::Stream);
    let empty = stream::of_mut(&mut value);
    for (name, group) in whole.groups() {
        empty.add_group(name, group.clone());
    }
    if let Some(producers) = whole.producers() {
        *empty.producers_mut() = producers.clone();
    }
    let payload = rdb::dump_exact(value.view())?;
    if are_needed(&payload) {
        return Err(Refused::TooLarge(BULK_BYTES_MAX));
    }
    Ok(payload)
}

/// The commands that add a stream's entries, and then set its counters.
fn entries<'a>(key: &'a [u8], stream: &'a Stream) -> impl Iterator<Item = Words> {
    let adds = stream.range(..).map(move |(id, fields)| {
        let mut add = command(&[b"XADD", key, id.to_string().as_bytes()]);
        add.extend(fields.items().map(Bytes::copy_from_slice));
        add
    });
    adds.chain([command(&[
        b"XSETID",
        key,
        stream.last.to_string().as_bytes(),
        b"ENTRIESADDED",
        stream.added.to_string().as_bytes(),
        b"MAXDELETEDID",
        stream.max_deleted.to_string().as_bytes(),
    ])])
}

/// The commands that add a stream's delayed entries. In a held stream they keep their places, by which later changes name them.
fn delayed<'a>(key: &'a [u8], stream: &'a Stream) -> impl Iterator<Item = Words> {
    stream.delayed().map(move |(place, fields)| {
        let (due, number) = (place.ms.to_string(), place.seq.to_string());
        let mut add = if stream.is_held() {
            command(&[
                &b"STANDBYEDIT"[..],
                key,
                b"DELAYED",
                due.as_bytes(),
                number.as_bytes(),
            ])
        } else {
            command(&[&b"XDELAY"[..], key, b"AT", due.as_bytes()])
        };
        add.extend(fields.items().map(Bytes::copy_from_slice));
        add
    })
}

/// Commands of this name that add the elements to a key, many at a time.
fn adding<'a>(name: &'static str, key: &'a [u8], elements: impl Iterator<Item = Words> + 'a) -> Commands<'a> {
    Box::new(in_pieces(elements).map(move |piece| {
        let mut add = command(&[name.as_bytes(), key]);
        add.extend(piece.into_iter().flatten());
        add
    }))
}

/// Groups elements or commands, up to [`PIECE_WORDS`] and [`PIECE_BYTES`].
fn in_pieces(all: impl Iterator<Item = Words>) -> impl Iterator<Item = Vec<Words>> {
    let mut all = all.peekable();
    from_fn(move || {
        let (mut words, mut bytes) = (0, 0);
        let mut fits = |next: &Words| {
            let is_first = words == 0;
            words += next.len();
            bytes += next.iter().map(Bytes::len).sum::<usize>();
            is_first || words <= PIECE_WORDS && bytes <= PIECE_BYTES
        };
        let piece: Vec<Words> = from_fn(|| all.next_if(&mut fits)).collect();
        (!piece.is_empty()).then_some(piece)
    })
}
