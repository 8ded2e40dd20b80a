//! The connections of `quorate proxy` share its links, but nothing else: no reply, login, limit or delay.

use std::collections::BTreeSet;
use std::thread::scope;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::proxy::Proxy;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, TIMEOUT, encode};

use super::proxy::{call, connected, text};

/// The values of a field in the lines of `CLIENT LIST` with this name, at all nodes.
pub fn listed(nodes: &Nodes, name: &str, field: &str) -> Vec<(u64, String)> {
    let at = |node| {
        let list = text(&mut nodes.client(node), "CLIENT LIST");
        let lines = list
            .lines()
            .filter(|line| line.contains(&format!(" name={name} ")));
        let values = lines.filter_map(|line| line.split(' ').find_map(|pair| pair.strip_prefix(field)));
        values.map(|value| (node, value.to_owned())).collect::<Vec<_>>()
    };
    NODES.into_iter().flat_map(at).collect()
}

#[test]
fn no_login_database_or_reply_reaches_another_connection() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &["--threads", "4"]);
    for user in 0..4 {
        assert!(
            call(
                &mut nodes.client(1),
                &format!("ACL SETUSER u{user} on >p{user} ~u{user}:* +@all")
            )
            .is_ok()
        );
    }
    let work = |database: i64| {
        let mut client = proxy.client();
        assert!(call(&mut client, &format!("SELECT {database}")).is_ok());
        for user in [database % 4, (database + 1) % 4] {
            assert!(matches!(call(&mut client, "AUTH u0 wrong"), Reply::Error(_)));
            assert!(call(&mut client, &format!("AUTH u{user} p{user}")).is_ok());
            for round in 0..120 {
                let reply = call(&mut client, &format!("INCRBY u{user}:{} {database}", round % 12));
                assert_eq!(reply, Reply::Int(database * (round / 12 + 1)));
                let reply = call(&mut client, &format!("INCR u{}:{round}", (user + 3) % 4));
                assert!(
                    matches!(&reply, Reply::Error(why) if why.starts_with("NOPERM")),
                    "{reply:?}"
                );
            }
        }
    };
    scope(|scope| (1..=8).for_each(|database| drop(scope.spawn(move || work(database)))));
    assert!(proxy.metric("routed_steps_total") > 0);
}

#[test]
fn each_connection_is_a_client_of_its_own_on_a_shared_socket() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &["--threads", "1"]);
    let mut clients = connected(&proxy, 60);
    for client in &mut clients {
        assert!(call(client, "CLIENT SETNAME app").is_ok());
    }
    let distinct = |field| listed(&nodes, "app", field).into_iter().collect::<BTreeSet<_>>();
    // On a busy machine, a link may have been replaced.
    assert!(distinct("addr=").len() == 60 && distinct("fd=").len() <= 9);
    let (node, address) = distinct("addr=").pop_first().expect("there are some");
    assert_eq!(
        call(&mut nodes.client(node), &format!("CLIENT KILL ADDR {address}")),
        Reply::Int(1)
    );

    assert!(call(&mut clients[0], &format!("SET large {}", "x".repeat(1 << 20))).is_ok());
    for unread in &mut clients[..20] {
        unread
            .send(&encode(&["GET", "large"]).repeat(30))
            .expect("it reads");
    }
    for blocked in &mut clients[20..40] {
        blocked.send(&encode(&["BLPOP", "none", "0"])).expect("it reads");
    }
    for (count, client) in (1..).zip(&mut clients[40..]) {
        assert_eq!(call(client, "INCR n"), Reply::Int(count));
    }
    (0..30).for_each(|_| {
        assert!(matches!(clients[0].receive(), Ok(Reply::Bulk(value)) if value.len() == 1 << 20));
    });
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "takes long: `bash tests/long` runs it"]
fn idle_connections_take_little_memory_and_few_sockets() {
    quorate::host::files::raise_limit();
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let count_files = |pid| {
        std::fs::read_dir(format!("/proc/{pid}/fd"))
            .expect("it runs")
            .count()
    };
    let before = NODES.map(|node| count_files(nodes.pid(node)));
    let open = |_| {
        use std::io::{Read, Write};
        let mut socket = std::net::TcpStream::connect(proxy.address).expect("it listens");
        socket
            .write_all(b"PING\r\n")
            .and_then(|()| socket.read_exact(&mut [0; 7]))
            .expect("it answers");
        socket
    };
    let _sockets: Vec<_> = (0..10_000).map(open).collect();
    let status = std::fs::read_to_string(format!("/proc/{}/status", proxy.pid())).expect("it runs");
    let resident = status.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?
            .trim()
            .strip_suffix(" kB")?
            .parse::<u64>()
            .ok()
    });
    assert!(resident.is_some_and(|kb| kb < 100_000), "{resident:?} kB");
    for (node, before) in NODES.into_iter().zip(before) {
        assert!(count_files(nodes.pid(node)) < before + 20);
    }
}

#[test]
fn limits_of_connections_stop_no_connection_that_is_in() {
    let nodes = Nodes::start(|text| text.replace("[limits]", "[limits]\nconnections = 6"));
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let mut shop = proxy.client();
    assert!(
        call(
            &mut shop,
            "ACL SETUSER one on nopass ~* +@all limit:connections=1"
        )
        .is_ok()
    );
    let mut users = Vec::new();
    let refusal = (0..4).find_map(|_| {
        let mut client = proxy.client();
        assert!(call(&mut client, "AUTH one any").is_ok());
        let reply = call(&mut client, "SET a 1");
        users.push(client);
        Some(reply).filter(|reply| !reply.is_ok())
    });
    assert!(
        matches!(&refusal, Some(Reply::Error(why)) if why.contains("limit:connections")),
        "{refusal:?}"
    );
    drop(users);

    let workers = connected(&proxy, 8);
    let waiting: Vec<Client> = (0..100).map(|_| proxy.client()).collect();
    for (settled, mut worker) in (1..).zip(workers) {
        let pop = encode(&["BRPOP", "jobs", "0"]);
        worker.send(&pop).expect("it reads");
        eventually("the pop is at its node", TIMEOUT, || {
            (proxy.metric("buffer_bytes") == pop.len() as u64).then_some(())
        });
        drop(worker);
        eventually("the pop is abandoned", TIMEOUT, || {
            (proxy.metric("abandoned_steps_total") >= settled).then_some(())
        });
        assert_eq!(
            [call(&mut shop, "LPUSH jobs a"), call(&mut shop, "DEL jobs")],
            [Reply::Int(1), Reply::Int(1)]
        );
    }
    drop(waiting);
}

#[test]
fn a_lost_shard_or_coordinator_concerns_only_its_own_keys() {
    allow_elections();
    let edit = |text: String| {
        let text = text.replace("replication = 3", "replication = 1");
        text.replace("[timeouts]", "[timeouts]\nrequest_ms = 120000")
    };
    let mut nodes = Nodes::start(edit);
    let lost = nodes.confirmed_leader(3, "coordinator-2");
    let keys = (0..).zip(nodes.key_per_shard("key"));
    let (gone, kept): (Vec<_>, Vec<_>) =
        keys.partition(|(shard, _)| nodes.leader(lost, &format!("shard-{shard}")) == Some(lost));
    let others = NODES.into_iter().filter(|node| *node != lost);
    let proxy = Proxy::start(&others.map(|node| nodes.address(node)).collect::<Vec<_>>(), &[]);
    nodes.kill(lost);
    let mut client = connected(&proxy, 1).remove(0);
    eventually("the others miss the lost node", TIMEOUT, || {
        let misses = |node| {
            node == lost
                || nodes
                    .said(node)
                    .contains("no leader with a quorum for coordinator-2")
        };
        NODES.into_iter().all(misses).then_some(())
    });
    for round in 0..30 {
        assert!(
            call(
                &mut client,
                &format!("MSET {} {round} {} {round}", kept[0].1, kept[1].1)
            )
            .is_ok()
        );
    }
    client
        .wait_for(Duration::from_millis(600))
        .expect("a valid timeout");
    assert!(client.call(&["SET", &gone[0].1, "1"]).is_err());
    drop(client);
    eventually("the step is abandoned", TIMEOUT, || {
        (proxy.metric("abandoned_steps_total") == 1).then_some(())
    });
    assert!(call(&mut proxy.client(), &format!("SET {} 1", kept[0].1)).is_ok());
    assert_eq!(proxy.metric("unsettled_connections"), 1);
}

#[test]
fn a_message_takes_a_log_entry_only_if_somebody_listens() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let recorded = || {
        let info = text(&mut nodes.client(1), "INFO memory");
        let line = info
            .lines()
            .find(|line| line.starts_with("used_memory_sessions:"));
        line.expect("INFO has it").to_owned()
    };
    // At first, a node may not know the subscriptions of the others. Connections stay open, so that no record goes away.
    let mut earlier = Vec::new();
    eventually("a message needs no record", TIMEOUT, || {
        let (before, mut publisher) = (recorded(), proxy.client());
        (0..5).for_each(|_| assert_eq!(call(&mut publisher, "PUBLISH news early"), Reply::Int(0)));
        earlier.push(publisher);
        (recorded() == before).then_some(())
    });
    let mut publisher = proxy.client();
    for node in NODES {
        let mut subscriber = nodes.client(node);
        call(&mut subscriber, &format!("PSUBSCRIBE {node}*"));
        assert_eq!(
            call(&mut publisher, &format!("PUBLISH {node}news late")),
            Reply::Int(1)
        );
        assert!(
            matches!(subscriber.receive(), Ok(Reply::Array(words)) if words[3].text().as_deref() == Some("late"))
        );
    }
}
