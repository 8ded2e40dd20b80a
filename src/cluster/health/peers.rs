//! What a node remembers of a peer's answers to its pulses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::verdict::{RESTARTS, TURNS};
use super::{Cause, Report, Vitals};
use quorate_base::Millis;

/// A linked peer is late after so many missed pulses in a row, and has failed after so many.
const MISSES_LATE: u32 = 2;
const MISSES_MAX: u32 = 10;
/// How long a peer's restart is remembered. Kubernetes waits up to five minutes before each.
const RESTART_COUNTS: Duration = Duration::from_secs(20 * 60);
/// A new process learns of its crash loop from its peers within this time. Meanwhile they keep the verdict of the process before.
const UNAWARE_MS: Millis = 1000;
/// A peer's distance is the shortest of its last round trips: of at least so many, of so many to be sure, and of at most so many.
const TRIPS_MIN: usize = 3;
const TRIPS_SURE: usize = 10;
const TRIPS_MAX: usize = 30;

/// A peer's answer to a pulse.
#[derive(Default)]
pub(crate) struct PulseAnswer {
    pub has_slow_disk: bool,
    /// Whether one of the two nodes is busy.
    pub is_busy: bool,
    /// How long a task waits for its thread on average, at the one where that takes longer.
    pub lag: Duration,
    pub vitals: Vitals,
    pub report: Arc<Report>,
    /// For how long it has been in contact with a majority.
    pub contact_ms: Option<Millis>,
}

/// Whether a linked peer answers its pulses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answering {
    Yes,
    Late,
    /// Not since it was last without a link. It may be a new process that still loads its data.
    NotYet,
    No,
}

#[derive(Default)]
pub(super) struct Peer {
    pub vitals: Vitals,
    pub report: Option<Arc<Report>>,
    pub has_slow_disk: bool,
    pub misses: u32,
    /// When it has last answered, and its [`PulseAnswer::contact_ms`] then.
    pub heard: Option<Instant>,
    pub contact_ms: Option<Millis>,
    /// Since when it has missed no pulse.
    steady_since: Option<Instant>,
    /// Those since it was last without a link, the newest last.
    round_trips: VecDeque<Duration>,
    /// As [`Vitals::your_lives`], with the time at which each was last heard.
    lives: VecDeque<(u32, Millis, Instant)>,
}

impl Peer {
    /// `None`: it did not answer in time, or is still starting.
    pub(super) fn hear(&mut self, took: Duration, heard: Option<PulseAnswer>) {
        let Some(heard) = heard else {
            (self.misses, self.steady_since) = (self.misses.saturating_add(1), None);
            return;
        };
        let now = Instant::now();
        self.lives.retain(|(boot, ..)| *boot != heard.vitals.boot);
        self.lives.truncate(RESTARTS);
        self.lives
            .push_front((heard.vitals.boot, heard.vitals.uptime_ms, now));
        // What queues can explain doesn't count. Otherwise its own work would drive a leader away, and then call it back.
        let queued = |best| (best..best + heard.lag * TURNS as u32).contains(&took);
        if !(heard.is_busy && self.is_well_measured() && self.round_trip().is_some_and(queued)) {
            self.round_trips
                .drain(..self.round_trips.len().saturating_sub(TRIPS_MAX - 1));
            self.round_trips.push_back(took);
        }
        (self.misses, self.heard) = (0, Some(now));
        (self.has_slow_disk, self.report, self.contact_ms) =
            (heard.has_slow_disk, Some(heard.report), heard.contact_ms);
        self.steady_since.get_or_insert(now);
        let looped = self.vitals.sickness.filter(|it| it.cause == Cause::CrashLoop);
        self.vitals = heard.vitals;
        if self.vitals.uptime_ms < UNAWARE_MS {
            self.vitals.sickness = self.vitals.sickness.or(looped);
        }
    }

    /// Called while it has no link. It may come back as another process, and on another machine.
    pub(super) fn lose(&mut self) {
        (self.misses, self.steady_since, self.report) = (1, None, None);
        self.round_trips.clear();
    }

    pub(super) fn answering(&self) -> Answering {
        match self.misses {
            MISSES_MAX.. => Answering::No,
            _ if self.round_trips.is_empty() => Answering::NotYet,
            MISSES_LATE.. => Answering::Late,
            _ => Answering::Yes,
        }
    }

    pub(super) fn has_answered_for(&self, time: Duration) -> bool {
        self.steady_since.is_some_and(|since| since.elapsed() >= time)
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        let shortest = self.round_trips.iter().min().copied();
        shortest.filter(|_| self.round_trips.len() >= TRIPS_MIN)
    }

    pub(super) fn is_well_measured(&self) -> bool {
        self.round_trips.len() >= TRIPS_SURE
    }

    /// See [`Vitals::your_lives`].
    pub(super) fn recent_lives(&self) -> Vec<(u32, Millis)> {
        let recent = self.lives.iter().filter(|(.., at)| at.elapsed() < RESTART_COUNTS);
        recent.map(|&(boot, ms, _)| (boot, ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_peer_seems_no_farther_than_it_was_unless_its_queues_are_too_short_for_that() {
        let (mut peer, ms) = (Peer::default(), Duration::from_millis);
        let mut after = |took, is_busy| {
            for _ in 0..TRIPS_MAX {
                peer.hear(
                    ms(took),
                    Some(PulseAnswer {
                        is_busy,
                        lag: ms(2),
                        ..PulseAnswer::default()
                    }),
                );
            }
            peer.round_trip().map(|it| it.as_millis())
        };
        assert_eq!(
            [
                after(1, false),
                after(9, true),
                after(30, true),
                after(2, true),
                after(9, false)
            ],
            [1, 1, 30, 2, 9].map(Some)
        );
    }
}
