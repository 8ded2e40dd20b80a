//! Decides whether a node is sick. Pure: the verdict follows from the observations, the time and the verdicts before.
//!
//! ```text
//!  healthy ─ a cause that lasts ─▶ sick ─ no cause ─▶ recovering ─ its probation is over ─▶ healthy
//!                                    ▲──── a cause ───────┘
//! ```
//!
//! A figure is a cause only if it is far worse than that of at least half of the peers. So when all are slow, nobody is the culprit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::delays::SLOW;
use quorate_base::{Millis, Mutant, NodeId, mutant};

/// How many times worse than the peers' a figure has to be.
const OUTLIER: u64 = 4;
pub(super) const STALLED_MS: Millis = 2000;
/// After this time a disk has failed, even if the peers' have too.
const HUNG_MS: Millis = 20_000;
const THROTTLED_PERCENT: u64 = 25;
const NETWORK_MS: Millis = 50;
/// A round trip waits for a node's own tasks at most so many times.
pub(super) const TURNS: u64 = 8;
/// 3 restarts are a crash loop, if the processes between them have ended within [`SHORT_LIFE_MS`].
pub(super) const RESTARTS: usize = 3;
const SHORT_LIFE_MS: Millis = 60_000;
/// A node may seem healthy only because it has no work. So its probation doubles if it falls sick again within the longest one.
const PROBATION_MS: Millis = 10_000;
const PROBATION_MS_MAX: Millis = 320_000;

/// Why a node is sick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A write or sync has not ended for so long.
    DiskStalled {
        ms: Millis,
    },
    /// The process is kept from running for this part of the time.
    Throttled {
        percent: u64,
    },
    /// Syncs take at least so long.
    DiskSlow {
        ms: Millis,
    },
    /// The round trips to all peers take so much longer than they did.
    NetworkSlow {
        ms: Millis,
    },
    /// It can't reach this healthy node, not even through a relay. If one of the two steps aside, the others can all reach each other.
    CutOff {
        from: NodeId,
    },
    CrashLoop,
    /// It keeps losing contact with the others (`dropouts.rs`). Since wire version 20.
    Flapping,
}

impl Cause {
    /// How long it has to last. Meanwhile the peers report whether they are just as slow.
    fn lasts_ms(self) -> Millis {
        match self {
            Cause::CrashLoop | Cause::Flapping => 0,
            Cause::DiskStalled { .. } | Cause::Throttled { .. } => 1000,
            // Relays are tried first.
            Cause::CutOff { .. } => 4000,
            Cause::DiskSlow { .. } | Cause::NetworkSlow { .. } => 3000,
        }
    }
}

/// The verdict on a node that isn't healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sickness {
    pub cause: Cause,
    /// The cause is gone, but not for long enough.
    pub is_recovering: bool,
    /// Its groups have healthy quorums without it, so clients are sent elsewhere. Otherwise a slow node is better than none.
    pub is_drained: bool,
}

/// The figures by which nodes are compared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Figures {
    /// The longest of the last few syncs, finished or not. `None`: there was none lately.
    pub sync_ms: Option<Millis>,
    pub paused_percent: u64,
    /// The least by which the round trips to a peer have grown.
    pub network_ms: Millis,
}

/// What a node knows when it judges itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observations {
    pub node: NodeId,
    pub uptime_ms: Millis,
    /// The number of its links.
    pub links: usize,
    /// The healthy nodes that only its peers reach, each with the number of its links.
    pub unreached: BTreeMap<NodeId, usize>,
    pub own: Figures,
    pub peers: Vec<Figures>,
    /// The age of the oldest unfinished write or sync.
    pub stalled_ms: Millis,
    /// The shortest of the last few syncs. 0 while the node's own snapshot keeps the disk busy.
    pub sync_ms: Millis,
    /// How long a task waits for its thread, on average.
    pub lag_ms: Millis,
    /// How long its last processes have run, the newest first.
    pub lives_ms: Vec<Millis>,
    pub is_flapping: bool,
    /// See [`Sickness::is_drained`].
    pub is_dispensable: bool,
}

impl Observations {
    /// Whether a figure is far worse than the peers'. `None`: no peer has one.
    fn stands_out(&self, own: u64, figure: fn(&Figures) -> Option<u64>) -> Option<bool> {
        let mut all: Vec<u64> = self.peers.iter().filter_map(figure).collect();
        all.sort_unstable();
        let median = all.get(all.len().checked_sub(1)? / 2)?;
        Some(own > median.saturating_mul(OUTLIER) || mutant::is(Mutant::SickWithoutComparison))
    }

    /// It lasts until this process has clearly outlived the last ones.
    fn is_in_crash_loop(&self) -> bool {
        let longest = self
            .lives_ms
            .iter()
            .take(RESTARTS - 1)
            .copied()
            .max()
            .unwrap_or(0);
        self.lives_ms.len() >= RESTARTS
            && longest < SHORT_LIFE_MS
            && self.uptime_ms < PROBATION_MS.max(2 * longest)
    }

    /// Of two nodes that can't reach each other, the one with fewer links is the culprit, or else that with the higher id.
    fn cut_off(&self) -> Option<Cause> {
        let (&from, _) = self
            .unreached
            .iter()
            .find(|&(&node, &links)| (self.links, node) < (links, self.node))?;
        Some(Cause::CutOff { from })
    }

    /// Causes that would explain the others come first.
    fn cause(&self) -> Option<Cause> {
        let Figures {
            paused_percent,
            network_ms,
            ..
        } = self.own;
        let exceeds =
            |own: u64, least: u64, figure| own >= least && self.stands_out(own, figure) == Some(true);
        let is_stalled = self.stalled_ms >= STALLED_MS
            && self.stands_out(self.stalled_ms, |peer| peer.sync_ms) == Some(true);
        let causes = [
            (
                is_stalled || self.stalled_ms >= HUNG_MS,
                Cause::DiskStalled { ms: self.stalled_ms },
            ),
            (self.is_in_crash_loop(), Cause::CrashLoop),
            (
                self.is_flapping && !mutant::is(Mutant::FlappingNodesLead),
                Cause::Flapping,
            ),
            (
                exceeds(paused_percent, THROTTLED_PERCENT, |peer| {
                    Some(peer.paused_percent)
                }),
                Cause::Throttled {
                    percent: paused_percent,
                },
            ),
            (
                exceeds(self.sync_ms, SLOW.as_millis() as u64, |peer| peer.sync_ms),
                Cause::DiskSlow { ms: self.sync_ms },
            ),
            (
                exceeds(network_ms, NETWORK_MS.max(TURNS * self.lag_ms), |peer| {
                    Some(peer.network_ms)
                }),
                Cause::NetworkSlow { ms: network_ms },
            ),
        ];
        causes
            .into_iter()
            .find_map(|(holds, cause)| holds.then_some(cause))
            .or_else(|| self.cut_off())
    }
}

/// A verdict, with what the next one has to know. Times are uptimes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Verdict {
    pub sickness: Option<Sickness>,
    /// Since when there has been a cause without a break.
    suspected: Option<Millis>,
    /// When the node was last sick and had a cause.
    confirmed: Millis,
    probation_ms: Millis,
}

pub(crate) fn judge(before: Verdict, seen: &Observations) -> Verdict {
    let (now, cause, mut next) = (seen.uptime_ms, seen.cause(), before);
    next.suspected = cause.map(|_| before.suspected.unwrap_or(now));
    let has_lasted = |cause: &Cause| {
        before.sickness.is_some()
            || next
                .suspected
                .is_some_and(|since| now >= since + cause.lasts_ms())
    };
    let current = cause.filter(has_lasted);
    let ends = before.confirmed + before.probation_ms;
    if current.is_some() {
        next.confirmed = now;
        if before.sickness.is_none() {
            let doubled = if now < ends + PROBATION_MS_MAX {
                2 * before.probation_ms
            } else {
                0
            };
            next.probation_ms = doubled.clamp(PROBATION_MS, PROBATION_MS_MAX);
        }
    }
    // These two causes include a probation of their own.
    let former = before
        .sickness
        .map(|it| it.cause)
        .filter(|cause| now < ends && !matches!(cause, Cause::CrashLoop | Cause::Flapping));
    next.sickness = current.or(former).map(|cause| Sickness {
        cause,
        is_recovering: now >= next.confirmed + cause.lasts_ms().max(1),
        is_drained: seen.is_dispensable,
    });
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(peers: &[Figures]) -> Observations {
        Observations {
            peers: peers.to_vec(),
            ..Observations::default()
        }
    }

    const GOOD: Figures = Figures {
        sync_ms: Some(3),
        paused_percent: 0,
        network_ms: 0,
    };
    const BAD: Figures = Figures {
        sync_ms: Some(3000),
        paused_percent: 60,
        network_ms: 80,
    };

    #[test]
    fn a_figure_is_a_cause_only_if_the_peers_are_far_better() {
        type Spoil = fn(&mut Observations);
        let cases: [(Spoil, Cause); 4] = [
            (|seen| seen.stalled_ms = 4000, Cause::DiskStalled { ms: 4000 }),
            (|seen| seen.sync_ms = 200, Cause::DiskSlow { ms: 200 }),
            (
                |seen| seen.own.paused_percent = 70,
                Cause::Throttled { percent: 70 },
            ),
            (|seen| seen.own.network_ms = 90, Cause::NetworkSlow { ms: 90 }),
        ];
        for (spoil, cause) in cases {
            for (peers, is_sick) in [
                (&[GOOD, GOOD][..], true),
                (&[GOOD, BAD], true),
                (&[BAD, BAD], false),
                (&[], false),
            ] {
                let mut seen = among(peers);
                spoil(&mut seen);
                assert_eq!(seen.cause(), is_sick.then_some(cause), "{peers:?}");
            }
        }
    }

    #[test]
    fn a_busy_node_does_not_blame_its_network_and_a_hung_disk_needs_no_comparison() {
        let busy = Observations {
            own: Figures {
                network_ms: 90,
                ..GOOD
            },
            lag_ms: 20,
            ..among(&[GOOD])
        };
        assert_eq!(busy.cause(), None);
        let hung = Observations {
            stalled_ms: HUNG_MS,
            ..among(&[])
        };
        assert_eq!(hung.cause(), Some(Cause::DiskStalled { ms: HUNG_MS }));
    }

    #[test]
    fn one_of_two_nodes_that_cannot_reach_each_other_steps_aside() {
        let cause = |(node, links), other| {
            Observations {
                node,
                links,
                unreached: [other].into(),
                ..among(&[])
            }
            .cause()
        };
        for (stays, goes) in [((1, 1), (2, 1)), ((5, 3), (1, 2))] {
            assert_eq!(
                [cause(stays, goes), cause(goes, stays)],
                [None, Some(Cause::CutOff { from: stays.0 })]
            );
        }
    }

    #[test]
    fn a_crash_loop_ends_when_a_process_outlives_the_last_ones() {
        let loops = |lives_ms: &[Millis], uptime_ms| {
            Observations {
                lives_ms: lives_ms.to_vec(),
                uptime_ms,
                ..among(&[])
            }
            .is_in_crash_loop()
        };
        assert!(loops(&[8000, 3000, 9_000_000], 15_000));
        assert!(!loops(&[8000, 3000, 9_000_000], 16_000));
        assert!(!loops(&[8000, 9_000_000], 0) && !loops(&[8000, 90_000, 8000], 0));
    }

    #[test]
    fn a_hiccup_is_forgiven_and_each_relapse_doubles_the_probation() {
        let (mut verdict, mut changes) = (Verdict::default(), Vec::new());
        for second in 0..1100 {
            let mut seen = Observations {
                uptime_ms: 1000 * second,
                ..among(&[GOOD])
            };
            seen.own.paused_percent = 70 * u64::from(matches!(second, 5 | 10..=15 | 40..=45 | 1000..=1005));
            let next = judge(verdict, &seen);
            changes.extend((next.sickness.is_some() != verdict.sickness.is_some()).then_some(second));
            verdict = next;
        }
        assert_eq!(changes, [11, 25, 41, 65, 1001, 1015]);
    }
}
