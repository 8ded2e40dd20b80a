//! `OBJECT IDLETIME` and `OBJECT FREQ` say the same whichever node is asked, wherever the key was used, and never more than is true: who
//! cleans up idle keys deletes by it.

use std::time::Duration;

use tokio::time::Instant;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

const TIMEOUT: Duration = Duration::from_secs(20);

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("an answer")
}

fn idle(client: &mut Client, key: &str) -> u64 {
    let reply = call(client, &["OBJECT", "IDLETIME", key]);
    let seconds = reply.number().and_then(|seconds| u64::try_from(seconds).ok());
    seconds.unwrap_or_else(|| panic!("{key}: {reply:?}"))
}

fn wait_idle(client: &mut Client, key: &str, seconds: u64) {
    eventually(&format!("{key} is idle for {seconds} s"), TIMEOUT, || {
        (idle(client, key) >= seconds).then_some(())
    });
}

#[test]
fn idle_times_are_those_of_the_last_use_at_any_node() {
    allow_elections();
    let mut nodes = Nodes::start(|config| config);
    let mut clients = NODES.map(|node| nodes.client(node));
    let begun = Instant::now();
    let keys = nodes.key_per_shard("k");
    let calls = |client: &mut Client, name: &str| {
        for key in &keys {
            assert!(
                !matches!(call(client, &[name, key]), Reply::Error(_)),
                "{name} {key}"
            );
        }
    };
    for key in &keys {
        assert!(call(&mut clients[0], &["SET", key, "v"]).is_ok());
    }
    // The first questions that any node is asked.
    for client in &mut clients {
        for key in &keys {
            let idle = idle(client, key);
            assert!(idle <= 1 + begun.elapsed().as_secs(), "{key}: {idle} s");
        }
    }
    wait_idle(&mut clients[1], &keys[0], 3);
    // To look is no use; to read at one node is one for all.
    calls(&mut clients[0], "TTL");
    calls(&mut clients[0], "TYPE");
    assert!(idle(&mut clients[2], &keys[1]) >= 2);
    for reader in 0..3 {
        wait_idle(&mut clients[reader], &keys[0], 2);
        let read = Instant::now();
        calls(&mut clients[reader], "GET");
        for client in &mut clients {
            for key in &keys[..2] {
                let idle = idle(client, key);
                assert!(idle <= 1 + read.elapsed().as_secs(), "{key}: {idle} s");
            }
        }
    }
    // Nobody knows what the nodes were asked before they were killed.
    nodes.kill_all();
    let restarted = Instant::now();
    nodes.start_all();
    let mut clients = NODES.map(|node| nodes.client(node));
    eventually("leaders", TIMEOUT, || {
        call(&mut clients[0], &["OBJECT", "IDLETIME", &keys[0]]).number()
    });
    for client in &mut clients {
        for key in &keys {
            let idle = idle(client, key);
            assert!(idle <= 1 + restarted.elapsed().as_secs(), "{key}: {idle} s");
        }
    }
    wait_idle(&mut clients[2], &keys[0], 3);
}
