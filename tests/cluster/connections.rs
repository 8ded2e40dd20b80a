//! Client connections that must neither hang a client nor end a node: long pipelines, more clients than file descriptors, vanished
//! clients, a refused `SELECT`, large transactions; and what `CLIENT LIST` shows of them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use test_support::admin_port::admin;
use test_support::nodes::{Launch, Nodes};
use test_support::wire::{Client, Reply, encode, words};

use crate::in_process;

const TIMEOUT: Duration = Duration::from_secs(30);
/// More than the buffers of any socket hold.
const PIPELINE_BYTES: usize = 40_000_000;

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("the node is up")
}

fn ok(client: &mut Client, request: &[&str]) {
    let reply = call(client, request);
    assert!(reply.is_ok(), "{request:?}: {reply:?}");
}

fn error(client: &mut Client, request: &[&str]) -> String {
    match call(client, request) {
        Reply::Error(why) => why,
        other => panic!("{request:?}: {other:?}"),
    }
}

/// Writes `request` until its replies add up to [`PIPELINE_BYTES`], and only then reads them.
fn write_before_reading(address: SocketAddr, request: &[u8], reply: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the node is up");
    stream.set_write_timeout(Some(TIMEOUT)).expect("it can be set");
    stream.set_read_timeout(Some(TIMEOUT)).expect("it can be set");
    let count = PIPELINE_BYTES / reply.len();
    stream
        .write_all(&request.repeat(count))
        .expect("the node reads requests although replies are pending");
    let mut taken = vec![0; reply.len()];
    for number in 0..count {
        stream.read_exact(&mut taken).expect("a reply comes");
        assert!(taken == reply, "reply {number} is wrong");
    }
}

#[test]
fn a_long_pipeline_may_be_written_before_any_reply_is_read() {
    let cluster = in_process::start(1, 2);
    let value = "x".repeat(10_000);
    let address = cluster.addrs()[0];
    let mut client = Client::open(address).expect("the node is up");
    ok(&mut client, &["SET", "key", &value]);
    let reply = format!("$10000\r\n{value}\r\n");
    // Long requests, which fill the sockets' buffers by themselves.
    let echo = encode(&["ECHO", &value]);
    write_before_reading(address, &echo, reply.as_bytes());
    write_before_reading(address, &encode(&["GET", "key"]), reply.as_bytes());
    let item = "y".repeat(10_000);
    let memcached = cluster.memcached_addrs()[0];
    let mut stream = TcpStream::connect(memcached).expect("the node is up");
    let set = format!("set item 0 0 10000\r\n{item}\r\n");
    stream.write_all(set.as_bytes()).expect("the node is up");
    let mut stored = [0; 8];
    stream.read_exact(&mut stored).expect("the node is up");
    // Padded with spaces, for the same reason.
    let get = format!("get item{}\r\n", " ".repeat(1500));
    let reply = format!("VALUE item 0 10000\r\n{item}\r\nEND\r\n");
    write_before_reading(memcached, get.as_bytes(), reply.as_bytes());
}

/// The node learns that this client has several writes in flight, and lets the first ones wait for the others.
#[test]
fn writes_that_are_sent_one_by_one_all_run_in_order_although_the_expected_ones_never_come() {
    let nodes = Nodes::start(|config| config);
    let increment = encode(&["INCR", "n"]);
    let mut count = 0;
    for ending in ["", "*2\r\n$4\r\nINCR\r\n$1", "*1\r\nno bulk\r\n"] {
        let mut client = nodes.client(1);
        let mut socket = client.sender().expect("the socket is open");
        for (wave, size) in [[12; 20], [1; 20], [12; 20]]
            .concat()
            .into_iter()
            .chain([2])
            .enumerate()
        {
            for _ in 0..size {
                socket.write_all(&increment).expect("the node is up");
            }
            if size == 2 {
                socket.write_all(ending.as_bytes()).expect("the node is up");
                socket.shutdown(Shutdown::Write).expect("the socket is open");
            }
            for _ in 0..size {
                count += 1;
                assert_eq!(client.receive().ok(), Some(Reply::Int(count)), "wave {wave}");
            }
        }
        let is_refused = matches!(client.receive(), Ok(Reply::Error(why)) if why.contains("Protocol error"));
        assert_eq!(is_refused, ending.contains("no bulk"), "{ending:?}");
    }
}

#[test]
fn a_node_with_few_file_descriptors_refuses_clients_and_keeps_working() {
    const FILES: usize = 400;
    const CLIENTS: usize = 500;
    let mut nodes = Nodes::prepare(|text| text);
    let limited = ["sh", "-c", &format!("ulimit -n {FILES}; exec \"$@\""), "sh"].map(str::to_owned);
    nodes.launches.insert(
        1,
        Launch {
            inside: limited.to_vec(),
            ..Launch::default()
        },
    );
    nodes.start_all();
    let mut writer = nodes.client(1);
    let max = match call(&mut writer, &["CONFIG", "GET", "maxclients"]) {
        Reply::Array(pair) => pair[1].number().expect("a number"),
        other => panic!("{other:?}"),
    };
    assert!(
        max > 200 && max < i64::try_from(FILES).expect("a small number"),
        "{max}"
    );
    let open = |_| Client::open(nodes.address(1)).expect("the system takes it");
    let mut others: Vec<Client> = (0..CLIENTS).map(open).collect();
    let mut refused = 0;
    for client in &mut others {
        // A refused client may lose its connection before it reads the error.
        match client.call(&["PING"]) {
            Ok(Reply::Simple(pong)) => assert_eq!(pong, "PONG"),
            Ok(Reply::Error(why)) => {
                assert_eq!(why, "ERR max number of clients reached");
                refused += 1;
            }
            Ok(other) => panic!("{other:?}"),
            Err(_) => refused += 1,
        }
    }
    assert_eq!(refused, CLIENTS + 1 - usize::try_from(max).expect("small"));
    // Fills several segments of the journal. Each is a new file and needs a descriptor.
    let value = "x".repeat(1 << 20);
    for n in 0..40 {
        ok(&mut writer, &["SET", &format!("key-{}", n % 4), &value]);
    }
    test_support::wait::eventually("the node is ready", TIMEOUT, || {
        (admin(&nodes, 1, "/health").0 == 200).then_some(())
    });
    let said = nodes.said(1);
    assert_eq!(said.matches("limits.connections").count(), 1, "{said}");
}

/// Waits until `count` connections to a port have the kernel's keepalive timer. While data is in flight, they have another timer.
fn expect_kept_alive(port: u16, count: usize) {
    test_support::wait::eventually(&format!("{count} connections are probed"), TIMEOUT, || {
        (kept_alive(port) == count).then_some(())
    });
}

fn kept_alive(port: u16) -> usize {
    let table = fs::read_to_string("/proc/net/tcp").expect("Linux has it");
    let local = format!(":{port:04X}");
    let of_port = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    of_port
        .filter(|fields| fields[1].ends_with(&local) && fields[5].starts_with("02:"))
        .count()
}

#[test]
fn tcp_keepalive_probes_idle_clients_unless_it_is_switched_off() {
    let cluster = in_process::start(1, 1);
    let (redis, memcached) = (cluster.addrs()[0], cluster.memcached_addrs()[0]);
    let mut client = Client::open(redis).expect("the node is up");
    let setting = |client: &mut Client| match call(client, &["CONFIG", "GET", "tcp-keepalive"]) {
        Reply::Array(pair) => pair[1].text(),
        other => panic!("{other:?}"),
    };
    assert_eq!(setting(&mut client).as_deref(), Some("300"));
    expect_kept_alive(redis.port(), 1);
    let mut other = TcpStream::connect(memcached).expect("the node is up");
    other.write_all(b"version\r\n").expect("the node is up");
    other.read_exact(&mut [0; 8]).expect("the node is up");
    expect_kept_alive(memcached.port(), 1);
    ok(&mut client, &["CONFIG", "SET", "tcp-keepalive", "0"]);
    assert_eq!(setting(&mut client).as_deref(), Some("0"));
    let mut later = Client::open(redis).expect("the node is up");
    assert_eq!(call(&mut later, &["PING"]), Reply::Simple("PONG".into()));
    expect_kept_alive(redis.port(), 1);
    drop(client);
    expect_kept_alive(redis.port(), 0);
}

#[test]
fn after_a_refused_select_data_commands_fail_until_a_select_succeeds() {
    let cluster = in_process::start(1, 2);
    let mut client = Client::open(cluster.addrs()[0]).expect("the node is up");
    let client = &mut client;
    ok(client, &["SET", "key", "1"]);
    assert!(error(client, &["SELECT", "16"]).contains("out of range"));
    let refused = [
        &["FLUSHDB"][..],
        &["FLUSHALL"],
        &["GET", "key"],
        &["SET", "key", "2"],
        &["WATCH", "key"],
        &["EVAL", "return redis.call('del', KEYS[1])", "1", "key"],
        &["BLPOP", "list", "1"],
        &["MEMORY", "USAGE", "key"],
        &["DBSIZE"],
    ];
    for request in refused {
        let why = error(client, request);
        assert!(why.contains("its last SELECT was refused"), "{request:?}: {why}");
    }
    assert_eq!(call(client, &["PING"]), Reply::Simple("PONG".into()));
    for request in [&["CLIENT", "SETNAME", "me"][..], &["MULTI"]] {
        ok(client, request);
    }
    assert!(error(client, &["DEL", "key"]).contains("SELECT was refused"));
    assert!(error(client, &["EXEC"]).starts_with("EXECABORT"));
    // In MULTI, a command is checked against the SELECT that was queued before it.
    for (first, then, fine) in [("0", "0", true), ("0", "16", false), ("16", "0", true)] {
        ok(client, &["SELECT", "0"]);
        ok(client, &["MULTI"]);
        for index in [first, then] {
            assert_eq!(call(client, &["SELECT", index]), Reply::Simple("QUEUED".into()));
        }
        assert_eq!(matches!(call(client, &["GET", "key"]), Reply::Simple(_)), fine);
        assert_eq!(matches!(call(client, &["EXEC"]), Reply::Array(_)), fine);
    }
    for (right, expected) in [
        (&["SELECT", "0"][..], Reply::Simple("OK".into())),
        (&["RESET"], Reply::Simple("RESET".into())),
    ] {
        error(client, &["SELECT", "99"]);
        error(client, &["GET", "key"]);
        assert_eq!(call(client, right), expected);
        assert_eq!(call(client, &["GET", "key"]).number(), Some(1));
    }
    // The same holds for a script that catches the error and continues.
    let script = "redis.pcall('select', 16); return redis.call('set', KEYS[1], 2)";
    assert!(error(client, &["EVAL", script, "1", "key"]).contains("its last SELECT was refused"));
    assert_eq!(call(client, &["GET", "key"]).number(), Some(1));
}

#[test]
fn a_pipeline_that_selects_databases_runs_at_once() {
    const KEYS: usize = 60;
    let cluster = in_process::start(1, 2);
    let mut client = Client::open(cluster.addrs()[0]).expect("the node is up");
    // What runs together is one entry of the slow log.
    ok(&mut client, &["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    ok(&mut client, &["SLOWLOG", "RESET"]);
    let in_each = |request: &[&str]| -> Vec<Vec<String>> {
        let of = |n: usize| [words(&["SELECT", &(n % 3).to_string()]), words(request)];
        (0..KEYS).flat_map(of).collect()
    };
    let replies = client.pipeline(&in_each(&["INCR", "n"])).expect("the node is up");
    for (n, pair) in replies.chunks_exact(2).enumerate() {
        let expected = i64::try_from(n / 3 + 1).expect("it is small");
        assert!(pair[0].is_ok() && pair[1].number() == Some(expected), "{pair:?}");
    }
    let entries = call(&mut client, &["SLOWLOG", "LEN"]).number();
    assert!(entries.is_some_and(|entries| entries < 20), "{entries:?}");
    // A refused one holds for the commands behind it.
    let requests = [
        &["SELECT", "1"][..],
        &["SELECT", "99"],
        &["GET", "n"],
        &["SELECT", "2"],
        &["GET", "n"],
    ];
    let requests = requests.map(words);
    let replies = client.pipeline(&requests).expect("the node is up");
    let refused = |reply: &Reply| matches!(reply, Reply::Error(_));
    assert_eq!(
        replies.iter().map(refused).collect::<Vec<_>>(),
        [false, true, true, false, false]
    );
}

#[test]
fn a_transaction_with_too_many_commands_is_refused_as_a_whole() {
    const COMMANDS: usize = 100_000;
    let cluster = in_process::start(1, 2);
    let mut client = Client::open(cluster.addrs()[0]).expect("the node is up");
    let increments = vec![vec!["INCR".to_string(), "number".into()]; COMMANDS];
    match client.multi(&increments).expect("the node is up") {
        Reply::Array(replies) => assert_eq!(
            replies.last(),
            Some(&Reply::Int(i64::try_from(COMMANDS).expect("a small number")))
        ),
        other => panic!("{other:?}"),
    }
    let too_many = vec![vec!["INCR".to_string(), "number".into()]; 2 * COMMANDS];
    let mut replies = vec![vec!["MULTI".to_string()]];
    replies.extend(too_many);
    let replies = client.pipeline(&replies).expect("the node is up");
    let why = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
    assert!(format!("{why:?}").contains("a transaction may have"), "{why:?}");
    assert!(error(&mut client, &["EXEC"]).starts_with("EXECABORT"));
    let number = call(&mut client, &["GET", "number"]).number();
    assert_eq!(number, i64::try_from(COMMANDS).ok(), "nothing was executed");
}

/// The fields of `CLIENT INFO`, or of a line of `CLIENT LIST`.
fn fields(line: &str) -> BTreeMap<String, String> {
    let pairs = line.split_whitespace().filter_map(|field| field.split_once('='));
    pairs.map(|(name, value)| (name.into(), value.into())).collect()
}

#[test]
fn client_info_has_every_field_of_redis_with_true_values() {
    const REDIS: &str = "id addr laddr fd name age idle flags db sub psub ssub multi qbuf qbuf-free argv-mem multi-mem rbs rbp obl oll \
                         omem tot-mem events cmd user redir resp";
    let cluster = in_process::start(1, 1);
    let address = cluster.addrs()[0];
    let mut client = Client::open(address).expect("the node is up");
    let own = fields(&call(&mut client, &["CLIENT", "INFO"]).text().expect("a text"));
    let missing: Vec<&str> = REDIS.split(' ').filter(|name| !own.contains_key(*name)).collect();
    assert!(missing.is_empty(), "{missing:?} of {own:?}");
    assert_eq!(
        (own["cmd"].as_str(), own["events"].as_str()),
        ("client|info", "r")
    );
    assert!(own["fd"].parse::<u32>().is_ok_and(|fd| fd > 2), "{own:?}");
    // One client has queued a command, the other reads none of its replies.
    let mut queues = Client::open(address).expect("the node is up");
    ok(&mut queues, &["CLIENT", "SETNAME", "queues"]);
    ok(&mut queues, &["MULTI"]);
    call(&mut queues, &["SET", "key", "value"]);
    let mut slow = Client::open(address).expect("the node is up");
    ok(&mut slow, &["CLIENT", "SETNAME", "slow"]);
    let echo = encode(&["ECHO", &"x".repeat(10_000)]);
    slow.send(&echo.repeat(PIPELINE_BYTES / 10_000))
        .expect("the node reads");
    let mut listed = BTreeMap::new();
    test_support::wait::eventually("replies pile up for the slow client", TIMEOUT, || {
        let list = call(&mut client, &["CLIENT", "LIST"]).text().expect("a text");
        listed = list
            .lines()
            .map(fields)
            .map(|line| (line["name"].clone(), line))
            .collect();
        (listed["slow"]["omem"].parse::<usize>().ok()? > PIPELINE_BYTES / 2).then_some(())
    });
    assert_eq!(listed["slow"]["events"], "rw");
    assert_ne!(listed["slow"]["oll"], "0");
    assert_eq!(
        (
            listed["queues"]["multi"].as_str(),
            listed["queues"]["cmd"].as_str()
        ),
        ("1", "set")
    );
    assert_ne!(listed["queues"]["multi-mem"], "0");
}

#[test]
fn nothing_of_a_killed_client_takes_effect_after_client_kill_has_replied() {
    let nodes = Nodes::start(|text| text);
    let mut killer = nodes.client_for_slow_scripts(1);
    let slow = "for i = 1, 3e7 do end return redis.call('set', KEYS[1], 'killed')";
    for running in [&["EVAL", slow, "1", "owner"][..], &["WAIT", "9", "0"]] {
        let mut killed = nodes.client_for_slow_scripts(1);
        let id = call(&mut killed, &["CLIENT", "ID"])
            .number()
            .expect("an id")
            .to_string();
        let pipeline = [&["SET", "begun", &id], running, &["SET", "owner", "killed"]];
        killed
            .send(&pipeline.map(encode).concat())
            .expect("the node is up");
        test_support::wait::eventually("the pipeline has begun", TIMEOUT, || {
            call(&mut killer, &["GET", "begun"])
                .text()
                .filter(|begun| *begun == id)
        });
        assert_eq!(call(&mut killer, &["CLIENT", "KILL", "ID", &id]), Reply::Int(1));
        ok(&mut killer, &["SET", "owner", "killer"]);
        while killed.receive().is_ok() {}
        assert_eq!(
            call(&mut killer, &["GET", "owner"]).text().as_deref(),
            Some("killer"),
            "{running:?}"
        );
    }
}
