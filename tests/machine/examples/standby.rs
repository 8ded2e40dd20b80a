//! A standby that loads native dumps and applies its feed has what its source has.

use bytes::Bytes;
use quorate_base::Reply;
use quorate_base::database::{name_of, split};
use quorate_machine::changes::between;
use quorate_machine::feed::{Change, FeedStep, Filter, replication_key, standby_key};
use quorate_machine::values::{Marks, stream};
use quorate_machine::{Body, Command, Request, Response, Rules, rdb};
use test_support::feed::{KEY, command_in, of_all_keys, running};
use test_support::talk::{Talk, commands_of, int, ok};

const STANDBYS: u64 = 1;

fn succeed(talk: &mut Talk, commands: Vec<Command>) {
    if commands.is_empty() {
        return;
    }
    let response = talk.ask(running(commands));
    assert!(
        matches!(&response, Response::Replies(all) if !all.iter().any(Reply::is_error)),
        "{response:?}"
    );
}

fn capture(talk: &mut Talk, id: u64, key: Bytes) {
    let filter = Filter {
        id,
        key,
        ..of_all_keys().filter
    };
    talk.ask(Request::anonymous(Body::Feeds(Box::new(FeedStep::Start(filter)))));
}

fn captured(talk: &Talk, id: u64, from: u64) -> Vec<Change> {
    let records = talk.state().captured(id, from).records;
    records.iter().flat_map(|it| it.changes()).cloned().collect()
}

/// What a key holds, whatever its encoding. Without the idle times of consumers and the largest deleted id, which may differ.
fn content(talk: &Talk, key: &[u8]) -> Option<String> {
    let stored = talk.state().keyspace().get(key)?;
    let (value, mut words) = (stored.value(), Vec::<Bytes>::new());
    between(
        None,
        Some((value, stored.expires())),
        Rules::NEWEST,
        &mut |name, args| {
            if name != "XSETID" {
                words.extend(args);
            }
        },
    );
    words.sort();
    let queue = stream::of(value).map(|it| {
        let delayed: Vec<_> = it.delayed().collect();
        let dead: Vec<_> = it
            .groups()
            .filter_map(|(name, group)| Some((name, group.dead_letters.as_ref()?)))
            .collect();
        (
            it.last,
            delayed,
            dead,
            it.producers().cloned().unwrap_or_default(),
        )
    });
    Some(format!("{:?} {queue:?} {words:?}", Marks::of(value)))
}

struct Pair {
    source: Talk,
    standby: Talk,
    keys: Vec<Bytes>,
}

impl Pair {
    fn new(mut source: Talk, keys: Vec<Bytes>) -> Pair {
        let restore = |key: &Bytes| {
            let stored = source.state().keyspace().get(key)?;
            let payload = Bytes::from(rdb::dump_native(stored.value()).expect("it is small"));
            let at = Bytes::from(stored.expires().unwrap_or(0).to_string());
            Some(command_in(
                split(key).0,
                &["MRESTORE".into(), name_of(key), at, payload],
            ))
        };
        let mut standby = Talk::shard();
        succeed(&mut standby, keys.iter().filter_map(restore).collect());
        capture(&mut source, STANDBYS, standby_key());
        Pair {
            source,
            standby,
            keys,
        }
    }

    /// Runs a transaction at the source, and its changes at the standby. Returns their weight.
    fn run(&mut self, commands: Vec<Command>) -> usize {
        let from = self
            .source
            .state()
            .captured(STANDBYS, 0)
            .end
            .expect("it captures");
        succeed(&mut self.source, commands);
        let changes = captured(&self.source, STANDBYS, from);
        let command = |change: &Change| {
            let name = change.command.split(' ').map(|word| Bytes::from(word.to_owned()));
            let words: Vec<Bytes> = name
                .chain(change.name.clone())
                .chain(change.args.clone())
                .collect();
            command_in(change.database, &words)
        };
        succeed(&mut self.standby, changes.iter().map(command).collect());
        changes.iter().map(Change::weight).sum()
    }

    fn complaint(&self) -> Option<String> {
        if let Some(chore) = self.standby.state().chores(u64::MAX).next() {
            return Some(format!("the standby would do {chore:?}"));
        }
        self.keys.iter().find_map(|key| {
            let (there, here) = (content(&self.source, key), content(&self.standby, key));
            (there != here).then(|| format!("{key:?} is {here:?}, not {there:?}"))
        })
    }
}

#[test]
fn a_standby_equals_its_source_after_every_declared_write() {
    super::check_each(|world, case| {
        let keys = case
            .keys()
            .filter(|_| case.command.is_write() && !case.is_script())?;
        let mut pair = Pair::new(world.copy().talk, keys);
        pair.run(vec![case.command.clone()]);
        pair.complaint()
    });
}

/// Transactions that change what Redis has no place for.
const STEPS: &[&str] = &[
    "LOCK a ann 5000",
    "UNLOCK a ann; LOCK a ann 5000",
    "LOCKRENEW a ann 9000",
    "SET a ann KEEPTTL",
    "STANDBYEDIT a MARKS 0 30",
    "SET a other; STANDBYEDIT a MARKS 0 30",
    "RENAME a b",
    "XADD q 1 f v; XADD q 2 f v; XGROUP CREATE q g 0; XDEADLETTER q g TO dead MAXDELIVERIES 1",
    "XREADGROUP GROUP g ann STREAMS q >",
    "XACK q g 1; XDELAY q AT 5 f retry; XDELAY q AT 5 f second; XDELAY q AT 90000 f later",
    "XCLAIM q g bob 0 2",
    "XPROMOTE q; XDELAY q AT 5 f third",
    "XDEADLETTER q g OFF; XCLAIM q g bob 0 2",
    "XADD q IDMP p one * f v",
    "XADD q IDMP p one * f v",
    "XCFGSET q IDMP-MAXSIZE 1; XADD q IDMP p two * f v",
    "XADD q IDMP p three * f v",
    "XNACK q g FAIL IDS 1 2",
    "COPY q a; XDELAY a AT 7 f v",
    "DEL q; XADD q 1 f other; XDELAY q AT 90000 f later",
    "RENAME a q",
];

#[test]
fn a_standby_has_tokens_flags_queues_and_producers_wherever_it_begins() {
    for begin in 0..STEPS.len() {
        let mut source = Talk::shard();
        for text in &STEPS[..begin] {
            succeed(&mut source, commands_of(text));
        }
        let mut pair = Pair::new(source, ["a", "b", "q"].map(Bytes::from).into());
        assert_eq!(pair.complaint(), None, "the dump after {begin} steps");
        for text in &STEPS[begin..] {
            pair.run(commands_of(text));
            assert_eq!(pair.complaint(), None, "{text}, from step {begin} on");
        }
    }
}

#[test]
fn a_standby_changes_nothing_for_replicas_and_consumers() {
    let [alone, beside] = [false, true].map(|has_standby| {
        let mut talk = Talk::shard();
        capture(&mut talk, 2, replication_key());
        capture(&mut talk, 3, KEY);
        if has_standby {
            capture(&mut talk, STANDBYS, standby_key());
        }
        for text in STEPS {
            succeed(&mut talk, commands_of(text));
        }
        [2, 3].map(|id| captured(&talk, id, 0))
    });
    assert!(alone.iter().all(|changes| !changes.is_empty()));
    assert_eq!(alone, beside);
}

#[test]
fn a_small_change_of_a_long_queue_is_small() {
    let mut pair = Pair::new(Talk::shard(), vec!["q".into()]);
    let step = |n: u32| commands_of(&format!("XDELAY q AT {n} f v; XADD q IDMP p {n} * f v"));
    for n in 0..150 {
        pair.run(step(n));
    }
    assert!(pair.run(step(150)) < 4000);
    assert_eq!(pair.complaint(), None);
}

#[test]
fn a_queue_is_worked_on_after_its_release_or_a_restore_of_its_plain_dump() {
    let mut pair = Pair::new(Talk::shard(), Vec::new());
    pair.run(commands_of("XDELAY q AT 5 f v"));
    let talk = &mut pair.standby;
    let held = talk.state().keyspace().get(b"q").expect("it has arrived");
    let payload = Bytes::from(rdb::dump(held.value()).expect("it is small"));
    succeed(
        talk,
        vec![command_in(
            0,
            &["RESTORE".into(), "r".into(), "0".into(), payload],
        )],
    );
    assert_eq!(talk.state().chores(talk.now).count(), 1);
    assert_eq!(talk.run("STANDBYEDIT q RELEASE"), ok());
    assert_eq!(talk.state().chores(talk.now).count(), 2);
    assert_eq!(talk.run("XPROMOTE q"), int(1));
}

#[test]
fn a_wrong_edit_has_no_effect() {
    let mut talk = Talk::shard();
    talk.run("SET s v; XADD q 1 f v");
    let before = talk.state().keyspace().digest();
    for args in [
        "q OTHER",
        "s HOLD",
        "q HOLD x",
        "q MARKS 1 0",
        "s MARKS 1 1",
        "s MARKS 0 17179869184",
        "q DELAYED 1 0 f",
        "q DELAYED 1 18446744073709551615 f v",
        "q PRODUCERS 0 0 0 0",
        "q MESSAGE p m 1",
    ] {
        let response = talk.run(&format!("STANDBYEDIT {args}"));
        assert!(
            matches!(&response, Response::Replies(all) if all[0].is_error()),
            "{args}: {response:?}"
        );
    }
    assert_eq!(talk.state().keyspace().digest(), before);
}
