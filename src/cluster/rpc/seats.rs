//! The answers to the requests of a bundle, by position. Each request waits at its own seat, so none waits for another one's answer.
//!
//! A seat has no timer and no channel. The bundle's one timer finds the requests whose time is nearly over, or whose clients have given up.
//! Only those go on with timers of their own (`leader_calls.rs`).

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::caller::Callers;
use super::messages::TryResult;
use super::numbering::Numbered;
use quorate_base::{Millis, NodeId};

#[derive(Default)]
pub(crate) struct Seats {
    state: Mutex<State>,
    /// Set before a bundle with writes is sent.
    pub departure: OnceLock<Departure>,
}

/// What the writes of a bundle get when it leaves.
pub(crate) struct Departure {
    /// The first of their numbers. `None` if each has its own.
    pub numbers: Option<Numbered>,
    /// The replicated time from which their deadlines count.
    pub time: Millis,
}

#[derive(Default)]
struct State {
    places: Vec<Place>,
    /// How many places are [`Stage::Waits`].
    waiting: usize,
    sent_at: Option<Instant>,
    /// The task that has sent the bundle.
    sender: Option<Waker>,
}

struct Place {
    stage: Stage,
    /// Where the request was sent.
    node: NodeId,
    waker: Option<Waker>,
    deadline: Instant,
    callers: Callers,
    is_slow: bool,
}

enum Stage {
    Waits,
    Answered(TryResult),
    /// It has not been executed, and has to be sent by itself.
    Returned,
    /// Nobody waits here any more.
    Left,
}

/// How the wait at a seat has ended.
pub(crate) enum Arrival {
    Answered(TryResult),
    /// There is no answer yet, and the request has to watch its time or its callers.
    Slow,
    /// The request has not been executed, and has to be sent by itself.
    Returned,
}

/// Where one request waits.
pub(crate) struct Seat {
    seats: Arc<Seats>,
    at: usize,
    has_left: bool,
}

impl Seats {
    /// `expected` is a guess at how many there will be.
    pub(crate) fn for_about(expected: usize) -> Arc<Seats> {
        let seats = Seats::default();
        seats.state.lock().places.reserve_exact(expected);
        Arc::new(seats)
    }

    /// The seat at the next position.
    pub(crate) fn add(self: &Arc<Self>, callers: &Callers, deadline: Instant) -> Seat {
        let mut state = self.state.lock();
        state.places.push(Place {
            stage: Stage::Waits,
            node: 0,
            waker: None,
            deadline,
            callers: callers.clone(),
            is_slow: false,
        });
        state.waiting += 1;
        Seat {
            seats: Arc::clone(self),
            at: state.places.len() - 1,
            has_left: false,
        }
    }

    /// Notes when the requests leave, and where each of them goes.
    pub(super) fn note_sent(&self, at: Instant, nodes: impl Iterator<Item = NodeId>) {
        let mut state = self.state.lock();
        state.sent_at = Some(at);
        for (place, node) in state.places.iter_mut().zip(nodes) {
            place.node = node;
        }
    }

    /// Does nothing if the request has had an answer, or has left.
    pub(super) fn answer(&self, at: usize, answer: TryResult) {
        self.end_wait(at, Stage::Answered(answer));
    }

    /// As [`Seats::answer`], for a request that has not begun.
    pub(super) fn send_back(&self, at: usize) {
        self.end_wait(at, Stage::Returned);
    }

    fn end_wait(&self, at: usize, stage: Stage) {
        let mut state = self.state.lock();
        let Some(place) = state
            .places
            .get_mut(at)
            .filter(|place| matches!(place.stage, Stage::Waits))
        else {
            return;
        };
        place.stage = stage;
        let waker = place.waker.take();
        state.waiting -= 1;
        let is_last = state.waiting == 0;
        let sender = state.sender.take_if(|_| is_last);
        // Unlocked first, since a woken task may run at once in another thread.
        drop(state);
        waker.into_iter().chain(sender).for_each(Waker::wake);
    }

    pub(super) fn waits(&self, at: usize) -> bool {
        let state = self.state.lock();
        state
            .places
            .get(at)
            .is_some_and(|place| matches!(place.stage, Stage::Waits))
    }

    /// Tells it to the requests whose callers have given up, and to those whose deadlines are `until` this time. `None`: to all.
    pub(super) fn tell_slow(&self, until: Option<Instant>) {
        let mut wakers = Vec::new();
        for place in self.state.lock().places.iter_mut().filter(|place| !place.is_slow) {
            place.is_slow =
                until.is_none_or(|until| place.deadline <= until) || place.callers.are_abandoned();
            wakers.extend(place.waker.take_if(|_| place.is_slow));
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until no request waits any more.
    pub(super) fn emptied(&self) -> impl Future<Output = ()> + Unpin {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if state.waiting == 0 {
                return Poll::Ready(());
            }
            state.sender = Some(context.waker().clone());
            Poll::Pending
        })
    }
}

impl Seat {
    pub(crate) fn departure(&self) -> Option<&Departure> {
        self.seats.departure.get()
    }

    /// Where and when the request was sent. Known after [`Seat::arrival`].
    pub(super) fn sent(&self) -> (NodeId, Instant) {
        let state = self.seats.state.lock();
        (
            state.places[self.at].node,
            state.sent_at.unwrap_or_else(Instant::now),
        )
    }

    /// Waits for the answer, or until the bundle is slow.
    pub(crate) fn arrival(&mut self) -> impl Future<Output = Arrival> {
        poll_fn(|context| self.poll(context, true))
    }

    /// Goes on waiting after [`Arrival::Slow`]. `None`: the request is returned.
    pub(super) async fn late_answer(mut self) -> Option<TryResult> {
        match poll_fn(|context| self.poll(context, false)).await {
            Arrival::Answered(answer) => Some(answer),
            Arrival::Slow | Arrival::Returned => None,
        }
    }

    fn poll(&mut self, context: &Context<'_>, hears_slow: bool) -> Poll<Arrival> {
        let mut state = self.seats.state.lock();
        let place = &mut state.places[self.at];
        if matches!(place.stage, Stage::Waits) {
            if hears_slow && place.is_slow {
                return Poll::Ready(Arrival::Slow);
            }
            place.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.has_left = true;
        Poll::Ready(match std::mem::replace(&mut place.stage, Stage::Left) {
            Stage::Answered(answer) => Arrival::Answered(answer),
            _ => Arrival::Returned,
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if !self.has_left {
            self.seats.end_wait(self.at, Stage::Left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;
    use crate::rpc::messages::PeerReply;

    fn is_answered_with(seat: &mut Seat, index: u64) -> bool {
        let arrival = seat.arrival().now_or_never();
        matches!(arrival, Some(Arrival::Answered(Ok(PeerReply::Index(got)))) if got == index)
    }

    #[test]
    fn each_request_gets_its_own_first_answer_whatever_the_others_do() {
        let (seats, later) = (Seats::for_about(0), Instant::now() + Duration::from_secs(60));
        let [mut held, mut quick, gone] = [(); 3].map(|()| seats.add(&Callers::default(), later));
        for index in [1, 2] {
            seats.answer(1, Ok(PeerReply::Index(index)));
        }
        assert!(is_answered_with(&mut quick, 1));
        assert!(held.arrival().now_or_never().is_none());
        drop(gone);
        assert!(seats.waits(0) && !seats.waits(2) && seats.emptied().now_or_never().is_none());
        seats.tell_slow(Some(Instant::now()));
        assert!(held.arrival().now_or_never().is_none(), "it has time left");
        seats.tell_slow(Some(later));
        assert!(matches!(held.arrival().now_or_never(), Some(Arrival::Slow)));
        seats.answer(0, Ok(PeerReply::Index(3)));
        assert!(seats.emptied().now_or_never().is_some());
        assert!(is_answered_with(&mut held, 3));
    }
}
