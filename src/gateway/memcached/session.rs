//! The connection of one memcached client: reads requests, runs those that arrive together, and writes their replies.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::gathered::Burst;
use super::input::Reader;
use super::request::{Form, Request, writing};
use super::stats::{self, Counter, Stats};
use super::{binary, text};
use crate::access::accounts::Login;
use crate::access::doors::Refused;
use crate::burst::{self, Item, Order, Rest};
use crate::connections::admission::intake::{Intake, needs_ticket};
use crate::connections::admission::{Applicant, Ended, Pass, Work};
use crate::connections::clients::Client;
use crate::connections::hang_up::{HangUp, wait_at};
use crate::connections::output::{Exchanged, Output};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::bounds::BURST_COMMANDS_MAX;
use quorate_base::limits::{BURST_BYTES_MAX, PIPELINE_REPLIES_BYTES};
use quorate_cluster::{Context, Node, traces};
use quorate_host::{Stream, elsewhere, requeue};
use quorate_machine::commands::memcached::{Look, Word};
use quorate_machine::{Command, are_long};

/// The usual size of the input buffer.
const BUFFER_BYTES: usize = 16 << 10;

pub(crate) struct Session {
    pub(super) node: Node,
    pub(super) shared: Arc<Shared>,
    counters: Arc<Stats>,
    /// The part of this connection that other tasks can access.
    pub(super) client: Arc<Client>,
    pub(super) login: Login,
    reader: Reader,
    buffer: BytesMut,
    /// The bytes in it that the totals of the client include.
    counted: usize,
    intake: Intake,
    applicant: Applicant,
    out: Output,
    pub(super) closing: bool,
    context: Context,
    order: Order,
    /// The requests that run together. Some stay here while large replies are sent.
    burst: Burst,
    /// The requests behind them.
    waiting: VecDeque<Request>,
}

impl Session {
    #[must_use]
    pub(crate) fn new(node: Node, shared: Arc<Shared>, counters: Arc<Stats>, client: Arc<Client>) -> Session {
        client.note(|seen| seen.library.0 = Bytes::from_static(b"memcached"));
        let item_max = node.config().limits.memcached_item_bytes;
        let item_max = usize::try_from(item_max).unwrap_or(usize::MAX);
        let out = Output::new(Arc::clone(&shared.outputs), Arc::clone(&client));
        let login = client
            .first_login(&shared.doors.accounts(node.users()))
            .confirmed_by(node.users());
        Session {
            node,
            shared,
            counters,
            client,
            login,
            reader: Reader::new(item_max),
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
            counted: 0,
            intake: Intake::default(),
            applicant: Applicant::default(),
            out,
            closing: false,
            context: Context::default(),
            order: Order::default(),
            burst: Burst::default(),
            waiting: VecDeque::new(),
        }
    }

    /// Serves the connection until either side closes it.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) async fn serve(self, mut stream: Stream) -> io::Result<()> {
        let counters = Arc::clone(&self.counters);
        counters.entered();
        let ended = self.serve_on(&mut stream).await;
        counters.left();
        ended
    }

    /// As [`Session::run`], in other threads. Boxed here, so that connections need no memory for it while they don't use it.
    fn run_elsewhere(mut self) -> BoxFuture<'static, Self> {
        Box::pin(elsewhere(async move {
            self.run().await;
            self
        }))
    }

    async fn serve_on(mut self, stream: &mut Stream) -> io::Result<()> {
        let mut hang_up = self.shared.hang_up(&self.node);
        self.context = Context::of(hang_up.caller.clone());
        loop {
            // Checked in each round: a client that never stops sending would never get to the wait for signals in `read`.
            if self.client.has_to_end() {
                return self.out.end(stream).await;
            }
            self.client.totals.note_received(self.buffer.len() - self.counted);
            self.take();
            self.counted = self.buffer.len();
            let mut has_none = self.waiting.is_empty();
            let mut buffer = std::mem::take(&mut self.buffer);
            let Some(pass) = self.await_admission(stream, &mut buffer, &mut hang_up).await else {
                self.intake.drop_unused();
                return self.out.end(stream).await;
            };
            if self
                .waiting
                .iter()
                .any(|request| are_long(&request.commands, &[]))
            {
                let work = self.run_elsewhere();
                self = hang_up.watch(stream, &mut buffer, Instant::now(), work).await;
            } else if !has_none {
                hang_up
                    .watch(stream, &mut buffer, Instant::now(), pin!(self.run()))
                    .await;
            }
            self.end_admission(pass);
            while !self.burst.requests.is_empty() {
                self.write(stream).await?;
                hang_up
                    .watch(stream, &mut buffer, Instant::now(), Box::pin(self.run()))
                    .await;
            }
            self.buffer = buffer;
            self.shared.stats.bytes_in.add(hang_up.take_read());
            let rest = Rest::of(&self.buffer, has_none, self.reader.unfinished());
            if self.order.has_failed()
                && !self.closing
                && self.order.awaits_more(stream, &mut self.buffer, rest).await
            {
                has_none = false;
                if self.out.unwritten() < PIPELINE_REPLIES_BYTES {
                    continue;
                }
            }
            requeue().await;
            self.write(stream).await?;
            let needs_more = has_none || self.buffer.is_empty();
            if self.closing || (needs_more && !self.read(stream).await?) {
                return self.out.end(stream).await;
            }
            requeue().await;
        }
    }

    /// Returns when the waiting requests may run, with their pass if they need one. `None` if the client has given up.
    async fn await_admission(
        &mut self,
        stream: &mut Stream,
        buffer: &mut BytesMut,
        hang_up: &mut HangUp,
    ) -> Option<Option<Pass>> {
        if hang_up
            .has_left(&self.intake, &self.shared.admission, stream, buffer)
            .await
        {
            return None;
        }
        let commands = || self.waiting.iter().flat_map(|request| &request.commands);
        let work = Work {
            commands: commands().count(),
            bytes: commands().map(Command::weight).sum(),
            ..Work::default()
        };
        let now = Instant::now();
        match self.shared.admission.enter(&work, &mut self.applicant, now) {
            Ok(pass) => Some(pass),
            Err(place) => {
                let waiting = Box::pin(wait_at(place, &self.context, &self.client));
                Box::pin(hang_up.watch(stream, buffer, now, waiting))
                    .await
                    .map(Some)
            }
        }
    }

    fn end_admission(&mut self, pass: Option<Pass>) {
        self.intake.release();
        let ended = Ended {
            reply_bytes: self.out.unwritten(),
            is_abandoned: self.context.is_abandoned(),
            is_in_transaction: false,
        };
        self.shared.admission.end(pass, &mut self.applicant, ended);
    }

    /// Takes complete requests from the buffer, up to the limits of a burst.
    fn take(&mut self) {
        let mut all = VecDeque::new();
        let (mut commands, mut bytes) = (0, 0);
        while !BURST_COMMANDS_MAX.is_reached(all.len().max(commands)) && bytes < BURST_BYTES_MAX {
            let Some(request) = self.reader.next(&mut self.buffer) else {
                break;
            };
            commands += request.commands.len();
            bytes += request.commands.iter().map(Command::weight).sum::<usize>();
            let last = matches!(request.form, Form::Close(_));
            all.push_back(request);
            if last {
                break;
            }
        }
        if !all.is_empty() {
            self.intake.note_arrival();
        }
        self.shared.stats.commands.add(all.len());
        self.waiting = all;
    }

    /// Runs the waiting requests, until large replies have to be sent first. Then the burst is not empty.
    async fn run(&mut self) {
        self.client.runs.begin();
        self.client.note(|seen| seen.at = Instant::now());
        // `CLIENT KILL` waits only for requests that have begun.
        if self.client.is_killed() {
            (self.burst, self.waiting, self.closing) = (Burst::default(), VecDeque::new(), true);
        }
        while self.flush().await && !self.waiting.is_empty() {
            self.gather().await;
        }
        self.client.runs.end(&self.shared.pause);
    }

    /// Moves the waiting requests that can run together to the empty burst.
    async fn gather(&mut self) {
        while let Some(request) = self.waiting.pop_front() {
            let is_paused = self.shared.pause.is_on();
            let waits = is_paused || request.commands.iter().any(|command| self.burst.delays(command));
            if waits && !self.burst.requests.is_empty() {
                return self.waiting.push_front(request);
            }
            self.pass_login(&request).await;
            let audited = self.audit_entry(&request);
            let mut request = self.admit(request);
            if is_paused && !self.pass(request.commands.iter().any(Command::is_write)).await {
                self.closing = true;
                return self.waiting.clear();
            }
            if let Some(entry) = audited {
                match &request.form {
                    Form::Flushed => self.burst.audited.add(self.burst.items.len(), [entry]),
                    Form::Text(refusal) => entry.log(&Reply::err(refusal.clone())),
                    _ => entry.log(&Reply::ok()),
                }
            }
            let commands = std::mem::take(&mut request.commands);
            self.client.totals.note_commands(1);
            self.shared.hot_keys.look_at(&commands);
            self.burst
                .looked
                .extend(request.look().map(|look| look.key.clone()));
            self.burst.requests.push_back((request, commands.len()));
            self.burst.items.extend(items(&self.node, commands));
        }
    }

    /// Waits while clients are paused (`CLIENT PAUSE`). Returns `false` if this client is killed.
    async fn pass(&self, may_write: bool) -> bool {
        let (pause, _waiting) = (&self.shared.pause, self.context.begin_wait());
        while pause.holds(may_write) {
            self.client.runs.end(pause);
            let passed = tokio::select! {
                biased;
                () = self.client.killed() => false,
                () = pause.pass(may_write) => true,
            };
            self.client.runs.begin();
            if !passed {
                return false;
            }
        }
        true
    }

    /// Runs the requests of the burst and answers them. Returns false if some are left, because the replies are large.
    async fn flush(&mut self) -> bool {
        if self.burst.requests.is_empty() {
            return true;
        }
        let mut burst = std::mem::take(&mut self.burst);
        let begun = Instant::now();
        let replies = burst::run(
            &self.node,
            &self.context,
            &mut burst.items,
            &mut self.order,
            &mut BTreeSet::new(),
        )
        .await;
        self.shared.history.took(begun.elapsed(), replies.len());
        burst.audited.answer(&replies);
        burst.replies.extend(replies);
        let mut at = 0;
        while burst
            .requests
            .front()
            .is_some_and(|(_, count)| at + count <= burst.replies.len())
            && let Some((request, count)) = burst.requests.pop_front()
        {
            let replies = &mut burst.replies[at..at + count];
            at += count;
            if let (Some(look), [reply]) = (request.look(), &mut *replies)
                && Word::of(reply) == Some(Word::Writes)
            {
                Box::pin(self.run_again_as_write(look, reply)).await;
            }
            self.answer(request, replies);
            if self.out.set_aside() {
                tokio::task::yield_now().await;
            }
        }
        traces::command(b"memcached", begun.elapsed(), &self.context.sent);
        self.context.sent.forget();
        if !burst.requests.is_empty() {
            burst.replies.drain(..at);
            self.burst = burst;
        }
        self.burst.requests.is_empty()
    }

    /// Runs an `mg` again that has found something to write.
    async fn run_again_as_write(&mut self, look: &Look, reply: &mut Reply) {
        if self.shared.pause.is_on() && !self.pass(true).await {
            return;
        }
        if self.login.is_read_only(self.node.users()) {
            *reply = Refused::ReadOnly.reply();
            return;
        }
        let mut items = items(&self.node, vec![writing(look)]).collect();
        let replies = burst::run(
            &self.node,
            &self.context,
            &mut items,
            &mut self.order,
            &mut BTreeSet::new(),
        )
        .await;
        if let Some(written) = replies.into_iter().next() {
            *reply = written;
        }
    }

    fn answer(&mut self, mut request: Request, replies: &[Reply]) {
        let listed = match (&request.form, replies) {
            (Form::Stats, [Reply::Int(keys)]) => {
                Some(stats::general(&self.node, &self.shared, &self.counters, *keys))
            }
            (Form::Settings, _) => Some(stats::settings(&self.node)),
            _ => None,
        };
        if let Some(listed) = listed {
            request.form = Form::Listed(listed);
        }
        if let Form::Close(why) = &request.form {
            self.closing = true;
            if let Some(why) = why {
                let opcode = request.frame.map(|frame| frame.opcode);
                tracing::debug!(
                    client = self.client.address(),
                    opcode,
                    "closing the connection: {why}"
                );
            }
        }
        let (out, stats) = (&mut self.out.fresh, &*self.counters);
        match request.frame {
            Some(frame) => binary::Encoder { out, stats }.answer(frame, &request, replies),
            None => text::Encoder { out, stats }.answer(&request, replies),
        }
    }

    /// Sends the replies. Returns when the output buffers are small enough to read more requests.
    async fn write(&mut self, stream: &mut Stream) -> io::Result<()> {
        let fresh = self.out.unwritten();
        if fresh > 0 {
            self.counters.add(Counter::BytesWritten, fresh);
            self.shared.stats.bytes_out.add(fresh);
            self.shared.stats.writes.add(1);
        }
        self.out.write(stream).await?;
        if self.out.fits() {
            return Ok(());
        }
        tokio::select! {
            biased;
            made = self.out.make_room(stream) => made,
            () = self.client.killed() => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "killed by another client"))
            }
        }
    }

    /// Reads more input. Returns `false` when the connection has to end.
    async fn read(&mut self, stream: &mut Stream) -> io::Result<bool> {
        let wanted = self.reader.unfinished();
        if needs_ticket(wanted) {
            Box::pin(self.intake.reserve(&self.shared.admission, wanted, wanted)).await;
        } else if std::mem::take(&mut self.intake.has_grown) {
            // Replaces the buffer that has grown for large data.
            let mut usual = BytesMut::with_capacity(BUFFER_BYTES.max(self.buffer.len()));
            usual.extend_from_slice(&self.buffer);
            self.buffer = usual;
        }
        self.buffer.reserve(self.reader.missing(&self.buffer).max(1));
        self.client.buffers.note_requests(&self.buffer, wanted);
        let exchange = self.out.exchange(stream, Some(&mut self.buffer));
        let reading = self.intake.attend(exchange);
        self.client.note_listening(true);
        let read = tokio::select! {
            biased;
            read = reading => read,
            signal = self.client.signal(true) => {
                // Redis clients may redirect invalidation messages to this connection, but memcached's protocol can't express them.
                drop(self.client.inbox.take());
                return Ok(!signal.is_last());
            }
        };
        self.client.note_listening(false);
        let Some(read) = read else {
            let why = "SERVER_ERROR data of more than 1 MiB must not pause for 10 s, nor take 120 s";
            let last = self.reader.give_up(why);
            self.answer(last, &[]);
            return Ok(false);
        };
        if let Exchanged::Read(read) = read? {
            self.counters.add(Counter::BytesRead, read);
            self.shared.stats.bytes_in.add(read);
            self.shared.stats.reads.add(1);
            return Ok(read > 0);
        }
        Ok(true)
    }
}

fn items(node: &Node, commands: Vec<Command>) -> impl Iterator<Item = Item> + use<> {
    let database = node.config().cluster.memcached_database;
    let item = move |command: Command| Item::Run(command.of_memcached_in(database));
    commands.into_iter().map(item)
}
