//! Eviction offers no protected key and finds all others, whatever happens while they are counted. Reserved keys outlast their database.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::database::key_in;
use quorate_base::memory::Policy;
use quorate_machine::keyspace::{Keyspace, Object, Value};
use quorate_machine::{Amount, Body, Eviction, Request, Rules, SlotSet, Walk};

use super::digest::thawed;
use super::feeds::commands_in;
use test_support::feed::running;
use test_support::mutants::mutate;
use test_support::rng::Rng;
use test_support::talk::*;

const POLICIES: [Policy; 3] = [Policy::AllKeysLru, Policy::VolatileLru, Policy::VolatileTtl];
const SETTINGS: [&str; 5] = ["", "1", "job:*", "job:* {job}:*", "0 job:* {job}:*"];

fn eviction(policy: Policy, setting: &str) -> Eviction {
    Eviction::new(policy, setting.parse().expect("a valid setting"))
}

fn count(talk: &mut Talk, eviction: &Eviction, most: usize) -> bool {
    talk.machine
        .as_shard_mut()
        .expect("a shard")
        .count_evictable(eviction, most)
}

struct Run {
    rng: Rng,
    talk: Talk,
    walk: Walk,
    policy: Policy,
    setting: &'static str,
    /// The reserved key's value in each database.
    reserved: BTreeMap<u16, String>,
}

impl Run {
    fn eviction(&self) -> Eviction {
        eviction(self.policy, self.setting)
    }

    /// The keys that the documentation allows to evict, with their costs.
    fn evictable(&self) -> BTreeMap<Bytes, u64> {
        let mut found = BTreeMap::new();
        for (number, database) in self.talk.state().keyspace().databases() {
            for key in database.iter() {
                let name = String::from_utf8_lossy(key.name()).into_owned();
                let protects = |word: &str| match word.strip_suffix('*') {
                    Some(prefix) => name.starts_with(prefix),
                    None => word.parse() == Ok(number),
                };
                let is_spared = self.setting.split(' ').chain(["{quorate}:*"]).any(protects)
                    || key.value().token().is_some()
                    || self.policy.only_volatile() && key.expires().is_none();
                if !is_spared {
                    found.insert(key_in(number, &name.into()), key.cost(Rules::NEWEST));
                }
            }
        }
        found
    }

    /// Runs commands at once, or as a prepared transaction.
    fn run(&mut self, database: u16, text: &str) {
        let commands = commands_in(database, text);
        if self.rng.per_mille(500) {
            self.talk.ask(running(commands));
        } else {
            let attempt = attempt(self.talk.index + 1, 1);
            self.talk.ask(first_phase(prepare_of(attempt, commands, &[])));
            self.talk.ask(finish(attempt, true));
        }
    }

    fn write(&mut self, database: u16) {
        let [key, other] = [(); 2].map(|()| {
            format!(
                "{}:{}",
                ["page", "job", "{job}"][self.rng.index(3)],
                self.rng.below(8)
            )
        });
        let text = match self.rng.below(8) {
            0 => format!("SET {key} 1"),
            1 => format!("SET {key} 1 EX 900"),
            2 => format!("DEL {key}; LOCK {key} owner 900000"),
            3 => format!("RPUSH {key} {}", "x".repeat(100)),
            4 => format!("RENAME {key} {other}"),
            5 => format!("MOVE {key} {}", 1 - database),
            6 => format!("EXPIRE {key} 800"),
            _ => format!("DEL {key}"),
        };
        self.run(database, &text);
    }

    fn arrange(&mut self, database: u16) {
        let mut all = Vec::new();
        for _ in 0..3 {
            all.push(match self.rng.index(6) {
                0 | 1 => {
                    self.reserved.insert(database, self.rng.below(1000).to_string());
                    format!("SET {{quorate}}:k {}", self.reserved[&database])
                }
                2 => {
                    self.reserved.remove(&database);
                    "DEL {quorate}:k".into()
                }
                other => ["SWAPDB 0 1", "FLUSHDB", "FLUSHALL"][other - 3].into(),
            });
        }
        self.run(database, &all.join(";"));
        for database in 0..2 {
            let found = self
                .talk
                .state()
                .keyspace()
                .get(&key_in(database, &"{quorate}:k".into()));
            let wanted = self
                .reserved
                .get(&database)
                .map(|text| Value::Str(text.as_bytes().into()));
            assert_eq!(found.map(|it| it.value().to_value()), wanted, "after {all:?}");
        }
    }

    fn evict(&mut self) {
        let (evictable, eviction) = (self.evictable(), self.eviction());
        assert!(self.talk.state().keyspace().evictable(&eviction).keys >= evictable.len());
        let found = self
            .talk
            .state()
            .candidates(&mut self.walk, &eviction, 8, self.talk.now);
        for one in &found {
            assert!(evictable.contains_key(&one.key), "{:?} is protected", one.key);
        }
        let chosen = found.into_iter().take(2).map(|one| (one.key, one.version));
        self.talk.ask(Request::anonymous(Body::Evict(chosen.collect())));
    }

    /// Another node chooses by outdated settings, and this one leads.
    fn check_choice(&self) {
        let (shard, outdated) = (self.talk.state(), eviction(Policy::AllKeysLru, ""));
        let found = shard.candidates(&mut Walk::default(), &outdated, 20, self.talk.now);
        let mut chosen: Vec<_> = found.into_iter().map(|one| (one.key, one.version)).collect();
        let (mut allowed, evictable) = (chosen.clone(), self.evictable());
        allowed.retain(|(key, _)| evictable.contains_key(key));
        shard.keyspace().keep_evictable(&self.eviction(), &mut chosen);
        assert_eq!(chosen, allowed);
    }

    fn finish_count(&mut self) {
        let (evictable, eviction) = (self.evictable(), self.eviction());
        while count(&mut self.talk, &eviction, 100) {}
        let (keys, bytes) = (evictable.len(), evictable.values().sum());
        assert_eq!(
            self.talk.state().keyspace().evictable(&eviction),
            Amount { keys, bytes }
        );
        let found = self
            .talk
            .state()
            .candidates(&mut self.walk, &eviction, 1000, self.talk.now);
        let mut found: Vec<Bytes> = found.into_iter().map(|one| one.key).collect();
        found.sort();
        assert_eq!(found, evictable.into_keys().collect::<Vec<_>>());
    }

    fn step(&mut self) {
        let (database, eviction) = (u16::from(self.rng.per_mille(300)), self.eviction());
        match self.rng.below(100) {
            0..3 => self.setting = SETTINGS[self.rng.index(SETTINGS.len())],
            3..5 => self.policy = POLICIES[self.rng.index(POLICIES.len())],
            5..7 => self.arrange(database),
            7 => self.talk.machine = thawed(&self.talk.machine),
            8..12 => {
                let jobs: Vec<_> = (0..70).map(|n| format!("job:{n} 1 {{job}}:{n} 1")).collect();
                self.run(database, &format!("MSET {}", jobs.join(" ")));
            }
            12..16 => self.finish_count(),
            16..24 => self.evict(),
            24..26 => self.check_choice(),
            26..50 => drop(count(&mut self.talk, &eviction, 1 + self.rng.index(50))),
            _ => self.write(database),
        }
    }
}

fn simulate(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        let mut run = Run {
            rng: Rng::new(seed),
            talk: Talk::under(SHARD, Rules::NEWEST),
            walk: Walk::default(),
            policy: Policy::AllKeysLru,
            setting: "",
            reserved: BTreeMap::new(),
        };
        (0..500).for_each(|_| run.step());
    }
}

#[test]
fn a_few_runs_evict_what_the_settings_allow() {
    simulate(0..2);
}

#[test]
#[ignore = "extended suite"]
fn many_runs_evict_what_the_settings_allow() {
    mutate();
    simulate(2..60);
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
#[ignore = "extended suite"]
fn each_mutant_of_eviction_is_found() {
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Evictions, &["protection::many_runs"]);
}

/// A sample looks at a bounded number of keys, so it is full only if it gets past the protected ones quickly.
#[test]
fn samples_are_full_however_many_keys_are_protected() {
    for (prefix, pages) in [("job:", 8), ("{job}:", 8), ("{job}:", 300)] {
        let mut talk = Talk::under(SHARD, Rules::NEWEST);
        let jobs = (0..3000).map(|n| format!("SET {prefix}{n} 1 EX 10"));
        let all: Vec<_> = jobs
            .chain((0..pages).map(|n| format!("SET page:{n} 1 EX 99")))
            .collect();
        talk.run(&all.join(";"));
        for policy in POLICIES {
            let eviction = eviction(policy, &format!("{prefix}*"));
            while count(&mut talk, &eviction, 1000) {}
            let (mut walk, mut seen) = (Walk::default(), BTreeSet::new());
            for _ in 0..pages / 4 {
                let found = talk.state().candidates(&mut walk, &eviction, 4, talk.now);
                seen.extend(found.into_iter().map(|one| one.key));
            }
            assert_eq!(seen.len(), pages, "{prefix} {policy}");
        }
    }
}

#[test]
fn keys_that_arrive_from_another_shard_are_counted() {
    for (setting, evictable) in [("", 2), ("job:*", 1)] {
        let (mut keyspace, eviction) = (Keyspace::default(), eviction(Policy::AllKeysLru, setting));
        while keyspace.count_evictable(&eviction, 10) {}
        for name in ["job:1", "page:1", "{quorate}:k", "quorate:import"] {
            keyspace.arrive(
                name.as_bytes(),
                &Object::new(Value::Str(b"1"[..].into()), None, 1),
            );
        }
        keyspace.adopt(&SlotSet::all());
        assert_eq!(keyspace.evictable(&eviction).keys, evictable);
    }
}

#[test]
fn a_log_of_an_earlier_release_still_flushes_reserved_keys() {
    let mut talk = Talk::under(SHARD, Rules::WHOLE_REPLIES);
    talk.run("SET {quorate}:k 1; FLUSHALL");
    assert_eq!(talk.get("{quorate}:k"), None);
}

#[test]
fn a_full_memory_takes_only_short_updates_of_reserved_keys() {
    for (rules, most, wanted) in [
        (Rules::NEWEST, 64 << 10, 64 << 10),
        (Rules::RELEASE_0_3, 128, 128),
        (Rules::WHOLE_REPLIES, 2, 1),
    ] {
        let mut talk = Talk::under(SHARD, rules);
        talk.run("MSET {quorate}:k 1 k 1");
        let [fits, long] =
            [most, most + 1].map(|bytes| format!("SET {{quorate}}:k {} XX", "x".repeat(bytes)));
        for text in [&fits, "SET {quorate}:k 3", &long, "SET k 2 XX"] {
            talk.entry(vec![Request::anonymous(Body::Full), run(text)]);
        }
        assert_eq!(talk.get("{quorate}:k").map(|value| value.len()), Some(wanted));
        assert_eq!(talk.get("k").as_deref(), Some("1"));
    }
}
