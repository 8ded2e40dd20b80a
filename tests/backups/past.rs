//! Restores to any moment. The logs of several groups, whose leaders' clocks differ, are cut at every millisecond: each transaction is on
//! all of its shards or on none, and each key is on one shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::base::slot::slot_of;
use quorate::base::{GroupId, Millis, codec};
use quorate::machine::rdb::load;
use quorate::machine::{
    Arrival, Body, Decision, Finish, Machine, Prepare, Request, Response, Rules, SlotSet, SlotStep,
    SlotsCopy, Stage, Staged, Vote,
};
use quorate::replay::{Past, Replay};

use crate::backups::copies::entries;
use test_support::mutants::mutate;
use test_support::talk::*;

const BEGIN: Millis = 1000;
const SHARDS: u64 = 3;
const KEYS: u64 = 5;
const OPENING: i64 = 100;
const TRANSFERS: u64 = 40;
/// Time between two transfers. Each takes longer, so they overlap.
const EVERY: Millis = 7;
/// How far the clocks of the leaders are ahead: of the coordinator, and of the shards.
const CLOCKS: [[Millis; 4]; 3] = [[0, 0, 0, 0], [9, 0, 12, 4], [0, 12, 3, 9]];
const CLOCKS_MAX: Millis = 12;

/// The groups, and what their logs have.
struct World {
    groups: BTreeMap<GroupId, (Talk, Millis)>,
    log: Vec<(GroupId, u64, Bytes)>,
    now: Millis,
}

fn shard(number: u64) -> GroupId {
    GroupId::Shard((number % SHARDS) as u16)
}

impl World {
    fn new(clocks: [Millis; 4]) -> World {
        let all = std::iter::once(COORDINATOR).chain((0..SHARDS).map(shard));
        let group = |(group, ahead)| {
            let talk = Talk {
                machine: Machine::at_start_of_log(group),
                index: 0,
                now: 0,
            };
            (group, (talk, ahead))
        };
        let mut world = World {
            groups: all.zip(clocks).map(group).collect(),
            log: Vec::new(),
            now: BEGIN,
        };
        for group in world.groups.keys().copied().collect::<Vec<_>>() {
            let rules = Request::anonymous(Body::Rules(Rules::NEWEST));
            assert_eq!(world.ask(group, rules), Response::Done);
        }
        world
    }

    fn ask(&mut self, group: GroupId, request: Request) -> Response {
        let (talk, ahead) = self.groups.get_mut(&group).expect("a group");
        talk.now = self.now + *ahead;
        let entry = batch(talk.index + 1, talk.now, vec![request.clone()]);
        let payload = codec::encode(&entry).expect("it can be encoded");
        self.log.push((group, talk.index + 1, payload.into()));
        talk.ask(request)
    }

    /// Logs what an idle group has in the end.
    fn end(&mut self) {
        for group in self.groups.keys().copied().collect::<Vec<_>>() {
            assert_eq!(self.ask(group, Request::anonymous(Body::Digest)), Response::Done);
        }
    }

    fn replay(&self, until: Millis) -> Result<Replay, String> {
        let mut replay = Replay::new(until);
        for (group, index, payload) in &self.log {
            replay.take(*group, *index, payload)?;
        }
        Ok(replay)
    }

    fn latest(&self) -> Result<Past, String> {
        Replay::latest(|until| self.replay(until))
    }

    fn past(&self, until: Millis) -> Result<Past, String> {
        self.replay(until)?.finish()
    }
}

/// The keys of each shard, with their values.
fn found(past: &Past) -> Vec<BTreeMap<String, String>> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let keys = past.shards.values().map(|copy| {
        let entries = entries(copy).0.into_iter();
        let key = entries.map(|entry| {
            let value = load(&entry.payload.expect("it is small")).expect("a value");
            (text(&entry.key), text(&value.as_str().expect("a string").whole()))
        });
        key.collect()
    });
    keys.collect()
}

/// The requests of a transfer, with their times.
fn transfer(n: u64) -> Vec<(Millis, GroupId, Request)> {
    let (begin, this) = (BEGIN + 20 + n * EVERY, attempt(n + 1, 1));
    let (from, to, key) = (shard(n), shard(n + 1), n % KEYS);
    // The hash tags keep each slot on one shard.
    let part = |how: &str, at: GroupId| {
        first_phase(prepare(
            this,
            &format!("{how} k{key}{{{at}}} 3;SET done:{n}{{{at}}} 1"),
        ))
    };
    let stage = Stage {
        staged: Staged {
            attempt: this,
            participants: vec![from, to],
            deadline: FAR,
        },
        refused: None,
    };
    let decision = Decision::Commit {
        attempt: this,
        participants: vec![(from, Vec::new()), (to, Vec::new())],
        deadline: FAR,
    };
    vec![
        (
            begin,
            COORDINATOR,
            Request::anonymous(Body::Stage(Box::new(stage))),
        ),
        (begin + 1, from, part("DECRBY", from)),
        (begin + 2, to, part("INCRBY", to)),
        (begin + 4, from, finish(this, true)),
        (begin + 9, to, finish(this, true)),
        (begin + 11, COORDINATOR, decide(n + 1, decision, 0)),
        (begin + 12, COORDINATOR, retire(n + 1)),
    ]
}

fn shards_with_transfer(shards: &[BTreeMap<String, String>], n: u64) -> usize {
    let has = |(number, keys): &(u64, &BTreeMap<String, String>)| {
        keys.contains_key(&format!("done:{n}{{{}}}", shard(*number)))
    };
    (0..).zip(shards).filter(has).count()
}

fn world_with_transfers(clocks: [Millis; 4]) -> World {
    let mut world = World::new(clocks);
    for number in 0..SHARDS {
        let sets: Vec<String> = (0..KEYS)
            .map(|key| format!("SET k{key}{{{}}} {OPENING}", shard(number)))
            .collect();
        world.ask(shard(number), run(&sets.join(";")));
    }
    let mut requests: Vec<_> = (0..TRANSFERS).flat_map(transfer).collect();
    requests.sort_by_key(|(at, ..)| *at);
    for (at, group, request) in requests {
        world.now = at;
        let is_prepare = matches!(request.body, Body::Prepare(_));
        let response = world.ask(group, request);
        assert!(
            !is_prepare || matches!(response, Response::Vote(Vote::Yes(_))),
            "{response:?}"
        );
    }
    world
}

#[test]
#[ignore = "extended suite"]
fn a_transaction_is_on_all_of_its_shards_or_on_none_at_any_moment() {
    for clocks in CLOCKS {
        let mut world = world_with_transfers(clocks);
        let end = world.now;
        world.now += 2 * CLOCKS_MAX;
        world.end();
        for until in BEGIN + CLOCKS_MAX..end {
            let past = world.past(until).expect("the logs are whole");
            let shards = found(&past);
            let accounts = shards.iter().flatten().filter(|(key, _)| key.starts_with('k'));
            let total: i64 = accounts
                .map(|(_, value)| value.parse::<i64>().expect("a number"))
                .sum();
            assert_eq!(
                total,
                OPENING * (SHARDS * KEYS).cast_signed(),
                "{clocks:?}, {until}"
            );
            for n in 0..TRANSFERS {
                let times = shards_with_transfer(&shards, n);
                // The client is answered once both have prepared.
                let answered = BEGIN + 20 + n * EVERY + 2;
                let expected: &[usize] = if until >= answered + CLOCKS_MAX {
                    &[2]
                } else if until + CLOCKS_MAX < answered {
                    &[0]
                } else {
                    &[0, 2]
                };
                assert!(expected.contains(&times), "{clocks:?}, {until}, {n}: {times}");
            }
        }
    }
}

#[test]
fn a_log_that_ends_early_or_has_a_gap_is_noticed() {
    let mut world = world_with_transfers(CLOCKS[0]);
    let whole = world.past(Millis::MAX).expect("the logs are whole");
    assert_eq!(
        found(&whole)
            .iter()
            .flatten()
            .filter(|(key, _)| key.starts_with("done"))
            .count(),
        80
    );
    let unsure = world
        .past(world.now + 1)
        .expect_err("something may have come next");
    assert!(unsure.contains("may lack what came next"), "{unsure}");
    world.end();
    let late = world
        .past(world.now + 1)
        .expect_err("there is no such moment yet");
    assert!(late.contains("may lack what came next"), "{late}");

    // Entries may come in any order, if they come again.
    let mut replay = Replay::new(Millis::MAX);
    let mut is_new = true;
    while is_new {
        is_new = false;
        for (group, index, payload) in world
            .log
            .iter()
            .rev()
            .step_by(2)
            .chain(world.log.iter().step_by(3))
        {
            is_new |= replay.take(*group, *index, payload).expect("it is known");
        }
    }
    let gap = replay.finish().expect_err("some never come");
    assert!(gap.contains("lack entries of"), "{gap}");

    // The last transfer is committed on one shard, and the other one's archive has nothing of it.
    let last = shard(TRANSFERS);
    let begun = BEGIN + 20 + (TRANSFERS - 1) * EVERY;
    world.log.retain(|(group, _, payload)| {
        let entry: quorate::machine::Batch = codec::decode(payload).expect("an entry");
        *group != last || entry.time < begun
    });
    let early = world.past(Millis::MAX).expect_err("a part is missing");
    assert!(early.contains("choose that time"), "{early}");
    assert!(world.past(begun - 20).is_ok());
}

#[test]
fn an_archive_that_ends_proves_nothing_without_the_leaders_word() {
    mutate();
    let mut world = World::new(CLOCKS[0]);
    world.ask(shard(0), run("SET a old"));
    world.end();
    let idle = world.groups[&shard(0)].0.index;
    world.now += 30_000;
    world.ask(shard(0), run("SET a new"));
    world.now += 30_000;
    world.end();
    // The shard has moved to nodes that archive nothing.
    world
        .log
        .retain(|(group, index, _)| *group != shard(0) || *index <= idle);
    let replayed = |until, ends: &[(u64, Millis)]| {
        let mut replay = world.replay(until).expect("all entries are known");
        for &(index, time) in ends {
            replay.note_end(shard(0), index, time);
        }
        replay
    };
    let ends = [(idle, BEGIN + 20_000), (idle + 1, BEGIN + 50_000)];
    for (until, ends) in [
        (BEGIN + 10_000, &[][..]),
        (BEGIN + 40_000, &ends),
        (Millis::MAX, &ends),
    ] {
        let refused = replayed(until, ends)
            .finish()
            .expect_err("the shard may lack writes");
        assert!(refused.contains("the archives of shard-0 end at"), "{refused}");
    }
    let past = replayed(BEGIN + 10_000, &ends)
        .finish()
        .expect("the shard was idle then");
    assert_eq!(
        (found(&past)[0]["a"].as_str(), past.time),
        ("old", BEGIN + 10_000)
    );
    let partial = replayed(Millis::MAX, &ends)
        .finish_partly()
        .expect("no transaction is cut");
    assert_eq!((partial.time, partial.lacking.len()), (BEGIN + 19_999, 1));
}

/// Nodes that die at once leave logs that end anywhere.
#[test]
#[ignore = "extended suite"]
fn logs_that_end_at_different_entries_never_give_half_a_transaction() {
    let mut world = world_with_transfers(CLOCKS[0]);
    let (all, end) = (world.log.clone(), world.now);
    let time = |payload: &Bytes| {
        codec::decode::<quorate::machine::Batch>(payload)
            .expect("an entry")
            .time
    };
    let mut restored = 0;
    for cuts in (0..8_u64.pow(4)).step_by(7) {
        let cut = |group: &GroupId| {
            let place = world
                .groups
                .keys()
                .position(|other| other == group)
                .expect("a group");
            end - 3 * (cuts >> (3 * place) & 7)
        };
        let log = all
            .iter()
            .filter(|(group, _, payload)| time(payload) <= cut(group));
        let log = log.cloned().collect();
        world.log = log;
        let Ok(past) = world.past(Millis::MAX) else {
            continue;
        };
        restored += 1;
        let shards = found(&past);
        for n in 0..TRANSFERS {
            assert_ne!(shards_with_transfer(&shards, n), 1, "cuts {cuts:o}, transfer {n}");
        }
    }
    assert!(restored > 0);
}

/// One shard is down when a transaction commits, or its clock jumps just then. The other one has forgotten its part by the time that the
/// first logs the commit.
#[test]
fn a_commit_that_is_logged_long_after_its_other_parts_is_whole() {
    mutate();
    let mut world = World::new(CLOCKS[0]);
    let (this, deadline) = (attempt(1, 1), BEGIN + 5000);
    let commit = || {
        Request::anonymous(Body::Finish(Finish {
            attempt: this,
            commit: true,
            deadline,
        }))
    };
    for (number, text) in [(0, "SET a 1"), (1, "SET b 1")] {
        let prepare = Prepare {
            deadline,
            ..prepare(this, text)
        };
        world.ask(shard(number), first_phase(prepare));
    }
    world.ask(shard(0), commit());
    world.ask(shard(0), Request::anonymous(Body::Forget(vec![this])));
    world.now += 60_000;
    world.ask(shard(1), commit());
    world.now += 100;
    world.ask(shard(0), run("SET last 1"));
    for until in [Millis::MAX, world.now] {
        let mut replay = world.replay(until).expect("all entries are known");
        for (group, (talk, _)) in &world.groups {
            replay.note_end(*group, talk.index, world.now + 1000);
        }
        let shards = found(&replay.finish().expect("no log lacks anything"));
        assert_eq!([&shards[0]["a"], &shards[1]["b"], &shards[0]["last"]], ["1"; 3]);
    }
}

/// The clock of the shard that lacks its part is ahead, so even the moment at which its log ends has the commit on the other shard.
#[test]
fn the_latest_moment_is_before_a_transaction_that_is_cut_in_two() {
    mutate();
    for ahead in [0, 12, 900, 9000] {
        let mut world = World::new([0, 0, ahead, 0]);
        world.now += 30_000;
        world.ask(shard(0), run("SET early 1"));
        world.now += 30_000;
        world.end();
        let (this, archived) = (attempt(1, 1), world.groups[&shard(1)].0.index);
        for (group, request) in [
            (shard(0), first_phase(prepare(this, "SET a 1"))),
            (shard(1), first_phase(prepare(this, "SET b 1"))),
            (shard(0), finish(this, true)),
        ] {
            world.now += 1;
            world.ask(group, request);
        }
        let committed = world.now;
        world.now += ahead + 10;
        world.end();
        world
            .log
            .retain(|(group, index, _)| *group != shard(1) || *index <= archived);
        let cut = world.past(committed).expect_err("a shard lacks its part");
        assert!(cut.contains("the archives of shard-1 end at"), "{cut}");
        let past = world.latest().expect("an earlier moment is whole");
        let keys: Vec<String> = found(&past).into_iter().flat_map(BTreeMap::into_keys).collect();
        assert_eq!(keys, ["early"], "{ahead}");
        assert!(
            past.time < committed && past.time + 3 * ahead + 20 >= committed,
            "{ahead}"
        );
    }
}

#[test]
fn slots_whose_old_shard_ends_before_their_move_are_not_restored_twice() {
    let mut world = World::new(CLOCKS[0]);
    world.ask(shard(0), run("SET a 1;SET b 1"));
    let before = world.groups[&shard(0)].0.index;
    move_slot(&mut world);
    world.ask(shard(1), run("SET a 2"));
    world
        .log
        .retain(|(group, index, _)| *group != shard(0) || *index <= before);
    let refused = world.past(Millis::MAX).expect_err("two shards have the key");
    assert!(refused.contains("the archives of shard-0 end at"), "{refused}");
    let partial = world.replay(Millis::MAX).and_then(Replay::finish_partly);
    let shards = found(&partial.expect("all entries are known"));
    assert_eq!((shards[0].get("a"), shards[1]["a"].as_str()), (None, "2"));
}

/// Moves the slot of the key `a` from the first shard to the second one, one step a millisecond.
fn move_slot(world: &mut World) {
    let (from, to, id) = (shard(0), shard(1), 1);
    let slots = || -> SlotSet { std::iter::once(slot_of(b"a")).collect() };
    let log = |world: &mut World, group, step| {
        world.now += 1;
        let request = Request::anonymous(Body::Slots(Box::new(step)));
        assert_eq!(world.ask(group, request), Response::Done);
    };
    let term = 1;
    log(
        world,
        to,
        SlotStep::Arrive {
            id,
            slots: slots(),
            term,
        },
    );
    log(world, from, SlotStep::Close { id, slots: slots() });
    let copy = world.groups[&from].0.state().copy_slots(&slots());
    let items: Vec<Arrival> = copy.changes_since(&SlotsCopy::default()).collect();
    log(world, to, SlotStep::Import { id, seq: 0, items });
    log(
        world,
        to,
        SlotStep::Seal {
            id,
            digest: copy.digest(),
        },
    );
    log(world, from, SlotStep::Release { id, to: 1 });
    let released = world.groups[&from].0.state().slots().released.clone();
    let released = released.expect("they are released");
    let (time, version) = (released.time, released.version);
    log(world, to, SlotStep::Adopt { id, time, version });
}

#[test]
fn slots_on_their_way_are_on_one_shard_at_any_moment() {
    for clocks in CLOCKS {
        let mut world = World::new(clocks);
        world.ask(shard(0), run("SET a 1;SET b 1"));
        world.now += CLOCKS_MAX;
        move_slot(&mut world);
        world.now += 2 * CLOCKS_MAX;
        world.ask(shard(1), run("SET a 2"));
        world.end();
        for until in BEGIN + CLOCKS_MAX..world.now {
            let shards = found(&world.past(until).expect("the logs are whole"));
            let has = |key: &str| shards.iter().filter(|shard| shard.contains_key(key)).count();
            assert_eq!([has("a"), has("b")], [1, 1], "{clocks:?}, {until}");
        }
    }
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
fn each_mutant_of_restores_is_found() {
    test_support::mutants::assert_found(
        quorate::base::mutant::Hunt::Restores,
        &[
            "past::an_archive_that_ends",
            "past::a_commit_that_is_logged",
            "past::the_latest_moment",
        ],
    );
}
