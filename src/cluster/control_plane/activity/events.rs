//! Keeps a node's newest events, and merges those of all nodes into one history.
//!
//! Each node records all changes that it notices, so an event outlives the node that it is about. Events have no ids: a node that was cut
//! off notices a change late, and several changes of one subject as one. So a report is a duplicate if other nodes have reported the same
//! just before, or if it is the last that they have reported of the subject.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;

use crate::rpc::activity::{Event, EventKind};
use quorate_base::bounds::EVENTS_KEPT;
use quorate_base::{Millis, NodeId};

/// Connected nodes notice a change within this time of each other, by their clocks.
const SIMULTANEOUS_MS: Millis = 5000;
/// The groups that a node takes over within this time make one event.
const TAKEOVER_MS: Millis = 2000;
/// Most groups that an event names.
const NAMES_MAX: usize = 6;

/// Each kind has its own ring, so that elections or moves don't displace the rest.
#[derive(Default)]
pub(crate) struct EventLog(Mutex<BTreeMap<EventKind, VecDeque<Event>>>);

impl EventLog {
    pub(crate) fn record(&self, events: impl IntoIterator<Item = Event>) {
        let mut rings = self.0.lock();
        for event in events {
            let ring = rings.entry(event.kind).or_default();
            if EVENTS_KEPT.is_reached(ring.len()) {
                ring.pop_front();
            }
            ring.push_back(event);
        }
    }

    pub(super) fn all(&self) -> Vec<Event> {
        self.0.lock().values().flatten().cloned().collect()
    }
}

/// An event as the first node has reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterEvent {
    pub event: Event,
    pub seen_by: BTreeSet<NodeId>,
}

/// The first few names, and the number of the others.
pub(crate) fn some_of(names: &[impl ToString]) -> String {
    let first: Vec<String> = names.iter().take(NAMES_MAX).map(ToString::to_string).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// The history, the oldest event first.
pub(super) fn merged(nodes: Vec<(NodeId, Vec<Event>)>) -> Vec<ClusterEvent> {
    let of_node = |(node, events): (NodeId, Vec<Event>)| events.into_iter().map(move |event| (node, event));
    let mut reports: Vec<(NodeId, Event)> = nodes.into_iter().flat_map(of_node).collect();
    // Among the changes of one look, a warning is probably the cause.
    reports.sort_by_key(|(_, event)| (event.at, event.kind != EventKind::Warning));
    let mut history: Vec<ClusterEvent> = Vec::new();
    let mut by_subject: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (node, event) in reports {
        let earlier = by_subject.entry(event.subject.clone()).or_default();
        let is_recent =
            |at: &&usize| earlier.last() == Some(*at) || event.at - history[**at].event.at <= SIMULTANEOUS_MS;
        let is_same =
            |at: &&usize| is_same(&history[**at].event, &event) && !history[**at].seen_by.contains(&node);
        match earlier.iter().rev().take_while(is_recent).find(is_same).copied() {
            Some(at) => drop(history[at].seen_by.insert(node)),
            None => {
                earlier.push(history.len());
                let seen_by = [node].into();
                history.push(ClusterEvent { event, seen_by });
            }
        }
    }
    with_takeovers(history)
}

/// For two events with the same subject. The text of a warning has figures that each node measures by itself.
fn is_same(one: &Event, other: &Event) -> bool {
    one.kind == other.kind
        && (one.text == other.text || matches!(one.kind, EventKind::Warning | EventKind::Resolved))
}

/// Joins the changes of leaders that belong together. Their texts lack the group, which is their subject.
fn with_takeovers(history: Vec<ClusterEvent>) -> Vec<ClusterEvent> {
    let mut joined: Vec<(ClusterEvent, Vec<String>)> = Vec::new();
    for next in history {
        if next.event.kind != EventKind::Leader {
            joined.push((next, Vec::new()));
            continue;
        }
        let group = next.event.subject.clone();
        // Not across another kind of event or an earlier change of the same group, which would then seem to be the later one.
        let mut recent = joined.iter_mut().rev().take_while(|(first, groups)| {
            next.event.at - first.event.at <= TAKEOVER_MS && !groups.is_empty() && !groups.contains(&group)
        });
        match recent.find(|(first, _)| first.event.text == next.event.text) {
            Some((first, groups)) => {
                first.seen_by.extend(next.seen_by);
                groups.push(group);
            }
            None => joined.push((next, vec![group])),
        }
    }
    let finished = |(mut one, groups): (ClusterEvent, Vec<String>)| {
        if !groups.is_empty() {
            one.event.text = format!("{} {}", one.event.text, some_of(&groups));
        }
        one
    };
    joined.into_iter().map(finished).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventKind, second: u64, subject: &str, text: &str) -> Event {
        Event {
            at: second * 1000,
            kind,
            subject: subject.into(),
            text: text.into(),
        }
    }

    fn history(nodes: &[&[Event]]) -> Vec<String> {
        let all = merged((1..).zip(nodes.iter().map(|events| events.to_vec())).collect());
        let line =
            |one: ClusterEvent| format!("{} {} {:?}", one.event.at / 1000, one.event.text, one.seen_by);
        all.into_iter().map(line).collect()
    }

    #[test]
    fn a_change_is_listed_once_however_late_a_node_notices_it() {
        let set = |second, text| event(EventKind::Setting, second, "hz", text);
        let prompt = [set(10, "a"), set(11, "b"), set(100, "a")];
        let lagging = [set(12, "a"), set(13, "b"), set(101, "a")];
        let cut_off = [set(900, "a")];
        assert_eq!(
            history(&[&prompt, &lagging, &cut_off]),
            ["10 a {1, 2}", "11 b {1, 2}", "100 a {1, 2, 3}"]
        );
    }

    #[test]
    fn what_happens_again_is_listed_again() {
        let changed = |second| event(EventKind::User, second, "ann", "changed");
        let twice = [changed(1), changed(2)];
        assert_eq!(
            history(&[&twice, &twice]),
            ["1 changed {1, 2}", "2 changed {1, 2}"]
        );
        let slow = |second, text| event(EventKind::Warning, second, "disk", text);
        let first = [slow(1, "90 ms"), event(EventKind::Resolved, 20, "disk", "over")];
        assert_eq!(
            history(&[&first, &[slow(2, "95 ms")], &[slow(60, "90 ms")]]),
            ["1 90 ms {1, 2}", "20 over {1}", "60 90 ms {3}"]
        );
    }

    #[test]
    fn a_takeover_of_several_groups_is_one_event() {
        let leads = |second, group, text| event(EventKind::Leader, second, group, text);
        let one = [
            leads(1, "a", "1 leads"),
            leads(1, "b", "2 leads"),
            leads(2, "b", "1 leads"),
        ];
        let two = [leads(1, "c", "1 leads"), leads(9, "d", "1 leads")];
        assert_eq!(
            history(&[&one, &two]),
            [
                "1 1 leads a, c {1, 2}",
                "1 2 leads b {1}",
                "2 1 leads b {1}",
                "9 1 leads d {2}"
            ]
        );
    }

    #[test]
    fn a_takeover_comes_after_the_loss_that_has_caused_it() {
        let leads = |second, group| event(EventKind::Leader, second, group, "1 leads");
        let events = [
            leads(1, "a"),
            leads(2, "b"),
            event(EventKind::Warning, 2, "3", "lost"),
        ];
        assert_eq!(
            history(&[&events]),
            ["1 1 leads a {1}", "2 lost {1}", "2 1 leads b {1}"]
        );
    }

    #[test]
    fn a_flood_of_events_displaces_only_the_oldest_of_its_kind() {
        let log = EventLog::default();
        log.record([event(EventKind::Node, 0, "", "")]);
        log.record((0..=EVENTS_KEPT.get_u64()).map(|second| event(EventKind::Leader, second, "", "")));
        let all = log.all();
        assert_eq!(
            (all.len(), all[0].kind, all[1].at),
            (EVENTS_KEPT.get() + 1, EventKind::Node, 1000)
        );
        EVENTS_KEPT.assert_reached();
    }
}
