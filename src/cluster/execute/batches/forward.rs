//! Forwards jobs on contended keys to one node, so that those of all gateways share batches instead of taking turns. That node, the *home*
//! of a group of keys, is the leader of the shard that has the group's name. Without forwarding, BullMQ with clients on all nodes has about
//! half the throughput.
//!
//! The job travels with a number: its client's, or one of its gateway. The commit records the replies under it. So if the home doesn't
//! answer, the gateway settles the number, and then answers its client or runs the job itself. A job that has to run alone is returned.
//!
//! Two nodes may both take themselves for the home. That costs only speed: their batches take turns, and the commits' conditions decide.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout, timeout_at};

use super::schedule::Batches;
use crate::blocking::contention::Contention;
use crate::execute::computed::runner::evals;
use crate::execute::planner::Planner;
use crate::execute::shards::moved::Waits;
use crate::execute::shards::records::Records;
use crate::execute::shards::writer::Writer;
use crate::jobs::{Jobs, Scheduled};
use crate::rpc::known_users::KnownUsers;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::visits::{Visit, Visited};
use crate::rpc::{caller, sent};
use crate::scripts::Scripts;
use quorate_base::{GroupId, NodeId, Result, fail_point};
use quorate_machine::commands::Guard;
use quorate_machine::{Command, Rules};
use quorate_txn::{Execution, Forwarded, Job, Next, Number, Outcome};

/// Texts of scripts up to this size are always sent. Longer ones are sent only if the home asks for them.
const SHORT_BYTES: usize = 128;
/// Larger jobs run at their gateways. The texts of their scripts don't count.
const JOB_BYTES_MAX: usize = 128 << 10;
/// A home runs a job again only for so long, since only its gateway knows whether the client still waits.
const RETRIES: Duration = Duration::from_millis(500);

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
fn visit_of(one: &Scheduled, number: Number, text_bytes_max: usize) -> PeerRequest {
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

/// The request that a home runs, still without its commands.
fn request_of(visit: &Visit) -> Execution {
    Execution {
        conditions: visit.conditions.clone(),
        exec: visit.never_waits,
        strict: visit.strict,
        is_pipeline: visit.is_pipeline,
        ..Execution::default()
    }
}

/// Makes the guard for scripts of the user with this name. `None`: there is no such user.
pub(crate) type Guards = Box<dyn Fn(&KnownUsers, &Bytes) -> Option<Guard> + Send + Sync>;

pub(crate) struct Forwarder {
    pub router: Router,
    pub users: KnownUsers,
    pub scripts: Scripts,
    pub contention: Arc<Contention>,
    pub jobs: Arc<Jobs>,
    pub planner: Arc<Planner>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
    pub batches: Arc<Batches>,
    /// Set when the node begins to serve clients.
    pub guards: OnceLock<Guards>,
}

impl Forwarder {
    /// Where to forward a job. `None`: it runs here.
    pub(crate) fn home_of(&self, job: &Job) -> Option<Home> {
        if job.plan.is_some() || job.is_alone || job.stays || caller::is_abandoned() {
            return None;
        }
        let group = self.contention.group_of(&job.keys)?;
        let (node, shard) = (
            self.planner.home_node(&group),
            self.planner.ring().shard_of(&group),
        );
        let leaves = node != self.router.me()
            && self.planner.agreed_rules() >= Rules::NUMBERED_BATCHES
            && may_leave(&job.request);
        leaves.then_some(Home { node, shard })
    }

    pub(crate) async fn forward(
        &self,
        mut one: Box<Scheduled>,
        home: Home,
    ) -> Result<(Box<Scheduled>, Next)> {
        let coordinator = match one.job.number {
            Some(number) => number.coordinator,
            None => self.planner.coordinator_near(std::iter::once(home.shard), 0),
        };
        let open = self.writer.number(one.job.request.id, coordinator);
        let number = Number {
            id: open.id(),
            below: open.below(),
            coordinator,
            is_clients: one.job.number.is_some(),
        };
        crate::rpc::failpoints::forwarded();
        let mut visited = self.ask_home(home, visit_of(&one, number, SHORT_BYTES)).await;
        if matches!(visited, Some(Visited::NeedsScripts)) {
            visited = self.ask_home(home, visit_of(&one, number, usize::MAX)).await;
        }
        let forwarded = match visited {
            Some(Visited::Ended(forwarded, sent)) => {
                sent::add(&sent);
                forwarded
            }
            Some(Visited::NeedsScripts) => Forwarded::Returned,
            None => Forwarded::Unknown,
        };
        let (counts, is_unknown) = (&self.jobs.sent_home, matches!(forwarded, Forwarded::Unknown));
        counts.looked_up.add(u64::from(is_unknown));
        self.router.unanswered().add(u64::from(is_unknown));
        let next = match one.job.after_forwarding(forwarded) {
            Next::LookUp => {
                let why = format!(
                    "node {} was asked to execute the request, and did not report the outcome",
                    home.node
                );
                let recorded = self
                    .records
                    .settle_number(&one.job, open, coordinator, why)
                    .await?;
                recorded.map_or(Next::Again, |outcome| Next::Answer(Ok(outcome)))
            }
            next => next,
        };
        match next {
            Next::Again => counts.returned.add(1),
            _ => counts.committed.add(1),
        }
        Ok((one, next))
    }

    /// The longest time for which a gateway waits for a home. The other half of the timeout is for running the job here.
    fn home_timeout(&self) -> Duration {
        self.planner.request_timeout() / 2
    }

    /// `None` if there is no answer in time, the home's shard has got another leader, or the client has given up. A home that is only
    /// busy is waited for, since giving up aborts a job with its client's number.
    async fn ask_home(&self, home: Home, request: PeerRequest) -> Option<Visited> {
        let (shard, limit) = (GroupId::Shard(home.shard), Instant::now() + self.home_timeout());
        let election = self.planner.election_timeout();
        let mut asked = pin!(self.router.ask_member(home.node, shard, &request, limit));
        loop {
            match timeout(election, caller::until_abandoned(&mut asked)).await {
                Ok(Some(Some(PeerReply::Visited(visited)))) => return Some(visited),
                Err(_) if self.router.leader(shard) == home.node => {}
                _ => return None,
            }
        }
    }

    /// Runs a job that another gateway has forwarded.
    pub(crate) async fn host(self: Arc<Self>, visit: Visit) -> Visited {
        let deadline = Instant::now() + self.home_timeout();
        let one = match self.admit(visit, deadline) {
            Ok(one) => one,
            Err(refused) => return refused,
        };
        sent::remembering(async {
            // By then the gateway has stopped waiting.
            let ended = timeout_at(deadline, self.host_job(one)).await;
            let forwarded = ended.ok().and_then(Result::ok).unwrap_or(Forwarded::Unknown);
            if matches!(forwarded, Forwarded::Ended(Outcome::Replies(_))) {
                fail_point!("home-committed", |_| std::process::abort());
            }
            Visited::Ended(forwarded, sent::shared().to_vec())
        })
        .await
    }

    async fn host_job(&self, mut one: Box<Scheduled>) -> Result<Forwarded> {
        fail_point!("home-visited", |_| std::process::abort());
        let (mut waits, last_try) = (Waits::until(one.deadline), Instant::now() + RETRIES);
        loop {
            let next;
            (one, next) = self.batches.try_job(one).await?;
            let next = self.batches.prepare_again(&one, next, &mut waits).await;
            if let Some(forwarded) = one.job.at_home(&next) {
                return Ok(forwarded);
            }
            if Instant::now() > last_try {
                return Ok(Forwarded::Returned);
            }
        }
    }

    /// Makes a job of a visit, with the texts of its scripts and the rights of its user.
    fn admit(&self, visit: Visit, deadline: Instant) -> std::result::Result<Box<Scheduled>, Visited> {
        let complete = |(mut command, database): (Command, u16)| {
            if let Some(eval) = command.eval_mut() {
                eval.database = database;
                match (&eval.function, &eval.body) {
                    (Some(_), _) => {}
                    (None, Some(body)) => self.scripts.learn_passing(&eval.sha, body),
                    (None, None) => eval.body = Some(self.scripts.find(&eval.sha)?),
                }
            }
            Some(command)
        };
        let mut request = request_of(&visit);
        let commands: Option<_> = visit.commands.into_iter().map(complete).collect();
        request.commands = commands.ok_or(Visited::NeedsScripts)?;
        let mut one = self
            .batches
            .scheduled(Job::forwarded(request, visit.number, visit.keys), deadline);
        (one.seed, one.gateway) = (visit.seed, visit.gateway);
        if let (Some(user), Some(running)) = (visit.user, &one.running) {
            let guard = self.guest_guard(user, Arc::clone(&running.stop));
            let guard = guard.ok_or(Visited::Ended(Forwarded::Returned, Vec::new()))?;
            for command in &mut one.job.request.commands {
                if let Some(eval) = command.eval_mut() {
                    eval.guard = Some(guard.clone());
                }
            }
        }
        Ok(one)
    }

    /// A guard that stops a script at the first call that its user may not make. The script then runs at its gateway, which logs the
    /// refusal with the client. `None` if the user isn't known here.
    fn guest_guard(&self, user: Bytes, stop: Arc<AtomicBool>) -> Option<Guard> {
        let rights = self.guards.get()?(&self.users, &user)?;
        Some(Guard::new(user, move |command, calls| {
            let checked = rights.check(command);
            stop.fetch_or(calls && checked.is_err(), Ordering::Relaxed);
            checked
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profiles::ScriptProfile;
    use quorate_base::RequestId;
    use quorate_machine::commands;

    #[test]
    fn a_move_that_never_waits_yields_to_blocked_clients_at_its_home_too() {
        let id = RequestId { session: 1, seq: 1 };
        let number = Number {
            id,
            below: 1,
            coordinator: GroupId::Coordinator(0),
            is_clients: false,
        };
        let spec = commands::find(b"brpoplpush").expect("a command");
        let command = commands::parse(spec, &["a", "b", "0"].map(Bytes::from)).expect("valid");
        for (exec, id, yields) in [
            (false, None, false),
            (true, None, true),
            (false, Some((id, 1)), true),
        ] {
            let request = Execution {
                commands: vec![command.clone()],
                id,
                exec,
                ..Execution::default()
            };
            let one = Scheduled {
                job: Job::new(request, None),
                client: None,
                order: 0,
                running: None,
                seed: 0,
                profile: ScriptProfile::default(),
                deadline: Instant::now(),
                lead: None,
                reservation: None,
                gateway: 1,
            };
            let PeerRequest::Visit(visit) = visit_of(&one, number, 0) else {
                unreachable!("it makes a visit")
            };
            let at_home = Execution {
                commands: one.job.request.commands,
                ..request_of(&visit)
            };
            assert_eq!(at_home.yields_after(0), yields, "{exec} {id:?}");
        }
    }
}
