//! Clients that fill the tables and queues which the usual workload leaves empty (P26). They have keys of their own, and accept any reply.
//! The other clients check that the cluster keeps its promises meanwhile.

use std::time::Duration;

use futures::future::join_all;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::sleep;

use crate::client::{Client, command};
use crate::shape::one_of;
use crate::workload::Worker;

/// What a filler does on new connections.
pub struct Filling {
    /// `; ` separates commands. One that ends with `*n` is sent n times, with `#` replaced by 1 to n. `%` is replaced by a new number.
    lines: &'static str,
    /// The number of connections that send the commands at the same time, to all nodes in turn.
    connections: usize,
}

const fn alone(lines: &'static str) -> Filling {
    together(1, lines)
}

const fn together(connections: usize, lines: &'static str) -> Filling {
    Filling { lines, connections }
}

const FILLINGS: &[Filling] = &[
    // A session that declares no number finished.
    alone("QUORATE CALL f% # 1 INCR fill:{%} *20"),
    together(6, "EVAL ~add 2 fill:hot:1 fill:hot:2 *3"),
    together(
        6,
        "MSET fill:hot:1 1 fill:hot:2 1 fill:hot:3 1 fill:hot:4 1; INCR fill:hot:1 *3",
    ),
    alone("WATCH fill:{%}:# *8; MULTI; SET fill:{%}:# 1 *8; DEL fill:{%}:# *8; EXEC"),
    together(12, "EVAL ~add 2 fill:hot:5 fill:hot:6"),
    alone("MULTI; SET fill:{%}:# 1 PX 20 *8; EXEC"),
    alone("LOCK fill:{%}:# owner 1000 SESSION *4"),
    alone("SUBSCRIBE fill:%:# *12"),
    alone("CLIENT TRACKING ON NOLOOP; GET fill:{%}:# *24; SET fill:{%}:# 1 *6"),
    alone("CLIENT TRACKING ON BCAST PREFIX fill:a PREFIX fill:b PREFIX fill:c"),
    together(3, "EVAL ~publish 2 fill:hot:3 fill:hot:4; SUBSCRIBE fill:news"),
    alone("EVAL return(#) 0 *6"),
    alone("ACL SETUSER filler# on nopass *8; ACL DELUSER filler1 filler2 filler3 filler4"),
    alone("AUTH stranger# wrong *3; EVALSHA 0 0; EXEC; SET fill:text a; LPOP fill:text"),
];
/// The consumer of a feed can't read streams and libraries in a backup, and other feeds and cuts could take the place of its own.
const WITHOUT_CONSUMER: &[Filling] = &[
    alone("MULTI; XDELAY fill:{queue}:# AFTER 20 job 1 *3; EXEC"),
    alone("FUNCTION LOAD REPLACE ~library# *4"),
    alone(
        "FEED DROP fill:feed# *2; FEED CREATE fill:feed# PREFIX fill:{fed} *2; QUORATE BACKUP BEGIN *3; MULTI; SET fill:{fed}:# ~large *8; EXEC; \
         XREAD BLOCK 100 STREAMS fill:feed1 $",
    ),
];

/// The text for a word that begins with `~`.
fn long_text(name: &str) -> String {
    match name {
        "add" => "redis.call('set', KEYS[2], redis.call('incr', KEYS[1]))".into(),
        "publish" => "redis.call('mset', KEYS[1], 1, KEYS[2], 1) for i = 1, 8 do redis.call('publish', 'fill:news', i) end".into(),
        "large" => "x".repeat(600),
        library => format!("#!lua name={library}\nredis.register_function('{library}', function() return 1 end)"),
    }
}

fn commands(lines: &str, fresh: u64) -> Vec<Frame> {
    let mut all = Vec::new();
    for line in lines.replace('%', &fresh.to_string()).split("; ") {
        let (line, times) = line.split_once(" *").unwrap_or((line, "1"));
        for n in 1..=times.parse::<u32>().expect("a number") {
            let line = line.replace('#', &n.to_string());
            let word = |word: &str| word.strip_prefix('~').map_or_else(|| word.into(), long_text);
            let words: Vec<String> = line.split(' ').map(word).collect();
            all.push(command(&words.iter().map(String::as_str).collect::<Vec<_>>()));
        }
    }
    all
}

/// Deals the fillings out to so many clients.
pub fn shares(clients: usize, has_consumer: bool, rng: &mut SmallRng) -> Vec<Vec<&'static Filling>> {
    let others = WITHOUT_CONSUMER.iter().filter(|_| !has_consumer);
    let mut all: Vec<&Filling> = FILLINGS.iter().chain(others).collect();
    all.shuffle(rng);
    all.chunks(all.len().div_ceil(clients))
        .map(<[_]>::to_vec)
        .collect()
}

impl Worker {
    /// Repeats these fillings. Faults may spoil any of them, so the last round begins when all are repaired.
    pub async fn keep_filling(mut self, fillings: Vec<&Filling>) {
        let mut is_last = false;
        while !is_last {
            is_last = self.stop.get();
            for filling in &fillings {
                self.fill(filling).await;
            }
        }
    }

    async fn fill(&mut self, filling: &Filling) {
        let (commands, first) = (
            commands(filling.lines, self.fresh()),
            one_of(&mut self.rng, &self.nodes),
        );
        let nodes = self.nodes.iter().cycle().skip_while(|node| **node != first);
        let mut clients: Vec<Client> = nodes
            .take(filling.connections)
            .copied()
            .map(Client::new)
            .collect();
        let sent = join_all(clients.iter_mut().map(|client| client.send(&commands))).await;
        self.history
            .tell(|| format!("{}: {:.300}", filling.lines, format!("{:?}", sent[0])));
        // What belongs to the connections stays for a moment.
        sleep(Duration::from_millis(60)).await;
    }
}
