//! Changes of a stream's consumer groups.

use bytes::Bytes;

use super::{ELEMENTS_MAX, Output, copy, text};
use crate::values::Key;
use crate::values::diff::Difference;
use crate::values::stream::{Group, Id, Pending};

/// The change of one group.
#[derive(Default)]
pub(super) struct Change<'a> {
    name: Bytes,
    before: Option<&'a Group>,
    after: Option<&'a Group>,
    new_consumers: Vec<Bytes>,
    removed_consumers: Vec<Bytes>,
    claimed: Vec<(Id, &'a Pending)>,
    released: Vec<(Id, &'a Pending)>,
    acknowledged: Vec<Id>,
}

impl<'a> Change<'a> {
    pub(super) fn of((name, before, after): Difference<'a, Key, Group>) -> Change<'a> {
        let mut change = Change {
            name: copy(name),
            before,
            after,
            ..Change::default()
        };
        let Some(new) = after else { return change };
        let empty = Group::new(Id::ZERO, None);
        let old = before.unwrap_or(&empty);
        for (name, was, is) in old.consumer_differences(new) {
            match (was, is) {
                (None, _) => change.new_consumers.push(copy(name)),
                (_, None) => change.removed_consumers.push(copy(name)),
                _ => {}
            }
        }
        let mut released = Vec::new();
        for (&id, was, _) in old.pending_differences(new) {
            match new.pending_of(id) {
                Some(_) if new.is_released(id) => released.push(id),
                Some(pending) => change.claimed.push((id, pending)),
                // `DELCONSUMER` removes it.
                None if !old.is_released(id)
                    && was.is_some_and(|was| new.consumer(&was.consumer).is_none()) => {}
                None => change.acknowledged.push(id),
            }
        }
        change.released.extend(new.released_from(released.into_iter()));
        change
    }

    /// The ids whose entries must exist during [`Change::emit`].
    pub(super) fn needed_entries(&self) -> impl Iterator<Item = Id> {
        let is_new = |id: &Id| self.before.is_none_or(|group| group.pending_of(*id).is_none());
        let released = self.released.iter().map(|(id, _)| *id).filter(is_new);
        self.claimed.iter().map(|(id, _)| *id).chain(released)
    }

    /// Emits all but the new position of an existing group.
    pub(super) fn emit(&self, makes_stream: bool, out: &mut Output<'_>) {
        let name = || self.name.clone();
        let Some(group) = self.after else {
            return out.command("XGROUP DESTROY", [name()]);
        };
        if self.before.is_none() {
            let make = makes_stream.then(|| "MKSTREAM".into());
            out.command("XGROUP CREATE", self.position(group).into_iter().chain(make));
        }
        for consumer in &self.new_consumers {
            out.command("XGROUP CREATECONSUMER", [name(), consumer.clone()]);
        }
        for (pending, ids) in runs(&self.claimed) {
            let head = [name(), copy(&pending.consumer), text(&0)];
            let options = [
                "TIME".into(),
                text(&pending.at),
                "RETRYCOUNT".into(),
                times(pending),
                "FORCE".into(),
                "JUSTID".into(),
            ];
            out.command("XCLAIM", head.into_iter().chain(ids).chain(options));
        }
        for (pending, ids) in runs(&self.released) {
            let head = [name(), "FAIL".into(), "IDS".into(), text(&ids.len())];
            let options = ["RETRYCOUNT".into(), times(pending), "FORCE".into()];
            out.command("XNACK", head.into_iter().chain(ids).chain(options));
        }
        for ids in self.acknowledged.chunks(ELEMENTS_MAX) {
            out.command("XACK", std::iter::once(name()).chain(ids.iter().map(text)));
        }
        for consumer in &self.removed_consumers {
            out.command("XGROUP DELCONSUMER", [name(), consumer.clone()]);
        }
    }

    /// Emits the new position. `added` is the stream's count of added entries during [`Change::emit`]: newer versions of Redis limit
    /// `ENTRIESREAD` to that, so a new group may need its position again.
    pub(super) fn emit_position(&self, added: u64, out: &mut Output<'_>) {
        let Some(new) = self.after else { return };
        let is_due = match self.before {
            Some(old) => (old.delivered, old.read) != (new.delivered, new.read),
            None => new.read > Some(added),
        };
        if is_due {
            out.command("XGROUP SETID", self.position(new));
        }
    }

    fn position(&self, group: &Group) -> [Bytes; 4] {
        let read = group.read.map_or_else(|| text(&-1), |read| text(&read));
        [
            self.name.clone(),
            text(&group.delivered),
            "ENTRIESREAD".into(),
            read,
        ]
    }
}

/// Consecutive entries that are pending in the same way, as many as fit into a command.
fn runs<'a>(all: &'a [(Id, &Pending)]) -> impl Iterator<Item = (&'a Pending, Vec<Bytes>)> {
    let runs = all
        .chunk_by(|a, b| a.1 == b.1)
        .flat_map(|run| run.chunks(ELEMENTS_MAX));
    runs.map(|run| (run[0].1, run.iter().map(|(id, _)| text(id)).collect()))
}

/// The number of deliveries, within the range of `RETRYCOUNT`.
fn times(pending: &Pending) -> Bytes {
    text(&i64::try_from(pending.times).unwrap_or(i64::MAX))
}
