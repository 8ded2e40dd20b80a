//! Copies of a shard for backups: each key is in one part, as it was at the moment of the copy.

use std::collections::BTreeMap;
use std::io::Cursor;

use bytes::Bytes;
use quorate::base::Millis;
use quorate::base::limits::COPY_PART_BYTES;
use quorate::import::rdb::{Dump, Entry, Item};
use quorate::machine::commands::{self, Where};
use quorate::machine::rdb::file::{Dialect, FileWriter};
use quorate::machine::rdb::load;
use quorate::machine::{
    Body, Command, Mode, PartStart, Request, Response, ShardCopy, SlotSet, SlotStep, Terms,
};

use quorate::machine::values::Text;
use quorate::machine::values::stream::{self, Id};

use test_support::talk::{Talk, attempt, finish, first_phase, prepare};

const EXPIRES: Millis = 5000;

/// `SET key value` in a database.
fn set(database: u16, key: &str, value: Vec<u8>, more: &[&str]) -> Command {
    let mut args = vec![Bytes::from(key.to_owned()), Bytes::from(value)];
    args.extend(more.iter().map(|word| Bytes::from((*word).to_owned())));
    let spec = commands::find(b"set").expect("a command");
    let at = Where {
        database,
        databases: 16,
    };
    commands::parse_in(spec, &args, at).expect("valid arguments")
}

/// Bytes that can't be compressed.
fn noise(len: usize) -> Vec<u8> {
    let mut state = len as u64 + 1;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..len).map(next).collect()
}

fn run(talk: &mut Talk, commands: Vec<Command>) {
    talk.ask(Request::anonymous(Body::Run {
        commands,
        terms: Terms::default(),
        mode: Mode::Together,
    }));
}

fn step(talk: &mut Talk, step: SlotStep) -> Response {
    talk.ask(Request::anonymous(Body::Slots(Box::new(step))))
}

fn close(talk: &mut Talk, id: u64) -> Response {
    let slots = SlotSet::all();
    step(talk, SlotStep::Close { id, slots })
}

/// The keys of a copy, which is read part by part, and the number of parts.
pub fn entries(copy: &ShardCopy) -> (Vec<Entry>, usize) {
    let mut file = FileWriter::begin(0);
    let (mut next, mut parts) = (Some(PartStart::default()), 0);
    while let Some(from) = next {
        let part = copy.part(from).expect("it can be encoded");
        file.add(&part.bytes);
        next = part.next;
        parts += 1;
    }
    let mut dump = Dump::open(Cursor::new(file.end())).expect("a file");
    let mut all = Vec::new();
    while let Item::Key(key) = dump.item(|_| true).expect("it is whole") {
        all.push(key.into_entry());
    }
    (all, parts)
}

/// A copy of a shard with one key, the file for Valkey, and the key that is read from that.
fn for_valkey(commands: &str) -> (ShardCopy, Vec<u8>, Entry) {
    let mut talk = Talk::shard();
    talk.run(commands);
    close(&mut talk, 1);
    let copy = talk.state().copy(1).expect("a copy");
    let mut file = FileWriter::begin_for(0, Dialect::Valkey);
    file.add(
        &copy
            .part_for(PartStart::default(), Dialect::Valkey)
            .expect("it can be encoded")
            .bytes,
    );
    let file = file.end();
    let mut dump = Dump::open(Cursor::new(file.clone())).expect("a file");
    let Item::Key(key) = dump.item(|_| true).expect("it is whole") else {
        panic!("the file has no key");
    };
    (copy, file, key.into_entry())
}

#[test]
fn a_copy_for_valkey_has_streams_in_a_form_that_it_knows() {
    let (_, _, key) = for_valkey(
        "XADD s IDMP p m * f v; XGROUP CREATE s g 0; XADD s 9000000000000 f v; XREADGROUP GROUP g c STREAMS s >; \
         XNACK s g FAIL IDS 1 9000000000000",
    );
    let payload = key.payload.expect("it is small");
    assert_eq!(payload[0], quorate::machine::rdb::form::STREAM_LISTPACKS_2);
    let value = load(&payload).expect("it is valid");
    let stream = stream::of(value.view()).expect("a stream");
    let (_, group) = stream.groups().next().expect("a group");
    let owners = group.pending(Id::default()).map(|(_, it)| &it.consumer[..]);
    assert_eq!(owners.collect::<Vec<_>>(), [&b"c"[..], b"quorate:released"]);
}

#[test]
fn a_copy_for_valkey_has_its_form_of_fields_that_expire() {
    let (copy, file, key) = for_valkey("HSET h a 1 b 2; HPEXPIREAT h 4000000000000 FIELDS 1 a");
    assert!(file.starts_with(b"VALKEY080") && file.windows(3).any(|key| key == b"\x16\x01h"));
    let [read, original] = [key, entries(&copy).0.remove(0)]
        .map(|entry| quorate::machine::rdb::load(&entry.payload.expect("it is small")).expect("it is valid"));
    assert_eq!(read.hash(), original.hash());
}

fn names(copy: &ShardCopy) -> Vec<Bytes> {
    let (entries, _) = entries(copy);
    let mut names: Vec<Bytes> = entries.into_iter().map(|entry| entry.key).collect();
    names.sort_unstable();
    names
}

#[test]
fn each_key_is_in_one_part() {
    let mut talk = Talk::shard();
    let mut all = BTreeMap::new();
    for (database, count) in [(0, 3000), (3, 5), (7, 1)] {
        let mut commands = Vec::new();
        for n in 0..count {
            let key = if n % 2 == 0 {
                format!("{{one slot}}:{n}")
            } else {
                format!("key:{n}")
            };
            let value = noise(n % 1000);
            commands.push(set(database, &key, value.clone(), &[]));
            all.insert((database, Bytes::from(key)), value);
        }
        run(&mut talk, commands);
    }
    run(&mut talk, vec![set(0, "large", noise(2 * COPY_PART_BYTES), &[])]);
    all.insert((0, "large".into()), noise(2 * COPY_PART_BYTES));
    let copy = talk.copy();
    assert_eq!(copy.sizes(), [(0, 3001), (3, 5), (7, 1)].into());
    let (entries, parts) = entries(&copy);
    assert!(parts >= 5, "{parts}");
    for entry in entries {
        let expected = all
            .remove(&(entry.database, entry.key))
            .expect("it is there, and only once");
        let value = load(&entry.payload.expect("it is small")).expect("a value");
        assert_eq!(value.as_str().map(Text::whole).as_deref(), Some(&expected[..]));
    }
    assert!(all.is_empty(), "missing: {:?}", all.keys());
}

#[test]
fn later_writes_are_not_in_a_copy() {
    let mut talk = Talk::shard();
    talk.run("SET a 1; SET b 1");
    let copy = talk.copy();
    talk.run("SET a 2; DEL b; SET c 1");
    assert_eq!(names(&copy), ["a", "b"]);
    let (entries, _) = entries(&copy);
    let of_a = entries
        .iter()
        .find(|entry| entry.key == "a")
        .expect("it is there");
    let value = load(of_a.payload.as_ref().expect("it is small")).expect("a value");
    assert_eq!(value.as_str().map(Text::whole).as_deref(), Some(&b"1"[..]));
}

#[test]
fn a_closed_shard_is_copied_when_its_transactions_are_decided() {
    let mut talk = Talk::shard();
    talk.run("SET a 1");
    talk.ask(first_phase(prepare(attempt(1, 1), "SET b 1")));
    assert!(talk.state().copy(7).is_none(), "it is open");
    assert_eq!(close(&mut talk, 7), Response::Done);
    assert!(talk.state().copy(7).is_none(), "a transaction is open");
    talk.entry(vec![finish(attempt(1, 1), true)]);
    assert!(talk.state().copy(8).is_none(), "somebody else has closed it");
    let copy = talk.state().copy(7).expect("nothing changes it");
    assert_eq!(names(&copy), ["a", "b"]);
    assert_eq!(close(&mut talk, 7), Response::Done);
    assert_eq!(step(&mut talk, SlotStep::Reopen { id: 7 }), Response::Done);
    assert!(talk.state().copy(7).is_none());
}

#[test]
fn a_shard_that_has_opened_by_itself_is_not_closed_again_for_the_same_backup() {
    let mut talk = Talk::shard();
    assert_eq!(close(&mut talk, 7), Response::Done);
    talk.now += quorate::base::limits::CLOSED_MS_MAX + 1;
    assert_eq!(close(&mut talk, 7), Response::Conflict);
    assert_eq!(close(&mut talk, 8), Response::Done);
}

#[test]
fn a_key_has_its_expiry_until_the_log_says_that_it_has_expired() {
    let mut talk = Talk::shard();
    run(
        &mut talk,
        vec![set(0, "a", b"1".to_vec(), &["PXAT", &EXPIRES.to_string()])],
    );
    let copy = talk.copy();
    let (entries, _) = entries(&copy);
    assert_eq!(entries.first().map(|entry| entry.expires), Some(EXPIRES));
    talk.now = EXPIRES + 1;
    talk.run("SET b 1");
    let copy = talk.copy();
    assert_eq!(names(&copy), ["b"]);
}
