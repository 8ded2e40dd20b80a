//! Forwards a computed job that writes to its *home*, the leader of one of its shards. There it finds its values, and shares batches with
//! the jobs of all gateways instead of making them fail. All gateways rank the shards alike, so jobs on the same few keys mostly have the same
//! home. Two exceptions follow the load (`crowding.rs`):
//!
//! - A busy gateway runs small scripts on its own replica. Otherwise one node would run the Lua of all gateways.
//! - In a crowded cluster, jobs on several slots share one home. At several homes, most of their batches would run twice.
//!
//! The job travels with a number: its client's, or one of its gateway. The commit records the replies under it. So if the home doesn't
//! answer, the gateway settles the number, and then answers its client or runs the job itself.
//!
//! No result depends on where a job runs, since the conditions of its commit decide. So whatever the home can't do, it returns.

use std::cmp::Reverse;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep};

use super::crowding::Crowding;
use crate::data_plane::disputes::Disputes;
use crate::data_plane::executor::computed::runner::evals;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::number::Number as OpenNumber;
use crate::data_plane::executor::shards::options::WriteOptions;
use crate::data_plane::executor::shards::records::Records;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::jobs::{Jobs, Scheduled};
use crate::data_plane::profiles::ScriptProfiles;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::visits::{Visit, Visited};
use crate::settings::Settings;
use quorate_base::slot::slot_of;
use quorate_base::{GroupId, Micros, NodeId, Result};
use quorate_machine::key_table::key_hash;
use quorate_machine::{Command, Rules};
use quorate_txn::{Execution, Forwarded, Job, Next, Number, Outcome};

/// Texts of scripts up to this size are always sent. Longer ones are sent only if the home asks for them.
const SHORT_BYTES: usize = 128;
/// Larger jobs run at their gateways. The texts of their scripts don't count.
const JOB_BYTES_MAX: usize = 128 << 10;

/// The node that seems to be the home, and a shard that it leads.
#[derive(Clone, Copy)]
pub(crate) struct Home {
    node: NodeId,
    shard: u16,
    /// The shard for whose keys the job is forwarded.
    used: u16,
}

fn may_leave(request: &Execution) -> bool {
    let texts: usize = evals(request).flat_map(|eval| &eval.body).map(Bytes::len).sum();
    request.commands.iter().map(Command::weight).sum::<usize>() <= JOB_BYTES_MAX + texts
        && evals(request).all(|eval| eval.refuse.is_none())
}

/// `text_bytes_max`: scripts with longer texts are sent without them.
pub(crate) fn visit_of(one: &Scheduled, number: Number, text_bytes_max: usize, time: Micros) -> PeerRequest {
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
    let visit = Visit {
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
    };
    PeerRequest::Job(Box::new(visit), request.transactions.clone(), time)
}

/// A forwarded job whose home has not told the outcome.
pub(crate) struct Unanswered {
    home: Home,
    open: OpenNumber,
    coordinator: GroupId,
}

/// The time in which a home has to begin a job's last run. The other half of the timeout is for running the job at its gateway.
pub(crate) fn home_timeout(planner: &Planner) -> Duration {
    planner.request_timeout() / 2
}

pub(crate) struct Forwarder {
    pub router: Router,
    pub settings: Settings,
    pub disputes: Arc<Disputes>,
    pub crowding: Arc<Crowding>,
    pub time: Arc<ClusterTime>,
    pub profiles: Arc<ScriptProfiles>,
    pub jobs: Arc<Jobs>,
    pub planner: Arc<Planner>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
}

impl Forwarder {
    /// Where to forward a job. `None`: it runs here.
    pub(crate) fn home_of(&self, context: &Context, one: &Scheduled) -> Option<Home> {
        let Scheduled { job, profile, .. } = one;
        let has_to_stay = job.plan.is_some() || job.is_alone || job.stays || job.skips_batches;
        if has_to_stay
            || self.planner.agreed_rules() < Rules::SHARD_MEMBERS
            || context.callers.are_abandoned()
        {
            return None;
        }
        let ring = self.planner.ring();
        let shards = || job.keys.iter().map(|key| ring.shard_of(key));
        let is_here = |shard: u16| self.router.has_replica(GroupId::Shard(shard));
        let is_small = matches!(job.keys.len(), 1 | 2) && shards().all(is_here);
        let running = one.running.as_ref().filter(|_| is_small);
        let is_busy = running.is_some_and(|run| self.crowding.note_scripts(run.count_all()));
        let is_crowded = self.crowding.is_crowded();
        // Two shards need two phases anywhere, and a woken client is waited for only briefly (P19).
        let gains_little = || {
            shards().min() != shards().max()
                || is_busy && !self.profiles.have_found_keys(&job.request.commands)
        };
        let has_lost = || {
            job.conflicts > 0
                || job
                    .keys
                    .iter()
                    .any(|key| self.disputes.has_lost_on(key_hash(key)))
        };
        if (is_small && !is_crowded && gains_little() || job.request.is_blocking()) && !has_lost() {
            return None;
        }
        let only_reads = !profile.writes || job.request.only_reads();
        let used = if only_reads {
            // Any replica will do, so it leaves only if there is none here.
            shards().find(|&shard| !is_here(shard))?
        } else {
            // Without keys, nothing tells which of several shards a script needs.
            self.best_of(shards()).or((ring.shards() == 1).then_some(0))?
        };
        let is_gathered = is_crowded && !only_reads && self.can_gather(&job.keys, shards());
        let shard = if is_gathered { 0 } else { used };
        let node = self.router.leader(GroupId::Shard(shard));
        (node != self.router.me() && may_leave(&job.request)).then_some(Home { node, shard, used })
    }

    /// The shard whose leader has replicas of the most shards, and so needs the fewest round trips. Among equals, the lowest one.
    fn best_of(&self, shards: impl Iterator<Item = u16>) -> Option<u16> {
        let mut shards: SmallVec<u16, 16> = shards.collect();
        shards.sort_unstable();
        shards.dedup();
        if shards.len() < 2 {
            return shards.pop();
        }
        let map = self.router.map().get();
        let replicas_at = |node: NodeId| {
            let is_there = |(group, nodes): &(&GroupId, &Vec<NodeId>)| {
                matches!(group, GroupId::Shard(_)) && nodes.contains(&node)
            };
            map.groups.iter().filter(is_there).count()
        };
        shards
            .into_iter()
            .min_by_key(|&shard| Reverse(replicas_at(self.router.leader(GroupId::Shard(shard)))))
    }

    /// Whether the leader of shard 0 suits a job on these keys. Those of one slot have a home together anyway.
    fn can_gather(&self, keys: &[Bytes], mut shards: impl Iterator<Item = u16>) -> bool {
        let (node, map) = (self.router.leader(GroupId::Shard(0)), self.router.map());
        keys.iter().any(|key| slot_of(key) != slot_of(&keys[0]))
            && self.planner.has_leader(0)
            && shards.all(|shard| map.replicas(GroupId::Shard(shard)).contains(&node))
    }

    /// Also returns what [`Forwarder::look_up`] needs, with [`Next::LookUp`].
    pub(crate) async fn forward(
        &self,
        asked: &WriteOptions<'_>,
        one: &mut Scheduled,
        home: Home,
    ) -> (Next, Option<Unanswered>) {
        let (context, shard) = (asked.context, GroupId::Shard(home.used));
        let open = self
            .writer
            .number_for(asked, one.job.number.map_or(GroupId::ANY, |own| own.coordinator));
        let number = one.job.number.unwrap_or_else(|| Number {
            id: open.id(),
            below: open.below(),
            coordinator: {
                let hash = one.job.keys.first().map_or(0, |key| key_hash(key));
                self.planner
                    .coordinator_near(std::iter::once(home.shard), home.node, hash)
            },
            may_have_copies: false,
        });
        if one.job.number.is_some() {
            self.writer.open_sessions.note(number.id.session, shard);
        }
        if one.profile.writes {
            self.router
                .writers()
                .note_sent(shard, one.job.request.commands.len());
        }
        crate::rpc::failpoints::forwarded();
        let forwarded = self.visit(context, one, number, home).await;
        let (counts, is_unknown) = (&self.jobs.sent_home, matches!(forwarded, Forwarded::Unknown));
        counts.looked_up.add(u64::from(is_unknown));
        self.router.unanswered().add(u64::from(is_unknown));
        let next = one.job.after_forwarding(number, forwarded);
        match next {
            Next::LookUp => {
                return (
                    next,
                    Some(Unanswered {
                        home,
                        open,
                        coordinator: number.coordinator,
                    }),
                );
            }
            Next::Again => counts.returned.add(1),
            _ => counts.committed.add(1),
        }
        (next, None)
    }

    async fn visit(&self, context: &Context, one: &Scheduled, number: Number, home: Home) -> Forwarded {
        for text_bytes_max in [SHORT_BYTES, usize::MAX] {
            let request = visit_of(one, number, text_bytes_max, self.time.hybrid.latest());
            match self.ask_home(context, home, request).await {
                Some(Visited::Ran {
                    forwarded,
                    sent,
                    only_reads,
                    takes,
                    time,
                }) => {
                    context.sent.add(&sent);
                    self.time.hybrid.follow(time);
                    self.profiles
                        .note_forwarded(&one.job.request.commands, takes, only_reads);
                    return forwarded;
                }
                Some(Visited::Ended(forwarded, _)) => return forwarded,
                Some(Visited::NeedsScripts) => {}
                None => return Forwarded::Unknown,
            }
        }
        Forwarded::Returned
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

    /// Ends a look-up before it has reached the coordinator: the shard has the record, or hasn't answered.
    pub(crate) fn end_look_up(&self, unanswered: Unanswered, is_committed: bool) {
        self.jobs.sent_home.committed.add(is_committed.into());
        if !is_committed {
            self.records
                .settler
                .settle(unanswered.coordinator, unanswered.open);
        }
    }

    /// `None` if there is no answer in time, the home's shard has got another leader, or the client has given up. A home that is only
    /// busy is waited for, since giving up aborts a job with its client's number.
    async fn ask_home(&self, context: &Context, home: Home, request: PeerRequest) -> Option<Visited> {
        let shard = GroupId::Shard(home.shard);
        let asked = pin!(async {
            tokio::select! {
                biased;
                answer = self.router.try_node(home.node, shard, &request) => Some(answer),
                () = self.until_hopeless(home) => None,
            }
        });
        match context.callers.until_abandoned(asked).await?? {
            Ok(PeerReply::Visited(visited)) => Some(visited),
            // It hasn't been sent.
            Err((_, false)) => Some(Visited::RETURNED),
            _ => None,
        }
    }

    async fn until_hopeless(&self, home: Home) {
        let (shard, began) = (GroupId::Shard(home.shard), Instant::now());
        loop {
            sleep(self.planner.election_timeout()).await;
            let limit = began + home_timeout(&self.planner) + self.settings.script_time_limit();
            // Without a replica, only an answer tells this node who leads.
            let is_led = if self.router.has_replica(shard) {
                self.planner.has_leader(home.shard)
            } else {
                let soon = Instant::now() + home_timeout(&self.planner);
                Box::pin(self.router.ask(shard, &PeerRequest::Confirm, soon))
                    .await
                    .is_ok()
            };
            if !is_led || self.router.leader(shard) != home.node || Instant::now() >= limit {
                return;
            }
        }
    }
}
