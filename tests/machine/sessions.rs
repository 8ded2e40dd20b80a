//! The life of sessions in a reply table: however many come and go, a request runs once, its outcome is never told wrongly, and the table
//! stays small (P26).

use quorate_base::bounds::{
    self, ENDED_SESSIONS_MAX, EXPIRE_SESSIONS_MAX, FORGOTTEN_FILTER_WORDS, IDLE_SESSIONS_MAX,
    RELEASED_SESSIONS_MAX, SESSION_IDLE_MS,
};
use quorate_base::{GroupId, Millis, Reply, RequestId};
use quorate_machine::{
    Body, Decision, Read, ReadOutcome, Refusal, Request, Response, Rules, Seen, SessionEnd, SessionOwner,
    SessionReport,
};

use crate::machine::slots::hand_over;
use crate::machine::snapshot::{bytes_of, thaw};
use test_support::rng::Rng;
use test_support::talk::*;

const IDLE: Millis = 10_000;
/// From sending a request to its deadline.
const TIMEOUT: Millis = 200;
/// All keys have its slot.
const TAG: &str = "{t}";

fn with_id(mut request: Request, id: RequestId) -> Request {
    (request.id, request.below) = (Some(id), id.seq);
    request
}

fn end(session: u128, below: u64, is_drained: bool) -> Request {
    Request::anonymous(Body::EndSession(SessionEnd {
        session,
        below,
        is_drained,
    }))
}

fn withdraw(id: RequestId) -> Request {
    let mut request = Request::anonymous(Body::Withdraw);
    request.id = Some(id);
    request
}

fn report(talk: &Talk, id: RequestId) -> SessionReport {
    match talk.machine.read(&Read::Session(id), talk.now, u64::MAX) {
        ReadOutcome::Ready(Seen::Session(report)) => report,
        other => panic!("a report is always ready, not {other:?}"),
    }
}

/// A write that has been executed. It increments a key of its own, by an amount that is that key's number.
#[derive(Clone)]
struct Write {
    id: RequestId,
    amount: i64,
    sent: Millis,
    /// The first copy, which may arrive at any time.
    copy: Request,
}

struct Client {
    last: Write,
    /// Whether a copy of one of its writes is on its way.
    has_strays: bool,
}

/// Two shards that pass one slot back and forth, and clients that come and go.
struct World {
    rng: Rng,
    /// The first one has the slot.
    shards: [Talk; 2],
    moves: u64,
    writes: i64,
    clients: Vec<Client>,
    strays: Vec<Write>,
    /// Those of clients that have vanished without a word.
    abandoned: Vec<Write>,
    /// When each session was last named in a request.
    uses: std::collections::BTreeMap<u128, Millis>,
}

impl World {
    fn new(seed: u64) -> World {
        World {
            rng: Rng::new(seed),
            shards: [Talk::shard(), Talk::new(GroupId::Shard(1))],
            moves: 0,
            writes: 0,
            clients: Vec::new(),
            strays: Vec::new(),
            abandoned: Vec::new(),
            uses: [].into(),
        }
    }

    fn now(&self) -> Millis {
        self.shards[0].now
    }

    fn ask(&mut self, request: Request) -> Response {
        self.uses
            .extend(request.id.map(|id| (id.session, self.shards[0].now)));
        self.shards[0].ask(request)
    }

    fn write(&mut self, id: RequestId) -> Client {
        self.writes += 1;
        let (amount, sent) = (self.writes, self.now());
        let copy = with_id(run(&format!("INCRBY {TAG}{amount} {amount}")), id).until(sent + TIMEOUT);
        assert_eq!(
            self.ask(copy.clone()),
            int(amount),
            "a new request gets no reply of its own"
        );
        let (last, has_strays) = (
            Write {
                id,
                amount,
                sent,
                copy,
            },
            self.rng.per_mille(200),
        );
        self.strays.extend(has_strays.then(|| last.clone()));
        Client { last, has_strays }
    }

    /// Two users name the same session.
    fn connect(&mut self) {
        let named = u128::from(self.rng.next()) << 64;
        for user in ["default", "shop"] {
            let session = SessionOwner::named(user.as_bytes()).session(named);
            let client = self.write(RequestId { session, seq: 1 });
            self.clients.push(client);
        }
    }

    fn act_as_client(&mut self) {
        let at = self.rng.index(self.clients.len());
        let Client { last, has_strays } = self.clients.swap_remove(at);
        let RequestId { session, seq } = last.id;
        match self.rng.below(8) {
            0 | 1 => assert_eq!(self.ask(end(session, seq + 1, !has_strays)), Response::Done),
            2 | 3 => self.abandoned.push(last),
            4 | 5 if self.now() < last.sent + IDLE => {
                let retry = last.copy.clone().until(self.now() + TIMEOUT);
                assert_eq!(
                    self.ask(retry),
                    int(last.amount),
                    "a retry doesn't get its first reply"
                );
                self.clients.push(Client { last, has_strays });
            }
            _ => {
                let mut client = self.write(RequestId {
                    session,
                    seq: seq + 1,
                });
                client.has_strays |= has_strays;
                self.clients.push(client);
            }
        }
    }

    fn deliver_a_stray(&mut self) {
        let at = self.rng.index(self.strays.len());
        let stray = self.strays.swap_remove(at);
        let response = self.ask(stray.copy);
        let is_harmless = response == int(stray.amount) || response == refused(Refusal::Finished);
        assert!(is_harmless, "a late copy runs again: {response:?}");
    }

    /// As `TXN STATUS` does.
    fn ask_for_outcomes(&mut self) {
        let at = self.rng.index(self.abandoned.len());
        let Write { id, amount, sent, .. } = self.abandoned[at];
        let (known, is_recent) = (report(&self.shards[0], id), self.now() < sent + IDLE);
        if is_recent {
            assert_eq!(self.ask(withdraw(id)), int(amount), "a recent outcome is lost");
        } else {
            assert!(
                known.is_used || known.may_have_forgotten,
                "an executed request counts as unused"
            );
        }
        let session = u128::from(self.rng.next()) << 64;
        let unused = self.ask(withdraw(RequestId { session, seq: 1 }));
        assert_eq!(unused, refused(Refusal::Deadline), "an unused id isn't aborted");
    }

    fn move_the_slot(&mut self) {
        self.moves += 1;
        let [from, to] = &mut self.shards;
        hand_over(self.moves, from, to, &[TAG]);
        self.shards.swap(0, 1);
    }

    fn restart_from_snapshot(&mut self) {
        let machine = &mut self.shards[0].machine;
        let thawed = thaw(&bytes_of(&machine.freeze()));
        assert_eq!(thawed.session_figures(), machine.session_figures());
        assert_eq!(thawed.running_digest().ok(), machine.running_digest().ok());
        *machine = thawed;
    }

    /// As the leaders do. Afterwards only sessions that were used lately take memory.
    fn pass_time(&mut self, ms: Millis) {
        let now = self.now() + ms;
        self.uses.retain(|_, &mut at| now < at + IDLE + IDLE / 10);
        for shard in &mut self.shards {
            shard.now = now;
            while shard.machine.has_idle_sessions(now) {
                shard.ask(sweep());
            }
            let live = shard.machine.session_figures().live;
            assert!(live <= self.uses.len() as u64, "sessions don't get idle");
        }
    }

    fn step(&mut self) {
        match self.rng.below(100) {
            0..50 if !self.clients.is_empty() => self.act_as_client(),
            50..52 if !self.strays.is_empty() => self.deliver_a_stray(),
            52..60 if !self.abandoned.is_empty() => self.ask_for_outcomes(),
            60..62 => self.move_the_slot(),
            62 => self.restart_from_snapshot(),
            63..85 => {
                let ms = self.rng.below(IDLE / 10);
                self.pass_time(ms);
            }
            _ => self.connect(),
        }
    }
}

#[test]
fn sessions_keep_their_promises_while_every_bound_is_reached() {
    test_support::mutants::mutate();
    let tiny = [
        &IDLE_SESSIONS_MAX,
        &ENDED_SESSIONS_MAX,
        &EXPIRE_SESSIONS_MAX,
        &FORGOTTEN_FILTER_WORDS,
    ];
    bounds::reset();
    SESSION_IDLE_MS.set(IDLE as usize);
    RELEASED_SESSIONS_MAX.set(16);
    for seed in 0..3 {
        let mut world = World::new(seed);
        for bound in tiny {
            bound.set(bound.tiny.start() + world.rng.index(bound.tiny.clone().count()));
        }
        for _ in 0..1500 {
            world.step();
        }
        world.pass_time(2 * IDLE);
        while !world.strays.is_empty() {
            world.deliver_a_stray();
        }
        for shard in &world.shards {
            assert_eq!(shard.machine.session_figures().bytes, 0, "memory stays in use");
        }
    }
    IDLE_SESSIONS_MAX.assert_reached();
    ENDED_SESSIONS_MAX.assert_reached();
    EXPIRE_SESSIONS_MAX.assert_reached();
    FORGOTTEN_FILTER_WORDS.assert_reached();
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
#[ignore = "extended suite"]
fn each_mutant_of_sessions_is_found() {
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Sessions, &["sessions::sessions_keep"]);
}

#[test]
fn a_table_does_not_grow_with_the_sessions_that_have_ended() {
    ENDED_SESSIONS_MAX.set(50);
    let (mut talk, mut sizes) = (Talk::shard(), Vec::new());
    for n in 1..=2000_u128 {
        let session = 1 << 100 | n;
        talk.entry(vec![
            with_id(run("SET k v"), RequestId { session, seq: 2 }),
            end(session, 3, true),
        ]);
        sizes.push(bytes_of(&talk.machine.freeze()).len());
    }
    assert!(
        sizes[1999] <= sizes[199] + 16,
        "{} and {}",
        sizes[199],
        sizes[1999]
    );
    assert_eq!(talk.machine.session_figures().bytes, 0);
}

#[test]
fn replies_count_as_memory_until_their_session_ends() {
    let mut talk = Talk::shard();
    talk.run(&format!("RPUSH jobs {}", "x".repeat(300_000)));
    talk.ask(run("LPOP jobs").numbered(1, 1));
    assert!(talk.machine.session_figures().bytes > 300_000);
    talk.ask(end(7, 2, false));
    let figures = talk.machine.session_figures();
    assert!(
        figures.live == 1 && figures.bytes < 1000,
        "only the watermark stays: {figures:?}"
    );
}

#[test]
fn a_reply_moves_only_with_the_slot_of_its_request() {
    let (mut from, mut others) = (
        Talk::shard(),
        [1, 2].map(|shard| Talk::new(GroupId::Shard(shard))),
    );
    from.run(&format!("RPUSH jobs {}", "x".repeat(100_000)));
    let pop = run("LPOP jobs").numbered(1, 1);
    let first = from.ask(pop.clone());
    from.machine = thaw(&bytes_of(&from.machine.freeze()));
    hand_over(1, &mut from, &mut others[0], &["unrelated"]);
    assert!(others[0].machine.session_figures().bytes < 1000);
    hand_over(2, &mut from, &mut others[1], &["jobs"]);
    assert_eq!(others[1].ask(pop), first);
}

#[test]
fn replies_from_before_an_upgrade_never_count_as_memory() {
    let mut talk = Talk::under(SHARD, Rules::RELEASE_0_3);
    talk.run(&format!("SET job {}", "x".repeat(100_000)));
    let bytes_after_reading = |talk: &mut Talk, session| {
        talk.ask(with_id(run("GET job"), RequestId { session, seq: 1 }));
        talk.machine.session_figures().bytes
    };
    assert_eq!(bytes_after_reading(&mut talk, 1), 0);
    talk.ask(Request::anonymous(Body::Rules(Rules::NEWEST)));
    assert_eq!(bytes_after_reading(&mut talk, 2), 0);
    talk.now += SESSION_IDLE_MS.get_u64() * 11 / 10;
    assert_eq!(bytes_after_reading(&mut talk, 3) / 100_000, 1);
}

/// The client is answered before the commit is recorded, so it may have closed its connection by then.
#[test]
fn the_record_of_a_commit_does_not_revive_an_ended_session() {
    let mut talk = Talk::new(COORDINATOR);
    talk.ask(decide(1, Decision::Abort, 1));
    talk.ask(end(txn(1).session, 3, true));
    talk.ask(decide(2, commit(attempt(2, 1)), 2));
    let figures = talk.machine.session_figures();
    assert_eq!((figures.live, figures.bytes), (0, 0));
}

#[test]
fn an_upgraded_table_keeps_its_replies_and_watermarks() {
    let recorded = Decision::Commit {
        attempt: attempt(1, 1),
        participants: vec![(SHARD, vec![Reply::Int(1)])],
        deadline: Millis::MAX,
    };
    for group in [SHARD, COORDINATOR] {
        let mut talk = Talk::under(group, Rules::RELEASE_0_3);
        let idle = RequestId { session: 99, seq: 1 };
        talk.ask(withdraw(idle));
        talk.now += SESSION_IDLE_MS.get_u64() + SESSION_IDLE_MS.get_u64() / 10;
        let first = talk.ask(match group {
            SHARD => with_id(run("INCR n"), txn(1)),
            _ => decide(1, recorded.clone(), 1),
        });
        for rules in [Rules::RELEASE_0_3, Rules::NEWEST] {
            talk.ask(Request::anonymous(Body::Rules(rules)));
            talk.machine = thaw(&bytes_of(&talk.machine.freeze()));
            assert_eq!(talk.ask(withdraw(txn(1))), first, "{group}");
            assert!(
                report(&talk, idle).is_used && report(&talk, txn(1)).is_used,
                "{group}"
            );
            let figures = talk.machine.session_figures();
            assert_eq!(
                (figures.live, talk.machine.sessions_upgraded_at()),
                (
                    1,
                    Some(if rules == Rules::NEWEST {
                        talk.now
                    } else {
                        u64::MAX
                    })
                )
            );
        }
    }
}
