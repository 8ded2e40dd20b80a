//! Collects the requests for one shard that one poll of the sockets has brought into a *bundle*. They share the cost of assigning numbers
//! (idempotency keys), of finding the leader, of a timer and of a message (`rpc/bundles.rs`).
//!
//! The first request for a shard opens a bundle, and spawns the task that sends it. The runtime runs that task behind the sessions that are
//! ready now, so their requests join. Nothing else is waited for: a lone request leaves in the same pass of the event loop.
//!
//! The first requests of a bundle each keep their own number and outcome. Further small plain writes become one (`joined_write.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::joined_write::{JoinedWrite, Share};
use super::options::WriteOptions;
use crate::data_plane::executor::time::ClusterTime;
use crate::rpc::caller::Callers;
use crate::rpc::messages::Bundled;
use crate::rpc::numbering::Numbering;
use crate::rpc::router::Router;
use crate::rpc::seats::{Departure, Seat, Seats};
use quorate_base::bounds::{BUNDLE_REQUESTS_MAX, UNJOINED_REQUESTS_MAX};
use quorate_base::{GroupId, Mutant, mutant};
use quorate_host::Stripes;
use quorate_machine::Command;

/// Larger requests travel alone, since their encoding may belong in another thread.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 10;
/// A bundle of this size takes no further request. So its message is one frame.
const BYTES_MAX: usize = 256 << 10;
/// A refusal costs the clients of a joined write a round. After it, writes for the shard aren't joined for this long, so that few pay for it.
const JOIN_PAUSE: Duration = Duration::from_secs(1);

/// Sends a joined write when its bundle leaves. The caller supplies it, since that takes the `Writer`, which builds on bundles.
pub(super) type SendJoined = Box<dyn FnOnce(JoinedWrite) + Send>;

pub(crate) struct Bundles {
    router: Router,
    time: Arc<ClusterTime>,
    numbering: Numbering,
    is_pool: bool,
    /// By the shard's number.
    lanes: Stripes<BTreeMap<u16, Lane>>,
}

#[derive(Default)]
struct Lane {
    /// The bundles that have yet to leave, each with a task that will send it. Only the last one takes requests.
    open: VecDeque<Bundle>,
    /// The sizes of the last bundle and the last joined write that have left, as hints for allocations.
    usual: usize,
    usual_joined: usize,
    joins_again_at: Option<Instant>,
}

struct Bundle {
    requests: Vec<Bundled>,
    bytes: usize,
    /// How many writes have no number yet.
    unnumbered: usize,
    seats: Arc<Seats>,
    /// Only the last one takes writes.
    joined: Vec<(JoinedWrite, SendJoined)>,
}

impl Bundles {
    pub(crate) fn new(
        router: Router,
        time: Arc<ClusterTime>,
        numbering: Numbering,
        threads: usize,
    ) -> Bundles {
        Bundles {
            router,
            time,
            numbering,
            is_pool: threads > 1,
            lanes: Stripes::default(),
        }
    }

    /// Adds a request of this size to the shard's open bundle. The deadline within a write is relative, and counts from when the bundle
    /// leaves. Returns where to await the answer, and for a write without a number its offset from the first number of the [`Departure`].
    pub(super) fn add(
        self: &Arc<Self>,
        shard: u16,
        request: Bundled,
        bytes: usize,
        (callers, deadline): (&Callers, Instant),
    ) -> (Seat, usize) {
        let mut lanes = self.lanes.of(shard.into());
        let lane = lanes.entry(shard).or_default();
        let has_room =
            |last: &Bundle| last.bytes < BYTES_MAX && !BUNDLE_REQUESTS_MAX.is_reached(last.requests.len());
        let is_first = !lane.open.back().is_some_and(has_room);
        if is_first {
            lane.open.push_back(Bundle {
                requests: Vec::with_capacity(lane.usual),
                bytes: 0,
                unnumbered: 0,
                seats: Seats::for_about(lane.usual),
                joined: Vec::new(),
            });
        }
        let last = lane.open.len() - 1;
        let bundle = &mut lane.open[last];
        let place = (bundle.seats.add(callers, deadline), bundle.unnumbered);
        bundle.unnumbered += usize::from(matches!(&request, Bundled::Write(write) if write.id.is_none()));
        bundle.bytes += bytes;
        bundle.requests.push(request);
        drop(lanes);
        if is_first {
            quorate_host::spawn(Arc::clone(self).send_next(shard));
        }
        place
    }

    /// Adds independent commands to a joined write of the open bundle. `None`: they have to be a request of their own, as the first ones
    /// of each poll are, so that a lone client pays nothing for joining.
    pub(super) fn join(
        &self,
        shard: u16,
        commands: &[Command],
        asked: &WriteOptions<'_>,
        sender: impl FnOnce() -> SendJoined,
    ) -> Option<Share> {
        if !JoinedWrite::accepts(commands, asked) {
            return None;
        }
        let mut lanes = self.lanes.of(shard.into());
        let lane = lanes.get_mut(&shard)?;
        let bundle = lane.open.back_mut()?;
        if !bundle.joined.last().is_some_and(|(last, _)| last.has_room()) {
            let is_paused = lane.joins_again_at.is_some_and(|at| asked.began < at);
            if is_paused || !UNJOINED_REQUESTS_MAX.is_reached(bundle.requests.len()) {
                return None;
            }
            bundle
                .joined
                .push((JoinedWrite::new(lane.usual_joined, asked), sender()));
        }
        Some(bundle.joined.last_mut()?.0.add(commands, asked))
    }

    /// To be called when a shard has refused a joined write.
    pub(super) fn pause_joining(&self, shard: u16) {
        let mut lanes = self.lanes.of(shard.into());
        lanes.entry(shard).or_default().joins_again_at = Some(Instant::now() + JOIN_PAUSE);
    }

    async fn send_next(self: Arc<Self>, shard: u16) {
        if self.is_pool {
            // A multi-threaded runtime runs a new task before the sessions that are ready, which would leave no time for them to join.
            tokio::task::yield_now().await;
        }
        let Some(mut bundle) = self.take(shard) else {
            return;
        };
        for (joined, send) in std::mem::take(&mut bundle.joined) {
            send(joined);
        }
        let group = GroupId::Shard(shard);
        self.complete(group, &mut bundle);
        self.router
            .send_bundle(group, bundle.requests, bundle.seats)
            .await;
    }

    fn take(&self, shard: u16) -> Option<Bundle> {
        let mut lanes = self.lanes.of(shard.into());
        let lane = lanes.get_mut(&shard)?;
        let bundle = lane.open.pop_front()?;
        lane.usual = bundle.requests.len();
        if let Some((joined, _)) = bundle.joined.first() {
            lane.usual_joined = joined.commands.len();
        }
        Some(bundle)
    }

    /// Gives the writes their numbers and deadlines.
    fn complete(&self, group: GroupId, bundle: &mut Bundle) {
        let departure = || Departure {
            numbers: (bundle.unnumbered > 0).then(|| self.numbering.begin_several(group, bundle.unnumbered)),
            time: self.time.now(),
        };
        let (mut steps, mut commands) = (0, 0);
        for request in &mut bundle.requests {
            let Bundled::Write(write) = request else { continue };
            let Departure { numbers, time } = bundle.seats.departure.get_or_init(departure);
            write.deadline += time;
            commands += write.commands().len();
            if let (None, Some(numbers)) = (write.id, numbers) {
                (write.id, write.below) = (Some(numbers.id_after(steps)), numbers.below);
                steps += usize::from(!mutant::is(Mutant::BundleSharesNumber));
            }
            write.id.take_if(|_| mutant::is(Mutant::RequestsUnnumbered));
        }
        if commands > 0 {
            self.router.writers().note_sent(group, commands);
        }
    }
}
