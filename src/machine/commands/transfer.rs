//! Describes the commands that pop from the first of several keys, or move an element between two. Their events, their effects in scripts,
//! their execution over shards and the way to undo them all follow from this description.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::Args;
use super::lists::{counted, counted_keys};
use quorate_base::{Events, Reply};

/// What such a command does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transfer<'a> {
    /// Pops from the first key that has elements. With a count, the reply has them in an array.
    Pop {
        keys: &'a [Bytes],
        side: Side,
        count: Option<usize>,
    },
    Move {
        from: &'a Bytes,
        to: &'a Bytes,
        out: Side,
        into: Side,
    },
    MoveMember {
        from: &'a Bytes,
        to: &'a Bytes,
        member: &'a Bytes,
    },
}

/// An end of a list or of a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    Left,
    Right,
    Lowest,
    Highest,
}

type Words = [(&'static str, Side); 2];
pub(super) const OF_LISTS: Words = [("left", Side::Left), ("right", Side::Right)];
pub(super) const OF_SORTED_SETS: Words = [("min", Side::Lowest), ("max", Side::Highest)];

impl Side {
    /// In the order of the variants, which logs and ledgers store.
    pub(super) const ALL: [Side; 4] = [Side::Left, Side::Right, Side::Lowest, Side::Highest];

    fn named(word: &[u8], known: Words) -> Option<Side> {
        let found = known
            .iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, side)| *side)
    }

    /// The command that pops here, which is also the name of its event.
    pub(super) fn pop(self) -> &'static str {
        match self {
            Side::Left => "lpop",
            Side::Right => "rpop",
            Side::Lowest => "zpopmin",
            Side::Highest => "zpopmax",
        }
    }

    /// The same for adding an element.
    pub(super) fn push(self) -> &'static str {
        match self {
            Side::Left => "lpush",
            Side::Right => "rpush",
            Side::Lowest | Side::Highest => "zadd",
        }
    }

    pub(super) fn class(self) -> Events {
        match self {
            Side::Left | Side::Right => Events::LIST,
            Side::Lowest | Side::Highest => Events::ZSET,
        }
    }
}

/// `key [key …] timeout`
pub(super) fn pop_one(args: &[Bytes], side: Side) -> Option<Transfer<'_>> {
    let (_, keys) = args.split_last()?;
    Some(Transfer::Pop {
        keys,
        side,
        count: None,
    })
}

/// `numkeys key [key …] side [COUNT count]`
pub(super) fn pop_many(args: &[Bytes], sides: Words) -> Option<Transfer<'_>> {
    let mut rest = Args::new("", args);
    Some(Transfer::Pop {
        keys: args.get(1..=counted_keys(&mut rest, Reply::syntax).ok()?.len())?,
        side: Side::named(rest.next().ok()?, sides)?,
        count: Some(counted(&mut rest).ok()?),
    })
}

/// `source destination side side [timeout]`
pub(super) fn between_sides(args: &[Bytes]) -> Option<Transfer<'_>> {
    let [from, to, out, into, ..] = args else {
        return None;
    };
    let (out, into) = (Side::named(out, OF_LISTS)?, Side::named(into, OF_LISTS)?);
    Some(Transfer::Move { from, to, out, into })
}

/// `source destination [timeout]`
pub(super) fn right_to_left(args: &[Bytes]) -> Option<Transfer<'_>> {
    let [from, to, ..] = args else { return None };
    let (out, into) = (Side::Right, Side::Left);
    Some(Transfer::Move { from, to, out, into })
}

/// `source destination member`
pub(super) fn member(args: &[Bytes]) -> Option<Transfer<'_>> {
    let [from, to, member] = args else { return None };
    Some(Transfer::MoveMember { from, to, member })
}
