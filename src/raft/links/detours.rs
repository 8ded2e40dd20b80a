//! Leads a link through a third node while its direct path is cut, slow or lossy. The node that dials decides.
//!
//! ```text
//!  the link is down, or in doubt ─▶ probe the direct path and some relays ─▶ a relay is far better ─▶ dial through it
//!                                                  dial directly again ◀─ the direct path stays as good ◀─┘ go on probing
//! ```
//!
//! The probes run at the same time, so a node that is slow or dead affects all of them alike, and causes no detour.
//!
//! Moving leaders away from a bad link wouldn't be enough, since messages, invalidations and changes of users go between all pairs of
//! nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::link::Links;
use super::peers::Peer;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_host::until_beat;

const LOOK: Duration = Duration::from_millis(250);
/// Pause between two rounds of probes.
const REST: Duration = Duration::from_secs(1);
/// Time for a probe. If no path answers, every other round has more, since the peer may be far away.
const LIMITS: [Duration; 2] = [Duration::from_millis(700), Duration::from_secs(2)];
/// A path is far better if it takes half the time, and saves this much besides.
const MARGIN: Duration = Duration::from_millis(25);
/// A link returns to the direct path after so many good rounds in a row.
const GOOD_ROUNDS: u32 = 10;
/// The most relays that one round tries besides the current one.
const RELAYS_MAX: usize = 3;

/// A link that goes through a third node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detour {
    pub from: NodeId,
    pub to: NodeId,
    pub relay: NodeId,
    /// The round trip on the direct path when it was last found bad. `None`: it is cut.
    pub direct_ms: Option<u64>,
    /// The direct path has been good since then, but not for long enough.
    pub is_recovering: bool,
}

#[derive(Default)]
pub(crate) struct Detours {
    pub(super) taken: watch::Sender<BTreeMap<NodeId, Detour>>,
    doubted: Mutex<BTreeSet<NodeId>>,
}

/// The round trips of the paths that have answered, by relay. `None` is the direct path.
type Round = BTreeMap<Option<NodeId>, Duration>;

/// The path of one link.
#[derive(Debug, Default)]
struct Choice {
    relay: Option<NodeId>,
    /// The last round has found a far better path.
    is_warned: bool,
    /// A relay whose own link has ended while it was in use. It may be in a crash loop.
    unsteady: Option<NodeId>,
    good_rounds: u32,
    /// The direct path's round trips in the last bad rounds, the newest first. A lossy path often gives no answer.
    direct: [Option<Duration>; 4],
}

fn is_far_worse(took: Duration, other: Duration) -> bool {
    took > 2 * other + MARGIN
}

impl Choice {
    /// Drops the answer of an unsteady relay, if another relay is about as good.
    fn avoid_unsteady(&self, round: &mut Round) {
        let Some(&own) = self.unsteady.and_then(|relay| round.get(&Some(relay))) else {
            return;
        };
        let mut others = round
            .iter()
            .filter(|(path, _)| path.is_some() && **path != self.unsteady);
        if others.any(|(_, took)| !is_far_worse(*took, own)) {
            round.remove(&self.unsteady);
        }
    }

    /// A change of the path breaks the link for a moment, so one bad round isn't enough while it is up.
    fn take(&mut self, round: &Round, is_linked: bool) {
        let Some((&best, &least)) = round.iter().min_by_key(|(_, took)| **took) else {
            *self = Choice {
                relay: self.relay.filter(|_| is_linked),
                direct: self.direct,
                unsteady: self.unsteady,
                ..Choice::default()
            };
            return;
        };
        let direct = round.get(&None).copied();
        if direct.is_some_and(|direct| direct <= least + MARGIN / 2) {
            self.good_rounds += 1;
        } else {
            self.direct.rotate_right(1);
            (self.good_rounds, self.direct[0]) = (0, direct);
        }
        let is_bad = round
            .get(&self.relay)
            .is_none_or(|took| is_far_worse(*took, least));
        if is_bad && (self.is_warned || !is_linked) {
            (self.relay, self.is_warned) = (best, false);
        } else {
            self.is_warned = is_bad;
        }
        if self.good_rounds >= GOOD_ROUNDS {
            *self = Choice::default();
        }
    }
}

impl Links {
    /// Has the paths to a peer compared, because it has answered late.
    pub fn doubt(&self, peer: NodeId) {
        self.inner.detours.doubted.lock().insert(peer);
    }

    /// The links that this node has dialled through a relay.
    #[must_use]
    pub fn detours(&self) -> Vec<Detour> {
        let mut all: Vec<Detour> = self.inner.detours.taken.borrow().values().copied().collect();
        all.retain(|detour| self.version(detour.to).is_some());
        all
    }

    /// The paths to probe. Each round has other relays, if there are many.
    fn paths(&self, peer: NodeId, current: Option<NodeId>, round: usize) -> BTreeSet<Option<NodeId>> {
        let mut relays = self.connected();
        relays.retain(|&node| node != peer);
        let some = relays
            .iter()
            .cycle()
            .skip(round * RELAYS_MAX % relays.len().max(1))
            .take(RELAYS_MAX);
        some.map(|&relay| Some(relay)).chain([None, current]).collect()
    }

    /// Chooses the path to a peer. Ends when the peer is removed or gets another address.
    pub(super) async fn choose_paths(self, peer: NodeId, to: Peer) {
        let (mut choice, mut rested, mut rounds, mut is_patient) =
            (Choice::default(), Instant::now(), 0, false);
        let mut losses = BTreeMap::new();
        while self.is_current(peer, &to) && !mutant::is(Mutant::NoDetours) {
            let is_due = choice.is_warned
                || Instant::now() >= rested
                    && (self.inner.detours.doubted.lock().remove(&peer)
                        || choice.relay.is_some()
                        || self.version(peer).is_none());
            let Some(paths) = is_due
                .then(|| self.paths(peer, choice.relay, rounds))
                .filter(|paths| paths.len() > 1)
            else {
                sleep(until_beat(LOOK)).await;
                continue;
            };
            let probes = paths
                .iter()
                .map(|&relay| self.probe(peer, relay, LIMITS[usize::from(is_patient)]));
            let answers = paths.iter().zip(join_all(probes).await);
            let mut round: Round = answers
                .filter_map(|(&relay, took)| Some((relay, took?)))
                .collect();
            let earlier = std::mem::replace(&mut losses, self.losses().borrow().clone());
            let has_failed = |relay: &NodeId| losses.get(relay) != earlier.get(relay);
            choice.unsteady = choice.relay.filter(has_failed).or(choice.unsteady);
            choice.avoid_unsteady(&mut round);
            choice.take(&round, self.version(peer).is_some());
            self.publish(peer, &choice);
            (rested, rounds, is_patient) = (
                Instant::now() + REST,
                rounds + usize::from(!choice.is_warned),
                round.is_empty() && !is_patient,
            );
        }
        self.publish(peer, &Choice::default());
    }

    fn publish(&self, to: NodeId, choice: &Choice) {
        let detour = choice.relay.map(|relay| Detour {
            from: self.inner.options.node,
            to,
            relay,
            direct_ms: choice
                .direct
                .into_iter()
                .flatten()
                .next()
                .map(|took| took.as_millis() as u64),
            is_recovering: choice.good_rounds > 1,
        });
        self.inner.detours.taken.send_modify(|all| {
            all.remove(&to);
            all.extend(detour.map(|detour| (to, detour)));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The relay after each round. A round has the milliseconds of the direct path and of that through node 3; 0 is no answer.
    fn relays(is_linked: bool, rounds: &[(u64, u64)]) -> Vec<NodeId> {
        let mut choice = Choice::default();
        let take = |&(direct, relayed): &(u64, u64)| {
            let answered = [(None, direct), (Some(3), relayed)]
                .into_iter()
                .filter(|(_, ms)| *ms > 0);
            choice.take(
                &answered
                    .map(|(relay, ms)| (relay, Duration::from_millis(ms)))
                    .collect(),
                is_linked,
            );
            choice.relay.unwrap_or(0)
        };
        rounds.iter().map(take).collect()
    }

    #[test]
    fn only_a_path_that_stays_far_worse_is_left() {
        assert_eq!(relays(true, &[(80, 2), (1, 2), (80, 2), (80, 2)]), [0, 0, 0, 3]);
        assert_eq!(
            relays(true, &[(200, 150), (200, 150), (0, 0)]),
            [0; 3],
            "the peer itself is slow"
        );
        assert_eq!(
            relays(false, &[(0, 2), (0, 0)]),
            [3, 0],
            "it is cut, and then the peer dies"
        );
        assert_eq!(relays(false, &[(80, 2), (80, 0)]), [3, 0], "the relay dies");
    }

    #[test]
    fn a_relay_that_has_failed_gives_way_to_one_that_is_about_as_good() {
        let choice = Choice {
            unsteady: Some(3),
            ..Choice::default()
        };
        for (other, ms, stays) in [(Some(4), 20, false), (Some(4), 80, true), (None, 1, true)] {
            let paths = [(Some(3), 2), (other, ms)];
            let mut round = Round::from(paths.map(|(path, ms)| (path, Duration::from_millis(ms))));
            choice.avoid_unsteady(&mut round);
            assert_eq!(
                round.contains_key(&Some(3)),
                stays,
                "beside {other:?} with {ms} ms"
            );
        }
    }

    #[test]
    fn a_link_returns_when_the_direct_path_has_been_good_for_a_while() {
        let rounds = [&[(0, 2); 2][..], &[(1, 2); 9], &[(0, 2)], &[(1, 2); 10]].concat();
        assert_eq!(relays(true, &rounds), [&[0][..], &[3; 20], &[0]].concat());
    }
}
