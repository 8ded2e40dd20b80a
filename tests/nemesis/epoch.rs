//! An epoch: starts the load, injects each kind of fault once, and has everything read and checked.

use std::panic::resume_unwind;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use super::RESOLVE;
use super::bank::Bank;
use super::counters::Counters;
use super::expiry::Expiry;
use super::faults::{Cluster, Fault};
use super::feed::Follower;
use super::judge;
use super::lists::Lists;
use super::options::{Kind, Options};
use super::probes::Probes;
use super::registers::Registers;
use super::report::{FaultRecord, Report};
use super::sick::SICK_TIME;
use super::unknowns::keep_asking;
use super::world::{Session, TIMEOUT, World};
use test_support::admin_port::metric;
use test_support::wait::{now, within};

/// What a client does, with the number of such clients. Most of the load is on lists.
#[derive(Debug, Clone, Copy)]
enum Work {
    Lists,
    Registers,
    Bank,
    Counters,
    Expiry,
}

const CLIENTS: [(Work, u64); 5] = [
    (Work::Lists, 26),
    (Work::Registers, 4),
    (Work::Bank, 4),
    (Work::Counters, 3),
    (Work::Expiry, 3),
];
/// The pause between single commands. Without it, they would leave too little of the machine to transactions.
const PACE: Duration = Duration::from_millis(5);
/// Clients that aren't in [`CLIENTS`] have ids from here on.
const OTHERS: u64 = 1000;
/// The shortest and longest time without a fault before each fault.
const CALM_TIME: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(5)];
/// The shortest and longest duration of a fault.
const FAULT_TIME: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(6)];
/// The longest time between the beginning of a change of nodes or shards and the next fault, which should hit while replicas or slots move.
const CHANGE_TIME: Duration = Duration::from_secs(8);

/// How long to wait for what is already too late, to report how late it is.
const LATE: Duration = Duration::from_secs(30);

pub struct Loads {
    pub lists: Lists,
    pub registers: Registers,
    pub counters: Counters,
    pub bank: Bank,
    pub expiry: Expiry,
    probes: Probes,
    /// No fault changes clocks, so no key may expire early.
    honest_clocks: bool,
}

impl Loads {
    fn new(world: &World, honest_clocks: bool) -> Loads {
        Loads {
            lists: Lists::new(),
            registers: Registers::default(),
            counters: Counters::default(),
            bank: Bank::default(),
            expiry: Expiry::default(),
            probes: Probes::new(world),
            honest_clocks,
        }
    }

    fn step(&self, work: Work, session: &mut Session) {
        match work {
            Work::Lists => self.lists.step(session),
            Work::Registers => {
                self.registers.step(session);
                thread::sleep(PACE);
            }
            Work::Bank => self.bank.step(session),
            Work::Counters => self.counters.step(session),
            Work::Expiry => {
                self.expiry.step(session, self.honest_clocks);
                thread::sleep(PACE);
            }
        }
    }
}

/// Runs an epoch and returns all violations that were found.
pub fn run(
    cluster: &mut Cluster,
    options: &Options,
    number: u64,
    left: Duration,
    report: &mut Report,
) -> Vec<String> {
    let world = World::new(
        number,
        options.seed,
        cluster.nodes.addresses(),
        cluster.nodes.config.ring(),
    );
    // Replicated time stays ahead after a clock has jumped, also in later epochs. So what counts is whether clocks ever change.
    let loads = Loads::new(&world, !options.kinds.contains(&Kind::Clock));
    if let Err(why) = Bank::open(&mut Session::new(&world, OTHERS)) {
        return vec![why];
    }
    let follower = thread::scope(|scope| {
        let end = StopAtEnd(&world);
        spawn_clients(scope, &world, &loads);
        let follower = options.feed.then(|| Follower::begin(&world));
        let follower = follower.and_then(|begun| begun.map_err(|why| world.found(why)).ok());
        let following = follower.map(|follower| scope.spawn(|| follower.follow()));
        run_faults(cluster, options, &world, &loads, left, report);
        drop(end);
        following.map(|thread| thread.join().unwrap_or_else(|why| resume_unwind(why)))
    });
    if let Some(follower) = follower.filter(|_| world.findings().is_empty()) {
        follower.end(report).unwrap_or_else(|why| world.found(why));
    }
    report.add(&world, &loads);
    judge::judge(&world, &loads, report);
    world.findings()
}

/// Reads the accounts of all epochs up to `last` once more, and returns all violations: later changes of nodes must not have lost any.
pub fn look_back(cluster: &Cluster, seed: u64, last: u64) -> Vec<String> {
    let mut findings = Vec::new();
    for number in 1..=last {
        let (addresses, ring) = (cluster.nodes.addresses(), cluster.nodes.config.ring());
        let world = World::new(number, seed, addresses, ring);
        Bank::look_back(&mut Session::new(&world, OTHERS));
        let found = world.findings().into_iter();
        findings.extend(found.map(|what| format!("of epoch {number}, at the end: {what}")));
    }
    findings
}

struct StopAtEnd<'a>(&'a World);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.gate.stop();
    }
}

fn spawn_clients<'s>(scope: &'s thread::Scope<'s, '_>, world: &'s World, loads: &'s Loads) {
    let mut client = 0;
    for (work, count) in CLIENTS {
        for _ in 0..count {
            client += 1;
            let id = client;
            scope.spawn(move || world.drive(id, |session| loads.step(work, session)));
        }
    }
    for target in 0..loads.probes.targets.len() {
        for first in 0..world.addresses.all().len() as u64 {
            scope.spawn(move || {
                let client = OTHERS * (target as u64 + 2) + first;
                loads.probes.probe(world, target, client);
            });
        }
    }
    scope.spawn(move || keep_asking(world));
}

/// Injects each kind of fault once, in random order, until `left` is over.
fn run_faults(
    cluster: &mut Cluster,
    options: &Options,
    world: &World,
    loads: &Loads,
    left: Duration,
    report: &mut Report,
) {
    let begun = now();
    let mut kinds = options.kinds.clone();
    cluster.shuffle(&mut kinds);
    let mut changing = false;
    for kind in kinds {
        if std::mem::take(&mut changing) {
            let pause = cluster.between(Duration::ZERO, CHANGE_TIME);
            go_on(world, pause);
        } else {
            stay_calm(cluster, world, report);
        }
        if world.gate.is_stopped() || begun.elapsed() >= left {
            break;
        }
        if kind == Kind::Members {
            println!("{:<9} {}", kind.name(), cluster.change_members(world));
            report.count("changes of nodes", 1);
            changing = true;
            continue;
        }
        if kind == Kind::Shards {
            println!("{:<9} {}", kind.name(), cluster.change_shards());
            report.count("changes of shards", 1);
            changing = true;
            continue;
        }
        if kind == Kind::Replicas {
            println!("{:<9} {}", kind.name(), cluster.change_replicas(world));
            report.count("changes of replicas", 1);
            continue;
        }
        cluster.look_after_change(world);
        let record = run_fault(cluster, world, loads, kind);
        println!("{record}");
        report.record(record);
        if world.gate.is_stopped() {
            break;
        }
    }
    if options.kinds.contains(&Kind::Members) {
        let took = cluster.finish_change(world);
        println!("{:<9} no replica moves {took:.1?} later", Kind::Members.name());
    }
    if options.kinds.contains(&Kind::Shards) {
        let took = cluster.finish_shards(world);
        println!("{:<9} no slot moves {took:.1?} later", Kind::Shards.name());
    }
}

/// Lets the load run for a while without a fault, and measures its rate and its reads under leases.
fn stay_calm(cluster: &mut Cluster, world: &World, report: &mut Report) {
    let calm = cluster.between(CALM_TIME[0], CALM_TIME[1]);
    let leased = |node| metric(&cluster.nodes, node, "quorate_lease_reads_total");
    let members = cluster.nodes.members().into_iter();
    let before: Vec<_> = members.filter_map(|node| Some((node, leased(node)?))).collect();
    let (since, done) = (now(), world.counts.transactions.load(Ordering::Relaxed));
    go_on(world, calm);
    let done = world.counts.transactions.load(Ordering::Relaxed) - done;
    report.calm(since.elapsed(), done);
    for (node, before) in before {
        *report.lease_reads.entry(node).or_default() += leased(node).map_or(0, |after| after - before);
    }
}

/// Waits for `time` while the load runs, or until a violation is found.
fn go_on(world: &World, time: Duration) {
    within(time, || world.gate.is_stopped().then_some(()));
}

/// Injects a fault, heals it, and measures how long the cluster needs in each phase.
fn run_fault(cluster: &mut Cluster, world: &World, loads: &Loads, kind: Kind) -> FaultRecord {
    let begun = now();
    loads.probes.begin();
    let mut fault = cluster.inject(kind);
    let is_sick = matches!(kind, Kind::Sick(_));
    let [least, most] = if is_sick { SICK_TIME } else { FAULT_TIME };
    let lasts = cluster.between(least, most);
    within(lasts, || {
        cluster.keep_up(&fault);
        world.gate.is_stopped().then_some(())
    });
    if is_sick {
        let said = cluster.diagnosis(&fault);
        fault.what = format!("{} ({})", fault.what, said.as_deref().unwrap_or("not noticed"));
    }
    let gaps = loads.probes.gaps(world);
    let mut without = None;
    if let Some(majority) = &fault.majority
        && cluster.chance(50)
    {
        cluster.wait_quorum(majority);
        without = settle(cluster, world, &fault, majority);
    }
    let healing = now();
    cluster.heal(&fault);
    let members = cluster.members();
    cluster.wait_quorum(&members);
    let quorum = healing.elapsed();
    let resolved = settle(cluster, world, &fault, &members);
    let serving = is_serving(world, loads, &fault);
    FaultRecord {
        at: begun.elapsed(),
        fault,
        gaps,
        without,
        quorum,
        resolved,
        serving,
    }
}

/// Waits until every shard takes writes again, and so do transactions over all shards. `None` if that takes longer than [`RESOLVE`].
fn is_serving(world: &World, loads: &Loads, fault: &Fault) -> Option<Duration> {
    let (begun, since) = (now(), world.time());
    let mut silent = Vec::new();
    let serving = within(LATE, || {
        if begun.elapsed() < RESOLVE {
            silent = loads.probes.silent_since(since);
        }
        let over = world.gate.is_stopped() || loads.probes.silent_since(since).is_empty();
        over.then(|| begun.elapsed())
    });
    if serving.is_none_or(|took| took > RESOLVE) {
        world.found(format!(
            "after {} was healed, no write succeeded within {RESOLVE:?} of quorum on: {}. All succeeded after: {serving:.1?}",
            fault.what,
            silent.join(", ")
        ));
        return None;
    }
    serving
}

/// Holds the load back until nothing is pending at these nodes, and returns how long that took. `None` if longer than [`RESOLVE`].
fn settle(cluster: &Cluster, world: &World, fault: &Fault, nodes: &[u64]) -> Option<Duration> {
    let quorum = now();
    let all = nodes.len() == cluster.members().len();
    // During a fault, clients of the affected nodes first have to time out.
    let idle = world.gate.hold(if all { RESOLVE } else { TIMEOUT + RESOLVE });
    let mut last = String::new();
    let resolved = within(LATE, || {
        let (prepared, open) = (cluster.prepared(nodes), world.unknowns.open());
        let all = prepared.as_ref().is_some_and(Vec::is_empty) && open.is_empty();
        if quorum.elapsed() < RESOLVE {
            last = format!("prepared: {prepared:?}, unknown outcomes: {open:?}");
        }
        all.then(|| quorum.elapsed())
    });
    if (all && !idle) || resolved.is_none_or(|took| took > RESOLVE) {
        for known in super::unknowns::inform(world) {
            world.found(format!("still open: {known}"));
        }
        let healed = if all { "healed" } else { "not healed" };
        world.found(format!(
            "not everything was resolved within {RESOLVE:?} of quorum among {nodes:?}, {healed}: {}. All clients had \
             replies: {idle}. After {RESOLVE:?}: {last}. Everything was resolved after: {resolved:.1?}",
            fault.what
        ));
        return None;
    }
    world.gate.release();
    resolved
}
