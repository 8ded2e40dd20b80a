//! `quorate proxy` as a program. `tests/clients/packages.py` cuts its links at each place of a step, as it does those of the packages.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{Nodes, free_port, group_of};
use test_support::proxy::Proxy;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, TIMEOUT, encode, words};

pub fn call(client: &mut Client, line: &str) -> Reply {
    client
        .call(&line.split(' ').collect::<Vec<_>>())
        .expect("the proxy answers")
}

pub fn text(client: &mut Client, line: &str) -> String {
    let reply = call(client, line);
    reply.text().unwrap_or_else(|| format!("{reply:?}"))
}

fn links(proxy: &Proxy, nodes: &Nodes, node: u64) -> u64 {
    proxy.metric(&format!("node_connections{{node=\"{}\"}}", nodes.address(node)))
}

pub fn connected(proxy: &Proxy, count: usize) -> Vec<Client> {
    let ping = |mut client: Client| {
        assert_eq!(call(&mut client, "PING"), Reply::Simple("PONG".into()));
        client
    };
    (0..count).map(|_| ping(proxy.client())).collect()
}

fn blocked(proxy: &Proxy, nodes: &Nodes, key: &str) -> Client {
    let mut worker = proxy.client();
    call(&mut worker, &format!("CLIENT SETNAME {key}"));
    worker
        .send(&encode(&["BLPOP", key, "0"]))
        .expect("the proxy reads");
    eventually("the pop blocks", TIMEOUT, || {
        let is_it = |line: &str| line.contains(&format!("name={key} ")) && line.contains("flags=b");
        (1..=3)
            .any(|node| text(&mut nodes.client(node), "CLIENT LIST").lines().any(is_it))
            .then_some(())
    });
    worker
}

#[test]
fn the_proxy_looks_like_one_server() {
    let nodes = Nodes::start(|text| text);
    let socket = nodes.node_dir(1).with_file_name("proxy.sock");
    drop(UnixListener::bind(&socket).expect("a socket is left from an earlier run"));
    let mut proxy = Proxy::start(
        &nodes.addresses()[..1],
        &["--listen", socket.to_str().expect("a plain name")],
    );
    assert!(proxy.get("/health/ready").starts_with("HTTP/1.0 200"));
    no_reply_names_a_node(&proxy, &nodes);
    connections_spread_and_find_each_other(&proxy, &nodes);
    requests_run_although_their_client_has_closed(&proxy);
    begin_needs_a_pinned_connection(&proxy);
    no_write_runs_behind_a_failure(&proxy, &nodes);
    let (mut by_path, mut reply) = (UnixStream::connect(&socket).expect("it listens"), String::new());
    by_path
        .write_all(b"SENTINEL GET-MASTER-ADDR-BY-NAME mymaster\r\nQUIT\r\n")
        .expect("it reads");
    by_path.read_to_string(&mut reply).expect("it answers");
    assert_eq!(reply, "*-1\r\n+OK\r\n");
    a_stop_lets_commands_finish(&mut proxy, &nodes);
    assert!(!socket.exists());
}

fn no_reply_names_a_node(proxy: &Proxy, nodes: &Nodes) {
    let mut client = proxy.client();
    let of_sentinel = [
        "MASTERS",
        "REPLICAS mymaster",
        "SENTINELS mymaster",
        "GET-MASTER-ADDR-BY-NAME mymaster",
    ];
    let others = ["INFO server replication", "ROLE", "HELLO 2"].map(String::from);
    for line in of_sentinel
        .map(|sub| format!("SENTINEL {sub}"))
        .iter()
        .chain(&others)
    {
        let reply = call(&mut client, line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        for port in nodes.addresses().iter().map(|address| address.port().to_string()) {
            let has_port = |text: String| {
                text.lines()
                    .any(|line| line.contains("port") && line.contains(&port))
            };
            let in_words = format!("{:?}", Reply::Bulk(port.clone().into()));
            assert!(
                !reply.text().is_some_and(has_port) && !format!("{reply:?}").contains(&in_words),
                "{line}"
            );
        }
    }
    let own =
        ["127.0.0.1".into(), proxy.address.port().to_string()].map(|word: String| Reply::Bulk(word.into()));
    assert_eq!(
        call(&mut client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"),
        Reply::Array(own.into())
    );
}

fn connections_spread_and_find_each_other(proxy: &Proxy, nodes: &Nodes) {
    let mut clients = connected(proxy, 30);
    assert!((1..=3).all(|node| links(proxy, nodes, node) >= 5));
    let id = call(&mut clients[0], "CLIENT ID").number().expect("an id");
    for client in &mut clients[1..] {
        assert!(call(client, &format!("CLIENT TRACKING ON REDIRECT {id}")).is_ok());
    }
}

/// Sends all, closes its sending side, and returns the replies.
fn at_once(proxy: &Proxy, requests: &str) -> String {
    let (mut stream, mut replies) = (
        TcpStream::connect(proxy.address).expect("it listens"),
        String::new(),
    );
    stream.write_all(requests.as_bytes()).expect("it reads");
    stream.shutdown(Shutdown::Write).expect("it is open");
    stream.read_to_string(&mut replies).expect("it answers");
    replies
}

fn requests_run_although_their_client_has_closed(proxy: &Proxy) {
    // On a busy machine, the client may seem to have waited before it closed.
    eventually("the requests run", TIMEOUT, || {
        let replies = at_once(
            proxy,
            "DEL left\r\nRPUSH left a b\r\nGET none\r\nLPOP left\r\nBLPOP left 0\r\nDEL left\r\n",
        );
        replies.ends_with(":2\r\n$-1\r\n$1\r\na\r\n").then_some(())
    });
    assert_eq!(call(&mut proxy.client(), "LLEN left"), Reply::Int(1));
    let order: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for number in &order {
        // The reply shows that the proxy has got this connection before the next one.
        let mut client = connected(proxy, 1).remove(0);
        client
            .send(format!("CLIENT REPLY OFF\r\nRPUSH order {number}\r\n").as_bytes())
            .expect("it reads");
    }
    let expected = Reply::Array(
        order
            .into_iter()
            .map(|number| Reply::Bulk(number.into()))
            .collect(),
    );
    eventually("they run in order", TIMEOUT, || {
        (call(&mut proxy.client(), "LRANGE order 0 -1") == expected).then_some(())
    });
    // This client waits for nothing, however long it stays.
    let mut muted = proxy.client();
    muted
        .send(format!("CLIENT REPLY OFF\r\n{}", "INCR muted\r\n".repeat(50_000)).as_bytes())
        .expect("it reads");
    let count = || text(&mut proxy.client(), "GET muted").parse().unwrap_or(0);
    eventually("its writes begin", TIMEOUT, || (count() > 5_000).then_some(()));
    drop(muted);
    eventually("all of them run", TIMEOUT, || (count() == 50_000).then_some(()));
    assert!(
        at_once(proxy, "POST / HTTP/1.1\r\n\r\nDEL muted\r\n").contains("no HTTP server")
            && count() == 50_000
    );
}

/// The second write arrives while the step of the first one is open.
fn no_write_runs_behind_a_failure(proxy: &Proxy, nodes: &Nodes) {
    let mut client = connected(proxy, 1).remove(0);
    let (failing, push) = (
        encode(&["SETRANGE", "job", "600000000", "x"]),
        encode(&["LPUSH", "queue", "job"]),
    );
    assert!(call(&mut nodes.client(1), "CLIENT PAUSE 600000 WRITE").is_ok());
    for (request, all) in [(&failing, failing.len()), (&push, failing.len() + push.len())] {
        client.send(request).expect("it reads");
        eventually("the proxy has the write", TIMEOUT, || {
            (proxy.metric("buffer_bytes") == all as u64).then_some(())
        });
    }
    assert!(call(&mut nodes.client(1), "CLIENT UNPAUSE").is_ok());
    for code in ["ERR", "TRYAGAIN"] {
        let reply = client.receive().expect("the proxy answers");
        assert!(
            matches!(&reply, Reply::Error(why) if why.starts_with(code)),
            "{reply:?}"
        );
    }
    assert_eq!(call(&mut client, "LPUSH queue job"), Reply::Int(1));
}

fn a_stop_lets_commands_finish(proxy: &mut Proxy, nodes: &Nodes) {
    let (mut idle, mut worker) = (connected(proxy, 1).remove(0), blocked(proxy, nodes, "jobs"));
    let mut writer = connected(proxy, 1).remove(0);
    assert!(call(&mut nodes.client(1), "CLIENT PAUSE 600000 WRITE").is_ok());
    writer.send(&encode(&["INCR", "last"])).expect("it reads");
    eventually("the proxy has the write", TIMEOUT, || {
        (proxy.metric("buffer_bytes")
            >= (encode(&["BLPOP", "jobs", "0"]).len() + encode(&["INCR", "last"]).len()) as u64)
            .then_some(())
    });
    proxy.terminate();
    assert!(idle.receive().is_err() && proxy.get("/health/ready").contains("stopping"));
    assert!(call(&mut nodes.client(1), "CLIENT UNPAUSE").is_ok());
    assert_eq!(writer.receive().ok(), Some(Reply::Int(1)));
    assert!(worker.receive().is_err() && proxy.wait_end().success());
    assert_eq!(call(&mut nodes.client(1), "RPUSH jobs a"), Reply::Int(1));
    assert_eq!(call(&mut nodes.client(1), "LLEN jobs"), Reply::Int(1));
}

#[test]
fn buffers_and_connections_are_bounded() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(
        &nodes.addresses(),
        &["--max-buffers", "48mb", "--max-connections", "3"],
    );
    let (mut clients, value) = (connected(&proxy, 3), "x".repeat(100_000));
    assert_eq!(
        proxy.client().receive().ok(),
        Some(Reply::Error("ERR max number of clients reached".into()))
    );
    // More than the sockets take in either direction, and the client reads only when it has sent all.
    let replies = clients[0].pipeline(&vec![words(&["ECHO", &value]); 300]);
    assert!(
        replies
            .expect("nothing stalls")
            .iter()
            .all(|reply| reply.text().as_ref() == Some(&value))
    );
    let replies = clients[1].pipeline(&vec![words(&["ECHO", &value]); 1000]);
    assert!(replies.is_err(), "100 MB have fitted");
    assert_eq!(proxy.metric("given_up_total"), 1);
    assert_eq!(call(&mut clients[2], "INCR others"), Reply::Int(1));
    drop(clients);
    eventually("all memory is free", TIMEOUT, || {
        (proxy.metric("buffer_bytes") + proxy.metric("connections") == 0).then_some(())
    });
}

#[test]
fn connections_outlive_dead_and_frozen_nodes() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let (mut clients, mut worker) = (connected(&proxy, 12), blocked(&proxy, &nodes, "jobs"));
    let mut count = |round: i64, strike: &mut dyn FnMut()| {
        for (at, client) in clients.iter_mut().enumerate() {
            client
                .send(&encode(&["INCR", &format!("count:{at}")]))
                .expect("it reads");
        }
        strike();
        for client in &mut clients {
            assert_eq!(client.receive().ok(), Some(Reply::Int(round)));
        }
    };
    for node in 1..=3 {
        count(node.try_into().expect("it is small"), &mut || nodes.kill(node));
        nodes.start_node(node);
    }
    let frozen = (1..=3)
        .max_by_key(|&node| links(&proxy, &nodes, node))
        .expect("a node");
    nodes.signal(frozen, "STOP");
    count(4, &mut || {});
    nodes.signal(frozen, "CONT");
    count(5, &mut || {});
    assert_eq!(call(&mut proxy.client(), "RPUSH jobs a"), Reply::Int(1));
    assert!(matches!(worker.receive(), Ok(Reply::Array(_))));
    assert!(proxy.metric("failovers_total") >= 12);
}

/// Nobody settles this step, as after a change of its password. So the node has to drop it, however short it has stood still.
#[test]
fn a_step_whose_link_has_ended_is_not_run() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses()[..1], &[]);
    let mut client = proxy.client();
    assert!(call(&mut client, "CLIENT SETNAME late").is_ok() && call(&mut client, "SET k first").is_ok());
    nodes.signal(1, "STOP");
    client.send(&encode(&["SET", "k", "late"])).expect("it reads");
    eventually("the step is sent", TIMEOUT, || {
        (proxy.metric("buffer_bytes") > 0).then_some(())
    });
    drop(proxy);
    nodes.signal(1, "CONT");
    eventually("the node has ended the connection", TIMEOUT, || {
        (!text(&mut nodes.client(1), "CLIENT LIST").contains("name=late")).then_some(())
    });
    assert_eq!(text(&mut nodes.client(1), "GET k"), "first");
}

/// The application has gone on at another node, where it has taken a lock again and changed a setting twice.
#[test]
fn a_node_that_wakes_up_undoes_nothing() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let lock = |key: &str| format!("LOCK {key} me 600000 SESSION");
    // They don't if the first node is slow to greet one of them.
    let (_proxy, mut clients, frozen) = eventually("few connections share a node", TIMEOUT, || {
        let proxy = Proxy::start(&nodes.addresses(), &[]);
        let clients = connected(&proxy, 3);
        let node = (1..=3).find(|&node| links(&proxy, &nodes, node) == 3)?;
        Some((proxy, clients, node))
    });
    let mut plain = nodes.client(frozen);
    for client in clients.iter_mut().chain([&mut plain]) {
        assert!(call(client, "CLIENT SETNAME late").is_ok());
    }
    assert!(call(&mut plain, &lock("plain")).number().is_some());
    assert!(call(&mut clients[0], &lock("again")).number().is_some());
    assert_eq!(call(&mut clients[0], "UNLOCK again me"), Reply::Int(1));
    nodes.signal(frozen, "STOP");
    drop(plain);
    for (client, line) in
        clients
            .iter_mut()
            .zip(["INCR jobs", &lock("during"), "CONFIG SET lua-time-limit 4000"])
    {
        client.send(format!("{line}\r\n").as_bytes()).expect("it reads");
    }
    for client in &mut clients {
        assert!(matches!(client.receive(), Ok(Reply::Int(_) | Reply::Simple(_))));
    }
    for key in ["again", "plain"] {
        assert!(call(&mut clients[0], &lock(key)).number().is_some());
    }
    assert!(call(&mut clients[2], "CONFIG SET lua-time-limit 6000").is_ok());
    nodes.signal(frozen, "CONT");
    // The lock `last` is released after the others would have been.
    eventually("the node has ended the connections", TIMEOUT, || {
        let mut client = nodes.client(frozen);
        (!text(&mut client, "CLIENT LIST").contains("name=late")
            && call(&mut client, &lock("last")).number().is_some())
        .then_some(())
    });
    eventually("its own lock is released", TIMEOUT, || {
        (call(&mut clients[2], "EXISTS last") == Reply::Int(0)).then_some(())
    });
    assert_eq!(call(&mut clients[2], "EXISTS again plain during"), Reply::Int(3));
    let setting = call(&mut nodes.client(frozen), "CONFIG GET lua-time-limit");
    assert!(
        matches!(&setting, Reply::Array(pair) if pair[1].text().as_deref() == Some("6000")),
        "{setting:?}"
    );
}

/// Even a write that may concern any key waits only until the nodes have given up on that shard.
#[test]
fn a_lost_shard_stops_no_writes_to_the_others() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("replication = 3", "replication = 1"));
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let keys = nodes.key_per_shard("key");
    let (lost, kept): (Vec<_>, Vec<_>) = (0..keys.len()).partition(|shard| {
        let status = nodes.status(3).expect("it answers");
        group_of(&status, &format!("shard-{shard}")).is_some_and(|group| group["leader"] == 3)
    });
    nodes.kill(3);
    let mut client = connected(&proxy, 1).remove(0);
    client
        .wait_for(Duration::from_millis(600))
        .expect("a valid timeout");
    assert!(client.call(&["SET", &keys[lost[0]], "1"]).is_err());
    drop(client);
    eventually("the step is abandoned", TIMEOUT, || {
        (proxy.metric("abandoned_steps_total") == 1).then_some(())
    });
    let mut client = Client::open_for(proxy.address, 3 * TIMEOUT).expect("it listens");
    let script = format!("EVAL return(redis.call('set','{}',1)) 0", keys[kept[0]]);
    assert!(call(&mut client, &script).is_ok());
}

#[test]
fn a_transaction_that_no_node_has_room_for_stops_no_other_writes() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &["--max-buffers", "4gb", "--deadline", "1"]);
    let (mut client, request) = (proxy.client(), encode(&["SET", "k", &"x".repeat(16 << 20)]));
    assert!(call(&mut client, "MULTI").is_ok());
    let is_in_doubt = |reply: Reply| matches!(reply, Reply::Error(why) if why.starts_with("UNKNOWN"));
    assert!((0..100).any(|_| {
        client
            .send(&request)
            .and_then(|()| client.receive())
            .map_or(true, is_in_doubt)
    }));
    eventually("a later write succeeds", 3 * TIMEOUT, || {
        call(&mut proxy.client(), "SET a 1").is_ok().then_some(())
    });
}

#[test]
fn without_a_quorum_each_command_gets_an_error_at_the_deadline() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &["--deadline", "2"]);
    let mut clients = connected(&proxy, 2);
    for node in 1..=3 {
        nodes.signal(node, "STOP");
    }
    let requests = [
        vec![words(&["GET", "a"]), words(&["PING"])],
        vec![words(&["INCR", "a"]); 2],
    ];
    for (client, requests) in clients.iter_mut().zip(&requests) {
        client
            .send(
                &requests
                    .iter()
                    .flat_map(|request| encode(request))
                    .collect::<Vec<u8>>(),
            )
            .expect("it reads");
    }
    for (client, start) in clients.iter_mut().zip(["CLUSTERDOWN", "UNKNOWN"]) {
        for _ in 0..2 {
            assert!(matches!(client.receive(), Ok(Reply::Error(why)) if why.starts_with(start)));
        }
        assert!(client.receive().is_err());
    }
    assert!(
        proxy.get("/health/ready").starts_with("HTTP/1.0 503") && proxy.get("/health/live").contains("200")
    );
    assert_eq!(
        [
            proxy.metric("unknown_outcomes_total"),
            proxy.metric("unsettled_connections")
        ],
        [1, 1]
    );
    for node in 1..=3 {
        nodes.signal(node, "CONT");
    }
    eventually("a later write succeeds", TIMEOUT, || {
        call(&mut proxy.client(), "SET a 100").is_ok().then_some(())
    });
    assert_eq!(proxy.metric("unsettled_connections"), 0);
    assert_eq!(text(&mut proxy.client(), "GET a"), "100");
}

#[test]
fn wrong_options_are_explained() {
    let port = free_port().to_string();
    let (own, taken) = (
        format!("127.0.0.1:{port}"),
        Proxy::start(&[([127, 0, 0, 1], free_port()).into()], &[]),
    );
    for (args, code, said) in [
        (["--listen", "a:b", "--addr", &own], 2, "write PORT, HOST:PORT"),
        (["--listen", "0", "--addr", "db1"], 2, "write HOST:PORT"),
        (
            ["--listen", "0", "--addr", "redis://ann@db1:7001"],
            2,
            "logs in by itself",
        ),
        (["--deadline", "600", "--addr", &own], 2, "below 600"),
        (["--listen", &port, "--addr", &own], 1, "own address"),
        (
            ["--listen", &taken.address.to_string(), "--addr", &own],
            1,
            "with --listen",
        ),
    ] {
        let ran = quorate(&[&["proxy"], &args[..]].concat());
        assert!(
            ran.code == Some(code) && ran.err.contains(said),
            "{args:?}: {ran:?}"
        );
    }
}

/// The proxy's link outlives a node, but the application's library may still reconnect to the proxy.
fn begin_needs_a_pinned_connection(proxy: &Proxy) {
    let mut client = proxy.client();
    for line in ["BEGIN", "INCR pinned", "COMMIT"] {
        let reply = call(&mut client, line);
        assert!(
            matches!(&reply, Reply::Error(why) if why.contains("send BEGIN PINNED")),
            "{reply:?}"
        );
    }
    assert!(call(&mut client, "BEGIN PINNED").is_ok());
    assert_eq!(call(&mut client, "INCR pinned").number(), Some(1));
    assert!(call(&mut client, "COMMIT").is_ok());
}
