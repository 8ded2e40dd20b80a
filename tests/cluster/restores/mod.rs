//! Settings, backups, replays and recoveries that can be trusted: what succeeds is complete (P16).

mod archives;
mod backups;
mod recoveries;
mod settings;

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use test_support::admin_port::metric;
use test_support::nodes::Nodes;
use test_support::nodes::members::Ran;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

const SOON: Duration = Duration::from_secs(60);

/// Sends a line of words.
fn say(client: &mut Client, line: &str) -> Reply {
    client
        .call(&line.split(' ').collect::<Vec<_>>())
        .expect("the node answers")
}

#[track_caller]
fn ok(client: &mut Client, line: &str) {
    let reply = say(client, line);
    assert!(reply.is_ok(), "{line}: {reply:?}");
}

fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.iter().filter_map(Reply::text).collect(),
        other => panic!("no array: {other:?}"),
    }
}

fn setting(client: &mut Client, name: &str) -> String {
    texts(say(client, &format!("CONFIG GET {name}"))).remove(1)
}

#[track_caller]
fn succeeds(ran: Ran) -> String {
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.out
}

/// Lets a node join whose file ends with these lines.
fn join(nodes: &mut Nodes, more: &str) -> u64 {
    let node = nodes.prepare_newcomer(Ipv4Addr::LOCALHOST.into());
    let file = nodes.dir.path().join(format!("node-{node}.toml"));
    let text = fs::read_to_string(&file).expect("it was just written");
    fs::write(file, text + more).expect("it can be written");
    nodes.start_node(node);
    node
}

fn wait_for_rest(nodes: &Nodes) {
    eventually("no replica or slot moves", SOON, || {
        nodes.is_at_rest().then_some(())
    });
}
