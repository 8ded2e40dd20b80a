//! Methods of [`Group`] that pass requests to the proposer (`proposer.rs`).

use std::sync::Arc;

use futures::{FutureExt, TryFutureExt};
use tokio::sync::oneshot;

use super::{Group, GroupError};
use crate::proposer::Proposal;
use crate::state::slow::Applied;
use crate::waiter::{Answers, Waiter};
use quorate_base::bounds::GROUP_QUEUE_MAX;
use quorate_machine::{Request, Response};

fn dropped() -> GroupError {
    GroupError::Unknown("the waiter was dropped".into())
}

impl Group {
    /// Puts a request into the log, and returns the response when it is applied.
    ///
    /// # Errors
    /// [`GroupError`]. Only after `Unknown` and `Stopped` may the request have been executed.
    pub fn propose(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Response, GroupError>> + Send + use<> {
        self.propose_timed(request).map_ok(|applied| applied.response)
    }

    /// As [`Group::propose`]. Also tells where the time went.
    ///
    /// # Errors
    /// [`GroupError`].
    pub fn propose_timed(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Applied, GroupError>> + Send + use<> {
        let (answer, rx) = oneshot::channel();
        self.propose_to(request, Waiter::Task(answer));
        rx.map(|answer| answer.unwrap_or_else(|_| Err(dropped())))
    }

    /// As [`Group::propose_timed`], but passes the result to `then`. The replica stores `then`, which may therefore own only a
    /// [`WeakGroup`]. A [`Group`] would keep the journal open and the data directory locked after the node has ended.
    pub fn propose_then(
        &self,
        request: Request,
        then: impl FnOnce(Result<Applied, GroupError>) + Send + 'static,
    ) {
        self.propose_to(request, Waiter::callback(then, dropped));
    }

    /// As [`Group::propose_then`], for the request at this position among several.
    pub fn propose_at(&self, request: Request, answers: &Arc<dyn Answers<Applied>>, at: usize) {
        self.propose_to(request, Waiter::position(answers, at, dropped));
    }

    fn propose_to(&self, request: Request, answer: Waiter<Applied>) {
        if let Some(why) = self.has_no_room_to_write(&request) {
            return answer.send(Err(GroupError::NoRoom(why)));
        }
        if self.is_too_new(&request) {
            return answer.send(Err(GroupError::NotFinal));
        }
        // A leader can commit through its followers, so nothing else makes it wait for its own disk.
        if self.inner.journal.is_backlogged() {
            // With a stalled disk, the replica wouldn't know that it was deposed. After `Busy`, the caller would ask no other.
            let leads = self.is_leader() && !self.inner.journal.is_stalled();
            return answer.send(Err(if leads {
                GroupError::Busy
            } else {
                GroupError::NotLeader(None)
            }));
        }
        if request.is_commit() {
            self.inner
                .shared
                .with(|state| state.machine.expect_commit(&request));
        }
        let proposal = Proposal::new(request, answer, &self.inner.linger);
        if let Err(full) = self.inner.proposals.try_send(proposal) {
            GROUP_QUEUE_MAX.note_if(!self.inner.proposals.is_closed());
            full.into_inner().answer.send(Err(GroupError::Busy));
        }
    }
}
