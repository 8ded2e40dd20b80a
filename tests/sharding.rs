//! Plays the planner of splits and merges through weeks of noisy load, on a model of a cluster.

use quorate_machine::map::MapChange;
use quorate_ring::relief::Load;
use quorate_ring::sharding::{Capacity, Planner, Policy, Shard, View, fair_number};
use test_support::mutants::mutate;
use test_support::rng::Rng;

/// Times are in minutes, with one look in each.
const DAY: u64 = 24 * 60;
const WEEK: u64 = 7 * DAY;
const MINUTE_MS: u64 = 60_000;
/// Writes a second that take a percent of a thread at their leader. Followers have a quarter of that work.
const PERCENT: u64 = 300;

/// What clients do in a minute.
#[derive(Clone, Copy, Default)]
struct Demand {
    writes: u64,
    mib: u64,
    /// Work of each node for reads, in percent of a thread.
    reads: u64,
}

fn writing(writes: u64) -> Demand {
    Demand {
        writes,
        ..Demand::default()
    }
}

fn storing(mib: u64) -> Demand {
    Demand {
        mib,
        ..Demand::default()
    }
}

/// A peak at noon, a short job at night, and quiet weekends.
fn office(minute: u64, peak: u64) -> Demand {
    writing(match (minute % WEEK / DAY, minute % DAY) {
        (_, 100..102) => peak,
        (5.., _) => peak / 100,
        (_, time) => peak * (400 - time.abs_diff(720).min(396)) / 400,
    })
}

struct Model {
    policy: Policy,
    nodes: u64,
    capacity: Capacity,
    /// How many slots of a shard have its load.
    slots: u16,
    planner: Planner,
    rng: Rng,
    minute: u64,
    /// All numbers of shards that it has had.
    numbers: Vec<u16>,
}

impl Model {
    fn new(threads: u64) -> Model {
        mutate();
        Model {
            policy: Policy {
                is_auto: true,
                relieves: true,
                after_ms: 15 * MINUTE_MS,
                bytes_max: 2 << 30,
                quiet_ms: 8 * DAY * MINUTE_MS,
            },
            nodes: 3,
            capacity: Capacity {
                threads,
                percent: 0,
                memory: None,
                unused: None,
            },
            slots: 100,
            planner: Planner::default(),
            rng: Rng::new(threads),
            minute: 0,
            numbers: vec![1],
        }
    }

    fn view(&mut self, demand: Demand) -> View {
        let count = u64::from(self.numbers[self.numbers.len() - 1]);
        let shard = |number: u64| Shard {
            load: Load {
                bytes: (demand.mib << 20) / count,
                writes: demand.writes * 60 * (80 + self.rng.below(41)) / 100 / count,
            },
            leader: number % self.nodes,
            replicas: (number..number + 3).map(|node| node % self.nodes).collect(),
        };
        let shards: Vec<Shard> = (0..count).map(shard).collect();
        let node = |id: u64| {
            let held = shards.iter().filter(|shard| shard.replicas.contains(&id));
            let writes: u64 = held
                .map(|shard| shard.load.writes / if shard.leader == id { 1 } else { 4 })
                .sum();
            let percent = ((writes / 60 / PERCENT + demand.reads) / self.capacity.threads).min(100) as u8;
            (
                id,
                Capacity {
                    percent,
                    ..self.capacity
                },
            )
        };
        let nodes = (0..self.nodes).map(node).collect();
        View {
            policy: self.policy,
            replication: 3,
            useful_nodes: self.nodes as usize,
            nodes,
            shards,
        }
    }

    /// Returns all numbers of shards so far.
    fn run(&mut self, minutes: u64, demand: impl Fn(u64) -> Demand) -> Vec<u16> {
        for _ in 0..minutes {
            self.minute += 1;
            let view = self.view(demand(self.minute));
            let due = self.planner.look(self.minute * MINUTE_MS, &view);
            let action = due.into_iter().find_map(|concern| {
                let whole = view.shards[usize::from(concern.shard().unwrap_or(0))].load;
                let part = Load {
                    bytes: whole.bytes / u64::from(self.slots),
                    writes: whole.writes / u64::from(self.slots),
                };
                view.remedy(concern, (0..self.slots).map(|slot| (slot, part)).collect())
                    .ok()
            });
            if let Some(MapChange::Shards(number)) = action.map(|action| action.change) {
                self.numbers.push(number);
                self.planner.interrupt();
            }
        }
        self.numbers.clone()
    }
}

#[test]
fn simulated_weeks_split_at_the_first_peaks_and_merge_only_when_they_end() {
    for (threads, peak) in [(1, 35_000), (2, 90_000), (16, 300_000)] {
        let mut model = Model::new(threads);
        let grown = model.run(5 * WEEK, |minute| office(minute, peak));
        assert!(
            grown.len() > 1 && grown.is_sorted(),
            "{threads} threads: {grown:?}"
        );
        let all = model.run(3 * WEEK, |minute| office(minute, 1000));
        assert!(
            all.ends_with(&[1]) && all[grown.len() - 1..].iter().rev().is_sorted(),
            "{all:?}"
        );
    }
}

#[test]
fn simulated_nightly_jobs_split_once() {
    let nightly = |minute: u64| writing(if minute % DAY < 2 { 90_000 } else { 100 });
    assert_eq!(Model::new(1).run(5 * WEEK, nightly), [1, 3]);
}

#[test]
fn simulated_data_that_hovers_around_the_limit_splits_once() {
    let mut model = Model::new(1);
    let hovering = |minute: u64| storing(if minute % (2 * WEEK) < DAY { 2100 } else { 1500 });
    assert_eq!(model.run(5 * WEEK, hovering), [1, 2]);
    assert_eq!(model.run(DAY, |_| storing(10_000)), [1, 2, 6]);
    assert_eq!(model.run(9 * DAY, |_| storing(100)), [1, 2, 6, 1]);
}

#[test]
fn simulated_hot_and_huge_keys_cause_no_split() {
    for demand in [writing(50_000), storing(9000)] {
        let mut model = Model {
            slots: 1,
            ..Model::new(1)
        };
        assert_eq!(model.run(DAY, |_| demand), [1]);
        model.slots = 100;
        assert!(model.run(20, |_| demand).len() > 1);
    }
}

#[test]
fn simulated_load_that_a_split_would_not_help_causes_none() {
    for (threads, writes, reads) in [(1, 40_000, 70), (16, 3000, 800), (1, 15_000, 0)] {
        assert_eq!(
            Model::new(threads).run(DAY, |_| Demand {
                reads,
                ..writing(writes)
            }),
            [1]
        );
    }
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
#[ignore = "extended suite"]
fn the_model_finds_its_mutants() {
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Sharding, &["sharding::simulated"]);
}

#[test]
fn the_number_follows_the_nodes() {
    assert_eq!(
        [3, 4, 5, 6, 9].map(|nodes| fair_number(1, nodes, 3)),
        [1, 4, 3, 2, 3]
    );
    let mut model = Model {
        nodes: 5,
        ..Model::new(1)
    };
    assert_eq!(model.run(2, |_| writing(0)), [1, 3]);
    assert_eq!(model.run(9 * DAY, |_| writing(0)), [1, 3]);
    model.nodes = 3;
    assert_eq!(model.run(9 * DAY, |_| writing(0)), [1, 3, 1]);
}

#[test]
fn only_watched_time_counts() {
    let mut model = Model {
        minute: 9 * WEEK,
        ..Model::new(1)
    };
    assert_eq!(model.run(15, |_| storing(2100)), [1]);
    model.planner.interrupt();
    assert_eq!(model.run(15, |_| storing(2100)), [1]);
    assert_eq!(model.run(1, |_| storing(2100)), [1, 2]);
    assert_eq!(model.run(WEEK, |_| storing(1)), [1, 2]);
    model.planner.interrupt();
    model.minute += WEEK;
    assert_eq!(model.run(DAY / 2, |_| storing(1)), [1, 2]);
    assert_eq!(model.run(DAY, |_| storing(1)), [1, 2, 1]);
}

#[test]
fn small_machines_split_earlier_unless_the_number_is_fixed() {
    for (is_auto, changes) in [(true, 1), (false, 0)] {
        let mut model = Model::new(1);
        model.policy.is_auto = is_auto;
        model.capacity.memory = Some(2 << 30);
        assert_eq!(model.run(DAY, |_| storing(600)).len(), 1 + changes);
    }
}

#[test]
fn a_busy_cluster_gets_a_shard_for_each_node_within_half_a_minute_and_keeps_them() {
    let mut model = Model {
        nodes: 12,
        numbers: vec![4],
        ..Model::new(1)
    };
    let mut look = |second: u64| {
        let view = model.view(writing(140_000));
        let due = model.planner.look(second * 1000, &view);
        let slots = (0..100)
            .map(|slot| (slot, Load { bytes: 1, writes: 1 }))
            .collect();
        view.remedy(*due.first()?, slots)
            .ok()
            .map(|action| (second, action.change))
    };
    let found = (0..60).step_by(5).find_map(&mut look);
    assert_eq!(found, Some((20, MapChange::Shards(12))));
    model.numbers.push(12);
    assert_eq!(model.run(2 * WEEK, |_| writing(140_000)), [4, 12]);
}
