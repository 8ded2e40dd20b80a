//! The scenario in which one node's clock is wrong, and clients of all nodes set TTLs in every way that a gateway takes part in. Each
//! must last as long as that of a plain `SET`, and none may change the TTL of another key. In half of the runs a node is down, so
//! that no majority corrects the clock.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use crate::client::{Client, number};
use crate::hosts::EPOCH_MS;
use crate::profile::{Profile, Scenario, draw_reads};
use crate::verify::ask;
use crate::world::{World, client_address};

const TTL_MS: i64 = 1500;
/// Nodes know each other's clocks to within a round trip.
const ERROR_MS: i64 = 12;

/// How the TTL that a script sets may differ from that of a plain `SET`, while the clock is not corrected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lasts {
    Exactly,
    AtLeast,
    /// The client's clock and that of the shard's leader decide.
    ByClient,
}

/// Scripts, and how many keys they declare. They get the key `k`, a key of another shard, and the time at which `k` should expire.
const SCRIPTS: [(&str, usize, Lasts); 8] = [
    ("redis.call('set', k, 1, 'px', ttl)", 1, Lasts::Exactly),
    ("redis.call('set', k, 1, 'px', ttl)", 0, Lasts::Exactly),
    (
        "redis.call('time') redis.call('set', k, 1, 'px', ttl)",
        1,
        Lasts::Exactly,
    ),
    (
        "redis.call('setrange', k, 2000, 1) redis.call('pexpire', k, ttl)",
        1,
        Lasts::Exactly,
    ),
    ("redis.call('set', k, 1, 'pxat', at)", 1, Lasts::ByClient),
    (
        "redis.call('set', k, 1, 'px', ttl) redis.call('set', other, 1)",
        2,
        Lasts::AtLeast,
    ),
    (
        "redis.call('set', other, 1) redis.call('set', k, 1, 'px', ttl)",
        0,
        Lasts::AtLeast,
    ),
    (
        "local t = redis.call('time') redis.call('set', k, 1, 'pxat', t[1] * 1000 + math.floor(t[2] / 1000) + ttl)",
        1,
        Lasts::AtLeast,
    ),
];

impl Profile {
    pub fn draw_skewed(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Skewed([-4000, 4000, -300, 300, -9000, 9000, -60, 60][seed as usize / 2 % 8]),
            crashes: seed.is_multiple_of(2),
            reads: draw_reads(rng),
            ..Profile::draw_unpublished(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn set_ttls_beside_a_wrong_clock(&mut self, skew_ms: i64) {
        let (skewed, tags) = (self.rng.random_range(0..3), self.tags());
        if self.profile.crashes {
            self.crash((skewed + 2) % 3);
            // Until its clock is forgotten.
            self.run_for(Duration::from_secs(11));
        }
        let (gateways, is_corrected) = (
            3 - usize::from(self.profile.crashes),
            !self.profile.crashes && skew_ms.abs() > 100,
        );
        self.hosts[skewed].offset_ms.store(skew_ms, Ordering::Relaxed);
        // Until the leaders have settled, and a clock that was set back has caught up with replicated time.
        self.run_for(Duration::from_secs(20));
        for (shard, tag) in tags.iter().enumerate() {
            let (tag, other) = (tag.clone(), tags[(shard + 1) % tags.len()].clone());
            // Recent log entries would tell the gateway the time.
            self.run_for(Duration::from_secs(2));
            self.run_client(&format!("shard-{shard}"), async move {
                for (n, (body, declared, lasts)) in SCRIPTS
                    .into_iter()
                    .enumerate()
                    .filter(|(_, it)| is_corrected || it.2 != Lasts::ByClient)
                {
                    let script = (body, declared, if is_corrected { Lasts::Exactly } else { lasts });
                    for gateway in (skewed..skewed + gateways).map(|host| host % 3) {
                        check(gateway, script, &format!("{tag}{n}:{gateway}"), &other).await;
                    }
                }
            });
        }
        self.history.count("TTLs checked");
    }
}

async fn check(gateway: usize, (body, declared, lasts): (&str, usize, Lasts), key: &str, other: &str) {
    let (mut client, plain, began) = (
        Client::new(client_address(gateway)),
        format!("{key}:plain"),
        Instant::now(),
    );
    let now = EPOCH_MS + turmoil::sim_elapsed().expect("it is simulated").as_millis() as i64;
    let script = format!("local ttl, k, other, at = {TTL_MS}, unpack(ARGV) {body}");
    let (count, at) = (declared.to_string(), (now + TTL_MS).to_string());
    let words = [
        &["EVAL", &script, &count],
        &[key, other][..declared],
        &[key, other, &at],
    ]
    .concat();
    ask(&mut client, &words).await;
    check_ttl(&mut client, key, lasts, began, body).await;
    ask(&mut client, &["SET", &plain, "1", "PX", &TTL_MS.to_string()]).await;
    ask(&mut client, &["DEL", key]).await;
    ask(&mut client, &words).await;
    check_ttl(&mut client, &plain, Lasts::Exactly, began, body).await;
}

async fn check_ttl(client: &mut Client, key: &str, lasts: Lasts, began: Instant, body: &str) {
    let left = number(&ask(client, &["PTTL", key]).await).expect("a number");
    let least = TTL_MS - began.elapsed().as_millis() as i64 - ERROR_MS;
    assert!(
        left >= least,
        "a TTL is too short: {key} has {left} ms after `{body}`"
    );
    assert!(
        lasts == Lasts::AtLeast || left <= TTL_MS + ERROR_MS,
        "a TTL is too long: {key} has {left} ms after `{body}`"
    );
}
