//! `STANDBYEDIT`, by which an import writes what no Redis command can (`changes/native.rs`).
//!
//! | behind the key | effect |
//! |---|---|
//! | `MARKS token memcached` | sets a string's [`Marks`] |
//! | `HOLD`, `RELEASE` | stops or resumes the leader's chores for a stream |
//! | `DELAYED ms number [field value …]` | sets or removes the delayed entry at this place, and holds the stream |
//! | `PRODUCERS seconds messages added duplicates` | sets the limits and counters of idempotent producers |
//! | `MESSAGE producer message [ms number]` | sets or forgets the entry of a producer's message |
//!
//! A standby gets the effects of chores, such as adding delayed entries that are due, from its source. So its own leaders must not do them
//! until it takes over (see [`HELD`]).
//!
//! An absent key is no error, since it may have expired.

use bytes::Bytes;

use super::args::Args;
use super::{Done, View};
use crate::feed::Feed;
use crate::values::stream::{self, HELD, Id, Memory, Stream};
use crate::values::{Key, Kind, Marks, Packed};
use quorate_base::Reply;

commands! {
    "standbyedit" "Repeats a change that Redis has no command for. For `quorate import`." {
        run: Called(standbyedit), arity: -3, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, NoEvent, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: delayed DELAYED 5 # f v; linear: delayed DELAYED 5 # (m# v)",
        since: Rules::STANDBYS, version: "quorate-0.3.0", group: "generic", acl: &[Keyspace, Slow, Dangerous], tags: &[],
        docs: "complexity O(log N) for N delayed entries or messages of producers.\n\
            arguments key,key,#0 change,string,*",
    }
}

fn number(a: &mut Args<'_>) -> Result<u64, Reply> {
    let text = std::str::from_utf8(a.next()?).ok();
    text.and_then(|text| text.parse().ok())
        .ok_or_else(Reply::not_an_integer)
}

fn id(a: &mut Args<'_>) -> Result<Id, Reply> {
    let (ms, seq) = (number(a)?, number(a)?);
    Ok(Id { ms, seq })
}

/// `change` returns whether it has changed anything.
fn edit(view: View<'_, '_>, key: &Bytes, a: &mut Args<'_>, change: impl FnOnce(&mut Stream) -> bool) -> Done {
    a.end()?;
    view.edit(key, Kind::Stream, |value| ((), change(stream::of_mut(value))))?;
    Ok(Reply::ok())
}

fn standbyedit(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let is_feed = view.get(&key).is_some_and(|(value, _)| Feed::of(value).is_some());
    match a.word().as_deref() {
        // Allowed for feeds too: a takeover sends it to every stream, and fails on any error (`import/lineage.rs`).
        Some("RELEASE") => edit(view, &key, a, |stream| stream.remove_group(HELD)),
        _ if is_feed => Err(Reply::err("ERR STANDBYEDIT cannot change a feed")),
        Some("HOLD") => edit(view, &key, a, Stream::hold),
        Some("MARKS") => marks(view, &key, a),
        Some("DELAYED") => delayed(view, &key, a),
        Some("PRODUCERS") => producers(view, &key, a),
        Some("MESSAGE") => message(view, &key, a),
        _ => Err(Reply::err(
            "ERR syntax error, expected MARKS, HOLD, RELEASE, DELAYED, PRODUCERS or MESSAGE",
        )),
    }
}

fn marks(view: View<'_, '_>, key: &Bytes, a: &mut Args<'_>) -> Done {
    let (token, memcached) = (number(a)?, number(a)?);
    a.end()?;
    let wanted = Marks { token, memcached };
    if let Some((value, expires)) = view.get(key).filter(|(value, _)| Marks::of(*value) != wanted) {
        let string = value.as_str().ok_or_else(Reply::wrong_type)?.to_blob();
        let wrong =
            || Reply::err("ERR a string has either a token of 63 bits or memcached's marks of 34 bits");
        view.put(key, wanted.on(string).ok_or_else(wrong)?, expires);
    }
    Ok(Reply::ok())
}

fn delayed(view: View<'_, '_>, key: &Bytes, a: &mut Args<'_>) -> Done {
    let (place, fields) = (id(a)?, a.all());
    // The same bound as for a loaded dump, so that a place can be incremented without an overflow.
    if i64::try_from(place.ms.max(place.seq)).is_err() {
        return Err(Reply::not_an_integer());
    }
    if !fields.len().is_multiple_of(2) {
        return Err(Reply::syntax());
    }
    edit(view, key, a, |stream| {
        stream.hold();
        stream.undelay(place);
        if !fields.is_empty() {
            stream.delay_at(place, Packed::of(fields));
        }
        true
    })
}

fn producers(view: View<'_, '_>, key: &Bytes, a: &mut Args<'_>) -> Done {
    let (seconds, messages) = (number(a)?, number(a)?);
    let counters = (number(a)?, number(a)?);
    if !(1..=Memory::SECONDS_MAX).contains(&seconds) || !(1..=Memory::MESSAGES_MAX).contains(&messages) {
        return Err(Reply::not_an_integer());
    }
    edit(view, key, a, |stream| {
        let all = stream.producers_mut();
        all.set_memory(Memory { seconds, messages });
        (all.added, all.duplicates) = counters;
        true
    })
}

fn message(view: View<'_, '_>, key: &Bytes, a: &mut Args<'_>) -> Done {
    let (producer, name) = (a.next()?, Key::from(&a.next()?[..]));
    let entry = if a.remaining() > 0 { Some(id(a)?) } else { None };
    edit(view, key, a, |stream| {
        match entry {
            Some(entry) => stream.producers_mut().restore(producer, vec![(name, entry)]),
            None => stream.producers_mut().forget(producer, &name),
        }
        true
    })
}
