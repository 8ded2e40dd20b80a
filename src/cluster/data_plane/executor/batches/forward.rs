//! Forwards jobs on contended keys to one node, so that those of all gateways share batches instead of taking turns. That node, the *home*
//! of a group of keys, is the leader of the shard that has the group's name. Without forwarding, BullMQ with clients on all nodes has about
//! half the throughput.
//!
//! The job travels with a number: its client's, or one of its gateway. The commit records the replies under it. So if the home doesn't
//! answer, the gateway settles the number, and then answers its client or runs the job itself. A job that has to run alone is returned.
//!
//! Two nodes may both take themselves for the home. That costs only speed: their batches take turns, and the commits' conditions decide.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::data_plane::blocking::contention::Contention;
use crate::data_plane::executor::computed::runner::evals;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::number::Number as OpenNumber;
use crate::data_plane::executor::shards::options::WriteOptions;
use crate::data_plane::executor::shards::records::Records;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::jobs::{Jobs, Scheduled};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::visits::{Visit, Visited};
use quorate_base::{GroupId, NodeId, Result};
use quorate_machine::Command;
use quorate_txn::{Execution, Forwarded, Job, Next, Number, Outcome};

/// Texts of scripts up to this size are always sent. Longer ones are sent only if the home asks for them.
const SHORT_BYTES: usize = 128;
/// Larger jobs run at their gateways. The texts of their scripts don't count.
const JOB_BYTES_MAX: usize = 128 << 10;

/// The node that seems to be the home, and the shard that it leads.
#[derive(Clone, Copy)]
pub(crate) struct Home {
    node: NodeId,
    shard: u16,
}

fn may_leave(request: &Execution) -> bool {
    let texts: usize = evals(request).flat_map(|eval| &eval.body).map(Bytes::len).sum();
    request.commands.iter().map(Command::weight).sum::<usize>() <= JOB_BYTES_MAX + texts
        && request.transactions.is_empty()
        && evals(request).all(|eval| eval.refuse.is_none())
}

/// `text_bytes_max`: scripts with longer texts are sent without them.
pub(crate) fn visit_of(one: &Scheduled, number: Number, text_bytes_max: usize) -> PeerRequest {
    let request = &one.job.request;
    let sent = |command: &Command| {
        let mut command = command.clone();
        let Some(eval) = command.eval_mut() else {
            return (command, 0);
        };
        eval.body.take_if(|body| body.len() > text_bytes_max);
        let database = eval.database;
        (command, database)
    };
    PeerRequest::Visit(Box::new(Visit {
        gateway: one.gateway,
        commands: request.commands.iter().map(sent).collect(),
        conditions: request.conditions.clone(),
        strict: request.strict,
        never_waits: request.never_waits(),
        is_pipeline: request.is_pipeline,
        keys: one.job.keys.clone(),
        seed: one.seed,
        number,
        user: evals(request).find_map(|eval| Some(eval.guard.as_ref()?.user().clone())),
    }))
}

/// A forwarded job whose home has not told the outcome.
pub(crate) struct Unanswered {
    home: Home,
    open: OpenNumber,
    coordinator: GroupId,
}

/// The longest time for which a gateway waits for a home. The other half of the timeout is for running the job here.
pub(crate) fn home_timeout(planner: &Planner) -> Duration {
    planner.request_timeout() / 2
}

pub(crate) struct Forwarder {
    pub router: Router,
    pub contention: Arc<Contention>,
    pub jobs: Arc<Jobs>,
    pub planner: Arc<Planner>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
}

impl Forwarder {
    /// Where to forward a job. `None`: it runs here.
    pub(crate) fn home_of(&self, context: &Context, job: &Job) -> Option<Home> {
        if job.plan.is_some()
            || job.is_alone
            || job.stays
            || job.skips_batches
            || context.callers.are_abandoned()
        {
            return None;
        }
        let group = self.contention.group_of(&job.keys)?;
        let (node, shard) = (
            self.planner.home_node(&group),
            self.planner.ring().shard_of(&group),
        );
        let leaves = node != self.router.me() && may_leave(&job.request);
        leaves.then_some(Home { node, shard })
    }

    /// Also returns what [`Forwarder::look_up`] needs, with [`Next::LookUp`].
    pub(crate) async fn forward(
        &self,
        asked: &WriteOptions<'_>,
        one: &mut Scheduled,
        home: Home,
    ) -> (Next, Option<Unanswered>) {
        let context = asked.context;
        let coordinator = match one.job.number {
            Some(number) => number.coordinator,
            None => self.planner.coordinator_near(std::iter::once(home.shard), 0),
        };
        let open = self.writer.number_for(asked, coordinator);
        let number = Number {
            id: open.id(),
            below: open.below(),
            coordinator,
            is_clients: one.job.number.is_some(),
        };
        crate::rpc::failpoints::forwarded();
        let mut visited = self
            .ask_home(context, home, visit_of(one, number, SHORT_BYTES))
            .await;
        if matches!(visited, Some(Visited::NeedsScripts)) {
            visited = self
                .ask_home(context, home, visit_of(one, number, usize::MAX))
                .await;
        }
        let forwarded = match visited {
            Some(Visited::Ended(forwarded, sent)) => {
                context.sent.add(&sent);
                forwarded
            }
            Some(Visited::NeedsScripts) => Forwarded::Returned,
            None => Forwarded::Unknown,
        };
        let (counts, is_unknown) = (&self.jobs.sent_home, matches!(forwarded, Forwarded::Unknown));
        counts.looked_up.add(u64::from(is_unknown));
        self.router.unanswered().add(u64::from(is_unknown));
        let next = one.job.after_forwarding(forwarded);
        match next {
            Next::LookUp => {
                return (
                    next,
                    Some(Unanswered {
                        home,
                        open,
                        coordinator,
                    }),
                );
            }
            Next::Again => counts.returned.add(1),
            _ => counts.committed.add(1),
        }
        (next, None)
    }

    /// Settles the number under which a job was forwarded. Returns its outcome if the home has committed it.
    pub(crate) async fn look_up(
        &self,
        context: &Context,
        job: &Job,
        unanswered: Unanswered,
    ) -> Result<Option<Outcome>> {
        let Unanswered {
            home,
            open,
            coordinator,
        } = unanswered;
        let why = format!(
            "node {} was asked to execute the request, and did not report the outcome",
            home.node
        );
        let recorded = self
            .records
            .settle_number(context, job, open, coordinator, why)
            .await?;
        let counts = &self.jobs.sent_home;
        recorded
            .as_ref()
            .map_or(&counts.returned, |_| &counts.committed)
            .add(1);
        Ok(recorded)
    }

    /// `None` if there is no answer in time, the home's shard has got another leader, or the client has given up. A home that is only
    /// busy is waited for, since giving up aborts a job with its client's number.
    async fn ask_home(&self, context: &Context, home: Home, request: PeerRequest) -> Option<Visited> {
        let (shard, limit) = (
            GroupId::Shard(home.shard),
            Instant::now() + home_timeout(&self.planner),
        );
        let election = self.planner.election_timeout();
        let mut asked = pin!(self.router.ask_member(home.node, shard, &request, limit));
        loop {
            match timeout(election, context.callers.until_abandoned(&mut asked)).await {
                Ok(Some(Some(PeerReply::Visited(visited)))) => return Some(visited),
                Err(_) if self.router.leader(shard) == home.node => {}
                _ => return None,
            }
        }
    }
}
