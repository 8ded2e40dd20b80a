//! Notices that this node keeps losing contact with the rest of the cluster. Pure: all times are uptimes.
//!
//! A *dropout* is a time in which a node hears no majority, while another node does. If no node does, the network or the others have failed,
//! and this one isn't the culprit.

use std::collections::VecDeque;

use quorate_base::Millis;

/// Contact is lost after this time without it: more than two pulses, and about an election.
pub(super) const GAP_MS: Millis = 1400;
/// A node flaps after so many dropouts, if it was never in contact for longer than [`CALM_MS_MAX`] in between.
const DROPOUTS: usize = 3;
const CALM_MS_MAX: Millis = 300_000;
/// It has to stay in contact for this long, and for twice as long as it did between them.
const STEADY_MS: Millis = 10_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Dropouts {
    /// When a majority was last heard. `None`: never.
    contact: Option<Millis>,
    /// Since when that has happened without a gap.
    since: Millis,
    /// When the last dropouts began and ended, the newest first.
    last: VecDeque<(Millis, Millis)>,
}

impl Dropouts {
    /// Notes that a majority was heard `at` this time or later. `others_since`: the earliest time since which one of the peers that
    /// answer has been in contact.
    pub(super) fn hear(&mut self, at: Millis, others_since: Option<Millis>) {
        match self.contact {
            None => self.since = at,
            Some(before) if at > before + GAP_MS => {
                self.since = at;
                if others_since.is_some_and(|since| since <= before + GAP_MS) {
                    self.last.truncate(DROPOUTS - 1);
                    self.last.push_front((before, at));
                }
            }
            Some(_) => {}
        }
        self.contact = self.contact.max(Some(at));
    }

    /// For how long this node has been in contact. `None`: it isn't.
    pub(super) fn contact_ms(&self, now: Millis) -> Option<Millis> {
        let is_recent = self.contact.is_some_and(|at| now <= at + GAP_MS);
        is_recent.then(|| now.saturating_sub(self.since))
    }

    pub(super) fn is_flapping(&self, now: Millis) -> bool {
        let earlier = self.last.iter().skip(1);
        let calm = self
            .last
            .iter()
            .zip(earlier)
            .map(|(next, before)| next.0 - before.1);
        let longest = calm.max().unwrap_or(0);
        self.last.len() == DROPOUTS
            && longest <= CALM_MS_MAX
            && now < self.last[0].1 + STEADY_MS.max(2 * longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a node flaps that is away for two seconds at each of these times.
    fn flapping(away: &[u64], is_alone: bool) -> Vec<u64> {
        let mut dropouts = Dropouts::default();
        let mut look = |second: u64| {
            let began = away.iter().rfind(|&&began| began <= second);
            if began.is_none_or(|began| second >= began + 2) {
                let others = began.filter(|_| !is_alone).map_or(0, |began| began + 2);
                dropouts.hear(second * 1000, Some(others * 1000));
            }
            dropouts.is_flapping(second * 1000)
        };
        (0..2000).filter(|&second| look(second)).collect()
    }

    #[test]
    fn a_node_flaps_from_its_third_dropout_until_it_has_outlasted_its_calm_times() {
        assert!(flapping(&[10, 20], true).is_empty());
        assert_eq!(flapping(&[10, 20, 30, 40], true), (32..56).collect::<Vec<_>>());
        assert_eq!(flapping(&[10, 13, 16], true), (18..28).collect::<Vec<_>>());
        assert!(flapping(&[10, 400, 800], true).is_empty(), "too seldom");
    }

    #[test]
    fn nobody_flaps_if_all_lose_contact() {
        assert!(flapping(&[10, 20, 30, 40], false).is_empty());
    }
}
