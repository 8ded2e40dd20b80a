//! Holds writes back while one of a closed connection may still commit, so that it can't overtake them.
//!
//! A connection takes a ticket when its application leaves with a write unanswered. It returns the ticket when that write has its reply, or a
//! node has settled its step. A write waits only for the tickets from before its arrival, so a stream of them can't starve it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::Shared;
use crate::link::{Link, PAUSE, SILENCE};
use crate::nodes::Start;
use crate::session::{Frame, Session};

/// After this time the cluster may have forgotten a step.
const REMEMBERED: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Tickets {
    next: u64,
    /// For each one, whether its step is abandoned. Otherwise its application has closed without waiting, and its writes still run.
    out: BTreeMap<u64, bool>,
}

#[derive(Default)]
pub(crate) struct Unsettled {
    tickets: Mutex<Tickets>,
    returned: Notify,
}

impl Unsettled {
    pub(crate) fn count(&self) -> usize {
        self.tickets.lock().out.len()
    }
}

/// Waits for the tickets that are out now. Programs that send a write and close have no order among themselves, and would be slow if
/// each waited for the last. So they wait `only_for_abandoned` steps.
pub(crate) fn earlier_ones(shared: Arc<Shared>, only_for_abandoned: bool) -> impl Future<Output = ()> + Send {
    let later = shared.unsettled.tickets.lock().next;
    async move {
        let Unsettled { tickets, returned } = &shared.unsettled;
        loop {
            let notified = returned.notified();
            if !tickets
                .lock()
                .out
                .range(..later)
                .any(|(_, &is_abandoned)| is_abandoned || !only_for_abandoned)
            {
                return;
            }
            notified.await;
        }
    }
}

pub(crate) struct Ticket {
    shared: Arc<Shared>,
    number: u64,
}

impl Ticket {
    pub(crate) fn take(shared: &Arc<Shared>) -> Ticket {
        let mut tickets = shared.unsettled.tickets.lock();
        let number = tickets.next;
        tickets.next += 1;
        tickets.out.insert(number, false);
        Ticket {
            shared: Arc::clone(shared),
            number,
        }
    }

    /// Has a node settle the session's open step. It begins at the address that has got the step last.
    pub(crate) async fn abandon(self, session: &mut Session, address: String) {
        let Shared { nodes, metrics, .. } = &*self.shared;
        self.shared.unsettled.tickets.lock().out.insert(self.number, true);
        metrics.abandoned.add(1);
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
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.shared.unsettled.tickets.lock().out.remove(&self.number);
        self.shared.unsettled.returned.notify_waiters();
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
