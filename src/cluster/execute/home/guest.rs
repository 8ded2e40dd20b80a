//! The gateway's side: sends transactions to their home, and answers their clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fail::fail_point;
use tokio::time::Instant;

use crate::batches::{Job, Lane, Queued};
use crate::execute::alone::evals;
use crate::execute::batch::for_a_while;
use crate::execute::{Known, Outcome};
use crate::node::Node;
use crate::rpc::home::{Guest, HomeReply, HomeRequest, Offer, Offered};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::sent::Sent;
use quorate_base::limits::LARGE_BYTES;
use quorate_base::{Error, GroupId, Mutant, NodeId, mutant};
use quorate_machine::{ChannelMessage, Command};

/// Texts of scripts up to this size are always sent. Longer ones are sent only if the home asks for them.
const SHORT_BYTES: usize = 128;

/// Larger transactions run at their gateways. The texts of their scripts don't count.
const JOB_BYTES_MAX: usize = 128 << 10;

/// The node that seems to be the home, and the shard that it leads.
type Home = (NodeId, GroupId);

/// What has become of the transactions that were sent together.
enum Visited {
    Committed(Offer),
    /// None of them is ever committed by the home.
    Returned,
    /// The offer was accepted, and may be committed.
    Unknown(Offer, Error),
}

/// The size of a transaction without the texts of its scripts.
fn weight(job: &Job) -> usize {
    let commands: usize = job.request.commands.iter().map(Command::weight).sum();
    commands
        - evals(&job.request)
            .flat_map(|eval| &eval.body)
            .map(Bytes::len)
            .sum::<usize>()
}

/// Whether a transaction can run on another node.
pub(in crate::execute) fn may_leave(job: &Job) -> bool {
    weight(job) <= JOB_BYTES_MAX && evals(&job.request).all(|eval| eval.refuse.is_none())
}

/// The names of the scripts of these transactions. The set is empty if their texts are too large to be sent.
fn scripts_of(queued: &[Queued]) -> BTreeSet<&str> {
    let evals = queued.iter().flat_map(|queued| evals(&queued.job.request));
    let texts = evals.filter_map(|eval| Some((eval.sha.as_str(), eval.body.as_ref()?.len())));
    let texts: BTreeMap<&str, usize> = texts.collect();
    let fit = texts.values().sum::<usize>() <= LARGE_BYTES;
    texts.into_keys().filter(|_| fit).collect()
}

/// `missing` names the scripts whose texts the home may lack. Each is sent once, and removed from there.
fn guest(job: &Job, missing: &mut BTreeSet<&str>) -> Guest {
    let sent = |command: &Command| {
        let mut command = command.clone();
        let Command::Eval(eval) = &mut command else {
            return (command, 0);
        };
        eval.body
            .take_if(|body| !missing.remove(eval.sha.as_str()) && body.len() > SHORT_BYTES);
        let database = eval.database;
        (command, database)
    };
    Guest {
        commands: job.request.commands.iter().map(sent).collect(),
        strict: job.request.strict,
        keys: job.keys.clone(),
        seed: job.seed,
        is_guarded: evals(&job.request).any(|eval| eval.guard.is_some()),
    }
}

/// Whether the scripts were not killed meanwhile, and their client may call all that they have called at the home.
fn is_permitted(job: &Job, offered: &Offered) -> bool {
    let is_killed = job
        .running
        .iter()
        .any(|running| running.stop.load(Ordering::Relaxed));
    // All scripts of a transaction are one client's, and a guard asks for the rights that the client has now.
    let guard = evals(&job.request).find_map(|eval| eval.guard.as_ref());
    !is_killed && guard.is_none_or(|guard| offered.calls.iter().all(|call| guard.allows(call)))
}

impl Node {
    /// Sends the transactions on a group of keys to its home, until nobody waits.
    pub(in crate::execute) async fn send_home(self, group: Bytes) {
        let lane = Lane::Leaving(group.clone());
        loop {
            // Lets tasks that are ready to run add their transactions.
            tokio::task::yield_now().await;
            let Some((queued, taken)) = self.batches().take(&lane) else {
                return;
            };
            for_a_while(self.clone().send_batch(group.clone(), queued)).await;
            self.batches().leave(&lane, taken);
        }
    }

    async fn send_batch(self, group: Bytes, mut queued: Vec<Queued>) {
        // Clients that have gone need no answer.
        queued.retain(|queued| !queued.answer.is_closed());
        let counts = &self.node_state().visits.sent;
        let mut bytes = 0;
        let too_much = queued.extract_if(.., |queued| {
            bytes += weight(&queued.job);
            bytes > LARGE_BYTES
        });
        too_much.for_each(|queued| self.enter(Lane::Leaving(group.clone()), queued));
        let Some(deadline) = queued.iter().map(|queued| queued.job.deadline).max() else {
            return;
        };
        let (offer, unknown) = match self.visit(&group, &queued, deadline).await {
            Visited::Committed(offer) => (Some(offer), None),
            Visited::Unknown(offer, error) => (Some(offer), Some(error)),
            Visited::Returned => (None, None),
        };
        let sent: Arc<[Sent]> = offer.iter().flat_map(sent_for).collect();
        let mut results = offer.map(|offer| offer.results).unwrap_or_default();
        if unknown.is_none() {
            let ran = results.iter_mut().flatten();
            let messages = ran.flat_map(|offered| std::mem::take(&mut offered.messages));
            let messages = messages.map(|(channel, text)| ChannelMessage::new(channel, text));
            self.publish_after_commit(messages.collect()).await;
            counts.committed.add(results.iter().flatten().count() as u64);
        }
        results.resize(queued.len(), None);
        for (one, offered) in queued.into_iter().zip(results) {
            let outcome = match (offered, &unknown) {
                (None, _) => {
                    counts.returned.add(1);
                    self.enter(Lane::Contended(group.clone()), one);
                    continue;
                }
                (Some(_), Some(unknown)) => Err(unknown.clone()),
                (Some(offered), None) => Ok(Outcome::of(offered.replies, offered.failed)),
            };
            // Fails if the client has gone.
            let _ = one.answer.send((outcome, Arc::clone(&sent)));
        }
    }

    async fn visit(&self, group: &Bytes, queued: &[Queued], deadline: Instant) -> Visited {
        let shard = GroupId::Shard(self.ring().shard_of(group));
        let home = (self.router().leader(shard), shard);
        let run = |mut missing| HomeRequest::Run {
            group: group.clone(),
            guests: queued
                .iter()
                .map(|queued| guest(&queued.job, &mut missing))
                .collect(),
        };
        let mut reply = self.ask_home(home, run(BTreeSet::new())).await;
        if matches!(reply, Some(HomeReply::NeedsScripts)) {
            reply = self.ask_home(home, run(scripts_of(queued))).await;
        }
        // The home gives up after a few offers.
        while let Some(HomeReply::Offer(offer)) = reply {
            let mut results = queued.iter().zip(&offer.results);
            if !results.all(|(queued, offered)| offered.iter().all(|it| is_permitted(&queued.job, it))) {
                self.leave(home, offer.ticket);
                break;
            }
            fail_point!("guest-offered", |_| std::process::abort());
            reply = self.ask_home(home, HomeRequest::Accept(offer.ticket)).await;
            let known = match (&reply, offer.txn) {
                (Some(HomeReply::Committed), _) => Known::Committed,
                (None | Some(HomeReply::Unknown), Some(txn))
                    if !mutant::is(Mutant::SilentHomeTakenForAbort) =>
                {
                    self.node_state().visits.sent.looked_up.add(queued.len() as u64);
                    let left = deadline.saturating_duration_since(Instant::now());
                    self.wait_for(txn, left).await
                }
                _ => Known::Aborted,
            };
            if let (Known::UnknownYet, Some(id)) = (known, offer.txn) {
                // The offer isn't left, so that clients can ask for the id.
                let why = format!(
                    "node {} executed the request but did not report the outcome",
                    home.0
                );
                return Visited::Unknown(offer, Error::Unknown { id, why });
            }
            self.leave(home, offer.ticket);
            if known == Known::Committed {
                return Visited::Committed(offer);
            }
        }
        Visited::Returned
    }

    /// How long a gateway waits for an answer of the home: the time of an election. By then, a home that has failed has a successor.
    pub(super) fn home_timeout(&self) -> Duration {
        Duration::from_millis(self.config().timeouts.election_max_ms)
    }

    /// `None` if there is no answer in time.
    async fn ask_home(&self, (node, shard): Home, request: HomeRequest) -> Option<HomeReply> {
        let limit = Instant::now() + self.home_timeout();
        match self
            .router()
            .ask_member(node, shard, &PeerRequest::Home(request), limit)
            .await?
        {
            PeerReply::Home(reply) => Some(reply),
            _ => None,
        }
    }

    fn leave(&self, home: Home, ticket: u64) {
        let node = self.clone();
        // If it doesn't arrive, the home forgets the offer later.
        quorate_host::spawn(async move { node.ask_home(home, HomeRequest::Leave(ticket)).await });
    }
}

/// What the clients have waited for, for the slow log.
fn sent_for(offer: &Offer) -> impl Iterator<Item = Sent> + use<> {
    let ran = Sent::Ran(Duration::from_micros(offer.ran_us));
    std::iter::once(ran).chain(offer.txn.map(Sent::Shared))
}
