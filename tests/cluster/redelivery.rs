//! Workers pop jobs while their node or their proxy is killed or stopped.

use std::sync::mpsc::sync_channel;

use crate::cluster::blocking::{LONG, answer, wait_in_line, waiting};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::proxy::Proxy;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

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

/// Sends node 1 a signal while its workers are busy. Returns the queue, and the jobs that they have got. Without the setting, all
/// of their pops are blocking ones.
fn work_until(nodes: &mut Nodes, signal: &str, has_setting: bool) -> (String, Vec<usize>) {
    let (keys, mut client) = (nodes.key_per_shard("jobs"), nodes.client(1));
    let (queue, empty) = (&keys[0], &keys[1]);
    if has_setting {
        let patterns = ["CONFIG", "SET", "redeliver-pops", "other *jobs*"];
        assert!(client.call(&patterns).expect("the node is up").is_ok());
    }
    let jobs: Vec<String> = (0..JOBS).map(|job| job.to_string()).collect();
    call(&mut client, &format!("LPUSH {queue} {}", jobs.join(" "))).expect("the node is up");
    let pops = [
        format!("BRPOP {queue} 0"),
        format!("BRPOP {empty} {queue} 0"),
        if has_setting {
            format!("RPOP {queue} 2")
        } else {
            format!("BLMPOP 0 1 {queue} RIGHT COUNT 2")
        },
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
fn no_job_of_a_blocking_pop_dies_with_its_gateway() {
    kill_the_node_of_workers(false);
}

#[test]
fn no_job_of_a_listed_queue_dies_with_its_gateway() {
    kill_the_node_of_workers(true);
}

fn kill_the_node_of_workers(has_setting: bool) {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (queue, mut got) = work_until(&mut nodes, "KILL", has_setting);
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
    let (queue, mut got) = work_until(&mut nodes, "TERM", true);
    got.extend(jobs_in(
        &call(&mut nodes.client(2), &format!("RPOP {queue} {JOBS}")).expect("the node is up"),
    ));
    // This outlasts all loans.
    got.extend(jobs_in(&answer(&mut waiting(&nodes, 2, &["BRPOP", &queue, "5"]))));
    got.sort_unstable();
    assert_eq!(got, (0..JOBS).collect::<Vec<_>>());
}

/// One wait for the loans of steps serves all cases. The job of the frozen proxy is popped last, so the others would be back before it.
#[test]
fn only_the_job_that_a_proxy_has_not_handed_over_returns() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (proxy, frozen) = (
        Proxy::start(&nodes.addresses(), &[]),
        Proxy::start(&nodes.addresses(), &[]),
    );
    let mut producer = nodes.client(2);
    let mut ask = |line: &str| call(&mut producer, line).expect("the node is up");
    assert!(ask("CONFIG SET redeliver-pops {jobs}:listed").is_ok());
    let mut working = Vec::new();
    // Connections are spread over the nodes. Some workers close at once, and the others stay silent.
    for (job, pop) in ["BRPOP {jobs}:any 0", "RPOP {jobs}:listed"]
        .iter()
        .cycle()
        .take(24)
        .enumerate()
    {
        ask(&format!("LPUSH {} {job}", pop.split(' ').nth(1).expect("a key")));
        let mut worker = proxy.client();
        assert_eq!(
            jobs_in(&call(&mut worker, pop).expect("the proxy answers")),
            [job]
        );
        working.extend((job % 4 < 2).then_some(worker));
    }
    nodes.kill(1);

    let mut worker = frozen.client();
    worker
        .send(&encode(&["BRPOP", "{jobs}:last", "0"]))
        .expect("the proxy reads");
    // A blocked step ends each second, and the job must meet an open one.
    eventually("the job is popped for the frozen proxy", LONG, || {
        frozen.signal("CONT");
        wait_in_line(&nodes, &[2, 3], 1);
        frozen.signal("STOP");
        ask("LPUSH {jobs}:last 7");
        wait_in_line(&nodes, &[2, 3], 0);
        (ask("RPOP {jobs}:last") == Reply::Nil).then_some(())
    });
    drop(frozen);
    let is_back = || (ask("LLEN {jobs}:last").number() == Some(1)).then_some(());
    eventually("the job returns", 2 * LONG, is_back);
    assert_eq!(ask("EXISTS {jobs}:any {jobs}:listed").number(), Some(0));
}
