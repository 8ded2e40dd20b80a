//! Captures the changes of each segment of a commit (`machine/segments.rs`). That has to happen while its commands run, since the buffer
//! keeps only the last value of a key. The keys of a prepare stay locked, so its changes are still right when it is committed.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::describe::Compared;
use super::{Change, Feed, Filter};
use crate::changes::State;
use crate::overlay::Overlay;
use crate::{Command, KeyContent, Rank, Touches};

/// The changes of several transactions, in the order of their ranks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankedChanges {
    pub changes: Vec<Change>,
    /// One for each change.
    pub ranks: Vec<Rank>,
}

/// The keys that a segment may write and a feed wants, with their states before it.
pub(crate) struct Before(SmallVec<(Bytes, KeyContent), 2>);

/// A key as feeds see it, even if it has expired.
fn state<'a>(view: &'a Overlay<'_>, key: &[u8]) -> State<'a> {
    let state = match view.writes.keys.get(key) {
        Some(written) => written.as_ref().map(|(value, expires)| (value.view(), *expires)),
        None => view.kept(key).map(|stored| (stored.value(), stored.expires())),
    };
    state.filter(|(value, _)| Feed::of(*value).is_none())
}

impl Before {
    pub(crate) fn of(commands: &[Command], view: &Overlay<'_>) -> Before {
        let mut keys = SmallVec::<&Bytes, 2>::new();
        for command in commands.iter().filter(|command| command.is_write()) {
            if let Touches::Keys(more) = command.touches() {
                keys.extend(more.into_iter().filter(|key| view.base().queues.want(key)));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let held = |key| state(view, key).map(|(value, expires)| (value.to_value(), expires));
        // Copied, because a slice would keep the whole log entry in memory.
        Before(
            keys.into_iter()
                .map(|key| (Bytes::copy_from_slice(key), held(key)))
                .collect(),
        )
    }
}

impl RankedChanges {
    /// `None` if the buffered writes tell feeds all that they need. They tell neither where segments end, nor the source of a copy.
    pub(crate) fn if_needed(
        commands: &[Command],
        has_segments: bool,
        view: &Overlay<'_>,
    ) -> Option<RankedChanges> {
        let may_copy = |command: &Command| matches!(command, Command::Copy(_) | Command::Redo(_));
        let is_needed = has_segments && !view.base().queues.is_empty()
            || view.base().tells_transfers() && commands.iter().any(may_copy);
        is_needed.then(RankedChanges::default)
    }

    /// Adds what a segment has done.
    pub(crate) fn add(&mut self, rank: Rank, commands: &[Command], before: &Before, view: &Overlay<'_>) {
        let keys = before.0.iter().map(|(key, held)| {
            Compared::new(key, held, state(view, key), view.writes.keys.contains_key(key))
        });
        let mut keys: SmallVec<_, 2> = keys.collect();
        view.base()
            .describe(&mut keys, view.now(), None, &mut self.changes);
        self.changes.extend(view.base().messages_in(commands));
        self.ranks.resize(self.changes.len(), rank);
    }

    /// Changes that belong to a commit as a whole.
    pub(super) fn unranked(changes: Vec<Change>) -> RankedChanges {
        let ranks = vec![Rank::MAX; changes.len()];
        RankedChanges { changes, ranks }
    }

    pub(super) fn are_only_messages(&self) -> bool {
        !self.changes.is_empty() && self.changes.iter().all(Change::is_message)
    }

    pub(super) fn concerning(self: &Arc<Self>, filter: &Filter) -> Arc<RankedChanges> {
        if self.changes.iter().all(|change| change.concerns(filter)) {
            return Arc::clone(self);
        }
        let wanted = self
            .changes
            .iter()
            .zip(&self.ranks)
            .filter(|(change, _)| change.concerns(filter));
        let (changes, ranks) = wanted.map(|(change, &rank)| (change.clone(), rank)).unzip();
        Arc::new(RankedChanges { changes, ranks })
    }

    /// The changes of each transaction that has any.
    pub(super) fn into_transactions(self) -> Vec<Vec<Change>> {
        let mut changes = self.changes.into_iter();
        self.ranks
            .chunk_by(Rank::eq)
            .map(|same| changes.by_ref().take(same.len()).collect())
            .collect()
    }
}
