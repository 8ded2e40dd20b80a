//! Changes of streams, in this order: new entries, groups and their pending entries, removed entries, counters, positions of groups.
//!
//! `XCLAIM` ignores ids without an entry, so removals follow it. For an id that is pending although its entry was added and removed in
//! the same step, a placeholder with one empty field is added and removed.
//!
//! No command sets the largest deleted id back to `0-0`. So a copy has a larger one if entries leave the middle of a stream that has never
//! had an `XDEL`, as with `XTRIM … ACKED`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::groups::Change;
use super::{ELEMENTS_MAX, Output, Replaced, copy, text};
use crate::rdb::DELAYED;
use crate::values::ValueRef;
use crate::values::stream::{self, Fields, Id, Stream};

/// What `XSETID` sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Counters {
    last: Id,
    added: u64,
    max_deleted: Id,
}

impl Counters {
    fn of(stream: &Stream) -> Counters {
        Counters {
            last: stream.last,
            added: stream.added,
            max_deleted: stream.max_deleted,
        }
    }

    fn set(self, out: &mut Output<'_>) {
        // Quorate lets the last id fall below the largest deleted one, but not in the command that sets that.
        let last = self.last.max(self.max_deleted);
        let (added, deleted) = (text(&self.added), text(&self.max_deleted));
        out.command(
            "XSETID",
            [
                text(&last),
                "ENTRIESADDED".into(),
                added,
                "MAXDELETEDID".into(),
                deleted,
            ],
        );
        if last != self.last {
            out.command("XSETID", [text(&self.last)]);
        }
    }
}

/// `before` is an empty stream unless the key `exists`.
pub(super) fn change(
    before: ValueRef<'_>,
    after: ValueRef<'_>,
    exists: bool,
    out: &mut Output<'_>,
) -> Result<(), Replaced> {
    let (old, new) = stream::of(before).zip(stream::of(after)).ok_or(Replaced)?;
    let (mut removed, added) = old.entry_differences(new);
    let groups: Vec<Change<'_>> = old.group_differences(new).map(Change::of).collect();
    // `None` stands for a placeholder.
    let mut added: BTreeMap<Id, Option<Fields<'_>>> =
        added.into_iter().map(|(id, fields)| (id, Some(fields))).collect();
    for id in groups.iter().flat_map(Change::needed_entries) {
        if id > old.last || (id != Id::ZERO && old.get(id).is_none()) {
            added.entry(id).or_insert(None);
        }
    }
    if !exists && added.is_empty() && groups.is_empty() {
        added.insert(new.last.max(Id { ms: 0, seq: 1 }), None);
    }
    let goes_back = added.keys().next().is_some_and(|first| *first <= old.last)
        || removed.last().is_some_and(|last| *last > new.last)
        || new.max_deleted < old.max_deleted;
    if exists && goes_back {
        return Err(Replaced);
    }
    let mut counters = Counters::of(old);
    for (id, fields) in &added {
        match fields {
            Some(fields) => out.command("XADD", std::iter::once(text(id)).chain(fields.items().map(copy))),
            None => {
                out.command("XADD", [text(id), Bytes::new(), Bytes::new()]);
                removed.push(*id);
            }
        }
        (counters.last, counters.added) = (*id, counters.added + 1);
    }
    for group in &groups {
        group.emit(!exists, out);
    }
    // A copy that began with a dump has the delayed entries as a group, which would bring them back in a later import.
    if old
        .delayed()
        .next()
        .is_some_and(|(first, _)| new.delayed().next().is_none_or(|(now, _)| now > first))
    {
        out.command("XGROUP DESTROY", [Bytes::from_static(DELAYED)]);
    }
    let added_at_creation = counters.added;
    counters.max_deleted = counters.max_deleted.max(remove(&removed, old, new, out));
    if counters != Counters::of(new) {
        Counters::of(new).set(out);
    }
    for group in &groups {
        group.emit_position(added_at_creation, out);
    }
    Ok(())
}

/// Removes the entries with these ascending ids. Returns the largest id that `XDEL` has got.
fn remove(ids: &[Id], old: &Stream, new: &Stream, out: &mut Output<'_>) -> Id {
    if ids.is_empty() {
        return Id::ZERO;
    }
    let first = new.first().map(|(id, _)| id);
    let (oldest, others) = ids.split_at(ids.partition_point(|id| first.is_none_or(|first| *id < first)));
    // The oldest entries may have been deleted or trimmed. Only deleting shows in the counters.
    let were_deleted = new.max_deleted != old.max_deleted
        && oldest.len() <= ELEMENTS_MAX
        && ids.last() == Some(&new.max_deleted);
    let deleted = if were_deleted { ids } else { others };
    if !were_deleted && !oldest.is_empty() {
        match first {
            Some(first) => out.command("XTRIM", ["MINID".into(), text(&first)]),
            None => out.command("XTRIM", ["MAXLEN".into(), text(&0)]),
        }
    }
    out.batches("XDEL", deleted.iter().map(|id| [text(id)]));
    deleted.last().copied().unwrap_or(Id::ZERO)
}
