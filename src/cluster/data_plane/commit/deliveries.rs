//! Sends the messages of a coordinator's driver, and reports the answers to it. If this node leads the receiving
//! group, the message needs no task. Otherwise a task repeats it until it is answered or no longer needed.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::driver::{Driver, Report, TICK};
use crate::rpc::caller::Caller;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::Source;
use crate::rpc::router::Router;
use quorate_base::{AttemptId, GroupId, Millis, TxnId, fail_point};
use quorate_host::{elsewhere, spawn_unless_ending};
use quorate_machine::{
    Body, ChannelMessage, Decide, Finish, Member, Prepare, Refusal, Request, Response, Stage,
};
use quorate_txn::Effect;

/// Timeout of one try. Most deliveries are then tried again.
const DELIVERY: Duration = Duration::from_secs(5);

/// What a delivery needs to send its message and to report the result.
struct Delivery {
    router: Router,
    reports: mpsc::Sender<(u64, Report)>,
    term: u64,
}

impl Delivery {
    /// Fails only when the process ends, because the driver runs until then.
    async fn report(self, report: Report) {
        let _ = self.reports.send((self.term, report)).await;
    }

    /// As [`Delivery::report`], for callbacks, which can't wait.
    fn report_now(self, report: Report) {
        if let Err(TrySendError::Full((_, report))) = self.reports.try_send((self.term, report)) {
            spawn_unless_ending(self.report(report));
        }
    }

    /// Proposes to the replica here, if it leads. That is the usual case, and needs no task. `heard` gets the
    /// response, or `None` if the message has to be sent by a task.
    fn begin(
        self,
        group: GroupId,
        request: Request,
        heard: impl FnOnce(Delivery, Option<PeerReply>) + Send + 'static,
    ) {
        let router = self.router.clone();
        router.propose_here(group, request, |answer| heard(self, answer));
    }

    async fn prepare(self, shard: GroupId, prepare: Box<Prepare>, deadline: Instant, caller: Caller) {
        let attempt = prepare.attempt;
        let ask = PeerRequest::Propose(Request::anonymous(Body::Prepare(prepare)));
        let reply = self.router.ask_for(&caller.into(), shard, &ask, deadline).await;
        let report = match reply.ok().and_then(|(reply, _)| reply.into_vote()) {
            Some((vote, messages)) => Report::Vote(attempt, shard, vote, messages),
            // Silence is not a vote against: the participant may have prepared, which may have committed the attempt.
            None => Report::Unreachable(attempt),
        };
        self.report(report).await;
    }

    /// Repeats a proposal to the coordinator's own log until there is a response. Once the request was sent, only the
    /// log knows the outcome, and the votes must not be acted on before it has answered.
    async fn insist(self, group: GroupId, request: Request, report: impl Fn(Response) -> Option<Report>) {
        let ask = PeerRequest::Propose(request);
        loop {
            match self.router.ask(group, &ask, Instant::now() + DELIVERY).await {
                Ok(PeerReply::Response(Response::Refused(Refusal::Full | Refusal::Claimed))) | Err(_) => {
                    tokio::time::sleep(TICK).await;
                }
                Ok(reply) => {
                    let report = match reply {
                        PeerReply::Response(response) => report(response),
                        _ => None,
                    };
                    return match report {
                        Some(report) => self.report(report).await,
                        None => tracing::error!(%group, "unexpected response from the coordinator's log"),
                    };
                }
            }
        }
    }

    async fn finish(self, shard: GroupId, finish: Finish) {
        let ask = PeerRequest::Propose(Request::anonymous(Body::Finish(finish)));
        loop {
            match self.router.ask(shard, &ask, Instant::now() + DELIVERY).await {
                Ok(_) => return self.report(Report::Acknowledged(finish, shard)).await,
                // Only commits have to be acknowledged. A participant that misses an abort asks for the outcome.
                Err(_) if !finish.commit => return,
                Err(e) => {
                    tracing::warn!(%shard, attempt = %finish.attempt, "commit not delivered yet: {e:?}");
                }
            }
        }
    }
}

impl Driver {
    fn delivery(&self) -> Delivery {
        Delivery {
            router: self.router.clone(),
            reports: self.reports.clone(),
            term: self.term(),
        }
    }

    pub(super) fn deliver_prepare(&self, shard: GroupId, prepare: Box<Prepare>) {
        let (attempt, deadline) = (prepare.attempt, self.deadline(prepare.deadline));
        let request = Request::anonymous(Body::Prepare(prepare.clone()));
        let waiters = self
            .leading
            .as_ref()
            .and_then(|leading| leading.waiters.get(&attempt.txn));
        let caller = waiters.map(|waiters| waiters.caller.clone()).unwrap_or_default();
        self.delivery().begin(shard, request, move |delivery, answer| {
            match answer.and_then(PeerReply::into_vote) {
                Some((vote, messages)) => delivery.report_now(Report::Vote(attempt, shard, vote, messages)),
                _ if prepare.is_long() => {
                    spawn_unless_ending(elsewhere(delivery.prepare(shard, prepare, deadline, caller)));
                }
                _ => spawn_unless_ending(delivery.prepare(shard, prepare, deadline, caller)),
            }
        });
    }

    /// Publishes the messages of committed attempts. The driver then gets `effects` back.
    pub(super) fn deliver_messages(&self, due: Vec<(AttemptId, Vec<ChannelMessage>)>, effects: Vec<Effect>) {
        let (delivery, pubsub) = (self.delivery(), self.pubsub.clone());
        quorate_host::spawn(async move {
            let attempts = due.iter().map(|(attempt, _)| *attempt).collect();
            for (attempt, messages) in due {
                pubsub
                    .deliver(messages, Source::Commit(attempt), &delivery.router)
                    .await;
            }
            delivery.report(Report::Published(attempts, effects)).await;
        });
    }

    pub(super) fn deliver_stage(&self, stage: Box<Stage>, members: Vec<Member>, below: u64) {
        fail_point!("txn-unstaged", |_| {
            crate::rpc::failpoints::die_after_delivery("txn-unstaged");
        });
        let attempt = stage.staged.attempt;
        self.insist(stage.into_body(members), below, move |response| match response {
            Response::Staged(staged) => Some(Report::Staged(attempt, staged)),
            Response::Decision(decision) => Some(Report::Decided(attempt.txn, decision)),
            _ => None,
        });
    }

    pub(super) fn deliver_finish(&self, shard: GroupId, finish: Finish) {
        let request = Request::anonymous(Body::Finish(finish));
        self.delivery()
            .begin(shard, request, move |delivery, answer| match answer {
                Some(_) => delivery.report_now(Report::Acknowledged(finish, shard)),
                None => spawn_unless_ending(delivery.finish(shard, finish)),
            });
    }

    pub(super) fn deliver_inquiry(&self, shard: GroupId, attempt: AttemptId, deadline: Millis) {
        let (router, reports, term) = (self.router.clone(), self.reports.clone(), self.term());
        quorate_host::spawn(async move {
            let ask = PeerRequest::Propose(Request::anonymous(Body::Inquire { attempt, deadline }));
            // A staged attempt may be undecidable without this vote, and a timeout proves nothing, so this never gives up.
            loop {
                let reply = router.ask(shard, &ask, Instant::now() + DELIVERY).await;
                match reply.map(PeerReply::into_vote) {
                    Ok(Some((vote, messages))) => {
                        let _ = reports
                            .send((term, Report::Inquired(attempt, shard, vote, messages)))
                            .await;
                        return;
                    }
                    other => {
                        tracing::warn!(%shard, %attempt, "no answer yet whether the attempt is prepared: {other:?}");
                        tokio::time::sleep(TICK).await;
                    }
                }
            }
        });
    }

    pub(super) fn deliver_decide(&self, decide: Box<Decide>, below: u64) {
        let txn = decide.txn;
        self.insist(Body::Decide(decide), below, move |response| match response {
            Response::Decision(decision) => Some(Report::Decided(txn, decision)),
            Response::Staged(staged) => Some(Report::Undecided(staged)),
            _ => None,
        });
    }

    /// Proposes a stage or decide request to the coordinator's own log, until there is a response.
    fn insist(&self, body: Body, below: u64, report: impl Fn(Response) -> Option<Report> + Send + 'static) {
        let mut request = Request::anonymous(body);
        request.below = below;
        let (group, again) = (self.group.id(), request.clone());
        self.delivery().begin(group, request, move |delivery, answer| {
            let reported = match answer {
                Some(PeerReply::Response(response)) => report(response),
                _ => None,
            };
            match reported {
                Some(report) => delivery.report_now(report),
                None => spawn_unless_ending(delivery.insist(group, again, report)),
            }
        });
    }

    /// Removes acknowledged transactions from the coordinator's state. No client waits for this, so they are proposed
    /// together and share a log entry.
    pub(super) fn retire(&self, txns: Vec<TxnId>) {
        let (router, group) = (self.router.clone(), self.group.id());
        quorate_host::spawn(async move {
            let retired = txns.into_iter().map(|txn| {
                let router = &router;
                async move {
                    let ask = PeerRequest::Propose(Request::anonymous(Body::Retire(txn)));
                    while router.ask(group, &ask, Instant::now() + DELIVERY).await.is_err() {
                        tracing::debug!(%txn, "not retired yet");
                    }
                }
            });
            join_all(retired).await;
        });
    }
}
