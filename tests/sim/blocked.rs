//! The scenario in which every kind of write tries to take the element of a blocked client, right behind the push that wakes it (P19).

use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Client, Sent, command, text};
use crate::profile::config;
use crate::world::{World, client_address};

/// `LIST` and `OTHER` stand for keys on different shards.
const WAITS: [&str; 3] = [
    "BLPOP LIST 1",
    "BLPOP OTHER:none LIST 1",
    "BLMOVE LIST OTHER:done LEFT LEFT 1",
];
/// Each is sent as one pipeline.
const WRITES: [&str; 13] = [
    "RPUSH LIST job; LPOP LIST",
    "RPUSH LIST job; INCR OTHER; LPOP LIST; INCR OTHER",
    "EVAL redis.call('rpush',KEYS[1],'job') 1 LIST; EVAL redis.call('lpop',KEYS[1]) 1 LIST",
    "RPUSH LIST job; EVAL redis.call('lpop',KEYS[1]) 1 LIST",
    "RPUSH LIST job; DEL LIST OTHER",
    "WATCH LIST:none; RPUSH LIST job; MULTI; LPOP LIST; EXEC",
    "MULTI; INCR OTHER; RPUSH LIST job; EXEC; MULTI; INCR OTHER; LPOP LIST; EXEC",
    "RPUSH LIST job; LMOVE LIST OTHER:taken LEFT LEFT",
    "RPUSH LIST:source job; LMOVE LIST:source LIST LEFT LEFT; LPOP LIST",
    "SELECT 2; RPUSH LIST job; MOVE LIST 1; SELECT 1; LPOP LIST",
    "SELECT 2; RPUSH LIST job; SWAPDB 1 2; SELECT 1; LPOP LIST",
    "RPUSH LIST job; SWAPDB 1 2",
    "RPUSH LIST job; FLUSHDB",
];
/// Clients that block one after another, and writes that must not get ahead of the last one.
const CASES: [(&[&str], &str); 13] = [
    (&["BLPOP LIST 1"], "RPUSH LIST job; PEXPIRE LIST 1"),
    (
        &["BLPOP LIST 1"],
        "RPUSH LIST job; SET LIST:text x; RENAME LIST:text LIST; DEL LIST",
    ),
    (
        &["BZPOPMIN LIST 1", "BZPOPMIN LIST 1"],
        "ZADD LIST 0 job; ZADD LIST 0 job",
    ),
    (
        &["BLPOP LIST 1"],
        "RPUSH LIST job; QUORATE ONCE abc 1 1; BLMOVE LIST OTHER:taken LEFT LEFT 0",
    ),
    (
        &["BZPOPMIN LIST 1", "BLPOP LIST 1"],
        "RPUSH LIST job; MULTI; DEL LIST; ZADD LIST 1 other; EXEC",
    ),
    (
        &["XGROUP CREATE s g $ MKSTREAM; XREADGROUP GROUP g me BLOCK 1000 STREAMS s >"],
        "XADD s * job 1; XGROUP DESTROY s g",
    ),
    (
        &["XREAD BLOCK 1000 STREAMS t $"],
        "EVAL redis.call('xadd',KEYS[1],'*','job',1) 1 t; EVAL redis.call('xtrim',KEYS[1],'maxlen',0) 1 t",
    ),
    (
        &["XREAD BLOCK 1000 STREAMS u $"],
        "EVAL redis.call('xadd',KEYS[1],'*','job',1) 1 u; EVAL redis.call('del',KEYS[1]) 1 u",
    ),
    (
        &["XGROUP CREATE v g $ MKSTREAM; XREADGROUP GROUP g me BLOCK 1000 STREAMS v >"],
        "EVAL redis.call('xadd',KEYS[1],'*','job',1) 1 v; \
         EVAL redis.call('xreadgroup','group','g','other','streams',KEYS[1],'>') 1 v",
    ),
    (
        &["BRPOPLPUSH LIST LIST 1", "BLPOP LIST 1"],
        "RPUSH LIST job; LPOP LIST",
    ),
    (
        &["BRPOPLPUSH LIST LIST:next 1", "BLPOP LIST:next 1"],
        "RPUSH LIST job; DEL LIST LIST:next",
    ),
    (
        &["BLPOP OTHER:first LIST 1", "BLPOP LIST 1"],
        "MULTI; RPUSH OTHER:first x; RPUSH LIST job; EXEC; LPOP LIST",
    ),
    (
        &["BRPOPLPUSH LIST OTHER:done 1"],
        "RPUSH LIST job; MULTI; LPOP LIST; LPOP OTHER:done; EXEC",
    ),
];
/// The time for a client to reach its wait queues, even by a detour and behind the locks of the last case.
const JOIN: Duration = Duration::from_millis(100);

/// Sends commands to database 1, since the keys of the final checks must not be flushed. Returns the last reply.
pub async fn send(host: usize, lines: &str) -> Frame {
    let parsed = |line: &str| command(&line.split(' ').collect::<Vec<_>>());
    let commands: Vec<Frame> = ["SELECT 1"]
        .into_iter()
        .chain(lines.split("; "))
        .map(parsed)
        .collect();
    let Sent::Replied(mut replies) = Client::new(client_address(host)).send(&commands).await else {
        panic!("no replies to {lines}");
    };
    assert!(
        !replies.iter().any(|reply| matches!(reply, Frame::Error(_))),
        "{replies:?} for {lines}"
    );
    replies.pop().expect("a reply to each command")
}

fn has_job(reply: &Frame) -> bool {
    match reply {
        Frame::Array(parts) => parts.iter().any(has_job),
        other => text(other).as_deref() == Some("job"),
    }
}

impl World<'_> {
    pub fn have_blocked_clients_overtaken(&mut self) {
        self.run_for(Duration::from_secs(5));
        let ring = config(&self.profile).ring();
        let is_elsewhere = |key: &String| ring.shard_of(key.as_bytes()) != ring.shard_of(b"{list}");
        let other = (0..64)
            .map(|n| format!("{{{n}}}"))
            .find(is_elsewhere)
            .expect("several shards");
        let named = |lines: &str| lines.replace("LIST", "{list}").replace("OTHER", &other);
        let pairs = WAITS
            .chunks(1)
            .flat_map(|waits| WRITES.map(|write| (waits, write)));
        let mut cases = Vec::new();
        for (waits, write) in pairs.chain(CASES) {
            let at_some_host = |lines: &&str| (self.rng.random_range(0..self.hosts.len()), named(lines));
            cases.push(waits.iter().chain([&write]).map(at_some_host).collect::<Vec<_>>());
        }
        let (history, time) = (self.history.clone(), 4 * JOIN * cases.len() as u32);
        self.sim.client("blocked", async move {
            for clients in cases {
                let sent = (0..).zip(&clients).map(|(at, (host, lines))| async move {
                    tokio::time::sleep(JOIN * at).await;
                    send(*host, lines).await
                });
                let replies = join_all(sent).await;
                assert!(
                    has_job(&replies[clients.len() - 2]),
                    "a blocked client is overtaken: {clients:?}"
                );
            }
            history.count("all blocked clients served");
            Ok(())
        });
        self.run_for(time);
    }
}
