//! Says in words how the cluster's shared state has changed between two looks. All nodes find the same words, so that their events can be
//! merged.

use std::collections::{BTreeMap, BTreeSet};

use super::events::some_of;
use crate::rpc::activity::{Event, EventKind};
use quorate_base::{GroupId, Millis, NodeId, date};
use quorate_machine::map::{ClusterMap, Move};
use quorate_machine::settings::StoredSettings;
use quorate_machine::users::Users;

/// The part of a user's name or of a setting's value that an event has.
const TEXT_BYTES_MAX: usize = 128;

/// Collects the events of one look.
pub(crate) struct Changes {
    pub at: Millis,
    pub events: Vec<Event>,
}

/// Text of a client, short and without control characters.
fn shown(text: &[u8]) -> String {
    let (first, rest) = text.split_at(text.len().min(TEXT_BYTES_MAX));
    format!(
        "{}{}",
        first.escape_ascii(),
        if rest.is_empty() { "" } else { "…" }
    )
}

/// Each key whose value differs, with the old value and the new one.
fn differences<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let keys: BTreeSet<&K> = old.keys().chain(new.keys()).collect();
    let all = keys.into_iter().map(|key| (key, old.get(key), new.get(key)));
    all.filter(|(_, old, new)| old != new)
}

fn in_words(group: GroupId, step: &Move) -> String {
    match (step.from, step.to) {
        (Some(from), Some(to)) => format!("{group} moves a replica from node {from} to node {to}"),
        (None, Some(to)) => format!("{group} adds a replica on node {to}"),
        (Some(from), None) => format!("{group} drops its replica on node {from}"),
        (None, None) => format!("{group} changes its replicas"),
    }
}

impl Changes {
    pub(crate) fn add(&mut self, kind: EventKind, subject: impl Into<String>, text: impl Into<String>) {
        self.events.push(Event {
            at: self.at,
            kind,
            subject: subject.into(),
            text: text.into(),
        });
    }

    /// A replica that has just learned of its first leader has seen no change.
    pub(crate) fn of_leaders(&mut self, old: &BTreeMap<GroupId, NodeId>, new: &BTreeMap<GroupId, NodeId>) {
        for (group, old, new) in differences(old, new) {
            if let (Some(_), Some(leader)) = (old, new) {
                self.add(
                    EventKind::Leader,
                    group.to_string(),
                    format!("node {leader} now leads"),
                );
            }
        }
    }

    pub(crate) fn of_map(&mut self, old: &ClusterMap, new: &ClusterMap) {
        // The first map only repeats the config file.
        if old.epoch == 0 {
            return;
        }
        for (node, old, new) in differences(&old.nodes, &new.nodes) {
            let what = match (old, new) {
                (None, _) => "has joined the cluster",
                (_, None) => "was removed from the cluster",
                (Some(old), Some(new)) if old.leaves == new.leaves => continue,
                (_, Some(new)) if new.leaves => "is leaving the cluster",
                _ => "stays in the cluster",
            };
            self.add(
                EventKind::Node,
                format!("member {node}"),
                format!("node {node} {what}"),
            );
        }
        if old.version != new.version {
            self.add(
                EventKind::Node,
                "rules",
                format!("the upgrade to rules {} is final", new.version),
            );
        }
        if old.replication != new.replication {
            let text = format!("the number of replicas is set to {}", new.replication);
            self.add(EventKind::Move, "replicas", text);
        }
        let shards = |map: &ClusterMap| match map.slots.wanted {
            0 => map.groups.range(GroupId::Shard(0)..).count(),
            wanted => wanted.into(),
        };
        if shards(old) != shards(new) {
            self.add(
                EventKind::Move,
                "shards",
                format!("the number of shards is set to {}", shards(new)),
            );
        }
        self.of_replicas(old, new);
    }

    fn of_replicas(&mut self, old: &ClusterMap, new: &ClusterMap) {
        let voters =
            |map: &ClusterMap, group| map.groups.get(group).map(|all| BTreeSet::from_iter(all.clone()));
        for group in new.groups.keys() {
            let subject = || format!("replicas of {group}");
            let (was, is) = (old.moves.get(group), new.moves.get(group));
            if voters(old, group) != voters(new, group) {
                let names = voters(new, group)
                    .into_iter()
                    .flatten()
                    .map(|node| format!("node {node}"));
                let nodes = some_of(&names.collect::<Vec<_>>());
                self.add(EventKind::Move, subject(), format!("{group} is now on {nodes}"));
            } else if was.is_some() && was != is {
                self.add(
                    EventKind::Move,
                    subject(),
                    format!("{group} keeps its replicas: the move was cancelled"),
                );
            }
            if let Some(step) = is.filter(|_| was != is) {
                self.add(
                    EventKind::Move,
                    format!("move of {group}"),
                    in_words(*group, step),
                );
            }
        }
    }

    /// Both lists have the shard of each slot.
    pub(crate) fn of_slots(&mut self, old: &[u16], new: &[u16]) {
        let moved: BTreeSet<(&u16, &u16)> = old.iter().zip(new).filter(|(from, to)| from != to).collect();
        for (from, to) in moved {
            let text = format!("slots have moved from shard-{from} to shard-{to}");
            self.add(EventKind::Move, format!("slots {from} {to}"), text);
        }
    }

    /// Passwords are no stored settings: they belong to the users.
    pub(crate) fn of_settings(&mut self, old: &StoredSettings, new: &StoredSettings) {
        for (name, _, value) in differences(&old.values(), &new.values()) {
            let text = match value {
                Some(value) => format!("{name} is set to \"{}\"", shown(value.as_bytes())),
                None => format!("{name} is reset to its value in the config"),
            };
            self.add(EventKind::Setting, format!("setting {name}"), text);
        }
        if let Some(moment) = new
            .last_backup()
            .filter(|_| old.last_backup() != new.last_backup())
        {
            self.add(
                EventKind::Backup,
                "backup",
                format!("the backup of {} is complete", date::text(moment)),
            );
        }
    }

    /// Names no rules, since they have hashes of passwords and patterns of keys.
    pub(crate) fn of_users(&mut self, old: &Users, new: &Users) {
        let [old, new] = [old, new].map(|users| users.iter().collect::<BTreeMap<_, _>>());
        for (&name, old, new) in differences(&old, &new) {
            let what = match (old, new) {
                // It always exists, but is stored only once it has been changed.
                _ if name == "default" => "changed",
                (None, _) => "created",
                (_, None) => "deleted",
                _ => "changed",
            };
            let user = format!("user \"{}\"", shown(name));
            self.add(EventKind::User, user.clone(), format!("{user} was {what}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::map::{Member, MoveReason};

    #[test]
    fn the_replacement_of_a_node_is_told_step_by_step() {
        let shard = GroupId::Shard(0);
        let mut map = ClusterMap {
            epoch: 1,
            nodes: [1, 2, 3].map(|node| (node, Member::default())).into(),
            groups: [(shard, vec![1, 2, 3])].into(),
            ..ClusterMap::default()
        };
        let mut after = |change: &dyn Fn(&mut ClusterMap)| {
            let (old, mut changes) = (
                map.clone(),
                Changes {
                    at: 0,
                    events: Vec::new(),
                },
            );
            change(&mut map);
            changes.of_map(&old, &map);
            changes
                .events
                .into_iter()
                .map(|event| event.text)
                .collect::<Vec<_>>()
                .join("; ")
        };
        let step = Move {
            to: Some(4),
            from: Some(3),
            why: MoveReason::Leaves,
            since: 1,
        };
        let begin = |map: &mut ClusterMap| map.moves = [(shard, step)].into();
        assert_eq!(
            after(&|map| map.nodes.extend([(4, Member::default())])),
            "node 4 has joined the cluster"
        );
        assert_eq!(
            after(&|map| map.nodes.get_mut(&3).unwrap().leaves = true),
            "node 3 is leaving the cluster"
        );
        assert_eq!(
            after(&|map| map.groups = [(shard, vec![2, 1, 3])].into()),
            "",
            "only the preferred leader"
        );
        assert_eq!(after(&begin), "shard-0 moves a replica from node 3 to node 4");
        assert_eq!(
            after(&|map| map.moves.clear()),
            "shard-0 keeps its replicas: the move was cancelled"
        );
        after(&begin);
        let finish = |map: &mut ClusterMap| {
            map.moves.clear();
            map.groups.insert(shard, vec![4, 1, 2]);
            map.nodes.remove(&3);
        };
        assert_eq!(
            after(&finish),
            "node 3 was removed from the cluster; shard-0 is now on node 1, node 2, node 4"
        );
    }
}
