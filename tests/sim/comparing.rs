//! Clients of the scenario in `resuming.rs` that compare resumable connections with plain ones.
//!
//! A random pipeline runs on a plain connection, and on a resumable one with other keys. Unless a fault has hit the plain one, both have the
//! same replies and leave the same values. A failover may only abort a transaction after `BEGIN`, which must then act like any that fails.

use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use test_support::resp::read_reply;
use test_support::resumable::{pipeline, rendered};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::client::TIMEOUT;
use crate::history::Shared;
use crate::resuming::Connection;
use crate::world::{World, gateways};

const CLIENTS: u64 = 3;
const PAUSE: Duration = Duration::from_millis(100);
const KEYS: &str = "$a $b $c";

/// What pipelines consist of. `$` begins a key.
const PARTS: &[&str] = &[
    "INCR $a",
    "INCR $b; GET $a",
    "LPOP $a",
    "MULTI; INCR $a; INCR $c; EXEC",
    "MULTI; INCR $b; SET $c 1; EXEC NX $c",
    "MULTI; INCR $c; EXEC IFEQ $a 1",
    "WATCH $a; INCR $a; MULTI; INCR $b; EXEC",
    "MULTI STRICT; INCR $c; LPOP $c; EXEC",
    "BEGIN PINNED; INCR $a; INCR $b; COMMIT",
    "BEGIN PINNED; INCR $c; ROLLBACK",
];
/// Parts behind which writes are refused.
const FAILURES: &[&str] = &[
    "SETRANGE $a 600000000 x",
    "MULTI; INCR $b; SETRANGE $c 600000000 x; EXEC",
    "BEGIN PINNED; INCR $a; LOCKCHECK $b 1; COMMIT",
    "BEGIN PINNED; INCR $a; EVAL return(redis.call('lockcheck',KEYS[1],1)) 1 $b; INCR $c; COMMIT",
    "BEGIN PINNED; INCR $b; KEYS *; ROLLBACK",
];

/// The replies with only the codes of errors, whose texts name keys.
fn codes(replies: &str) -> Vec<String> {
    let code = |reply: &str| match reply.strip_prefix("(error) ") {
        Some(_) if reply.contains("earlier command in the same pipeline") => "refused".to_owned(),
        Some(why) => why.split(' ').next().unwrap_or_default().to_owned(),
        None => reply.to_owned(),
    };
    replies.split("; ").map(code).collect()
}

/// The replies at a plain connection, unless a fault shows in them.
async fn plainly(lines: &str, rng: &mut SmallRng) -> Option<Vec<String>> {
    let nodes = gateways();
    let mut stream = TcpStream::connect(nodes[rng.random_range(0..nodes.len())])
        .await
        .ok()?;
    stream.write_all(&pipeline(lines)).await.ok()?;
    let mut input = Vec::new();
    let is_whole = |mut input: &[u8]| lines.split("; ").all(|_| read_reply(&mut input).is_ok());
    while !is_whole(&input) {
        stream
            .read_buf(&mut input)
            .await
            .ok()
            .filter(|&count| count > 0)?;
    }
    let (replies, faults) = (
        rendered(&input),
        [
            "TRYAGAIN",
            "CLUSTERDOWN",
            "UNKNOWN",
            "ABORTED",
            "LOADING",
            "CONFLICT",
        ],
    );
    let has_fault =
        |reply: &str| !reply.contains("same pipeline") && faults.iter().any(|code| reply.contains(code));
    (!replies.split("; ").any(has_fault)).then(|| codes(&replies))
}

async fn compare(connection: &mut Connection, rng: &mut SmallRng) {
    let mut parts: Vec<&str> = (0..rng.random_range(2..6))
        .map(|_| PARTS[rng.random_range(0..PARTS.len())])
        .collect();
    let has_failure = rng.random_bool(0.5);
    if has_failure {
        parts.insert(
            rng.random_range(0..parts.len()),
            FAILURES[rng.random_range(0..FAILURES.len())],
        );
    }
    let (all, name) = (format!("{}; MGET {KEYS}", parts.join("; ")), rng.random::<u32>());
    let plain_lines = all.replace('$', &format!("plain:{name}:"));
    let Ok(Some(plain)) = timeout(TIMEOUT, plainly(&plain_lines, rng)).await else {
        return sleep(PAUSE).await;
    };
    // The library writes its requests in pieces, as an asynchronous one does.
    let lines = all.replace('$', &format!("steps:{name}:"));
    let requests: Vec<Vec<u8>> = lines.split("; ").map(pipeline).collect();
    let pieces: Vec<Vec<u8>> = requests
        .chunks(rng.random_range(1..6))
        .map(<[_]>::concat)
        .collect();
    let replies = connection.run_pieces(pieces).await;
    connection.history.tell(|| format!("{lines}: {replies}"));
    let found = codes(&replies);
    let aborted = found.iter().position(|code| code == "ABORTED");
    let same = aborted.unwrap_or(plain.len());
    assert!(
        found.len() == plain.len() && found[..same] == plain[..same],
        "a resumable connection differs from a plain one: {all} gives {found:?} instead of {plain:?}"
    );
    let Some(aborted) = aborted else {
        return connection.history.count(if has_failure {
            "failures compared"
        } else {
            "pipelines compared"
        });
    };
    // Only reads go on.
    let later = lines.split("; ").zip(&found).skip(aborted);
    let has_written = |(line, reply): &(&str, &String)| {
        line.starts_with("INCR") && reply.parse::<u64>().is_ok()
            || line.starts_with("EXEC") && reply.starts_with('[')
    };
    let written: Vec<_> = later.filter(has_written).collect();
    assert!(
        written.is_empty(),
        "a resumable connection differs from a plain one: {written:?} run behind a failure in {all}"
    );
}

/// Gives up in the middle of a pipeline of several commits. Each write has then had its reply, or has the outcome of the step's id, or is
/// known not to have run.
async fn give_up(main: &mut Connection, rng: &mut SmallRng, history: &Shared) {
    let keys: Vec<String> = (0..3).map(|_| format!("paid:{}", rng.random::<u64>())).collect();
    let pay = |key: &String| format!("MULTI; SET {key} 1; EXEC NX {key}");
    let lines = keys.iter().map(pay).collect::<Vec<_>>().join("; ");
    let mut leaving = Connection::new(rng.random(), history);
    leaving.run("PING").await;
    let mut kept = leaving.give_up_after(&lines, rng.random_range(0..3)).await;
    let answered = kept.replies().matches("[OK]").count();
    let (id, step) = kept.in_doubt();
    let is_committed = loop {
        match &main.run(&format!("TXN STATUS {id} RECENT")).await[..] {
            "committed" => break true,
            "aborted" => break false,
            _ => sleep(PAUSE).await,
        }
    };
    for (at, key) in keys.iter().enumerate() {
        let told = at < answered || is_committed && String::from_utf8_lossy(step).contains(key);
        let has_run = main.run(&format!("EXISTS {key}")).await == "1";
        assert!(
            has_run == told,
            "a wrong outcome is told: write {at} of {id} has run: {has_run}"
        );
    }
    history.count(if is_committed {
        "pipelines given up after a commit"
    } else {
        "pipelines given up before a commit"
    });
}

impl World<'_> {
    pub fn have_connections_compared(&mut self) {
        for id in 0..CLIENTS {
            let (stop, history) = (Rc::clone(&self.stop), Rc::clone(&self.history));
            let mut rng = SmallRng::seed_from_u64(self.rng.random());
            self.sim.client(format!("comparing-{id}"), async move {
                let mut cut = Connection::new(rng.random(), &history);
                let mut whole = Connection::never_cut(rng.random(), &history);
                while !stop.get() {
                    give_up(&mut whole, &mut rng, &history).await;
                    compare(&mut whole, &mut rng).await;
                    compare(&mut cut, &mut rng).await;
                }
                Ok(())
            });
        }
    }
}
