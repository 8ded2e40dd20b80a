//! The main loop of a client connection: reads requests, runs them and writes replies.
//!
//! The connections that one poll of the sockets has woken take each of these steps together, because each of them goes to the end of the
//! runtime's queue in between ([`requeue`]):
//!
//! ```text
//!  all read ─▶ all parse, and join bundles ─▶ … ─▶ all encode their replies ─▶ all write
//! ```
//!
//! So the code of a step stays in the processor's caches. Otherwise the kernel's network code would displace it for each request.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::blocking::Blocking;
use super::input::Input;
use super::multi::Multi;
use super::replica::Link;
use super::requests::Session;
use super::screening;
use super::subscriptions::WRITE_BYTES;
use crate::burst::Rest;
use crate::connections::admission::Pass;
use crate::connections::admission::intake::{STALLED, needs_ticket};
use crate::connections::hang_up::{HangUp, wait_at};
use crate::connections::output::Exchanged;
use crate::connections::signal::Signal;
use quorate_base::Reply;
use quorate_base::limits::{LONG_WORK_ITEMS, PIPELINE_REPLIES_BYTES};
use quorate_cluster::{Context, Message};
use quorate_host::{Stream, elsewhere, requeue};

pub(super) type Requests = VecDeque<Vec<Bytes>>;

/// The client has given up before its requests were admitted.
struct Gone;

/// Why no further requests are run for now.
pub(crate) enum Stop {
    /// The last request is a blocking command.
    Waits(Box<Blocking>),
    /// The next request must wait until `CLIENT PAUSE` is over.
    Paused { may_write: bool },
}

impl Session {
    /// Serves the connection until either side closes it. Returns it if it has become a proxy's link instead.
    ///
    /// # Errors
    /// Errors of the socket.
    pub(crate) async fn serve(mut self, mut stream: Stream) -> io::Result<Option<Stream>> {
        let (mut input, mut requests) = (Input::new(), VecDeque::new());
        let mut hang_up = self.shared.hang_up(&self.node);
        self.context = Context::of(hang_up.caller.clone());
        loop {
            let mut failed = input.take_for(&self.client, &mut requests);
            if failed.is_none() && self.expects_more(&mut input, &requests) {
                failed = Box::pin(self.read_ahead(&mut stream, &mut input, &mut requests)).await;
            }
            failed = self.screen(&mut requests).or(failed);
            // Run nothing for a killed client, or while the node stops. `read` notices that only when the socket is idle.
            if self.client.has_to_end() {
                return self.replies.out.end(&mut stream).await.map(|()| None);
            }
            let (mut has_none, began) = (requests.is_empty(), Instant::now());
            let (mut now, mut pass) = (Some(began), None);
            while !requests.is_empty() && !self.replies.is_closing() {
                let mut now = now.take().unwrap_or_else(Instant::now);
                let admitted = self.await_pass(&requests, &mut now, &mut stream, &mut input, &mut hang_up);
                let Ok(admitted) = admitted.await else {
                    input.intake.drop_unused();
                    return self.replies.out.end(&mut stream).await.map(|()| None);
                };
                let stop = if input.intake.has_large() || self.takes_long(&requests) {
                    let stop;
                    let work = self.run_elsewhere(requests);
                    (self, requests, stop) = hang_up.watch(&mut stream, &mut input.buffer, now, work).await;
                    stop
                } else {
                    let work = pin!(self.run(&mut requests, now));
                    hang_up.watch(&mut stream, &mut input.buffer, now, work).await
                };
                pass = self.end_run(admitted, stop.is_some(), &mut input);
                let is_ordinary = stop.is_none() && self.unfinished.is_none();
                if !is_ordinary
                    && !Box::pin(self.go_on(stop, requests.is_empty(), &mut stream, &mut input, &mut hang_up))
                        .await?
                {
                    return self.replies.out.end(&mut stream).await.map(|()| None);
                }
            }
            if self.setters.is_some() || self.becomes_link {
                return Box::pin(self.change_protocol(stream, input, hang_up)).await;
            }
            let read_ahead = hang_up.take_read();
            self.end_round(read_ahead, failed);
            // Requests that were pipelined behind a failure run, with their writes refused, before the client sees the error.
            if self.holds_back(&mut stream, &mut input, has_none).await {
                has_none = false;
                if self.replies.out.unwritten() < PIPELINE_REPLIES_BYTES {
                    continue;
                }
            }
            if !has_none && !self.replies.is_closing() {
                let is_followed = read_ahead > 0 || self.read_early(&mut stream, &mut input);
                input.read_ahead.end(|| began.elapsed(), is_followed);
                requeue().await;
            }
            drop(pass);
            self.write(&mut stream).await?;
            // The buffer may have complete requests beyond the size of a burst. Waiting for the socket would stall them.
            let needs_more = has_none || input.buffer.is_empty();
            if self.replies.is_closing() || (needs_more && !self.read(&mut stream, &mut input).await?) {
                return Box::pin(self.leave(&mut stream)).await.map(|()| None);
            }
            requeue().await;
        }
    }

    /// Returns when these requests may run. If they have had to wait, `now` is renewed.
    async fn await_pass(
        &mut self,
        requests: &Requests,
        now: &mut Instant,
        stream: &mut Stream,
        input: &mut Input,
        hang_up: &mut HangUp,
    ) -> Result<Option<Pass>, Gone> {
        if !self.replies.is_off()
            && hang_up
                .has_left(&input.intake, &self.shared.admission, stream, &mut input.buffer)
                .await
        {
            return Err(Gone);
        }
        let place = match self
            .shared
            .admission
            .enter(&self.work_of(requests), &mut self.applicant, *now)
        {
            Ok(pass) => return Ok(pass),
            Err(place) => place,
        };
        let waiting = Box::pin(wait_at(place, &self.context, &self.client));
        let pass = Box::pin(hang_up.watch(stream, &mut input.buffer, *now, waiting)).await;
        *now = Instant::now();
        pass.map(Some).ok_or(Gone)
    }

    /// To be called after [`Session::run`]. Returns its pass, unless the connection `will_wait` for something else than capacity. Large
    /// replies from memory cost little until they are written, so the pass should last until then.
    fn end_run(&mut self, pass: Option<Pass>, will_wait: bool, input: &mut Input) -> Option<Pass> {
        // A queued command keeps its memory until the `EXEC`, which may have to wait.
        if !self.transaction.is_open() {
            input.intake.release();
        }
        self.end_pass(pass)
            .filter(|_| !will_wait && self.unfinished.is_none())
    }

    /// Runs the rest of a burst with large replies, and then waits out the blocking command or pause in `stop`. `is_last`: no request has
    /// arrived behind it. Returns false if the client is gone.
    async fn go_on(
        &mut self,
        stop: Option<Stop>,
        is_last: bool,
        stream: &mut Stream,
        input: &mut Input,
        hang_up: &mut HangUp,
    ) -> io::Result<bool> {
        while self.unfinished.is_some() {
            self.write(stream).await?;
            let work = Box::pin(self.resume());
            hang_up
                .watch(stream, &mut input.buffer, Instant::now(), work)
                .await;
        }
        let Some(stop) = stop else { return Ok(true) };
        if is_last && !matches!(&stop, Stop::Waits(blocking) if blocking.command.is_write()) {
            // An error can't be held back during the wait. So this accepts writes again unless more have arrived, or the client's retry
            // would be refused. A blocking write is excepted: it was sent behind the failure, and has to be refused itself.
            self.holds_back(stream, input, false).await;
        }
        self.write(stream).await?;
        self.wait_out(stop, stream, &mut input.buffer, hang_up).await
    }

    /// Appends pending invalidations and messages to the replies, and then `failed`, the error of a malformed request, which closes the
    /// connection. `read_ahead` bytes were read while the requests ran.
    pub(super) fn end_round(&mut self, read_ahead: usize, failed: Option<String>) {
        if read_ahead > 0 {
            self.shared.stats.bytes_in.add(read_ahead);
        }
        // `read` sends these only when the socket is idle, so a client that sends without a pause would keep stale keys in its cache.
        self.tell_stale();
        let hears = self.hears();
        if let Some(message) = self.subscriptions.ready_message(hears)
            && !self.hear(message)
        {
            self.replies.close();
        }
        if let Some(error) = failed {
            self.reply(&Reply::err(error));
            self.replies.close();
        }
    }

    /// Counts a read of so many bytes, and reads the rest if it was a large one.
    pub(super) fn note_read(&self, stream: &mut Stream, input: &mut Input, read: usize) {
        input.note_read(read);
        let more = input.read_rest(stream, read, || self.shared.admission.is_backed_up());
        self.shared.stats.bytes_in.add(read + more);
        self.shared.stats.reads.add(1);
    }

    /// Ends the connection. If the client is a Redis replica that has asked for the data, it is fed first.
    async fn leave(&mut self, stream: &mut Stream) -> io::Result<()> {
        let link = Link {
            node: &self.node,
            shared: &self.shared,
            client: &self.client,
            id: self.state.id,
            out: &mut self.replies.out,
        };
        self.state.replica.feed(link, stream).await?;
        self.replies.out.end(stream).await
    }

    /// Whether the error of a failed command has to wait for further requests; see [`Order`](crate::burst::Order).
    async fn holds_back(&mut self, stream: &mut Stream, input: &mut Input, is_parsed: bool) -> bool {
        if !self.order.has_failed() || self.replies.is_closing() {
            return false;
        }
        let rest = Rest::of(&input.buffer, is_parsed, input.reader.unfinished());
        self.order.awaits_more(stream, &mut input.buffer, rest).await
    }

    /// As [`Session::run`], in other threads. Boxed here, so that connections need no memory for it while they don't use it.
    fn run_elsewhere(
        mut self,
        mut requests: Requests,
    ) -> BoxFuture<'static, (Session, Requests, Option<Stop>)> {
        Box::pin(elsewhere(async move {
            let stop = self.run(&mut requests, Instant::now()).await;
            (self, requests, stop)
        }))
    }

    /// Whether parsing, planning and answering these requests would block the thread for long.
    pub(super) fn takes_long(&self, requests: &VecDeque<Vec<Bytes>>) -> bool {
        let queued = self.transaction.multi().map_or(0, Multi::len);
        queued > LONG_WORK_ITEMS || requests.iter().any(|request| request.len() > LONG_WORK_ITEMS)
    }

    /// Whether the output buffer has space for pub/sub messages.
    pub(super) fn hears(&self) -> bool {
        self.replies.out.held() < WRITE_BYTES
    }

    /// Writes the replies. Returns when so little is left in the output buffers that more requests may run.
    pub(super) async fn write(&mut self, stream: &mut Stream) -> io::Result<()> {
        if self.is_framed
            && let bytes @ 1.. = self.replies.out.unwritten()
        {
            self.replies
                .out
                .prepend(super::steps::header("PUSH", bytes).as_bytes());
        }
        self.send_frames(stream).await
    }

    /// Writes the output as it is. All of a frame is sent, so that the next one can get its header.
    pub(super) async fn send_frames(&mut self, stream: &mut Stream) -> io::Result<()> {
        let replies = self.replies.out.unwritten();
        if replies > 0 {
            self.shared.stats.bytes_out.add(replies);
            self.shared.stats.writes.add(1);
        }
        self.replies.out.write(stream).await?;
        let (out, is_framed) = (&mut self.replies.out, self.is_framed);
        if out.fits() && !(is_framed && out.held() > 0) {
            return Ok(());
        }
        let sending = async {
            if is_framed {
                out.send_all(stream).await
            } else {
                out.make_room(stream).await
            }
        };
        let gone = |why| io::Error::new(io::ErrorKind::ConnectionAborted, why);
        tokio::select! {
            biased;
            sent = sending => sent,
            () = self.subscriptions.overflowed() => Err(gone("it reads its messages too slowly")),
            () = self.client.killed() => Err(gone("killed by another client")),
        }
    }

    /// Waits for requests, messages and signals. Returns false if the connection has to end.
    pub(super) async fn read(&mut self, stream: &mut Stream, input: &mut Input) -> io::Result<bool> {
        let unfinished = input.reader.unfinished();
        // Limits the input of an unauthenticated client. On a resumable connection it gets one more piece, which may contain its login.
        let piece = usize::from(self.is_framed) * super::steps::PIECE_BYTES;
        if self.overreaches(unfinished.saturating_sub(piece)) {
            return Ok(false);
        }
        if needs_ticket(unfinished.saturating_sub(piece)) {
            let reserving = input
                .intake
                .reserve(&self.shared.admission, unfinished, input.reader.expected());
            tokio::select! {
                biased;
                () = Box::pin(reserving) => {}
                () = self.client.killed() => return Ok(false),
            }
        } else if needs_ticket(unfinished) {
            // The piece of a step is read at once, since its client expects an answer soon. Its requests get tickets in `steps/queueing.rs`.
            input.intake.has_grown = true;
        } else if std::mem::take(&mut input.intake.has_grown) {
            // The buffer has grown to the size of a large command, which an idle connection must not keep.
            input.shrink();
        }
        input.make_room();
        let buffers = &self.client.buffers;
        buffers.note_requests(&input.buffer, input.reader.unfinished());
        let hears = self.hears();
        let exchange = self.replies.out.exchange(stream, Some(&mut input.buffer));
        let reading = input.intake.attend(exchange);
        self.client.note_listening(true);
        let read = tokio::select! {
            biased;
            read = reading => read,
            message = self.subscriptions.next_message(hears) => return Ok(self.hear(message)),
            signal = self.client.signal(hears) => {
                if signal == Signal::Inbox {
                    self.tell_stale();
                }
                return Ok(!signal.is_last());
            }
            () = screening::expire(self.place.as_deref()) => {
                self.tell_refused();
                return Ok(false);
            }
        };
        self.client.note_listening(false);
        match read.transpose()? {
            Some(Exchanged::Read(0)) => return Ok(false),
            Some(Exchanged::Read(read)) => self.note_read(stream, input, read),
            Some(Exchanged::Sent) => {}
            None => {
                self.reply(&Reply::err(STALLED));
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// As [`Subscriptions::hear`](super::subscriptions::Subscriptions::hear), after the invalidations that are due.
    pub(super) fn hear(&mut self, message: Option<Message>) -> bool {
        self.tell_stale();
        self.subscriptions
            .hear(message, &mut self.replies, self.state.protocol)
    }
}

/// Never returns for `None`.
pub(super) async fn sleep_until(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until).await,
        None => std::future::pending().await,
    }
}
