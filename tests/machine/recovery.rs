//! The repair of slots after `quorate recover`. Slots move at random among shards, and then each shard and the map fall back to a random
//! earlier state of their own, as if they had lost the end of their logs. Each write also takes a lock, whose token must rise.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::slot::{SLOTS, slot_of};
use quorate_machine::{
    Arrival, Body, Holdings, Machine, Refusal, Request, Response, SlotSet, SlotStep, SlotsCopy,
};
use quorate_ring::recovery::{Repair, RepairInput, repair};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use quorate_base::{Reply, RetryReason};
use test_support::mutants::mutate;
use test_support::talk::*;

const SHARDS: u16 = 3;
const KEYS: usize = 12;
const MOVES: u64 = 5;
const SEEDS: u64 = 60;
const REPAIR: u64 = 1 << 32;

#[derive(Clone)]
struct Map {
    owners: Vec<u16>,
    given: BTreeMap<u16, u64>,
}

struct World {
    shards: Vec<Talk>,
    map: Map,
    /// The states of each shard after each of its entries, and all maps.
    past: Vec<Vec<(Machine, u64)>>,
    maps: Vec<Map>,
    /// The value of the last write. It rises.
    written: u64,
    /// The last fencing token of the lock in each key's slot.
    tokens: [i64; KEYS],
}

fn key(n: usize) -> String {
    format!("k{n}")
}

fn slot(n: usize) -> u16 {
    slot_of(key(n).as_bytes())
}

impl World {
    fn new() -> World {
        let map = Map {
            owners: (0..SLOTS).map(|slot| slot % SHARDS).collect(),
            given: BTreeMap::new(),
        };
        let mut world = World {
            shards: (0..SHARDS).map(|_| Talk::shard()).collect(),
            past: vec![Vec::new(); SHARDS.into()],
            maps: vec![map.clone()],
            map,
            written: 0,
            tokens: [0; KEYS],
        };
        (0..KEYS).for_each(|n| world.write(n));
        // No log is lost so far back that it lacks these writes.
        for (past, talk) in world.past.iter_mut().zip(&world.shards) {
            *past = vec![(talk.machine.clone(), talk.index)];
        }
        world
    }

    fn owner(&self, n: usize) -> u16 {
        self.map.owners[usize::from(slot(n))]
    }

    fn ask(&mut self, shard: u16, request: Request) -> Response {
        let talk = &mut self.shards[usize::from(shard)];
        let response = talk.ask(request);
        self.past[usize::from(shard)].push((talk.machine.clone(), talk.index));
        response
    }

    fn write(&mut self, n: usize) {
        self.written += 1;
        let set = run(&format!("SET {} {}", key(n), self.written));
        assert_eq!(self.ask(self.owner(n), set), ok(), "{}", key(n));
        // A released lock leaves no key that tells of its token.
        let locking = run(&format!(
            "LOCK {{{0}}}lock me 1000; UNLOCK {{{0}}}lock me",
            key(n)
        ));
        let Response::Replies(replies) = self.ask(self.owner(n), locking) else {
            panic!("the shard doesn't serve {}", key(n));
        };
        let before = self.tokens[n];
        match replies[0] {
            Reply::Int(token) if token > before => self.tokens[n] = token,
            ref other => panic!(
                "the lock of {} has got {other:?} after the token {before}",
                key(n)
            ),
        }
    }

    fn step(&mut self, shard: u16, step: SlotStep) {
        let request = Request::anonymous(Body::Slots(Box::new(step)));
        assert_eq!(self.ask(shard, request), Response::Done);
    }

    /// Moves all keys of a shard to another one.
    fn move_keys(&mut self, id: u64, from: u16, to: u16) {
        let slots: SlotSet = (0..KEYS).filter(|n| self.owner(*n) == from).map(slot).collect();
        if slots.is_empty() {
            return;
        }
        self.step(
            to,
            SlotStep::Arrive {
                id,
                slots: slots.clone(),
                term: 1,
            },
        );
        self.step(
            from,
            SlotStep::Close {
                id,
                slots: slots.clone(),
            },
        );
        let copy = self.shards[usize::from(from)].state().copy_slots(&slots);
        let arrivals: Vec<Arrival> = copy.changes_since(&SlotsCopy::default()).collect();
        for (seq, item) in (0..).zip(arrivals) {
            self.step(
                to,
                SlotStep::Import {
                    id,
                    seq,
                    items: vec![item],
                },
            );
        }
        self.step(
            to,
            SlotStep::Seal {
                id,
                digest: copy.digest(),
            },
        );
        self.step(from, SlotStep::Release { id, to });
        let released = self.shards[usize::from(from)].state().slots().released.clone();
        let released = released.expect("they are released");
        self.step(
            to,
            SlotStep::Adopt {
                id,
                time: released.time,
                version: released.version,
            },
        );
        slots
            .iter()
            .for_each(|slot| self.map.owners[usize::from(slot)] = to);
        *self.map.given.entry(from).or_default() += 1;
        self.maps.push(self.map.clone());
    }

    fn lose_ends_of_logs(&mut self, rng: &mut StdRng) {
        for (talk, past) in self.shards.iter_mut().zip(&self.past) {
            (talk.machine, talk.index) = past[rng.random_range(0..past.len())].clone();
        }
        self.map = self.maps[rng.random_range(0..self.maps.len())].clone();
    }

    fn plan(&self, id: u64, whole: &BTreeSet<u16>) -> (Repair, BTreeMap<u16, Holdings>) {
        let held = (0..)
            .zip(&self.shards)
            .map(|(shard, talk)| (shard, talk.state().holdings()()));
        let held = held.collect();
        let last_entries = (0..)
            .zip(&self.shards)
            .map(|(shard, talk)| (shard, (talk.index, talk.now)));
        let found = RepairInput {
            owners: &self.map.owners,
            given: &self.map.given,
            held: &held,
            whole,
            last_entries: &last_entries.collect(),
            now: self.shards[0].now,
        };
        (repair(id, found), held)
    }

    /// The newest value of a key that any shard serves.
    fn newest(&self, n: usize) -> Option<u64> {
        let values = self.shards.iter().filter_map(|talk| {
            let object = talk.state().keyspace().get(key(n).as_bytes())?;
            String::from_utf8_lossy(&object.value().as_str()?.whole())
                .parse()
                .ok()
        });
        values.max()
    }
}

fn check(seed: u64) -> [bool; 3] {
    let (mut world, mut rng) = (World::new(), StdRng::seed_from_u64(seed));
    for id in 1..=MOVES {
        let from = rng.random_range(0..SHARDS);
        world.move_keys(id, from, (from + rng.random_range(1..SHARDS)) % SHARDS);
        world.write(rng.random_range(0..KEYS));
    }
    (0..KEYS).for_each(|_| world.write(0));
    world.lose_ends_of_logs(&mut rng);
    let before: Vec<Option<u64>> = (0..KEYS).map(|n| world.newest(n)).collect();
    // The first leader dies after some of its steps, and its last one arrives after all those of the second.
    let (first, held) = world.plan(REPAIR, &BTreeSet::new());
    for (&shard, step) in first.shards.iter().take(rng.random_range(0..=SHARDS.into())) {
        world.step(shard, SlotStep::Repair(step.clone()));
    }
    let (second, _) = world.plan(REPAIR + 1, &BTreeSet::new());
    for (&shard, step) in second.shards.iter().chain(first.shards.iter().last()) {
        world.step(shard, SlotStep::Repair(step.clone()));
    }
    world.map.owners = second.owners;

    let arrived: BTreeSet<u16> = held
        .values()
        .flat_map(|has| has.arrived.keys().copied())
        .collect();
    for (n, before) in before.iter().enumerate() {
        let now = world.shards[usize::from(world.owner(n))].get(&key(n));
        let now: Option<u64> = now.map(|text| text.parse().expect("a number"));
        let told = format!("seed {seed}, {}: {before:?} has become {now:?}", key(n));
        assert_eq!(
            now.is_some(),
            before.is_some() || arrived.contains(&slot(n)),
            "{told}"
        );
        assert!(before.is_none() || now == *before, "{told}");
        assert!(
            now.is_some() || first.damaged.contains(slot(n)),
            "{told}, and nobody is told"
        );
        world.write(n);
    }
    let sizes = world.shards.iter().map(|talk| talk.state().keyspace().len());
    assert_eq!(sizes.sum::<usize>(), KEYS, "seed {seed}");
    for (shard, talk) in (0..).zip(&world.shards) {
        assert_eq!(
            talk.state().slots().given,
            world.map.given.get(&shard).copied().unwrap_or(0)
        );
    }
    // Slots can move again.
    let from = world.owner(0);
    world.move_keys(REPAIR + 2, from, (from + 1) % SHARDS);
    assert_eq!(
        world.ask(from, run("GET k0")),
        refused(Refusal::Again(RetryReason::Moved))
    );
    let is_on_two = |n| {
        held.values()
            .filter(|has| has.served.contains_key(&slot(n)))
            .count()
            > 1
    };
    [
        (0..KEYS).any(is_on_two),
        !first.damaged.is_empty(),
        first.shards.values().any(|step| !step.adopts.is_empty()),
    ]
}

#[test]
#[ignore = "extended suite"]
fn each_slot_is_served_by_one_shard_with_the_newest_keys_that_are_left() {
    mutate();
    let seen: Vec<[bool; 3]> = (0..SEEDS).map(check).collect();
    for (at, case) in ["keys on two shards", "lost keys", "an adopted copy"]
        .iter()
        .enumerate()
    {
        assert!(seen.iter().any(|cases| cases[at]), "no seed had {case}");
    }
}

#[test]
fn keys_that_a_whole_shard_has_deleted_do_not_come_back() {
    let mut world = World::new();
    let (from, to) = (world.owner(0), (world.owner(0) + 1) % SHARDS);
    world.move_keys(1, from, to);
    assert_eq!(world.ask(to, run("DEL k0")), int(1));
    let talk = &mut world.shards[usize::from(from)];
    (talk.machine, talk.index) = world.past[usize::from(from)][0].clone();
    let owner = |whole: &[u16]| {
        let (plan, _) = world.plan(REPAIR, &whole.iter().copied().collect());
        (plan.owners[usize::from(slot(0))], plan.damaged.contains(slot(0)))
    };
    assert_eq!(owner(&[to]), (to, false));
    assert_eq!(owner(&[]), (from, true), "the shard may never have got the key");
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
fn each_mutant_of_repairs_is_found() {
    test_support::mutants::assert_found(
        quorate_base::mutant::Hunt::Repairs,
        &["recovery::each_slot_is_served"],
    );
}
