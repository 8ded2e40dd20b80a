//! Users of several nodes: a change on one holds on all as soon as it is acknowledged, also for open connections. A node that can't hear of
//! changes refuses its clients.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, TIMEOUT};

use crate::in_process;

mod edited_configs;
mod first_password;

pub fn call(client: &mut Client, request: &str) -> Reply {
    let words: Vec<&str> = request.split(' ').collect();
    client.call(&words).expect("the node is up")
}

pub fn ok(client: &mut Client, request: &str) {
    let reply = call(client, request);
    assert!(reply.is_ok(), "{request}: {reply:?}");
}

#[track_caller]
fn refused(reply: &Reply, with: &str) {
    assert!(
        matches!(reply, Reply::Error(why) if why.starts_with(with)),
        "{reply:?} is no {with}"
    );
}

/// Asserts that the node closes the connection without another reply.
fn ended(client: &mut Client) {
    let error = client.receive().expect_err("the connection is closed");
    assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "{error}");
}

fn logged_in(nodes: &Nodes, node: u64, login: &str) -> Client {
    let mut client = nodes.client(node);
    ok(&mut client, login);
    client
}

#[test]
fn a_change_of_a_user_holds_on_all_nodes_when_it_is_acknowledged() {
    let nodes = Nodes::start(|text| text);
    let mut admins = NODES.map(|node| nodes.client(node));
    ok(&mut admins[0], "ACL SETUSER ann on >secret ~a:* +@all");
    let mut clients = NODES.map(|node| logged_in(&nodes, node, "AUTH ann secret"));
    for client in &mut clients {
        ok(client, "SET a:1 v");
        refused(&call(client, "SET b:1 v"), "NOPERM");
    }
    for round in 0..6 {
        let admin = &mut admins[round % 3];
        ok(admin, "ACL SETUSER ann -set");
        for client in &mut clients {
            refused(&call(client, "SET a:1 v"), "NOPERM");
        }
        ok(admin, "ACL SETUSER ann +set");
        for client in &mut clients {
            ok(client, "SET a:1 v");
        }
    }
    ok(&mut admins[1], "ACL SETUSER ann >other <secret");
    for node in NODES {
        refused(&call(&mut nodes.client(node), "AUTH ann secret"), "WRONGPASS");
        logged_in(&nodes, node, "AUTH ann other");
    }
    assert_eq!(call(&mut admins[2], "ACL DELUSER ann nobody"), Reply::Int(1));
    for client in &mut clients {
        ended(client);
    }
    for node in NODES {
        refused(&call(&mut nodes.client(node), "AUTH ann other"), "WRONGPASS");
    }
}

#[test]
fn requests_that_wait_run_by_the_newest_rights() {
    let nodes = Nodes::start(|text| text);
    let mut admin = nodes.client(1);
    ok(&mut admin, "ACL SETUSER bob on nopass ~* &* +@all");
    let bob = || logged_in(&nodes, 2, "AUTH bob x");
    let (mut queues, mut blocks, mut listens) = (bob(), bob(), bob());
    ok(&mut queues, "MULTI");
    assert_eq!(call(&mut queues, "SET k v"), Reply::Simple("QUEUED".into()));
    blocks
        .send(b"*3\r\n$5\r\nBLPOP\r\n$4\r\nlist\r\n$1\r\n0\r\n")
        .expect("sent");
    eventually("the client blocks", TIMEOUT, || {
        let info = call(&mut nodes.client(2), "INFO clients").text()?;
        info.contains("blocked_clients:1").then_some(())
    });
    assert!(matches!(call(&mut listens, "SUBSCRIBE news"), Reply::Array(_)));
    ok(&mut admin, "ACL SETUSER bob -set -blpop resetchannels &weather");
    ended(&mut listens);
    let Reply::Array(replies) = call(&mut queues, "EXEC") else {
        panic!("EXEC has replies");
    };
    refused(&replies[0], "NOPERM ACLs rules changed");
    assert_eq!(call(&mut admin, "RPUSH list x"), Reply::Int(1));
    refused(&blocks.receive().expect("a reply"), "NOPERM");
    assert_eq!(call(&mut admin, "LLEN list"), Reply::Int(1));
    let script = ["EVAL", "return redis.call('set', KEYS[1], 'v')", "1", "k"];
    let reply = queues.call(&script).expect("the node is up");
    assert!(
        matches!(&reply, Reply::Error(why) if why.contains("The user executing the script")),
        "{reply:?}"
    );
    assert_eq!(call(&mut admin, "EXISTS k"), Reply::Int(0));
}

/// What `quorate status` prints with this password.
fn status(nodes: &Nodes, password: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["status", "--addr", &nodes.address(2).to_string()])
        .env("QUORATE_PASSWORD", password)
        .output()
        .expect("quorate can be run");
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).into_owned()
}

#[test]
fn a_password_of_the_config_holds_from_the_start_until_it_is_changed() {
    allow_elections();
    let with = |text: String| text.replace("# requirepass = \"\"", "requirepass = \"first\"");
    let mut nodes = Nodes::prepare(with);
    let start = |nodes: &mut Nodes| {
        for node in NODES {
            nodes.launch(node, None);
        }
        for node in NODES {
            nodes.wait_ready(node);
        }
    };
    start(&mut nodes);
    for node in NODES {
        let mut client = nodes.client(node);
        for request in ["GET k", "HELLO 3", "ACL WHOAMI", "QUORATE STATUS"] {
            refused(&call(&mut client, request), "NOAUTH");
        }
        refused(&call(&mut client, "AUTH wrong"), "WRONGPASS");
        ok(&mut client, "AUTH first");
        ok(&mut client, "SET k v");
    }
    ok(
        &mut logged_in(&nodes, 3, "AUTH first"),
        "CONFIG SET requirepass second",
    );
    assert!(status(&nodes, "second").contains("shard-0"));
    assert!(status(&nodes, "first").contains("WRONGPASS"));
    nodes.kill_all();
    start(&mut nodes);
    for node in NODES {
        refused(&call(&mut nodes.client(node), "AUTH first"), "WRONGPASS");
        let mut client = logged_in(&nodes, node, "AUTH second");
        assert_eq!(call(&mut client, "GET k").text().as_deref(), Some("v"));
    }
    console_of_a_node_that_is_cut_off(&mut nodes);
}

/// The console wants a user, until the node can't check users any more. Then it tells everybody what is wrong, and nothing else. Users see
/// the node's state, and no data.
fn console_of_a_node_that_is_cut_off(nodes: &mut Nodes) {
    for route in ["/console", "/console/data"] {
        assert_eq!(admin(nodes, 1, route).0, 401, "{route}");
    }
    nodes.kill(2);
    nodes.kill(3);
    let told = eventually("the console says what is wrong", 3 * TIMEOUT, || {
        let (code, told) = admin(nodes, 1, "/console/data");
        (code == 200 && told.contains("No quorum for")).then_some(told)
    });
    let told: serde_json::Value = serde_json::from_str(&told).expect("it is JSON");
    for part in [
        "groups",
        "status",
        "hour",
        "others",
        "nodes",
        "plan",
        "transactions",
        "slow",
        "hot",
    ] {
        assert!(told[part].is_null(), "{part}: {told}");
    }
    assert_eq!(
        admin(nodes, 1, "/console/login").0,
        401,
        "a browser must be able to log in"
    );
    let mut client = logged_in(nodes, 1, "AUTH second");
    let state = call(&mut client, "QUORATE STATUS").text();
    assert!(state.is_some_and(|state| state.contains("shard-0")));
    refused(&call(&mut client, "GET k"), "CLUSTERDOWN");
}

#[test]
fn a_node_that_is_cut_off_stops_serving_by_old_rights() {
    allow_elections();
    let cluster = in_process::start(3, 1);
    let open = |node: usize| Client::open(cluster.addrs()[node - 1]).expect("it takes connections");
    let mut admin = open(1);
    ok(&mut admin, "ACL SETUSER eve on nopass ~* &* +@all");
    let mut eve = open(3);
    ok(&mut eve, "AUTH eve x");
    assert_eq!(call(&mut eve, "PING"), Reply::Simple("PONG".into()));
    cluster.cut_off(3, true);
    // The first tries may fail if node 3 led the first coordinator.
    eventually("the others change the user", 3 * TIMEOUT, || {
        call(&mut admin, "ACL SETUSER eve -ping").is_ok().then_some(())
    });
    refused(&call(&mut eve, "PING"), "CLUSTERDOWN");
    refused(&call(&mut open(3), "PING"), "CLUSTERDOWN");
    cluster.cut_off(3, false);
    eventually("node 3 hears of the change", TIMEOUT, || {
        let reply = call(&mut eve, "PING");
        matches!(reply, Reply::Error(why) if why.starts_with("NOPERM")).then_some(())
    });
}

#[test]
fn clients_of_memcached_log_in_by_their_first_set() {
    let cluster = in_process::start(1, 1);
    let mut admin = Client::open(cluster.addrs()[0]).expect("it takes connections");
    ok(&mut admin, "ACL SETUSER mem on >secret ~m:* +get +set");
    ok(&mut admin, "CONFIG SET requirepass other");
    let stream = TcpStream::connect(cluster.memcached_addrs()[0]).expect("it takes connections");
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .expect("it can be set");
    let mut client = BufReader::new(stream);
    for (request, expected) in [
        ("get m:1\r\n", "CLIENT_ERROR unauthenticated"),
        (
            "set any 0 0 9\r\nmem wrong\r\n",
            "CLIENT_ERROR authentication failure",
        ),
        ("set any 0 0 10\r\nmem secret\r\n", "STORED"),
        ("set m:1 0 0 1\r\nv\r\n", "STORED"),
        ("set n:1 0 0 1\r\nv\r\n", "CLIENT_ERROR NOPERM"),
        ("delete m:1\r\n", "CLIENT_ERROR NOPERM"),
        ("get any\r\n", "CLIENT_ERROR NOPERM"),
        ("get m:1\r\n", "VALUE m:1 0 1"),
    ] {
        client.get_mut().write_all(request.as_bytes()).expect("sent");
        let mut line = String::new();
        client.read_line(&mut line).expect("a reply");
        assert!(line.starts_with(expected), "{request:?}: {line:?}");
    }
}

/// Requests that would reach more than the keys `my*` and the channels `my*`, or tell of the server.
const WAYS_AROUND: &[&str] = &[
    "GET other",
    "EXISTS my other",
    "COPY other my",
    "COPY my other DB 1",
    "MOVE other 1",
    "RENAME other my",
    "BITOP NOT my other",
    "DUMP other",
    "RESTORE other 0 x",
    "OBJECT ENCODING other",
    "MEMORY USAGE other",
    "memory|usage other",
    "SORT other",
    "SORT my STORE other",
    "SORT my STORE my STORE other",
    "SORT my BY oth*",
    "SORT my BY nosort GET oth*",
    "ZUNIONSTORE my 1 other",
    "LMPOP 2 my other LEFT",
    "BLPOP my other 1",
    "GEORADIUS my 1 1 1 km STORE other",
    "GEORADIUS my 1 1 1 km STORE store ASC",
    "XREAD STREAMS my other 0 0",
    "XREADGROUP GROUP g streams STREAMS other >",
    "EVAL return(1) 1 other",
    "WATCH other",
    "PUBLISH other x",
    "SUBSCRIBE __keyspace@0__:other",
    "PSUBSCRIBE *",
    "PSUBSCRIBE m*",
    "KEYS *",
    "SWAPDB 0 1",
    "FLUSHALL",
    "MONITOR",
    "DEBUG OBJECT other",
    "CONFIG GET *",
    "ACL LIST",
    "QUORATE STATUS",
    "TXN LIST",
    "SENTINEL MASTERS",
    "SHUTDOWN",
];

#[test]
fn no_request_leads_around_the_rules() {
    let cluster = in_process::start(3, 2);
    let open = |node: usize| Client::open(cluster.addrs()[node]).expect("it takes connections");
    let mut admin = open(0);
    ok(
        &mut admin,
        "ACL SETUSER zoe on >secret ~my* &my* +@all -@dangerous +sort +restore",
    );
    ok(&mut admin, "SET other hidden");
    let mut zoe = open(1);
    ok(&mut zoe, "AUTH zoe secret");
    for database in ["SELECT 0", "SELECT 1"] {
        ok(&mut zoe, database);
        for request in WAYS_AROUND {
            let reply = call(&mut zoe, request);
            let is_refused = matches!(&reply, Reply::Error(why) if why.starts_with("NOPERM") || why.contains("SORT denied"));
            assert!(is_refused, "{request}: {reply:?}");
            let mut script = vec!["EVAL", "return redis.pcall(unpack(ARGV))", "0"];
            script.extend(request.split(' '));
            let reply = zoe.call(&script).expect("the node is up");
            assert!(
                matches!(reply, Reply::Error(_)),
                "{request} in a script: {reply:?}"
            );
        }
    }
    for (request, may) in [
        ("GET my", Reply::Int(1)),
        ("GET other", Reply::Nil),
        ("SORT my", Reply::Int(1)),
        // Redis allows this one here, and then refuses the call.
        ("SORT my GET o*", Reply::Nil),
    ] {
        let mut script = vec!["EVAL", "return redis.acl_check_cmd(unpack(ARGV))", "0"];
        script.extend(request.split(' '));
        assert_eq!(zoe.call(&script).expect("the node is up"), may, "{request}");
    }
    assert_eq!(call(&mut admin, "GET other").text().as_deref(), Some("hidden"));
    assert_eq!(call(&mut admin, "DBSIZE"), Reply::Int(1));
}

#[test]
fn connections_end_with_the_rights_that_they_live_on() {
    let cluster = in_process::start(1, 1);
    let open = || Client::open(cluster.addrs()[0]).expect("it takes connections");
    let mut admin = open();
    ok(&mut admin, "ACL SETUSER eye on nopass ~* &* +@all");
    ok(&mut admin, "ACL SETUSER low on nopass");
    let mut monitor = open();
    ok(&mut monitor, "AUTH eye x");
    ok(&mut monitor, "MONITOR");
    ok(&mut admin, "ACL SETUSER eye -monitor");
    ended(&mut monitor);
    // A transaction that is rolled back leaves the connection its user.
    let mut rolled_back = open();
    ok(&mut rolled_back, "AUTH eye x");
    ok(&mut rolled_back, "SET text x");
    ok(&mut rolled_back, "MULTI STRICT");
    for request in ["AUTH low x", "INCR text"] {
        let queued = call(&mut rolled_back, request);
        assert_eq!(queued, Reply::Simple("QUEUED".into()), "{request}");
    }
    refused(&call(&mut rolled_back, "EXEC"), "EXECABORT");
    assert_eq!(call(&mut admin, "ACL DELUSER eye"), Reply::Int(1));
    ended(&mut rolled_back);
}

#[test]
fn the_first_user_fails_waiting_commands_only_if_their_client_is_restricted() {
    for (change, is_restricted) in [("other on >secret", false), ("default -blpop -incr", true)] {
        let nodes = Nodes::start(|text| text);
        let [mut admin, mut blocked, mut queuing] = [1; 3].map(|node| nodes.client(node));
        blocked.send(b"BLPOP q 0\r\n").expect("it can be sent");
        eventually("the client blocks", TIMEOUT, || {
            call(&mut admin, "INFO clients")
                .text()?
                .contains("blocked_clients:1")
                .then_some(())
        });
        ok(&mut queuing, "MULTI");
        call(&mut queuing, "INCR n");
        ok(&mut admin, &format!("ACL SETUSER {change}"));
        assert_eq!(call(&mut admin, "RPUSH q job"), Reply::Int(1));
        let (popped, executed) = (blocked.receive().expect("it answers"), call(&mut queuing, "EXEC"));
        if is_restricted {
            refused(&popped, "UNBLOCKED");
            refused(&executed, "EXECABORT");
        } else {
            assert_eq!(
                popped,
                Reply::Array(["q", "job"].map(|word| Reply::Bulk(word.into())).into())
            );
            assert_eq!(executed, Reply::Array(vec![Reply::Int(1)]));
        }
    }
}
