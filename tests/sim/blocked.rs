//! The scenario in which every kind of write tries to take the element of a blocked client, right behind the push that wakes it (P19).

use std::time::Duration;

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
const WRITES: [&str; 9] = [
    "RPUSH LIST job; LPOP LIST",
    "RPUSH LIST job; INCR OTHER; LPOP LIST; INCR OTHER",
    "EVAL redis.call('rpush',KEYS[1],'job') 1 LIST; EVAL redis.call('lpop',KEYS[1]) 1 LIST",
    "RPUSH LIST job; EVAL redis.call('lpop',KEYS[1]) 1 LIST",
    "RPUSH LIST job; DEL LIST OTHER",
    "WATCH LIST:none; RPUSH LIST job; MULTI; LPOP LIST; EXEC",
    "MULTI; INCR OTHER; RPUSH LIST job; EXEC; MULTI; INCR OTHER; LPOP LIST; EXEC",
    "RPUSH LIST job; LMOVE LIST OTHER:taken LEFT LEFT",
    "RPUSH LIST job; FLUSHDB",
];
/// The time for a client to reach its wait queues.
const JOIN: Duration = Duration::from_millis(60);

/// Sends commands to database 1, since the keys of the final checks must not be flushed. Returns the last reply.
async fn send(host: usize, lines: &str) -> Frame {
    let parsed = |line: &str| command(&Vec::from_iter(line.split(' ')));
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
        "{lines}: {replies:?}"
    );
    replies.pop().expect("a reply to each command")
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
        let mut cases = Vec::new();
        for (wait, write) in WAITS.iter().flat_map(|wait| WRITES.map(|write| (wait, write))) {
            let hosts = [(); 2].map(|()| self.rng.random_range(0..self.hosts.len()));
            cases.push((hosts, named(wait), named(write)));
        }
        let (history, time) = (self.history.clone(), 4 * JOIN * cases.len() as u32);
        self.sim.client("blocked", async move {
            for (hosts, wait, write) in cases {
                let (got, _) = tokio::join!(send(hosts[0], &wait), async {
                    tokio::time::sleep(JOIN).await;
                    send(hosts[1], &write).await
                });
                let element = match &got {
                    Frame::Array(parts) => parts.last().and_then(text),
                    only => text(only),
                };
                assert!(
                    element.as_deref() == Some("job"),
                    "a blocked client is overtaken: {write} beside {wait}"
                );
            }
            history.count("all blocked clients served");
            Ok(())
        });
        self.run_for(time);
    }
}
