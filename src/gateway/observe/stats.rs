//! Counters of clients' commands, for `INFO`, `LATENCY HISTOGRAM` and metrics. The hot path only adds to existing counters, once for
//! consecutive equal commands of a burst. It takes no lock that another task could hold for long, and allocates nothing after the first
//! call of a command.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::families::Families;
use crate::catalogue::table::GATEWAY_COMMANDS;
use quorate_base::Reply;
use quorate_base::bounds::ERROR_KINDS_MAX;
use quorate_base::limits::ERROR_KIND_BYTES_MAX;
use quorate_host::Stripes;
use quorate_machine::commands::{self, COMMANDS, Spec};

/// Samples of the counters from which [`Stats::rates`] are computed, and the time between two samples.
const SAMPLES: usize = 16;
pub(crate) const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// Range of the latency histograms, in nanoseconds.
const NANOS_MIN: u64 = 1_000;
const NANOS_MAX: u64 = 1_000_000_000;

/// The index of a command's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StatsSlot(u16);

impl StatsSlot {
    #[must_use]
    pub(crate) fn of(spec: &'static Spec) -> StatsSlot {
        StatsSlot(commands::place(spec) as u16)
    }

    /// The place of a command that the gateway answers itself. Subcommands have their own places.
    #[must_use]
    pub(crate) fn of_own(name: &'static str, args: &[Bytes]) -> StatsSlot {
        let mut at = COMMANDS.len();
        for own in GATEWAY_COMMANDS {
            if own.name == name {
                let sub = args.first().and_then(|word| own.position(word));
                at += sub.map_or(0, |sub| sub + 1);
                break;
            }
            at += 1 + own.checked().len();
        }
        StatsSlot(at as u16)
    }

    /// The place of a command without its subcommand.
    #[must_use]
    pub(crate) fn named(name: &'static str) -> StatsSlot {
        commands::find(name.as_bytes()).map_or_else(|| StatsSlot::of_own(name, &[]), StatsSlot::of)
    }

    /// For each place, the command's name and its group in Redis's documentation.
    fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
        let own = GATEWAY_COMMANDS.iter().flat_map(|own| {
            let usages = std::iter::once(&own.usage).chain(own.checked());
            usages.map(move |usage| (usage.name, own.group))
        });
        COMMANDS.iter().map(|spec| (spec.name, spec.group)).chain(own)
    }
}

/// Counters of one command.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    count: AtomicU64,
    micros: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
    /// Latencies in nanoseconds, by thread. Created at the first call.
    spread: OnceLock<Stripes<Option<Histogram<u32>>>>,
}

impl Calls {
    fn add(&self, calls: u64, failed: u64, micros: u64, waited: Option<Duration>) {
        self.count.fetch_add(calls, Ordering::Relaxed);
        self.micros.fetch_add(micros, Ordering::Relaxed);
        if failed > 0 {
            self.failed.fetch_add(failed, Ordering::Relaxed);
        }
        let Some(waited) = waited else { return };
        let mut spread = self.spread.get_or_init(Stripes::default).of_thread();
        if spread.is_none() {
            *spread = Histogram::new_with_bounds(NANOS_MIN, NANOS_MAX, 2).ok();
        }
        if let Some(spread) = spread.as_mut() {
            let nanos = u64::try_from(waited.as_nanos()).unwrap_or(NANOS_MAX);
            spread.saturating_record_n(nanos.max(NANOS_MIN), calls as u32);
        }
    }

    /// The latencies of all threads. `None` if there are none.
    fn spread(&self) -> Option<Histogram<u32>> {
        let all = self.spread.get()?.each().filter_map(|spread| spread.clone());
        all.reduce(|sum, more| sum + more)
    }

    fn reset(&self) {
        for count in [&self.count, &self.micros, &self.rejected, &self.failed] {
            count.store(0, Ordering::Relaxed);
        }
        for mut spread in self.spread.get().into_iter().flat_map(Stripes::each) {
            *spread = None;
        }
    }
}

/// A copy of one command's counters.
#[derive(Debug, Clone)]
pub(crate) struct Shown {
    pub name: String,
    pub calls: u64,
    pub micros: u64,
    pub rejected: u64,
    pub failed: u64,
}

/// All counters of a node. They only grow, until [`Stats::reset`].
#[derive(Debug, Default)]
pub(crate) struct Stats {
    by_command: Vec<Calls>,
    pub families: Families,
    errors: Mutex<BTreeMap<String, u64>>,
    pub error_replies: Total,
    pub commands: Total,
    pub bytes_in: Total,
    pub bytes_out: Total,
    pub reads: Total,
    pub writes: Total,
    pub accepted: Total,
    pub refused: Total,
    /// Commands, bytes received and bytes sent at recent moments.
    samples: Mutex<VecDeque<(Instant, [u64; 3])>>,
}

/// A counter.
#[derive(Debug, Default)]
pub(crate) struct Total(AtomicU64);

impl Total {
    pub(crate) fn add(&self, more: usize) {
        self.0.fetch_add(more as u64, Ordering::Relaxed);
    }

    #[must_use]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Stats {
    #[must_use]
    pub(crate) fn new() -> Stats {
        Stats {
            by_command: StatsSlot::all().map(|_| Calls::default()).collect(),
            families: Families::new(StatsSlot::all().map(|(_, group)| group)),
            ..Stats::default()
        }
    }

    /// Counts commands that ran together, with their replies. `took` is the time for all of them. It is recorded as the latency of each
    /// command if `spread` is set, since the client waited that long, and divided among them as their execution time.
    pub(crate) fn ran(&self, places: &[Option<StatsSlot>], replies: &[Reply], took: Duration, spread: bool) {
        let share = took.as_micros() as u64 / (places.len().max(1) as u64);
        let (mut at, count) = (0, places.len().min(replies.len()));
        while at < count {
            let (place, first) = (places[at], at);
            let mut failed = 0;
            while at < count && places[at] == place {
                failed += u64::from(replies[at].is_error());
                at += 1;
            }
            let calls = (at - first) as u64;
            let Some(place) = place.map(|place| usize::from(place.0)) else {
                continue;
            };
            self.families.add(place, calls, failed, took);
            if let Some(of) = self.by_command.get(place) {
                of.add(calls, failed, calls * share, spread.then_some(took));
            }
        }
    }

    /// Counts a command that was refused before it could run.
    pub(crate) fn rejected(&self, place: StatsSlot) {
        if let Some(of) = self.by_command.get(usize::from(place.0)) {
            of.rejected.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts an error reply by its code.
    pub(crate) fn error(&self, text: &str) {
        self.error_replies.add(1);
        // The error of a script may begin with any text.
        let kind = text
            .split(' ')
            .next()
            .filter(|kind| kind.len() <= ERROR_KIND_BYTES_MAX);
        let kind = kind.unwrap_or("ERR");
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(kind) {
            *count += 1;
        } else if !ERROR_KINDS_MAX.is_reached(errors.len()) {
            errors.insert(kind.to_owned(), 1);
        }
    }

    #[must_use]
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    /// The commands that have been called or refused.
    #[must_use]
    pub(crate) fn commands(&self) -> Vec<Shown> {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let all = StatsSlot::all().zip(&self.by_command);
        let shown = all.map(|((name, _), of)| Shown {
            name: name.to_owned(),
            calls: load(&of.count),
            micros: load(&of.micros),
            rejected: load(&of.rejected),
            failed: load(&of.failed),
        });
        shown.filter(|shown| shown.calls + shown.rejected > 0).collect()
    }

    /// Applies `look` to the latencies, in nanoseconds, of each command that has any.
    pub(crate) fn spreads<T>(&self, look: impl Fn(&Histogram<u32>) -> T) -> Vec<(String, T)> {
        let all = StatsSlot::all().zip(&self.by_command);
        all.filter_map(|((name, _), of)| Some((name.to_owned(), look(&of.spread()?))))
            .collect()
    }

    /// Takes a sample of the counters. Called every [`SAMPLE_EVERY`].
    pub(crate) fn sample(&self) {
        let mut samples = self.samples.lock();
        let now = [self.commands.get(), self.bytes_in.get(), self.bytes_out.get()];
        if samples.len() >= SAMPLES {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), now));
    }

    /// Recent commands, bytes received and bytes sent per second.
    #[must_use]
    pub(crate) fn rates(&self) -> [u64; 3] {
        let samples = self.samples.lock();
        let (Some((first, before)), Some((last, after))) = (samples.front(), samples.back()) else {
            return [0; 3];
        };
        let millis = (last.duration_since(*first).as_millis() as u64).max(1);
        [0, 1, 2].map(|i| after[i].saturating_sub(before[i]) * 1000 / millis)
    }

    /// `CONFIG RESETSTAT`.
    pub(crate) fn reset(&self) {
        // The lock prevents a sample while only some counters are reset.
        let mut samples = self.samples.lock();
        self.by_command.iter().for_each(Calls::reset);
        self.families.reset();
        self.errors.lock().clear();
        let totals = [
            &self.error_replies,
            &self.commands,
            &self.bytes_in,
            &self.bytes_out,
            &self.reads,
            &self.writes,
            &self.accepted,
            &self.refused,
        ];
        for total in totals {
            total.0.store(0, Ordering::Relaxed);
        }
        samples.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latencies_of_all_threads_are_added_up() {
        let (stats, places) = (Stats::new(), [Some(StatsSlot::named("get"))]);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| stats.ran(&places, &[Reply::Nil], Duration::from_micros(50), true));
            }
        });
        assert_eq!(stats.spreads(Histogram::len), [("get".to_owned(), 3)]);
    }

    #[test]
    fn each_subcommand_has_counters_of_its_own() {
        for (at, (name, _)) in StatsSlot::all().enumerate().skip(COMMANDS.len()) {
            let (command, sub) = name.split_once('|').unwrap_or((name, ""));
            let slot = StatsSlot::of_own(command, &[Bytes::from(sub)]);
            assert_eq!(usize::from(slot.0), at, "{name}");
        }
    }

    #[test]
    fn the_time_of_a_burst_is_divided_among_its_commands_and_failures_are_counted() {
        let stats = Stats::new();
        let places = ["get", "get", "set", "get"].map(|name| Some(StatsSlot::named(name)));
        let replies = [Reply::Nil, Reply::err("ERR no"), Reply::ok(), Reply::Nil];
        stats.ran(&places, &replies, Duration::from_micros(400), true);
        let shown = stats.commands();
        let of = |name: &str| {
            shown
                .iter()
                .find(|shown| shown.name == name)
                .expect("it was called")
        };
        assert_eq!((of("get").calls, of("get").micros, of("get").failed), (3, 300, 1));
        assert_eq!((of("set").calls, of("set").micros, of("set").failed), (1, 100, 0));
        let family = stats.families.each().find(|family| family.name == "string");
        let family = family.expect("it has commands");
        assert_eq!((family.times.look().total, family.failed.get()), (4, 1));
        let highest = stats.spreads(Histogram::max);
        assert_eq!(highest.len(), 2);
        assert!(
            highest
                .iter()
                .all(|(_, nanos)| (399_000..=410_000).contains(nanos))
        );
        stats.reset();
        assert!(stats.commands().is_empty() && stats.spreads(|_| ()).is_empty());
    }

    #[test]
    fn every_command_and_subcommand_has_separate_counters() {
        for (at, spec) in COMMANDS.iter().enumerate() {
            assert_eq!(usize::from(StatsSlot::of(spec).0), at);
        }
        let sub = [Bytes::from_static(b"GET")];
        assert_ne!(
            StatsSlot::of_own("config", &sub),
            StatsSlot::of_own("config", &[])
        );
        assert_ne!(
            StatsSlot::of_own("config", &sub),
            StatsSlot::of_own("slowlog", &sub)
        );
    }

    #[test]
    fn errors_are_counted_by_their_codes() {
        let stats = Stats::new();
        for text in ["ERR a", "ERR b", "WRONGTYPE c"] {
            stats.error(text);
        }
        let expected = [("ERR".to_owned(), 2), ("WRONGTYPE".to_owned(), 1)];
        assert_eq!(stats.errors(), BTreeMap::from(expected));
        assert_eq!(stats.error_replies.get(), 3);
    }
}
