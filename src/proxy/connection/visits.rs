//! Sends each step to the best node. A connection counts as a client at its *home*, and has a *guest* lane to each other node that it uses.
//!
//! Only one lane has a step at a time, and the others are parked. Whatever goes wrong at a guest, the step is repeated at the home under
//! the same number, so a connection is as available as its home.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use super::{Connection, Way};
use crate::crowds::OpenWrite;
use crate::node_lane::{NodeLane, Queued, SILENCE};
use crate::requests::Hint;
use crate::session::PIECE_BYTES;
use quorate_base::{Mutant, mutant};
use quorate_host::BoxFuture;

/// A guest costs a login, so a connection first runs so many steps at home that another node would have suited. The same after a
/// guest has failed, and a quarter of it after one has declined a step.
const STEPS_AT_HOME: u32 = 32;
/// A step with more unconsumed bytes stays at the node that has them.
const RESENT_BYTES: usize = 4 << 10;
/// A guest lane without a step for so long is closed.
const UNUSED: Duration = Duration::from_secs(30);
/// A guest is left sooner than a home, since that costs little.
pub(super) const GUEST_SILENCE: Duration = Duration::from_secs(2);

/// The cluster can't forget a session at once if several nodes have had its writes. So after so many of those have ended, beyond so many
/// in each second, only connections of that age visit.
const ENDED_VISITORS: usize = 1024;
const ENDED_PER_SECOND: usize = 10;
const LASTING: Duration = Duration::from_secs(60);

/// Counts the connections with guests that have ended lately.
#[derive(Default)]
pub(crate) struct Visitors(AtomicUsize);

impl Visitors {
    pub(crate) fn decay(&self, time: Duration) {
        let less = time.as_secs() as usize * ENDED_PER_SECOND;
        let decayed = |ended: usize| ended.min(2 * ENDED_VISITORS).saturating_sub(less);
        self.0.update(Ordering::Relaxed, Ordering::Relaxed, decayed);
    }
}

pub(super) struct Visits {
    /// With the home, while a guest has the session.
    #[expect(clippy::vec_box, reason = "lanes change places with the current one")]
    pub parked: Vec<Box<NodeLane>>,
    opening: Option<BoxFuture<'static, Option<Box<NodeLane>>>>,
    /// Until the step ends.
    pub write: Option<OpenWrite>,
    steps_at_home: u32,
    has_visited: bool,
    began: Instant,
}

impl Visits {
    pub(super) fn new(began: Instant) -> Visits {
        Visits {
            parked: Vec::new(),
            opening: None,
            write: None,
            steps_at_home: STEPS_AT_HOME,
            has_visited: false,
            began,
        }
    }

    /// Keeps the connection at home for good. A login that a guest has refused would fail again, and count as a guess each time.
    pub(super) fn stay_at_home(&mut self) {
        self.steps_at_home = u32::MAX;
    }

    pub(super) fn end(self, visitors: &Visitors) {
        visitors
            .0
            .fetch_add(usize::from(self.has_visited), Ordering::Relaxed);
    }

    fn home(&self) -> Option<usize> {
        self.parked.iter().position(|lane| !lane.seat.is_guest)
    }
}

impl Connection {
    /// Makes the best lane for the next step the current one. The step takes so many of the queued bytes. Returns false if that is a home
    /// that has ended: a step that it was given would count as repeated at the next one.
    pub(super) fn choose_lane(&mut self, cx: &mut Context<'_>, bytes: usize, now: Instant) -> bool {
        let Way::Linked(current) = &self.way else {
            return false;
        };
        if current.queued != Queued::No {
            return true;
        }
        let (sent, home_at) = (&self.session.sent, self.visits.home());
        if current.seat.is_guest && !current.may_roam {
            self.visits.steps_at_home = self.visits.steps_at_home.max(STEPS_AT_HOME / 4);
        }
        let home = home_at.map_or(current, |at| &self.visits.parked[at]);
        // A step at home shows that it is alive, keeps its `timeout` from closing the connection, and tells of a monitor.
        let is_due = now >= home.used_at + SILENCE;
        if current.may_roam && sent.len() > if is_due { PIECE_BYTES } else { RESENT_BYTES } {
            return true;
        }
        let first = if sent.is_empty() {
            &self.application.queued[..bytes]
        } else {
            sent
        };
        let best = home
            .node
            .filter(|_| current.may_roam && !is_due)
            .and_then(|home| {
                // The reads behind a write stay with it: a follower would first have to learn of the commit.
                let here = current.node.filter(|_| !sent.is_empty()).unwrap_or(home);
                let best;
                (best, self.visits.write) =
                    self.shared
                        .nodes
                        .best(Hint::of(first)?, (here, self.session.pick()), now);
                Some(best).filter(|best| *best != home)
            });
        let is_wanted = best.is_some() && self.visits.steps_at_home == 0;
        self.visits.steps_at_home -= u32::from(best.is_some() && !is_wanted);
        if is_wanted && current.node == best && !current.seat.place.is_avoided() {
            self.shared.metrics.visits.add(1);
            return true;
        }
        let guest = best
            .filter(|_| is_wanted)
            .and_then(|node| self.guest_at(cx, node, now));
        self.shared.metrics.visits.add(usize::from(guest.is_some()));
        self.visits.has_visited |= guest.is_some();
        let (Way::Linked(current), Some(at)) = (&mut self.way, guest.or_else(|| self.visits.home())) else {
            return true;
        };
        self.session.park(current);
        std::mem::swap(current, &mut self.visits.parked[at]);
        guest.is_some() || !current.has_ended()
    }

    pub(super) fn close_unused_guests(&mut self, now: Instant) {
        let is_needed = |lane: &NodeLane| !lane.seat.is_guest || now < lane.used_at + UNUSED;
        self.visits.parked.retain(|lane| is_needed(lane));
    }

    /// The index of the parked guest at a node. If there is none, one is opened for later steps, so that this one needn't wait.
    fn guest_at(&mut self, cx: &mut Context<'_>, node: u64, now: Instant) -> Option<usize> {
        let visits = &mut self.visits;
        if let Some(Poll::Ready(opened)) = visits.opening.as_mut().map(|opening| opening.as_mut().poll(cx)) {
            visits.opening = None;
            visits
                .parked
                .extend(opened.filter(|lane| self.session.cluster.as_ref() == Some(&lane.cluster)));
        }
        let is_there = |lane: &NodeLane| lane.seat.is_guest && lane.node == Some(node);
        if let Some(at) = visits.parked.iter().position(|lane| is_there(lane)) {
            let lane = &visits.parked[at];
            if !lane.has_ended() && !lane.seat.place.is_avoided() {
                return Some(at);
            }
            visits.parked.swap_remove(at);
        }
        let may_end_soon = now < visits.began + LASTING;
        if visits.opening.is_some()
            || may_end_soon && self.shared.visitors.0.load(Ordering::Relaxed) > ENDED_VISITORS
        {
            return None;
        }
        let (place, shared, proxy) = (
            self.shared.nodes.place_of(node)?,
            Arc::clone(&self.shared),
            Arc::clone(&self.proxy),
        );
        // A task of its own, since this connection may not ask again for long, and others may be waiting for the same link.
        let opening = tokio::spawn(async move { shared.nodes.visit(&place, &proxy).await });
        visits.opening = Some(Box::pin(async move {
            let mut lane = opening.await.ok()??;
            lane.node = Some(node);
            Some(lane)
        }));
        None
    }

    /// Drops the current lane if it is a guest's, and repeats its step at the home. Returns whether it was one.
    pub(super) fn leave_guest(&mut self, why: &str, now: Instant) -> bool {
        let (Way::Linked(current), Some(at)) = (&mut self.way, self.visits.home()) else {
            return false;
        };
        tracing::debug!("leaving the guest at {}: {why}", current.seat.address());
        *current = self.visits.parked.swap_remove(at);
        self.visits.steps_at_home = self.visits.steps_at_home.max(STEPS_AT_HOME);
        if self.session.is_open {
            if mutant::is(Mutant::LostVisitRenumbered) {
                self.session.skip_number();
            }
            self.session.open_step(b"", current);
            current.used_at = now;
        }
        self.moved_at = now;
        true
    }
}
