//! The leaders of the coordinator groups, which perform the effects of the real coordinator like `src/cluster/data_plane/commit/driver.rs`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::{GroupId, Millis, TxnId};
use quorate_machine::{Body, Decision, Finish, Prepared, Request, Response};
use quorate_txn::{Answer, Coordinator, Effect, Query, Txn};

use super::commits::{abort, with_watermark};
use super::tasks::{Process, Slot};
use super::{COORDINATORS, World};

/// How long a participant stays prepared before it asks for the decision.
const PREPARED_MS: Millis = 60;

pub struct Leader {
    process: Process,
    group: GroupId,
    coordinator: RefCell<Coordinator>,
    waiters: RefCell<BTreeMap<TxnId, Vec<Slot<Answer>>>>,
}

impl World {
    pub fn elect(&self, n: u16) {
        let group = GroupId::Coordinator(n);
        self.leaders.borrow_mut()[usize::from(n)] = Some(Rc::new(Leader {
            process: Process::default(),
            group,
            coordinator: RefCell::new(Coordinator::new(group, self.unique())),
            waiters: RefCell::default(),
        }));
    }

    /// Takes a group's leader away. It dies at once, or goes on for a while beside its successor.
    pub fn depose(self: &Rc<Self>, n: u16) {
        let Some(leader) = self.leaders.borrow_mut()[usize::from(n)].take() else {
            return;
        };
        self.count("leaders deposed");
        self.note(|| format!("{} loses its leader", leader.group));
        let unaware = if self.chance(300) { self.below(60) } else { 0 };
        self.spawn(&self.outside, async move |world| {
            world.tasks.sleep(unaware).await;
            leader.process.kill();
        });
        self.spawn(&self.outside, async move |world| {
            world.tasks.sleep(world.below(40)).await;
            world.elect(n);
        });
    }

    pub fn leader(&self, group: GroupId) -> Option<Rc<Leader>> {
        let leaders = self.leaders.borrow();
        leaders
            .iter()
            .flatten()
            .find(|leader| leader.group == group)
            .cloned()
    }

    /// Lets time pass for each leader, and hands it what earlier ones have left.
    pub fn tick_leaders(self: &Rc<Self>) {
        for leader in (0..COORDINATORS).filter_map(|n| self.leader(GroupId::Coordinator(n))) {
            let mut effects = leader.coordinator.borrow_mut().tick(self.now());
            if let Some(log) = self
                .group(leader.group)
                .machine
                .as_coordinator()
                .filter(|_| self.chance(400))
            {
                let mut coordinator = leader.coordinator.borrow_mut();
                effects.extend(coordinator.recover(log.unretired(), log.staged(), self.now()));
            }
            self.perform(&leader, effects);
        }
    }

    /// The decision that the log has, or that the leader is about to record.
    fn decision(&self, leader: &Leader, txn: TxnId) -> Option<Decision> {
        let recorded = self
            .group(leader.group)
            .machine
            .as_coordinator()?
            .decision(txn)
            .cloned();
        recorded.or_else(|| leader.coordinator.borrow().commit(txn))
    }

    /// A transaction arrives at a group's leader.
    pub fn begin(self: &Rc<Self>, group: GroupId, txn: Txn, slot: Slot<Answer>) {
        let Some(leader) = self.leader(group) else { return };
        let is_active = leader.coordinator.borrow().is_active(txn.id);
        match self.decision(&leader, txn.id).filter(|_| !is_active) {
            Some(Decision::Commit { participants, .. }) => self.reply(slot, Answer::Committed(participants)),
            Some(Decision::Abort) => self.reply(slot, Answer::Aborted("it was aborted before".into())),
            None => {
                leader.waiters.borrow_mut().entry(txn.id).or_default().push(slot);
                let effects = leader.coordinator.borrow_mut().begin(txn, self.now());
                self.perform(&leader, effects);
            }
        }
    }

    fn perform(self: &Rc<Self>, leader: &Rc<Leader>, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Answer { txn, answer } => {
                    for slot in leader.waiters.borrow_mut().remove(&txn).unwrap_or_default() {
                        self.reply(slot, answer.clone());
                    }
                }
                Effect::Finish { shard, finish } if !finish.commit => self.tell(shard, Body::Finish(finish)),
                effect => {
                    let (process, leader) = (&leader.process, leader.clone());
                    self.spawn(process, async move |world| {
                        let effects = world.deliver(&leader, effect).await;
                        world.perform(&leader, effects.unwrap_or_default());
                    });
                }
            }
        }
    }

    /// Sends a request once, and ignores the answer.
    pub fn tell(self: &Rc<Self>, group: GroupId, body: Body) {
        self.propose(group, &Request::anonymous(body), &self.tasks.slot());
    }

    /// Repeats the request of an effect until it is answered, and hands the answer to the coordinator.
    async fn deliver(self: &Rc<Self>, leader: &Leader, effect: Effect) -> Option<Vec<Effect>> {
        let ask = |group, body, below| self.ask(group, with_watermark(body, below), Millis::MAX, |_| true);
        let coordinator = || leader.coordinator.borrow_mut();
        Some(match effect {
            Effect::Stage {
                stage,
                members,
                below,
            } => {
                let attempt = stage.staged.attempt;
                match ask(leader.group, stage.into_body(members), below).await? {
                    Response::Staged(staged) => coordinator().staged(attempt, &staged, self.now()),
                    Response::Decision(decision) => coordinator().decided(attempt.txn, &decision, self.now()),
                    other => unreachable!("a stage is answered with {other:?}"),
                }
            }
            Effect::Decide { decide, below } => {
                let txn = decide.txn;
                match ask(leader.group, Body::Decide(decide), below).await? {
                    Response::Staged(staged) => coordinator().undecided(&staged),
                    Response::Decision(decision) => coordinator().decided(txn, &decision, self.now()),
                    other => unreachable!("a decision is answered with {other:?}"),
                }
            }
            Effect::Prepare { shard, prepare } => {
                let (attempt, until) = (prepare.attempt, prepare.deadline);
                match self
                    .ask(shard, Request::anonymous(Body::Prepare(prepare)), until, |_| true)
                    .await
                {
                    Some(Response::Vote(vote)) => coordinator().vote(attempt, shard, vote, self.now()),
                    _ => coordinator().unreachable(attempt),
                }
            }
            Effect::Inquire {
                shard,
                attempt,
                deadline,
            } => match ask(shard, Body::Inquire { attempt, deadline }, 0).await? {
                Response::Vote(vote) => coordinator().inquired(attempt, shard, vote),
                other => unreachable!("an inquiry is answered with {other:?}"),
            },
            Effect::Finish { shard, finish } => {
                ask(shard, Body::Finish(finish), 0).await?;
                coordinator().acknowledged(finish.attempt, shard)
            }
            Effect::Retire { txn } => ask(leader.group, Body::Retire(txn), 0)
                .await
                .map(|_| Vec::new())?,
            Effect::Answer { .. } => unreachable!("an answer is not repeated"),
        })
    }

    /// Ends what has waited at a shard for too long, like `src/cluster/data_plane/commit/recovery.rs`.
    pub fn recover(self: &Rc<Self>, id: GroupId) {
        let group = self.group(id);
        let shard = group.machine.as_shard().expect("a shard's log");
        if shard.has_overdue(self.now()) {
            self.tell(id, Body::Sweep);
        }
        for prepared in shard
            .prepared()
            .filter(|it| self.now() > it.since + PREPARED_MS && self.chance(300))
        {
            self.spawn(&self.outside, async move |world| {
                let Some(decision) = world.query(prepared).await else {
                    return;
                };
                let Prepared {
                    attempt, deadline, ..
                } = prepared;
                let commit = matches!(decision, Decision::Commit { attempt: its, .. } if its == attempt);
                world.tell(
                    id,
                    Body::Finish(Finish {
                        attempt,
                        commit,
                        deadline,
                    }),
                );
            });
        }
    }

    async fn query(self: &Rc<Self>, prepared: Prepared) -> Option<Decision> {
        let (leader, txn) = (self.leader(prepared.coordinator)?, prepared.attempt.txn);
        let known = leader.coordinator.borrow().query(prepared.attempt);
        match (self.decision(&leader, txn), known) {
            (Some(decision), _) => Some(decision),
            (None, Query::Abort) => Some(Decision::Abort),
            (None, Query::Pending) => None,
            (None, Query::Unknown) => match self.ask(leader.group, abort(txn), 0, |_| true).await? {
                Response::Decision(decision) => Some(decision),
                _ => None,
            },
        }
    }
}
