//! Takes turns on disputed keys, at the leaders of their shards (`txn/sequencer/turns.rs`).
//!
//! ```text
//!  WATCH or scripts keep losing on a key ─▶ all nodes list it as disputed ─▶ each transaction on it first waits for a turn
//!                                                  └── renewed whenever a WATCH that had to wait commits
//! ```
//!
//! A connection's turn lasts from `WATCH` to `EXEC` (`watching.rs`), and a batch's for one attempt. Whoever gets no turn in time goes on
//! without one, so turns only ever cost time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::context::Context;
use super::planner::Planner;
use super::waiters::Waiters;
use crate::data_plane::blocking::disputes::Disputes;
use crate::rpc::messages::{Failure, PeerReply, PeerRequest};
use crate::rpc::payloads::WaiterId;
use crate::rpc::router::Router;
use crate::rpc::sent::Wait;
use crate::settings::{Setting, Settings};
use quorate_base::limits::TURN_WAIT_MS;
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_machine::commands::Touches;
use quorate_machine::key_table::key_hash;
use quorate_machine::{Command, Condition};
use quorate_txn::Job;

/// A loss on more keys makes none of them disputed.
pub(super) const KEYS_MAX: usize = 64;
/// What a leader adds to a turn's time, for the reads and the commit of its holder.
const COMMIT: Duration = Duration::from_millis(200);
/// Time for a node to hear of a dispute, or of the end of a turn.
const TELL: Duration = Duration::from_millis(200);

pub struct KeyTurns {
    pub(crate) router: Router,
    pub(crate) settings: Settings,
    pub(crate) disputes: Arc<Disputes>,
    /// Counts the turns of this node's connections that have run out, as if they were losses.
    pub(crate) overruns: Arc<Disputes>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) waiters: Arc<Waiters>,
}

/// The hashes of disputed keys, by their shards.
pub(super) type Disputed = BTreeMap<u16, Vec<u64>>;

/// A turn on some keys. It ends when this is dropped.
pub struct Turn {
    router: Router,
    waiter: WaiterId,
    /// The leaders that may have it in their queues.
    asked: Vec<(GroupId, NodeId)>,
    /// The keys at which others were ahead of it.
    contended: Vec<u64>,
}

impl Turn {
    /// Tells which commands its holder commits. Only the disputes of the keys that they write are renewed.
    pub fn use_for<'a>(&mut self, commands: impl Iterator<Item = &'a Command>) {
        let written = written_by(commands);
        self.contended.retain(|key| written.contains(key));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        for (group, node) in self.asked.drain(..) {
            let (router, leave) = (self.router.clone(), PeerRequest::Leave(self.waiter));
            quorate_host::spawn_unless_ending(async move {
                // Without this message, the turn ends by its time.
                router
                    .ask_member(node, group, &leave, Instant::now() + TELL)
                    .await;
            });
        }
    }
}

/// Whether `WATCH` or a read after `BEGIN` has set this condition. The others, such as `LOCKCHECK` and `IFEQ`, come with no turn.
pub(super) fn is_of_watch(condition: &Condition) -> bool {
    !matches!(
        condition,
        Condition::Held { .. } | Condition::Pending { .. } | Condition::Value { .. }
    )
}

fn named_by(command: &Command) -> impl Iterator<Item = &Bytes> {
    let keys = match command.touches() {
        Touches::Keys(keys) => Some(keys),
        Touches::Everything | Touches::Shard(_) => None,
    };
    keys.into_iter().flatten()
}

/// The keys that a job names, and those that its scripts have found.
fn keys_of(job: &Job) -> impl Iterator<Item = &Bytes> {
    job.request.commands.iter().flat_map(named_by).chain(&job.keys)
}

/// The hashes of the keys that these commands may write.
pub(super) fn written_by<'a>(commands: impl Iterator<Item = &'a Command>) -> BTreeSet<u64> {
    let keys = commands.filter(|command| command.is_write()).flat_map(named_by);
    keys.map(|key| key_hash(key)).collect()
}

impl KeyTurns {
    /// How long a connection may keep a turn before its `EXEC`. Zero: there are no turns.
    pub(super) fn limit(&self) -> Duration {
        Duration::from_millis(self.settings.get(Setting::WatchTurnLimit))
    }

    fn are_on(&self) -> bool {
        !self.limit().is_zero() && !mutant::is(Mutant::NobodyTakesTurns)
    }

    /// Whether any key is disputed.
    pub(super) fn are_needed(&self) -> bool {
        !self.disputes.are_over() && self.are_on()
    }

    pub(super) fn disputed<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Disputed {
        let mut keys: Vec<_> = keys.map(|key| (key_hash(key), key)).collect();
        self.disputes.keep_disputed(&mut keys);
        keys.sort_unstable();
        keys.dedup();
        let (ring, mut disputed) = (self.planner.ring(), Disputed::new());
        for (hash, key) in keys {
            disputed.entry(ring.shard_of(key)).or_default().push(hash);
        }
        disputed
    }

    fn is_any_disputed<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> bool {
        !self.disputed(keys).is_empty()
    }

    /// Sets and returns [`Job::needs_turn`]. A job that watches a disputed key has had its chance: it would only wait for that to change.
    pub(super) fn mark(&self, job: &mut Job) -> bool {
        let watched = job
            .request
            .conditions
            .iter()
            .filter(|one| is_of_watch(one))
            .filter_map(Condition::key);
        job.needs_turn = self.are_needed()
            && !job.skips_batches
            && !job.request.only_reads()
            && !self.is_any_disputed(watched)
            && self.is_any_disputed(keys_of(job))
            && !mutant::is(Mutant::BatchesOvertakeTurns);
        job.needs_turn
    }

    /// Lets a computed job pass the batches that wait for turns, if it only reads. Its connection may be the one that they wait for.
    pub(super) fn let_pass_if_read(&self, job: &mut Job) {
        job.skips_batches |=
            self.are_needed() && job.request.only_reads() && self.is_any_disputed(keys_of(job));
    }

    /// Waits for a turn on the disputed keys of those jobs that need one. Each comes with the time of its arrival.
    pub(super) async fn take_for(&self, context: &Context, jobs: &[(&Job, Instant)]) -> Option<Turn> {
        let jobs = || jobs.iter().filter(|(job, _)| job.needs_turn);
        let disputed = self.disputed(jobs().flat_map(|(job, _)| keys_of(job)));
        // They may have waited for other batches already.
        self.take(context, disputed, jobs().map(|(_, arrived)| *arrived).min()?)
            .await
    }

    /// Waits for a turn, at the place of one that has waited `since` then. `None`: it hasn't come in time.
    pub(super) async fn take(&self, context: &Context, disputed: Disputed, since: Instant) -> Option<Turn> {
        let began = Instant::now();
        let mut turn = Turn {
            router: self.router.clone(),
            waiter: self.waiters.new_waiter(),
            asked: Vec::new(),
            contended: Vec::new(),
        };
        let (give_up, mut is_granted) = (began + Duration::from_millis(TURN_WAIT_MS), true);
        // In ascending order, so that no two turns wait for each other.
        for (shard, keys) in disputed {
            is_granted = is_granted
                && self
                    .queue_at(GroupId::Shard(shard), keys, (since, give_up), &mut turn)
                    .await;
        }
        context.sent.note_wait(Wait::Turn, began.elapsed());
        is_granted.then_some(turn)
    }

    /// Returns whether the shard's leader has granted the turn.
    async fn queue_at(
        &self,
        group: GroupId,
        keys: Vec<u64>,
        (since, give_up): (Instant, Instant),
        turn: &mut Turn,
    ) -> bool {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut node = self.router.leader(group);
        for _ in 0..2 {
            let request = PeerRequest::Turn {
                waiter: turn.waiter,
                keys: keys.clone(),
                waited_us: micros(since.elapsed()),
                // It may have to wait at further shards.
                lasts_us: micros(give_up.saturating_duration_since(Instant::now()) + self.limit() + COMMIT),
            };
            turn.asked.push((group, node));
            match tokio::time::timeout_at(give_up, self.router.try_node(node, group, &request)).await {
                Ok(Ok(PeerReply::Granted { has_waited })) => {
                    turn.contended.extend(keys.iter().filter(|_| has_waited));
                    return true;
                }
                Ok(Err((Failure::NotLeader(Some(leader)), _))) => node = leader,
                _ => break,
            }
        }
        false
    }

    /// Whether a loss on so many keys counts. Of more, most have had no part in it.
    pub(super) fn counts_loss_on(&self, count: usize) -> bool {
        count <= KEYS_MAX && self.are_on()
    }

    /// Counts a loss on each of these keys.
    pub(super) fn note_loss<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let keys: Vec<u64> = keys.map(|key| key_hash(key)).collect();
        if self.counts_loss_on(keys.len()) {
            self.tell(self.disputes.note_loss(keys));
        }
    }

    /// Makes the keys with these hashes disputed at once.
    pub(super) fn dispute(&self, keys: Vec<u64>) {
        if self.counts_loss_on(keys.len()) {
            self.tell(self.disputes.renew(keys));
        }
    }

    /// Whether several turns on one of these keys have just run out.
    pub(super) fn keep_running_out(&self, keys: &Disputed) -> bool {
        let mut keys: Vec<_> = keys.values().flatten().map(|key| (*key, ())).collect();
        self.overruns.keep_disputed(&mut keys);
        !keys.is_empty()
    }

    /// Waits for as long as one turn takes. A transaction without one then loses against the holder, and not the other way round. If
    /// nobody commits meanwhile, it still succeeds.
    pub(super) async fn let_holder_commit(&self, context: &Context) {
        let time = self.limit() + COMMIT;
        tokio::time::sleep(time).await;
        context.sent.note_wait(Wait::Turn, time);
    }

    /// Ends the turn of a `WATCH` that has committed. Turns prevent losses, so only its wait shows that the dispute goes on.
    pub fn end_committed(&self, mut turn: Turn) {
        self.tell(self.disputes.renew(std::mem::take(&mut turn.contended)));
    }

    fn tell(&self, keys: Vec<u64>) {
        if keys.is_empty() {
            return;
        }
        let router = self.router.clone();
        quorate_host::spawn(async move {
            let (request, limit) = (PeerRequest::Disputed(keys), Instant::now() + TELL);
            // A node that misses it learns from its own losses.
            router.ask_nodes(router.linked(), &request, limit).await;
        });
    }
}
