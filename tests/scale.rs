//! Plays the planner on large clusters, of which only the map exists, and prints the figures of `docs/scale.md`:
//! `bash tests/extended pure scale:: --nocapture`.

use std::time::{Duration, Instant};

use quorate_base::{GroupId, NodeId, codec};
use quorate_machine::map::{ClusterMap, MapChange, Member};
use quorate_ring::place;
use quorate_ring::planner::{Seen, next_changes, voters_after};

const ZONES: u64 = 10;

struct World {
    map: ClusterMap,
    seen: Seen,
}

/// What it took until the planner had nothing left to do.
#[derive(Default)]
struct Played {
    replicas: usize,
    changes: usize,
    slowest: Duration,
}

impl World {
    fn new(nodes: u64, groups: u16) -> World {
        let coordinators = groups.div_ceil(16).min(64);
        let shards = (0..groups - coordinators).map(GroupId::Shard);
        let groups: Vec<GroupId> = (0..coordinators)
            .map(GroupId::Coordinator)
            .chain(shards)
            .collect();
        let ids: Vec<(NodeId, Option<String>)> = (1..=nodes).map(|id| (id, Some(zone(id)))).collect();
        World {
            map: ClusterMap {
                epoch: 1,
                replication: 3,
                nodes: (1..=nodes).map(|id| (id, member(id))).collect(),
                groups: place(&groups, &ids, 3),
                ..ClusterMap::default()
            },
            seen: Seen {
                replace_after_ms: Some(60_000),
                ..Seen::default()
            },
        }
    }

    fn join(&mut self) {
        let id = self.map.next_node();
        self.change(MapChange::Node(id, member(id)));
    }

    fn change(&mut self, change: MapChange) {
        self.map.change(change).expect("the change is accepted");
    }

    /// Plans, and ends all moves that have begun, until there are no more.
    fn settle(&mut self) -> Played {
        let mut played = Played::default();
        loop {
            let (changes, took) = self.plan();
            played.slowest = played.slowest.max(took);
            if changes.is_empty() {
                return played;
            }
            played.changes += changes.len();
            for change in changes {
                self.change(change);
            }
            for (group, step) in self.map.moves.clone() {
                let voters = voters_after(&self.map.groups[&group], &step);
                self.change(MapChange::Moved(group, voters, Some(step)));
                played.replicas += 1;
                played.changes += 1;
            }
            assert!(played.changes < 100_000, "the plan doesn't end");
        }
    }

    #[expect(clippy::disallowed_methods, reason = "it measures how long the planner takes")]
    fn plan(&self) -> (Vec<MapChange>, Duration) {
        let begun = Instant::now();
        let changes = next_changes(&self.map, &self.seen);
        (changes, begun.elapsed())
    }

    fn held(&self, node: NodeId) -> usize {
        self.map.groups_of(node).len()
    }

    /// The difference between the most and the fewest, of the replicas and of the preferred leaders of nodes that are there.
    fn spreads(&self) -> (usize, usize) {
        let there = self
            .map
            .nodes
            .keys()
            .filter(|id| !self.seen.away.contains_key(*id));
        let mut counts: std::collections::BTreeMap<NodeId, (usize, usize)> =
            there.map(|id| (*id, (0, 0))).collect();
        for voters in self.map.groups.values() {
            for (place, voter) in voters.iter().enumerate() {
                if let Some((replicas, leads)) = counts.get_mut(voter) {
                    *replicas += 1;
                    *leads += usize::from(place == 0);
                }
            }
        }
        let spread = |of: fn(&(usize, usize)) -> usize| {
            let (most, least) = (counts.values().map(of).max(), counts.values().map(of).min());
            most.unwrap_or(0) - least.unwrap_or(0)
        };
        (spread(|count| count.0), spread(|count| count.1))
    }
}

fn zone(id: NodeId) -> String {
    format!("zone-{}", id % ZONES)
}

fn member(id: NodeId) -> Member {
    let host = format!("node-{id}.cache.example.internal");
    Member {
        peer: format!("{host}:7000"),
        client: format!("{host}:6379"),
        memcached: None,
        admin: format!("{host}:8080"),
        zone: Some(zone(id)),
        ..Member::default()
    }
}

/// Messages a second that a node sends when no client does anything. The factors are those of `docs/scale.md`.
fn idle_messages(nodes: u64, groups: u16) -> u64 {
    let (peers, led) = (nodes - 1, u64::from(groups).div_ceil(nodes));
    // `LeaderWatch`: a question and an answer to each peer, twice a second. `Links`: up to two beats a second where that leaves a pause.
    let links = peers * (4 + 2);
    // `Confirmer`: one question for all groups to each peer that has a replica of one, twice a second, and as many answers.
    let confirmations = peers.min(led * 2) * 4;
    // `Hibernation`: a heartbeat to two followers, 2.5 times a second, and as many answers.
    let heartbeats = led * 2 * 5;
    links + confirmations + heartbeats
}

#[test]
#[ignore = "extended suite"]
fn sizes_of_clusters() {
    println!(
        "| nodes | groups | replicas a node | map, bytes | links | idle messages a second, a node | all nodes | a call, ms |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for (nodes, groups) in [(10, 64), (30, 256), (100, 1000), (300, 3000), (1000, 10_000)] {
        let mut world = World::new(nodes, groups);
        world.settle();
        let bytes = codec::encode(&world.map).expect("a map can be encoded").len();
        let (changes, took) = world.plan();
        assert!(changes.is_empty());
        let (links, messages) = (nodes * (nodes - 1) / 2, idle_messages(nodes, groups));
        println!(
            "| {nodes} | {groups} | {} | {bytes} | {links} | {messages} | {} | {:.2} |",
            u64::from(groups) * 3 / nodes,
            messages * nodes,
            took.as_secs_f64() * 1000.0
        );
        assert!(bytes < 1 << 20, "{bytes} bytes for {nodes} nodes");
    }
}

#[test]
#[ignore = "extended suite"]
fn a_thousand_nodes_change_with_few_moves() {
    let mut world = World::new(1000, 10_000);
    println!(
        "| event | replicas moved | at least | changes logged | spread: replicas, leaders | slowest call, ms |"
    );
    println!("|---|---|---|---|---|---|");
    let first = world.settle();
    report(&world, "first map", &first, 0);
    world.join();
    let played = world.settle();
    report(&world, "a node joins", &played, 30_000 / 1001);
    let held = world.held(7);
    world.change(MapChange::Leaves(7, true));
    let played = world.settle();
    report(&world, "a node leaves", &played, held);
    assert!(world.map.removed.contains(&7));
    let held = world.held(8);
    world.seen.away.insert(8, 0);
    world.seen.now = 60_000;
    let played = world.settle();
    report(&world, "a node is lost", &played, held);
    world.seen.away.clear();
    let played = world.settle();
    report(&world, "it comes back", &played, 30_000 / 1000);
    for _ in 0..10 {
        world.join();
    }
    let played = world.settle();
    report(&world, "ten nodes join", &played, 10 * (30_000 / 1010));
}

fn report(world: &World, event: &str, played: &Played, fewest: usize) {
    let (replicas, leads) = world.spreads();
    println!(
        "| {event} | {} | {fewest} | {} | {replicas}, {leads} | {:.2} |",
        played.replicas,
        played.changes,
        played.slowest.as_secs_f64() * 1000.0
    );
    // Shards even out first, and a coordinator's replicas may all be on nodes that lead one more of them.
    assert!(
        replicas <= 1 && leads <= 2,
        "{event}: {replicas} replicas, {leads} leaders"
    );
    if fewest > 0 {
        assert!(
            played.replicas <= fewest + fewest / 5 + 1,
            "{event}: {} moves",
            played.replicas
        );
    }
}
