//! Runs one step, and decides how it ends.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::cut::{Kind, cut, is};
use super::{StepOutcome, Steps, header};
use crate::catalogue::table;
use crate::session::requests::Session;
use crate::session::socket::{Requests, Stop};
use crate::session::waiting::{Waited, Waiter, Woken};
use crate::shared::gives_client_id;
use quorate_base::limits::LONG_WORK_ITEMS;
use quorate_base::{Error, Mutant, Reply, mutant};
use quorate_cluster::{ClientsNumber, Node, RequestOutcome, Sending, status};
use quorate_host::{BoxFuture, elsewhere};
use quorate_machine::gateway_commands::Effect;

/// How often a client with an open step hears from this node.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// After 10 aborted steps in a row, the library gets the error. The pause after each grows by `ABORT_PAUSE`.
pub(super) const ABORTS_MAX: usize = 10;
const ABORT_PAUSE: Duration = Duration::from_millis(20);

/// How many requests of a step are answered, and the one that blocks.
type Ran = (usize, Option<Waiter>);

pub(super) fn gone() -> StepOutcome {
    StepOutcome::Elsewhere("TRYAGAIN the node is closing this connection".into())
}

/// The id in `CLIENT UNBLOCK id`, `CLIENT KILL ID id` or `CLIENT TRACKING … REDIRECT id`.
fn named_client(request: &[Bytes]) -> Option<u64> {
    let [_, sub, args @ ..] = request else { return None };
    let before = match is(request, "client")
        .then(|| sub.to_ascii_lowercase())?
        .as_slice()
    {
        b"unblock" => return std::str::from_utf8(args.first()?).ok()?.parse().ok(),
        b"kill" => "id",
        b"tracking" => "redirect",
        _ => return None,
    };
    let pair = args.windows(2).find(|pair| is(pair, before))?;
    std::str::from_utf8(&pair[1]).ok()?.parse().ok()
}

impl Steps {
    /// The kind of the open step, and how many requests it takes behind those that are answered already.
    pub(super) fn cut(&mut self) -> Result<(Kind, usize), StepOutcome> {
        if self.unconsumed.has_overflowed {
            let why = "TRYAGAIN the large requests of this node's clients take too much memory";
            return Err(StepOutcome::Elsewhere(why.into()));
        }
        let rest = self.unconsumed.requests().get(self.state.queued..);
        let rest =
            rest.ok_or_else(|| StepOutcome::Fail("the step lacks bytes that were not consumed".into()))?;
        Ok(cut(rest, &self.state))
    }

    /// Awaits work, and meanwhile shows the client that this node is worth waiting for.
    pub(super) async fn attend<T>(&mut self, node: &Node, work: impl Future<Output = T>) -> io::Result<T> {
        self.attend_pinned(node, Box::pin(work)).await
    }

    async fn attend_pinned<T>(
        &mut self,
        node: &Node,
        mut work: impl Future<Output = T> + Unpin,
    ) -> io::Result<T> {
        let mut began = Instant::now();
        if let Some(done) = self
            .hang_up
            .watch_briefly(&mut self.input.buffer, began, &mut work)
            .await
        {
            return Ok(done);
        }
        loop {
            let watched = self
                .hang_up
                .watch(&mut self.stream, &mut self.input.buffer, began, &mut work);
            if let Ok(done) = timeout_at(began + HEARTBEAT, watched).await {
                return Ok(done);
            }
            if status::readiness(node).can_serve {
                let beat = async {
                    self.stream.write_all(header("PUSH", 0).as_bytes()).await?;
                    self.stream.flush().await
                };
                if let Err(error) = timeout(HEARTBEAT, beat)
                    .await
                    .unwrap_or_else(|late| Err(late.into()))
                {
                    // Other clients' requests may share a batch with this one.
                    work.await;
                    return Err(error);
                }
            }
            began = Instant::now();
        }
    }

    /// Makes sure that no earlier copy of this step ever commits. Returns false if one has.
    pub(super) async fn fence(&mut self, node: &Node) -> Result<bool, StepOutcome> {
        if !self.may_be_copy {
            return Ok(true);
        }
        match self.attend(node, node.lookup().status_of(self.recorded_id)).await {
            Ok(Ok(RequestOutcome::Aborted)) => Ok(true),
            Ok(Ok(RequestOutcome::Committed)) => Ok(false),
            Ok(Ok(RequestOutcome::UnknownYet)) => Err(StepOutcome::Elsewhere(
                "TRYAGAIN an earlier copy of the step is undecided".into(),
            )),
            Ok(Err(error)) => Err(StepOutcome::Elsewhere(error.to_string())),
            Err(_) => Err(gone()),
        }
    }
}

impl Session {
    pub(super) async fn step(
        mut self: Box<Self>,
        steps: &mut Steps,
    ) -> io::Result<(Box<Session>, StepOutcome)> {
        let cut = steps.cut();
        let (kind, count) = match cut
            .and_then(|(kind, count)| self.check_visit(steps, kind, count).map(|()| (kind, count)))
        {
            Ok(cut) => cut,
            Err(ending) => return Ok((self, ending)),
        };
        if let Some(ending) = self.await_admission(steps, kind, count).await? {
            return Ok((self, ending));
        }
        let (queued, rest) = steps.unconsumed.requests().split_at(steps.state.queued);
        if let Some(ending) = self.leave_for_client(&rest[..count], kind) {
            return Ok((self, ending));
        }
        let to_queue = if self.transaction.is_open() {
            Vec::new()
        } else {
            queued.to_vec()
        };
        let mut requests = VecDeque::from(rest[..count].to_vec());
        if let Some(first) = requests.front_mut() {
            steps.state.restore_ids(first);
        }
        let has_lost_locks = match self.check_step(steps, kind, count).await {
            Ok(has_lost_locks) => has_lost_locks,
            Err(ending) => return Ok((self, ending)),
        };
        if count == 0
            && let Some(error) = steps.unconsumed.malformed.take()
        {
            self.reply(&Reply::err(error));
            return Ok((self, StepOutcome::End));
        }
        self.spread_scripts(steps, &requests).await?;
        self.leases.holder = Some(steps.id);
        let (mut session, ending) = self.run_cut(steps, kind, to_queue, requests).await?;
        if matches!(ending, StepOutcome::Done(1..)) {
            session.review_locks(steps).await?;
        }
        if has_lost_locks || steps.missed.ends_after_watch && !session.transaction.has_watched() {
            session.replies.close();
        }
        Ok((session, ending))
    }

    /// Numbers a step, and ends it if it can't run as it is. Returns whether a failover has cost the connection a lock.
    async fn check_step(&mut self, steps: &mut Steps, kind: Kind, count: usize) -> Result<bool, StepOutcome> {
        // The client may have run such a command at the next node, and later ones. No number keeps this copy from undoing those.
        let changes_server = |request: &Vec<Bytes>| table::effect(request) != Effect::Ordinary;
        if steps.is_unwanted
            && steps.unconsumed.requests()[..steps.state.queued + count]
                .iter()
                .any(changes_server)
        {
            return Err(gone());
        }
        if kind != Kind::Repeatable {
            self.admit_step(steps, count).await?;
        }
        let mut has_lost_locks = false;
        if steps.may_be_copy {
            Box::pin(self.check_copy(steps, kind, count)).await?;
            has_lost_locks = Box::pin(self.check_locks(steps, kind, count)).await?;
        }
        if !has_lost_locks {
            steps.check_announced(&self.node, kind, count).await?;
            if steps.missed.may_have_lost_any() {
                Box::pin(self.check_scripts(steps, kind, count)).await?;
            }
        }
        Ok(has_lost_locks)
    }

    /// Ends the connection if its library relies on a script that a failover has lost. A step that has committed gets its replies first.
    async fn check_scripts(
        &mut self,
        steps: &mut Steps,
        kind: Kind,
        count: usize,
    ) -> Result<(), StepOutcome> {
        if !self.needs_lost_script(steps, count).await? {
            return Ok(());
        }
        if steps.state.watches {
            // Some libraries would send the transaction again, without its `WATCH`. So it fails first.
            self.transaction.lose_watch();
            steps.missed.ends_after_watch = true;
        } else if kind == Kind::Repeatable || steps.fence(&self.node).await? {
            return Err(StepOutcome::End);
        }
        Ok(())
    }

    /// A proxy spreads an application's connections, but only a client's own node knows its id. So the step moves on to that node.
    fn leave_for_client(&self, requests: &[Vec<Bytes>], kind: Kind) -> Option<StepOutcome> {
        self.client.proxy()?;
        let id = requests.iter().find_map(|request| named_client(request))?;
        let is_free =
            self.transaction.is_outside() && !self.subscriptions.has_any() && !self.leases.may_hold_any();
        let owner = self
            .node
            .connected()
            .into_iter()
            .find(|&node| node != self.node.id() && gives_client_id(node, id));
        let owner = owner.filter(|_| is_free && kind == Kind::Repeatable && !self.state.login.is_stranger)?;
        Some(StepOutcome::Elsewhere(format!(
            "TRYAGAIN client {id} is at node {owner}"
        )))
    }

    /// Runs the requests of a step. `to_queue` is an open transaction that the session lacks.
    async fn run_cut(
        mut self: Box<Self>,
        steps: &mut Steps,
        kind: Kind,
        to_queue: Vec<Vec<Bytes>>,
        requests: Requests,
    ) -> io::Result<(Box<Session>, StepOutcome)> {
        let count = requests.len();
        let node = self.node.clone();
        let number = ClientsNumber {
            id: steps.recorded_id,
            below: steps.id.seq,
            sending: if steps.may_be_copy {
                Sending::Repeat
            } else {
                Sending::First
            },
        };
        let is_numbered = self.takes_number(kind);
        (self.order.error, self.order.is_by_shard) = (None, false);
        self.order.number = (is_numbered && kind == Kind::Burst).then_some(number);
        let mut answered = 0;
        if steps.waiter.is_none() {
            let is_long = self.takes_long(&requests) || to_queue.len() + count > LONG_WORK_ITEMS;
            let once = (is_numbered && kind == Kind::Once).then_some(number);
            if is_long {
                let work = self.run_step_elsewhere(to_queue, once, requests);
                (self, (answered, steps.waiter)) = steps.attend_pinned(&node, work).await?;
            } else {
                let work = pin!(self.run_step(to_queue, once, requests));
                (answered, steps.waiter) = steps.attend_pinned(&node, work).await?;
            }
            match (&mut steps.waiter, steps.state.blocked_since) {
                (None, _) => {}
                (Some(_), 0) => steps.state.blocked_since = node.now(),
                (Some(waiter), since) => waiter.has_waited(node.now().saturating_sub(since)),
            }
        }
        if is_numbered {
            self.transaction.set_number(None);
        }
        if let Some(waiter) = steps.waiter.take() {
            let Some(is_answered) = Box::pin(self.wait_a_while(steps, waiter)).await? else {
                return Ok((self, gone()));
            };
            answered = usize::from(is_answered);
        }
        let is_cut_short = self.order.number.take().is_some() && self.replies.is_closing();
        let ending = match self.order.error.take() {
            _ if is_cut_short || self.client.is_killed() && answered < count => gone(),
            None => StepOutcome::Done(answered),
            Some(error) => Box::pin(self.after_error(steps, kind, answered, error)).await,
        };
        Ok((self, ending))
    }

    fn takes_number(&self, kind: Kind) -> bool {
        match kind {
            Kind::Repeatable => false,
            // A connection that doesn't gather refuses these writes, or has a number from the library.
            Kind::Burst => self.gathers(),
            Kind::Once => self.transaction.number().is_none(),
        }
    }

    /// Ends a step that can't run here as its earlier copies did.
    async fn check_copy(&mut self, steps: &mut Steps, kind: Kind, count: usize) -> Result<(), StepOutcome> {
        let requests = &steps.unconsumed.requests()[..steps.state.queued + count];
        if requests.iter().any(|request| is(request, "shutdown")) {
            return Err(StepOutcome::Fail(
                "SHUTDOWN is not repeated, since it could stop another node".into(),
            ));
        }
        let instead = if steps.state.is_bound {
            StepOutcome::End
        } else {
            StepOutcome::Done(0)
        };
        if kind == Kind::Repeatable {
            return if steps.state.is_bound {
                Err(instead)
            } else {
                Ok(())
            };
        }
        let (doors, users, login) = (&self.shared.doors, self.node.users(), &mut self.state.login);
        let refused = requests
            .iter()
            .find_map(|request| doors.check(users, login, request).err());
        match refused {
            None if !steps.state.is_bound => Ok(()),
            Some(refused) if refused.is_temporary() => Err(StepOutcome::Elsewhere(
                "CLUSTERDOWN this node can't check the user's rights now".into(),
            )),
            _ if login.is_stranger => Err(StepOutcome::Fail("NOAUTH Authentication required.".into())),
            _ if steps.fence(&self.node).await? => Err(instead),
            _ => Err(StepOutcome::Fail(
                "the step was committed, but its replies can't be given to a subscriber, or to a user that may not run all of it".into(),
            )),
        }
    }

    /// As [`Session::run_step`], in other threads.
    fn run_step_elsewhere(
        mut self: Box<Self>,
        to_queue: Vec<Vec<Bytes>>,
        once: Option<ClientsNumber>,
        requests: Requests,
    ) -> BoxFuture<'static, (Box<Session>, Ran)> {
        Box::pin(elsewhere(async move {
            let ran = self.run_step(to_queue, once, requests).await;
            (self, ran)
        }))
    }

    /// `once` is the number for the last request.
    async fn run_step(
        &mut self,
        to_queue: Vec<Vec<Bytes>>,
        once: Option<ClientsNumber>,
        mut requests: Requests,
    ) -> Ran {
        for request in &to_queue {
            Box::pin(self.reply_to(request, Instant::now())).await;
        }
        if once.is_some() {
            self.transaction.set_number(once);
        }
        let count = requests.len();
        loop {
            let stop = self.run(&mut requests, Instant::now()).await;
            // These are reads behind large replies, and are left to the next step.
            let left = self.unfinished.take().map_or(0, |burst| burst.items.len());
            match stop {
                Some(Stop::Paused { may_write }) if left == 0 => tokio::select! {
                    biased;
                    () = self.client.killed() => return (0, None),
                    () = self.shared.pause.pass(may_write) => {}
                },
                Some(Stop::Waits(blocking)) => match Box::pin(self.begin_waiting(*blocking)).await {
                    Ok(waiter) => return (0, Some(waiter)),
                    Err(reply) => self.answer_waiting(&reply),
                },
                _ => return (count - requests.len() - left, None),
            }
        }
    }

    /// Lets a blocking command wait until the next heartbeat. It runs at most once, since even a try that finds nothing uses up the number.
    /// Returns whether it is answered; `None` if the client is gone.
    async fn wait_a_while(&mut self, steps: &mut Steps, mut waiter: Waiter) -> io::Result<Option<bool>> {
        if let Some(ids) = waiter.resolved_ids.take() {
            (steps.state.read_ids, steps.waiter) = (ids, Some(waiter));
            return Ok(Some(false));
        }
        let node = self.node.clone();
        let may_be_copy = steps.may_be_copy && !mutant::is(Mutant::BlockingCopyWaits);
        let woken = if may_be_copy {
            // An earlier copy may have taken an element, or may still wait for one.
            Woken::Early
        } else {
            let (stream, buffer) = (&mut steps.stream, &mut steps.input.buffer);
            self.until_woken(
                &mut waiter,
                Some(Instant::now() + HEARTBEAT),
                stream,
                buffer,
                &mut steps.hang_up,
            )
            .await?
        };
        let waited = match woken {
            Woken::Ended(waited) => Some(waited),
            Woken::HungUp => Some(Waited::Gone),
            Woken::Early if !may_be_copy => (!status::readiness(&node).can_serve).then_some(Waited::Gone),
            woken => match steps.attend(&node, self.try_waiting(&mut waiter, &woken)).await? {
                Some(reply) => Some(self.hand_over_step(steps, waiter.command(), reply).await),
                None => None,
            },
        };
        let Some(waited) = waited else {
            steps.waiter = Some(waiter);
            return Ok(Some(false));
        };
        self.end_waiting(waiter.place, &waited);
        let Waited::Answered(reply) = waited else {
            return Ok(None);
        };
        self.answer_waiting(&reply);
        Ok(Some(true))
    }

    /// Hides an error from the library if another try may succeed.
    async fn after_error(
        &mut self,
        steps: &mut Steps,
        kind: Kind,
        answered: usize,
        error: Error,
    ) -> StepOutcome {
        let is_temporary = matches!(
            error,
            Error::Retry(_) | Error::Again(_) | Error::Aborted(_) | Error::RolledBack(_)
        );
        if !error.is_definite()
            || matches!(error, Error::Unavailable(_))
            || is_temporary && kind == Kind::Repeatable
        {
            return StepOutcome::Elsewhere(error.to_string());
        }
        if kind == Kind::Repeatable {
            return StepOutcome::Done(answered);
        }
        match steps.fence(&self.node).await {
            Ok(true) => {}
            // The next copy finds the record.
            Ok(false) => return StepOutcome::Elsewhere(error.to_string()),
            Err(ending) => return ending,
        }
        if is_temporary && steps.state.aborts < ABORTS_MAX {
            sleep(ABORT_PAUSE * steps.state.aborts as u32).await;
            steps.state.aborts += 1;
        } else if kind == Kind::Burst && answered > 1 {
            // The error should concern only the command that causes it.
            steps.state.apart = answered;
        } else {
            return StepOutcome::Done(answered);
        }
        self.roll_back(&steps.state);
        StepOutcome::Done(0)
    }
}
