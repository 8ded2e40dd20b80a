//! Where a request goes and how long it may take, by what this node knows. Nothing here waits or sends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::rpc::agreed::Agreed;
use crate::rpc::router::Router;
use quorate_base::limits::THREADS_PER_COORDINATOR;
use quorate_base::measures::Count;
use quorate_base::{GroupId, Mutant, NodeId, RequestId, RetryReason, mutant};
use quorate_config::Config;
use quorate_machine::{Command, Condition, RequestOption, Rules, Touches, Yield};
use quorate_ring::Ring;
use quorate_txn::{Job, Optimistic, Plan, Work, coordinator_among};

pub struct Planner {
    pub(crate) router: Router,
    pub(crate) config: Arc<Config>,
    pub(crate) agreed: Agreed,
    /// How often requests were planned again, in the order of [`RetryReason::ALL`].
    pub(crate) retried: [Count; RetryReason::ALL.len()],
}

impl Planner {
    /// Which shard has which slot, by the newest cluster map that this node has seen. Take it once for all keys of a request, or they may
    /// be looked up in different rings.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        let map = self.router.map();
        // A mutant's second node starts with a wrong ring, and keeps it.
        if mutant::is(Mutant::StaleRing) && self.router.me() == 2 {
            return Arc::clone(map.founding());
        }
        map.ring()
    }

    /// The ring of the cluster's first start. Cursors of `SCAN` follow it.
    #[must_use]
    pub fn first_ring(&self) -> &Ring {
        self.router.map().founding()
    }

    #[must_use]
    pub fn databases(&self) -> u16 {
        self.config.cluster.databases
    }

    /// The rules that all groups follow, or are about to.
    pub(crate) fn agreed_rules(&self) -> Rules {
        self.agreed.get()
    }

    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.config.timeouts.request_ms)
    }

    pub(crate) fn txn_timeout(&self) -> Duration {
        Duration::from_millis(self.config.timeouts.txn_ms)
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.config.timeouts.election_max_ms)
    }

    /// Whether the cluster has a node with this id, or had one that was removed.
    #[must_use]
    pub fn has_had(&self, node: NodeId) -> bool {
        let map = self.router.map().get();
        map.nodes.contains_key(&node) || map.removed.contains(&node)
    }

    pub(crate) fn has_replica_of(&self, key: &[u8]) -> bool {
        self.router.has_replica(GroupId::Shard(self.ring().shard_of(key)))
    }

    /// Whether the shard has a leader, as far as this node knows.
    pub(crate) fn has_leader(&self, shard: u16) -> bool {
        let group = self.router.live_replica(GroupId::Shard(shard));
        group.is_none_or(|group| group.leader().0.is_some())
    }

    /// Whether a transaction over these shards can be expected to end soon: they have leaders, and this node reaches a majority of each and
    /// of their coordinator.
    #[must_use]
    pub fn can_transact(&self, shards: &BTreeSet<u16>) -> bool {
        let linked = self.router.linked();
        let serves =
            |&shard: &u16| self.has_leader(shard) && self.has_majority(GroupId::Shard(shard), &linked);
        let coordinator = self.coordinator_near(shards.iter().copied(), self.router.me(), 0);
        shards.iter().all(serves) && self.has_majority(coordinator, &linked)
    }

    fn has_majority(&self, group: GroupId, linked: &[NodeId]) -> bool {
        let map = self.router.map().get();
        let replicas = map.groups.get(&group).map_or(&[][..], Vec::as_slice);
        let is_there = |node: &&NodeId| **node == self.router.me() || linked.contains(node);
        2 * replicas.iter().filter(is_there).count() > replicas.len()
    }

    /// Whether this node reaches no majority of the coordinator of a client's number, while other numbers would do better.
    #[must_use]
    pub fn has_better_numbers(&self, id: RequestId) -> bool {
        let linked = self.router.linked();
        let serves = |coordinator| self.has_majority(coordinator, &linked);
        let mut all = (0..self.config.cluster.coordinators).map(GroupId::Coordinator);
        !serves(self.coordinator_of(id)) && all.any(serves)
    }

    /// The coordinator of a transaction that its client has numbered. Only the number counts, so that a retry reaches the same coordinator.
    /// That is one of the first ones, since nodes learn of added ones at different times.
    #[must_use]
    pub fn coordinator_of(&self, id: RequestId) -> GroupId {
        coordinator_among(id, self.config.cluster.coordinators)
    }

    /// Chooses the coordinator of any other transaction over `shards` that `sender` commits. Each coordinator is one task, so a node with
    /// many threads spreads transactions over several by their `hash`.
    pub(crate) fn coordinator_near(
        &self,
        shards: impl Iterator<Item = u16>,
        sender: NodeId,
        hash: u64,
    ) -> GroupId {
        self.nearest_of(self.router.map().get().coordinators(), shards, sender, hash)
    }

    fn nearest_of(
        &self,
        count: u16,
        shards: impl Iterator<Item = u16>,
        sender: NodeId,
        hash: u64,
    ) -> GroupId {
        let pick = hash as usize
            % self
                .config
                .threads_of(self.router.me())
                .div_ceil(THREADS_PER_COORDINATOR);
        GroupId::Coordinator(self.router.nearest_coordinator(shards, (sender, pick), count))
    }

    /// The coordinator to which the next numbers of a proxy's session should lead, so that its transactions share commits with others.
    ///
    /// If a node leads a third of the shards, transactions go there and all sessions agree. Otherwise they run at their sessions' homes,
    /// which each choose one. A guest then keeps the `current` one. `None`: any will do.
    #[must_use]
    pub fn coordinator_for_session(&self, hash: u64, current: Option<GroupId>) -> Option<GroupId> {
        let (shards, count) = (0..self.ring().shards(), self.config.cluster.coordinators);
        let common = self.nearest_of(count, shards.clone(), 0, hash);
        let node = self.router.leader(common);
        let led = shards
            .clone()
            .filter(|&shard| self.router.leader(GroupId::Shard(shard)) == node);
        let coordinator = if 3 * led.count() >= shards.len() {
            common
        } else {
            current.unwrap_or_else(|| self.nearest_of(count, shards.clone(), self.router.me(), hash))
        };
        (shards.len() > 1 && self.has_majority(coordinator, &self.router.linked())).then_some(coordinator)
    }

    /// Whether slots have ever moved, by this ring.
    #[must_use]
    pub fn have_slots_moved(&self, ring: &Ring) -> bool {
        // If any slot has left its first shard, that shard has given some away.
        (0..self.first_ring().shards()).any(|shard| ring.given(shard) > 0)
    }

    /// The shard that can run the command alone. `None`: it needs several, or is a script, which may touch more keys than it names.
    #[must_use]
    pub fn shard_of(&self, command: &Command, ring: &Ring) -> Option<u16> {
        if matches!(command, Command::Eval(_)) {
            return None;
        }
        match command.touches() {
            Touches::Keys(keys) => {
                let mut shards = keys.into_iter().map(|key| ring.shard_of(key));
                let first = shards.next()?;
                shards.all(|shard| shard == first).then_some(first)
            }
            // Once slots have moved, a page comes from several shards.
            Touches::Shard(shard) => (!self.have_slots_moved(ring)).then_some(shard),
            Touches::Everything => None,
        }
    }

    pub(crate) fn plan_for(&self, commands: &[Command], conditions: &[Condition]) -> Option<Plan> {
        let ring = self.ring();
        let placed = self.placed(commands, &ring);
        let commands = placed.as_deref().unwrap_or(commands);
        let mut plan = Plan::new(commands, conditions, ring.shards(), &|key| ring.shard_of(key))?;
        plan.note_given(|shard| ring.given(shard));
        Some(plan)
    }

    /// The commands with the shards that a page of keys comes from, if there is a `SCAN` and slots have moved.
    fn placed(&self, commands: &[Command], ring: &Ring) -> Option<Vec<Command>> {
        let scans = |command: &Command| matches!(command.plain(), Command::Scan(_));
        if !commands.iter().any(scans) || !self.have_slots_moved(ring) {
            return None;
        }
        let first = self.first_ring();
        let mut commands = commands.to_vec();
        for command in &mut commands {
            if let Command::Scan(scan) = command.plain_mut() {
                scan.find_shards(|slot| first.shard_of_slot(slot), |slot| ring.shard_of_slot(slot));
            }
        }
        Some(commands)
    }

    /// Whether to read only the elements that the job's command moves. If all values are here, that gains nothing.
    pub(crate) fn is_split(&self, job: &Job) -> bool {
        // Once all nodes run commands on their own values, that needs no commit of its own.
        self.agreed_rules() < Rules::REMOTE_VALUES
            && Optimistic::split(&job.request.commands).is_some()
            && !job.keys.iter().all(|key| self.has_replica_of(key))
    }

    /// Lets each shard refuse its part of a transaction if the replies to it have more than so many bytes.
    pub(crate) fn limit_replies(work: &mut BTreeMap<u16, Work>, most: u64) {
        for work in work.values_mut() {
            work.terms.options.add(RequestOption::RepliesWithin(most));
        }
    }

    /// Lets each shard refuse its part of a transaction in favour of blocked clients. `peaks` are those of [`quorate_machine::Peaks`].
    pub(crate) fn offer_to_yield(&self, work: &mut BTreeMap<u16, Work>, peaks: BTreeMap<Bytes, usize>) {
        for work in work.values_mut() {
            work.terms.options.add(RequestOption::Yield(Yield::Offered));
        }
        for (key, len) in peaks {
            if let Some(work) = work.get_mut(&self.ring().shard_of(&key)) {
                work.terms
                    .options
                    .add(RequestOption::Yield(Yield::Peak { key, len }));
            }
        }
    }
}
