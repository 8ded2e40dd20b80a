//! Knows which follower answers this node's reads of a shard that has no replica here, so that reads spread over all replicas.
//!
//! This is only a hint. A follower answers under its lease or not at all, and then the read goes to the leader. That costs two more hops,
//! so a follower is asked only while reads are frequent, which keeps its lease alive, and while it answers most of them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::health::distance::is_near;
use quorate_base::{GroupId, NodeId};
use quorate_host::Stripes;
use quorate_machine::Read;

/// Reads are frequent while their bundles are at most this far apart.
const GAP: Duration = Duration::from_millis(50);
/// A follower gains a point for each bundle that it answers, up to so many, and loses some for each other one. Without any, it isn't asked.
const POINTS: u8 = 16;
const PENALTY: u8 = 3;

#[derive(Default)]
pub(crate) struct Readers(Stripes<BTreeMap<GroupId, Reader>>);

struct Reader {
    node: NodeId,
    points: u8,
    read_at: Option<Instant>,
}

/// Whether a lease may be enough to answer. Conditions and versions often need what only the leader knows.
pub(super) fn is_plain(read: &Read) -> bool {
    match read {
        Read::Pipeline { .. } => true,
        Read::Run { terms, versions, .. } => !versions && terms.conditions.is_empty(),
        _ => false,
    }
}

/// A replica that could answer this node's reads.
pub(crate) struct Candidate {
    pub node: NodeId,
    pub is_in_zone: bool,
    pub round_trip: Option<Duration>,
}

/// One in this node's zone, or else a near one. `turn` is the place of this node among those without a replica, which take them in turns.
pub(crate) fn best(mut all: Vec<Candidate>, turn: usize) -> Option<NodeId> {
    if all.iter().any(|it| it.is_in_zone) {
        all.retain(|it| it.is_in_zone);
    }
    let nearest = all.iter().filter_map(|it| it.round_trip).min()?;
    all.retain(|it| it.round_trip.is_some_and(|own| is_near(own, nearest)));
    all.sort_by_key(|it| it.node);
    Some(all[turn % all.len()].node)
}

impl Readers {
    /// `None`: the leader answers. A follower that has failed gets a new chance by this.
    pub(crate) fn choose(&self, group: GroupId, node: Option<NodeId>) {
        let mut all = self.0.of(group.number());
        let read_at = all.remove(&group).and_then(|reader| reader.read_at);
        let points = POINTS;
        all.extend(node.map(|node| {
            (
                group,
                Reader {
                    node,
                    points,
                    read_at,
                },
            )
        }));
    }

    /// The replica for a bundle of reads that leaves now.
    pub(super) fn take(&self, group: GroupId, now: Instant) -> Option<NodeId> {
        let mut all = self.0.of(group.number());
        let reader = all.get_mut(&group)?;
        let is_frequent = reader.read_at.replace(now).is_some_and(|last| now <= last + GAP);
        (is_frequent && reader.points > 0).then_some(reader.node)
    }

    /// Notes how many of the `asked` reads of a bundle were `answered`. `None`: the follower was silent.
    pub(super) fn note(&self, group: GroupId, asked: usize, answered: Option<usize>) {
        if let Some(reader) = self.0.of(group.number()).get_mut(&group) {
            reader.points = match answered {
                Some(answered) if answered * 4 >= asked * 3 => POINTS.min(reader.points + 1),
                Some(_) => reader.points.saturating_sub(PENALTY),
                None => 0,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_take_the_near_replicas_in_turns() {
        let of = |ms: [u64; 3], in_zone: NodeId| {
            let candidate = |(node, ms)| Candidate {
                node,
                is_in_zone: node == in_zone,
                round_trip: Some(Duration::from_millis(ms)),
            };
            [0, 1, 2].map(|turn| best((1..).zip(ms).map(candidate).collect(), turn).unwrap_or(0))
        };
        assert_eq!(
            [of([1, 2, 1], 0), of([1, 30, 1], 0), of([1, 2, 1], 2)],
            [[1, 2, 3], [1, 3, 1], [2; 3]]
        );
    }

    #[test]
    fn a_follower_is_asked_only_while_reads_are_frequent_and_it_answers_them() {
        let (readers, group, start) = (Readers::default(), GroupId::Shard(0), Instant::now());
        readers.choose(group, Some(2));
        let at = |gaps: u32| readers.take(group, start + GAP * gaps);
        assert_eq!([0, 1, 3, 3].map(at), [None, Some(2), None, Some(2)]);
        readers.note(group, 8, Some(0));
        assert_eq!(at(3), Some(2), "it may have had no lease yet");
        (0..POINTS).for_each(|_| readers.note(group, 8, Some(5)));
        assert_eq!(at(3), None);
        readers.choose(group, Some(2));
        assert_eq!(at(3), Some(2));
        readers.note(group, 8, None);
        assert_eq!(at(3), None);
    }
}
