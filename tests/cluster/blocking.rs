//! Blocking commands: the order of clients at several nodes, keys on several shards, a leader's death, clients that disconnect.

use std::net::Shutdown;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wait::now;
use test_support::wire::{Client, Reply, encode, words};

pub const LONG: Duration = Duration::from_secs(30);
/// Longer than the messages of two clients can differ in delay.
const APART: Duration = Duration::from_millis(20);

/// A field of a node's `INFO`.
fn info(nodes: &Nodes, node: u64, name: &str) -> Option<u64> {
    let text = nodes.client(node).call(&["INFO"]).ok()?.text()?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.parse().ok()
}

/// Waits until the wait queues of all `living` nodes together have `count` entries.
pub fn wait_in_line(nodes: &Nodes, living: &[u64], count: u64) {
    eventually(&format!("{count} entries in the wait queues"), LONG, || {
        let in_line: Option<u64> = living.iter().map(|&node| info(nodes, node, "in_line")).sum();
        (in_line == Some(count)).then_some(())
    });
}

fn start() -> Nodes {
    Nodes::start(|text| text)
}

/// Opens a connection, sends a blocking request, and doesn't wait for the reply.
pub fn waiting(nodes: &Nodes, node: u64, request: &[&str]) -> Client {
    let mut client = nodes.client(node);
    client.wait_for(LONG).expect("a time-out can be set");
    client.send(&encode(request)).expect("the node is up");
    client
}

fn bulks(parts: &[&str]) -> Reply {
    Reply::Array(
        parts
            .iter()
            .map(|part| Reply::Bulk(part.as_bytes().to_vec()))
            .collect(),
    )
}

pub fn answer(client: &mut Client) -> Reply {
    client.receive().expect("an answer")
}

#[test]
fn the_longest_waiting_client_is_served_first_across_nodes() {
    let nodes = start();
    let mut clients = Vec::new();
    for n in 0..9_u64 {
        clients.push(waiting(&nodes, NODES[n as usize % 3], &["BLPOP", "queue", "0"]));
        wait_in_line(&nodes, &NODES, n + 1);
    }
    let mut pusher = nodes.client(1);
    for (n, client) in clients[..4].iter_mut().enumerate() {
        let element = format!("element {n}");
        assert_eq!(
            pusher.call(&["RPUSH", "queue", &element]).ok(),
            Some(Reply::Int(1))
        );
        assert_eq!(answer(client), bulks(&["queue", &element]), "client {n}");
    }
    // Pushes more elements than there are waiting clients: the rest stays in the list.
    let many = ["RPUSH", "queue", "a", "b", "c", "d", "e", "f", "g"];
    assert_eq!(pusher.call(&many).ok(), Some(Reply::Int(7)));
    let mut got: Vec<Reply> = clients[4..].iter_mut().map(answer).collect();
    let element = |reply: &Reply| match reply {
        Reply::Array(parts) => parts[1].text(),
        _ => None,
    };
    got.sort_by_key(element);
    let wanted: Vec<Reply> = ["a", "b", "c", "d", "e"]
        .iter()
        .map(|e| bulks(&["queue", e]))
        .collect();
    assert_eq!(got, wanted);
    assert_eq!(
        pusher.call(&["LRANGE", "queue", "0", "-1"]).ok(),
        Some(bulks(&["f", "g"]))
    );
    wait_in_line(&nodes, &NODES, 0);
}

#[test]
fn clients_that_disconnect_at_once_leave_the_wait_queues_empty() {
    let nodes = start();
    let keys = nodes.key_per_shard("k");
    let wait: Vec<&str> = std::iter::once("BLPOP")
        .chain(keys.iter().map(String::as_str))
        .chain(["0"])
        .collect();
    for _ in 0..100 {
        for node in NODES {
            drop(waiting(&nodes, node, &wait));
        }
    }
    wait_in_line(&nodes, &NODES, 0);
    let mut last = waiting(&nodes, 3, &wait);
    wait_in_line(&nodes, &NODES, keys.len() as u64);
    let mut pusher = nodes.client(1);
    assert_eq!(pusher.call(&["RPUSH", &keys[1], "x"]).ok(), Some(Reply::Int(1)));
    assert_eq!(answer(&mut last), bulks(&[&keys[1], "x"]));
}

#[test]
fn blpop_notices_every_way_of_creating_a_list() {
    let nodes = start();
    let keys = nodes.key_per_shard("k");
    let [here, there] = [keys[0].as_str(), keys[1].as_str()];
    let mut other = nodes.client(2);
    let ways: [(&[&[&str]], Reply); 7] = [
        (&[&["LPUSH", here, "x"]], bulks(&[here, "x"])),
        (
            &[&["RPUSH", "old", "x"], &["RENAME", "old", there]],
            bulks(&[there, "x"]),
        ),
        (
            &[&["RPUSH", "old", "x"], &["LMOVE", "old", here, "LEFT", "LEFT"]],
            bulks(&[here, "x"]),
        ),
        (
            &[&["RPUSH", "old", "x"], &["COPY", "old", there], &["DEL", "old"]],
            bulks(&[there, "x"]),
        ),
        // A key of another type doesn't wake the client.
        (
            &[&["SET", here, "x"], &["DEL", here], &["RPUSH", there, "y"]],
            bulks(&[there, "y"]),
        ),
        (
            &[
                &["MULTI"],
                &["SET", "a", "1"],
                &["RPUSH", here, "x"],
                &["SET", "b", "1"],
                &["EXEC"],
            ],
            bulks(&[here, "x"]),
        ),
        // A list that is deleted in the same transaction wakes nobody.
        (
            &[
                &["MULTI"],
                &["RPUSH", here, "x"],
                &["DEL", here],
                &["EXEC"],
                &["RPUSH", here, "y"],
            ],
            bulks(&[here, "y"]),
        ),
    ];
    for (requests, wanted) in ways {
        let mut client = waiting(&nodes, 1, &["BLPOP", here, there, "0"]);
        wait_in_line(&nodes, &NODES, 2);
        for request in requests {
            let reply = other.call(request).expect("the node is up");
            assert!(!matches!(reply, Reply::Error(_)), "{request:?}: {reply:?}");
        }
        assert_eq!(answer(&mut client), wanted, "{requests:?}");
        wait_in_line(&nodes, &NODES, 0);
        assert_eq!(
            other.call(&["EXISTS", here, there, "old"]).ok(),
            Some(Reply::Int(0)),
            "{requests:?}"
        );
    }
}

#[test]
fn every_blocking_command_works_with_keys_on_several_shards() {
    let nodes = start();
    let keys = nodes.key_per_shard("k");
    let [one, two] = [keys[0].as_str(), keys[1].as_str()];
    let mut other = nodes.client(3);
    let pair = |key: &str, inner: Reply| Reply::Array(vec![Reply::Bulk(key.as_bytes().to_vec()), inner]);
    let cases: [(&[&str], &[&str], Reply); 8] = [
        (
            &["BRPOP", one, two, "0"],
            &["RPUSH", two, "a"],
            bulks(&[two, "a"]),
        ),
        (
            &["BLMOVE", one, two, "LEFT", "RIGHT", "0"],
            &["RPUSH", one, "a"],
            Reply::Bulk(b"a".to_vec()),
        ),
        (
            &["BRPOPLPUSH", one, two, "0"],
            &["RPUSH", one, "b"],
            Reply::Bulk(b"b".to_vec()),
        ),
        (
            &["BLMPOP", "0", "2", one, "empty", "RIGHT", "COUNT", "2"],
            &["RPUSH", one, "a", "b", "c"],
            pair(one, bulks(&["c", "b"])),
        ),
        (
            &["BZPOPMIN", "z1", "z2", "0"],
            &["ZADD", "z2", "1.5", "m"],
            bulks(&["z2", "m", "1.5"]),
        ),
        (
            &["BZPOPMAX", "z1", "z2", "0"],
            &["ZADD", "z1", "1", "m", "2", "n"],
            bulks(&["z1", "n", "2"]),
        ),
        (
            &["BZMPOP", "0", "2", "z3", "z4", "MAX", "COUNT", "9"],
            &["ZADD", "z4", "1", "m", "2", "n"],
            pair("z4", Reply::Array(vec![bulks(&["n", "2"]), bulks(&["m", "1"])])),
        ),
        (
            &["BLPOP", "empty", one, "0"],
            &["SET", "unrelated", "1"],
            bulks(&[one, "a"]),
        ),
    ];
    for (request, push, wanted) in cases {
        let there = request[0] == "BLPOP";
        let mut client = waiting(&nodes, 2, request);
        if !there {
            eventually("blocked", LONG, || {
                (info(&nodes, 2, "blocked_clients")? == 1).then_some(())
            });
        }
        other.call(push).expect("the node is up");
        assert_eq!(answer(&mut client), wanted, "{request:?}");
    }
    assert_eq!(
        other.call(&["LRANGE", two, "0", "-1"]).ok(),
        Some(bulks(&["b", "a"]))
    );
    wait_in_line(&nodes, &NODES, 0);
}

#[test]
fn a_disconnected_client_takes_no_element_and_client_unblock_ends_a_wait() {
    let nodes = start();
    let mut other = nodes.client(1);
    for node in NODES {
        drop(waiting(&nodes, node, &["BLPOP", "queue", "0"]));
    }
    let gone = waiting(&nodes, 2, &["BLPOP", "queue", "0"]);
    let mut told = waiting(&nodes, 3, &["CLIENT", "ID"]);
    let id = answer(&mut told).number().expect("an id").to_string();
    told.send(&encode(&["BLMOVE", "queue", "other", "LEFT", "LEFT", "0"]))
        .expect("the node is up");
    wait_in_line(&nodes, &NODES, 2);
    drop(gone);
    wait_in_line(&nodes, &NODES, 1);
    let mut third = nodes.client(3);
    assert_eq!(third.call(&["CLIENT", "UNBLOCK", &id]).ok(), Some(Reply::Int(1)));
    assert_eq!(answer(&mut told), Reply::NilArray);
    assert_eq!(
        third.call(&["CLIENT", "UNBLOCK", &id]).ok(),
        Some(Reply::Int(0)),
        "the client is no longer blocked"
    );
    told.send(&encode(&["BLPOP", "queue", "0"]))
        .expect("the node is up");
    wait_in_line(&nodes, &NODES, 1);
    assert_eq!(
        third.call(&["CLIENT", "UNBLOCK", &id, "ERROR"]).ok(),
        Some(Reply::Int(1))
    );
    assert!(matches!(answer(&mut told), Reply::Error(text) if text.starts_with("UNBLOCKED")));
    told.send(&encode(&["BLPOP", "queue", "0"]))
        .expect("the node is up");
    wait_in_line(&nodes, &NODES, 1);
    assert_eq!(
        third.call(&["CLIENT", "KILL", "ID", &id]).ok(),
        Some(Reply::Int(1))
    );
    assert!(told.receive().is_err(), "it was killed");
    wait_in_line(&nodes, &NODES, 0);
    assert_eq!(other.call(&["RPUSH", "queue", "x"]).ok(), Some(Reply::Int(1)));
    assert_eq!(
        other.call(&["LRANGE", "queue", "0", "-1"]).ok(),
        Some(bulks(&["x"]))
    );
}

#[test]
fn blocking_commands_do_not_wait_in_multi_and_delay_later_pipelined_requests() {
    let nodes = start();
    let mut client = nodes.client(1);
    let reply = client.multi(&[
        words(&["BLPOP", "q", "0"]),
        words(&["BLMOVE", "q", "r", "LEFT", "LEFT", "0"]),
    ]);
    assert_eq!(reply.ok(), Some(Reply::Array(vec![Reply::NilArray, Reply::Nil])));
    let ahead = [
        &["SET", "before", "1"][..],
        &["BLPOP", "q", "0"],
        &["GET", "after"],
        &["BLPOP", "q", "0.05"],
    ];
    let bytes: Vec<u8> = ahead.iter().flat_map(|request| encode(request)).collect();
    client.send(&bytes).expect("the node is up");
    assert!(answer(&mut client).is_ok(), "BLPOP delays no earlier request");
    wait_in_line(&nodes, &NODES, 1);
    let mut other = nodes.client(2);
    assert!(
        other
            .call(&["SET", "after", "set meanwhile"])
            .is_ok_and(|reply| reply.is_ok())
    );
    assert_eq!(other.call(&["RPUSH", "q", "x"]).ok(), Some(Reply::Int(1)));
    assert_eq!(answer(&mut client), bulks(&["q", "x"]));
    assert_eq!(answer(&mut client), Reply::Bulk(b"set meanwhile".to_vec()));
    assert_eq!(answer(&mut client), Reply::NilArray, "BLPOP timed out");
    for (request, error) in [
        (
            &["BLPOP", "q", "soon"][..],
            "ERR timeout is not a float or out of range",
        ),
        (&["BLPOP", "q", "-1"], "ERR timeout is negative"),
        (&["BLMOVE", "q", "r", "UP", "LEFT", "0"], "ERR syntax error"),
        (
            &["BLPOP", "before", "0"],
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
    ] {
        assert_eq!(
            client.call(request).ok(),
            Some(Reply::Error(error.into())),
            "{request:?}"
        );
    }
}

#[test]
fn blocked_clients_keep_their_order_when_the_leader_is_killed() {
    allow_elections();
    let mut nodes = start();
    let key = nodes.key_per_shard("k").remove(0);
    let leader = nodes.confirmed_leader(1, "shard-0");
    let living: Vec<u64> = NODES.into_iter().filter(|&node| node != leader).collect();
    let mut clients = Vec::new();
    for n in 0..6_u64 {
        clients.push(waiting(&nodes, living[n as usize % 2], &["BLPOP", &key, "0"]));
        wait_in_line(&nodes, &NODES, n + 1);
        // The next leader orders the clients by how long each has waited, so the waits must differ clearly.
        let came = now();
        eventually("the next client may come", LONG, || {
            (came.elapsed() >= APART).then_some(())
        });
    }
    let lost = waiting(&nodes, leader, &["BLPOP", &key, "0"]);
    wait_in_line(&nodes, &NODES, 7);
    nodes.kill(leader);
    drop(lost);
    wait_in_line(&nodes, &living, 6);
    let mut pusher = nodes.client(living[0]);
    for (n, client) in clients.iter_mut().enumerate() {
        let element = n.to_string();
        let pushed = eventually("pushed", LONG, || {
            pusher.call(&["RPUSH", &key, &element]).ok()?.number()
        });
        assert_eq!(pushed, 1);
        assert_eq!(answer(client), bulks(&[&key, &element]), "client {n}");
    }
}

#[test]
fn clients_of_a_killed_node_leave_the_wait_queues() {
    allow_elections();
    let mut nodes = start();
    let key = nodes.key_per_shard("k").remove(0);
    let leader = nodes.confirmed_leader(1, "shard-0");
    let others: Vec<u64> = NODES.into_iter().filter(|&node| node != leader).collect();
    let first = waiting(&nodes, others[0], &["BLPOP", &key, "0"]);
    wait_in_line(&nodes, &NODES, 1);
    let mut second = waiting(&nodes, others[1], &["BLPOP", &key, "0"]);
    wait_in_line(&nodes, &NODES, 2);
    nodes.kill(others[0]);
    drop(first);
    wait_in_line(&nodes, &[leader, others[1]], 1);
    assert_eq!(
        nodes.client(leader).call(&["RPUSH", &key, "x"]).ok(),
        Some(Reply::Int(1))
    );
    assert_eq!(answer(&mut second), bulks(&[&key, "x"]));
}

#[test]
fn a_write_behind_the_push_does_not_take_the_element_of_a_blocked_client() {
    let nodes = start();
    let keys = nodes.key_per_shard("q");
    let (mut blocked, mut pusher) = (nodes.client(2), nodes.client(3));
    let (list, other) = (keys[0].as_str(), keys[1].as_str());
    let takers: [(&[&str], Reply); 3] = [
        (&["LPOP", list], Reply::Nil),
        (&["DEL", list], Reply::Int(0)),
        (&["LREM", list, "0", "job"], Reply::Int(0)),
    ];
    for (taker, finds) in takers {
        for wait in [&["BLPOP", list, "20"][..], &["BLPOP", other, list, "20"]] {
            wait_in_line(&nodes, &NODES, 0);
            blocked.send(&encode(wait)).expect("the node is up");
            wait_in_line(&nodes, &NODES, wait.len() as u64 - 2);
            let pipeline = [encode(&["RPUSH", list, "job"]), encode(taker)].concat();
            pusher.send(&pipeline).expect("the node is up");
            let replies = [(); 2].map(|()| pusher.receive().expect("the node is up"));
            assert_eq!(
                replies,
                [Reply::Int(1), finds.clone()],
                "{taker:?} beside {wait:?}"
            );
            assert_eq!(blocked.receive().expect("the node is up"), bulks(&[list, "job"]));
        }
    }
}

#[test]
fn an_xadd_that_trims_does_not_take_the_entry_of_a_blocked_client() {
    let nodes = start();
    let mut pusher = nodes.client(3);
    let created = pusher.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    assert!(created.expect("the node is up").is_ok());
    let read = "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >";
    for (id, trim) in [("1-1", ["MAXLEN", "0"]), ("2-1", ["minid", "9"])] {
        wait_in_line(&nodes, &NODES, 0);
        let mut blocked = waiting(&nodes, 2, &read.split(' ').collect::<Vec<_>>());
        wait_in_line(&nodes, &NODES, 1);
        let next = format!("{id}0");
        let adds = [
            words(&["XADD", "s", id, "f", "v"]),
            words(&["XADD", "s", trim[0], trim[1], &next, "f", "w"]),
        ];
        pusher.pipeline(&adds).expect("the node is up");
        let entry = Reply::Array(vec![Reply::Bulk(id.into()), bulks(&["f", "v"])]);
        let stream = Reply::Array(vec![Reply::Bulk("s".into()), Reply::Array(vec![entry])]);
        assert_eq!(answer(&mut blocked), Reply::Array(vec![stream]), "{trim:?}");
    }
}

#[test]
fn a_push_that_would_merge_with_a_woken_clients_element_waits_for_that_client() {
    let nodes = start();
    let mut pusher = nodes.client(3);
    let created = pusher.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    assert!(created.expect("the node is up").is_ok());
    let split = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    for (wait, push) in [
        ("BZPOPMIN z 20", "ZADD z 0 marker"),
        (
            "XREADGROUP GROUP g c BLOCK 20000 STREAMS s >",
            "XADD s MAXLEN 1 * f v",
        ),
    ] {
        wait_in_line(&nodes, &NODES, 0);
        let mut blocked = [1, 2].map(|node| waiting(&nodes, node, &split(wait)));
        wait_in_line(&nodes, &NODES, 2);
        let pushes = [words(&split(push)), words(&split(push))];
        let replies = pusher.pipeline(&pushes).expect("the node is up");
        assert_ne!(replies[1], Reply::Int(0), "the second push adds an element, too");
        for client in &mut blocked {
            assert!(
                matches!(answer(client), Reply::Array(found) if !found.is_empty()),
                "{wait}"
            );
        }
    }
}

#[test]
fn after_a_half_close_a_blocking_command_is_answered_unless_it_has_no_effect() {
    let nodes = start();
    let mut other = nodes.client(1);
    let mut call = |request: &[&str]| other.call(request).expect("the node is up");
    let finish = |node, request: &[&str]| {
        let mut client = waiting(&nodes, node, request);
        client.send(&encode(&["PING"])).expect("the node is up");
        let socket = client.sender().expect("the socket is open");
        socket.shutdown(Shutdown::Write).expect("the socket is open");
        std::iter::from_fn(|| client.receive().ok()).count()
    };
    call(&["XADD", "s", "1-1", "f", "v"]);
    for node in NODES.repeat(10) {
        assert_eq!(finish(node, &["XREAD", "BLOCK", "0", "STREAMS", "s", "0"]), 2);
        assert_eq!(finish(node, &["XREAD", "BLOCK", "0", "STREAMS", "s", "1-1"]), 0);
        call(&["RPUSH", "from", "job"]);
        let replies = finish(node, &["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
        let is_moved = call(&["DEL", "to"]) == Reply::Int(1);
        assert_eq!(replies, if is_moved { 2 } else { 0 });
    }
}

#[test]
fn the_element_of_a_transaction_over_shards_goes_to_the_blocked_client() {
    let nodes = start();
    let keys = nodes.key_per_shard("q");
    let (list, other, mut pusher) = (keys[0].as_str(), keys[1].as_str(), nodes.client(3));
    for _ in 0..5 {
        wait_in_line(&nodes, &NODES, 0);
        let mut blocked = waiting(&nodes, 2, &["BLPOP", list, "20"]);
        wait_in_line(&nodes, &NODES, 1);
        let push: [&[&str]; 5] = [
            &["MULTI"],
            &["INCR", other],
            &["RPUSH", list, "job"],
            &["EXEC"],
            &["LPOP", list],
        ];
        let replies = pusher.pipeline(&push.map(words)).expect("the node is up");
        assert_eq!(replies.last(), Some(&Reply::Nil));
        assert_eq!(answer(&mut blocked), bulks(&[list, "job"]));
    }
}

#[test]
fn client_unblock_replies_1_only_if_the_client_gets_no_element() {
    let nodes = start();
    let (mut blocked, mut other) = (waiting(&nodes, 2, &["CLIENT", "ID"]), nodes.client(2));
    let id = answer(&mut blocked).number().expect("an id").to_string();
    for round in 0..20 {
        let key = format!("q{round}");
        wait_in_line(&nodes, &NODES, 0);
        blocked
            .send(&encode(&["BLPOP", &key, "0"]))
            .expect("the node is up");
        wait_in_line(&nodes, &NODES, 1);
        other.call(&["RPUSH", &key, "job"]).expect("the node is up");
        let unblocked = other.call(&["CLIENT", "UNBLOCK", &id]).expect("the node is up");
        let got = answer(&mut blocked);
        assert_eq!(unblocked, Reply::Int((got == Reply::NilArray).into()), "{got:?}");
    }
}

#[test]
fn the_element_that_swapdb_brings_goes_to_the_blocked_client() {
    let nodes = start();
    let mut pusher = nodes.client(3);
    for _ in 0..5 {
        wait_in_line(&nodes, &NODES, 0);
        let mut blocked = waiting(&nodes, 2, &["BLPOP", "q", "20"]);
        wait_in_line(&nodes, &NODES, 1);
        let push: [&[&str]; 5] = [
            &["SELECT", "1"],
            &["RPUSH", "q", "job"],
            &["SWAPDB", "0", "1"],
            &["SELECT", "0"],
            &["LPOP", "q"],
        ];
        let replies = pusher.pipeline(&push.map(words)).expect("the node is up");
        assert_eq!(replies.last(), Some(&Reply::Nil));
        assert_eq!(answer(&mut blocked), bulks(&["q", "job"]));
    }
}

#[test]
fn numbered_requests_yield_to_blocked_clients_without_being_aborted() {
    let nodes = start();
    let scripts = [
        "return redis.call('RPUSH', KEYS[1], 'job')",
        "return redis.call('LPOP', KEYS[1])",
    ];
    for round in 1..=10 {
        let (session, list) = (format!("{round:032x}"), format!("list:{round}"));
        let blocked = [1, 2].map(|node| waiting(&nodes, node, &["BLPOP", &list, "20"]));
        wait_in_line(&nodes, &NODES, 2);
        let call = |n: usize| {
            words(&[
                "QUORATE",
                "CALL",
                &session,
                &(n + 1).to_string(),
                "1",
                "EVAL",
                scripts[n % 2],
                "1",
                &list,
            ])
        };
        let replies = nodes
            .client(3)
            .pipeline(&(0..8).map(call).collect::<Vec<_>>())
            .expect("the node is up");
        assert!(
            !replies.iter().any(|reply| matches!(reply, Reply::Error(_))),
            "{replies:?}"
        );
        drop(blocked);
        wait_in_line(&nodes, &NODES, 0);
    }
}
