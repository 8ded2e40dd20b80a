//! `TXN LIST`, `INFO`, `STATUS`, `WAIT` and `RESOLVE` when an operator needs them: a participant has no quorum, the coordinator's
//! leader has died, or a gateway has died and left an id whose outcome nobody knows.

use std::collections::BTreeMap;
use std::process::Command;
use std::thread;
use std::time::Duration;

use quorate::base::{GroupId, RequestId, gateway_session};

use crate::cluster::failpoints::{COORDINATOR, wait_leaders};
use test_support::elections::allow_elections;
use test_support::nodes::failing::start_with_failing_leader;
use test_support::nodes::{NODES, Nodes, READY, one_coordinator};
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Fate, Reply, words};

const STARTS: usize = 10;
const SEEN: Duration = Duration::from_secs(3);

type Fields = BTreeMap<String, Reply>;

/// Reads a RESP2 map, whose names and values alternate.
fn fields(reply: &Reply) -> Fields {
    let Reply::Array(items) = reply else {
        panic!("not a map: {reply:?}");
    };
    let pair = |pair: &[Reply]| (pair[0].text().expect("a name"), pair[1].clone());
    items.chunks(2).map(pair).collect()
}

fn texts(reply: &Reply) -> Vec<String> {
    let Reply::Array(items) = reply else {
        panic!("not an array: {reply:?}");
    };
    items.iter().filter_map(Reply::text).collect()
}

fn rows(reply: &Reply) -> Vec<Fields> {
    let Reply::Array(items) = reply else {
        panic!("not an array: {reply:?}");
    };
    items.iter().map(fields).collect()
}

fn list(client: &mut Client) -> Vec<Fields> {
    rows(&client.call(&["TXN", "LIST"]).expect("the node is up"))
}

fn in_state<'a>(rows: &'a [Fields], state: &str) -> Option<&'a Fields> {
    let state = Reply::Bulk(state.into());
    rows.iter().find(|row| row.get("state") == Some(&state))
}

fn id_of(row: &Fields) -> String {
    row["id"].text().expect("an id")
}

fn waits_for(row: &Fields, what: &str) -> bool {
    texts(&row["waits-for"]).iter().any(|wait| wait.starts_with(what))
}

/// The reply to `TXN sub id …`; of an error, its code.
fn word(client: &mut Client, request: &[&str]) -> String {
    let request: Vec<&str> = std::iter::once("TXN").chain(request.iter().copied()).collect();
    match client.call(&request).expect("the node is up") {
        Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_string(),
        reply => reply.text().unwrap_or_else(|| panic!("{request:?}: {reply:?}")),
    }
}

/// Runs `quorate txn …` against a node. Returns the exit code and the output.
fn cli(nodes: &Nodes, node: u64, args: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .arg("txn")
        .args(args)
        .args(["--node", &nodes.address(node).to_string()])
        .output()
        .expect("quorate can be run");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    (
        output.status.code(),
        said + &String::from_utf8_lossy(&output.stderr),
    )
}

/// Starts a cluster without replication: killing a node takes the quorum from exactly those groups that live on it.
fn scattered() -> Nodes {
    for _ in 0..STARTS {
        let mut nodes = Nodes::prepare(|text| {
            let text = text.replace("replication = 3", "replication = 1");
            let text = text.replace("# request_ms = 10000", "request_ms = 4000");
            text.replace("# txn_ms = 5000", "txn_ms = 4000")
        });
        for node in NODES {
            nodes.launch(node, None);
        }
        let joined = |node| {
            let said = nodes.said(node);
            let line = said.lines().find(|line| line.contains("joined"))?;
            Some(line.ends_with("true"))
        };
        let refilling = NODES.map(|node| eventually("a node joins", READY, || joined(node)));
        // A node that joined late waits to be refilled from other replicas, and without replication there are none: start again.
        if refilling.contains(&true) {
            continue;
        }
        for node in NODES {
            nodes.wait_ready(node);
            nodes.wait_member(node);
        }
        return nodes;
    }
    panic!("in {STARTS} starts, some node always joined late");
}

/// Returns a node that holds a shard but not the coordinator, the coordinator's node, and a shard on the first node.
fn victim_of(nodes: &Nodes) -> (u64, u64, u16) {
    let placement = nodes.config.placement();
    let coordinator = placement[&COORDINATOR][0];
    let shards = 0..nodes.config.ring().shards();
    let other = |&shard: &u16| placement[&GroupId::Shard(shard)][0] != coordinator;
    let shard = shards.into_iter().find(other).expect("shards are spread");
    (placement[&GroupId::Shard(shard)][0], coordinator, shard)
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn txn_commands_name_a_participant_without_quorum_and_invent_no_outcome() {
    allow_elections();
    let mut nodes = scattered();
    let (victim, gateway, shard) = victim_of(&nodes);
    let keys = nodes.key_per_shard("stuck");
    let here = |key: &&String| {
        let shard = nodes.config.ring().shard_of(key.as_bytes());
        nodes.config.placement()[&GroupId::Shard(shard)][0] == gateway
    };
    let (lost, held) = (
        keys[usize::from(shard)].clone(),
        keys.iter().find(here).expect("shards are spread").clone(),
    );
    let mut client = nodes.client(gateway);
    nodes.kill(victim);
    let mset = || vec![words(&["MSET", &lost, "new", &held, "new"])];
    let (id, fate) = thread::scope(|scope| {
        let [mut one, mut two, mut three] = [(); 3].map(|()| nodes.client(gateway));
        let asking = scope.spawn(move || one.pipeline(&mset()).map(|mut replies| replies.remove(0)));
        let stuck = eventually("a transaction waits for the dead shard's vote", SEEN, || {
            let row = in_state(&list(&mut client), "staged")?.clone();
            waits_for(&row, &format!("vote of shard-{shard}")).then_some(row)
        });
        let id = id_of(&stuck);
        let participants = texts(&stuck["participants"]);
        assert!(participants.contains(&format!("shard-{shard}")), "{stuck:?}");
        assert_eq!(participants.len(), 2, "{stuck:?}");
        assert_eq!(stuck["coordinator"].text(), Some(COORDINATOR.to_string()));
        assert!(
            stuck["age-ms"].number().is_some_and(|age| age < 10_000),
            "{stuck:?}"
        );

        // Two more wait for it: a transaction at the coordinator, and a plain request at the shard.
        scope.spawn(move || two.pipeline(&mset()));
        let parked = held.clone();
        scope.spawn(move || three.call(&["APPEND", &parked, "."]));
        eventually("TXN LIST says what the others wait for", SEEN, || {
            let rows = list(&mut client);
            let queued = in_state(&rows, "queued")?;
            let parked = in_state(&rows, "parked")?;
            let lock = format!("lock on key '{held}' held by {id}");
            (waits_for(queued, &format!("turn after {id}")) && waits_for(parked, &lock)).then_some(())
        });
        let silent: Vec<Fields> = list(&mut client);
        let silent = silent.iter().filter(|row| row.contains_key("error"));
        let silent: Vec<String> = silent.filter_map(|row| row["group"].text()).collect();
        assert!(silent.contains(&format!("shard-{shard}")), "{silent:?}");
        let (code, said) = cli(&nodes, gateway, &["list"]);
        assert_eq!(code, Some(1), "a group did not answer: {said}");
        assert!(
            said.contains(&id) && said.contains(&format!("shard-{shard}: CLUSTERDOWN")),
            "{said}"
        );

        let info = fields(&client.call(&["TXN", "INFO", &id]).expect("the node is up"));
        assert_eq!(info["outcome"].text(), Some("unknown-yet".into()));
        let groups = rows(&info["groups"]);
        assert_eq!(
            in_state(&groups, "prepared")
                .map(|row| row["participants"].clone())
                .map(|p| texts(&p).len()),
            Some(1)
        );
        assert_eq!(word(&mut client, &["STATUS", &id]), "unknown-yet");
        let start = now();
        assert_eq!(word(&mut client, &["WAIT", &id, "6000"]), "unknown-yet");
        let waited = start.elapsed();
        let limits = Duration::from_secs(6)..Duration::from_secs(8);
        assert!(limits.contains(&waited), "it waited {waited:?}");
        (id, asking.join().expect("the client lives"))
    });
    // Only the dead shard knows whether it has prepared, so the outcome must stay open.
    assert_eq!(word(&mut client, &["RESOLVE", &id]), "unknown-yet");
    assert_eq!(
        cli(&nodes, gateway, &["wait", &id, "--ms", "100"]),
        (Some(3), "unknown-yet\n".into())
    );
    assert_eq!(Fate::of(fate), Fate::Open(id.clone()));

    let (outcome, waited) = thread::scope(|scope| {
        let mut waiting = nodes.client(gateway);
        let asked = id.clone();
        let waiting = scope.spawn(move || {
            let start = now();
            (word(&mut waiting, &["WAIT", &asked, "30000"]), start.elapsed())
        });
        nodes.start_node(victim);
        waiting.join().expect("the client lives")
    });
    assert_ne!(outcome, "unknown-yet", "after {waited:?}");
    assert!(waited < Duration::from_secs(30), "it waited on");
    for ask in ["STATUS", "RESOLVE"] {
        assert_eq!(word(&mut client, &[ask, &id]), outcome);
    }
    let value = client.call(&["GET", &lost]).expect("the cluster is up");
    assert_eq!(
        value.text() == Some("new".into()),
        outcome == "committed",
        "{value:?}"
    );
}

/// Sends `request` under an id that the client has chosen.
fn once(client: &mut Client, id: RequestId, request: &[&str]) -> Fate {
    let (session, seq) = (format!("{:x}", id.session), id.seq.to_string());
    let numbered = client.call(&["QUORATE", "ONCE", &session, &seq, "0"]);
    assert!(numbered.as_ref().is_ok_and(Reply::is_ok), "{numbered:?}");
    Fate::of(client.call(request))
}

fn outcome_in_info(client: &mut Client, id: RequestId) -> Option<String> {
    let info = client
        .call(&["TXN", "INFO", &id.to_string()])
        .expect("the node is up");
    fields(&info)["outcome"].text()
}

fn clients_id(session: u128) -> RequestId {
    RequestId { session, seq: 5 }
}

/// The id of a plain client's write tells the next numbers of its gateway.
#[test]
fn nobody_aborts_the_numbers_that_a_gateway_has_yet_to_use() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("# request_ms = 10000", "request_ms = 5000"));
    let (mut writer, mut other) = (nodes.client(1), nodes.client(2));
    let said = |client: &mut Client, request: &[&str]| client.call(request).expect("the node is up");
    let mut signal_others = |signal| [2, 3].into_iter().for_each(|node| nodes.signal(node, signal));
    let used: RequestId = eventually("an outcome is unknown", 4 * READY, || {
        signal_others("STOP");
        let reply = said(&mut writer, &["SET", "{k}:lost", "1"]);
        signal_others("CONT");
        let Reply::Error(why) = reply else { return None };
        why.strip_prefix("UNKNOWN ")?.split(' ').next()?.parse().ok()
    });
    assert_ne!(
        word(&mut other, &["WAIT", &used.to_string(), "20000"]),
        "unknown-yet"
    );
    for count in 1..=3 {
        let next = RequestId {
            seq: used.seq + count,
            ..used
        }
        .to_string();
        for question in ["STATUS", "RESOLVE"] {
            assert_eq!(word(&mut other, &[question, &next, "RECENT"]), "unknown-yet");
        }
        assert_eq!(said(&mut writer, &["INCR", "k"]), Reply::Int(count.cast_signed()));
        assert_eq!(word(&mut other, &["STATUS", &next]), "committed");
    }
}

#[test]
fn asking_for_the_status_of_an_unused_id_aborts_it_for_good() {
    let nodes = scattered();
    let mut client = nodes.client(1);
    for group in [COORDINATOR, GroupId::Shard(0), GroupId::Shard(3)] {
        let session = gateway_session(2, group, 77);
        let id = RequestId { session, seq: 5 };
        for _ in 0..2 {
            assert_eq!(
                outcome_in_info(&mut client, id),
                Some("unknown-yet".into()),
                "INFO decides nothing"
            );
        }
        assert_eq!(
            cli(&nodes, 1, &["status", &id.to_string()]),
            (Some(0), "aborted\n".into())
        );
        let taken = client.call(&["QUORATE", "ONCE", &format!("{session:x}"), "5", "0"]);
        assert!(
            matches!(taken, Ok(Reply::Error(_))),
            "a gateway's own session: {taken:?}"
        );
    }
    let mut other = nodes.client(3);
    let keys = nodes.key_per_shard("late");
    let late = |at: usize, client: &mut Client, request: &[&str]| {
        let id = clients_id(0xabc0 + at as u128);
        assert_eq!(outcome_in_info(client, id), Some("unknown-yet".into()));
        assert_eq!(word(client, &["STATUS", &id.to_string()]), "aborted");
        let fate = once(client, id, request);
        assert!(
            matches!(fate, Fate::Refused(_)),
            "{request:?} came late: {fate:?}"
        );
        assert_eq!(word(client, &["STATUS", &id.to_string()]), "aborted");
        assert_eq!(outcome_in_info(client, id), Some("aborted".into()));
    };
    for (at, key) in keys.iter().enumerate() {
        late(at, &mut other, &["SET", key, "late"]);
    }
    let mut mset = vec!["MSET"];
    mset.extend(keys.iter().flat_map(|key| [key.as_str(), "late"]));
    late(keys.len(), &mut other, &mset);
    for key in &keys {
        assert_eq!(
            client.call(&["GET", key]).ok(),
            Some(Reply::Nil),
            "{key} was written"
        );
    }
    // An executed request is reported as committed by both commands.
    for (at, request) in [vec!["SET", &keys[0], "1"], mset].iter().enumerate() {
        let id = clients_id(0xdef0 + at as u128);
        assert!(matches!(once(&mut other, id, request), Fate::Done(_)));
        for ask in ["RESOLVE", "STATUS"] {
            assert_eq!(
                word(&mut client, &[ask, &id.to_string()]),
                "committed",
                "{request:?}"
            );
        }
    }
    let id = clients_id(1).to_string();
    for wrong in [
        vec!["WAIT", &id, "60001"],
        vec!["WAIT", &id, "-1"],
        vec!["LIST", &id],
        vec!["STATUS", "1-1"],
    ] {
        assert_eq!(word(&mut client, &wrong), "ERR", "{wrong:?}");
    }
}

/// The groups that are up refuse the id from now on. The one that is down does not, so it can still execute a request with that id.
#[test]
fn an_unused_id_is_not_called_aborted_while_a_group_is_down() {
    allow_elections();
    let mut nodes = scattered();
    let (victim, gateway, shard) = victim_of(&nodes);
    let key = nodes.key_per_shard("open")[usize::from(shard)].clone();
    let mut client = nodes.client(gateway);
    let id = clients_id(0xabc);
    nodes.kill(victim);
    assert_eq!(word(&mut client, &["RESOLVE", &id.to_string()]), "unknown-yet");
    assert_eq!(word(&mut client, &["STATUS", &id.to_string()]), "CLUSTERDOWN");
    assert_eq!(
        word(&mut client, &["WAIT", &id.to_string(), "100"]),
        "unknown-yet"
    );
    assert_eq!(outcome_in_info(&mut client, id), Some("unknown-yet".into()));
    nodes.start_node(victim);
    let fate = once(&mut client, id, &["INCR", &key]);
    assert_eq!(fate, Fate::Done(Reply::Int(1)));
    for ask in ["STATUS", "RESOLVE"] {
        assert_eq!(word(&mut client, &[ask, &id.to_string()]), "committed");
    }
}

/// A coordinator's leader died when its attempt at a transaction was prepared. The next leader's attempt needs the same locks.
/// Here the participants would wait 20 s before they ask what became of the first attempt; RESOLVE finishes it at once.
#[test]
fn txn_resolve_finishes_a_prepared_transaction_at_once() {
    const TIMEOUT: Duration = Duration::from_secs(20);
    allow_elections();
    let mut nodes = Nodes::prepare(|text| {
        let text = one_coordinator(text).replace("# request_ms = 10000", "request_ms = 20000");
        let text = text.replace("# txn_ms = 5000", "txn_ms = 20000");
        text.replace("# recovery_ms = 1000", "recovery_ms = 20000")
    });
    assert_eq!(Duration::from_millis(nodes.config.timeouts.recovery_ms), TIMEOUT);
    let leader = start_with_failing_leader(&mut nodes, COORDINATOR, "txn-unstaged");
    let gateway = leader % 3 + 1;
    let keys = nodes.key_per_shard("held");
    let mut mset = words(&["MSET"]);
    mset.extend(keys.iter().flat_map(|key| words(&[key, "new"])));
    let start = now();
    thread::scope(|scope| {
        let mut asking = nodes.client(gateway);
        let asking = scope.spawn(move || asking.pipeline(&[mset]).map(|mut replies| replies.remove(0)));
        let mut client = nodes.client(gateway);
        wait_leaders(&nodes, gateway, leader);
        let row = eventually("the new attempt waits for the old one's lock", 3 * SEEN, || {
            let rows = list(&mut client);
            let row = rows
                .iter()
                .find(|row| row.contains_key("id") && waits_for(row, "lock on key"))?;
            let held = format!("held by {}/", id_of(row));
            let own = texts(&row["waits-for"]).iter().any(|wait| wait.contains(&held));
            own.then(|| row.clone())
        });
        let id = id_of(&row);
        assert_eq!(texts(&row["participants"]).len(), keys.len(), "{row:?}");
        let info = fields(&client.call(&["TXN", "INFO", &id]).expect("the node is up"));
        assert!(in_state(&rows(&info["groups"]), "prepared").is_some(), "{info:?}");
        assert_eq!(
            cli(&nodes, gateway, &["resolve", &id]),
            (Some(0), "aborted\n".into())
        );
        // The gateway starts the transaction again, under another id, and finds the keys unlocked.
        let fate = Fate::of(asking.join().expect("the client lives"));
        assert!(matches!(fate, Fate::Done(_)), "{fate:?}");
        assert!(
            start.elapsed() < TIMEOUT,
            "nothing was resolved: {:?}",
            start.elapsed()
        );
    });
    for node in NODES.into_iter().filter(|&node| node != leader) {
        nodes.wait_unprepared(node);
    }
}
