//! `SCAN` and `RANDOMKEY` when many keys share a slot: a page has no more keys than `COUNT`, a scan misses no key,
//! and `RANDOMKEY` returns each key with the same probability.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::Reply;
use quorate_base::slot::{SLOTS, slot_of};
use quorate_machine::commands::{choose_random_key, cursor_at, slot_at};
use quorate_machine::keyspace::Keyspace;
use quorate_machine::overlay::Overlay;
use quorate_machine::{Command, SlotSet, Touches};

use test_support::talk::commands_of;

const CURSORS_END: u64 = 1 << 53;

/// Parses a `SCAN` and finds its shard, in a cluster whose slots are assigned to the shards in turn.
fn scan(text: &str, shards: u16) -> (u16, Command) {
    let mut command = commands_of(text).remove(0);
    let Command::Scan(scan) = &mut command else {
        panic!("{text} is {command:?}");
    };
    scan.find_shard(shards, |slot| (slot + 1) % shards);
    let Touches::Shard(shard) = command.touches() else {
        panic!("{text} touches {:?}", command.touches());
    };
    (shard, command)
}

fn page(reply: Reply) -> (u64, Vec<Bytes>) {
    let Reply::Array(parts) = reply else {
        panic!("a page is {reply:?}");
    };
    let [Reply::Bulk(cursor), Reply::Array(keys)] = &parts[..] else {
        panic!("a page is {parts:?}");
    };
    let cursor = std::str::from_utf8(cursor)
        .ok()
        .and_then(|text| text.parse().ok());
    let keys = keys.iter().map(|key| match key {
        Reply::Bulk(key) => key.clone(),
        other => panic!("a key is {other:?}"),
    });
    (cursor.expect("a number"), keys.collect())
}

fn write(view: &mut Overlay<'_>, text: &str) {
    for command in commands_of(text) {
        assert!(!command.run(view).is_error(), "{text}");
    }
}

/// Two thirds of the keys share a slot.
fn name(n: usize) -> String {
    match n % 3 {
        0 => format!("key:{n}"),
        _ => format!("{{tag}}:{n}"),
    }
}

/// The keyspace of each shard.
struct Shards(Vec<Keyspace>);

impl Shards {
    fn new(shards: usize) -> Shards {
        Shards(vec![Keyspace::default(); shards])
    }

    /// Runs commands that write one key, at its shard.
    fn write(&mut self, key: &str, text: &str) {
        let shard = (usize::from(slot_of(key.as_bytes())) + 1) % self.0.len();
        let mut view = Overlay::direct(&mut self.0[shard], 1, 0, 0);
        write(&mut view, text);
    }

    /// The pages of a scan that starts at the cursor `first`. `between` is called between two pages.
    fn scan(&mut self, first: u64, words: &str, mut between: impl FnMut(&mut Shards)) -> Vec<Vec<Bytes>> {
        let (mut cursor, mut pages) = (first, Vec::new());
        loop {
            let shards = self.0.len() as u16;
            let (shard, command) = scan(&format!("SCAN {cursor} {words}"), shards);
            let mut view = Overlay::new(&self.0[usize::from(shard)], 0, 0);
            let (next, keys) = page(command.run(&mut view));
            assert!(next < CURSORS_END, "{next}");
            pages.push(keys);
            cursor = next;
            if cursor == 0 {
                return pages;
            }
            between(self);
        }
    }
}

#[test]
fn a_scan_respects_its_count_and_finds_every_key_that_exists_throughout() {
    const STAY: usize = 6000;
    const COUNT: usize = 50;
    let mut shards = Shards::new(3);
    for n in 0..STAY {
        shards.write(&name(n), &format!("SET {} 1", name(n)));
    }
    let mut changes = 0;
    let pages = shards.scan(0, &format!("COUNT {COUNT}"), |shards| {
        // Adds thousands of keys, so that the slot's tree is split, and deletes them again.
        for _ in 0..200 {
            let (n, goes) = (changes % 8000, changes / 8000 % 2 == 1);
            let key = format!("{{tag}}:passes:{n}");
            let verb = if goes { "DEL" } else { "APPEND" };
            shards.write(&key, &format!("{verb} {key}{}", if goes { "" } else { " 1" }));
            changes += 1;
        }
    });
    assert!(changes > 16_000, "{changes}");
    assert!(pages.iter().all(|keys| keys.len() <= COUNT));
    let seen: BTreeSet<&Bytes> = pages.iter().flatten().collect();
    let missing = (0..STAY).filter(|n| !seen.contains(&Bytes::from(name(*n))));
    assert_eq!(missing.collect::<Vec<_>>(), [0_usize; 0]);
}

fn first_shard_of(slot: u16) -> u16 {
    (slot + 1) % 3
}

/// Slots of the three first shards are on five shards now, most of which have slots of several first ones.
fn shard_of(slot: u16) -> u16 {
    match slot % 16 {
        0 | 5 => 3,
        7 | 9 | 11 => 4,
        14 => 0,
        _ => first_shard_of(slot),
    }
}

/// Five shards with the first `count` names, some of whose slots have moved.
fn moved(count: usize) -> Shards {
    let mut shards = Shards::new(5);
    for n in 0..count {
        let shard = shard_of(slot_of(name(n).as_bytes()));
        let mut view = Overlay::direct(&mut shards.0[usize::from(shard)], 1, 0, 0);
        write(&mut view, &format!("SET {} 1", name(n)));
    }
    shards
}

/// What a scan of [`moved`] shards finds, sorted. `only`: in these slots.
fn found_after_moves(shards: &Shards, only: Option<&Arc<SlotSet>>) -> Vec<Bytes> {
    let (mut cursor, mut found) = (0, Vec::new());
    loop {
        let mut command = commands_of(&format!("SCAN {cursor} COUNT 20")).remove(0);
        let Command::Scan(scan) = &mut command else {
            panic!("SCAN is {command:?}");
        };
        scan.find_shard(3, first_shard_of);
        if let Some(only) = only {
            scan.keep_to(Arc::clone(only), first_shard_of);
        }
        scan.find_shards(first_shard_of, shard_of);
        let read = |shard: &u16| {
            let mut view = Overlay::new(&shards.0[usize::from(*shard)], 0, 0);
            Command::Scan(Box::new(scan.on(*shard))).run(&mut view)
        };
        let (on, pages) = scan.shards().expect("they were just found");
        let (next, keys) = page(pages.join(on.iter().map(read).collect()));
        found.extend(keys);
        cursor = next;
        if cursor == 0 {
            found.sort_unstable();
            return found;
        }
    }
}

/// The first names, sorted.
fn names(count: usize) -> Vec<Bytes> {
    let mut all: Vec<Bytes> = (0..count).map(|n| Bytes::from(name(n))).collect();
    all.sort_unstable();
    all
}

#[test]
fn a_scan_finds_each_key_once_after_slots_have_moved() {
    assert_eq!(found_after_moves(&moved(3000), None), names(3000));
}

/// Clients in cluster mode scan each node's slots.
#[test]
fn a_scan_of_some_slots_finds_each_of_their_keys_once() {
    let of_shards = |some: &[u16], shard_of: fn(u16) -> u16| -> Arc<SlotSet> {
        let slots = (0..SLOTS).filter(|&slot| some.contains(&shard_of(slot)));
        Arc::new(slots.collect())
    };
    let wanted = |slots: &SlotSet| -> Vec<Bytes> {
        let all = names(3000).into_iter();
        all.filter(|key| slots.contains(slot_of(key))).collect()
    };
    let shards = moved(3000);
    let shares: [&[u16]; 4] = [&[0, 3], &[1], &[2, 4], &[]];
    for some in shares {
        let slots = of_shards(some, shard_of);
        assert_eq!(
            found_after_moves(&shards, Some(&slots)),
            wanted(&slots),
            "{some:?}"
        );
    }
    let mut shards = Shards::new(3);
    for n in 0..3000 {
        shards.write(&name(n), &format!("SET {} 1", name(n)));
    }
    // Shards that are left out take no page.
    let shares: [(&[u16], usize); 4] = [(&[0, 2], 2), (&[1], 1), (&[2], 1), (&[], 1)];
    for (some, pages) in shares {
        let slots = of_shards(some, first_shard_of);
        let (mut cursor, mut found) = (0, Vec::new());
        for page_number in 1..=pages {
            let (_, mut command) = scan(&format!("SCAN {cursor} COUNT 5000"), 3);
            if let Command::Scan(scan) = &mut command {
                scan.keep_to(Arc::clone(&slots), first_shard_of);
            }
            let Touches::Shard(shard) = command.touches() else {
                panic!("{command:?} touches {:?}", command.touches());
            };
            let mut view = Overlay::new(&shards.0[usize::from(shard)], 0, 0);
            let (next, keys) = page(command.run(&mut view));
            found.extend(keys);
            cursor = next;
            assert_eq!(cursor == 0, page_number == pages, "{some:?}");
        }
        found.sort_unstable();
        assert_eq!(found, wanted(&slots), "{some:?}");
    }
}

#[test]
fn match_and_type_filter_the_keys() {
    let mut shards = Shards::new(2);
    for n in 0..3000 {
        let key = name(n);
        shards.write(
            &key,
            &if n % 2 == 0 {
                format!("SET {key} 1")
            } else {
                format!("SADD {key} 1")
            },
        );
    }
    let pages = shards.scan(0, "MATCH {tag}:*7 TYPE SET COUNT 100", |_| ());
    let found: BTreeSet<Bytes> = pages.into_iter().flatten().collect();
    let wanted = (0..3000).filter(|n| n % 3 != 0 && n % 10 == 7);
    assert_eq!(found, wanted.map(|n| Bytes::from(name(n))).collect());
}

#[test]
fn a_scan_can_begin_at_a_slot() {
    for slot in [0, 1, SLOTS - 1] {
        assert_eq!(slot_at(cursor_at(slot)), Some(slot));
    }
    assert_eq!([slot_at(0), slot_at(5), slot_at(CURSORS_END)], [None; 3]);
}

/// In the first release a cursor was shard × 16384 + slot.
#[test]
fn a_cursor_of_the_first_release_is_continued_and_an_invalid_one_ends_the_scan() {
    let mut shards = Shards::new(2);
    for n in 0..1000 {
        shards.write(&name(n), &format!("SET {} 1", name(n)));
    }
    let slot = 9000;
    let pages = shards.scan(u64::from(SLOTS) + slot, "COUNT 10", |_| ());
    let found: BTreeSet<Bytes> = pages.into_iter().flatten().collect();
    let behind = |key: &Bytes| slot_of(key).is_multiple_of(2) && u64::from(slot_of(key)) >= slot;
    let all = (0..1000).map(|n| Bytes::from(name(n)));
    assert_eq!(found, all.filter(behind).collect());
    for made_up in [u64::from(SLOTS) * 2, CURSORS_END, u64::MAX] {
        assert_eq!(shards.scan(made_up, "", |_| ()), [Vec::<Bytes>::new()]);
    }
}

#[test]
fn a_transaction_scans_its_own_writes() {
    let mut keyspace = Keyspace::default();
    let mut view = Overlay::direct(&mut keyspace, 1, 0, 0);
    for n in 0..2000 {
        write(&mut view, &format!("SET {{tag}}:{n} 1"));
    }
    let all = |view: &mut Overlay<'_>| {
        let (mut cursor, mut all) = (0, BTreeSet::new());
        loop {
            let (next, keys) = page(scan(&format!("SCAN {cursor} COUNT 70"), 1).1.run(view));
            all.extend(keys);
            cursor = next;
            if cursor == 0 {
                return all;
            }
        }
    };
    let mut view = Overlay::new(&keyspace, 0, 0);
    write(&mut view, "DEL {tag}:7; SET {tag}:new 1; SET elsewhere 1");
    let seen = all(&mut view);
    assert_eq!(seen.len(), 2001);
    assert!(!seen.contains("{tag}:7".as_bytes()) && seen.contains("{tag}:new".as_bytes()));
    write(&mut view, "FLUSHALL; SET {tag}:last 1");
    assert_eq!(all(&mut view), BTreeSet::from([Bytes::from("{tag}:last")]));
    for _ in 0..20 {
        assert_eq!(random_key(&mut [view_of(&mut view)]), Reply::bulk("{tag}:last"));
    }
}

/// One shard's answer to `RANDOMKEY`.
fn view_of(view: &mut Overlay<'_>) -> Reply {
    commands_of("RANDOMKEY").remove(0).run(view)
}

fn random_key(shards: &mut [Reply]) -> Reply {
    choose_random_key(shards.to_vec())
}

#[test]
#[ignore = "extended suite"]
fn randomkey_returns_every_key_with_the_same_probability() {
    const KEYS: usize = 300;
    const EACH: usize = 200;
    let mut shards = Shards::new(4);
    for n in 0..KEYS {
        shards.write(&name(n), &format!("SET {} 1", name(n)));
    }
    let mut times: BTreeMap<Bytes, usize> = BTreeMap::new();
    for seed in 0..(KEYS * EACH) as u64 {
        let of_shard = |(shard, keyspace): (u64, &Keyspace)| {
            let seed = seed * 4 + shard;
            view_of(&mut Overlay::new(
                keyspace,
                0,
                seed.wrapping_mul(0xd134_2543_de82_ef95),
            ))
        };
        let mut answers: Vec<Reply> = (0..).zip(&shards.0).map(of_shard).collect();
        match random_key(&mut answers) {
            Reply::Bulk(key) => *times.entry(key).or_default() += 1,
            other => panic!("a key is {other:?}"),
        }
    }
    assert_eq!(times.len(), KEYS);
    // The standard deviation is 14.
    assert!(
        times.values().all(|n| (EACH - 85..EACH + 85).contains(n)),
        "{times:?}"
    );
    let nothing = Keyspace::default();
    let mut answers = vec![view_of(&mut Overlay::new(&nothing, 0, 0)); 2];
    assert_eq!(random_key(&mut answers), Reply::Nil);
}

#[test]
fn a_transaction_finds_what_it_has_written_between_two_scans() {
    let keyspace = Keyspace::default();
    let mut view = Overlay::new(&keyspace, 0, 1);
    for (text, count) in [
        ("SET a 1", 1),
        ("MSET b 1 {a}c 1", 3),
        ("DEL a", 2),
        ("SWAPDB 0 1", 0),
        ("SET d 1", 1),
        ("SWAPDB 0 1", 2),
    ] {
        write(&mut view, text);
        let (_, keys) = page(scan("SCAN 0", 1).1.run(&mut view));
        assert_eq!(keys.len(), count, "after {text}");
    }
}
