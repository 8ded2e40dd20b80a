//! Logs when groups lose their leaders and when they have leaders again: one line for all groups that change
//! together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use quorate_base::GroupId;
use quorate_raft::Missing;

/// A change is logged when it has lasted this long. Elections are shorter.
const SETTLED: Duration = Duration::from_secs(4);
/// Changes that have lasted this long are logged together with an older one. A leader notices up to two seconds
/// later than its followers that they are gone.
const BELONGS: Duration = Duration::from_millis(1500);

/// The groups that were logged as lost, and those that have changed since.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    reported: BTreeSet<GroupId>,
    changed: BTreeMap<GroupId, Instant>,
    /// False until all groups have had leaders. `gateway/server/starting.rs` reports on a node that starts.
    started: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Event {
    lost: BTreeSet<GroupId>,
    back: BTreeSet<GroupId>,
    /// Number of groups without a leader.
    left: usize,
}

impl Outage {
    /// Compares the groups without a leader, `lost`, with those that were logged. Returns what is to be logged
    /// now.
    pub(crate) fn look(&mut self, lost: &BTreeSet<GroupId>, now: Instant) -> Option<Event> {
        self.started |= lost.is_empty();
        if !self.started {
            return None;
        }
        let differ: BTreeSet<GroupId> = self.reported.symmetric_difference(lost).copied().collect();
        self.changed.retain(|group, _| differ.contains(group));
        for group in differ {
            self.changed.entry(group).or_insert(now);
        }
        if !self.changed.values().any(|&since| now - since >= SETTLED) {
            return None;
        }
        let changed = self.changed.iter().filter(|(_, since)| now - **since >= BELONGS);
        let (back, lost): (BTreeSet<_>, BTreeSet<_>) = changed
            .map(|(&group, _)| group)
            .partition(|group| self.reported.contains(group));
        self.changed
            .retain(|group, _| !back.contains(group) && !lost.contains(group));
        self.reported.retain(|group| !back.contains(group));
        self.reported.extend(&lost);
        let left = self.reported.len();
        Some(Event { lost, back, left })
    }
}

/// The names of groups, separated by commas.
#[must_use]
pub(crate) fn names<'a>(groups: impl IntoIterator<Item = &'a GroupId>) -> String {
    let names: Vec<String> = groups.into_iter().map(ToString::to_string).collect();
    names.join(", ")
}

impl Event {
    /// Logs one line for the lost groups, and one for those that have leaders again.
    pub(crate) fn log(&self, missing: &[Missing]) {
        if !self.lost.is_empty() {
            let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
            let missing = if missing.is_empty() {
                "all nodes are connected".into()
            } else {
                missing.join("; ")
            };
            tracing::error!(
                "no leader with a quorum for {}: their keys are unavailable on this node ({missing})",
                names(&self.lost)
            );
        }
        if !self.back.is_empty() {
            tracing::info!(
                "leaders again for {}; {} groups are without one",
                names(&self.back),
                self.left
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_that_change_together_are_logged_together() {
        let (mut outage, mut now) = (Outage::default(), Instant::now());
        let all: BTreeSet<GroupId> = (0..4).map(GroupId::Shard).collect();
        let mut look = |lost: &BTreeSet<GroupId>| {
            now += Duration::from_secs(1);
            outage.look(lost, now)
        };
        for _ in 0..9 {
            assert_eq!(look(&all), None, "the node is starting");
        }
        let (none, some) = (BTreeSet::new(), BTreeSet::from([GroupId::Shard(1)]));
        assert_eq!(look(&none), None);
        for lost in [&some, &some, &some, &none, &none, &none, &none, &none] {
            assert_eq!(look(lost), None, "as short as an election");
        }
        let mut wait_for = |lost: &BTreeSet<GroupId>| (0..9).filter_map(|_| look(lost)).collect::<Vec<_>>();
        assert_eq!(wait_for(&all)[..], [event(&all, &none, 4)]);
        assert_eq!(wait_for(&some)[..], [event(&none, &(&all - &some), 1)]);
        assert_eq!(wait_for(&none)[..], [event(&none, &some, 0)]);
    }

    #[test]
    fn a_group_that_keeps_changing_does_not_delay_the_others() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        outage.look(&BTreeSet::new(), start);
        let (one, both) = (
            [GroupId::Shard(0)].into(),
            [GroupId::Shard(0), GroupId::Shard(1)].into(),
        );
        let seconds = (1..=6).map(|second| (second, if second % 2 == 0 { &one } else { &both }));
        let events = seconds.filter_map(|(second, lost): (u64, &BTreeSet<GroupId>)| {
            outage.look(lost, start + Duration::from_secs(second))
        });
        assert_eq!(events.collect::<Vec<_>>()[..], [event(&one, &BTreeSet::new(), 1)]);
    }

    fn event(lost: &BTreeSet<GroupId>, back: &BTreeSet<GroupId>, left: usize) -> Event {
        Event {
            lost: lost.clone(),
            back: back.clone(),
            left,
        }
    }
}
