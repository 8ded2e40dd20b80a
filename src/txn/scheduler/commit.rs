//! The one transaction that commits a batch ([`Commit`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{Job, Number, Tried};
use crate::{Execution, Gather, Optimistic, Plan, Ran, Transaction, Used, Work};
use quorate_base::{Error, ErrorKind, GroupId, Mutant, Reply, RequestId, RetryReason, mutant};
use quorate_machine::key_table::key_hash;
use quorate_machine::{Command, Condition, Failed, Member, Rank, RequestOption, Segment, Terms, Touches};

/// Which replies of each shard belong to one part of a commit.
type Share = Vec<(u16, Range<usize>)>;

/// How a batch is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// It has no commands. It is valid if all its conditions hold at one moment.
    Check,
    /// One entry in the log of its only shard, which also records its members.
    Write,
    /// Two-phase commit under a number of the gateway, by this coordinator if it has members.
    Shared(Option<GroupId>),
    /// Two-phase commit under the number and watermark of its only job. The replies may be those to an earlier copy.
    Own(RequestId, u64),
}

#[derive(Debug, Default)]
pub struct Commit {
    pub work: BTreeMap<u16, Work>,
    pub members: Vec<Member>,
    /// The conditions of a batch that was computed, as they were before they were split by shard.
    pub conditions: Vec<Condition>,
    /// The coordinator that records the members, if there are any.
    pub coordinator: Option<GroupId>,
    /// Whether it has the effects of jobs that have run outside the log, at a time that was chosen there.
    is_computed: bool,
    /// Whether the numbers of its members name several coordinators.
    is_mixed: bool,
    own: Option<Number>,
    shares: Vec<Share>,
    segments: BTreeMap<u16, Vec<Segment>>,
    /// The number of clients' transactions so far.
    ranks: Rank,
    /// The plan of the effects without its work, and how many commands precede those that ask for stamps.
    effects: Option<(Plan, usize)>,
}

fn asks_for_retry(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if ErrorKind::of(why) == ErrorKind::Temporary)
}

impl Commit {
    /// The commit of one request. The plan keeps only how to merge replies.
    #[must_use]
    pub fn of(request: &Execution, plan: &mut Plan) -> Commit {
        let mut commit = Commit::default();
        if request.is_pipeline {
            commit.mark(plan, request.each_transaction());
        }
        commit.mark_read(request, plan);
        commit.work = std::mem::take(&mut plan.work);
        commit.with_segments()
    }

    /// The commit of jobs that have plans. Each shard runs their commands in the order of the jobs. The plans keep only how to merge
    /// replies: if the commit fails, the jobs are planned again.
    #[must_use]
    pub fn of_plans<'a>(jobs: impl Iterator<Item = &'a mut Job>) -> Commit {
        let mut commit = Commit::default();
        for job in jobs {
            let plan = job.plan.get_or_insert_default();
            commit.mark(plan, job.request.each_transaction());
            commit.mark_read(&job.request, plan);
            let mut work = std::mem::take(&mut plan.work);
            if mutant::is(Mutant::WatchesLeftOut) {
                for work in work.values_mut() {
                    work.terms = Terms::default();
                }
            }
            commit.add(work, job.number);
        }
        commit.with_segments()
    }

    /// The commit of computed jobs. They have read what `touched` names, and `commands` repeat their effects. `plan` splits commands and
    /// conditions by shard. `transactions` are from [`Scratch::transactions`](crate::Scratch::transactions).
    ///
    /// # Errors
    /// What has become of all jobs, if there is no such commit.
    #[must_use]
    pub fn of_run(
        jobs: &[(&Job, &Ran)],
        mut commands: Vec<Command>,
        transactions: &[Transaction],
        touched: &Terms,
        used: &Used,
        plan: impl Fn(&[Command], &[Condition]) -> Option<Plan>,
    ) -> Result<Commit, Tried> {
        let plan = |commands: &[Command], conditions: &[Condition]| {
            plan(commands, conditions).ok_or(Tried::Error(Error::Again(RetryReason::Moved)))
        };
        let mut commit = Commit {
            is_computed: true,
            ..Commit::default()
        };
        // Messages and changes of whole databases don't tell which job they are of.
        let has_other_effects = commands.iter().any(|command| {
            matches!(command, Command::Publish { .. }) || !matches!(command.touches(), Touches::Keys(_))
        });
        // Without an effect, a record matters only if another copy of the job may exist, or if its client may take an error of its script
        // for one of the cluster, and ask for the outcome.
        let is_recorded = |number: &Number, ran: &Ran| {
            let has_effect = has_other_effects || !ran.written.is_empty() && !commands.is_empty();
            number.may_have_copies
                || has_effect && !mutant::is(Mutant::ForwardedUnnumbered)
                || ran.replies.iter().any(asks_for_retry)
        };
        let mut needs_coordinator = false;
        for (job, ran) in jobs.iter().filter(|(_, ran)| ran.failed.is_none()) {
            let Some(number) = job.number.filter(|number| is_recorded(number, ran)) else {
                continue;
            };
            let (key, replies) = (Optimistic::record_key(&job.request.commands), ran.replies.clone());
            let record = plan(&[Command::RecordedReplies { key, replies }], &[])?;
            needs_coordinator |= number.may_have_copies;
            commit.own = job.has_own_txn.then_some(number);
            commit.add(record.work, (!job.has_own_txn).then_some(number));
        }
        let watched = jobs.iter().filter(|_| !mutant::is(Mutant::WatchesLeftOut));
        let watched: Vec<Condition> = watched
            .flat_map(|(job, _)| job.request.conditions.clone())
            .collect();
        commit.conditions = Optimistic::conditions(&watched, touched.conditions.clone());
        let writes = commands.len();
        let shards: BTreeSet<u16> = used.shards().chain(commit.work.keys().copied()).collect();
        if needs_coordinator || shards.len() > 1 {
            commands.extend(used.ask());
        }
        let mut effects = plan(&commands, &commit.conditions)?;
        effects.add_options(&touched.options);
        commit.mark(&effects, transactions.iter().cloned());
        commit.add(std::mem::take(&mut effects.work), None);
        commit.effects = (commands.len() > writes).then_some((effects, writes));
        if !needs_coordinator {
            commit.take_shortcut();
        }
        if commit.is_mixed && !mutant::is(Mutant::CoordinatorsMixed) {
            return Err(Tried::NeedsCoordinator);
        }
        Ok(commit.with_segments())
    }

    /// Leaves the members to the commit's shard, if it has only one.
    fn take_shortcut(&mut self) {
        if self.work.len() == 1
            && !self.members.is_empty()
            && let Some(work) = self.work.values_mut().next()
        {
            let members = std::mem::take(&mut self.members);
            work.terms.options.add(RequestOption::Members(members));
            (self.coordinator, self.is_mixed) = (None, false);
        }
    }

    /// The numbers that its shard knows already, if the commit has `failed` because of them.
    #[must_use]
    pub fn used_numbers(&self, failed: &Failed) -> Option<Vec<RequestId>> {
        let members = self.work.values().next()?.terms.options.members();
        let places = failed.used_members()?.into_iter();
        places.map(|at| Some(members.get(at)?.id)).collect()
    }

    /// Notes where the transactions of the plan that is added next will end on each shard.
    fn mark(&mut self, plan: &Plan, transactions: impl Iterator<Item = Transaction>) {
        for Transaction { commands, is_strict } in transactions {
            let rank = self.ranks;
            for (shard, at) in plan.gather[commands].iter().flat_map(Gather::places) {
                let end = (self.work.get(&shard).map_or(0, |work| work.commands.len()) + at + 1) as u32;
                let segments = self.segments.entry(shard).or_default();
                match segments.last_mut() {
                    Some(last) if last.rank == rank => last.end = last.end.max(end),
                    _ => segments.push(Segment { rank, end, is_strict }),
                }
            }
            self.ranks += 1;
        }
    }

    /// Keeps the replies to the plan that is added next off the disk, if its request can simply run again when they are lost.
    fn mark_read(&self, request: &Execution, plan: &mut Plan) {
        if request.id.is_some() || !request.only_reads() {
            return;
        }
        for (shard, work) in &mut plan.work {
            let first = self.work.get(shard).map_or(0, |all| all.commands.len());
            let commands = first..first + work.commands.len();
            work.terms.options.add(RequestOption::Unrecorded(commands));
        }
    }

    fn with_segments(mut self) -> Commit {
        for (shard, segments) in std::mem::take(&mut self.segments) {
            let options = &mut self.work.entry(shard).or_default().terms.options;
            options.add(RequestOption::Segments(segments));
        }
        self
    }

    /// What has become of each job of [`Commit::of_plans`] if a strict one has failed at this shard. Its error is not its answer yet, since
    /// it may be due to the writes of earlier jobs, which are dropped.
    #[must_use]
    pub fn after_failure(&self, shard: u16, failed: &Failed) -> Vec<Tried> {
        let has_failed =
            |(of, range): &(u16, Range<usize>)| *of == shard && range.contains(&(failed.at as usize));
        let tried = |share: &Share| {
            if share.iter().any(has_failed) {
                Tried::Unfinished
            } else {
                Tried::Skipped
            }
        };
        self.shares.iter().map(tried).collect()
    }

    fn add(&mut self, work: BTreeMap<u16, Work>, number: Option<Number>) {
        let append = |(shard, part): (u16, Work)| {
            let all = self.work.entry(shard).or_default();
            let first = all.commands.len();
            all.commands.extend(part.commands);
            all.terms.append(part.terms);
            (shard, first..all.commands.len())
        };
        let share: Share = work.into_iter().map(append).collect();
        if let Some(number) = number {
            let of_group = |(shard, range): &(u16, Range<usize>)| (GroupId::Shard(*shard), range.clone());
            self.is_mixed |= *self.coordinator.get_or_insert(number.coordinator) != number.coordinator;
            self.members.push(Member {
                id: number.id,
                below: number.below,
                share: share.iter().map(of_group).collect(),
            });
        }
        self.shares.push(share);
    }

    /// Whether several shards run clients' commands, and have to do so at one time.
    #[must_use]
    pub fn needs_shared_time(&self) -> bool {
        !self.is_computed && self.work.len() > 1
    }

    #[must_use]
    pub fn protocol(&self) -> Protocol {
        // Only a log entry has a time that can be chosen.
        let needs_entry = |work: &Work| {
            !work.commands.is_empty() || work.terms.conditions.iter().any(|one| one.at().is_some())
        };
        match self.own {
            Some(number) => Protocol::Own(number.id, number.below),
            None if !self.work.values().any(needs_entry) => Protocol::Check,
            None if self.work.len() == 1 && self.members.is_empty() => Protocol::Write,
            None => Protocol::Shared(self.coordinator),
        }
    }

    /// Selects one of a node's coordinators. A gateway's batches share no keys, so they needn't queue at the same one. Their first key decides,
    /// so that batches of all gateways on a few hot keys still do. It is 0 for [`Commit::of`], since such requests may share keys.
    #[must_use]
    pub fn routing_hash(&self) -> u64 {
        let first = self.work.values().find_map(|work| work.commands.first());
        match first.filter(|_| !self.shares.is_empty()).map(Command::touches) {
            Some(Touches::Keys(keys)) => keys.first().map_or(0, |key| key_hash(key)),
            _ => 0,
        }
    }

    /// Takes the replies to the job with this index in [`Commit::of_plans`] from those of the shards.
    #[must_use]
    pub fn take_share(
        &self,
        index: usize,
        replies: &mut BTreeMap<u16, Vec<Reply>>,
    ) -> BTreeMap<u16, Vec<Reply>> {
        let take = |(shard, range): &(u16, Range<usize>)| {
            let own = replies.get_mut(shard).and_then(|all| all.get_mut(range.clone()));
            let own = own
                .into_iter()
                .flatten()
                .map(|reply| std::mem::replace(reply, Reply::Nil));
            (*shard, own.collect())
        };
        self.shares.get(index).into_iter().flatten().map(take).collect()
    }

    /// Takes the stamps for [`Used::stamped`] from the replies of the shards. `None`: the commit has asked for none.
    #[must_use]
    pub fn stamps(&self, replies: &mut BTreeMap<u16, Vec<Reply>>) -> Option<Vec<Reply>> {
        let (plan, writes) = self.effects.as_ref()?;
        let share = self.take_share(self.shares.len() - 1, replies);
        Some(plan.merge(&share).split_off(*writes))
    }
}
