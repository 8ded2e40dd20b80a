//! Nodes and links that are sick instead of dead (promise P21): the cluster names them, works around them, and takes them back.

use std::cell::{Cell, OnceCell};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{fs, thread};

use crate::cluster::bank::StopAtEnd;
use crate::cluster::sentinel::agreed;
use crate::cluster::users::call;
use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY, free_port};
use test_support::wait::{eventually, within};
use test_support::wire::{Reply, encode};

/// Whether a process owns the connection between these local ports.
fn owns(pid: u32, from: u16, to: u16) -> io::Result<bool> {
    let (table, ends) = (
        fs::read_to_string("/proc/net/tcp")?,
        format!(":{from:04X} 0100007F:{to:04X} 01 "),
    );
    let row = table.lines().find(|row| row.contains(&ends));
    let Some(inode) = row.and_then(|row| row.split_whitespace().nth(9)) else {
        return Ok(false);
    };
    let socket = format!("socket:[{inode}]");
    let mut files = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    Ok(files.any(|file| fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == socket.as_str())))
}

/// Copies one direction of a connection, and loses each piece for whose size `is_cut` holds. A connection that has lost bytes can't go on.
fn pass_on(mut from: &TcpStream, mut to: &TcpStream, is_cut: impl Fn(usize) -> bool) -> io::Result<()> {
    let (mut buffer, mut has_lost) = ([0; 8192], false);
    to.set_nodelay(true)?;
    while let read @ 1.. = from.read(&mut buffer)? {
        if is_cut(read) {
            has_lost = true;
        } else if has_lost {
            break;
        } else {
            to.write_all(&buffer[..read])?;
        }
    }
    Ok(())
}

/// Forwards a port. While the result holds a pid, only that process gets through, and the others meet silence from
/// their first piece of over `mtu` bytes on.
fn proxy(port: u16, target: SocketAddr, mtu: usize) -> Arc<AtomicU32> {
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
    let result = Arc::new(AtomicU32::new(0));
    let only = Arc::clone(&result);
    thread::spawn(move || {
        while let Ok((near, caller)) = listener.accept() {
            let Ok(far) = TcpStream::connect(target) else {
                continue;
            };
            let (near, far) = (Arc::new(near), Arc::new(far));
            for (from, to) in [(Arc::clone(&near), Arc::clone(&far)), (far, near)] {
                let only = Arc::clone(&only);
                thread::spawn(move || {
                    let passes = OnceCell::new();
                    let largest = Cell::new(0);
                    let is_cut = |bytes: usize| match only.load(Ordering::Relaxed) {
                        0 => false,
                        _ if largest.replace(bytes.max(largest.get())).max(bytes) <= mtu => false,
                        pid => !*passes.get_or_init(|| owns(pid, caller.port(), port).unwrap_or(false)),
                    };
                    pass_on(&from, &to, is_cut).and(to.shutdown(Shutdown::Both))
                });
            }
        }
    });
    result
}

/// What `quorate status` prints.
fn status(nodes: &Nodes, node: u64) -> String {
    let address = nodes.address(node).to_string();
    let ran = Command::new(test_support::program())
        .args(["status", "--addr", &address])
        .output();
    String::from_utf8_lossy(&ran.expect("quorate can be run").stdout).into_owned()
}

/// What a node's readiness probe says, which is far cheaper to poll than [`status`].
fn knows(nodes: &Nodes, node: u64, text: &str) -> bool {
    admin(nodes, node, "/health/ready").1.contains(text)
}

fn wait_named(nodes: &Nodes, at: u64, text: &str) {
    eventually(&format!("status says: {text}"), READY, || {
        (knows(nodes, at, text) && status(nodes, at).contains(text)).then_some(())
    });
}

fn is_ready(nodes: &Nodes, node: u64) -> bool {
    admin(nodes, node, "/health/ready").0 == 200
}

/// Whether a node is unready, and `asked` knows other leaders for all groups and counts on no further node.
fn is_drained(nodes: &Nodes, node: u64, asked: u64) -> Option<()> {
    let status = nodes.status(asked)?;
    let mut leaders = status["groups"]
        .as_array()?
        .iter()
        .map(|group| group["leader"].as_u64());
    let leads_nothing = leaders.all(|leader| leader.is_some_and(|leader| leader != node));
    (leads_nothing && status["survives"] == 0 && !is_ready(nodes, node)).then_some(())
}

fn wait_taken_back(nodes: &Nodes, node: u64) {
    eventually("the node is ready, counts and leads again", 2 * READY, || {
        let status = nodes.status(node)?;
        let leads = status["groups"]
            .as_array()?
            .iter()
            .any(|group| group["leader"] == node);
        (leads && status["survives"] == 1 && is_ready(nodes, node)).then_some(())
    });
}

/// Waits until a node writes to each shard, writes to all at once, and reads that.
fn wait_served(nodes: &Nodes, node: u64) {
    let keys = nodes.key_per_shard("served");
    let mut mset = vec!["MSET"];
    mset.extend(keys.iter().flat_map(|key| [key.as_str(), "all"]));
    eventually(&format!("node {node} serves all keys"), READY, || {
        let mut client = nodes.client(node);
        for key in &keys {
            client.call(&["SET", key, "one"]).ok().filter(Reply::is_ok)?;
        }
        client.call(&mset).ok().filter(Reply::is_ok)?;
        keys.iter()
            .try_for_each(|key| (client.call(&["GET", key]).ok()?.text()? == "all").then_some(()))
    });
}

fn assert_messages_arrive(nodes: &Nodes) {
    let mut subscribers = NODES.map(|node| nodes.client(node));
    for subscriber in &mut subscribers {
        call(subscriber, "SUBSCRIBE news");
    }
    for node in NODES {
        call(&mut nodes.client(node), &format!("PUBLISH news {node}"));
        let message = ["message", "news", &node.to_string()].map(|part| Reply::Bulk(part.into()));
        for subscriber in &mut subscribers {
            assert_eq!(
                subscriber.receive().expect("a message"),
                Reply::Array(message.to_vec())
            );
        }
    }
}

#[test]
fn a_cut_link_is_relayed_until_it_is_back() {
    allow_elections();
    assert_relayed(0);
}

#[test]
fn a_link_that_drops_large_packets_is_relayed() {
    allow_elections();
    assert_relayed(1400);
}

fn assert_relayed(mtu: usize) {
    const LINK: &str = "The link between node 1 and node 2";
    let port = free_port();
    let mut nodes = Nodes::prepare(|text| {
        text.replace(
            "\nid = 2\n",
            &format!("\nid = 2\nannounce_peer = \"127.0.0.1:{port}\"\n"),
        )
    });
    let config = fs::read_to_string(nodes.config_file()).expect("it was written");
    fs::write(
        nodes.dir.path().join("cluster.secret"),
        "0123456789abcdef".repeat(2),
    )
    .expect("it can be written");
    fs::write(
        nodes.config_file(),
        config.replace("# secret_file = ", "secret_file = "),
    )
    .expect("it can be written");
    // Node 1 dials this link, so node 1 needs no proxy.
    let only = proxy(port, nodes.config.node(2).expect("the config has it").peer, mtu);
    nodes.start_all();
    wait_served(&nodes, 1);

    only.store(nodes.pid(3), Ordering::Relaxed);
    let mut publisher = nodes.client(1);
    let mut subscriber = nodes.client(2);
    call(&mut subscriber, "SUBSCRIBE large");
    // It needn't arrive.
    let message = encode(&["PUBLISH", "large", &"x".repeat(2 * mtu)]);
    eventually("the link is found to be cut", READY, || {
        // A lost message disconnects the subscriber, and without one nothing large crosses the link.
        if subscriber.call(&["PING"]).is_err() {
            subscriber = nodes.client(2);
            subscriber.call(&["SUBSCRIBE", "large"]).ok()?;
        }
        publisher.send(&message).expect("it is open");
        knows(&nodes, 3, LINK).then_some(())
    });
    drop((publisher, subscriber));
    wait_named(&nodes, 3, &format!("{LINK} is cut, so node 3 relays"));
    for node in NODES {
        wait_served(&nodes, node);
        eventually("the node is ready", READY, || {
            is_ready(&nodes, node).then_some(())
        });
    }
    assert_messages_arrive(&nodes);

    only.store(0, Ordering::Relaxed);
    eventually("the link is direct again", 2 * READY, || {
        (!knows(&nodes, 1, LINK)).then_some(())
    });
    nodes.kill(3);
    wait_served(&nodes, 1);
    wait_served(&nodes, 2);
}

fn stalled_seconds(nodes: &Nodes, node: u64) -> f64 {
    let page = admin(nodes, node, "/metrics").1;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix("quorate_disk_stalled_seconds ")?.parse().ok());
    value.expect("the node has the metric")
}

fn assert_scripts_see_new_values(nodes: &Nodes, writer: u64, reader: u64) {
    for key in nodes.key_per_shard("new") {
        call(&mut nodes.client(writer), &format!("SET {key} 1"));
        let script = format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {key}");
        assert_eq!(call(&mut nodes.client(reader), &script), Reply::Int(2));
    }
}

#[test]
fn a_node_with_a_hung_disk_is_drained_and_still_serves_its_clients() {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| text);
    for node in NODES {
        nodes.prepare_hang(node);
    }
    nodes.start_all();
    let sick = eventually("Sentinel names a node", READY, || agreed(&nodes, &NODES));
    let (healthy, mut staying) = (sick % 3 + 1, nodes.client(sick));
    staying.wait_for(READY).expect("it is open");

    nodes.hang_disk(sick);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = StopAtEnd(&stop);
        // Only a disk that is written to can stall, and stand out from the others.
        let (mut writer, stop) = (nodes.client(healthy), &stop);
        writer.wait_for(READY).expect("it is open");
        scope.spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                call(&mut writer, "INCR load");
            }
        });
        wait_named(
            &nodes,
            healthy,
            &format!("Node {sick} is sick because of a stalled disk"),
        );
        eventually("the node is drained", READY, || is_drained(&nodes, sick, healthy));
        assert_eq!(admin(&nodes, sick, "/health/live").0, 200);
        let before = stalled_seconds(&nodes, sick);
        eventually("Sentinel names another node", READY, || {
            agreed(&nodes, &NODES).filter(|&named| named != sick)
        });
        for node in NODES {
            wait_served(&nodes, node);
        }
        assert_eq!(call(&mut staying, "INCR stayed"), Reply::Int(1));
        assert_eq!(call(&mut staying, "GET stayed"), Reply::Bulk("1".into()));
        assert_scripts_see_new_values(&nodes, healthy, sick);
        assert_eq!(admin(&nodes, healthy, "/health/next").0, 503);
        let info = call(&mut staying, "INFO persistence").text().expect("a text");
        assert!(info.contains("aof_last_write_status:err"), "{info}");
        eventually("the metric rises", READY, || {
            (stalled_seconds(&nodes, sick) > before + 1.0).then_some(())
        });
    });

    nodes.free_disk(sick);
    wait_taken_back(&nodes, sick);
}

#[test]
fn a_throttled_node_is_drained_until_it_has_recovered() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    eventually("node 3 is named and drained", 2 * READY, || {
        for _ in 0..5 {
            nodes.throttle(3);
        }
        is_drained(&nodes, 3, 1).filter(|()| knows(&nodes, 1, "Node 3 is sick because of CPU throttling"))
    });
    wait_named(&nodes, 1, "CPU throttling");
    wait_served(&nodes, 1);
    wait_taken_back(&nodes, 3);
}

#[test]
fn a_node_in_a_crash_loop_is_drained_until_it_stays_up() {
    const LOOP: &str = "Node 3 is sick because of a crash loop";
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    // The peers count only the processes that have lived to answer a pulse.
    eventually("the loop is noticed", 3 * READY, || {
        nodes.kill(3);
        nodes.start_node(3);
        wait_served(&nodes, 3);
        within(Duration::from_secs(2), || knows(&nodes, 3, LOOP).then_some(()))
    });
    wait_named(&nodes, 1, LOOP);
    eventually("node 3 is drained", READY, || is_drained(&nodes, 3, 1));
    wait_served(&nodes, 1);
    wait_taken_back(&nodes, 3);
}
