//! Finds a node that can be used.
//!
//! Behind a tunnel or a firewall, most known addresses may be silent. So the attempts overlap: the next one begins when one has failed, or
//! when the last one has had its share of the time.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::time::{Instant, sleep, timeout_at};

use super::Nodes;
use crate::connection::CONNECTING;
use crate::error::{Error, Result};
use crate::{Identity, PAUSE};

impl Nodes {
    /// Tries `open` on all addresses, from the one with the index `first` on, until it succeeds or the deadline passes. Returns the index,
    /// too.
    pub(crate) async fn search<T, F: Future<Output = io::Result<T>>>(
        &self,
        first: usize,
        deadline: Instant,
        open: impl Fn(Arc<str>) -> F,
    ) -> Result<(usize, T)> {
        loop {
            let addresses = self.addresses();
            let count = addresses.len();
            let share = CONNECTING.min(deadline.saturating_duration_since(Instant::now())) / count as u32;
            let mut untried = (first..first + count).map(|at| at % count);
            let mut attempts = Vec::new();
            while Instant::now() < deadline {
                let mut until = deadline;
                if let Some(at) = untried.next() {
                    attempts.push((at, Box::pin(open(Arc::clone(&addresses[at])))));
                    until = deadline.min(Instant::now() + share);
                } else if attempts.is_empty() {
                    break;
                }
                match timeout_at(until, first_to_end(&mut attempts)).await {
                    Ok((at, Ok(opened))) => {
                        self.failures.lock().clear();
                        return Ok((at, opened));
                    }
                    // No other node would accept the user or the database either.
                    Ok((_, Err(e))) if e.kind() == io::ErrorKind::InvalidInput => {
                        return Err(Error::Invalid(e.to_string()));
                    }
                    Ok((at, Err(e))) => drop(self.failures.lock().insert(at, e.to_string())),
                    Err(_) => {}
                }
            }
            if Instant::now() + PAUSE >= deadline {
                let error = self.nobody();
                if error.to_string().contains(Identity::FOREIGN) && self.reach.identity.give_up() {
                    tracing::warn!(target: crate::LOG_TARGET, "{error}. Further requests go to the cluster at the given addresses");
                    self.failures.lock().clear();
                }
                return Err(error);
            }
            sleep(PAUSE).await;
        }
    }

    /// Says what is wrong at the addresses that the program has named. The others need not be reachable from here.
    pub(super) fn nobody(&self) -> Error {
        let (addresses, failures) = (self.addresses(), self.failures.lock());
        let given = addresses
            .iter()
            .enumerate()
            .filter(|(_, address)| self.reach.identity.is_given(address));
        let why = |at| failures.get(&at).map_or("timed out", String::as_str);
        let each: Vec<String> = given
            .map(|(at, address)| format!("{address}: {}", why(at)))
            .collect();
        Error::Unavailable(format!("no node answers; {}", each.join("; ")))
    }
}

/// Waits until one of the attempts ends, and removes it.
async fn first_to_end<F: Future>(attempts: &mut Vec<(usize, Pin<Box<F>>)>) -> (usize, F::Output) {
    poll_fn(|cx| {
        for index in 0..attempts.len() {
            if let Poll::Ready(outcome) = attempts[index].1.as_mut().poll(cx) {
                return Poll::Ready((attempts.remove(index).0, outcome));
            }
        }
        Poll::Pending
    })
    .await
}
