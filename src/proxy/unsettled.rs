//! Holds writes back while one of a closed connection may still commit, so that it can't overtake them.
//!
//! A connection takes a ticket when its application leaves with a write unanswered. It returns the ticket when that write has its reply, or a
//! node has settled its step. A write waits only for the tickets from before its arrival, so a stream of them can't starve it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Shared;
use crate::link::{Link, PAUSE, SILENCE};
use crate::nodes::{Nodes, Start};
use crate::session::{Frame, Session};

/// After this time the cluster may have forgotten a step.
const REMEMBERED: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Tickets {
    next: u64,
    /// Each one is cancelled when it is returned.
    out: BTreeMap<u64, CancellationToken>,
}

#[derive(Default)]
pub(crate) struct Unsettled(Mutex<Tickets>);

impl Unsettled {
    pub(crate) fn count(&self) -> usize {
        self.0.lock().out.len()
    }
}

/// Waits for the tickets that were taken before `own`, or else before now. So a program that sends each write on a new connection, and closes
/// that at once, has them run in order.
pub(crate) fn earlier_ones(
    shared: Arc<Shared>,
    own: Option<&Ticket>,
) -> impl Future<Output = ()> + Send + use<> {
    let later = own.map_or_else(|| shared.unsettled.0.lock().next, |own| own.number);
    // They are mostly returned in order, so waiting for the last one wakes this task least often.
    let last = move || {
        Some(
            shared
                .unsettled
                .0
                .lock()
                .out
                .range(..later)
                .next_back()?
                .1
                .clone(),
        )
    };
    async move {
        while let Some(ticket) = last() {
            ticket.cancelled().await;
        }
    }
}

pub(crate) struct Ticket {
    shared: Arc<Shared>,
    number: u64,
}

impl Ticket {
    pub(crate) fn take(shared: &Arc<Shared>) -> Ticket {
        let mut tickets = shared.unsettled.0.lock();
        let number = tickets.next;
        tickets.next += 1;
        tickets.out.insert(number, CancellationToken::new());
        Ticket {
            shared: Arc::clone(shared),
            number,
        }
    }

    /// Has a node settle the session's open step. It begins at the address that has got the step last.
    pub(crate) async fn abandon(self, session: &mut Session, address: String) {
        self.shared.metrics.abandoned.add(1);
        settle(&self.shared.nodes, session, address).await;
    }
}

/// Makes sure that a node gets a step of a closed connection, which confirms the loans of the one before. `link` has taken its `QUIT`.
pub(crate) async fn give_receipt(nodes: &Nodes, session: &mut Session, link: Option<Link>, address: String) {
    if let Some(mut link) = link
        && until_settled(&mut link).await.is_ok()
    {
        return;
    }
    settle(nodes, session, address).await;
}

async fn settle(nodes: &Nodes, session: &mut Session, address: String) {
    let mut start = Start::At(address);
    let settling = async {
        while !nodes.has_left(session.cluster.as_ref()) {
            if let Ok(mut link) = nodes.connect(&start, "").await
                && session.cluster.as_ref() == Some(&link.cluster)
            {
                session.resume("ABANDON", &mut link.output);
                match until_settled(&mut link).await {
                    Ok(()) => return,
                    Err(why) => tracing::debug!(
                        "step {} is not settled at {}: {why}",
                        session.id(),
                        link.seat.address()
                    ),
                }
                start = Start::After(link.seat.address().into());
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

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(ticket) = self.shared.unsettled.0.lock().out.remove(&self.number) {
            ticket.cancel();
        }
    }
}

async fn until_settled(link: &mut Link) -> Result<(), String> {
    loop {
        let moved = timeout(SILENCE, poll_fn(|cx| link.poll_moved(cx))).await;
        moved
            .map_err(|_| "the node is silent")?
            .map_err(|e| e.to_string())?;
        while let Some(frame) = Frame::first(&link.input)? {
            match frame.kind {
                b"END" => return Ok(()),
                b"FAIL" => {
                    tracing::warn!(
                        "an abandoned step can't be settled: {}",
                        frame.data.escape_ascii()
                    );
                    return Ok(());
                }
                _ => link.input.remove(frame.bytes),
            }
        }
    }
}
