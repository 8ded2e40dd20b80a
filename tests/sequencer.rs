//! Conversations with a leader's sequencer (`src/txn/sequencer/`). Each line of a script is an event, or what the leader then does:
//!
//! | line | meaning |
//! |---|---|
//! | `NAME: REQUEST` | a request arrives: commands, `joined COMMANDS`, `prepare N COMMANDS`, `commit N`, `watched KEY COMMANDS`, `whole COMMANDS`, `bulky KEYS` or `in MS COMMANDS` |
//! | `> a b \| c=Read` | the queue is examined: `a` and `b` make the next entry, which is applied, and `c` waits for a read |
//! | `blocked KEY N` | so many clients wait for this list |
//! | `reserve MS` | a script that has read all keys reserves the shard |
//! | `turn N KEY…`, `leave N` | a transaction asks for a turn; it ends |
//! | `granted N…` | the turns that were granted since the last such line |
//! | `slow`, `applied` | entries stay in flight from now on; they are applied |
//! | `read COMMANDS`, `answered` | a read meets a lock, or tries again; it is answered |
//! | `memory N`, `memory full`, `memory plenty` | so many writes fit into an entry |
//! | `after MS`, `wakes in MS` | time passes; the sequencer asks to be called then |
//! | `waited NAME HOLD MS` | what the slow log is told |

use std::time::Duration;

use bytes::Bytes;
use quorate_machine::commands::Need;
use quorate_machine::key_table::key_hash;
use quorate_machine::{Body, Condition, Mode, Read, Request, RequestOption, Terms, Yield};
use quorate_txn::sequencer::{
    Claimant, Hold, Holder, LockedReads, Sequenced, Sequencer, Turns, Verdict, View,
};
use test_support::talk::{Talk, at_version, attempt, commands_of, finish, first_phase, prepare, run_if};

struct Named {
    name: String,
    request: Request,
    waits: Vec<(Hold, Duration)>,
}

impl Sequenced for Named {
    fn request(&self) -> &Request {
        &self.request
    }

    fn request_mut(&mut self) -> &mut Request {
        &mut self.request
    }

    fn has_waited(&mut self, hold: Hold, took: Duration) {
        self.waits.push((hold, took));
    }
}

struct Leader {
    talk: Talk,
    sequencer: Sequencer<Named>,
    now: Duration,
    arrived: Vec<Named>,
    logged: Vec<Named>,
    reads: LockedReads,
    claimant: Option<Claimant>,
    turns: Turns,
    is_slow: bool,
    memory: Option<Verdict>,
}

fn number(word: &str) -> u64 {
    word.parse().expect("a number")
}

fn ms(word: &str) -> Duration {
    Duration::from_millis(number(word))
}

fn holder(word: &str) -> Holder {
    let (node, boot, number) = (1, 0, number(word));
    Holder { node, boot, number }
}

fn each(words: &[&str], terms: Terms) -> Request {
    Request::anonymous(Body::Run {
        commands: commands_of(&words.join(" ")),
        terms,
        mode: Mode::Each,
    })
}

impl Leader {
    /// The words are keys. One like `-5` says that the turn has waited elsewhere for 5 ms.
    fn ask_for_turn(&mut self, name: &str, words: &[&str]) {
        let keys: Vec<u64> = words.iter().map(|key| key_hash(key.as_bytes())).collect();
        let waited = words.iter().find_map(|word| word.strip_prefix('-')).map(ms);
        let (since, until) = (
            self.now.saturating_sub(waited.unwrap_or_default()),
            self.now + ms("1300"),
        );
        assert!(self.turns.join(holder(name), &keys, since, until, self.now));
    }

    fn request(&self, words: &[&str]) -> Request {
        match *words {
            ["prepare", txn, ref text @ ..] => first_phase(prepare(attempt(number(txn), 1), &text.join(" "))),
            ["commit", txn] => finish(attempt(number(txn), 1), true),
            ["watched", key, ref text @ ..] => {
                run_if(&text.join(" "), &[at_version(key, self.talk.version(key))])
            }
            ["whole", ref text @ ..] => run_if(&text.join(" "), &[Condition::Whole { version: 0 }]),
            ["in", time, ref text @ ..] => {
                run_if(&text.join(" "), &[Condition::At(self.talk.now + number(time))])
            }
            ["bulky", count] => {
                let keys = (0..number(count)).map(|key| format!(" k{key}"));
                each(&["DEL", keys.collect::<String>().trim()], Terms::default())
            }
            ["joined", ref text @ ..] => each(text, RequestOption::Yield(Yield::Joined).into()),
            _ => each(words, Terms::default()),
        }
    }

    /// Returns the line that describes the result.
    fn examine(&mut self) -> String {
        let view = View {
            machine: &self.talk.machine,
            now: self.now,
            entry_time: self.talk.now,
            reads: &self.reads,
            turns: &mut self.turns,
            next_entry: self.talk.index + 1,
        };
        self.sequencer.examine(self.arrived.drain(..), view);
        let mut entry = Vec::new();
        let is_full = self
            .sequencer
            .admit(&mut entry, self.memory.map(|verdict| move |_: &[u64]| verdict));
        let mut words = vec![">".to_string()];
        words.extend(is_full.then(|| "FULL".into()));
        words.extend(entry.iter().map(|one| one.name.clone()));
        words.extend(self.sequencer.wake_at().map(|_| "|".into()));
        words.extend(
            self.sequencer
                .held()
                .map(|(one, hold)| format!("{}={hold:?}", one.name)),
        );
        if !entry.is_empty() {
            self.talk
                .entry(entry.iter().map(|one| one.request.clone()).collect());
        }
        if !self.is_slow {
            self.turns.entry_ended(self.talk.index);
        }
        self.logged.extend(entry);
        words.join(" ")
    }

    fn read(&mut self, text: &str) {
        let read = Read::Pipeline {
            commands: commands_of(text),
            seed: 0,
            misses: false,
            since: None,
        };
        self.claimant = self
            .claimant
            .take()
            .or_else(|| Claimant::of(&read, self.talk.index, self.now));
        let claimant = self.claimant.as_mut().expect("transactions can overtake it");
        let claims = Vec::from_iter(claimant.claim(&self.talk.machine, self.talk.index, self.now));
        self.reads = LockedReads { any: true, claims };
    }

    #[expect(clippy::panic, reason = "a test fails by panicking")]
    fn follow(&mut self, line: &str) {
        let key = |word: &str| Bytes::from(word.to_string());
        match line.split(' ').collect::<Vec<_>>()[..] {
            [">", ..] => assert_eq!(self.examine(), line),
            [name, ref words @ ..] if name.ends_with(':') => self.arrived.push(Named {
                name: name.replace(':', ""),
                request: self.request(words),
                waits: Vec::new(),
            }),
            ["blocked", list, count] => {
                let interest = self.talk.machine.interest().expect("a shard");
                interest.want(&key(list), vec![(Need::List, count.parse().expect("a number"))]);
            }
            ["reserve", time] => self.turns.reserve(self.now + ms(time)),
            ["turn", name, ref keys @ ..] => self.ask_for_turn(name, keys),
            ["leave", name] => self.turns.leave(|left| left == holder(name)),
            ["granted", ref names @ ..] => {
                let granted: Vec<Holder> = self.turns.take_granted().map(|(holder, _)| holder).collect();
                assert_eq!(
                    granted,
                    names.iter().copied().map(holder).collect::<Vec<_>>(),
                    "{line}"
                );
            }
            ["slow"] => self.is_slow = true,
            ["applied"] => self.turns.entry_ended(self.talk.index),
            ["read", ref text @ ..] => self.read(&text.join(" ")),
            ["answered"] => (self.reads, self.claimant) = Default::default(),
            ["memory", "plenty"] => self.memory = None,
            ["memory", "full"] => self.memory = Some(Verdict::Refuse),
            ["memory", count] => self.memory = Some(Verdict::Admit(count.parse().expect("a number"))),
            ["after", time] => {
                (self.now, self.talk.now) = (self.now + ms(time), self.talk.now + number(time));
            }
            ["wakes", "in", time] => {
                assert_eq!(self.sequencer.wake_at(), Some(self.now + ms(time)), "{line}");
            }
            ["waited", name, hold, time] => {
                let waits = &self
                    .logged
                    .iter()
                    .find(|one| one.name == name)
                    .expect("it was logged")
                    .waits;
                let is_it =
                    |(held, took): &(Hold, Duration)| format!("{held:?}") == hold && *took == ms(time);
                assert!(waits.iter().any(is_it), "{line}: {waits:?}");
            }
            _ => panic!("no such event: {line}"),
        }
    }
}

fn converse(script: &str) -> Leader {
    let mut leader = Leader {
        talk: Talk::shard(),
        sequencer: Sequencer::default(),
        now: Duration::ZERO,
        arrived: Vec::new(),
        logged: Vec::new(),
        reads: LockedReads::default(),
        claimant: None,
        turns: Turns::default(),
        is_slow: false,
        memory: None,
    };
    script.trim().lines().for_each(|line| leader.follow(line.trim()));
    leader
}

#[test]
fn requests_go_in_the_order_of_their_arrival() {
    converse(
        "
        a: SET k 1
        b: prepare 1 SET l 1
        c: watched k SET k 2
        > a b c
    ",
    );
}

#[test]
fn an_entry_takes_few_bulky_requests_while_light_ones_come() {
    converse(
        "
        a: bulky 700
        b: bulky 700
        > a b
        c: bulky 700
        d: bulky 300
        e: bulky 300
        f: bulky 700
        light: SET k 1
        > c light | d=Share e=Share f=Share
        g: bulky 700
        > d e | f=Share g=Share
        after 500
        > f g
        waited f Share 500
    ",
    );
}

/// The first write of each joined write shows whether that has run.
#[test]
fn joined_writes_fail_instead_of_waiting_for_a_turn_a_blocked_client_or_a_lock() {
    let leader = converse(
        "
        turn 1 disputed
        granted 1
        blocked q 1
        push: RPUSH q x
        lock: prepare 1 SET locked 1
        > push lock
        after 1
        a: joined SET a 1; INCR disputed
        b: joined SET b 1; DEL q
        c: joined SET c 1; INCR locked
        d: joined SET d 1; DEL other
        > a b c d
        end: commit 1
        write: SET k 1
        > end write
    ",
    );
    let have_run = ["a", "b", "c", "d"].map(|key| leader.talk.get(key).is_some());
    assert_eq!(have_run, [false, false, false, true]);
    leader.talk.assert_idle();
}

#[test]
fn a_follow_up_waits_for_company_and_then_goes_first() {
    converse(
        "
        a: prepare 1 SET a 1
        b: prepare 2 SET b 1
        c: prepare 3 SET c 1
        > a b c
        one: commit 1
        > | one=Piggyback
        after 4
        two: commit 2
        > | one=Piggyback two=Piggyback
        wakes in 41
        after 41
        > one two
        write: SET k 1
        three: commit 3
        > three write
    ",
    );
}

#[test]
fn a_follow_up_does_not_wait_while_others_wait_for_locks() {
    converse(
        "
        first: prepare 1 SET k 1
        parked: SET k 2
        > first parked
        end: commit 1
        > end
        second: prepare 2 SET k 3
        > second
        end: commit 2
        > | end=Piggyback
        read GET k
        > end
    ",
    );
}

#[test]
fn timed_commits_wait_for_their_times_and_hold_up_nobody() {
    let leader = converse(
        "
        later: in 9 SET k 1
        sooner: in 5 SET l 1
        far: in 3600000 SET m 1
        plain: SET k 2
        > far plain | sooner=Time later=Time
        wakes in 5
        after 5
        other: SET n 1
        > sooner other | later=Time
        waited sooner Time 5
    ",
    );
    assert_eq!(leader.sequencer.next_time(), Some(leader.talk.now + 4));
}

#[test]
fn a_reserved_shard_is_written_after_the_transaction_in_the_order_of_arrival() {
    converse(
        "
        reserve 50
        a: INCR k
        prepare: prepare 1 SET m 1; GET k
        > prepare | a=Turn
        after 3
        b: watched l INCR l
        transaction: whole SET k 9
        c: INCR k
        > transaction a b c
        waited a Turn 3
    ",
    );
}

#[test]
fn a_reservation_ends_if_its_transaction_never_comes() {
    converse(
        "
        reserve 50
        a: INCR k
        > | a=Turn
        wakes in 50
        after 50
        > a
    ",
    );
}

#[test]
fn turns_are_granted_in_order_and_only_those_on_the_same_keys_wait() {
    converse(
        "
        turn 1 k
        turn 2 k l
        turn 3 l
        turn 4 m
        granted 1 4
        leave 1
        granted 2
        leave 2
        granted 3
    ",
    );
}

#[test]
fn plain_writes_and_turns_share_one_order_while_commits_and_prepares_pass() {
    converse(
        "
        turn 1 k
        a: INCR k
        > | a=Turn
        after 1
        turn 2 k
        after 1
        b: INCR k
        cold: INCR l
        commit: watched k SET k 9
        prepare: prepare 1 SET m 1
        > cold commit prepare | a=Turn b=Turn
        granted 1
        leave 1
        granted
        > a | b=Turn
        granted 2
        leave 2
        > b
        waited b Turn 0
    ",
    );
}

#[test]
fn a_turn_waits_for_the_writes_of_its_keys_that_are_in_flight() {
    converse(
        "
        slow
        unnoted: INCR l
        > unnoted
        turn 1 k
        granted
        applied
        granted 1
        a: INCR l
        > a
        turn 2 l
        turn 3 m
        granted 3
        applied
        granted 2
    ",
    );
}

#[test]
fn a_turn_that_has_waited_elsewhere_keeps_its_place_but_starves_no_write() {
    converse(
        "
        after 9
        turn 1 k
        turn 2 k
        a: INCR k
        > | a=Turn
        after 1
        turn 3 k -5
        leave 1
        granted 1 3
        wakes in 999
        after 999
        > | a=Turn
        wakes in 301
        leave 3
        granted
        > a
        granted 2
    ",
    );
}

#[test]
fn a_called_client_passes_a_turn_that_would_yield_to_it() {
    converse(
        "
        blocked q 1
        push: RPUSH q x
        > push
        turn 1 q
        granted 1
        called: BLPOP q 0
        > called
    ",
    );
}

#[test]
fn a_turn_ends_if_its_gateway_hangs() {
    converse(
        "
        turn 1 k
        after 500
        turn 2 k
        after 800
        >
        granted 1 2
    ",
    );
}

#[test]
fn a_write_leaves_a_blocked_client_its_element() {
    converse(
        "
        blocked q 1
        push: RPUSH q x
        pop: LPOP q
        other: DEL l
        > push other | pop=BlockedClient
        after 1
        later: LPOP q
        called: BLPOP q 0
        > called pop later
        waited pop BlockedClient 1
    ",
    );
}

#[test]
fn a_held_write_gets_a_spare_element_before_a_later_one() {
    converse(
        "
        blocked q 1
        push: RPUSH q x
        pop: LPOP q
        > push | pop=BlockedClient
        more: RPUSH q y
        > more | pop=BlockedClient
        later: LPOP q
        > pop | later=BlockedClient
    ",
    );
}

#[test]
fn a_write_does_not_wait_for_ever_for_a_client_that_hangs() {
    let looks = "after 1\n> | pop=BlockedClient\n".repeat(199);
    converse(&format!(
        "blocked q 1\npush: RPUSH q x\npop: LPOP q\n> push | pop=BlockedClient\n{looks}> pop"
    ));
}

#[test]
fn an_overtaken_read_holds_back_younger_prepares_until_it_is_answered() {
    converse(
        "
        one: prepare 1 SET k 1
        > one
        read MGET k l
        five: prepare 5 SET l 1
        end: commit 1
        > end five
        read MGET k l
        younger: prepare 6 SET k 2
        apart: prepare 7 SET m 1
        > apart | younger=Read
        wakes in 10
        after 2
        answered
        > younger
        waited younger Read 2
    ",
    );
}

#[test]
fn writes_get_memory_in_the_order_of_their_arrival_and_others_pass() {
    converse(
        "
        memory 1
        a: SET a 1
        b: SET b 1
        c: SET c 1
        delete: DEL x
        > a delete | b=Memory c=Memory
        after 1
        d: SET d 1
        > b | c=Memory d=Memory
        after 1
        memory full
        > FULL c d
        waited c Memory 2
        memory plenty
        e: SET e 1
        > e
    ",
    );
}

#[test]
fn each_wait_of_a_request_is_told_by_itself() {
    converse(
        "
        reserve 7
        a: SET k 1
        > | a=Turn
        after 7
        memory 0
        > | a=Memory
        after 2
        memory plenty
        > a
        waited a Turn 7
        waited a Memory 2
    ",
    );
}

#[test]
fn a_long_queue_of_bulky_requests_does_not_time_out_behind_light_ones() {
    converse(
        "
        a: bulky 700
        b: bulky 700
        c: bulky 700
        light: SET k 1
        > a light | b=Share c=Share
        after 1000
        d: bulky 700
        next: SET k 2
        > b c next | d=Share
    ",
    );
}
