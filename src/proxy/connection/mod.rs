//! Serves one connection of an application: moves its requests into steps, and goes from node to node. `ending.rs` says when that is over.
//!
//! One task polls the socket, the current lane and one timer. It always looks at the application first: once that has given up, no frame may be applied,
//! because the node can put a popped element back only as long as the step's number is the session's last.

mod ending;
mod visits;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep, sleep_until};

use self::ending::{End, Phase};
pub(crate) use self::visits::Visitors;
use self::visits::{GUEST_SILENCE, Visits};
use crate::Shared;
use crate::application::Application;
use crate::metrics::Share;
use crate::node_lane::{NodeLane, PAUSE, Queued, SILENCE};
use crate::nodes::Start;
use crate::requests::{ANY_KEY, written_keys};
use crate::session::{Frame, Knows, PIECE_BYTES, Session};
use crate::unsettled::{Ticket, earlier_ones};
use crate::uploads::Upload;
use quorate_host::lanes::Purpose;
use quorate_host::{BoxFuture, Duplex};

/// If the application sends nothing for so long after a pop, an empty step confirms that it has the elements.
const RECEIPT: Duration = Duration::from_millis(2);

/// A silent node is left only after this further time. If the proxy itself was stopped, its timers fire before its links are read.
const SECOND_LOOK: Duration = Duration::from_millis(50);
/// A step with more bytes is taken to write any key, since each of its pieces would be parsed again.
const PARSED_BYTES: usize = 2 << 20;

enum Way {
    Dialling(BoxFuture<'static, Result<Box<NodeLane>, String>>),
    Linked(Box<NodeLane>),
}

impl Way {
    fn into_lane(self) -> Option<Box<NodeLane>> {
        match self {
            Way::Dialling(_) => None,
            Way::Linked(lane) => Some(lane),
        }
    }
}

/// Requests that wait for the writes of closed connections.
struct Held {
    bytes: usize,
    since: Instant,
    earlier_ones: BoxFuture<'static, ()>,
}

/// The failures since the last `DONE`.
struct Failing {
    since: Instant,
    last: String,
}

struct Connection {
    shared: Arc<Shared>,
    /// Where the application has reached the proxy.
    proxy: Arc<str>,
    application: Application,
    session: Session,
    way: Way,
    visits: Visits,
    /// The address of its last home.
    node: Option<String>,
    upload: Upload,
    held: Option<Held>,
    failing: Option<Failing>,
    phase: Phase,
    ticket: Option<Ticket>,
    /// When a byte has last moved on the lane.
    moved_at: Instant,
    /// When the lane was last found silent.
    doubted_at: Instant,
    /// Since when the oldest request has been waiting without any progress.
    waits_since: Instant,
    /// Whether the last requests have had no replies, as after `CLIENT REPLY OFF`.
    is_muted: bool,
    timer: Pin<Box<Sleep>>,
    memory: Share,
}

fn dial(shared: &Arc<Shared>, proxy: &Arc<str>, start: Start, pauses: bool) -> Way {
    let (shared, proxy) = (Arc::clone(shared), Arc::clone(proxy));
    Way::Dialling(Box::pin(async move {
        if pauses {
            sleep(PAUSE).await;
        }
        shared.nodes.connect(&start, &proxy, Purpose::Client).await
    }))
}

pub(crate) async fn serve(shared: Arc<Shared>, socket: Box<dyn Duplex>, proxy: Arc<str>) {
    let now = Instant::now();
    let mut connection = Connection {
        application: Application::new(socket),
        session: Session::new(),
        way: dial(&shared, &proxy, Start::Spread(None), false),
        visits: Visits::new(now),
        node: None,
        upload: Upload::default(),
        held: None,
        failing: None,
        phase: Phase::Serving,
        ticket: None,
        moved_at: now,
        doubted_at: now,
        waits_since: now,
        is_muted: false,
        timer: Box::pin(sleep_until(now + SILENCE)),
        memory: Share::of(&shared.metrics.buffer_bytes),
        shared: Arc::clone(&shared),
        proxy,
    };
    let end = tokio::select! {
        biased;
        end = poll_fn(|cx| connection.poll(cx)) => end,
        () = shared.stopping.cancelled() => {
            connection.stop();
            poll_fn(|cx| connection.poll(cx)).await
        }
    };
    Box::pin(connection.end(end)).await;
}

impl Connection {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        loop {
            match self.advance(cx, Instant::now()) {
                Ok(true) => {}
                Ok(false) => return Poll::Pending,
                Err(end) => return Poll::Ready(end),
            }
        }
    }

    /// Returns whether anything has happened.
    fn advance(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, End> {
        if !self.has_requests() {
            self.waits_since = now;
        }
        let (sent, backlog) = (self.session.sent.len(), &self.shared.backlog);
        self.upload.look(sent, &self.application.queued, backlog, now);
        if self.takes_requests(now) && !self.upload.is_held(backlog, now) && self.application.receive(cx, now)
        {
            // A step costs a round to the disks, so it gets all that is there.
            self.check_memory()?;
            return if self.application.has_ended {
                self.note_close(now)
            } else {
                Ok(())
            }
            .map(|()| true);
        }
        let mut has_moved = self.take_from_node(cx, now)?;
        has_moved |= self.application.send(cx, now);
        self.check_phase(now)?;
        has_moved |= self.give_to_node(cx, now);
        self.check_memory()?;
        Ok(has_moved || self.check_timer(cx, now)?)
    }

    /// Whether a request is waiting for its reply.
    fn has_requests(&self) -> bool {
        let Session {
            is_open,
            has_more,
            sent,
            ..
        } = &self.session;
        *is_open && !sent.is_empty() || *has_more || !self.application.queued.is_empty()
    }

    fn waits_for_admission(&self) -> bool {
        matches!(&self.way, Way::Linked(lane) if lane.queued == Queued::Waits)
    }

    fn take_from_node(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, End> {
        let lane = match &mut self.way {
            Way::Dialling(dialling) => {
                let Poll::Ready(dialled) = dialling.as_mut().poll(cx) else {
                    return Ok(false);
                };
                return self.resume(dialled, now).map(|()| true);
            }
            Way::Linked(lane) => lane,
        };
        if self.application.is_behind() {
            self.moved_at = now;
            return Ok(false);
        }
        let failure = match lane.receive(cx) {
            Ok(false) => return Ok(false),
            Ok(true) => self.take_frames(now)?,
            Err(error) => Err(error.to_string()),
        };
        self.moved_at = now;
        failure.or_else(|why| self.fail(&why, now)).map(|()| true)
    }

    fn resume(&mut self, dialled: Result<Box<NodeLane>, String>, now: Instant) -> Result<(), End> {
        if self.shared.nodes.has_left(self.session.cluster.as_ref()) {
            return Err(End::GivenUp(
                "another cluster has replaced this connection's".into(),
            ));
        }
        let mut lane = match dialled {
            Ok(lane) => lane,
            Err(why) => return self.fail(&why, now),
        };
        self.session.cluster = Some(lane.cluster.clone());
        self.session.resume("STEP", &mut lane);
        (self.node, self.moved_at) = (Some(lane.seat.address().into()), now);
        self.way = Way::Linked(lane);
        Ok(())
    }

    /// The inner error is why the lane has to be left.
    fn take_frames(&mut self, now: Instant) -> Result<Result<(), String>, End> {
        let Way::Linked(lane) = &mut self.way else {
            return Ok(Ok(()));
        };
        loop {
            let frame = match Frame::first(&lane.input) {
                Ok(Some(frame)) => frame,
                other => return Ok(other.map(drop)),
            };
            match frame.kind {
                b"DONE" => {
                    let outlook = std::mem::take(&mut lane.outlook);
                    if let Err(why) = self.session.end_step(&frame, &outlook) {
                        return Ok(Err(why));
                    }
                    (self.failing, self.visits.write) = (None, None);
                    if frame.makes_progress() {
                        (self.waits_since, self.is_muted) = (now, frame.data.is_empty());
                        self.upload.note_progress();
                    }
                    self.application.has_loans = self.session.owes_receipt;
                    let has_more = frame.more || !self.application.queued.is_empty();
                    let failed_state = outlook.failed_state.filter(|_| has_more);
                    // The next step confirms loans, so their replies can't wait for it.
                    let holds = failed_state.is_some() && !self.application.has_loans;
                    if let Some(state) = failed_state {
                        self.session.stay_behind_failure(state, &mut lane.output);
                    }
                    if !holds {
                        let (count, kept) = (frame.bytes, frame.data.len());
                        self.application.reply_from(&mut lane.input, count, kept);
                        continue;
                    }
                    self.application.hold(frame.data);
                }
                b"LENT" => lane.outlook.has_loans = true,
                b"WAIT" => lane.queued = Queued::Waits,
                b"GO" => lane.queued = Queued::IsAdmitted,
                b"SKIP" => lane.outlook.skipped = frame.consumed as u64,
                b"TAKES" => lane.outlook.taken = Some(frame.consumed),
                b"HOLD" => lane.outlook.failed_state = Some(frame.state.to_vec()),
                b"PUSH" => self.application.push(frame.data),
                b"ROAM" => {
                    self.shared.nodes.learn(lane, &frame);
                    // A guest keeps the id for which it was opened, even if its address leads elsewhere, or it would be opened again.
                    (lane.node, lane.may_roam) = (lane.node.or(Some(frame.consumed as u64)), frame.more);
                }
                b"END" => {
                    self.application.reply(frame.data);
                    return Err(End::Ended);
                }
                b"FAIL" if lane.seat.is_guest => {
                    self.visits.stay_at_home();
                    return Ok(Err(String::from_utf8_lossy(frame.data).into()));
                }
                b"FAIL" => return Err(End::Failed(String::from_utf8_lossy(frame.data).into())),
                _ => self.shared.nodes.learn(lane, &frame),
            }
            lane.input.remove(frame.bytes);
        }
    }

    /// Goes on at another node.
    fn fail(&mut self, why: &str, now: Instant) -> Result<(), End> {
        let may_go_on = match self.phase {
            // Its application has left, and may have written newer values by the time a node is found.
            Phase::Draining(_) => Err(End::Closed),
            _ => Ok(()),
        };
        if self.leave_guest(why, now) {
            // A guest may fail although all nodes are well, as after `SELECT`. No node has to be found then.
            return if now < self.waits_since + GUEST_SILENCE {
                Ok(())
            } else {
                may_go_on
            };
        }
        let last = match &self.way {
            Way::Linked(lane) => format!("{}: {why}", lane.seat.address()),
            Way::Dialling(_) => why.into(),
        };
        let earlier = self.failing.as_ref().map(|failing| failing.since);
        let start = match (self.node.clone(), earlier) {
            (Some(node), Some(_)) => Start::After(node),
            (node, _) => Start::Spread(node),
        };
        self.shared
            .metrics
            .failovers
            .add(usize::from(earlier.is_none() && self.node.is_some()));
        self.failing = Some(Failing {
            since: earlier.unwrap_or(now),
            last,
        });
        self.way = dial(&self.shared, &self.proxy, start, earlier.is_some());
        may_go_on
    }

    fn give_to_node(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let waits = self.waits_for_admission();
        if !self.session.is_open {
            let backlog = &self.shared.backlog;
            let was_held = self.upload.is_held(backlog, now);
            self.upload.note_answer(waits, backlog, now);
            if was_held && !self.upload.is_held(backlog, now) {
                // The application may have gone, which shows only behind the rest.
                return true;
            }
        }
        let may_open = !self.session.is_open && !self.application.is_behind() && !waits;
        let bytes = match (may_open, self.session.has_more) {
            (true, true) => Some(0),
            (true, false) => self.next_piece(cx, now),
            (false, _) => None,
        };
        if let Some(bytes) = bytes {
            self.open_step(cx, bytes, now);
        }
        let Way::Linked(lane) = &mut self.way else {
            return false;
        };
        let has_moved = lane.send(cx) || bytes.is_some();
        if has_moved {
            self.moved_at = now;
        }
        has_moved
    }

    /// Gives so many of the queued bytes to the best node, unless a failure has to be dealt with first.
    fn open_step(&mut self, cx: &mut Context<'_>, bytes: usize, now: Instant) {
        if self.choose_lane(cx, bytes, now)
            && let Way::Linked(lane) = &mut self.way
        {
            if lane.node.is_some() && lane.knows != Knows::Nothing {
                self.shared.nodes.ask_for_routes(lane, now);
            }
            self.session.open_step(&self.application.queued[..bytes], lane);
            self.application.take(bytes, now);
            if bytes > 0 {
                self.upload.note_piece();
            }
            (lane.used_at, lane.queued) = (now, Queued::No);
        }
    }

    /// How many of the queued bytes the next step may take now.
    fn next_piece(&mut self, cx: &mut Context<'_>, now: Instant) -> Option<usize> {
        if matches!(self.way, Way::Dialling(_)) || self.application.queued.is_empty() {
            return None;
        }
        if self.held.is_none() {
            let bytes = self
                .application
                .queued
                .len()
                .min(self.upload.opening().unwrap_or(PIECE_BYTES));
            if self.shared.unsettled.count() == 0 {
                return Some(bytes);
            }
            let keys = if self.session.sent.len() > PARSED_BYTES {
                [ANY_KEY].into()
            } else {
                written_keys(&[&self.session.sent, &self.application.queued[..bytes]])
            };
            let earlier_ones = Box::pin(earlier_ones(Arc::clone(&self.shared), self.ticket.as_ref(), keys));
            self.held = Some(Held {
                bytes,
                since: now,
                earlier_ones,
            });
        }
        let is_free = |held: &mut Held| held.earlier_ones.as_mut().poll(cx).is_ready();
        self.held.take_if(is_free).map(|held| held.bytes)
    }

    /// When the lane has been quiet for too long.
    fn silent_at(&mut self, now: Instant) -> Instant {
        let Way::Linked(lane) = &self.way else {
            return now + SILENCE;
        };
        if !self.session.is_open {
            let is_due = self.session.owes_receipt && !self.application.is_behind();
            return self.moved_at + if is_due { RECEIPT } else { SILENCE };
        }
        let limit = if lane.seat.is_guest {
            GUEST_SILENCE
        } else {
            SILENCE
        };
        if self.moved_at + limit <= now {
            self.moved_at = self.moved_at.max(lane.loaded_at().unwrap_or(self.moved_at));
        }
        let silent_at = self.moved_at + limit;
        if silent_at > now {
            return silent_at;
        }
        if self.doubted_at < silent_at {
            self.doubted_at = now;
        }
        self.doubted_at + SECOND_LOOK
    }

    /// Acts on the time limits that have passed, and sets the timer for the next one. Returns whether anything has happened.
    fn check_timer(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, End> {
        let silent_at = self.silent_at(now);
        if let Way::Linked(lane) = &mut self.way
            && silent_at <= now
        {
            if self.session.is_open {
                lane.seat.place.avoid(&"it is silent");
                self.fail("the node is silent", now)?;
            } else {
                // Otherwise a subscriber would never notice that its node hangs.
                self.open_step(cx, 0, now);
            }
            self.moved_at = now;
            return Ok(true);
        }
        let others = [
            Some(silent_at),
            self.application.reads_ahead_at(),
            self.upload.held_until(&self.shared.backlog),
            self.check_deadlines(now)?,
        ];
        let next = others
            .into_iter()
            .flatten()
            .filter(|at| *at > now)
            .min()
            .unwrap_or(now + SILENCE);
        // Setting the timer for each request would cost more than to be woken early now and then.
        if self.timer.is_elapsed() || next < self.timer.deadline() {
            self.timer.as_mut().reset(next);
            self.close_unused_guests(now);
        }
        Ok(self.timer.as_mut().poll(cx).is_ready())
    }
}
