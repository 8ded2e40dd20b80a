//! A shard's leadership moves to the node through which most of its writes come, unless that node is busy or the config says
//! `leaders = "spread"`. Clients see no error meanwhile, and no write is lost.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use quorate::base::GroupId;
use quorate::cluster::Env;
use quorate::gateway::{Server, ServerOptions};

use crate::cluster::bank::StopAtEnd;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, one_coordinator};
use test_support::wait::{eventually, now, within};
use test_support::wire::{Reply, words};

const SHARD: &str = "shard-0";
/// How many clients write at once. Even on a busy machine they make some hundred writes a second.
const CLIENTS: usize = 12;
/// How long the leadership may take to move.
const FOLLOWS: Duration = Duration::from_secs(60);
/// Long enough for the node to look several times where the writes come from.
const STAYS: Duration = Duration::from_secs(9);

fn start(leaders: &str) -> Nodes {
    let config = |text: String| {
        let text = text.replace("\nshards = 4\n", "\nshards = 1\n");
        text.replace("leaders = \"spread\"", &format!("leaders = \"{leaders}\""))
    };
    Nodes::start(config)
}

fn led_at(nodes: &Nodes, node: u64) -> bool {
    NODES.iter().all(|&each| nodes.leader(each, SHARD) == Some(node))
}

/// Increments counters through a node while `body` runs. Returns the value that each counter must have then.
fn while_counting(nodes: &Nodes, node: u64, round: usize, body: impl FnOnce()) -> Vec<(String, i64)> {
    let over = AtomicBool::new(false);
    let count = |key: &str| {
        let mut client = nodes.client(node);
        let mut counted = 0;
        while !over.load(Ordering::Relaxed) {
            let reply = client.call(&["INCR", key]).expect("the node is there");
            counted += 1;
            assert_eq!(reply, Reply::Int(counted), "{key} through node {node}");
        }
        counted
    };
    thread::scope(|scope| {
        let keys = (0..CLIENTS).map(|at| format!("counter:{round}:{at}"));
        let counting: Vec<_> = keys
            .map(|key| scope.spawn(move || (key.clone(), count(&key))))
            .collect();
        {
            let _end = StopAtEnd(&over);
            body();
        }
        let join =
            |counting: thread::ScopedJoinHandle<'_, _>| counting.join().expect("every count was answered");
        counting.into_iter().map(join).collect()
    })
}

#[test]
fn a_node_that_still_loads_its_data_gets_no_leader() {
    allow_elections();
    let mut nodes = start("spread");
    nodes.kill(1);
    nodes.launch(1, Some("node-loading"));
    let transfers = || {
        (nodes.said(2) + &nodes.said(3))
            .matches(" to=1 preferred=")
            .count()
    };
    let before = transfers();
    assert_eq!(within(STAYS, || (transfers() > before).then_some(())), None);
    nodes.kill(1);
    nodes.start_node(1);
    eventually("node 1 leads again", FOLLOWS, || led_at(&nodes, 1).then_some(()));
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn leadership_moves_to_the_node_that_most_writes_come_through() {
    let nodes = start("near");
    let mut counters = Vec::new();
    for (round, node) in [2, 3, 1, 2].into_iter().enumerate() {
        counters.extend(while_counting(&nodes, node, round, || {
            eventually(&format!("node {node} leads"), FOLLOWS, || {
                led_at(&nodes, node).then_some(())
            });
        }));
    }
    let mut client = nodes.client(3);
    for (key, counted) in counters {
        let found = client.call(&["GET", &key]).expect("the node is there").text();
        assert_eq!(found, Some(counted.to_string()), "{key}");
    }
}

#[test]
fn leadership_follows_short_bursts_and_stays_between_them() {
    let nodes = start("near");
    eventually("node 1 leads", FOLLOWS, || led_at(&nodes, 1).then_some(()));
    let (mut client, burst) = (nodes.client(2), vec![words(&["INCR", "n"]); 1000]);
    let handed_back = || nodes.said(2).matches("group=shard-0 to=1").count();
    let before = handed_back();
    eventually("node 2 leads", FOLLOWS, || {
        client.pipeline(&burst).expect("the node is there");
        within(STAYS / 2, || led_at(&nodes, 2).then_some(()))
    });
    let went = within(STAYS, || (handed_back() > before).then_some(()));
    assert_eq!(went, None, "node 2 has handed the shard back");
}

#[test]
fn leadership_does_not_move_if_the_config_says_spread() {
    let nodes = start("spread");
    let preferred = nodes.config.placement()[&GroupId::Shard(0)][0];
    eventually("the preferred node leads", FOLLOWS, || {
        led_at(&nodes, preferred).then_some(())
    });
    let other = NODES
        .into_iter()
        .find(|&node| node != preferred)
        .expect("there are three");
    while_counting(&nodes, other, 0, || {
        let went = within(STAYS, || led_at(&nodes, other).then_some(()));
        assert_eq!(went, None, "node {other} leads");
    });
    // A leader that had followed the writes would stay for a minute.
    eventually("all nodes name the preferred one", FOLLOWS / 2, || {
        led_at(&nodes, preferred).then_some(())
    });
}

/// Starts a node in this process. Its threads seem idle until `busy_since` is set, and saturated from then on.
fn start_here(nodes: &Nodes, node: u64, busy_since: Arc<OnceLock<Instant>>) -> Server {
    let env = Env {
        busy_time: Arc::new(move || busy_since.get().map_or(Duration::ZERO, Instant::elapsed)),
        ..Env::real(&nodes.node_dir(node))
    };
    let config = Arc::new(nodes.config.clone());
    Server::start(ServerOptions { config, node, env }).expect("the node starts")
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_busy_node_hands_leadership_back_and_does_not_get_it_again() {
    let nodes = Nodes::prepare(|text| {
        let text = one_coordinator(text).replace("\nshards = 4\n", "\nshards = 1\n");
        text.replace("leaders = \"spread\"", "leaders = \"near\"")
    });
    let placement = nodes.config.placement();
    let preferred = placement[&GroupId::Shard(0)][0];
    let is_spare = |node: &u64| placement.values().all(|replicas| replicas[0] != *node);
    let gateway = NODES
        .into_iter()
        .find(is_spare)
        .expect("three nodes have two groups");
    let busy_since = Arc::new(OnceLock::new());
    let servers = NODES.map(|node| {
        let since = (node == gateway).then(|| Arc::clone(&busy_since));
        start_here(&nodes, node, since.unwrap_or_default())
    });
    eventually("the nodes are ready", FOLLOWS, || {
        servers
            .iter()
            .all(|server| *server.ready().borrow())
            .then_some(())
    });
    for node in NODES {
        nodes.wait_member(node);
    }
    while_counting(&nodes, gateway, 0, || {
        eventually("the idle gateway leads", FOLLOWS, || {
            led_at(&nodes, gateway).then_some(())
        });
        busy_since.set(now()).expect("it is set once");
        eventually("the preferred node leads again", FOLLOWS, || {
            led_at(&nodes, preferred).then_some(())
        });
        let went = within(STAYS, || led_at(&nodes, gateway).then_some(()));
        assert_eq!(went, None, "the busy gateway leads");
    });
}
