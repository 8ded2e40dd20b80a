//! Finds a node that can be used.
//!
//! Behind a tunnel or a firewall, most known addresses may be silent. So the attempts overlap: the next one begins when one has failed, or
//! when the last one has had its share of the time.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::Nodes;
use crate::PAUSE;
use crate::connection::CONNECTING;
use crate::error::{Error, Result};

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
            let order = (first..first + count).map(|at| at % count);
            let open = |at: usize| open(Arc::clone(&addresses[at]));
            let failed = |at, e: io::Error| drop(self.failures.lock().insert(at, e.to_string()));
            match first_to_open(order, share, deadline, open, failed).await {
                Some((at, Ok(opened))) => {
                    self.failures.lock().clear();
                    return Ok((at, opened));
                }
                // No other node would accept the user or the database either.
                Some((_, Err(e))) => return Err(Error::Invalid(e.to_string())),
                None => {}
            }
            self.reach.identity.follow_successor();
            if Instant::now() + PAUSE >= deadline {
                return Err(self.nobody());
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

/// Tries `open` once on each index, until it succeeds or fails with [`io::ErrorKind::InvalidInput`]. Other failures go to `failed`. `None`: all
/// have failed, or the deadline has passed.
pub async fn first_to_open<T, F: Future<Output = io::Result<T>>>(
    mut order: impl Iterator<Item = usize>,
    share: Duration,
    deadline: Instant,
    open: impl Fn(usize) -> F,
    mut failed: impl FnMut(usize, io::Error),
) -> Option<(usize, io::Result<T>)> {
    let mut attempts = Vec::new();
    while Instant::now() < deadline {
        let mut until = deadline;
        if let Some(at) = order.next() {
            attempts.push((at, Box::pin(open(at))));
            until = deadline.min(Instant::now() + share);
        } else if attempts.is_empty() {
            break;
        }
        match timeout_at(until, first_to_end(&mut attempts)).await {
            Ok((at, Err(e))) if e.kind() != io::ErrorKind::InvalidInput => failed(at, e),
            Ok(ended) => return Some(ended),
            Err(_) => {}
        }
    }
    None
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
