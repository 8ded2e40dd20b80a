//! Typical uses of Redis, through the `redis` crate, while the nodes that lead shards are killed in turn: sessions, leaderboards, a
//! rate limiter in Lua, a job queue, a stream with a consumer group, a lock.
//!
//! Each worker checks its invariants while it runs. At the end, every node must show all acknowledged writes and no refused one;
//! a write whose outcome is unknown must be there completely or not at all. `tests/clients/applications.py` does the same with
//! redis-py and ioredis.

use std::net::SocketAddr;
use std::ops::Deref;
use std::thread;

use crate::cluster::load::{Load, REST_LIMIT, StopOnPanic, with_short_timeouts};
use attempts::Client;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::within;

mod attempts;
mod boards;
mod jobs;
mod limiter;
mod locks;
mod sessions;
mod stream;

/// The work that each application must do between two kills.
const STEP: &[(&str, u64)] = &[
    ("sessions", 20),
    ("reads", 20),
    ("points", 20),
    ("looks", 10),
    ("grants", 20),
    ("jobs", 10),
    ("events", 10),
    ("locks", 5),
];
/// Producers pause at this many unfinished jobs or events. It is low, so that consumers often have to wait.
const BACKLOG: usize = 6;

/// The state that all workers share, with what each application expects to find at the end.
struct Run {
    load: Load,
    addresses: Vec<SocketAddr>,
    sessions: sessions::Record,
    boards: boards::Record,
    limiter: limiter::Record,
    jobs: jobs::Record,
    stream: stream::Record,
    locks: locks::Record,
}

/// All workers say what they have done, and ask whether to go on.
impl Deref for Run {
    type Target = Load;

    fn deref(&self) -> &Load {
        &self.load
    }
}

impl Run {
    fn new(addresses: Vec<SocketAddr>) -> Run {
        Run {
            load: Load::new(STEP),
            addresses,
            sessions: sessions::Record::default(),
            boards: boards::Record::default(),
            limiter: limiter::Record::default(),
            jobs: jobs::Record::default(),
            stream: stream::Record::default(),
            locks: locks::Record::default(),
        }
    }

    /// Waits until the backlog is short enough for more work.
    fn wait_for_room(&self, backlog: impl Fn() -> usize) {
        let enough = || (!self.goes_on() || backlog() < BACKLOG).then_some(());
        while within(REST_LIMIT, enough).is_none() {}
    }
}

type Worker = fn(&Run, &mut Client, usize);

const WORKERS: [(Worker, usize); 10] = [
    (sessions::store, 2),
    (sessions::read, 1),
    (boards::play, 2),
    (boards::watch, 1),
    (limiter::ask, 2),
    (jobs::push, 1),
    (jobs::work_off, 2),
    (stream::add, 1),
    (stream::consume, 2),
    (locks::take_turns, 3),
];

fn prepare(run: &Run) {
    let mut client = Client::new(run, 0);
    stream::prepare(&mut client);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn applications_lose_no_work_and_repeat_none_while_leaders_are_killed() {
    allow_elections();
    let mut nodes = Nodes::start(with_short_timeouts);
    assert_eq!(nodes.config.ring().shards(), 4);
    let run = Run::new(nodes.addresses());
    prepare(&run);
    let kills = thread::scope(|scope| {
        let run = &run;
        for (worker, count) in WORKERS {
            for n in 0..count {
                scope.spawn(move || {
                    let _stop = StopOnPanic(run);
                    worker(run, &mut Client::new(run, n), n);
                });
            }
        }
        let _stop = StopOnPanic(run);
        let kills = run.kill_leaders(&mut nodes);
        run.stop();
        kills
    });
    println!(
        "{kills} kills; {:?}; requests: {:?}",
        run.work.lock(),
        run.outcomes.lock()
    );
    // If no request was interrupted, or no lock was held beyond its lease, the test has shown nothing.
    assert!(
        run.count_of("broken") > 0,
        "no request was open when its node was killed"
    );
    assert!(
        run.work.lock().contains_key("overstays"),
        "no lock was held beyond its lease"
    );
    for node in NODES {
        println!("what node {node} shows");
        let mut client = Client::new(&run, usize::try_from(node).expect("it is small") - 1);
        sessions::check(&run, &mut client);
        boards::check(&run, &mut client);
        limiter::check(&run, &mut client);
        jobs::check(&run, &mut client);
        stream::check(&run, &mut client);
    }
}
