//! `XCLAIM` and `XAUTOCLAIM`: transfer pending entries to another consumer.

use bytes::Bytes;

use super::work;
use super::{View, edit_group, entry, has_group, id_reply, ids, no_group, read};
use crate::Rules;
use crate::commands::args::{Args, parse_i64, shown};
use crate::commands::{Done, bounded};
use crate::values::Key;
use crate::values::stream::{Fields, Group, Id, Pending, Stream};
use quorate_base::{Millis, Reply};

commands! {
    "xclaim" "Gives a consumer what is pending for another." {
        run: Guarded(xclaim, super::feeds::refuse_dropped), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, OfStream(Compared::Consumers), Timed), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: stream busy d 0 #-1; linear: stream busy d 0 (#-1)",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Fast], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "xautoclaim" "Gives a consumer what has been pending for others for too long." {
        run: Guarded(xautoclaim, super::feeds::refuse_dropped), arity: -6, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, OfStream(Compared::Consumers), Timed), misses: NoKey, reply: AnySize, work: Handles(Part(work::claimed)),
        examples: "flat: stream busy d 0 #-1 COUNT 2; linear: stream busy d 0 0 COUNT N",
        since: Rules::FIRST, version: "6.2.0", group: "stream", acl: &[Streams, Fast], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
}

/// `XAUTOCLAIM` examines this many pending entries for each that it may claim.
const LOOKED_AT: usize = 10;

/// How entries are claimed and replied.
struct ClaimOptions {
    consumer: Bytes,
    min_idle: Millis,
    /// The delivery time to record.
    at: Millis,
    times: Option<u64>,
    ids_only: bool,
    now: Millis,
    rules: Rules,
}

impl ClaimOptions {
    fn new(view: View<'_, '_>, consumer: Bytes, min_idle: Millis) -> ClaimOptions {
        ClaimOptions {
            consumer,
            min_idle,
            at: view.now(),
            times: None,
            ids_only: false,
            now: view.now(),
            rules: view.rules(),
        }
    }

    /// Records that the consumer has asked for entries. Under older rules, only one that gets some is created.
    fn begin(&self, group: &mut Group) {
        if self.rules >= Rules::QUEUES {
            group.note_attempt(&self.consumer, self.now);
        }
    }

    /// Whether a pending entry was released, or has been idle for long enough to be claimed.
    fn is_due(&self, group: &Group, id: Id, pending: &Pending) -> bool {
        let is_idle = self.now.saturating_sub(pending.at) >= self.min_idle;
        is_idle && !group.is_dead(id) || group.is_released(id)
    }

    /// Transfers an entry to the consumer. `None` if it was deleted from the stream, or becomes a dead letter.
    fn take(&self, stream: &Stream, group: &mut Group, id: Id, before: &Pending) -> Option<Reply> {
        let fields = stream.get(id)?;
        let times = self.times.unwrap_or(before.times + u64::from(!self.ids_only));
        // `JUSTID` delivers nothing. Consumers use it to keep an entry on which they are working.
        if !self.ids_only && group.gives_up(id, times, self.now) {
            return None;
        }
        group.see(&self.consumer, self.now);
        let pending = Pending {
            consumer: Key::from(&self.consumer[..]),
            at: self.at,
            times,
        };
        group.set(id, pending);
        Some(if self.ids_only {
            id_reply(id)
        } else {
            entry(id, fields)
        })
    }
}

fn min_idle(a: &mut Args<'_>) -> Result<Millis, Reply> {
    let name = a.name().to_ascii_uppercase();
    let idle = parse_i64(a.next()?)
        .ok_or_else(|| Reply::err(format!("ERR Invalid min-idle-time argument for {name}")))?;
    Ok(Millis::try_from(idle).unwrap_or(0))
}

pub(super) fn check_group(view: &View<'_, '_>, key: &Bytes, group: &Bytes) -> Result<(), Reply> {
    let known = has_group(view, key, group)?;
    if known { Ok(()) } else { Err(no_group(key, group)) }
}

/// The options of `XCLAIM`, which follow the ids.
struct Options {
    force: bool,
    last: Id,
}

fn options(first: Option<Bytes>, a: &mut Args<'_>, claim: &mut ClaimOptions) -> Result<Options, Reply> {
    let mut options = Options {
        force: false,
        last: Id::ZERO,
    };
    let mut next = first;
    while let Some(given) = next {
        let invalid = |option: &str| Reply::err(format!("ERR Invalid {option} option argument for XCLAIM"));
        let mut number = |option: &str| {
            parse_i64(a.next().map_err(|_| unrecognized(&given))?).ok_or_else(|| invalid(option))
        };
        match given.to_ascii_uppercase().as_slice() {
            b"FORCE" => options.force = true,
            b"JUSTID" => claim.ids_only = true,
            b"IDLE" => {
                claim.at = past(
                    claim.now.checked_add_signed(number("IDLE")?.saturating_neg()),
                    claim.now,
                );
            }
            b"TIME" => claim.at = past(Millis::try_from(number("TIME")?).ok(), claim.now),
            b"RETRYCOUNT" => claim.times = u64::try_from(number("RETRYCOUNT")?).ok(),
            b"LASTID" => options.last = ids::exact(a.next().map_err(|_| unrecognized(&given))?, 0)?,
            _ => return Err(unrecognized(&given)),
        }
        next = a.next().ok().cloned();
    }
    Ok(options)
}

fn unrecognized(option: &[u8]) -> Reply {
    let option = shown(option);
    Reply::err(format!("ERR Unrecognized XCLAIM option '{option}'"))
}

/// The given time, or the current one if it is missing or lies in the future.
fn past(at: Option<Millis>, now: Millis) -> Millis {
    at.filter(|at| *at <= now).unwrap_or(now)
}

/// What ids that are named again may add to a reply. The limit for writes allows only for the size of the stream.
fn repeated_bytes(stream: &Stream, ids: &[Id]) -> usize {
    let mut seen = std::collections::BTreeSet::new();
    let repeated = ids.iter().filter(|id| !seen.insert(**id));
    repeated.filter_map(|id| stream.get(*id)).map(Fields::bytes).sum()
}

fn xclaim(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, group, consumer) = (a.key()?, a.key()?, a.key()?);
    check_group(&view, &key, &group)?;
    let mut claim = ClaimOptions::new(view, consumer, min_idle(a)?);
    let mut claimed = Vec::new();
    let first = loop {
        match a.next().ok() {
            None => break None,
            Some(given) => match ids::exact(given, 0) {
                Ok(id) => claimed.push(id),
                Err(_) => break Some(given.clone()),
            },
        }
    };
    let options = options(first, a, &mut claim)?;
    if !claim.ids_only && claimed.len() > 1 {
        view.uncounted(|view| {
            let repeated = read(view, &key)?.map_or(0, |stream| repeated_bytes(stream, &claimed));
            bounded::check(view.rules(), repeated)
        })?;
    }
    let taken = edit_group(view, &key, &group, |stream, group| {
        claim.begin(group);
        group.delivered = group.delivered.max(options.last);
        // A standby repeats what its source has done, even with an entry that is still a dead letter here.
        let is_copy = options.force && claim.rules >= Rules::STANDBYS && stream.is_held();
        let mut taken = Vec::new();
        for id in claimed {
            let there = stream.get(id).is_some();
            match group.pending_of(id).cloned() {
                Some(_) if !there => drop(group.acknowledge(id)),
                Some(pending) if is_copy || claim.is_due(group, id, &pending) => {
                    taken.extend(claim.take(stream, group, id, &pending));
                }
                None if options.force && there => {
                    let consumer = Key::from(&claim.consumer[..]);
                    let fresh = Pending {
                        consumer,
                        at: claim.now,
                        times: 1,
                    };
                    taken.extend(claim.take(stream, group, id, &fresh));
                }
                _ => {}
            }
        }
        taken
    })?;
    Ok(Reply::Array(taken.unwrap_or_default()))
}

fn xautoclaim(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, group, consumer) = (a.key()?, a.key()?, a.key()?);
    let mut claim = ClaimOptions::new(view, consumer, min_idle(a)?);
    let start = ids::start(a.next()?)?;
    let mut count = 100;
    while let Some(word) = a.word() {
        match word.as_str() {
            "JUSTID" => claim.ids_only = true,
            "COUNT" => {
                let most = parse_i64(a.value()?).and_then(|most| usize::try_from(most).ok());
                let most = most.filter(|most| (1..=COUNT_MAX).contains(most));
                count = most.ok_or_else(|| Reply::err("ERR COUNT must be > 0"))?;
            }
            _ => return Err(Reply::syntax()),
        }
    }
    check_group(&view, &key, &group)?;
    let reply = edit_group(view, &key, &group, |stream, group| {
        claim.begin(group);
        let (mut taken, mut deleted, mut left) = (Vec::new(), Vec::new(), count);
        let looked_at: Vec<(Id, Pending)> = group
            .pending(start)
            .take(count.saturating_mul(LOOKED_AT))
            .map(|(id, pending)| (id, pending.clone()))
            .collect();
        let mut next = Some(start);
        for (id, pending) in looked_at {
            if left == 0 {
                break;
            }
            next = id.next();
            if stream.get(id).is_none() {
                group.acknowledge(id);
                deleted.push(id_reply(id));
                left -= 1;
            } else if claim.is_due(group, id, &pending) {
                taken.extend(claim.take(stream, group, id, &pending));
                left -= 1;
            }
        }
        let rest = next.and_then(|next| group.pending(next).next());
        let cursor = rest.map_or(Id::ZERO, |(id, _)| id);
        Reply::Array(vec![id_reply(cursor), Reply::Array(taken), Reply::Array(deleted)])
    })?;
    reply.ok_or_else(|| no_group(&key, &group))
}

/// Redis's limit: an array of this many ids, which have 16 bytes, must be addressable with 63 bits.
const COUNT_MAX: usize = (i64::MAX as usize) / 16;
