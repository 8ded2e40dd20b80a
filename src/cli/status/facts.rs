//! Gathers the facts about a cluster from the answers of its nodes. Fields that a node's release doesn't have count as empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate::cluster::SickStatus;
use quorate::cluster::findings::{Contact, Facts, FullGroup, LostGroup, Member, NodeFacts};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Answers, groups, leaderless};

fn statuses(answers: &Answers) -> impl Iterator<Item = &Value> + Clone {
    answers.iter().filter_map(|(_, answer)| answer.as_ref().ok())
}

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
        match (owner, why.strip_prefix("loading: ")) {
            (Some((id, _)), Some(waits_for)) => {
                drop(failures.insert(*id, Contact::Starting(waits_for.into())))
            }
            (Some((id, _)), None) => {
                drop(failures.insert(*id, Contact::Silent(format!("{why} ({address})"))))
            }
            (None, _) => silent_addresses.push((address.clone(), why.clone())),
        }
    }
    // A node that is cut off may have an old map.
    let best = statuses(answers).max_by_key(|status| {
        (
            status["quorums"].is_array(),
            status["connected"].as_array().map(Vec::len),
        )
    });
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
        quorums: read(&best["quorums"]),
        groups: count(answers, &lost),
        lost,
        unwritable: unwritable(answers),
        unarchived: unarchived(answers),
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
    let told = statuses(answers).filter_map(|status| read::<Option<Vec<String>>>(&status["unarchived"]));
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
    // Nodes of an older release tell only of their replicas.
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
