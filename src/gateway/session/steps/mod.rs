//! Resumable connections, whose clients go on at another node after a failure. `docs/resumable.md` specifies the protocol.
//!
//! ```text
//!  STEP bytes ─▶ `unconsumed` ─▶ `cut` ─▶ `run` ─┬─ replies ───────────────────────────────▶ DONE, with the new `state`
//!                                                ├─ no effect, now or later ───────────────▶ DONE without replies: again, next number
//!                                                └─ unknown outcome, or no quorum from here ▶ an error: again elsewhere, same number
//! ```
//!
//! Each write runs once, because:
//!
//! - All writes of a step are one request under the step's number, so only one copy of the step commits.
//! - The cut depends only on what the client keeps, so all copies have the same commands, and the recorded replies fit each of them.
//! - Only the first step of a connection can have earlier copies, or one of which the client says so (`visits.rs`). It never ends without a
//!   record or a logged refusal of its number.
//! - A step begins when the client has all earlier replies. So what isn't recorded, such as a read, is never repeated after a later write.
//!
//! `QUIT` ends the session, so that the cluster drops its replies. It can drop the rest, too, if no copy of a step can arrive any more. The
//! first step of a session never writes, so a connection that has carried that step and all later ones has carried all writes.

mod abandon;
mod cut;
mod greeting;
mod locks;
mod numbering;
mod outlook;
mod queueing;
mod receipts;
mod run;
mod scripts;
mod state;
mod unconsumed;
mod visits;
mod watched;

use core::fmt::NumBuffer;
use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use self::numbering::Preferred;
use self::queueing::Queueing;
use self::scripts::Missed;
pub(super) use self::state::Setters;
use self::state::State;
use self::unconsumed::Unconsumed;
use self::visits::Visits;
use super::input::Input;
use super::numbered::clients_number;
use super::requests::Session;
use super::waiting::Waiter;
use crate::connections::hang_up::{HangUp, STALLED};
use quorate_base::{Reply, RequestId};
use quorate_cluster::ClientsNumber;
use quorate_cluster::{OpenSession, map};
use quorate_host::{Stream, requeue};

/// The most that a client sends in one `STEP` or `PART`.
pub(super) const PIECE_BYTES: usize = 512 << 10;

/// The number of a session's first step.
const FIRST_NUMBER: u64 = 1;

const MALFORMED: &str = "ERR Protocol error: after HELLO RESUMABLE, send RESUME session number state, and then only PART, STEP, BEHIND, ABANDON, AT or ROUTES";

/// How a step ends.
enum StepOutcome {
    /// The number of requests that are answered. With none, the next step tries again.
    Done(usize),
    /// The library sees the end of its connection.
    End,
    /// The client has to repeat the step at another node.
    Elsewhere(String),
    /// The step's replies can't be found at any node.
    Fail(String),
}

struct Steps {
    stream: Stream,
    input: Input,
    hang_up: HangUp,
    /// That of the open or next step, as the client knows it.
    id: RequestId,
    /// The same as the cluster records it, once the step is known to need a number.
    recorded_id: RequestId,
    /// The session of the last step with a number.
    session: Option<OpenSession>,
    /// Whether no other connection has carried a write of the session.
    has_all_writes: bool,
    /// Whether an earlier connection may have sent this step, too.
    may_be_copy: bool,
    /// Whether the client had left before this node read its step.
    is_unwanted: bool,
    unconsumed: Unconsumed,
    state: State,
    /// What the client knows: the state, and the epoch of the map with its addresses.
    told: State,
    told_epoch: Option<u64>,
    /// The first request, while it blocks.
    waiter: Option<Waiter>,
    missed: Missed,
    visits: Visits,
    preferred: Preferred,
    queueing: Queueing,
}

impl Steps {
    fn new(stream: Stream, input: Input, hang_up: HangUp) -> Steps {
        Steps {
            stream,
            input,
            hang_up,
            id: RequestId { session: 0, seq: 0 },
            recorded_id: RequestId { session: 0, seq: 0 },
            session: None,
            has_all_writes: false,
            may_be_copy: true,
            is_unwanted: false,
            unconsumed: Unconsumed::default(),
            state: State::default(),
            told: State::default(),
            told_epoch: None,
            waiter: None,
            missed: Missed::default(),
            visits: Visits::default(),
            preferred: Preferred::default(),
            queueing: Queueing::default(),
        }
    }
}

/// The line before `data` bytes, in a frame that has nothing else.
pub(super) fn header(kind: &str, data: usize) -> String {
    let mut line = String::new();
    add_line(&mut line, kind, [0, 0, 0, data]);
    line
}

/// Adds the first line of a frame.
fn add_line(lines: &mut String, kind: &str, numbers: [usize; 4]) {
    lines.reserve(48);
    lines.push('+');
    lines.push_str(kind);
    for number in numbers {
        lines.push(' ');
        lines.push_str(number.format_into(&mut NumBuffer::new()));
    }
    lines.push_str("\r\n");
}

impl Session {
    /// Serves the rest of a connection after `HELLO RESUMABLE`. The session is boxed, since each step takes it and gives it back.
    async fn serve_steps(
        mut self: Box<Self>,
        stream: Stream,
        input: Input,
        hang_up: HangUp,
    ) -> io::Result<()> {
        self.is_framed = true;
        let mut steps = Steps::new(stream, input, hang_up);
        let (mut messages, mut has_resumed) = (VecDeque::new(), false);
        while let Some(message) = self.next_message(&mut steps, &mut messages).await? {
            if message.first().is_some_and(|name| name == "STEP") && self.closes_only_to_give_up() {
                steps
                    .hang_up
                    .abandon_if_ended(&mut steps.stream, &mut steps.input.buffer);
                steps.is_unwanted = steps.hang_up.caller.has_hung_up();
            }
            let taken = match (&message[..], std::mem::replace(&mut has_resumed, true)) {
                ([name, session, number, state], false) if name == "RESUME" => {
                    self.take_over(&mut steps, [session, number, number], state).await
                }
                ([name, id], false) if name == "REPLACES" => {
                    let line = greeting::replaces(&self.node, id);
                    self.replies.out.prepend(line.as_bytes());
                    return self.replies.out.end(&mut steps.stream).await;
                }
                ([name, bytes], true) if name == "STEP" || name == "PART" || name == "ABANDON" => {
                    self.may_be_client_of_0_4 &= !(bytes.is_empty() && name == "PART");
                    self.take_bytes(&mut steps, bytes)
                }
                ([name, _], true) if name == "BEHIND" => {
                    self.go_on_refusing(&mut steps);
                    Ok(())
                }
                ([name, number, repeated, state], true) if name == "AT" => {
                    self.catch_up(&mut steps, [number, repeated, state])
                }
                ([name, digest], true) if name == "ROUTES" => {
                    steps.visits.known_routes = Some(digest.clone());
                    Ok(())
                }
                _ => Err(StepOutcome::Fail(MALFORMED.into())),
            };
            let ending;
            (self, ending) = match taken {
                Ok(()) if message[0] == "STEP" => self.step(&mut steps).await?,
                Ok(()) if message[0] == "ABANDON" => Box::pin(self.abandon(&mut steps)).await?,
                Ok(()) => continue,
                Err(ending) => (self, ending),
            };
            self.log_receipts(&mut steps, &ending).await;
            if !self.end_step(&mut steps, ending) {
                self.end_session_after_quit(&mut steps);
                return self.replies.out.end(&mut steps.stream).await;
            }
            let _pass = self.end_admission(&mut steps);
            requeue().await;
            self.send_frames(&mut steps.stream).await?;
        }
        steps.queueing.give_up();
        self.replies.out.forget();
        self.replies.out.end(&mut steps.stream).await
    }

    /// Whether a step is unwanted if the end of the stream has come with it. A proxy never sends a write and closes. A package may, but not
    /// while this node stands still. That is judged on arrival, since a step may wait for its number until the stall is forgotten.
    fn closes_only_to_give_up(&self) -> bool {
        self.client.proxy().is_some()
            || self
                .node
                .recent_stall(Instant::now())
                .is_some_and(|stall| stall >= STALLED)
    }

    /// Sends messages and invalidations until the client's next message is there. It is empty if it is malformed.
    async fn next_message(
        &mut self,
        steps: &mut Steps,
        messages: &mut VecDeque<Vec<Bytes>>,
    ) -> io::Result<Option<Vec<Bytes>>> {
        while !self.client.has_to_end() {
            if messages.is_empty() && steps.input.take_for(&self.client, messages).is_some() {
                return Ok(Some(Vec::new()));
            }
            steps.input.intake.release();
            if let Some(message) = messages.pop_front() {
                return Ok(Some(message));
            }
            let is_open = if steps.queueing.is_queued() {
                Box::pin(self.read_in_queue(steps)).await
            } else {
                let read = self.read(&mut steps.stream, &mut steps.input);
                match steps.waiter.as_mut().filter(|waiter| waiter.queued.is_some()) {
                    // A client that opens no step can't take its turn, and would hold up those behind it.
                    Some(waiter) => timeout(run::HEARTBEAT, read).await.unwrap_or_else(|_| {
                        waiter.queued = None;
                        Ok(true)
                    }),
                    None => read.await,
                }
            };
            if !is_open? {
                break;
            }
            self.write(&mut steps.stream).await?;
            requeue().await;
        }
        Ok(None)
    }

    /// `RESUME`. The state gives no rights: its commands are checked like any others.
    async fn take_over(
        &mut self,
        steps: &mut Steps,
        number: [&Bytes; 3],
        state: &Bytes,
    ) -> Result<(), StepOutcome> {
        let number = clients_number(&self.node, "RESUME", &number.map(Bytes::clone));
        let (Ok(ClientsNumber { id, .. }), Some(state)) = (number, State::decode(state)) else {
            return Err(StepOutcome::Fail(
                "RESUME needs a random session in hex, a number, and the state of the last DONE".into(),
            ));
        };
        for request in state.setters.iter() {
            if let Reply::Error(why) = self.reply_to(request, Instant::now()).await {
                return Err(match self.order.error {
                    Some(_) => StepOutcome::Elsewhere(why),
                    None => StepOutcome::Fail(format!("the connection can't be restored: {why}")),
                });
            }
        }
        steps.missed = Missed::after_failover(&state);
        (steps.id, steps.told, steps.state) = (id, state.clone(), state);
        steps.has_all_writes = id.seq == FIRST_NUMBER;
        self.roll_back(&steps.state);
        Ok(())
    }

    fn take_bytes(&mut self, steps: &mut Steps, bytes: &[u8]) -> Result<(), StepOutcome> {
        self.take_receipt(steps);
        steps.unconsumed.add(bytes, &self.shared.large);
        // A stranger's login may be followed by one piece of other requests.
        if self.overreaches(steps.unconsumed.bytes() - bytes.len()) {
            return Err(StepOutcome::Fail(
                "NOAUTH log in before you send large requests".into(),
            ));
        }
        Ok(())
    }

    /// Turns the output of a step into frames. Returns whether the connection goes on.
    fn end_step(&mut self, steps: &mut Steps, ending: StepOutcome) -> bool {
        let last = match ending {
            StepOutcome::Done(answered) if !self.replies.is_closing() => {
                self.frame_replies(steps, answered);
                return true;
            }
            StepOutcome::Done(_) | StepOutcome::End => {
                self.confirm_when_sent();
                header("END", self.replies.out.unwritten())
            }
            StepOutcome::Elsewhere(why) => {
                self.replies.out.forget();
                format!("-{}\r\n", why.replace(['\r', '\n'], " "))
            }
            StepOutcome::Fail(why) => {
                self.replies.out.forget();
                header("FAIL", why.len()) + &why
            }
        };
        self.replies.out.prepend(last.as_bytes());
        false
    }

    /// The client has the replies to all steps before that of its `QUIT`, and sends no later one.
    fn end_session_after_quit(&self, steps: &mut Steps) {
        if !self.setters.as_ref().is_some_and(|setters| setters.has_quit) {
            return;
        }
        let sessions = self.node.sessions();
        let of_earlier_connections = || {
            let session = self.state.login.session_owner().session(steps.id.session);
            (!steps.has_all_writes).then(|| sessions.open(session))
        };
        if let Some(session) = steps.session.take().or_else(of_earlier_connections) {
            sessions.end(session, steps.id.seq, steps.has_all_writes);
        }
    }

    fn frame_replies(&mut self, steps: &mut Steps, answered: usize) {
        let mut consumed = 0;
        if answered > 0 {
            self.note_answered(&mut steps.state, answered);
            // The client keeps an open transaction, so that the next node can queue it again.
            if !self.transaction.is_open() {
                consumed = steps.unconsumed.consume(std::mem::take(&mut steps.state.queued));
            }
        }
        let has_more = steps.unconsumed.has_more_than(steps.state.queued);
        let next = self.next_number(steps);
        let takes = has_more
            .then(|| steps.announce_next(next))
            .flatten()
            .unwrap_or_default();
        let hold = if self.order.has_failed() {
            steps.offer_to_hold()
        } else {
            Vec::new()
        };
        if !has_more && steps.unconsumed.bytes() == 0 {
            self.order.forget_failures();
        }
        steps.state.has_failed = self.order.has_failed();
        self.end_round(steps.hang_up.take_read(), None);
        let lent = self.ask_for_receipt(steps);
        let mut state = Vec::new();
        if !steps.state.is_same_as(&steps.told) {
            (state, steps.told) = (steps.state.encode(), steps.state.clone());
        }
        let (more, data) = (u8::from(has_more), self.replies.out.unwritten());
        let mut lines = self.new_addresses(steps);
        self.tell_ways(steps, &mut lines);
        steps.queueing.tell(&mut lines);
        lines.extend([lent, takes].into_iter().filter(|frame| !frame.is_empty()));
        if let skipped @ 1.. = next.wrapping_sub(steps.id.seq.wrapping_add(1)) {
            add_line(&mut lines, "SKIP", [skipped as usize, 0, 0, 0]);
        }
        add_line(&mut lines, "DONE", [consumed, more.into(), state.len(), data]);
        if hold.is_empty() && state.is_empty() {
            self.replies.out.prepend(lines.as_bytes());
        } else {
            self.replies
                .out
                .prepend(&[&hold, lines.as_bytes(), &state].concat());
        }
        (steps.id.seq, steps.may_be_copy) = (next, false);
    }

    /// A `NODES` frame, if the client has logged in and doesn't know this map.
    fn new_addresses(&self, steps: &mut Steps) -> String {
        let known = self.node.known_map();
        if self.state.login.is_stranger || steps.told_epoch.replace(known.epoch) == Some(known.epoch) {
            return String::new();
        }
        let list = map::client_addresses(&known).join(" ");
        header("NODES", list.len()) + &list
    }
}
