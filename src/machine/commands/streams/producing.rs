//! Idempotent producers: the options `IDMP` and `IDMPAUTO` of `XADD`, and `XCFGSET` and `XIDMPRECORD`.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::ids::{self, New};
use super::{View, edit, read};
use crate::Rules;
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64};
use crate::values::stream::{Id, Memory, Producers, Stream};
use quorate_base::{Millis, Reply};

commands! {
    "xcfgset" "Sets how long the messages of idempotent producers are remembered." {
        run: Called(xcfgset), arity: -2, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: stream IDMP-MAXSIZE 5",
        since: Rules::FIRST, version: "8.6.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "arguments key,key,#0 seconds,integer,=IDMP-DURATION,? count,integer,=IDMP-MAXSIZE,?",
    }
    "xidmprecord" "Records that an entry is the message of an idempotent producer." {
        run: Called(xidmprecord), arity: 5, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, NoEvent, Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: stream p x# #-1",
        since: Rules::FIRST, version: "8.8.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "arguments key,key,#0 producer,string message,string id,string",
    }
}

/// `IDMP producer id` or `IDMPAUTO producer`, if one of them is given.
#[derive(Debug)]
pub(crate) struct Idempotent {
    rules: Rules,
    producer: Option<Bytes>,
    /// `None`: it is made from the fields.
    id: Option<Bytes>,
}

impl Idempotent {
    pub(crate) fn new(rules: Rules) -> Idempotent {
        Idempotent {
            rules,
            producer: None,
            id: None,
        }
    }

    /// Parses the option `word`; returns `false` if it is another one.
    pub(crate) fn take(&mut self, word: &str, a: &mut Args<'_>) -> Result<bool, Reply> {
        let values = match word {
            "IDMPAUTO" => 1,
            "IDMP" => 2,
            _ => return Ok(false),
        };
        if self.rules < Rules::REDIS_8 || a.remaining() < values {
            return Ok(false);
        }
        if self.producer.is_some() {
            return Err(Reply::err(
                "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            ));
        }
        self.producer = Some(filled(a.value()?, word, "producer")?);
        if word == "IDMP" {
            self.id = Some(filled(a.value()?, word, "idempotent")?);
        }
        Ok(true)
    }

    /// Checks that the entry's id is generated, since a message that is sent again can't have the same.
    pub(crate) fn check(&self, new: New) -> Result<(), Reply> {
        if self.producer.is_some() && new != New::Now {
            return Err(Reply::err(
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            ));
        }
        Ok(())
    }

    /// The message with these fields; `None` without the options.
    pub(crate) fn message(self, fields: &[Bytes]) -> Option<Message> {
        let id = self.id;
        self.producer.map(|producer| Message {
            producer,
            id: id.unwrap_or_else(|| message_id(fields)),
        })
    }
}

fn filled(value: &Bytes, option: &str, what: &str) -> Result<Bytes, Reply> {
    if value.is_empty() {
        return Err(Reply::err(format!(
            "ERR syntax error, {option} requires a non-empty {what} ID"
        )));
    }
    Ok(value.clone())
}

/// The id of a message without one: a hash of its fields and values, whatever their order. Equals Redis's, so that streams with ids can
/// move between the two.
pub fn message_id(fields: &[Bytes]) -> Bytes {
    let halves = |hash: u128| [hash as u64, (hash >> 64) as u64];
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    for pair in fields.chunks_exact(2) {
        let len = (pair[0].len() as u64).to_le_bytes();
        let hash = halves(xxh3_128(&[&pair[0][..], &len[..], &pair[1][..]].concat()));
        for (at, half) in hash.into_iter().enumerate() {
            sums[at] = sums[at].wrapping_add(half);
            xors[at] ^= half;
        }
    }
    let low = sums[0] ^ xors[1].rotate_left(1);
    let high = sums[1] ^ xors[0].rotate_left(1);
    [low.to_le_bytes(), high.to_le_bytes()].concat().into()
}

/// A message that is added only once.
#[derive(Debug)]
pub(crate) struct Message {
    producer: Bytes,
    id: Bytes,
}

impl Message {
    /// The entry that the message has become before; `None` if it is new. Counts the duplicate.
    pub(crate) fn added_before(&self, view: View<'_, '_>, key: &Bytes) -> Result<Option<Id>, Reply> {
        let now = view.now();
        let known = |stream: &Stream| stream.producers()?.entry(&self.producer, &self.id, now);
        let added = read(view, key)?.and_then(known);
        if added.is_some() {
            edit(view, key, |stream| {
                let producers = stream.producers_mut();
                producers.duplicates = producers.duplicates.wrapping_add(1);
                ((), true)
            })?;
        }
        Ok(added)
    }

    pub(crate) fn remember(&self, stream: &mut Stream, entry: Id, now: Millis) {
        stream
            .producers_mut()
            .remember(&self.producer, &self.id, entry, now);
    }
}

/// Parses the value of an option of `XCFGSET`, which may be given once.
fn setting(
    a: &mut Args<'_>,
    before: Option<u64>,
    option: &str,
    most: u64,
    unit: &str,
) -> Result<Option<u64>, Reply> {
    if before.is_some() {
        return Err(Reply::err(format!("ERR {option} specified multiple times")));
    }
    let given = parse_i64(a.value()?).ok_or_else(Reply::not_an_integer)?;
    let given = u64::try_from(given)
        .ok()
        .filter(|given| (1..=most).contains(given));
    let wrong = || Reply::err(format!("ERR {option} must be between 1 and {most} {unit}"));
    given.ok_or_else(wrong).map(Some)
}

fn xcfgset(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let stream = read(view, &key)?.ok_or_else(|| Reply::err("ERR no such key"))?;
    let before = stream.producers().map(Producers::memory);
    let (mut seconds, mut messages) = (None, None);
    while let Some(word) = a.word() {
        match word.as_str() {
            "IDMP-DURATION" => {
                seconds = setting(a, seconds, "IDMP-DURATION", Memory::SECONDS_MAX, "seconds")?;
            }
            "IDMP-MAXSIZE" => {
                messages = setting(a, messages, "IDMP-MAXSIZE", Memory::MESSAGES_MAX, "entries")?;
            }
            _ => return Err(Reply::syntax()),
        }
    }
    if seconds.is_none() && messages.is_none() {
        return Err(Reply::err("ERR At least one parameter must be specified"));
    }
    let known = before.unwrap_or_default();
    let memory = Memory {
        seconds: seconds.unwrap_or(known.seconds),
        messages: messages.unwrap_or(known.messages),
    };
    if before != Some(memory) {
        edit(view, &key, |stream| {
            stream.producers_mut().set_memory(memory);
            ((), true)
        })?;
    }
    Ok(Reply::ok())
}

/// Redis writes this command to its append-only file, and it may come from there.
fn xidmprecord(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, producer, id) = (a.key()?, a.key()?, a.key()?);
    let entry = ids::exact(a.next()?, 0)?;
    if producer.is_empty() {
        return Err(Reply::err("ERR producer ID must be non-empty"));
    }
    if id.is_empty() {
        return Err(Reply::err("ERR idempotent ID must be non-empty"));
    }
    let now = view.now();
    let stream = read(view, &key)?.ok_or_else(|| Reply::err("ERR no such key"))?;
    if stream.get(entry).is_none() {
        return Err(Reply::err("ERR No such message in stream"));
    }
    let known = |stream: &Stream| stream.producers()?.entry(&producer, &id, now);
    match known(stream) {
        Some(known) if known == entry => {}
        Some(_) => {
            return Err(Reply::err(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        None => {
            let message = Message { producer, id };
            edit(view, &key, |stream| (message.remember(stream, entry, now), true))?;
        }
    }
    Ok(Reply::ok())
}
