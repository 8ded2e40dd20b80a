//! `quorate keys`, `clients` and `events` on clusters of three processes, and the same at the admin port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{NODES, Nodes, group_of};
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Reply, TIMEOUT, encode, words};

const LIMIT: Duration = Duration::from_secs(60);

fn say(client: &mut Client, request: &str) -> Reply {
    let request: Vec<&str> = request.split(' ').collect();
    let reply = client.call(&request).expect("the node is up");
    assert!(!matches!(reply, Reply::Error(_)), "{request:?}: {reply:?}");
    reply
}

fn refusal(client: &mut Client, request: &[&str]) -> String {
    match client.call(request).expect("the node is up") {
        Reply::Error(why) => why,
        reply => format!("not refused: {reply:?}"),
    }
}

/// The exit code and the output of a command that asks one node.
fn run(nodes: &Nodes, node: u64, args: &[&str]) -> (Option<i32>, String) {
    let ran = quorate(&[args, &["--addr", &nodes.address(node).to_string()]].concat());
    (ran.code, ran.out + &ran.err)
}

/// The status and the JSON of one of the console's routes, for a user with the password `secret`.
fn fetch(nodes: &Nodes, node: u64, user: &str, part: &str) -> (u16, Value) {
    let admin = nodes.config.node(node).expect("the config has it").admin;
    let mut stream = TcpStream::connect(admin).expect("the node is up");
    stream.set_read_timeout(Some(TIMEOUT)).expect("it is open");
    let login = STANDARD.encode(format!("{user}:secret"));
    write!(
        stream,
        "GET /console/{part} HTTP/1.0\r\nAuthorization: Basic {login}\r\n\r\n"
    )
    .expect("it is open");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let status = head[9..12].parse().expect("a status");
    (status, serde_json::from_str(body).unwrap_or_else(|_| body.into()))
}

/// The answer, once it lacks no node or shard.
fn whole(nodes: &Nodes, node: u64, user: &str, part: &str) -> Value {
    eventually("all nodes and shards answer", LIMIT, || {
        Some(fetch(nodes, node, user, part).1).filter(|data| data["missing"] == json!([]))
    })
}

/// These fields of each row.
fn columns(rows: &Value, names: &[&str]) -> Value {
    let row = |row: &Value| names.iter().map(|name| row[name].clone()).collect::<Value>();
    rows.as_array().expect("rows").iter().map(row).collect()
}

fn fill(client: &mut Client) {
    let sets = (0..300).map(|n| words(&["SET", &format!("shop:user:{n}:cart"), &"x".repeat(1000)]));
    let mut requests: Vec<Vec<String>> = sets.collect();
    requests.extend([
        words(&["SET", "secret:plan", &"x".repeat(200_000)]),
        words(&[
            "RPUSH",
            "shop:\x1b[2J<b>é",
            &"x".repeat(50_000),
            &"x".repeat(50_000),
        ]),
        words(&["SET", &"k".repeat(20_000), &"x".repeat(30_000)]),
        words(&["SELECT", "3"]),
        words(&["SET", "shop:old", &"x".repeat(20_000)]),
    ]);
    let replies = client.pipeline(&requests).expect("the node is up");
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))));
    // Writes to several shards are answered before each shard has applied their commit. DBSIZE waits for that, and a count of keys doesn't.
    for select in ["SELECT 0", "SELECT 3"] {
        say(client, select);
        say(client, "DBSIZE");
    }
}

/// Each shard has one replica, so every node lacks some.
#[test]
fn keys_are_counted_over_all_shards_and_only_those_that_the_user_may_read() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("\nreplication = 3\n", "\nreplication = 1\n"));
    let mut client = nodes.client(1);
    fill(&mut client);
    say(
        &mut client,
        "ACL SETUSER shop on >secret %R~shop:* %W~secret:* +quorate +scan",
    );
    say(&mut client, "ACL SETUSER plain on >secret ~* +quorate|status");
    let all = whole(&nodes, 2, "default", "keys");
    assert_eq!((&all["keys"], &all["restricted"]), (&json!(304), &json!(false)));
    let largest = json!([
        ["secret:plan", false, 0, "string", null],
        ["shop:\\x1b[2J<b>\\xc3\\xa9", false, 0, "list", 2],
        ["k".repeat(128), true, 0, "string", null],
        ["shop:old", false, 3, "string", null],
    ]);
    let shown = columns(&all["largest"], &["key", "truncated", "db", "type", "elements"]);
    assert_eq!(json!(shown.as_array().expect("rows")[..4]), largest);
    let usage = say(&mut nodes.client(1), "MEMORY USAGE secret:plan").number();
    assert_eq!(all["largest"][0]["bytes"].as_i64(), usage);
    let prefixes = json!([
        ["shop:", 0, 301],
        ["shop:user:", 0, 300],
        ["secret:", 0, 1],
        ["", 0, 1],
        ["shop:", 3, 1]
    ]);
    assert_eq!(columns(&all["prefixes"], &["prefix", "db", "keys"]), prefixes);

    let own = whole(&nodes, 3, "shop", "keys");
    assert!(
        !own.to_string().contains("secret") && !own.to_string().contains("kkk"),
        "{own}"
    );
    let bytes = |row: usize| all["prefixes"][row]["bytes"].as_u64().expect("bytes");
    assert_eq!(
        columns(&json!([own]), &["keys", "bytes", "restricted"]),
        json!([[302, bytes(0) + bytes(4), true]])
    );
    assert_eq!(fetch(&nodes, 3, "plain", "keys").0, 403);

    let (code, text) = run(&nodes, 1, &["keys"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.contains("304 keys take") && text.contains("shop:\\x1b[2J") && !text.contains('\x1b'),
        "{text}"
    );
    let has = |node, group: &str| group_of(&nodes.status(node).expect("the node is up"), group).is_some();
    let home = NODES
        .into_iter()
        .find(|&node| has(node, "coordinator-0"))
        .expect("a node has it");
    let lost = (0..4)
        .map(|n| format!("shard-{n}"))
        .find(|shard| !has(home, shard))
        .expect("another node has a shard");
    let holder = NODES.into_iter().find(|&node| has(node, &lost));
    nodes.kill(holder.expect("a node has it"));
    let (code, text) = run(&nodes, home, &["keys"]);
    assert!(
        code == Some(3) && text.contains(&format!("{lost} (no answer)")),
        "{text}"
    );
}

#[test]
fn clients_have_their_totals_and_the_busiest_of_all_nodes_come_first() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    let value = "x".repeat(300_000);
    let requests = [
        &["SET", "k", &value][..],
        &["BLPOP", "none", "0.01"],
        &["GET", "k"],
        &["CLIENT", "INFO"],
    ];
    let replies = client
        .pipeline(&requests.map(words)[..3])
        .expect("the node is up");
    assert_eq!(replies[1], Reply::NilArray);
    let sent: usize = requests.iter().map(|request| encode(request).len()).sum();
    let received = format!("+OK\r\n*-1\r\n$300000\r\n{value}\r\n").len();
    let info = say(&mut client, "CLIENT INFO").text().expect("a line");
    assert!(
        info.ends_with(&format!(
            " lib-ver= tot-net-in={sent} tot-net-out={received} tot-cmds=3\n"
        )),
        "{info}"
    );

    say(&mut client, "ACL SETUSER blind on >secret ~* +quorate");
    assert_eq!(fetch(&nodes, 1, "blind", "clients").0, 403);
    say(&mut client, "AUTH blind secret");
    assert!(refusal(&mut client, &["QUORATE", "CLIENTS"]).contains("'client|list'"));

    let (is_over, began) = (AtomicBool::new(false), now());
    std::thread::scope(|scope| {
        for node in [2, 3] {
            let (mut client, is_over) = (nodes.client(node), &is_over);
            scope.spawn(move || {
                say(&mut client, "CLIENT SETNAME <pool>");
                while !is_over.load(Ordering::Relaxed) && now() - began < LIMIT {
                    say(&mut client, "STRLEN k");
                }
            });
        }
        let expected = json!(["127.0.0.1", "<pool>", "default", [2, 3], 2, "strlen"]);
        eventually("the pool is the busiest client", LIMIT, || {
            let data = whole(&nodes, 1, "default", "clients");
            let shown = columns(
                &data["clients"],
                &["host", "name", "user", "nodes", "connections", "last_command"],
            );
            (shown[0] == expected && data["clients"][0]["commands_per_s"].as_u64() > Some(0)).then_some(())
        });
        eventually("the command names it", LIMIT, || {
            let (code, text) = run(&nodes, 1, &["clients"]);
            (code == Some(0) && text.contains("<pool>")).then_some(())
        });
        is_over.store(true, Ordering::Relaxed);
    });
}

/// Waits for an event with this text, which the given nodes have seen. Returns all events, the oldest first.
fn wait_for_event(nodes: &Nodes, text: &str, seen_by: &[u64]) -> Vec<String> {
    let data = eventually(text, LIMIT, || {
        let data = fetch(nodes, 1, "default", "events").1;
        let is_it = |event: &Value| event["text"] == text && event["seen_by"] == json!(seen_by);
        data["events"].as_array()?.iter().any(is_it).then_some(data)
    });
    let events = data["events"].as_array().expect("events").iter().rev();
    events
        .map(|event| event["text"].as_str().expect("a text").into())
        .collect()
}

#[test]
fn events_of_all_nodes_are_listed_once_and_outlive_the_node_that_they_are_about() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let leads = |group: &String| nodes.leader(1, group) == Some(3);
    let led = eventually("node 3 leads a shard", LIMIT, || {
        (0..4).map(|n| format!("shard-{n}")).find(leads)
    });
    let mut client = nodes.client(2);
    say(&mut client, "CONFIG SET never-evict hidden:*");
    say(&mut client, "ACL SETUSER <ann> on >secret ~hidden:* +quorate");
    say(&mut client, "QUORATE BACKUP DONE 1000");
    let (setting, user) = ("never-evict is set to \"hidden:*\"", "user \"<ann>\" was created");
    let backup = "the backup of 1970-01-01T00:00:01.000Z is complete";
    wait_for_event(&nodes, user, &[1, 2, 3]);
    wait_for_event(&nodes, backup, &[1, 2, 3]);
    let limited = whole(&nodes, 3, "<ann>", "events").to_string();
    assert!(
        limited.contains("node 3 has started") && !limited.contains("hidden") && !limited.contains("ann>"),
        "{limited}"
    );
    assert!(refusal(&mut client, &["QUORATE", "EVENTS", "0"]).contains("positive integer"));

    nodes.kill(3);
    wait_for_event(&nodes, "node 3 is unreachable", &[1, 2]);
    eventually("the new leader is listed", LIMIT, || {
        let (code, text) = run(&nodes, 2, &["events"]);
        let last = text
            .lines()
            .rfind(|line| line.contains(" now leads ") && line.contains(&led))?;
        let is_partial = code == Some(3) && text.contains("Without node 3 (no answer).");
        (is_partial && !last.contains("node 3 now")).then_some(())
    });
    assert_eq!(
        whole(&nodes, 1, "default", "keys")["keys"],
        0,
        "other replicas count"
    );

    nodes.start_node(3);
    let all = wait_for_event(&nodes, "node 3 is reachable again", &[1, 2]);
    let place = |text: &str| all.iter().rposition(|event| event.starts_with(text));
    assert!(place(user) < place("node 3 is unreachable"), "{all:#?}");
    for text in [setting, user, backup] {
        assert_eq!(all.iter().filter(|event| *event == text).count(), 1, "{all:#?}");
    }
    assert!(!all.concat().contains("secret"), "{all:#?}");
    assert_eq!(
        run(&nodes, 1, &["events", "-n", "2"])
            .1
            .lines()
            .take_while(|line| !line.is_empty())
            .count(),
        3
    );
}
