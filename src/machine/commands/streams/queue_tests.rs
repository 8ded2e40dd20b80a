//! Queues on a shard: acknowledgements as conditions, delayed entries and dead letters.

use super::examples::shown;
use crate::commands::parsed;
use crate::{Batch, Body, Command, Machine, Mode, Origin, Request, Response, Rules};
use quorate_base::{GroupId, Millis};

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
        let conditions = conditions.filter(|_| mode == Mode::Together).collect();
        self.index += 1;
        let batch = Batch {
            origin: Origin { node: 1, nonce: 0 },
            time: self.now,
            seed: 0,
            requests: vec![Request::anonymous(Body::Run {
                commands,
                conditions,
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
    for text in ["XACKCHECK q g ann 1"] {
        let (commands, conditions) = (vec![parsed(text)], Vec::new());
        let body = Body::Run {
            commands,
            conditions,
            mode: Mode::Each,
        };
        assert_eq!(Request::anonymous(body).since(), Rules::QUEUES, "{text}");
        let mut talk = super::examples::Talk::at(0);
        talk.nothing.rules = Rules::STAMPS;
        assert!(talk.say(text).contains("not finalized"), "{text}");
    }
}
