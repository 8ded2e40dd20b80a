//! A node of a test cluster frees its data directory when it ends, whatever its clients were doing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate::client::Client;
use test_support::elections::allow_elections;
use tokio::task::JoinSet;

use super::{run, until};
use crate::in_process;

/// A mix of reads, writes, scripts and cross-shard transactions. `#` stands for the number of a client.
const REQUESTS: [&str; 5] = [
    "MSET a# 1 b# 1 c# 1 d# 1",
    "INCR a#",
    "MGET a# b# c# d#",
    "EVAL redis.call('incr',KEYS[1]);redis.call('rpush',KEYS[2],1) 2 b# list#",
    "BLMOVE list# done# LEFT LEFT 0.01",
];
const CLIENTS: usize = 6;

async fn repeat(client: Client, request: String, replies: Arc<AtomicUsize>) {
    let request: Vec<&str> = request.split(' ').collect();
    loop {
        client.command(&request, true).await.expect("the node answers");
        replies.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "extended suite"]
fn a_node_that_is_killed_during_transactions_starts_again() {
    allow_elections();
    let mut cluster = in_process::start(1, 4);
    for _ in 0..5 {
        run(async {
            let (mut clients, replies) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
            for number in 0..CLIENTS {
                for request in REQUESTS {
                    let client = Client::connect(&cluster.addrs()).await.expect("connects");
                    let request = request.replace('#', &number.to_string());
                    clients.spawn(repeat(client, request, Arc::clone(&replies)));
                }
            }
            let count = async || replies.load(Ordering::Relaxed);
            until("the clients get replies", count, |&count| count > 200).await;
            assert!(clients.try_join_next().is_none(), "a client has failed");
            cluster.kill_node(1);
        });
        cluster.start_node(1).expect("the node starts again");
        cluster.wait_ready().expect("it gets ready");
    }
}
