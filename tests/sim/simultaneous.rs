//! The scenario in which transactions over all shards use keys that expire together, and ask for the time. In Redis, time stands still
//! during a transaction. Here the shards' leaders get it at different times, and in two of three runs one of their clocks is a little off.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::blocked::send;
use crate::client::{number, text};
use crate::hosts::EPOCH_MS;
use crate::profile::{Profile, Scenario};
use crate::world::World;

/// One of them expires in each millisecond. Each has a key, or a field, on each shard.
const SESSIONS: usize = 300;
/// How far a clock is off at the most. Nodes correct only larger errors.
const SKEW_MS: i64 = 60;

/// How a session is stored, and a command that tells whether it lives. `TAG` stands for a shard, `NUMBER` for the session and `END` for its expiry.
const USES: [(&str, &str); 3] = [
    ("SET TAG:NUMBER 1 PXAT END", "PEXPIRE TAG:NUMBER 60000"),
    ("SET TAG:NUMBER 1 PXAT END", "DEL TAG:NUMBER"),
    ("HSETEX TAG PXAT END FIELDS 1 NUMBER 1", "HDEL TAG NUMBER"),
];

impl Profile {
    pub fn draw_simultaneous(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Simultaneous,
            ..Profile::draw_blocked(seed, rng)
        }
    }
}

fn now() -> i64 {
    EPOCH_MS + turmoil::sim_elapsed().expect("it is simulated").as_millis() as i64
}

async fn exec(host: usize, lines: impl Iterator<Item = String>) -> Vec<Frame> {
    let lines: Vec<String> = lines.collect();
    match send(host, &format!("MULTI; {}; EXEC", lines.join("; "))).await {
        Frame::Array(replies) => replies,
        other => panic!("EXEC has replied {other:?}"),
    }
}

/// Uses all sessions while they expire. Returns whether some were alive and some not.
async fn use_sessions(host: usize, tags: &[String], (store, usage): (&str, &str)) -> bool {
    send(host, "FLUSHDB").await;
    let first = now() + 300;
    let for_all = |line: &str| {
        let line = line.to_owned();
        (first..).take(SESSIONS).flat_map(move |end| {
            let line = line
                .replace("NUMBER", &(end - first).to_string())
                .replace("END", &end.to_string());
            tags.iter().map(move |tag| line.replace("TAG", tag))
        })
    };
    exec(host, for_all(store)).await;
    while now() < first + SKEW_MS {
        send(host, "PING").await;
    }
    let found = exec(host, for_all(usage)).await;
    for (session, parts) in found.chunks(tags.len()).enumerate() {
        assert!(
            parts.iter().all(|part| *part == parts[0]),
            "keys expire apart: `{usage}` finds {parts:?} of session {session}"
        );
    }
    found.first() != found.last()
}

async fn check_ttls(host: usize, tags: &[String]) {
    let on_each = |line: &str| {
        let line = line.to_owned();
        tags.iter().map(move |tag| line.replace("TAG", tag))
    };
    exec(host, on_each("SET TAG 1 PX 60000")).await;
    for ask in ["PEXPIRETIME TAG", "PTTL TAG"] {
        let times = exec(host, on_each(ask)).await;
        assert!(
            times.iter().all(|time| *time == times[0]),
            "TTLs count from different times: `{ask}` gives {times:?}"
        );
    }
}

/// The seconds and microseconds in a reply, as milliseconds.
fn time_in(reply: &Frame) -> Option<i64> {
    let Frame::Array(parts) = reply else { return None };
    let part = |at: usize| number(parts.get(at)?).or_else(|| text(parts.get(at)?)?.parse().ok());
    match (part(0), part(1)) {
        (Some(seconds), Some(micros)) => Some(seconds * 1000 + micros / 1000),
        _ => parts.iter().find_map(time_in),
    }
}

async fn check_time(host: usize, lines: &str) {
    let before = now();
    let reply = send(
        host,
        &lines.replace("SCRIPT", "EVAL return\tredis.call('time') 1 clock"),
    )
    .await;
    let time = time_in(&reply);
    assert!(
        time.is_some_and(|time| (before - 2 * SKEW_MS..=now() + 2 * SKEW_MS).contains(&time)),
        "TIME is wrong: `{lines}` gives {time:?} at {before}"
    );
}

impl World<'_> {
    pub fn use_keys_as_they_expire(&mut self) {
        let (hosts, tags) = (self.hosts.len(), self.tags());
        let skew = [0, SKEW_MS, -SKEW_MS][self.rng.random_range(0..3)];
        self.hosts[self.rng.random_range(0..hosts)]
            .offset_ms
            .store(skew, Ordering::Relaxed);
        self.run_for(Duration::from_secs(5));
        let history = self.history.clone();
        self.run_client("sessions", async move {
            for host in 0..hosts {
                for usage in USES {
                    if use_sessions(host, &tags, usage).await {
                        history.count("transactions amid expiries");
                    }
                }
                send(host, "FLUSHDB").await;
                check_ttls(host, &tags).await;
            }
        });
        for (n, lines) in [
            "BEGIN PINNED; SCRIPT",
            "BEGIN PINNED; TIME",
            "MULTI; SCRIPT; EXEC",
            "MULTI; DEL a b c; TIME; EXEC",
            "SCRIPT",
        ]
        .into_iter()
        .enumerate()
        {
            // A clock that stands still is behind afterwards.
            self.run_for(Duration::from_secs(1));
            self.run_client(&format!("time-{n}"), check_time(n % hosts, lines));
        }
    }
}
