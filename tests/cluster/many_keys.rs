//! Commands with very many keys, on nodes with one thread for clients, groups and heartbeats: other threads do the long work.
//!
//! The test compares processor times, which do not depend on who else uses the machine. If a node's own thread did the work, it would send no
//! heartbeats meanwhile, and a busy machine would lose its leaders.

use std::fs;
use std::time::Duration;

use test_support::nodes::{NODES, Nodes};
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Reply};

const KEYS: usize = 30_000;
/// Longer than a gateway tries to execute such a command.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long the processor time of idle nodes is measured.
const IDLE: Duration = Duration::from_secs(2);

/// Processor time so far of the node's own thread, and of its whole process, in ticks of the kernel.
fn worked(pid: u32) -> Option<[f64; 2]> {
    let ticks = |path: String| {
        let stat = fs::read_to_string(path).ok()?;
        let fields = stat.rsplit_once(')')?.1.split_whitespace();
        let times = fields.skip(11).take(2).map(str::parse::<f64>);
        times.sum::<Result<f64, _>>().ok()
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    let threads = threads.filter_map(|thread| thread.ok()?.file_name().to_str()?.parse::<u32>().ok());
    let is_nodes = |thread: &u32| {
        let name = fs::read_to_string(format!("/proc/{pid}/task/{thread}/comm"));
        name.is_ok_and(|name| name.starts_with("quorate-node"))
    };
    // The first one: tokio gives its threads for blocking work the same name.
    let own = threads.filter(is_nodes).min()?;
    Some([
        ticks(format!("/proc/{pid}/task/{own}/stat"))?,
        ticks(format!("/proc/{pid}/stat"))?,
    ])
}

/// Processor time that `act` costs each node beyond that of an idle one, as [`worked`] returns it.
fn work_of<T>(nodes: &Nodes, idle: [[f64; 2]; 3], act: impl FnOnce() -> T) -> (T, [[f64; 2]; 3]) {
    let look = || NODES.map(|node| worked(nodes.pid(node)).expect("Linux tells"));
    let (begun, before) = (now(), look());
    let done = act();
    let (seconds, after) = (begun.elapsed().as_secs_f64(), look());
    let work =
        [0, 1, 2].map(|node| [0, 1].map(|i| after[node][i] - before[node][i] - seconds * idle[node][i]));
    (done, work)
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_nodes_own_thread_leaves_the_work_with_many_keys_to_others() {
    let nodes = Nodes::start(|config| {
        config
            .replace("threads = 2\n", "threads = 1\n")
            .replace("threads = 5\n", "threads = 1\n")
    });
    let mut client = Client::open_for(nodes.address(1), TIMEOUT).expect("it connects");
    let keys: Vec<String> = (0..KEYS).map(|n| format!("key:{n}")).collect();
    let command = |name: &'static str, times: usize| {
        let repeat = |key| std::iter::repeat_n(key, times);
        let keys = keys.iter().map(String::as_str).flat_map(repeat);
        std::iter::once(name).chain(keys).collect::<Vec<_>>()
    };
    let ((), idle) = work_of(&nodes, Default::default(), || {
        let begun = now();
        eventually("time passes", 2 * IDLE, || {
            (begun.elapsed() >= IDLE).then_some(())
        });
    });
    let idle = idle.map(|node| node.map(|ticks| ticks / IDLE.as_secs_f64()));
    let (told, work) = work_of(&nodes, idle, || {
        // The second MSET also frees old values.
        let written = [(); 2].map(|()| client.call(&command("MSET", 2)).expect("it answers"));
        let read = client.call(&command("MGET", 1)).expect("it answers");
        let deleted = client.call(&command("DEL", 1)).expect("it answers");
        (written, read, deleted)
    });
    let (written, read, deleted) = told;
    assert!(written.iter().all(Reply::is_ok), "{written:?}");
    let Reply::Array(read) = read else {
        panic!("MGET has failed");
    };
    let is_right =
        |(read, key): (&Reply, &String)| matches!(read, Reply::Bulk(value) if value == key.as_bytes());
    assert!(read.len() == KEYS && read.iter().zip(&keys).all(is_right));
    assert_eq!(deleted, Reply::Int(i64::try_from(KEYS).expect("it fits")));
    println!("ticks of each node's own thread, and of all: {work:?}; idle, in a second: {idle:?}");
    for (node, [own, all]) in NODES.iter().zip(work) {
        assert!(own < all / 2.0, "node {node}: {own} of {all} ticks");
    }
}
