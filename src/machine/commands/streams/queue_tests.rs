//! Queues on a shard: acknowledgements as conditions, delayed entries and dead letters.

use super::examples::shown;
use crate::commands::parsed;
use crate::values::Value;
use crate::{Batch, Body, Command, Machine, Mode, Origin, Request, Response, Rules, Shard, rdb};
use quorate_base::{GroupId, Millis, codec};

/// A shard with a stream `q` and its group `g`.
struct Queue {
    machine: Machine,
    index: u64,
    now: Millis,
}

impl Queue {
    fn new() -> Queue {
        let machine = Machine::new(GroupId::Shard(0));
        let mut queue = Queue {
            machine,
            index: 0,
            now: 1000,
        };
        queue.check(&[("XGROUP CREATE q g 0 MKSTREAM", "OK")]);
        queue
    }

    /// Runs a transaction as `EXEC` does, and returns its replies.
    fn run(&mut self, commands: Vec<Command>, mode: Mode) -> String {
        let conditions = commands.iter().filter_map(Command::requires);
        let conditions: Vec<_> = conditions.filter(|_| mode == Mode::Together).collect();
        self.index += 1;
        let batch = Batch {
            origin: Origin { node: 1, nonce: 0 },
            time: self.now,
            seed: 0,
            requests: vec![Request::anonymous(Body::Run {
                commands,
                terms: conditions.into(),
                mode,
            })],
        };
        let (_, response) = self.machine.apply(self.index, batch).remove(0);
        let keyspace = self.machine.as_shard().expect("a shard").keyspace();
        assert_eq!(keyspace.digest(), keyspace.digest_by_walk());
        match response {
            Response::Replies(replies) => replies.iter().map(shown).collect::<Vec<_>>().join("; "),
            Response::Failed(failed) => format!("rolled back: {}", shown(&failed.reply)),
            other => format!("{other:?}"),
        }
    }

    fn say(&mut self, text: &str) -> String {
        self.run(text.split("; ").map(parsed).collect(), Mode::Together)
    }

    fn shard(&self) -> &Shard {
        self.machine.as_shard().expect("a shard")
    }

    /// What the leader would run now.
    fn chores(&self) -> Vec<Vec<Command>> {
        let chores = self.shard().chores(self.now);
        chores
            .filter_map(|(_, chore)| self.shard().commands_for(&chore, 0))
            .collect()
    }

    fn tend(&mut self) -> Vec<String> {
        self.chores()
            .into_iter()
            .map(|commands| self.run(commands, Mode::Strict))
            .collect()
    }

    /// With two entries. The first was delivered to `ann` as often as the group allows.
    fn exhausted() -> Queue {
        let mut queue = Queue::new();
        queue.say("XDEADLETTER q g TO dead MAXDELIVERIES 2; XADD q 1 f v; XADD q 2 f w; XREADGROUP GROUP g ann STREAMS q >");
        queue.check(&[("XCLAIM q g ann 0 1", "[[1-0 [f v]]]")]);
        queue.now += 1;
        queue.say("XCLAIM q g ann 0 2 JUSTID");
        queue
    }

    fn value(&self, key: &str) -> Value {
        self.shard()
            .keyspace()
            .get(key.as_bytes())
            .expect("a key")
            .value()
            .to_value()
    }

    fn check(&mut self, steps: &[(&str, &str)]) {
        for (commands, replies) in steps {
            assert_eq!(self.say(commands), *replies, "{commands}");
        }
    }
}

#[test]
fn writes_commit_only_with_the_acknowledgement_of_a_pending_entry() {
    for (between, option, commits) in [
        ("XADD q 3 f v", " DELIVERIES 1", true),
        (
            "XREADGROUP GROUP g bob STREAMS q >; XACK q g 2",
            " DELIVERIES 1",
            true,
        ),
        ("XDEL q 1", "", true),
        ("XREADGROUP GROUP g ann STREAMS q 0", "", true),
        ("XREADGROUP GROUP g ann STREAMS q 0", " DELIVERIES 1", false),
        ("XREADGROUP GROUP g ann STREAMS q 0", " deliveries 2", true),
        ("XCLAIM q g bob 0 1 JUSTID", "", false),
        (
            "XAUTOCLAIM q g bob 0 0; XAUTOCLAIM q g ann 0 0",
            " DELIVERIES 1",
            false,
        ),
        ("XNACK q g FAIL IDS 1 1", "", false),
        ("XACK q g 1", "", false),
        ("XGROUP DESTROY q g", "", false),
        ("SET q text", "", false),
        ("PEXPIRE q 1", "", false),
        ("XLEN q", " DELIVERIES x", false),
        ("XLEN q", " DELIVERIES 1 more", false),
    ] {
        let mut queue = Queue::new();
        queue.say("XADD q 1 f v; XADD q 2 f v; XREADGROUP GROUP g ann COUNT 1 STREAMS q >");
        queue.say(between);
        queue.now += 1;
        let work = format!("INCR done; XACKCHECK q g ann 1{option}");
        let (first, done) = if commits {
            ("1; OK", "1")
        } else {
            ("Conflict", "nil")
        };
        assert_eq!(queue.say(&work), first, "{work} after {between}");
        queue.check(&[(&work, "Conflict"), ("GET done", done)]);
    }
}

#[test]
fn a_failed_acknowledgement_says_why() {
    for (command, error) in [
        (
            "XACKCHECK q g ann 1 DELIVERIES 2",
            "NOTPENDING entry 1-0 of 'q' is not pending for consumer 'ann' of group 'g' as delivery 2",
        ),
        (
            "XACKCHECK q g ann x",
            "ERR Invalid stream ID specified as stream command argument",
        ),
        (
            "XACKCHECK q g ann 1 DELIVERIES -1",
            "ERR value is not an integer or out of range",
        ),
        ("XACKCHECK q g ann 1 NOW", "ERR syntax error"),
        ("LOCKCHECK l 7", "LOCKLOST lock 'l' is not held with token 7"),
    ] {
        assert_eq!(shown(&parsed(command).unmet()), error);
        assert_eq!(Queue::new().run(vec![parsed(command)], Mode::Each), error);
    }
}

#[test]
fn commands_for_queues_wait_for_the_end_of_an_upgrade() {
    for text in [
        "XACKCHECK q g ann 1",
        "XDELAY q AT 1 f v",
        "XPROMOTE q",
        "XDEADLETTER q g OFF",
        "XQUEUEINFO q",
    ] {
        let (commands, terms) = (vec![parsed(text)], crate::Terms::default());
        let body = Body::Run {
            commands,
            terms,
            mode: Mode::Each,
        };
        assert_eq!(Request::anonymous(body).since(), Rules::QUEUES, "{text}");
        let mut talk = super::examples::Talk::at(0);
        talk.nothing.rules = Rules::STAMPS;
        assert!(talk.say(text).contains("not finalized"), "{text}");
    }
}

#[test]
fn delayed_entries_are_added_once_when_they_are_due() {
    let mut queue = Queue::new();
    queue.check(&[
        (
            "XDELAY q AFTER 500 n 3; XDELAY q AT 1200 n 1; XDELAY q after 200 n 2",
            "1500; 1200; 1200",
        ),
        (
            "XQUEUEINFO q",
            "{delayed: 3, next-due-time: 1200, dead-letters: []}",
        ),
    ]);
    queue.now = 1199;
    assert!(queue.chores().is_empty());
    queue.check(&[(
        "XPROMOTE q; XREADGROUP GROUP g c STREAMS q >; XADD q * n 0",
        "0; nil; 1199-0",
    )]);
    queue.now = 1200;
    let of_earlier_leader = queue.chores().remove(0);
    assert_eq!(queue.tend(), ["2"]);
    assert_eq!(queue.run(of_earlier_leader, Mode::Strict), "0");
    queue.check(&[
        ("XREAD STREAMS q 1199", "{q: [[1200-0 [n 1]] [1200-1 [n 2]]]}"),
        (
            "COPY q copy; RENAME q renamed; XDELAY gone AT 1 f v; DEL gone",
            "1; OK; 1; 1",
        ),
    ]);
    queue.now = 2000;
    assert_eq!(queue.tend(), ["1", "1"]);
    queue.check(&[("XRANGE copy 1201 +; XLEN renamed", "[[2000-0 [n 3]]]; 4")]);
    assert!(queue.chores().is_empty());
}

#[test]
fn many_delayed_entries_take_several_log_entries() {
    let mut queue = Queue::new();
    queue.say(&vec!["XDELAY q AT 0 f v"; 600].join("; "));
    assert_eq!([queue.tend(), queue.tend(), queue.tend()].concat(), ["512", "88"]);
}

#[test]
fn an_exhausted_entry_is_not_delivered_and_moves_once() {
    for (claim, reply) in [
        ("XCLAIM q g bob 0 1 2", "[[2-0 [f w]]]"),
        ("XAUTOCLAIM q g bob 0 0", "[0-0 [[2-0 [f w]]] []]"),
        (
            "XREADGROUP GROUP g bob COUNT 1 CLAIM 0 STREAMS q >",
            "{q: [[2-0 [f w] 0 1]]}",
        ),
        ("XREADGROUP GROUP g bob CLAIM 1 STREAMS q >", "nil"),
        ("XREADGROUP GROUP g ann COUNT 1 STREAMS q 0", "{q: [[2-0 [f w]]]}"),
    ] {
        let mut queue = Queue::exhausted();
        assert!(queue.chores().is_empty(), "its last consumer may still succeed");
        queue.check(&[
            (claim, reply),
            ("XACKCHECK q g ann 1", "Conflict"),
            (
                "XACK q g 2; XCLAIM q g eve 0 1 JUSTID; XREADGROUP GROUP g eve CLAIM 0 STREAMS q >",
                "1; []; nil",
            ),
        ]);
        let of_earlier_leader = queue.chores().remove(0);
        assert_eq!(queue.tend(), ["OK; 1001-0"], "{claim}");
        assert!(
            queue
                .run(of_earlier_leader, Mode::Strict)
                .starts_with("rolled back: NOTPENDING")
        );
        queue.check(&[
            (
                "XRANGE dead - +",
                "[[1001-0 [f v dead-stream q dead-id 1-0 dead-group g dead-deliveries 2]]]",
            ),
            ("XPENDING q g", "[0 nil nil nil]"),
        ]);
        assert!(queue.chores().is_empty());
    }
}

#[test]
fn dead_letters_wait_while_their_destination_is_no_stream() {
    let mut queue = Queue::exhausted();
    queue.check(&[(
        "XCLAIM q g ann 0 1 JUSTID; SET dead text; XCLAIM q g bob 0 1",
        "[1-0]; OK; []",
    )]);
    assert!(queue.tend()[0].starts_with("rolled back: WRONGTYPE"));
    assert!(
        queue
            .say("XQUEUEINFO q")
            .ends_with("[{group: g, destination: dead, max-deliveries: 2, waiting: 1}]}")
    );
    queue.check(&[("XDEADLETTER q g OFF", "OK")]);
    assert!(queue.chores().is_empty());
    queue.check(&[("XCLAIM q g bob 0 1", "[[1-0 [f v]]]")]);
}

#[test]
fn wrong_arguments_for_queues_are_refused() {
    Queue::new().check(&[
        ("XDELAY q IN 5 f v", "ERR syntax error, expected AFTER or AT"),
        ("XDELAY q AFTER -1 f v", "ERR invalid time in 'xdelay' command"),
        (
            "XDELAY q AFTER 9223372036854775807 f v",
            "ERR invalid time in 'xdelay' command",
        ),
        (
            "XDELAY q AT 5 f v g",
            "ERR wrong number of arguments for 'xdelay' command",
        ),
        (
            "XDEADLETTER q g TO q MAXDELIVERIES 1",
            "ERR dead letters need another stream than their own",
        ),
        (
            "XDEADLETTER q g TO d MAXDELIVERIES 0",
            "ERR MAXDELIVERIES must be a positive integer",
        ),
        ("XDEADLETTER q g TO d", "ERR syntax error"),
        (
            "XDEADLETTER q h OFF",
            "NOGROUP No such key 'q' or consumer group 'h'",
        ),
        (
            "XGROUP CREATE q \0quorate:dead 0",
            "ERR this name of a consumer group is reserved",
        ),
        ("XQUEUEINFO none", "ERR no such key"),
    ]);
}

#[test]
fn queues_survive_snapshots_and_dumps() {
    let mut queue = Queue::exhausted();
    queue.say("XDELAY q AT 5000 n 1; XDELAY q AT 5000 n 2 more 3; XDELAY q AT 4000 n 0");
    let dumped = rdb::dump(queue.value("q").view()).expect("it is small");
    assert_eq!(rdb::load(&dumped), Ok(queue.value("q")));
    assert!(rdb::may_have_dead_letters(&dumped));
    queue.now += 1;
    queue.say("XCLAIM q g bob 0 1; XCLAIM q g ann 9000 2");
    let all = queue.value("q");
    let decoded: Value = codec::decode_whole(&codec::encode(&all).expect("it encodes")).expect("it decodes");
    assert_eq!((decoded.hash(), &decoded), (all.hash_by_bytes(), &all));
    let mut pieces = all.view().pieces(1);
    let mut together = pieces.next().expect("a piece");
    for piece in pieces {
        together.absorb(piece).expect("it belongs to it");
    }
    assert_eq!(together, all);
    // A dead letter that waited is set aside, and the next claim finds it.
    let restored = rdb::load(&rdb::dump(all.view()).expect("it is small")).expect("it is valid");
    let payload = rdb::dump(restored.view()).expect("it is small");
    assert!(
        !rdb::is_of_redis_8(&payload),
        "earlier releases of Redis can still load it"
    );
    let value = Some((restored, None));
    queue.run(
        vec![Command::Put {
            key: "q".into(),
            value,
        }],
        Mode::Each,
    );
    assert!(queue.chores().is_empty());
    queue.check(&[("XCLAIM q g bob 900 1", "[]")]);
    assert_eq!(queue.tend(), ["OK; 1002-0"]);
}
