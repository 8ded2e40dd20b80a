//! The encoding of large collections in snapshots and logs. The position of a variant is part of it, so new ones follow at the end.

use serde::{Deserialize, Serialize, Serializer};

use super::list::Sequence;
use super::stream::{More, Queueing, Stream};
use super::zset::Scored;
use super::{Blob, Expiring, Large, Members};
use crate::feed::Feed;
use crate::json::Rope;

#[derive(Serialize)]
enum Encoded<'a> {
    List(&'a Sequence),
    Set(&'a Members<()>),
    Zset(&'a Scored),
    Hash(&'a Members<Blob>),
    Stream(&'a Stream),
    /// A stream with what the first release's streams lack.
    StreamAndMore(&'a Stream, More),
    ExpiringHash(&'a Expiring),
    Queue(&'a Stream, More, Queueing),
    Feed(&'a Stream, More, Queueing, &'a Feed),
    Json(&'a Rope),
}

/// The same, to be decoded.
#[derive(Deserialize)]
pub(super) enum Decoded {
    List(Sequence),
    Set(Members<()>),
    Zset(Scored),
    Hash(Members<Blob>),
    Stream(Stream),
    StreamAndMore(Stream, More),
    ExpiringHash(Expiring),
    Queue(Stream, More, Queueing),
    Feed(Stream, More, Queueing, Box<Feed>),
    Json(Rope),
}

impl Serialize for Large {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let encoded = match self {
            Large::List(it) => Encoded::List(it),
            Large::Set(it) => Encoded::Set(it),
            Large::Zset(it) => Encoded::Zset(it),
            Large::Hash(it) => Encoded::Hash(it),
            Large::Stream(it) => match (it.more(), it.queueing(), it.feed()) {
                (None, None, None) => Encoded::Stream(it),
                (Some(more), None, None) => Encoded::StreamAndMore(it, more),
                (more, Some(queueing), None) => Encoded::Queue(it, more.unwrap_or_default(), queueing),
                (more, queueing, Some(feed)) => {
                    Encoded::Feed(it, more.unwrap_or_default(), queueing.unwrap_or_default(), feed)
                }
            },
            Large::ExpiringHash(it) => Encoded::ExpiringHash(it),
            Large::Json(it) => Encoded::Json(it),
        };
        encoded.serialize(serializer)
    }
}

impl TryFrom<Decoded> for Large {
    type Error = &'static str;

    fn try_from(decoded: Decoded) -> Result<Large, &'static str> {
        Ok(match decoded {
            Decoded::List(it) => Large::List(it),
            Decoded::Set(it) => Large::Set(it),
            Decoded::Zset(it) => Large::Zset(it),
            Decoded::Hash(it) => Large::Hash(it),
            Decoded::Stream(it) => Large::Stream(it),
            Decoded::StreamAndMore(it, more) => Large::Stream(it.with_more(more)?),
            Decoded::ExpiringHash(it) => Large::ExpiringHash(it),
            Decoded::Json(it) => Large::Json(it),
            Decoded::Queue(it, more, queueing) => Large::Stream(it.with_more(more)?.with_queueing(queueing)?),
            Decoded::Feed(mut it, more, queueing, feed) => {
                it.set_feed(Some(*feed));
                Large::Stream(it.with_more(more)?.with_queueing(queueing)?)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::values::stream::{Group, Id, Memory};
    use crate::values::{Packed, Value};
    use quorate_base::codec;

    fn id(ms: u64) -> Id {
        Id { ms, seq: 0 }
    }

    /// A stream with a group `g`, for whose consumer `c` the only entry is pending.
    fn stream() -> Stream {
        let mut stream = Stream::default();
        stream.add(id(5), &Packed::of(&["f", "v"]));
        stream.add_group(b"g", Group::new(id(5), Some(1)));
        stream.edit_group(b"g", |_, group| {
            group.see(b"c", 7);
            group.deliver(id(5), b"c", 6);
        });
        stream
    }

    fn value(stream: Stream) -> Value {
        Value::Large(Arc::new(Large::Stream(stream)))
    }

    /// [`stream`] as the first release has encoded it.
    #[rustfmt::skip]
    const OLD: &[u8] = &[
        2, 4,                               // `Value::Large`, `Large::Stream`
        5, 0, 0, 0, 1,                      // last id, last deleted id, entries added
        1, 5, 0, 4, 1, b'f', 1, b'v',       // one entry
        1, 1, b'g', 5, 0, 1, 1,             // one group: its name, last id and entries read
        1, 1, b'c', 7,                      // one consumer
        1, 5, 0, 1, b'c', 6, 1,             // one pending entry
    ];

    #[test]
    fn streams_of_the_first_release_are_decoded_and_encoded_as_before() {
        let old = codec::decode_whole::<Value>(OLD).expect("it is decoded");
        assert_eq!(old, value(stream()));
        assert_eq!(codec::encode(&old).expect("it is encoded"), OLD);
    }

    #[test]
    fn what_newer_streams_have_is_encoded_behind_them() {
        let mut released = stream();
        released.add(id(6), &Packed::of(&["f", "v"]));
        released.edit_group(b"g", |_, group| {
            group.release(id(6), 3);
            group.release(id(5), 1);
        });
        let mut produced = stream();
        produced.producers_mut().remember(b"p", b"m", id(5), 5);
        let mut configured = stream();
        configured.producers_mut().set_memory(Memory {
            seconds: 1,
            messages: 2,
        });
        for stream in [released, produced, configured] {
            let all = value(stream);
            assert_eq!(all.hash(), all.hash_by_bytes());
            assert_ne!(all.hash(), value(self::stream()).hash());
            let bytes = codec::encode(&all).expect("it is encoded");
            assert_eq!(bytes[..2], [2, 5]);
            let decoded: Value = codec::decode_whole(&bytes).expect("it is decoded");
            assert_eq!((decoded.hash(), decoded.weight()), (all.hash(), all.weight()));
            assert_eq!(decoded, all);
            let mut pieces = all.view().pieces(1);
            let mut together = pieces.next().expect("a piece");
            for piece in pieces {
                together.absorb(piece).expect("it belongs to it");
            }
            assert_eq!((together.hash(), together), (all.hash(), all));
        }
    }

    #[test]
    fn released_entries_must_fit_to_their_stream() {
        let mut other = stream();
        other.add_group(b"other", Group::new(id(5), None));
        other.edit_group(b"other", |_, group| group.release(id(5), 1));
        let more = other.more().expect("a released entry");
        assert!(stream().with_more(more.clone()).is_err());
        assert!(other.with_more(more).is_err(), "the entry is pending already");
    }
}
