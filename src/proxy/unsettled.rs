//! Holds writes back while one of a closed connection to the same key may still commit, so that it can't overtake them.
//!
//! A connection takes a ticket when its application leaves with a write unanswered. It returns the ticket when that write has its reply, or a
//! node has settled its step. A write waits only for the tickets from before its arrival, so a stream of them can't starve it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Shared;
use crate::node_lane::{NodeLane, PAUSE};
use crate::nodes::{Nodes, Start};
use crate::requests::{ANY_KEY, Keys};
use crate::session::{Frame, Session};
use quorate_base::{Mutant, mutant};
use quorate_host::lanes::Purpose;

/// After this time the cluster may have forgotten a step.
const REMEMBERED: Duration = Duration::from_secs(600);
/// Under overload, the step of a closed connection gets this time to end by itself.
const FINISHING: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Tickets {
    next: u64,
    /// Each one is cancelled when it is returned.
    out: BTreeMap<u64, CancellationToken>,
    /// Each key of each ticket, with the ticket's number.
    by_key: BTreeSet<(u64, u64)>,
}

impl Tickets {
    /// The last ticket before this number that concerns a key.
    fn last_before(&self, number: u64, key: u64) -> Option<CancellationToken> {
        if key == ANY_KEY {
            return Some(self.out.range(..number).next_back()?.1.clone());
        }
        let of = |key| self.by_key.range((key, 0)..(key, number)).next_back();
        let (_, last) = of(key)
            .or_else(|| of(ANY_KEY))
            .filter(|_| !mutant::is(Mutant::AbandonedKeysUnheld))?;
        self.out.get(last).cloned()
    }
}

#[derive(Default)]
pub(crate) struct Unsettled(Mutex<Tickets>);

impl Unsettled {
    pub(crate) fn count(&self) -> usize {
        self.0.lock().out.len()
    }
}

/// Waits for the tickets on these keys that were taken before `own`, or else before now. So a program that sends each write on a new
/// connection, and closes that at once, has them run in order.
pub(crate) fn earlier_ones(
    shared: Arc<Shared>,
    own: Option<&Ticket>,
    keys: Keys,
) -> impl Future<Output = ()> + Send + use<> {
    let later = own.map_or_else(|| shared.unsettled.0.lock().next, |own| own.number);
    // They are mostly returned in order, so waiting for the last one wakes this task least often.
    let last = move |key| shared.unsettled.0.lock().last_before(later, key);
    async move {
        for key in keys {
            while let Some(ticket) = last(key) {
                ticket.cancelled().await;
            }
        }
    }
}

pub(crate) struct Ticket {
    shared: Arc<Shared>,
    number: u64,
    keys: Keys,
}

impl Ticket {
    /// `None` without keys.
    pub(crate) fn take(shared: &Arc<Shared>, keys: Keys) -> Option<Ticket> {
        keys.first()?;
        let mut tickets = shared.unsettled.0.lock();
        let number = tickets.next;
        tickets.next += 1;
        tickets.out.insert(number, CancellationToken::new());
        tickets.by_key.extend(keys.iter().map(|&key| (key, number)));
        Some(Ticket {
            shared: Arc::clone(shared),
            number,
            keys,
        })
    }

    /// Has a node settle the session's open step. It begins at the address that has got the step last. With its `lane`, the step may
    /// finish instead.
    pub(crate) async fn settle(self, session: &mut Session, lane: Option<Box<NodeLane>>, address: String) {
        if let Some(lane) = lane
            && finishes(lane).await
        {
            return;
        }
        self.shared.metrics.abandoned.add(1);
        settle(&self.shared.nodes, session, address).await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut tickets = self.shared.unsettled.0.lock();
        for &key in &self.keys {
            tickets.by_key.remove(&(key, self.number));
        }
        if let Some(ticket) = tickets.out.remove(&self.number) {
            ticket.cancel();
        }
    }
}

/// Returns whether the open step of a lane ends soon. That settles it too: after its `DONE`, each copy has committed or never will.
///
/// Abandoning it sends it again, and takes an entry in every group. Under overload, the writes that wait for that would time out in turn.
async fn finishes(mut lane: Box<NodeLane>) -> bool {
    let done = async {
        loop {
            while let Some(frame) = Frame::first(&lane.input)? {
                if frame.kind == b"DONE" {
                    return Ok::<_, String>(());
                }
                lane.input.remove(frame.bytes);
            }
            lane.exchange().await?;
        }
    };
    matches!(timeout(FINISHING, done).await, Ok(Ok(())))
}

/// Makes sure that a node gets a step of a closed connection, which confirms the loans of the one before. `lane` has taken its `QUIT`.
pub(crate) async fn give_receipt(
    nodes: &Nodes,
    session: &mut Session,
    lane: Option<Box<NodeLane>>,
    address: String,
) {
    if let Some(mut lane) = lane
        && until_settled(&mut lane).await.is_ok()
    {
        return;
    }
    settle(nodes, session, address).await;
}

async fn settle(nodes: &Nodes, session: &mut Session, address: String) {
    let mut start = Start::At(address);
    let settling = async {
        // A guest gets into a node that is at its limit of clients, and the other way round.
        for purpose in [Purpose::Guest, Purpose::Guest, Purpose::Client]
            .into_iter()
            .cycle()
        {
            if nodes.has_left(session.cluster.as_ref()) {
                return;
            }
            if let Ok(mut lane) = nodes.connect(&start, "", purpose).await
                && session.cluster.as_ref() == Some(&lane.cluster)
            {
                session.resume("ABANDON", &mut lane);
                let Err(why) = until_settled(&mut lane).await else {
                    return;
                };
                tracing::debug!(
                    "step {} is not settled at {}: {why}",
                    session.id(),
                    lane.seat.address()
                );
                start = Start::After(lane.seat.address().into());
            }
            sleep(PAUSE).await;
        }
    };
    if timeout(REMEMBERED, settling).await.is_err() {
        tracing::warn!(
            "no node has settled the abandoned step {} in {REMEMBERED:?}",
            session.id()
        );
    }
}

async fn until_settled(lane: &mut NodeLane) -> Result<(), String> {
    loop {
        lane.exchange().await?;
        while let Some(frame) = Frame::first(&lane.input)? {
            match frame.kind {
                b"END" => return Ok(()),
                b"FAIL" => {
                    tracing::warn!(
                        "an abandoned step can't be settled: {}",
                        frame.data.escape_ascii()
                    );
                    return Ok(());
                }
                _ => lane.input.remove(frame.bytes),
            }
        }
    }
}
