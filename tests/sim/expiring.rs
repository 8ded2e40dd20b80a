//! The scenario in which scripts that read all keys must be committed: while a key or a field expires each millisecond, and beside
//! writes over shards.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join, join_all};
use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::blocked::send;
use crate::world::World;

const KEYS: i64 = 1500;
/// The writers give up after so many writes.
const WRITES_MAX: u32 = 300;
/// Key `n` expires `n` milliseconds after the time that this replies.
const FILL: &str = "local\tt=redis.call('time');t=t[1]*1000+math.floor(t[2]/1000)+200;\
    for\tn=1,ARGV[1]\tdo\tredis.call('set','k'..n,1,'pxat',t+n)end;return\tt";
/// Ways to count the keys. The first needs no other key, and the last writes nothing.
const COUNTS: [&str; 3] = [
    "for\tn=1,ARGV[1]\tdo\tcount=count+redis.call('exists','k'..n)end;redis.call('set','count',count)",
    "count=#redis.call('keys','k*');redis.call('set','count',count)",
    "count=redis.call('dbsize')",
];

/// Field `n` of a hash expires `n` milliseconds after the time that this replies.
const FILL_HASH: &str = "local\tt=redis.call('time');t=t[1]*1000+math.floor(t[2]/1000)+200;\
    for\tn=1,ARGV[1]\tdo\tredis.call('hsetex','hash','pxat',t+n,'fields',1,n,1)end;return\tt";
/// Ways to count the fields. The second reads all shards, and the last writes the hash.
const FIELD_COUNTS: [&str; 3] = [
    "count=redis.call('hlen','hash');redis.call('set','count',count)",
    "count=redis.call('hlen',redis.call('keys','h*')[1])",
    "count=redis.call('hlen','hash');redis.call('hset','hash','kept',1)",
];

fn number(frame: &Frame) -> i64 {
    match frame {
        Frame::Integer(number) => *number,
        other => panic!("{other:?} is no number"),
    }
}

/// Lets `script` add what expires, waits until that has begun, and returns the script's reply.
async fn fill(host: usize, script: &str, keys: &str) -> i64 {
    let first = number(&send(host, &format!("FLUSHDB; EVAL {script} {keys} {KEYS}")).await);
    // The script has added either keys or fields.
    while number(&send(host, "EXISTS k50").await) + number(&send(host, "HEXISTS hash 50").await) > 0 {}
    first
}

/// Returns the result of `count`, which is checked against the script's time. `first` is from [`fill`].
async fn count_at(host: usize, count: &str, keys: &str, first: i64) -> i64 {
    let script = format!(
        "local\tcount=0;{count};local\tt=redis.call('time');return{{count,t[1]*1000+math.floor(t[2]/1000)}}"
    );
    let Frame::Array(reply) = send(host, &format!("EVAL {script} {keys} {KEYS}")).await else {
        panic!("the script has no result");
    };
    let (seen, time) = (number(&reply[0]), number(&reply[1]));
    assert!(seen > 0, "a script is not committed during the expiries: {count}");
    assert_eq!(
        seen,
        KEYS - (time - first),
        "what is left at the script's time: {count}"
    );
    seen
}

/// Many clients count the fields at once. If each script had a commit of its own, the last ones would come after the last expiry.
async fn count_together(hosts: [usize; 3]) {
    let first = fill(hosts[0], FILL_HASH, "1 hash").await;
    let count = "count=redis.call('hlen','hash');redis.call('incr','count')";
    let counts = hosts.repeat(40).into_iter();
    let counted = join_all(counts.map(|host| count_at(host, count, "2 hash count", first))).await;
    assert_eq!(
        number(&send(hosts[0], "INCRBY count 0").await),
        i64::try_from(counted.len()).expect("a count")
    );
}

/// Counts the keys, of which each write adds eight, while clients of several nodes write without a pause.
async fn count_beside_writes(hosts: [usize; 3]) {
    let (written, counted) = (&Cell::new(0), &Cell::new(false));
    let write = async |host: usize| {
        while !counted.get() && written.get() < WRITES_MAX {
            let n = written.replace(written.get() + 1);
            let pairs = (0..8).map(|key| format!(" w{n}:{key} 1"));
            send(host, &format!("MSET{}", pairs.collect::<String>())).await;
        }
    };
    let count = async {
        for host in hosts {
            let script = "local\tn=#redis.call('keys','w*');redis.call('set','count',n);return\tn";
            let seen = number(&send(host, &format!("EVAL {script} 1 count")).await);
            assert!(
                written.get() < WRITES_MAX,
                "a script is not committed beside writes over shards"
            );
            assert_eq!(seen % 8, 0, "a script has seen a part of a write");
        }
        counted.set(true);
    };
    join(join_all(hosts.repeat(2).into_iter().map(write)), count).await;
}

impl World<'_> {
    pub fn count_expiring_keys(&mut self) {
        self.run_for(Duration::from_secs(5));
        let hosts = COUNTS.map(|_| self.rng.random_range(0..self.hosts.len()));
        let history = self.history.clone();
        self.sim.client("expiring", async move {
            // The first run of a script finds its keys, and a simulated one can't wait for those of other nodes.
            let keys: Vec<String> = (1..=KEYS).map(|n| format!("k{n}")).collect();
            let keys = format!("{KEYS} {}", keys.join(" "));
            for (count, host) in COUNTS.into_iter().zip(hosts) {
                let seen = count_at(host, count, &keys, fill(host, FILL, &keys).await).await;
                let later = number(&send(host, "DEL count; DBSIZE").await);
                assert!(later <= seen, "{later} keys after a script that saw {seen}");
            }
            for (count, host) in FIELD_COUNTS.into_iter().zip(hosts) {
                let seen = count_at(host, count, "1 hash", fill(host, FILL_HASH, "1 hash").await).await;
                let later = number(&send(host, "HDEL hash kept; HLEN hash").await);
                assert!(later <= seen, "{later} fields after a script that saw {seen}");
            }
            count_together(hosts).await;
            send(hosts[0], "FLUSHDB").await;
            count_beside_writes(hosts).await;
            history.count("all expiring keys counted");
            Ok(())
        });
        self.run_for(Duration::from_secs(15));
    }
}
