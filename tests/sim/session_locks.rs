//! Clients of the scenario in `resuming.rs` that take locks with `SESSION`. As on a plain connection, nobody else gets such a lock while the
//! connection lasts, however late a node notices the end of an earlier link or connection.

use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use test_support::resumable::pipeline;
use tokio::time::sleep;

use crate::history::Shared;
use crate::resuming::Connection;
use crate::world::World;

const CLIENTS: u64 = 3;
/// Time for a node to release the locks of a link that has ended.
const RELEASING: Duration = Duration::from_millis(150);

/// The replies, unless the connection has ended.
async fn ask(connection: &mut Connection, lines: &str) -> Option<String> {
    let replies = connection.run_pieces([pipeline(lines)]).await;
    connection.history.tell(|| format!("{lines}: {replies}"));
    (!connection.has_ended).then_some(replies)
}

/// Takes the lock, and returns its token.
async fn take(worker: &mut Connection, key: &str) -> Option<u64> {
    let lock = format!("LOCK {key} worker 600000 SESSION");
    let lines = [
        lock.clone(),
        format!("{lock} WAIT 0"),
        format!("MULTI; {lock}; EXEC"),
    ];
    let way = worker.rng.random_range(0..lines.len());
    let replies = ask(worker, &lines[way]).await?;
    let token = replies.trim_start_matches("OK; QUEUED; [").trim_end_matches(']');
    Some(token.parse().expect("nobody else wants the lock"))
}

/// The owner has had the lock before: on this connection, or on one whose end its node hasn't noticed yet. `None`: the connection has ended.
async fn hold(key: &str, rng: &mut SmallRng, history: &Shared) -> Option<()> {
    let mut worker = Connection::new(rng.random(), history);
    let earlier_link = match rng.random_range(0..3) {
        0 => {
            take(&mut worker, key).await?;
            ask(&mut worker, &format!("UNLOCK {key} worker")).await?;
            worker.leave_unnoticed()
        }
        1 => {
            let mut earlier = Connection::never_cut(rng.random(), history);
            take(&mut earlier, key).await?;
            earlier.leave_unnoticed()
        }
        _ => None,
    };
    let token = take(&mut worker, key).await?;
    drop(earlier_link);
    if rng.random_bool(0.3) {
        ask(&mut worker, &format!("MULTI; UNLOCK {key} worker; DISCARD")).await?;
        drop(worker.leave_unnoticed());
    }
    sleep(RELEASING).await;
    let check = ask(&mut worker, &format!("LOCKCHECK {key} {token}")).await?;
    assert!(
        check == "OK",
        "a lock is released while its connection goes on: {check}"
    );
    history.count("session locks kept");
    worker.quit().await;
    Some(())
}

impl World<'_> {
    pub fn have_clients_hold_session_locks(&mut self) {
        for id in 0..CLIENTS {
            let (stop, history) = (Rc::clone(&self.stop), Rc::clone(&self.history));
            let mut rng = SmallRng::seed_from_u64(self.rng.random());
            self.sim.client(format!("locking-{id}"), async move {
                while !stop.get() {
                    let key = format!("door:{}", rng.random::<u64>());
                    if hold(&key, &mut rng, &history).await.is_none() {
                        history.count("connections ended with their locks");
                    }
                }
                Ok(())
            });
        }
    }
}
