//! At the home of contended keys: the transactions that gateways have sent here, and the offers that they have got. `execute/home/` has the
//! protocol.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::batches::JOBS_MAX;
use super::commit::numbering::{Numbered, UNKNOWN_KEPT};
use super::rpc::home::{Guest, HomeReply, HomeRequest};
use quorate_base::measures::Count;
use quorate_host::random_u64;
use quorate_raft::{Gathering, Presence};

/// Most visits that wait for one group of keys. Further ones are dropped, and run at their gateways.
const WAITING_MAX: usize = 256;

/// Answers a gateway's open request.
pub(crate) type Answer = oneshot::Sender<HomeReply>;

/// Transactions that a gateway has sent together. They run in the same batch.
pub(crate) struct Visit {
    pub guests: Vec<Guest>,
    pub answer: Answer,
    /// Counts the visit as present until it has its outcome.
    pub presence: Presence,
    pub came: Instant,
}

/// An offer that its gateway hasn't left yet.
struct Open {
    /// Gets the gateway's `Accept`.
    accepted: Option<oneshot::Sender<Answer>>,
    /// While the batch's number is open, its group remembers the outcome.
    #[expect(dead_code, reason = "it is only kept")]
    number: Option<Arc<Numbered>>,
    made: Instant,
}

#[derive(Default)]
pub(crate) struct Visits {
    /// By group of keys. A group is here as long as its task runs.
    waiting: Mutex<BTreeMap<Bytes, VecDeque<Visit>>>,
    /// Groups that need a task.
    new: Mutex<Vec<Bytes>>,
    has_new: Notify,
    gathering: Arc<Gathering>,
    /// By ticket.
    offers: Mutex<BTreeMap<u64, Open>>,
    /// What has become of this node's own transactions at their homes.
    pub sent: SentHome,
}

/// Counts the transactions that this gateway has sent to the homes of their keys.
#[derive(Debug, Default)]
pub(crate) struct SentHome {
    /// The home has committed them.
    pub committed: Count,
    /// They had to run here after all.
    pub returned: Count,
    /// The home didn't tell the outcome of an accepted offer. These are counted by their outcome, too, if it was found.
    pub looked_up: Count,
}

impl Visits {
    /// Begins to answer a gateway at once, and returns the rest as a future. `leads`: this node is the home.
    pub(crate) fn answer(
        &self,
        request: HomeRequest,
        leads: bool,
    ) -> impl Future<Output = HomeReply> + use<> {
        let (answer, answered) = oneshot::channel();
        let refused = match request {
            HomeRequest::Run { group, guests } if leads => {
                let presence = self.gathering.come();
                self.enter(
                    &group,
                    Visit {
                        guests,
                        answer,
                        presence,
                        came: Instant::now(),
                    },
                )
                .err()
            }
            HomeRequest::Run { .. } => Some(answer),
            HomeRequest::Accept(ticket) => self.accept(ticket, answer).err(),
            HomeRequest::Leave(ticket) => {
                self.offers.lock().remove(&ticket);
                Some(answer)
            }
        };
        async move {
            match refused {
                Some(_) => HomeReply::Dropped,
                None => answered.await.unwrap_or(HomeReply::Unknown),
            }
        }
    }

    fn enter(&self, group: &[u8], visit: Visit) -> Result<(), Answer> {
        let mut waiting = self.waiting.lock();
        match waiting.get_mut(group) {
            Some(visits) if visits.len() >= WAITING_MAX => return Err(visit.answer),
            Some(visits) => visits.push_back(visit),
            None => {
                let group = Bytes::copy_from_slice(group);
                waiting.insert(group.clone(), VecDeque::from([visit]));
                self.new.lock().push(group);
                self.has_new.notify_one();
            }
        }
        Ok(())
    }

    /// Fails if the batch has gone on without the gateway.
    fn accept(&self, ticket: u64, answer: Answer) -> Result<(), Answer> {
        let accepted = self
            .offers
            .lock()
            .get_mut(&ticket)
            .and_then(|open| open.accepted.take());
        match accepted {
            Some(accepted) => accepted.send(answer),
            None => Err(answer),
        }
    }

    /// Waits for groups that need a task.
    pub(crate) async fn new_groups(&self) -> Vec<Bytes> {
        self.has_new.notified().await;
        std::mem::take(&mut self.new.lock())
    }

    /// After a batch that `took` so long, waits a moment for the gateways that it has answered. Their clients' next scripts are often
    /// waiting there already, and would otherwise just miss the next batch.
    pub(crate) async fn gather(&self, took: Duration) {
        self.gathering.gather(0, took).await;
    }

    /// Takes the visits for a group's next batch. If there are none, its task has to end.
    #[must_use]
    pub(crate) fn take(&self, group: &Bytes) -> Vec<Visit> {
        let mut waiting = self.waiting.lock();
        let (mut taken, mut guests) = (Vec::new(), 0);
        while guests < JOBS_MAX
            && let Some(visit) = waiting.get_mut(group).and_then(VecDeque::pop_front)
        {
            guests += visit.guests.len();
            taken.push(visit);
        }
        if taken.is_empty() {
            waiting.remove(group);
        }
        taken
    }

    /// Registers an offer. Returns its ticket, and where its `Accept` arrives. That fails if the gateway leaves instead.
    pub(crate) fn open(&self, number: Option<Arc<Numbered>>) -> (u64, oneshot::Receiver<Answer>) {
        // Random, so that it differs from the tickets of this node's earlier processes.
        let ticket = random_u64();
        let (accepted, accepts) = oneshot::channel();
        let open = Open {
            accepted: Some(accepted),
            number,
            made: Instant::now(),
        };
        self.offers.lock().insert(ticket, open);
        (ticket, accepts)
    }

    /// Forgets the offers of gateways that have never left them.
    pub(crate) fn forget_old(&self) {
        self.offers
            .lock()
            .retain(|_, open| open.made.elapsed() < 2 * UNKNOWN_KEPT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::numbering::Numbering;
    use quorate_base::GroupId;

    #[tokio::test(start_paused = true)]
    async fn a_number_stays_open_until_each_gateway_has_left_its_offer_or_is_forgotten() {
        let (visits, numbering, group) = (Visits::default(), Numbering::new(1), GroupId::Shard(0));
        let number = Arc::new(numbering.begin(group));
        let seq = number.id.seq;
        let (first, _) = visits.open(Some(Arc::clone(&number)));
        drop(visits.open(Some(number)));
        visits.answer(HomeRequest::Leave(first), true).await;
        visits.forget_old();
        assert_eq!(numbering.begin(group).below, seq);
        tokio::time::advance(2 * UNKNOWN_KEPT).await;
        visits.forget_old();
        assert!(numbering.begin(group).below > seq);
    }

    #[tokio::test]
    async fn an_offer_that_the_home_has_given_up_cannot_be_accepted() {
        let visits = Visits::default();
        let (ticket, accepts) = visits.open(None);
        drop(accepts);
        for ticket in [ticket, ticket.wrapping_add(1)] {
            let reply = visits.answer(HomeRequest::Accept(ticket), true).await;
            assert!(matches!(reply, HomeReply::Dropped), "{reply:?}");
        }
    }

    #[tokio::test]
    async fn an_accepted_offer_that_nobody_answers_has_an_unknown_outcome() {
        let visits = Visits::default();
        let (ticket, accepts) = visits.open(None);
        let reply = visits.answer(HomeRequest::Accept(ticket), true);
        drop(accepts);
        assert!(matches!(reply.await, HomeReply::Unknown));
    }
}
