//! What the answers of all nodes say about the cluster's health.

use std::collections::{BTreeMap, BTreeSet};

use quorate::cluster::status::FindingStatus;
use quorate::cluster::{Fault, FullGroup, LostGroup, Signs};
use serde_json::Value;

use super::{Answers, groups, leaderless};
use crate::cli::reply::cell;

/// What may be wrong with the cluster. Nodes that don't answer have no other name than their addresses.
pub fn signs(answers: &Answers) -> Signs {
    let mut faults = Vec::new();
    for (address, answer) in answers {
        match answer {
            Err(why) => {
                let fault = match why.strip_prefix("loading: ") {
                    Some(waits_for) => Fault::Starting(waits_for.into()),
                    None => Fault::Silent(why.clone()),
                };
                faults.push((address.clone(), fault));
            }
            Ok(status) => {
                let name = format!("node {}", status["node"]);
                faults.extend(of_node(status).into_iter().map(|fault| (name.clone(), fault)));
            }
        }
    }
    faults.extend(missing_newcomers(answers));
    faults.extend(findings(answers).into_iter().map(Fault::of_finding));
    let lost = lost(answers);
    Signs {
        groups: count(answers, &lost),
        lost,
        unwritable: unwritable(answers),
        unarchived: unarchived(answers),
        log_time_ahead_s: log_time_ahead_s(answers),
        faults,
    }
}

/// The findings that a node knows of. Nodes of an older release tell none.
pub fn findings_of(status: &Value) -> Vec<FindingStatus> {
    serde_json::from_value(status["findings"].clone()).unwrap_or_default()
}

/// One finding for each node or link. The node that has made it knows best.
fn findings(answers: &Answers) -> Vec<FindingStatus> {
    let mut all = BTreeMap::new();
    for status in answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()) {
        for finding in findings_of(status) {
            let subject: BTreeSet<u64> = finding.peer.into_iter().chain([finding.node]).collect();
            if status["node"] == finding.node || !all.contains_key(&subject) {
                all.insert(subject, finding);
            }
        }
    }
    all.into_values().collect()
}

/// Whether a node that answers has a replica that doesn't run.
pub fn lacks_replicas(signs: &Signs) -> bool {
    signs
        .faults
        .iter()
        .any(|(_, fault)| matches!(fault, Fault::Halted(_) | Fault::Replaying(_)))
}

/// Number of the cluster's groups. A node lists those with a replica there, all shards, and the groups that it can't use.
fn count(answers: &Answers, lost: &[LostGroup]) -> usize {
    let mut names: BTreeSet<String> = groups(answers).into_keys().collect();
    for status in answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()) {
        let shards = status["ring"].as_array().into_iter().flatten();
        names.extend(shards.map(|row| format!("shard-{}", row["shard"])));
    }
    names.extend(lost.iter().map(|group| group.group.clone()));
    names.len()
}

fn of_node(status: &Value) -> Vec<Fault> {
    let mut faults = Vec::new();
    let sentences = |name: &str| status[name].as_array().into_iter().flatten().map(cell);
    faults.extend(sentences("halted").map(Fault::Halted));
    faults.extend(sentences("replaying").map(Fault::Replaying));
    if status["disk"]["refuses"] == true {
        faults.push(Fault::DiskFull);
    }
    let memory = &status["memory"];
    // Nodes of an older release don't tell `refuses`.
    if memory["refuses"] == true || memory["full"] == true && memory["policy"] == "noeviction" {
        faults.push(Fault::MemoryFull);
    }
    if let Some(by) = status["clock_off_s"].as_i64() {
        faults.push(Fault::ClockOff(by));
    }
    if status["refilling"] == true {
        faults.push(Fault::Refilling);
    }
    let ignored: Vec<String> =
        serde_json::from_value(status["ignored_passwords"].clone()).unwrap_or_default();
    if !ignored.is_empty() {
        faults.push(Fault::PasswordsIgnored(ignored));
    }
    let expires = status["certificate_expires_s"].as_i64();
    faults.extend(expires.and_then(Fault::of_certificate));
    faults.extend(status["unread_replies"].as_u64().and_then(Fault::of_replies));
    // Nodes of an older release don't tell it.
    let slow = serde_json::from_value(status["slow"].clone()).unwrap_or_default();
    faults.extend(Fault::of_slowness(&slow));
    faults
}

/// The nodes that have joined later, and that none of those that answer is linked with. They are seldom among the nodes that are asked.
pub fn missing_newcomers(answers: &Answers) -> Vec<(String, Fault)> {
    let there = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let told: Vec<&Value> = there.map(|status| &status["missing_newcomers"]).collect();
    let first = told.first().and_then(|missing| missing.as_object());
    let by_all = first
        .into_iter()
        .flatten()
        .filter(|(id, _)| told.iter().all(|missing| missing.get(id).is_some()));
    by_all
        .map(|(id, why)| {
            (
                format!("node {id}"),
                Fault::Silent(why.as_str().unwrap_or_default().into()),
            )
        })
        .collect()
}

/// The groups that nobody archives, as all nodes say. One that is cut off hears of no archive but its own.
fn unarchived(answers: &Answers) -> Vec<String> {
    let there = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    // Nodes of an older release don't tell it.
    let told: Vec<&Vec<Value>> = there
        .filter_map(|status| status["unarchived"].as_array())
        .collect();
    let first = told.first().copied().into_iter().flatten();
    let by_all = first.filter(|group| told.iter().all(|groups| groups.contains(group)));
    by_all.filter_map(Value::as_str).map(String::from).collect()
}

/// The most that any node tells, since each knows only its own groups.
fn log_time_ahead_s(answers: &Answers) -> Option<u64> {
    let there = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    there
        .filter_map(|status| status["log_time_ahead_s"].as_u64())
        .max()
}

/// The groups that refuse writes, as some node says.
fn unwritable(answers: &Answers) -> Vec<FullGroup> {
    let there = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let rows = there.flat_map(|status| status["unwritable"].as_array().into_iter().flatten());
    let named = rows.map(|row| {
        let group = FullGroup {
            group: row["group"].as_str().unwrap_or("?").into(),
            full: ids(row, "full"),
        };
        (group.group.clone(), group)
    });
    let each: BTreeMap<String, FullGroup> = named.collect();
    each.into_values().collect()
}

/// The ids of nodes in a field.
fn ids(row: &Value, name: &str) -> Vec<u64> {
    let ids = row[name].as_array().into_iter().flatten();
    ids.filter_map(Value::as_u64).collect()
}

/// The groups that no node can use. Nodes may miss different replicas: what counts is said by the one that misses fewest.
fn lost(answers: &Answers) -> Vec<LostGroup> {
    let there: Vec<&Value> = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok())
        .collect();
    // Each with the number of nodes that can't use it.
    let mut told: BTreeMap<String, (usize, LostGroup)> = BTreeMap::new();
    for row in there
        .iter()
        .flat_map(|status| status["lost"].as_array().into_iter().flatten())
    {
        let group = lost_group(row);
        let (by, known) = told
            .entry(group.group.clone())
            .or_insert_with(|| (0, group.clone()));
        *by += 1;
        if group.absent.len() < known.absent.len() {
            *known = group;
        }
    }
    // Nodes of an older release tell only of their replicas.
    for group in leaderless(answers) {
        let unknown = LostGroup {
            group: group.clone(),
            ..LostGroup::default()
        };
        told.entry(group).or_insert((0, unknown)).0 = there.len();
    }
    let by_all = told.into_values().filter(|(by, _)| *by == there.len());
    by_all.map(|(_, group)| group).collect()
}

fn lost_group(row: &Value) -> LostGroup {
    LostGroup {
        group: row["group"].as_str().unwrap_or("?").into(),
        replicas: ids(row, "replicas"),
        absent: ids(row, "absent"),
    }
}

#[cfg(test)]
mod tests {
    use quorate::cluster::{headline, problems};
    use serde_json::json;

    use super::*;

    #[test]
    fn lost_groups_name_the_nodes_that_all_others_miss() {
        let status = |node: u64, absent: &[u64]| {
            let lost = json!([{"group": "shard-0", "replicas": [1, 2, 3], "absent": absent}]);
            let groups = json!([{"group": "shard-0", "leader": null}]);
            let ring = json!([{"shard": 0}, {"shard": 1}]);
            Ok(json!({"node": node, "groups": groups, "lost": lost, "ring": ring}))
        };
        let answers = [
            ("a:1".to_string(), status(1, &[2, 3])),
            ("b:1".to_string(), Err("connection refused".to_string())),
        ];
        let found = problems(&signs(&answers));
        assert_eq!(found[0].what, "No quorum for shard-0: nodes 2 and 3 don't answer");
        assert_eq!(found[1].what, "No answer from b:1: connection refused");
        let answers = [
            ("a:1".to_string(), status(1, &[2, 3])),
            ("b:1".to_string(), status(2, &[3])),
        ];
        let said = headline(&problems(&signs(&answers)));
        assert!(said.starts_with("No leader for shard-0"), "{said}");
    }

    #[test]
    fn a_node_that_starts_is_no_silent_one_and_refused_writes_are_counted_once() {
        let full = json!([{"group": "shard-0", "full": [1, 2]}]);
        let status = |node: u64| Ok(json!({"node": node, "unwritable": full}));
        let starts = "loading: the node is reading its data".to_string();
        let answers = [
            ("a:1".to_string(), status(1)),
            ("b:1".to_string(), status(2)),
            ("c:1".to_string(), Err(starts)),
        ];
        let found: Vec<String> = problems(&signs(&answers))
            .into_iter()
            .map(|problem| problem.what)
            .collect();
        assert_eq!(
            found,
            [
                "Writes are refused: the disks of nodes 1 and 2 are full, and 1 group has no quorum with free space",
                "c:1 is starting and catching up: the node is reading its data",
            ]
        );
    }

    #[test]
    fn a_newcomer_that_all_nodes_miss_and_slow_disks_and_links_are_named() {
        let slow = json!({"sync_ms": 300, "round_trip_ms": {"2": 150}});
        let one = json!({"node": 1, "slow": slow, "missing_newcomers": {"4": "no link yet", "5": "connection refused"}});
        let two = json!({"node": 2, "missing_newcomers": {"5": "connection refused"}});
        let found = problems(&signs(&[("a:1".into(), Ok(one)), ("b:1".into(), Ok(two))]));
        let found: Vec<String> = found.into_iter().map(|problem| problem.what).collect();
        assert_eq!(
            found,
            [
                "No answer from node 5: connection refused",
                "The disk of node 1 is slow: fsync takes 300 ms or more",
                "The link from node 1 to node 2 is slow: a round trip takes 150 ms or more",
            ]
        );
    }

    #[test]
    fn full_memory_is_no_fault_of_a_cache_that_evicts_keys() {
        let status = |policy: &str| json!({"memory": {"full": true, "policy": policy}});
        assert_eq!(of_node(&status("noeviction")), [Fault::MemoryFull]);
        assert_eq!(of_node(&status("allkeys-lru")), []);
        let nothing_expires = json!({"memory": {"full": true, "policy": "volatile-lru", "refuses": true}});
        assert_eq!(of_node(&nothing_expires), [Fault::MemoryFull]);
    }

    #[test]
    fn findings_are_shown_once_and_replace_their_symptoms() {
        let finding = |node: u64, peer: Option<u64>, cause: &str, what: &str| json!({"node": node, "peer": peer, "cause": cause, "what": what, "look": "", "recovering": false, "drained": false});
        let link = finding(1, Some(2), "slow", "relayed");
        let [old, new] = ["hearsay", "throttled"].map(|what| finding(3, None, "throttled", what));
        let slow = json!({"sync_ms": 300, "round_trip_ms": {"1": 150}});
        let answers = [
            json!({"node": 1, "findings": [old, link], "slow": {"round_trip_ms": {"2": 150, "3": 150}}}),
            json!({"node": 2, "slow": slow}),
            json!({"node": 3, "findings": [new, link], "slow": slow}),
        ]
        .map(|status| (String::new(), Ok(status)));
        let said = |answers: &Answers| -> Vec<String> {
            problems(&signs(answers)).into_iter().map(|it| it.what).collect()
        };
        let unexplained = "The disk of node 2 is slow: fsync takes 300 ms or more";
        assert_eq!(said(&answers), ["throttled", "relayed", unexplained]);
        assert_eq!(said(&answers[..1]), ["hearsay", "relayed"]);
    }
}
