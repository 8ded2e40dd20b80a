//! The figures that a run prints: faults, gaps in service, operations, checks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::epoch::Loads;
use super::faults::Fault;
use super::options::Kind;
use super::world::World;

/// A fault, and how long the cluster needed to recover.
pub struct FaultRecord {
    /// The time from the beginning of the fault until everything was resolved.
    pub at: Duration,
    pub fault: Fault,
    /// The longest time without a successful write during the fault, in milliseconds, by target.
    pub gaps: Vec<(String, u64)>,
    /// How long the unaffected nodes needed to resolve everything during the fault. Measured only sometimes.
    pub without: Option<Duration>,
    /// The time from healing until all nodes had a quorum.
    pub quorum: Duration,
    /// The time from quorum until everything was resolved. `None` if that took too long.
    pub resolved: Option<Duration>,
    /// The time from there until all shards, and transactions over all of them, took writes. `None` if that took too long.
    pub serving: Option<Duration>,
}

fn later(took: Option<Duration>) -> String {
    took.map_or("NOT IN TIME".into(), |took| format!("{took:.0?} later"))
}

impl fmt::Display for FaultRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gaps: Vec<String> = self
            .gaps
            .iter()
            .map(|(name, gap)| format!("{name} {gap}"))
            .collect();
        write!(
            f,
            "{:<9} {:>5.1} s  {}; led {}; longest gaps in ms: {}; {}quorum {:.0?} after healing, resolved {}, serving {}",
            self.fault.kind.name(),
            self.at.as_secs_f64(),
            self.fault.what,
            if self.fault.led.is_empty() {
                "nothing".into()
            } else {
                self.fault.led.join(" ")
            },
            gaps.join(", "),
            self.without.map_or(String::new(), |took| format!(
                "resolved without them in {took:.0?}; "
            )),
            self.quorum,
            later(self.resolved),
            later(self.serving),
        )
    }
}

#[derive(Default)]
pub struct Report {
    epochs: u64,
    faults: Vec<FaultRecord>,
    calm: Duration,
    calm_transactions: u64,
    sums: BTreeMap<&'static str, u64>,
    checks: Vec<(&'static str, Duration)>,
    pub notes: Vec<String>,
    /// The reads that each node has answered under leases between faults.
    pub lease_reads: BTreeMap<u64, u64>,
}

impl Report {
    pub fn calm(&mut self, time: Duration, transactions: u64) {
        self.calm += time;
        self.calm_transactions += transactions;
    }

    pub fn record(&mut self, record: FaultRecord) {
        self.faults.push(record);
    }

    pub fn checked(&mut self, what: &'static str, took: Duration) {
        self.checks.push((what, took));
    }

    pub fn count(&mut self, what: &'static str, count: u64) {
        *self.sums.entry(what).or_default() += count;
    }

    pub fn add(&mut self, world: &World, loads: &Loads) {
        self.epochs += 1;
        let counts = &world.counts;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        self.count("transactions", read(&counts.transactions));
        self.count("single commands", read(&counts.commands));
        self.count("conflicts", read(&counts.conflicts));
        self.count("refused", read(&counts.refused));
        self.count("unknown with an id", read(&counts.unknown));
        self.count("connections lost", read(&counts.lost));
        let (committed, aborted) = world.unknowns.count();
        self.count("unknown, later committed", committed as u64);
        self.count("unknown, later aborted", aborted as u64);
        let (gone, after) = loads.expiry.counts();
        self.count("keys seen as expired", gone);
        self.count("reads after that", after);
    }

    /// Transactions per second without a fault.
    pub fn rate(&self) -> f64 {
        self.calm_transactions as f64 / self.calm.as_secs_f64().max(0.001)
    }

    /// For each target, the gaps when a minority was killed that included its leader.
    fn kill_gaps(&self) -> BTreeMap<&str, Vec<u64>> {
        let mut all: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        let kills = self
            .faults
            .iter()
            .filter(|s| s.fault.kind == Kind::Kill && s.fault.majority.is_some());
        for record in kills {
            for (name, gap) in &record.gaps {
                let was_led = record.fault.led.contains(name) || !name.starts_with("shard");
                if was_led {
                    all.entry(name).or_default().push(*gap);
                }
            }
        }
        all
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} epochs, {} faults:", self.epochs, self.faults.len())?;
        for kind in Kind::ALL {
            let of_kind = || self.faults.iter().filter(|s| s.fault.kind == kind);
            if of_kind().next().is_none() {
                continue;
            }
            let longest = |time: fn(&FaultRecord) -> Option<Duration>| {
                of_kind().filter_map(time).max().unwrap_or_default()
            };
            writeln!(
                f,
                "  {} {}: at most {:.0?} from healing to quorum, {:.0?} from there until everything was resolved, \
                 {:.0?} until all shards took writes, {:.0?} until everything was resolved by the unaffected nodes",
                of_kind().count(),
                kind.name(),
                longest(|s| Some(s.quorum)),
                longest(|s| s.resolved),
                longest(|s| s.serving),
                longest(|s| s.without),
            )?;
        }
        for (name, mut gaps) in self.kill_gaps() {
            gaps.sort_unstable();
            let (median, most) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
            writeln!(
                f,
                "  {name} without writes when its leader was killed: median {median} ms, longest {most} ms of {}",
                gaps.len()
            )?;
        }
        for (what, count) in &self.sums {
            writeln!(f, "  {count} {what}")?;
        }
        for note in &self.notes {
            writeln!(f, "  {note}")?;
        }
        let names: std::collections::BTreeSet<_> = self.checks.iter().map(|(name, _)| *name).collect();
        for name in names {
            let took = self.checks.iter().filter(|(other, _)| *other == name);
            let longest = took.map(|(_, took)| *took).max().unwrap_or_default();
            writeln!(f, "  check of {name}: {longest:.1?} at most")?;
        }
        write!(f, "  {:.0} transactions a second between faults", self.rate())
    }
}
