use std::sync::Arc;

use super::faults::DAY_S;
use super::*;
use crate::health::{ArchiveStatus, Cause, Sick, Sickness};
use quorate_raft::Detour;

/// Healthy nodes, one in each of these zones ('-' is none), and a group on each three of them that follow each other.
fn cluster(zones: &str) -> Facts {
    let ids = 1..=zones.len() as u64;
    let member = |(id, zone): (u64, char)| {
        let peers: Vec<u64> = ids.clone().filter(|&peer| peer != id).collect();
        let report = Report {
            connected: Some(peers.clone()),
            met: peers,
            ..Report::default()
        };
        let zone = (zone != '-').then(|| zone.to_string());
        (
            id,
            Member {
                zone,
                report: Arc::new(report),
                contact: Contact::Answers,
            },
        )
    };
    let quorum = |(number, voters): (usize, &[u64])| Quorum {
        voters: voters.into(),
        groups: vec![format!("shard-{number}")],
    };
    let all: Vec<u64> = ids.clone().collect();
    let quorums: Vec<Quorum> = all.windows(all.len().min(3)).enumerate().map(quorum).collect();
    Facts {
        nodes: NodeFacts {
            members: ids.clone().zip(zones.chars()).map(member).collect(),
            sick: Vec::new(),
        },
        groups: quorums.len(),
        quorums,
        ..Facts::default()
    }
}

fn member(facts: &mut Facts, id: u64) -> &mut Member {
    facts.nodes.members.get_mut(&id).expect("a member")
}

fn report(facts: &mut Facts, id: u64) -> &mut Report {
    Arc::make_mut(&mut member(facts, id).report)
}

fn sicken(facts: &mut Facts, id: u64, cause: Cause) {
    let sickness = Sickness {
        cause,
        is_recovering: false,
        is_drained: true,
    };
    facts.nodes.sick.push(Sick::Node(id, sickness).into());
}

fn lose(facts: &mut Facts, group: &str, absent: &[u64]) {
    facts.lost.push(LostGroup {
        group: group.into(),
        replicas: vec![1, 2, 3],
        absent: absent.into(),
    });
}

fn said(facts: &Facts) -> Vec<String> {
    verdict(facts).findings.into_iter().map(|it| it.what).collect()
}

fn stoppable(facts: &Facts) -> Vec<u64> {
    let nodes = verdict(facts).nodes.into_iter();
    nodes
        .filter(|(_, node)| node.why_keep.is_none())
        .map(|(id, _)| id)
        .collect()
}

type Breaks = fn(&mut Facts);

#[test]
fn whatever_takes_a_node_out_of_quorums_is_unsafe_and_keeps_the_others_running() {
    let all: [(&str, Breaks); 12] = [
        ("silent", |it| {
            member(it, 3).contact = Contact::Silent("refused".into());
        }),
        ("silent", |it| member(it, 3).contact = Contact::Unresponsive),
        ("starting", |it| {
            member(it, 3).contact = Contact::Starting("loading".into());
        }),
        ("stopping", |it| report(it, 3).stopping = true),
        ("isolated", |it| report(it, 3).connected = Some(Vec::new())),
        ("refilling", |it| report(it, 3).refilling = true),
        ("halted", |it| report(it, 3).halted.push("halted".into())),
        ("replaying", |it| report(it, 3).replaying.push("replaying".into())),
        ("disk_full", |it| report(it, 3).disk.refuses = true),
        ("catching_up", |it| {
            (report(it, 3).catching_up, report(it, 3).uptime_s) = (true, 60);
        }),
        ("disk_stalled", |it| {
            sicken(it, 3, Cause::DiskStalled { ms: 9000 });
        }),
        ("flapping", |it| sicken(it, 3, Cause::Flapping)),
    ];
    let healthy = verdict(&cluster("---"));
    assert!(healthy.findings.is_empty() && healthy.why_wait.is_none() && healthy.survives == Some(1));
    for (cause, breaks) in all {
        let mut facts = cluster("---");
        breaks(&mut facts);
        let found = verdict(&facts);
        let named: Vec<_> = found
            .findings
            .iter()
            .map(|it| (&*it.cause, &*it.culprit, it.severity))
            .collect();
        assert_eq!(named, [(cause, "node 3", Severity::Danger)]);
        assert!(
            !found.is_safe() && found.why_wait.is_some() && !found.nodes[&3].labels.is_empty(),
            "{found:?}"
        );
        assert_eq!(stoppable(&facts), [3], "{cause}");
    }
}

#[test]
fn a_node_that_is_only_slow_or_a_moment_behind_is_no_danger_but_keeps_the_others_running() {
    let all: [Breaks; 4] = [
        |it| sicken(it, 3, Cause::Throttled { percent: 50 }),
        |it| member(it, 3).contact = Contact::Late,
        |it| member(it, 3).contact = Contact::Returning,
        |it| report(it, 3).catching_up = true,
    ];
    for breaks in all {
        let mut facts = cluster("---");
        breaks(&mut facts);
        assert!(verdict(&facts).is_safe() && verdict(&facts).why_wait.is_some());
        assert_eq!(stoppable(&facts), [3]);
    }
}

#[test]
fn only_the_nodes_that_share_a_group_with_a_failed_one_have_to_stay() {
    let mut facts = cluster("-----");
    member(&mut facts, 1).contact = Contact::Silent("refused".into());
    assert_eq!(stoppable(&facts), [1, 4, 5]);
    let why = verdict(&facts).nodes[&2].why_keep.clone();
    assert_eq!(
        why.as_deref(),
        Some("shard-0 would have no quorum, since node 1 can't be counted on")
    );
}

#[test]
fn a_relay_has_to_stay() {
    let mut facts = cluster("---");
    let detour = Detour {
        from: 1,
        to: 2,
        relay: 3,
        direct_ms: None,
        is_recovering: false,
    };
    facts.nodes.sick.push(Sick::Link(detour).into());
    assert_eq!(stoppable(&facts), [1, 2]);
    assert!(
        verdict(&facts).why_wait.is_some_and(
            |why| why.starts_with("without node 3") && why.ends_with("since node 3 relays a link")
        )
    );
}

#[test]
fn a_node_that_would_not_come_back_keeps_all_running_and_only_the_advice_names_its_files() {
    let mut facts = cluster("---");
    report(&mut facts, 2)
        .start_obstacles
        .push("tls/node-2.pem is missing".into());
    let found = verdict(&facts);
    assert_eq!(
        (stoppable(&facts), found.survives, found.is_safe()),
        (vec![], Some(0), false)
    );
    assert_eq!(
        found.why_wait.as_deref(),
        Some("Node 2 would not start again with all its data")
    );
    assert!(found.findings[0].look.contains("tls/node-2.pem"));
}

#[test]
fn nodes_can_be_started_one_after_another_and_small_clusters_restarted() {
    let mut facts = cluster("---");
    member(&mut facts, 3).contact = Contact::Silent("refused".into());
    report(&mut facts, 1).met = vec![2];
    assert!(verdict(&facts).why_wait.is_some(), "node 2 has seen it run");
    report(&mut facts, 2).met = vec![1];
    assert_eq!(verdict(&facts).why_wait, None);
    (report(&mut facts, 1).uptime_s, report(&mut facts, 2).uptime_s) = (3600, 3600);
    assert!(
        verdict(&facts).why_wait.is_some(),
        "it should have started by now"
    );
    for small in ["-", "--"].map(cluster) {
        assert!(verdict(&small).why_wait.is_none() && stoppable(&small).is_empty());
    }
}

#[test]
fn a_zone_with_half_of_a_groups_voters_is_named() {
    assert_eq!(
        said(&cluster("aab")),
        ["The loss of zone a would end the quorum of all groups"]
    );
    assert_eq!(
        said(&cluster("abcc")),
        ["The loss of zone c would end the quorum of shard-1"]
    );
    for fine in ["abc", "aaa", "ab", "---"] {
        assert_eq!(said(&cluster(fine)), [""; 0], "{fine}");
    }
    let mut facts = cluster("abc");
    let spared = |facts: &Facts| {
        verdict(facts)
            .zones
            .into_values()
            .map(|why| why.is_none())
            .collect::<Vec<_>>()
    };
    assert_eq!(spared(&facts), [true; 3]);
    report(&mut facts, 2).refilling = true;
    assert_eq!(spared(&facts), [false, true, false]);
}

#[test]
fn a_node_without_a_zone_may_be_lost_with_any() {
    let found = verdict(&cluster("abc-"));
    let needed: Vec<&str> = (found
        .zones
        .iter()
        .filter(|(_, why)| why.is_some())
        .map(|(zone, _)| zone.as_str()))
    .collect();
    assert_eq!(
        (needed, found.findings[0].cause.as_str()),
        (vec!["b", "c"], "no_zone")
    );
    assert!(verdict(&cluster("---")).findings.is_empty());
}

#[test]
fn what_runs_out_is_named_before_it_does() {
    let causes = |breaks: &dyn Fn(&mut Report)| {
        let mut facts = cluster("---");
        breaks(report(&mut facts, 1));
        verdict(&facts)
            .findings
            .into_iter()
            .map(|it| it.cause)
            .collect::<String>()
    };
    let memory = |protected, limit, machine| {
        causes(&|it| {
            (it.memory.protected, it.memory.limit, it.memory.machine_limit) = (protected, limit, machine);
        })
    };
    let found = [
        memory(89, 100, None),
        memory(90, 100, Some(999)),
        memory(90, 0, Some(100)),
        memory(90, 0, None),
    ];
    assert_eq!(found, ["", "memory_low", "memory_low", ""]);
    assert_eq!(causes(&|it| it.memory.full = true), "", "it evicts");
    assert_eq!(causes(&|it| it.memory.refuses = true), "memory_full");
    let disk = |free| causes(&|it| (it.disk.free, it.disk.reserve) = (free, 100));
    assert_eq!([disk(200), disk(199)], ["", "disk_low"]);
    let archive = |free, growth_per_day| {
        causes(&|it| {
            it.archive = Some(ArchiveStatus {
                free,
                growth_per_day,
                growth_left: 25,
                failure: None,
            });
        })
    };
    assert_eq!(
        [archive(21, 7), archive(20, 7), archive(25, 20)],
        ["", "archive_low", ""]
    );
    let certificate = |days| causes(&|it| it.certificate_expires_s = Some(days * DAY_S));
    assert_eq!(
        [15, 14, 0].map(certificate),
        ["", "certificate_expires", "certificate_expired"]
    );
    let replies = |mib: u64| causes(&|it| it.unread_replies = mib << 20);
    assert_eq!([65, 200].map(replies), ["", "replies_unread"]);
}

#[test]
fn an_overload_is_not_blamed_on_the_network() {
    let mut facts = cluster("---");
    report(&mut facts, 2).slow.round_trip_ms.insert(3, 150);
    assert_eq!(verdict(&facts).findings[0].cause, "slow_round_trips");
    report(&mut facts, 1).overload = Some(crate::health::Overload {
        by: vec!["slow scripts".into()],
        waiting: 40,
        dropped: 9,
    });
    assert_eq!(
        verdict(&facts).in_words(),
        "Node 1 is overloaded by slow scripts: 40 requests wait, and 9 were dropped because their clients gave up"
    );
}

#[test]
fn groups_without_a_quorum_name_the_nodes_that_they_miss() {
    let mut facts = Facts {
        groups: 9,
        ..Facts::default()
    };
    lose(&mut facts, "shard-1", &[3]);
    for name in [
        "coordinator-0",
        "shard-2",
        "shard-3",
        "shard-4",
        "shard-5",
        "shard-6",
    ] {
        lose(&mut facts, name, &[1, 3]);
    }
    assert_eq!(
        said(&facts),
        [
            "No quorum for shard-2, shard-3, shard-4, shard-5 and 2 more: nodes 1 and 3 don't answer",
            "No leader for shard-1, although a quorum of replicas is reachable"
        ]
    );
    facts.lost.remove(0);
    facts.groups = 6;
    assert_eq!(
        verdict(&facts).headline(),
        "No quorum for all groups: nodes 1 and 3 don't answer"
    );
}

#[test]
fn the_loss_of_most_copies_is_not_called_an_election() {
    let mut facts = cluster("---");
    lose(&mut facts, "shard-0", &[]);
    report(&mut facts, 2).refilling = true;
    assert!(said(&facts)[0].starts_with("No leader for"));
    report(&mut facts, 3).refilling = true;
    assert!(said(&facts)[0].starts_with("Too many replicas of shard-0 have lost their data"));
}

#[test]
fn the_worst_comes_first_and_a_cause_before_its_outage() {
    let mut facts = cluster("---");
    report(&mut facts, 3).clock_off_s = Some(-5);
    report(&mut facts, 2).disk.refuses = true;
    report(&mut facts, 1).slow.sync_ms = Some(9000);
    sicken(&mut facts, 1, Cause::DiskStalled { ms: 9000 });
    lose(&mut facts, "shard-0", &[]);
    let causes = |facts: &Facts| {
        verdict(facts)
            .findings
            .into_iter()
            .map(|it| it.cause)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        causes(&facts),
        ["disk_stalled", "no_leader", "disk_full", "clock_off"]
    );
    assert!(verdict(&facts).headline().ends_with("(and 3 more)"));
    facts.lost[0].absent = vec![2, 3];
    assert_eq!(
        causes(&facts),
        ["no_quorum", "disk_full", "disk_stalled", "clock_off"]
    );
    facts.lost.clear();
    facts.unwritable.push(FullGroup {
        group: "shard-0".into(),
        full: vec![1, 2],
    });
    assert_eq!(
        said(&facts)[0],
        "Writes are refused: the disks of nodes 1 and 2 are full, and 1 group has no quorum with free space"
    );
}

#[test]
fn a_follower_counts_only_while_no_working_leader_says_that_it_lags() {
    let mut facts = cluster("---");
    report(&mut facts, 1).lagging = vec![3];
    assert_eq!(said(&facts), ["Node 3 lags behind the groups led by node 1"]);
    assert_eq!(stoppable(&facts), [3]);
    assert!(verdict(&facts).why_wait.is_some());
    report(&mut facts, 1).connected = Some(Vec::new());
    assert_eq!(stoppable(&facts), [1]);
}

#[test]
fn a_standby_is_reported_once_it_is_a_minute_behind() {
    let lagging = |seconds| {
        said(&Facts {
            standby_lag_s: Some(seconds),
            ..cluster("---")
        })
    };
    assert_eq!(lagging(5), [""; 0]);
    assert_eq!(
        lagging(90),
        ["This standby may lack the changes of the last 90 s"]
    );
}
