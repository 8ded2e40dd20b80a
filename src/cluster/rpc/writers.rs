//! Counts writes by the gateway that they came from, so that leadership can follow them (`cluster/control_plane/placement/leaders.rs`). Also samples their
//! slots, so that a hot shard can hand over the right ones (`cluster/control_plane/placement/shard_planner.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

use quorate_base::bounds::WRITE_SAMPLES_MAX;
use quorate_base::{GroupId, NodeId};
use quorate_host::Stripes;

/// One of so many writes is sampled. It is a prime, so that a client that uses a few keys in turn doesn't always show the same one.
const SAMPLE_EVERY: u64 = 13;

/// Counts writes to the groups that are led here, by the gateway that they came from. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Writers {
    /// By the group's number.
    counts: Arc<Stripes<Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    by: BTreeMap<GroupId, Writes>,
    /// The writes of this node's clients, also to groups that are led elsewhere.
    sent: BTreeMap<GroupId, u64>,
    /// When the counts were last taken.
    taken: Option<Instant>,
    /// Writes a second between the last two times.
    rates: BTreeMap<GroupId, u64>,
    /// The slots of sampled writes, the oldest first.
    samples: BTreeMap<GroupId, VecDeque<u16>>,
}

/// Writes to one group, by gateway.
pub(crate) type Writes = BTreeMap<NodeId, u64>;

impl Writers {
    /// Counts the commands of a write to `group` that clients of `node` have sent. `slot` is called only for the sampled ones.
    pub(crate) fn note<C>(
        &self,
        group: GroupId,
        node: NodeId,
        commands: impl Iterator<Item = C>,
        slot: impl Fn(C) -> Option<u16>,
    ) {
        let mut commands = commands.peekable();
        if commands.peek().is_none() {
            return;
        }
        let counts = &mut *self.counts.of(group.number());
        let count = counts.by.entry(group).or_default().entry(node).or_default();
        let is_sampled = |_: &C| {
            *count += 1;
            count.is_multiple_of(SAMPLE_EVERY)
        };
        for slot in commands.filter(is_sampled).filter_map(slot) {
            let samples = counts.samples.entry(group).or_default();
            if WRITE_SAMPLES_MAX.is_reached(samples.len()) {
                samples.pop_front();
            }
            samples.push_back(slot);
        }
    }

    /// Credits so many of the commands that this node, `me`, has just written to the gateway that has forwarded their jobs.
    pub(crate) fn credit(&self, group: GroupId, me: NodeId, gateway: NodeId, commands: u64) {
        if let Some(by) = self.counts.of(group.number()).by.get_mut(&group) {
            let own = by.entry(me).or_default();
            let commands = commands.min(*own);
            *own -= commands;
            *by.entry(gateway).or_default() += commands;
        }
    }

    /// Counts the commands of a write that this node sends to `group` for its clients.
    pub(crate) fn note_sent(&self, group: GroupId, commands: usize) {
        *self.counts.of(group.number()).sent.entry(group).or_default() += commands as u64;
    }

    /// Returns those counts since the last call, and resets them.
    #[must_use]
    pub(crate) fn take_sent(&self) -> BTreeMap<GroupId, u64> {
        self.counts
            .each()
            .flat_map(|mut counts| std::mem::take(&mut counts.sent))
            .collect()
    }

    /// Estimates the writes a minute to each slot of a group that is led here.
    #[must_use]
    pub(crate) fn by_slot(&self, group: GroupId) -> BTreeMap<u16, u64> {
        let samples = self
            .counts
            .of(group.number())
            .samples
            .get(&group)
            .cloned()
            .unwrap_or_default();
        let mut slots: BTreeMap<u16, u64> = BTreeMap::new();
        for &slot in &samples {
            *slots.entry(slot).or_default() += 1;
        }
        let all = self.rate(group) * 60;
        for count in slots.values_mut() {
            *count = *count * all / samples.len() as u64;
        }
        slots
    }

    /// Returns the counts since the last call, and resets them.
    #[must_use]
    pub fn take(&self) -> BTreeMap<GroupId, Writes> {
        self.counts.each().flat_map(|mut counts| counts.take()).collect()
    }

    /// Commands a second that have lately written to a group that is led here.
    #[must_use]
    pub fn rate(&self, group: GroupId) -> u64 {
        self.counts
            .of(group.number())
            .rates
            .get(&group)
            .copied()
            .unwrap_or(0)
    }
}

impl Counts {
    fn take(&mut self) -> BTreeMap<GroupId, Writes> {
        let (taken, now) = (std::mem::take(&mut self.by), Instant::now());
        if let Some(before) = self.taken.replace(now) {
            let ms = u64::try_from((now - before).as_millis()).unwrap_or(u64::MAX);
            let rate = |writes: &Writes| writes.values().sum::<u64>() * 1000 / ms.max(1);
            self.rates = taken
                .iter()
                .map(|(&group, writes)| (group, rate(writes)))
                .collect();
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_divided_among_the_slots_of_the_newest_writes() {
        let (writers, group) = (Writers::default(), GroupId::Shard(0));
        writers.note(group, 1, [1; 1000].into_iter(), Some);
        drop(writers.take());
        for _ in 0..30_000 {
            writers.note(group, 1, [7, 9, 9, 9].into_iter(), Some);
        }
        tokio::time::advance(Duration::from_secs(60)).await;
        drop(writers.take());
        assert_eq!(writers.by_slot(group), [(7, 30_000), (9, 90_000)].into());
    }
}
