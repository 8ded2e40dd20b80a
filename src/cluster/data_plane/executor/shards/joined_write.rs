//! A *joined write*: the small plain writes of several clients in one bundle (`bundles.rs`), as a single request. It has one number and one
//! record of its replies, so the log and all replicas treat it like a pipeline.
//!
//! ```text
//!  writes of several clients ─▶ joined write ─▶ `Writer` ─┬─ replies ───────────────▶ each takes its own, by position
//!                                                         ├─ unknown, or no leader ─▶ the same error for all
//!                                                         └─ refused ───────────────▶ each is sent again by itself
//! ```
//!
//! It never waits for a key ([`Yield::Joined`](quorate_machine::Yield::Joined)), and is withdrawn as soon as one of its clients gives up.
//! Either way none of its commands has run, and the shard refuses later copies. So each write can go on under a number of its own, and
//! still runs only once.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::options::WriteOptions;
use crate::data_plane::executor::context::Context;
use crate::rpc::sent::{Sent, SentLog};
use quorate_base::bounds::BUNDLE_REQUESTS_MAX;
use quorate_base::{Reply, Result};
use quorate_machine::{Command, Mode};

/// A joined write of this size takes no further commands. With one more client's, it still fits into a bundle.
const BYTES_MAX: usize = 56 << 10;

pub(super) struct JoinedWrite {
    pub commands: Vec<Command>,
    bytes: usize,
    /// Has the callers of all its writes.
    context: Context,
    /// The start and the deadline of its first write.
    began: Instant,
    deadline: Instant,
    completion: Arc<Mutex<Completion>>,
}

#[derive(Default)]
struct Completion {
    wakers: Vec<Waker>,
    /// Set at the end. Without replies, the joined write has had no effect.
    result: Option<Result<Vec<Reply>>>,
    /// The requests that were sent for it, which each client adds to its own [`SentLog`].
    sent: Arc<[Sent]>,
}

/// One client's part of a joined write.
pub(super) struct Share {
    completion: Arc<Mutex<Completion>>,
    commands: Range<usize>,
}

impl JoinedWrite {
    /// Whether these independent commands may be part of one. Not if they need a number or a longer timeout of their own, nor if their
    /// client has given up, which would withdraw the writes of all.
    pub(super) fn accepts(commands: &[Command], asked: &WriteOptions<'_>) -> bool {
        let is_small = asked.more.is_zero();
        is_small
            && !asked.needs_number_first()
            && !asked.context.callers.are_abandoned()
            && commands.iter().all(Command::may_be_joined)
    }

    /// An empty one with capacity for `commands`. It has the deadline of its `first` write.
    pub(super) fn new(commands: usize, first: &WriteOptions<'_>) -> JoinedWrite {
        JoinedWrite {
            commands: Vec::with_capacity(commands),
            bytes: 0,
            context: Context::default(),
            began: first.began,
            deadline: first.deadline,
            completion: Arc::default(),
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX && !BUNDLE_REQUESTS_MAX.is_reached(self.commands.len())
    }

    pub(super) fn add(&mut self, commands: &[Command], asked: &WriteOptions<'_>) -> Share {
        let first = self.commands.len();
        self.commands.extend_from_slice(commands);
        self.bytes += commands.iter().map(Command::weight).sum::<usize>();
        self.context
            .callers
            .0
            .extend(asked.context.callers.0.iter().cloned());
        Share {
            completion: Arc::clone(&self.completion),
            commands: first..self.commands.len(),
        }
    }

    pub(super) fn options(&self) -> WriteOptions<'_> {
        WriteOptions {
            context: &self.context,
            authors: None,
            id: None,
            mode: Mode::Each,
            more: Duration::ZERO,
            began: self.began,
            deadline: self.deadline,
        }
    }

    /// Gives the result to all shares. No replies mean that it has had no effect.
    pub(super) fn complete(self, result: Result<Vec<Reply>>) {
        let mut completion = self.completion.lock();
        (completion.result, completion.sent) = (Some(result), self.context.sent.shared());
        let wakers = std::mem::take(&mut completion.wakers);
        // Unlocked first, since a woken task may run at once in another thread.
        drop(completion);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Share {
    /// Waits for the replies to its commands. `None`: they have not been executed, and have to be sent by themselves.
    pub(super) fn replies(self, sent: &SentLog) -> impl Future<Output = Option<Result<Vec<Reply>>>> {
        let mut place: Option<usize> = None;
        poll_fn(move |context| {
            let completion = &mut *self.completion.lock();
            let Some(result) = &mut completion.result else {
                if let Some(at) = place {
                    completion.wakers[at].clone_from(context.waker());
                } else {
                    place = Some(completion.wakers.len());
                    completion.wakers.push(context.waker().clone());
                }
                return Poll::Pending;
            };
            sent.add(&completion.sent);
            Poll::Ready(match result {
                Ok(all) => {
                    let own = all.iter_mut().take(self.commands.end).skip(self.commands.start);
                    let own: Vec<Reply> = own.map(|reply| std::mem::replace(reply, Reply::Nil)).collect();
                    (!own.is_empty()).then_some(Ok(own))
                }
                Err(error) => Some(Err(error.clone())),
            })
        })
    }
}
