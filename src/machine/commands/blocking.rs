//! The blocking commands (`BLPOP`, `BZMPOP` …). At this level they don't block: they pop an element or find none, as
//! inside MULTI. The layers above queue those that have found none, and run them again when a key may have something
//! for them. [`Waits`] says what a command waits for.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::{Args, parse_f64, parse_i64};
use super::{Command, Done, View, lists, zsets};
use crate::values::stream::{self, Id};
use crate::values::{Kind, ValueRef};
use quorate_base::database::name_of;
use quorate_base::{Millis, Reply};

commands! {
    "blpop" "Returns and removes the first element of a list, waiting for one." {
        run: Waits(|view, a| pop_first(view, a, lists::End::Left), lists_then_timeout),
        arity: -3, keys: At(&[keys_from(1, -2, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_one(args, Side::Left)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: list list2 0; linear: (none:#) list 0",
        since: Rules::FIRST, version: "2.0.0", group: "list", acl: &[Lists, Slow], tags: &[NoScript], docs: AS_REDIS,
    }
    "brpop" "Returns and removes the last element of a list, waiting for one." {
        run: Waits(|view, a| pop_first(view, a, lists::End::Right), lists_then_timeout),
        arity: -3, keys: At(&[keys_from(1, -2, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_one(args, Side::Right)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: list list2 0; linear: (none:#) list 0",
        since: Rules::FIRST, version: "2.0.0", group: "list", acl: &[Lists, Slow], tags: &[NoScript], docs: AS_REDIS,
    }
    "blmove" "Moves an element from one list to another and returns it, waiting for one." {
        run: Waits(blmove, source_then_timeout), arity: 6, keys: At(&[key_at(1, "RW access delete"), key_at(2, "RW insert")]),
        across: Elements(transfer::between_sides),
        access: Writes(Grows, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: list list2 LEFT RIGHT 0",
        since: Rules::FIRST, version: "6.2.0", group: "list", acl: &[Lists, Slow], tags: &[NoScript], docs: AS_REDIS,
    }
    "brpoplpush" "Moves the last element of a list to the front of another, waiting for one." {
        run: Waits(brpoplpush, source_then_timeout), arity: 4, keys: At(&[key_at(1, "RW access delete"), key_at(2, "RW insert")]),
        across: Elements(transfer::right_to_left),
        access: Writes(Grows, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: list list2 0",
        since: Rules::FIRST, version: "2.2.0", group: "list", acl: &[Lists, Slow], tags: &[NoScript], docs: AS_REDIS,
    }
    "blmpop" "Returns and removes elements of the first list that is not empty, waiting for one." {
        run: Waits(blmpop, timeout_then_lists), arity: -5, keys: At(&[numkeys_at(2, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_many(args.get(1..)?, transfer::OF_LISTS)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: AnySize, work: Visits(CountOption),
        examples: "flat: 0 2 list list2 RIGHT; linear: 0 2 list list2 LEFT COUNT N/2; linear: 0 N (list:#) LEFT",
        since: Rules::FIRST, version: "7.0.0", group: "list", acl: &[Lists, Slow], tags: &[], docs: AS_REDIS,
    }
    "bzpopmin" "Returns and removes the member with the lowest score, waiting for one." {
        run: Waits(|view, a| pop_score(view, a, false), sorted_sets_then_timeout),
        arity: -3, keys: At(&[keys_from(1, -2, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_one(args, Side::Lowest)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: zset zset2 0; linear: (none:#) zset 0",
        since: Rules::FIRST, version: "5.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[NoScript], docs: AS_REDIS,
    }
    "bzpopmax" "Returns and removes the member with the highest score, waiting for one." {
        run: Waits(|view, a| pop_score(view, a, true), sorted_sets_then_timeout),
        arity: -3, keys: At(&[keys_from(1, -2, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_one(args, Side::Highest)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: OneValue, work: Arguments,
        examples: "flat: zset zset2 0; linear: (none:#) zset 0",
        since: Rules::FIRST, version: "5.0.0", group: "sorted-set", acl: &[SortedSets, Fast], tags: &[NoScript], docs: AS_REDIS,
    }
    "bzmpop" "Returns and removes members of the first sorted set that is not empty, waiting for one." {
        run: Waits(bzmpop, timeout_then_sorted_sets), arity: -5, keys: At(&[numkeys_at(2, 1, "RW access delete")]),
        across: Elements(|args| transfer::pop_many(args.get(1..)?, transfer::OF_SORTED_SETS)),
        access: Writes(Shrinks, OfTransfer, Rewritten(again::transfer)), misses: NoKey, reply: AnySize, work: Handles(CountOption),
        examples: "flat: 0 2 zset zset2 MIN; linear: 0 2 zset zset2 MAX COUNT N/2; linear: 0 N (zset:#) MIN",
        since: Rules::FIRST, version: "7.0.0", group: "sorted-set", acl: &[SortedSets, Slow], tags: &[], docs: AS_REDIS,
    }
}

/// What a command waits for at a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    List,
    SortedSet,
    /// A stream with entries after this id.
    After(Id),
    /// A stream with entries that were not delivered to this group.
    Undelivered(Bytes),
    /// A placeholder. Gateways of 0.4.0 send it for a turn, and are answered at once.
    Unused,
    /// A stream with entries that were not delivered to this group, or that were delivered at least `min_idle` ago and are still pending.
    Claimable {
        group: Bytes,
        min_idle: Millis,
    },
    /// A free lock.
    Lock(Owner),
}

/// Who waits for a lock. All are equal here, so that they wait in one queue.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Owner(pub Bytes);

impl PartialEq for Owner {
    fn eq(&self, _: &Owner) -> bool {
        true
    }
}

impl Eq for Owner {}

impl PartialOrd for Owner {
    fn partial_cmp(&self, other: &Owner) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Owner {
    fn cmp(&self, _: &Owner) -> Ordering {
        Ordering::Equal
    }
}

impl Need {
    /// The first variant in the derived order, where a search for a key's needs begins.
    pub const FIRST: Need = Need::List;

    /// How many commands with this need could now run one after another, each of which would pop at least one element
    /// or get an error.
    #[must_use]
    pub(crate) fn served_by(&self, value: Option<ValueRef<'_>>, now: Millis) -> usize {
        match self {
            Need::Unused => usize::MAX,
            Need::Lock(_) => usize::from(value.is_none()),
            Need::List | Need::SortedSet => value.filter(|value| self.suits(*value)).map_or(0, ValueRef::len),
            Need::After(_) | Need::Undelivered(_) | Need::Claimable { .. } => {
                self.served_by_stream(value.and_then(stream::of), now)
            }
        }
    }

    /// Whether a key may have something for the command without being written, because time passes.
    #[must_use]
    pub fn depends_on_time(&self) -> bool {
        matches!(self, Need::Claimable { .. } | Need::Lock(_))
    }

    /// Whether `value` has the type that the command needs. If not, the command doesn't wait. Neither does it for a lock that its owner
    /// holds already.
    #[must_use]
    pub fn suits(&self, value: ValueRef<'_>) -> bool {
        let kind = match self {
            Need::List => Kind::List,
            Need::SortedSet => Kind::Zset,
            Need::After(_) | Need::Undelivered(_) | Need::Claimable { .. } => Kind::Stream,
            Need::Unused => return true,
            Need::Lock(owner) => return value.as_str().is_some_and(|holder| !holder.is(&owner.0)),
        };
        value.kind() == Some(kind)
    }
}

/// What a blocking command waits for after it has found nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waits {
    /// One of these is enough.
    pub keys: Vec<(Bytes, Need)>,
    /// `None`: no timeout.
    pub timeout_ms: Option<Millis>,
}

/// Determines what a command would wait for, from its arguments. `None` if it doesn't block with these, or they are wrong.
pub(crate) type WaitsFromArguments = fn(&[Bytes]) -> Option<Waits>;

impl Command {
    /// What the command waits for if it finds nothing; `None` if it doesn't block.
    #[must_use]
    pub fn waits(&self) -> Option<Waits> {
        let Command::Call(call) = self else { return None };
        call.waits()
    }

    /// Whether a blocking command that replies this has found nothing.
    #[must_use]
    pub fn found_nothing(reply: &Reply) -> bool {
        matches!(reply, Reply::Nil | Reply::NilArray)
    }
}

/// Parses a timeout in seconds, and converts it to milliseconds. `None` for zero, which means no timeout.
fn timeout(text: &[u8]) -> Result<Option<Millis>, Reply> {
    let seconds = parse_f64(text).ok_or_else(|| Reply::err("ERR timeout is not a float or out of range"))?;
    let millis = (seconds * 1000.0).ceil();
    if millis < 0.0 {
        return Err(Reply::err("ERR timeout is negative"));
    }
    // The limit of a signed 64-bit number.
    if millis >= 9_223_372_036_854_775_808.0 {
        return Err(Reply::err("ERR timeout is out of range"));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "checked above"
    )]
    let millis = millis as Millis;
    Ok((millis > 0).then_some(millis))
}

fn waits_for(keys: &[Bytes], need: &Need, timeout_text: &[u8]) -> Option<Waits> {
    Some(Waits {
        keys: keys.iter().map(|key| (key.clone(), need.clone())).collect(),
        timeout_ms: timeout(timeout_text).ok()?,
    })
}

/// `key [key …] timeout`
pub(crate) fn lists_then_timeout(args: &[Bytes]) -> Option<Waits> {
    let (timeout, keys) = args.split_last()?;
    waits_for(keys, &Need::List, timeout)
}

/// `key [key …] timeout`
pub(crate) fn sorted_sets_then_timeout(args: &[Bytes]) -> Option<Waits> {
    let (timeout, keys) = args.split_last()?;
    waits_for(keys, &Need::SortedSet, timeout)
}

/// `source destination … timeout`; only the source is waited for.
pub(crate) fn source_then_timeout(args: &[Bytes]) -> Option<Waits> {
    waits_for(args.get(..1)?, &Need::List, args.last()?)
}

fn counted_keys(args: &[Bytes], need: &Need) -> Option<Waits> {
    let (timeout, rest) = args.split_first()?;
    let (count, rest) = rest.split_first()?;
    let count = usize::try_from(parse_i64(count)?).ok()?;
    waits_for(rest.get(..count)?, need, timeout)
}

/// `timeout numkeys key [key …] …`
pub(crate) fn timeout_then_lists(args: &[Bytes]) -> Option<Waits> {
    counted_keys(args, &Need::List)
}

/// `timeout numkeys key [key …] …`
pub(crate) fn timeout_then_sorted_sets(args: &[Bytes]) -> Option<Waits> {
    counted_keys(args, &Need::SortedSet)
}

/// The keys in front of the timeout, after checking the timeout.
fn keys<'a>(a: &mut Args<'a>) -> Result<&'a [Bytes], Reply> {
    let (last, keys) = a.all().split_last().ok_or_else(Reply::syntax)?;
    timeout(last)?;
    Ok(keys)
}

fn pop_first(view: View<'_, '_>, a: &mut Args<'_>, end: lists::End) -> Done {
    for key in keys(a)? {
        let popped = lists::take(view, key, end, 1)?;
        if let Some(element) = popped.and_then(|popped| popped.into_iter().next()) {
            return Ok(Reply::Array(vec![
                Reply::Bulk(name_of(key)),
                Reply::Bulk(element),
            ]));
        }
    }
    Ok(Reply::NilArray)
}

fn blmpop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (until, wanted) = (a.next()?, lists::popping(a)?);
    timeout(until)?;
    lists::pop_first(view, wanted)
}

fn blmove(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (from, to, out, into) = (a.key()?, a.key()?, lists::end(a)?, lists::end(a)?);
    timeout(a.next()?)?;
    lists::shift(view, &from, &to, out, into)
}

fn brpoplpush(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (from, to) = (a.key()?, a.key()?);
    timeout(a.next()?)?;
    lists::shift(view, &from, &to, lists::End::Right, lists::End::Left)
}

fn pop_score(view: View<'_, '_>, a: &mut Args<'_>, from_top: bool) -> Done {
    for key in keys(a)? {
        let taken = zsets::take(view, key, from_top, 1)?;
        if let Some((member, score)) = taken.and_then(|taken| taken.into_iter().next()) {
            return Ok(Reply::Array(vec![Reply::Bulk(name_of(key)), member, score]));
        }
    }
    Ok(Reply::NilArray)
}

fn bzmpop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (until, wanted) = (a.next()?, zsets::popping(a)?);
    timeout(until)?;
    zsets::pop_first(view, wanted)
}
