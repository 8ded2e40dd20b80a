//! A gateway: takes each job through its scheduler, or forwards it, until it has an answer. Also checks the batches that are formed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quorate_base::{Error, GroupId, Millis, RequestId, Result, RetryReason};
use quorate_machine::{Command, Condition, KeyContent};
use quorate_txn::{
    BatchId, Driver, Execution, Forwarded, Job, Next, Number, Optimistic, Outcome, Plan, Route, Scheduler,
    Situation, Tried, serve,
};

use super::super::checks::check;
use super::commits::Replies;
use super::groups::place_of;
use super::ops::{Op, number_of, plan, shard_of};
use super::tasks::{Process, Slot};
use super::{ANSWER_MS, HEALING_MS, SHARDS, World};

/// A set of keys, with one bit for each.
type KeySet = u16;

/// A job, with what a gateway keeps beside it.
#[derive(Clone)]
pub struct Ticket {
    pub job: Job,
    pub ops: Rc<[Op]>,
    pub mark: u8,
    order: u64,
    deadline: Millis,
}

/// A job in the queue, and where it goes after its batch.
type Queued = (Ticket, Slot<(Ticket, Tried)>);

#[derive(Default)]
pub struct Gateway {
    pub name: u64,
    pub process: Process,
    /// Values that were read or written before, with their versions. They may be stale.
    pub recent: RefCell<BTreeMap<usize, (KeyContent, Condition)>>,
    scheduler: RefCell<Scheduler<Queued>>,
    /// For the checks: the keys of the jobs that wait, by their order, and those of the batches that are not released.
    waiting: RefCell<BTreeMap<u64, KeySet>>,
    running: RefCell<BTreeMap<BatchId, KeySet>>,
    /// The number of jobs without an answer.
    jobs: Cell<u64>,
    numbers: Cell<u64>,
    unfinished: RefCell<BTreeSet<RequestId>>,
}

impl Gateway {
    pub fn new(name: u64) -> Rc<Gateway> {
        Rc::new(Gateway {
            name,
            scheduler: RefCell::new(Scheduler::new(if name.is_multiple_of(3) { 16 } else { 1 })),
            ..Gateway::default()
        })
    }

    pub fn is_idle(&self) -> bool {
        self.jobs.get() == 0
    }

    /// A new number for a request to this group. Its session tells the group. It holds the watermark back until [`Gateway::finish`].
    pub fn number(&self, coordinator: GroupId) -> Number {
        let seq = self.numbers.replace(self.numbers.get() + 1);
        let id = RequestId {
            session: u128::from(self.name) << 8 | place_of(coordinator) as u128,
            seq,
        };
        let mut unfinished = self.unfinished.borrow_mut();
        unfinished.insert(id);
        let below = unfinished
            .range(RequestId { seq: 0, ..id }..)
            .next()
            .map_or(seq, |first| first.seq);
        Number {
            id,
            below,
            coordinator,
            may_have_copies: false,
        }
    }

    pub fn finish(&self, id: RequestId) {
        self.unfinished.borrow_mut().remove(&id);
    }

    /// Checks a batch that starts. `jobs` has the order and the keys of each.
    fn check_start(&self, batch: BatchId, jobs: &[(u64, KeySet)]) {
        let keys = |wanted: &dyn Fn(u64) -> bool| {
            jobs.iter()
                .filter(|(order, _)| wanted(*order))
                .fold(0, |all, (_, keys)| all | keys)
        };
        let (all, mut running) = (keys(&|_| true), self.running.borrow_mut());
        check(
            running.values().all(|other| other & all == 0),
            "separate batches",
            || format!("{batch:?} starts on the keys {all:b} beside {running:?}"),
        );
        running.insert(batch, all);
        check(jobs.is_sorted(), "queue", || {
            format!("{batch:?} has its jobs in the order {jobs:?}")
        });
        for (&order, wanted) in self.waiting.borrow().iter() {
            let taken = wanted & all & !keys(&|other| other < order);
            check(taken == 0, "queue", || {
                format!("{batch:?} overtakes job {order} on the keys {taken:b}")
            });
        }
    }
}

/// What a gateway knows when it classifies a request.
struct GatewayView<'a>(&'a World);

impl Situation for GatewayView<'_> {
    fn are_led(&self, keys: &[&bytes::Bytes]) -> bool {
        keys.iter()
            .all(|key| self.0.is_led(GroupId::Shard(shard_of(key))))
    }

    fn plan(&self, request: &Execution) -> Option<Plan> {
        plan(&request.commands, &request.conditions)
    }

    fn shard_of(&self, _: &Command) -> Option<u16> {
        unreachable!("independent commands are simulated with whole nodes")
    }
}

/// The outcome of a job, from the replies that are recorded under its number.
pub fn recorded(job: &Job, mut replies: Replies) -> Outcome {
    let plan = plan(&job.request.commands, &job.request.conditions);
    Outcome::Replies(match plan.filter(|_| !job.is_computed()) {
        Some(plan) => plan.merge(&replies),
        None => Optimistic::replies(
            replies
                .remove(&shard_of(&Optimistic::record_key(&job.request.commands)))
                .unwrap_or_default(),
        ),
    })
}

/// Does for a job what its loop asks for.
struct Serving<'a> {
    world: &'a Rc<World>,
    gateway: &'a Rc<Gateway>,
    ticket: Ticket,
    /// The number under which it was forwarded, if its home has not told the outcome.
    unanswered: Option<Number>,
}

impl Driver for Serving<'_> {
    fn job(&mut self) -> &mut Job {
        &mut self.ticket.job
    }

    async fn attempt(&mut self) -> Next {
        let (world, gateway, job) = (self.world, self.gateway, &mut self.ticket.job);
        let route = job.classify(&GatewayView(world));
        if job.has_to_close_shortcut() {
            return Next::Again;
        }
        let may_leave = route == (Route::Compute { is_alone: false }) && !job.stays;
        if !(may_leave && world.chance(world.profile.forwarded)) {
            return world.try_here(gateway, &mut self.ticket, route).await;
        }
        let number = job
            .number
            .unwrap_or_else(|| gateway.number(world.some_coordinator()));
        let forwarded = world.forward(gateway, &self.ticket, number).await;
        let next = self.ticket.job.after_forwarding(number, forwarded);
        if next == Next::LookUp {
            self.unanswered = Some(number);
        } else {
            gateway.finish(number.id);
        }
        next
    }

    async fn pause(&mut self, _: RetryReason) -> bool {
        self.world.now() <= self.ticket.deadline
    }

    async fn has_lost(&mut self) -> bool {
        self.world.hold(&self.ticket.job.request.conditions).await == Ok(false)
    }

    async fn close_shortcut(&mut self) -> Result<Option<Outcome>> {
        let recorded = self.world.close_shortcut(&self.ticket.job).await?;
        if let Some(number) = self.unanswered.take_if(|_| recorded.is_some()) {
            self.gateway.finish(number.id);
        }
        Ok(recorded)
    }

    async fn settle(&mut self, _: Option<&Error>) -> Result<Option<Outcome>> {
        let (job, forwarded) = (&self.ticket.job, self.unanswered.take());
        self.world.count(match forwarded {
            Some(_) => "forwarded jobs looked up",
            None => "numbers settled",
        });
        let replies = self
            .world
            .settle(forwarded.or(job.number).expect("a number"))
            .await?;
        if let Some(number) = forwarded {
            self.gateway.finish(number.id);
        }
        Ok(replies.map(|replies| recorded(job, replies)))
    }
}

impl World {
    pub fn some_gateway(&self) -> Rc<Gateway> {
        self.gateways.borrow()[self.below(self.profile.gateways) as usize].clone()
    }

    /// Takes a client's request through the loop that nodes run, too.
    pub async fn serve(
        self: &Rc<Self>,
        gateway: &Rc<Gateway>,
        job: Job,
        ops: Rc<[Op]>,
        mark: u8,
    ) -> Result<Outcome> {
        let (order, deadline) = (self.unique(), self.now() + 3 * self.profile.timeout);
        let ticket = Ticket {
            job,
            ops,
            mark,
            order,
            deadline,
        };
        self.drive(gateway, ticket).await
    }

    async fn drive(self: &Rc<Self>, gateway: &Rc<Gateway>, ticket: Ticket) -> Result<Outcome> {
        let mut serving = Serving {
            world: self,
            gateway,
            ticket,
            unanswered: None,
        };
        gateway.jobs.set(gateway.jobs.get() + 1);
        let result = serve(&mut serving).await;
        gateway.jobs.set(gateway.jobs.get() - 1);
        result
    }

    async fn try_here(self: &Rc<Self>, gateway: &Rc<Gateway>, ticket: &mut Ticket, route: Route) -> Next {
        if route == Route::Merge && ticket.job.request.only_reads() {
            self.count("reads scheduled");
        }
        // A gateway's replicas may be stale, so they can raise a doubt about any job.
        let has_conditions = !ticket.job.request.conditions.is_empty();
        if has_conditions && self.chance(200) && ticket.job.takes_check() {
            self.count("conditions checked early");
            return Next::CheckConditions;
        }
        let tried;
        match route {
            Route::Merge | Route::Compute { .. } => {
                (*ticket, tried) = self.schedule(gateway, ticket.clone()).await;
            }
            _ => tried = self.attempt_plan(gateway, &mut ticket.job, route).await,
        }
        self.note(|| {
            format!(
                "gateway {}, job {}, {route:?}: {tried:?}",
                gateway.name, ticket.mark
            )
        });
        ticket.job.after(tried, self.now() > ticket.deadline)
    }

    /// Sends a job to another gateway as its home.
    async fn forward(self: &Rc<Self>, gateway: &Gateway, ticket: &Ticket, number: Number) -> Forwarded {
        self.count("jobs forwarded");
        let (home, slot, mut copy) = (self.some_gateway(), self.tasks.slot(), ticket.clone());
        self.note(|| {
            format!(
                "gateway {} sends job {} to {} as {number:?}",
                gateway.name, ticket.mark, home.name
            )
        });
        copy.job = Job::forwarded(copy.job.request, number, copy.job.keys);
        let answer = slot.clone();
        self.send(move |world| {
            copy.order = world.unique();
            world.spawn(&home.process.clone(), async move |world| {
                let result = Box::pin(world.drive(&home, copy)).await;
                world.reply(answer, Forwarded::of(result));
            });
        });
        let forwarded = self.tasks.wait(&slot, self.profile.timeout).await;
        forwarded.unwrap_or(Forwarded::Unknown)
    }

    /// Puts a job into the queue, and waits until a batch has tried it.
    async fn schedule(self: &Rc<Self>, gateway: &Rc<Gateway>, ticket: Ticket) -> (Ticket, Tried) {
        let (job, slot) = (&ticket.job, self.tasks.slot());
        let named = job
            .keys
            .iter()
            .chain(job.request.conditions.iter().filter_map(Condition::key));
        // A job that waits for a shard holds no keys.
        let keys = named
            .filter(|_| job.timeouts == 0)
            .fold(0, |all, key| all | 1 << number_of(key));
        gateway.waiting.borrow_mut().insert(ticket.order, keys);
        let finds_keys = ticket.ops.iter().any(|op| matches!(op, Op::Find(_))) && self.chance(300);
        let needs = job.needs(finds_keys, SHARDS, shard_of);
        if gateway
            .scheduler
            .borrow_mut()
            .enter(ticket.order, needs, (ticket, slot.clone()))
        {
            self.start_soon(gateway);
        }
        self.tasks
            .wait(&slot, 3 * HEALING_MS)
            .await
            .expect("a run ends before")
    }

    fn start_soon(self: &Rc<Self>, gateway: &Rc<Gateway>) {
        let (process, gateway) = (&gateway.process, gateway.clone());
        self.spawn(process, async move |world| {
            world.tasks.sleep(world.below(world.profile.linger)).await;
            let batches = gateway.scheduler.borrow_mut().start();
            let leave = |(ticket, _): &(Ticket, _)| gateway.waiting.borrow_mut().remove_entry(&ticket.order);
            let keys: Vec<Vec<_>> = batches
                .iter()
                .map(|(_, jobs)| jobs.iter().filter_map(leave).collect())
                .collect();
            for ((batch, jobs), keys) in batches.into_iter().zip(keys) {
                gateway.check_start(batch, &keys);
                world.run_batch(&gateway, batch, jobs);
            }
        });
    }

    /// Runs a batch, and releases it when it has ended or is slow.
    fn run_batch(self: &Rc<Self>, gateway: &Rc<Gateway>, batch: BatchId, jobs: Vec<Queued>) {
        let (process, gateway) = (&gateway.process, gateway.clone());
        self.spawn(process, async move |world| {
            let (ended, own) = (world.tasks.slot(), gateway.clone());
            let end = ended.clone();
            world.spawn(&gateway.process, async move |world| {
                let (mut all, slots): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
                let marks = || all.iter().map(|ticket| ticket.mark).collect::<Vec<_>>();
                world.note(|| format!("gateway {} starts the jobs {:?}", own.name, marks()));
                let tried = world.attempt(&own, &mut all).await;
                for (slot, result) in slots.iter().zip(all.into_iter().zip(tried)) {
                    world.tasks.fill(slot, result);
                }
                world.tasks.fill(&end, ());
            });
            let is_slow = world.tasks.wait(&ended, 2 * ANSWER_MS).await.is_none();
            gateway.running.borrow_mut().remove(&batch);
            if is_slow {
                world.count("slow batches released");
            } else if gateway.scheduler.borrow_mut().lingers(batch) {
                world.count("batches that lingered");
                world.start_soon(&gateway);
                world.tasks.sleep(world.below(ANSWER_MS)).await;
            }
            if gateway.scheduler.borrow_mut().release(batch) {
                world.start_soon(&gateway);
            }
        });
    }
}
