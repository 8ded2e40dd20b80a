//! A Redis Cluster is imported as a whole. `benches/operations/switch.py` does the same with 300,000 keys.

use quorate::base::slot::slot_of_name;
use quorate::resp::Protocol;

use super::rig::{Redis, Target, Writer, ask, call, free_port};
use test_support::redis::Connection;
use test_support::resp::Reply;

const KEYS: u64 = 600;
/// The first slot of each master, and the end.
const BOUNDS: [u16; 4] = [0, 5000, 11000, 16384];

fn master_of(key: &str) -> usize {
    BOUNDS.partition_point(|&first| first <= slot_of_name(key.as_bytes())) - 1
}

fn id(node: &mut Redis) -> String {
    node.ask("CLUSTER MYID").trim_matches('"').into()
}

/// Three masters with keys, and further nodes without slots.
fn cluster(count: usize) -> Vec<Redis> {
    let mut nodes: Vec<Redis> = Vec::new();
    for number in 0..count {
        let bus = free_port();
        let mut node = Redis::start(&format!("cluster-enabled yes\ncluster-port {bus}"));
        node.run(&[&format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1)]);
        if let Some([first, end]) = BOUNDS.get(number..number + 2) {
            node.run(&[&format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1)]);
        }
        for earlier in &mut nodes {
            earlier.run(&[&format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.addr.port())]);
        }
        nodes.push(node);
    }
    for node in &mut nodes {
        node.wait_for("CLUSTER INFO", "cluster_state:ok");
    }
    for n in 0..KEYS {
        let key = format!("k{n}");
        let line = match n % 3 {
            0 => format!("SET {key} {n}"),
            1 => format!("SET {key} {n} EX 5000"),
            _ => format!("RPUSH {key} a {n}"),
        };
        nodes[master_of(&key)].run(&[&line]);
    }
    nodes
}

fn keep_writing(masters: [&Redis; 3]) -> Writer {
    let mut masters = masters.map(|master| Connection::open(master.addr, Protocol::Resp3));
    Writer::start(move |n| {
        for (name, key, rest) in [
            ("INCR", format!("count{}", n % 7), ""),
            ("RPUSH", format!("log{}", n % 5), " entry"),
            ("SET", format!("new{n}"), " 1 EX 5000"),
            ("DEL", format!("k{n}"), ""),
        ] {
            let reply = ask(&mut masters[master_of(&key)], &format!("{name} {key}{rest}"));
            assert!(!reply.starts_with("(error)"), "{reply}");
        }
    })
}

fn assert_equal(masters: &mut [Redis], target: &mut Target) {
    let mut count = 0;
    for master in masters {
        let Reply::List(_, keys) = call(&mut master.connection, "KEYS *") else {
            panic!("KEYS replies a list");
        };
        for key in keys {
            let key = test_support::resp::render(&key).replace('"', "");
            let read = match &master.ask(&format!("TYPE {key}"))[..] {
                "list" => format!("LRANGE {key} 0 -1"),
                _ => format!("GET {key}"),
            };
            assert_eq!(target.ask(&read), master.ask(&read), "{key}");
            let lasts = |reply: String| reply == "(integer) -1";
            let ttl = format!("TTL {key}");
            assert_eq!(lasts(target.ask(&ttl)), lasts(master.ask(&ttl)), "{key}");
            count += 1;
        }
    }
    assert_eq!(target.ask("DBSIZE"), format!("(integer) {count}"));
}

#[test]
fn a_cluster_is_followed_from_a_replica_through_an_interruption_and_a_failover() {
    if !Redis::is_installed() {
        return;
    }
    let (mut target, mut nodes) = (Target::start(1, 2), cluster(4));
    let first = id(&mut nodes[0]);
    nodes[3].run(&[&format!("CLUSTER REPLICATE {first}")]);
    nodes[3].wait_for("INFO replication", "master_link_status:up");
    let from = nodes[3].url();

    let writer = keep_writing([&nodes[0], &nodes[1], &nodes[2]]);
    drop(target.follow(&from, &[]));
    writer.go_on();
    let mut import = target.follow(&from, &[]);
    import.wait_for("going on with it");
    drop(writer);
    for master in &mut nodes[..3] {
        master.wait_for("CLUSTER NODES", &format!("slave {first}"));
    }
    nodes[3].run(&["CLUSTER FAILOVER"]);
    nodes[0].wait_for("INFO replication", "role:slave");
    drop(nodes.swap_remove(0));

    let writer = keep_writing([&nodes[0], &nodes[1], &nodes[2]]);
    writer.go_on();
    import.prepare();
    writer.go_on();
    drop(writer);
    import.switch().ends(0, "all are equal");
    assert!(!target.spool().exists(), "nothing is left behind");
    assert_equal(&mut nodes, &mut target);
}

#[test]
fn a_cluster_is_copied_whole_and_not_while_slots_move_or_masters_are_emptied() {
    if !Redis::is_installed() {
        return;
    }
    let (mut target, mut nodes) = (Target::start(1, 2), cluster(3));
    let from = nodes[1].url();
    for flags in [&[][..], &["--scan", "--replace"]] {
        target.import(&from, flags).ends(0, "compared 600 of 600 keys");
        assert_equal(&mut nodes, &mut target);
    }
    let clear = |target: &mut Target| assert_eq!(target.ask("FLUSHALL"), "OK");

    clear(&mut target);
    let import = target.follow(&from, &[]);
    let (giver, slot) = (master_of("k0"), slot_of_name(b"k0"));
    let taker = (giver + 1) % 3;
    let (giver_id, taker_id) = (id(&mut nodes[giver]), id(&mut nodes[taker]));
    let migrate = format!("MIGRATE 127.0.0.1 {} k0 0 60000", nodes[taker].addr.port());
    nodes[taker].run(&[&format!("CLUSTER SETSLOT {slot} IMPORTING {giver_id}")]);
    nodes[giver].run(&[&format!("CLUSTER SETSLOT {slot} MIGRATING {taker_id}"), &migrate]);
    import.ends(1, "slots of the Redis Cluster move");
    target.import(&from, &["--replace"]).ends(1, "no open slots");
    for node in [taker, giver, 3 - taker - giver] {
        nodes[node].run(&[&format!("CLUSTER SETSLOT {slot} NODE {taker_id}")]);
    }

    let mut import = target.follow(&from, &["--replace"]);
    nodes[2].run(&["FLUSHALL"]);
    import.wait_for("was emptied: beginning again");
    import.wait_for_second("caught up");
    import.prepare();
    import.switch().ends(0, "all are equal");
    assert_equal(&mut nodes, &mut target);

    drop(nodes.pop());
    target.import(&from, &["--replace"]).ends(1, "Connection refused");
}
