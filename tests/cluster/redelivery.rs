//! `redeliver-pops`: workers pop jobs while their node is killed or stopped.

use std::sync::mpsc::sync_channel;

use crate::cluster::blocking::{LONG, answer, waiting};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

const JOBS: usize = 2000;

fn call(client: &mut Client, line: &str) -> std::io::Result<Reply> {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

fn jobs_in(reply: &Reply) -> Vec<usize> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(jobs_in).collect(),
        Reply::Bulk(_) => reply
            .text()
            .and_then(|text| text.parse().ok())
            .into_iter()
            .collect(),
        _ => Vec::new(),
    }
}

/// Sends node 1 a signal while its workers are busy. Returns the queue, and the jobs that they have got.
fn work_until(nodes: &mut Nodes, signal: &str) -> (String, Vec<usize>) {
    let (keys, mut client) = (nodes.key_per_shard("jobs"), nodes.client(1));
    let (queue, empty) = (&keys[0], &keys[1]);
    let patterns = ["CONFIG", "SET", "redeliver-pops", "other *jobs*"];
    assert!(client.call(&patterns).expect("the node is up").is_ok());
    let jobs: Vec<String> = (0..JOBS).map(|job| job.to_string()).collect();
    call(&mut client, &format!("LPUSH {queue} {}", jobs.join(" "))).expect("the node is up");
    let pops = [
        format!("BRPOP {queue} 0"),
        format!("BRPOP {empty} {queue} 0"),
        format!("RPOP {queue} 2"),
    ];
    let (sender, delivered) = sync_channel(2 * JOBS);
    for pop in pops.into_iter().cycle().take(12) {
        let (mut worker, sender) = (nodes.client(1), sender.clone());
        std::thread::spawn(move || {
            while let Ok(reply) = call(&mut worker, &pop) {
                sender.send(jobs_in(&reply)).expect("the test listens");
            }
        });
    }
    drop(sender);
    let mut got: Vec<usize> = delivered.iter().take(100).flatten().collect();
    nodes.signal(1, signal);
    got.extend(delivered.iter().flatten());
    nodes.wait_end(1, LONG);
    (queue.clone(), got)
}

#[test]
fn no_job_dies_with_its_gateway() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (queue, mut got) = work_until(&mut nodes, "KILL");
    eventually("each job is delivered", LONG, || {
        got.extend(jobs_in(
            &call(
                &mut nodes.client(2),
                &format!("BLMPOP 1 1 {queue} RIGHT COUNT {JOBS}"),
            )
            .ok()?,
        ));
        got.sort_unstable();
        got.dedup();
        (got.len() == JOBS).then_some(())
    });
}

#[test]
fn a_graceful_stop_delivers_no_job_twice() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (queue, mut got) = work_until(&mut nodes, "TERM");
    got.extend(jobs_in(
        &call(&mut nodes.client(2), &format!("RPOP {queue} {JOBS}")).expect("the node is up"),
    ));
    // This outlasts all loans.
    got.extend(jobs_in(&answer(&mut waiting(&nodes, 2, &["BRPOP", &queue, "5"]))));
    got.sort_unstable();
    assert_eq!(got, (0..JOBS).collect::<Vec<_>>());
}
