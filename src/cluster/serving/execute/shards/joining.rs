//! Joins the small plain writes that one poll of the sockets has brought for a shard into one request, a *joint*. It has one number and one
//! record of its replies, so the log and all replicas treat it like a pipeline.
//!
//! ```text
//!  writes of several clients ─▶ joint ─▶ `Writer` ─┬─ replies ─────────────────▶ each takes its own, by position
//!                                                  ├─ unknown, or no leader ───▶ the same error for all
//!                                                  └─ refused ─────────────────▶ each is sent again by itself
//! ```
//!
//! A joint never waits for a key ([`Yield::Joined`]), and is withdrawn as soon as one of its clients gives up. Either way none of its
//! commands has run, and the shard refuses later copies. So each write can go on under a number of its own, and still runs only once.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::ShardOutcome;
use super::bundling::Bundles;
use super::options::WriteOptions;
use super::writer::Writer;
use crate::rpc::sent::{Sent, SentLog};
use crate::serving::execute::context::Context;
use quorate_base::bounds::{BUNDLE_REQUESTS_MAX, UNJOINED_REQUESTS_MAX};
use quorate_base::{Error, Mutant, Reply, Result, mutant};
use quorate_host::Stripes;
use quorate_machine::{Command, Mode, RequestOption, Terms, Yield};

/// A joint of this size takes no further write. With one more, it still fits into a bundle.
const BYTES_MAX: usize = 56 << 10;
/// A refusal costs the writes of a joint a round. After it, those for the shard aren't joined for this long, so that few pay for it.
const REST: Duration = Duration::from_secs(1);

pub(crate) struct Joints {
    bundles: Arc<Bundles>,
    writer: Arc<Writer>,
    /// By the shard's number.
    lanes: Stripes<BTreeMap<u16, Lane>>,
}

#[derive(Default)]
struct Lane {
    /// There is one task for each of these. Only the last one takes writes.
    open: VecDeque<Joint>,
    /// The number of commands in the last one that has left.
    usual: usize,
    rests_until: Option<Instant>,
}

struct Joint {
    commands: Vec<Command>,
    bytes: usize,
    /// Has the callers of all its writes.
    context: Context,
    /// These are of its first write.
    began: Instant,
    deadline: Instant,
    ending: Arc<Mutex<Ending>>,
}

#[derive(Default)]
struct Ending {
    wakers: Vec<Waker>,
    /// Set at the end. Without replies, the joint has had no effect.
    result: Option<Result<Vec<Reply>>>,
    /// What was sent for the joint.
    sent: Arc<[Sent]>,
}

/// One client's write in a joint.
pub(super) struct Share {
    ending: Arc<Mutex<Ending>>,
    commands: Range<usize>,
}

impl Joints {
    pub(crate) fn new(bundles: Arc<Bundles>, writer: Arc<Writer>) -> Joints {
        Joints {
            bundles,
            writer,
            lanes: Stripes::default(),
        }
    }

    /// Adds independent commands to a joint. `None`: they have to be a request of their own, as the first ones of each poll are.
    pub(super) fn add(
        self: &Arc<Self>,
        shard: u16,
        commands: &[Command],
        asked: &WriteOptions<'_>,
    ) -> Option<Share> {
        let callers = &asked.context.callers;
        let is_small = asked.more.is_zero();
        if !is_small
            || asked.needs_number_first()
            || callers.are_abandoned()
            || !commands.iter().all(Command::may_be_joined)
        {
            return None;
        }
        let mut lanes = self.lanes.of(shard.into());
        let lane = lanes.entry(shard).or_default();
        let has_room =
            |last: &Joint| last.bytes < BYTES_MAX && !BUNDLE_REQUESTS_MAX.is_reached(last.commands.len());
        let is_first = !lane.open.back().is_some_and(has_room);
        if is_first {
            if lane.open.is_empty() && !self.may_open(shard, lane, asked.began) {
                return None;
            }
            lane.open.push_back(Joint {
                commands: Vec::with_capacity(lane.usual),
                bytes: 0,
                context: Context::default(),
                began: asked.began,
                deadline: asked.deadline,
                ending: Arc::default(),
            });
        }
        let joint = lane.open.back_mut()?;
        let share = Share {
            ending: Arc::clone(&joint.ending),
            commands: joint.commands.len()..joint.commands.len() + commands.len(),
        };
        joint.commands.extend_from_slice(commands);
        joint.bytes += commands.iter().map(Command::weight).sum::<usize>();
        joint.context.callers.0.extend(callers.0.iter().cloned());
        drop(lanes);
        if is_first {
            quorate_host::spawn(Arc::clone(self).send_next(shard));
        }
        Some(share)
    }

    fn may_open(&self, shard: u16, lane: &Lane, now: Instant) -> bool {
        UNJOINED_REQUESTS_MAX.is_reached(self.bundles.waiting(shard))
            && lane.rests_until.is_none_or(|until| until <= now)
    }

    async fn send_next(self: Arc<Self>, shard: u16) {
        self.bundles.let_others_join().await;
        let Some(joint) = self.take(shard) else { return };
        let asked = WriteOptions {
            context: &joint.context,
            authors: None,
            id: None,
            mode: Mode::Each,
            more: Duration::ZERO,
            began: joint.began,
            deadline: joint.deadline,
        };
        let terms = Terms::from(RequestOption::Yield(Yield::Joined));
        let was_cut_short =
            || joint.context.callers.are_abandoned() && !mutant::is(Mutant::JointAbandonedByOne);
        let result = match self
            .writer
            .write_one(shard, &joint.commands, &terms, &asked)
            .await
        {
            Ok(ShardOutcome::Replies(replies)) => Ok(replies),
            Err(error) if !error.is_definite() && !mutant::is(Mutant::UnknownJointSplit) => Err(error),
            Err(error @ Error::Unavailable(_)) if !was_cut_short() => Err(error),
            // The cause may be a single write, such as one that needs memory, whose key has moved, or whose client has gone.
            Ok(_) | Err(_) => {
                self.lanes.of(shard.into()).entry(shard).or_default().rests_until =
                    Some(Instant::now() + REST);
                Ok(Vec::new())
            }
        };
        joint.end(result);
    }

    fn take(&self, shard: u16) -> Option<Joint> {
        let mut lanes = self.lanes.of(shard.into());
        let lane = lanes.get_mut(&shard)?;
        let joint = lane.open.pop_front()?;
        lane.usual = joint.commands.len();
        Some(joint)
    }
}

impl Joint {
    fn end(self, result: Result<Vec<Reply>>) {
        let mut ending = self.ending.lock();
        (ending.result, ending.sent) = (Some(result), self.context.sent.shared());
        let wakers = std::mem::take(&mut ending.wakers);
        // Unlocked first, since a woken task may run at once in another thread.
        drop(ending);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Share {
    /// Waits for the replies to its commands. `None`: they have not been executed, and have to be sent by themselves.
    pub(super) fn replies(self, sent: &SentLog) -> impl Future<Output = Option<Result<Vec<Reply>>>> {
        let mut place: Option<usize> = None;
        poll_fn(move |context| {
            let ending = &mut *self.ending.lock();
            let Some(result) = &mut ending.result else {
                if let Some(at) = place {
                    ending.wakers[at].clone_from(context.waker());
                } else {
                    place = Some(ending.wakers.len());
                    ending.wakers.push(context.waker().clone());
                }
                return Poll::Pending;
            };
            sent.add(&ending.sent);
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
