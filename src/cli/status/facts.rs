//! Gathers the facts about a cluster from the answers of its nodes. Fields that a node of 0.4.0 lacks count as empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate::cluster::SickStatus;
use quorate::cluster::findings::{Contact, Facts, FullGroup, LostGroup, Member, NodeFacts};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Answers, groups, leaderless, statuses};

fn read<T: DeserializeOwned + Default>(field: &Value) -> T {
    T::deserialize(field).unwrap_or_default()
}

/// `ids` are those of the nodes at the `addresses` that the user has named, if a config file tells them.
pub fn gather(answers: &Answers, addresses: &[String], ids: &[u64]) -> Facts {
    let told = statuses(answers).flat_map(|status| read::<BTreeMap<u64, String>>(&status["clients"]));
    let removed: Vec<u64> = statuses(answers)
        .flat_map(|status| read::<Vec<u64>>(&status["removed"]))
        .collect();
    let mut places: Vec<(u64, String)> = told.filter(|(id, _)| !removed.contains(id)).collect();
    let mut all: BTreeSet<u64> = places.iter().map(|(id, _)| *id).collect();
    places.extend(ids.iter().copied().zip(addresses.iter().cloned()));
    let answering: Vec<u64> = statuses(answers)
        .filter_map(|status| status["node"].as_u64())
        .collect();
    all.extend(answering.iter().chain(missing_newcomers(answers).keys()));
    let (mut failures, mut silent_addresses) = (BTreeMap::new(), Vec::new());
    for (address, answer) in answers {
        let Err(why) = answer else { continue };
        let owner = places
            .iter()
            .find(|(id, place)| place == address && all.contains(id) && !answering.contains(id));
        let contact = match why.strip_prefix("loading: ") {
            Some(waits_for) => Contact::Starting(waits_for.into()),
            None => Contact::Silent(format!("{why} ({address})")),
        };
        match owner {
            Some((id, _)) => drop(failures.insert(*id, contact)),
            None => silent_addresses.push((address.clone(), why.clone())),
        }
    }
    // A node that is cut off may have an old map.
    let best = statuses(answers).max_by_key(|status| status["connected"].as_array().map(Vec::len));
    let best = best.unwrap_or(&Value::Null);
    let mut zones: BTreeMap<u64, String> = read(&best["zones"]);
    let mut with_zone = |id| {
        (
            id,
            Member {
                zone: zones.remove(&id),
                ..member(answers, id, failures.remove(&id))
            },
        )
    };
    let lost = lost(answers);
    Facts {
        nodes: NodeFacts {
            members: all.into_iter().map(&mut with_zone).collect(),
            sick: sick(answers),
        },
        silent_addresses,
        room: read(&best["verdict"]["room"]),
        quorums: read(&best["quorums"]),
        groups: count(answers, &lost),
        lost,
        unwritable: unwritable(answers),
        unarchived: unarchived(answers),
        // A replica that is behind makes the lag look longer.
        standby_lag_s: statuses(answers)
            .filter_map(|it| it["standby"]["lag_s"].as_u64())
            .min(),
    }
}

/// A node by its own answer, or else by the `failure` to get that, or else by what its peers have heard.
fn member(answers: &Answers, id: u64, failure: Option<Contact>) -> Member {
    if let Some(own) = statuses(answers).find(|status| status["node"] == id) {
        return Member {
            report: Arc::new(read(own)),
            ..Member::default()
        };
    }
    let linked = statuses(answers).find(|status| read::<Vec<u64>>(&status["connected"]).contains(&id));
    let contact = match (failure, linked) {
        (Some(failure), _) => failure,
        (None, Some(peer)) => {
            return Member {
                report: Arc::new(read(&peer["peers"][id.to_string()])),
                ..Member::default()
            };
        }
        (None, None) => {
            let why = missing_newcomers(answers).remove(&id);
            Contact::Silent(why.unwrap_or_else(|| "no node that answers is connected to it".into()))
        }
    };
    Member {
        contact,
        ..Member::default()
    }
}

/// One entry for each sick node or link. The node that has judged it knows best.
fn sick(answers: &Answers) -> Vec<SickStatus> {
    let mut all = BTreeMap::new();
    for status in statuses(answers) {
        for sick in read::<Vec<SickStatus>>(&status["findings"]) {
            let subject: BTreeSet<u64> = sick.peer.into_iter().chain([sick.node]).collect();
            if status["node"] == sick.node || !all.contains_key(&subject) {
                all.insert(subject, sick);
            }
        }
    }
    all.into_values().collect()
}

/// Number of the cluster's groups. A node lists those with a replica there, all shards, and the groups that it can't use.
fn count(answers: &Answers, lost: &[LostGroup]) -> usize {
    let mut names: BTreeSet<String> = groups(answers).into_keys().collect();
    for status in statuses(answers) {
        let shards = status["ring"].as_array().into_iter().flatten();
        names.extend(shards.map(|row| format!("shard-{}", row["shard"])));
    }
    names.extend(lost.iter().map(|group| group.group.clone()));
    names.len()
}

/// The nodes that have joined later, and that none of those that answer is linked with, each with the reason. They are seldom among the
/// nodes that are asked.
pub fn missing_newcomers(answers: &Answers) -> BTreeMap<u64, String> {
    let told = statuses(answers).map(|status| read::<BTreeMap<u64, String>>(&status["missing_newcomers"]));
    let by_all = told.reduce(|all, one| all.into_iter().filter(|(id, _)| one.contains_key(id)).collect());
    by_all.unwrap_or_default()
}

/// The groups that nobody archives, as all nodes say. One that is cut off hears of no archive but its own.
fn unarchived(answers: &Answers) -> Vec<String> {
    let told = statuses(answers).map(|status| read::<Vec<String>>(&status["unarchived"]));
    let by_all = told.reduce(|all, one| all.into_iter().filter(|group| one.contains(group)).collect());
    by_all.unwrap_or_default()
}

/// The groups that refuse writes, as some node says.
fn unwritable(answers: &Answers) -> Vec<FullGroup> {
    let told = statuses(answers).flat_map(|status| read::<Vec<FullGroup>>(&status["unwritable"]));
    let each: BTreeMap<String, FullGroup> = told.map(|full| (full.group.clone(), full)).collect();
    each.into_values().collect()
}

/// The groups that no node can use. Nodes may miss different replicas: what counts is said by the one that misses fewest.
fn lost(answers: &Answers) -> Vec<LostGroup> {
    let there = statuses(answers).count();
    // Each with the number of nodes that can't use it.
    let mut told: BTreeMap<String, (usize, LostGroup)> = BTreeMap::new();
    for group in statuses(answers).flat_map(|status| read::<Vec<LostGroup>>(&status["lost"])) {
        let (by, known) = told
            .entry(group.group.clone())
            .or_insert_with(|| (0, group.clone()));
        *by += 1;
        if group.absent.len() < known.absent.len() {
            *known = group;
        }
    }
    // If none of a group's replicas knows a leader, that counts even if a node without a replica still names one.
    for group in leaderless(answers) {
        let unknown = LostGroup {
            group: group.clone(),
            ..LostGroup::default()
        };
        told.entry(group).or_insert((0, unknown)).0 = there;
    }
    let by_all = told.into_values().filter(|(by, _)| *by == there);
    by_all.map(|(_, group)| group).collect()
}

#[cfg(test)]
mod tests {
    use quorate::cluster::findings::{Verdict, verdict};
    use serde_json::json;

    use super::*;

    /// Node `n` has the address `n:1`.
    fn judge(answers: impl IntoIterator<Item = Result<Value, &'static str>>) -> Verdict {
        let named = (1..)
            .zip(answers)
            .map(|(id, answer): (u64, _)| (format!("{id}:1"), answer.map_err(String::from)));
        verdict(&gather(&named.collect::<Vec<_>>(), &[], &[]))
    }

    fn said(verdict: &Verdict) -> Vec<&str> {
        verdict.findings.iter().map(|it| it.what.as_str()).collect()
    }

    fn of_three(node: u64, connected: &[u64]) -> Value {
        let quorums = json!([{"voters": [1, 2, 3], "groups": ["shard-0"]}]);
        json!({"node": node, "connected": connected, "clients": {"1": "1:1", "2": "2:1", "3": "3:1"}, "quorums": quorums})
    }

    #[test]
    fn lost_groups_name_the_nodes_that_all_others_miss() {
        let status = |node: u64, absent: &[u64]| {
            let lost = json!([{"group": "shard-0", "replicas": [1, 2, 3], "absent": absent}]);
            let groups = json!([{"group": "shard-0", "leader": null}]);
            Ok(json!({"node": node, "groups": groups, "lost": lost, "ring": [{"shard": 0}, {"shard": 1}]}))
        };
        assert_eq!(
            said(&judge([status(1, &[2, 3]), Err("connection refused")])),
            [
                "No quorum for shard-0: nodes 2 and 3 don't answer",
                "No answer from 2:1: connection refused"
            ]
        );
        let said = judge([status(1, &[2, 3]), status(2, &[3])]).headline();
        assert!(said.starts_with("No leader for shard-0"), "{said}");
    }

    #[test]
    fn a_node_that_answers_only_the_operator_is_isolated() {
        let found = judge([of_three(1, &[2]), of_three(2, &[1]), of_three(3, &[])].map(Ok));
        assert_eq!(
            said(&found),
            ["Node 3 is isolated: it has no connection to nodes 1 and 2"]
        );
        let may_stop: Vec<bool> = found.nodes.values().map(|node| node.why_keep.is_none()).collect();
        assert_eq!((may_stop, found.is_safe()), (vec![false, false, true], false));
    }

    #[test]
    fn a_node_that_is_not_asked_is_judged_by_what_its_peers_have_heard() {
        let mut first = of_three(1, &[2]);
        first["peers"] = json!({"2": {"start_obstacles": ["tls/node-2.pem is gone"]}});
        assert_eq!(
            said(&judge([Ok(first)])),
            [
                "No answer from node 3: no node that answers is connected to it",
                "Node 2 would not start again with all its data"
            ]
        );
    }

    #[test]
    fn a_node_that_starts_is_no_silent_one_and_refused_writes_are_counted_once() {
        let status = |node: u64| {
            let mut status = of_three(node, &[3 - node]);
            status["unwritable"] = json!([{"group": "shard-0", "full": [1, 2]}]);
            Ok(status)
        };
        assert_eq!(
            said(&judge([
                status(1),
                status(2),
                Err("loading: the node is reading its data")
            ])),
            [
                "Writes are refused: the disks of nodes 1 and 2 are full, and 1 group has no quorum with free space",
                "Node 3 is starting and catching up: the node is reading its data",
            ]
        );
    }

    #[test]
    fn a_newcomer_that_all_nodes_miss_and_slow_disks_and_links_are_named() {
        let slow = json!({"sync_ms": 300, "round_trip_ms": {"2": 150}});
        let one = json!({"node": 1, "slow": slow, "missing_newcomers": {"4": "no link yet", "5": "connection refused"}});
        let two = json!({"node": 2, "missing_newcomers": {"5": "connection refused"}});
        assert_eq!(
            said(&judge([Ok(one), Ok(two)])),
            [
                "No answer from node 5: connection refused",
                "The disk of node 1 is slow: fsync takes 300 ms or more",
                "The link from node 1 to node 2 is slow: a round trip takes 150 ms or more",
            ]
        );
    }

    #[test]
    fn sick_nodes_are_shown_once_and_replace_their_symptoms() {
        let sick = |node: u64, peer: Option<u64>, cause: &str, what: &str| json!({"node": node, "peer": peer, "cause": cause, "what": what});
        let link = sick(1, Some(2), "slow", "relayed");
        let [old, new] = ["hearsay", "throttled"].map(|what| sick(3, None, "throttled", what));
        let slow = json!({"sync_ms": 300, "round_trip_ms": {"1": 150}});
        let answers = [
            json!({"node": 1, "findings": [old, link], "slow": {"round_trip_ms": {"2": 150, "3": 150}}}),
            json!({"node": 2, "slow": slow}),
            json!({"node": 3, "findings": [new, link], "slow": slow}),
        ];
        let unexplained = "The disk of node 2 is slow: fsync takes 300 ms or more";
        assert_eq!(
            said(&judge(answers.map(Ok))),
            ["throttled", "relayed", unexplained]
        );
    }
}
