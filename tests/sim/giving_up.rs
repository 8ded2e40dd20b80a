//! Clients of the scenario in `resuming.rs` that abandon a step: while it is held up on its way, while it runs, or after it has committed.

use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use test_support::resumable::{Frame, Resumable, pipeline};
use tokio::time::{Instant, sleep, sleep_until};

use crate::closing::Link;
use crate::history::Shared;
use crate::resuming::Connection;
use crate::world::World;

const CLIENTS: u64 = 3;
const PAUSE: Duration = Duration::from_millis(100);
/// Time for a late copy to commit.
const COMMITTING: Duration = Duration::from_millis(300);

/// Opens a link and sends a message, until a node ends the step with a frame of this kind.
async fn until(kind: &str, message: &[u8], rng: &mut SmallRng) -> (Link, Frame) {
    loop {
        if let Some(mut link) = Link::open(rng).await
            && let Some(frame) = link.step(message).await
        {
            assert!(
                frame.kind == kind,
                "{} {} instead of {kind}",
                frame.kind,
                frame.data.escape_ascii()
            );
            return (link, frame);
        }
        sleep(PAUSE).await;
    }
}

/// Sends a step and abandons it. Returns when its last copy will have arrived.
async fn give_up(lines: &str, rng: &mut SmallRng) -> Instant {
    let mut kept = Resumable::new(rng.random());
    let (link, first) = until("+DONE", &kept.resume(), rng).await;
    kept.accept(&first);
    let held = Duration::from_millis([0, 0, 20, 700][rng.random_range(0..4)]);
    link.hold_up(kept.step(&pipeline(lines)), held);
    let arrives = Instant::now() + held;
    sleep(Duration::from_millis(rng.random_range(0..80))).await;
    // The answer to the first one may be lost.
    for _ in 0..rng.random_range(1..=2) {
        until("+END", &kept.abandon(), rng).await;
    }
    arrives
}

async fn write(id: u64, main: &mut Connection, rng: &mut SmallRng, history: &Shared) {
    let (key, other) = (
        format!("given:{id}"),
        format!("given:{id}:{}", rng.random_range(0..4)),
    );
    let lines = [
        format!("SET {key} old"),
        format!("MULTI; SET {other} old; SET {key} old; EXEC"),
    ];
    let arrives = give_up(&lines[rng.random_range(0..2)], rng).await;
    main.run(&format!("SET {key} new")).await;
    sleep_until(arrives + COMMITTING).await;
    let value = main.run(&format!("GET {key}")).await;
    assert!(value == "new", "an abandoned step has overtaken a later write");
    history.count("writes abandoned");
}

async fn pop(id: u64, main: &mut Connection, rng: &mut SmallRng, history: &Shared) {
    let key = format!("popped:{id}");
    main.run(&format!("DEL {key}; RPUSH {key} a b c")).await;
    let lines = [
        format!("BLPOP {key} 0"),
        format!("BRPOP empty {key} 0"),
        format!("LPOP {key}; LPOP {key} 2"),
    ];
    let arrives = give_up(&lines[rng.random_range(0..3)], rng).await;
    sleep_until(arrives + COMMITTING).await;
    let (left, all) = (main.run(&format!("LRANGE {key} 0 -1")).await, "[a, b, c]");
    assert!(
        left.len() >= all.len(),
        "an abandoned pop has lost an element: {left}"
    );
    assert!(
        left == all,
        "an abandoned pop has doubled or moved an element: {left}"
    );
    history.count("pops abandoned");
}

impl World<'_> {
    pub fn have_clients_abandon_steps(&mut self) {
        for id in 0..CLIENTS {
            let (stop, history) = (Rc::clone(&self.stop), Rc::clone(&self.history));
            let mut rng = SmallRng::seed_from_u64(self.rng.random());
            self.sim.client(format!("giving-up-{id}"), async move {
                let mut main = Connection::never_cut(rng.random(), &history);
                while !stop.get() {
                    write(id, &mut main, &mut rng, &history).await;
                    pop(id, &mut main, &mut rng, &history).await;
                }
                Ok(())
            });
        }
    }
}
