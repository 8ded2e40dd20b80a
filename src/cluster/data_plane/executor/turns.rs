//! Takes turns on disputed keys, at the leaders of their shards (`txn/sequencer/turns.rs`).
//!
//! ```text
//!  transactions keep losing on a key ─▶ all nodes list it as disputed ─▶ each transaction on it first waits for a turn
//!                                              └── renewed whenever a WATCH that had to wait commits
//! ```
//!
//! A connection's turn lasts from `WATCH` to `EXEC` (`watching.rs`), and a batch's for one attempt. Whoever gets no turn in time goes on
//! without one, so turns only ever cost time. `conflicts.rs` decides when keys become disputed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::context::Context;
use super::losers::Losers;
use super::planner::Planner;
use super::waiters::Waiters;
use crate::data_plane::disputes::{Disputes, of_overruns, of_shard};
use crate::rpc::messages::{Failure, PeerReply, PeerRequest};
use crate::rpc::payloads::WaiterId;
use crate::rpc::router::Router;
use crate::rpc::sent::Wait;
use crate::settings::{Setting, Settings};
use quorate_base::limits::{RESERVED_MS_MAX, TURN_WAIT_MS};
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_machine::commands::Touches;
use quorate_machine::key_table::key_hash;
use quorate_machine::{Command, Condition};
use quorate_txn::Job;

/// If more keys become disputed at once, their shards do instead.
pub(super) const KEYS_MAX: usize = 64;
/// What a leader adds to a turn's time, for the reads and the commit of its holder.
const COMMIT: Duration = Duration::from_millis(200);
/// The hash on which jobs that read all keys take turns with each other, at the first shard.
const ALL_KEYS: u64 = u64::MAX;
/// Time for a node to hear of a dispute, or of the end of a turn.
const TELL: Duration = Duration::from_millis(200);

pub struct KeyTurns {
    pub(crate) router: Router,
    pub(crate) settings: Settings,
    pub(crate) disputes: Arc<Disputes>,
    pub(crate) losers: Losers,
    pub(crate) planner: Arc<Planner>,
    pub(crate) waiters: Arc<Waiters>,
}

/// The hashes of keys, each behind its shard.
pub(super) type Hashes = BTreeSet<(u16, u64)>;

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

/// Whether a condition stands for something that its client has read: by `WATCH`, after `BEGIN`, or to compare it in its `EXEC`. The others,
/// such as `LOCKCHECK`, come with no turn.
pub(super) fn is_of_read(condition: &Condition) -> bool {
    match condition {
        Condition::Held { .. } | Condition::Pending { .. } => false,
        Condition::Value { .. } => condition.compared_key().is_some(),
        _ => true,
    }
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
    /// How long a connection may keep a turn before its `EXEC`. Zero: only batches take turns.
    pub(super) fn limit(&self) -> Duration {
        Duration::from_millis(self.settings.get(Setting::WatchTurnLimit))
    }

    /// Whether any key is disputed.
    #[must_use]
    pub fn are_needed(&self) -> bool {
        !self.disputes.are_over() && !mutant::is(Mutant::NobodyTakesTurns)
    }

    pub(super) fn hashes<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
    ) -> impl Iterator<Item = (u16, u64)> {
        let ring = self.planner.ring();
        keys.map(move |key| (ring.shard_of(key), key_hash(key)))
    }

    pub(super) fn is_disputed(&self, &(shard, key): &(u16, u64)) -> bool {
        self.disputes.is_disputed(of_shard(shard)) || self.disputes.is_disputed(key)
    }

    pub(super) fn disputed<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Hashes {
        self.hashes(keys).filter(|key| self.is_disputed(key)).collect()
    }

    /// The lowest hash of a disputed one among these keys.
    #[must_use]
    pub fn first_disputed(&self, keys: &[Bytes]) -> Option<u64> {
        self.disputed(keys.iter()).first().map(|&(_, key)| key)
    }

    fn is_any_disputed<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> bool {
        self.hashes(keys).any(|key| self.is_disputed(&key))
    }

    /// Sets and returns [`Job::needs_turn`]. A job that watches a disputed key has had its chance: it would only wait for that to change.
    pub(super) fn mark(&self, job: &mut Job) -> bool {
        let watched = job
            .request
            .conditions
            .iter()
            .filter(|one| is_of_read(one))
            .filter_map(Condition::key);
        job.needs_turn = self.are_needed()
            && !job.skips_batches
            && !job.request.only_reads()
            && !watched
                .map(|key| key_hash(key))
                .any(|key| self.disputes.is_disputed(key))
            && self.is_any_disputed(keys_of(job))
            && !mutant::is(Mutant::BatchesOvertakeTurns);
        job.needs_turn
    }

    /// Lets a computed job pass the batches that wait for turns, if it only reads. Its connection may be the one that they wait for.
    pub(super) fn let_pass_if_read(&self, job: &mut Job) {
        job.skips_batches |=
            self.are_needed() && job.request.only_reads() && self.is_any_disputed(keys_of(job));
    }

    /// Waits for a turn on the disputed keys of those jobs that need one. Each comes with the time of its arrival. After a loss, the turn is
    /// also on all keys that they have `read`, and lasts as long as they need.
    pub(super) async fn take_for(
        &self,
        context: &Context,
        jobs: &[(&Job, Instant)],
        read: Option<&(Vec<Condition>, Duration)>,
    ) -> Option<Turn> {
        let marked = jobs.iter().filter(|(job, _)| job.needs_turn);
        let mut keys = self.disputed(marked.flat_map(|(job, _)| keys_of(job)));
        let mut needs = self.longest_script() * u32::from(jobs.iter().any(|(job, _)| job.is_alone));
        if let Some((read, time)) = read {
            keys.extend(self.hashes(read.iter().filter_map(Condition::key)));
            needs = *time;
        }
        for (job, _) in jobs.iter().filter(|(job, _)| job.request.has_turn) {
            // It would wait for its own connection.
            let watched = self.hashes(job.request.conditions.iter().filter_map(Condition::key));
            keys = &keys - &watched.collect();
        }
        // They may have waited for other batches already.
        let since = jobs.iter().map(|(_, arrived)| *arrived).min()?;
        self.take_behind_scripts(context, &keys, since, needs).await
    }

    /// Waits for a turn among the jobs that read all keys.
    pub(super) async fn take_on_all_keys(&self, context: &Context, since: Instant) -> Option<Turn> {
        let keys = [(0, ALL_KEYS)].into();
        self.take_behind_scripts(context, &keys, since, self.longest_script())
            .await
    }

    fn longest_script(&self) -> Duration {
        self.settings
            .script_time_limit()
            .min(Duration::from_millis(RESERVED_MS_MAX))
    }

    /// Waits for as long as a script that is ahead may run. It asks anew for each [`TURN_WAIT_MS`], so that the turns of a gateway that
    /// hangs end soon.
    async fn take_behind_scripts(
        &self,
        context: &Context,
        keys: &Hashes,
        since: Instant,
        needs: Duration,
    ) -> Option<Turn> {
        let give_up = Instant::now() + self.longest_script();
        loop {
            let asked = Instant::now();
            let turn = self.take(context, keys, since, needs).await;
            let is_refused = asked.elapsed() < Duration::from_millis(TURN_WAIT_MS);
            if turn.is_some() || is_refused || asked >= give_up || context.callers.are_abandoned() {
                return turn;
            }
        }
    }

    /// Waits for a turn, at the place of one that has waited `since` then. Its holder `needs` so long before its commit. `None`: it hasn't
    /// come in time.
    pub(super) async fn take(
        &self,
        context: &Context,
        keys: &Hashes,
        since: Instant,
        needs: Duration,
    ) -> Option<Turn> {
        let began = Instant::now();
        let mut turn = Turn {
            router: self.router.clone(),
            waiter: self.waiters.new_waiter(),
            asked: Vec::new(),
            contended: Vec::new(),
        };
        let mut by_shard = BTreeMap::<u16, Vec<u64>>::new();
        for &(shard, key) in keys {
            by_shard.entry(shard).or_default().push(key);
        }
        let (give_up, mut is_granted) = (began + Duration::from_millis(TURN_WAIT_MS), true);
        // In ascending order, so that no two turns wait for each other.
        for (shard, keys) in by_shard {
            let times = (since, give_up, needs);
            is_granted = is_granted && self.queue_at(GroupId::Shard(shard), keys, times, &mut turn).await;
        }
        context.sent.note_wait(Wait::Turn, began.elapsed());
        is_granted.then_some(turn)
    }

    /// Returns whether the shard's leader has granted the turn.
    async fn queue_at(
        &self,
        group: GroupId,
        keys: Vec<u64>,
        (since, give_up, needs): (Instant, Instant, Duration),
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
                lasts_us: micros(give_up.saturating_duration_since(Instant::now()) + needs + COMMIT),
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

    /// Counts a loss on each of these entries of the table.
    pub(super) fn note_loss(&self, entries: Vec<u64>) {
        self.tell(self.disputes.note_loss(entries));
    }

    /// Makes these keys disputed at once.
    pub(super) fn dispute<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let keys: Hashes = self.hashes(keys).collect();
        let entry = |&(shard, key): &(u16, u64)| {
            if keys.len() > KEYS_MAX {
                of_shard(shard)
            } else {
                key
            }
        };
        let entries: BTreeSet<u64> = keys.iter().map(entry).collect();
        self.dispute_entries(Vec::from_iter(entries));
    }

    pub(super) fn dispute_entries(&self, entries: Vec<u64>) {
        self.tell(self.disputes.renew(entries));
    }

    /// Whether several turns on one of these keys have just run out.
    pub(super) fn keep_running_out(&self, keys: &Hashes) -> bool {
        keys.iter()
            .any(|&(_, key)| self.disputes.is_disputed(of_overruns(key)))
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
        turn.contended.truncate(KEYS_MAX);
        self.dispute_entries(std::mem::take(&mut turn.contended));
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
