//! Turns the warnings that hold at each look into events: one when a warning begins, and one when it ends.

use std::collections::BTreeMap;

use crate::rpc::activity::{Event, EventKind};
use quorate_base::{Millis, NodeId};

/// A warning counts when so many looks in a row have found it. Elections and renewals of links are shorter.
const LOOKS_MIN: u32 = 3;

/// A warning that holds now.
#[derive(Debug, Clone)]
pub(crate) struct Condition {
    /// The same on all nodes, and for as long as it holds.
    pub subject: String,
    /// The node that it is about. While that is unreachable, nobody can tell that it has ended.
    pub node: Option<NodeId>,
    pub text: String,
    /// What to say when it ends.
    pub ended: String,
    /// How much it affects. There is another event whenever that reaches a new peak.
    pub extent: usize,
}

impl Condition {
    /// `what` tells it from the other warnings about its node.
    pub(crate) fn new(what: &str, node: Option<NodeId>, text: String) -> Condition {
        Condition {
            subject: format!("{what} {node:?}"),
            node,
            ended: format!("over: {text}"),
            text,
            extent: 1,
        }
    }
}

struct OngoingCondition {
    condition: Condition,
    since: Millis,
    looks: u32,
    /// The extent in its last event.
    told: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Conditions(BTreeMap<String, OngoingCondition>);

impl Conditions {
    /// Compares the warnings with those of the last look. `is_reachable` is `None` for a node that was removed.
    pub(crate) fn look(
        &mut self,
        holding: Vec<Condition>,
        at: Millis,
        is_reachable: impl Fn(NodeId) -> Option<bool>,
    ) -> Vec<Event> {
        let (mut before, mut events) = (std::mem::take(&mut self.0), Vec::new());
        let mut add = |at, kind, subject: &str, text: &str| {
            let (subject, text) = (subject.into(), text.into());
            events.push(Event {
                at,
                kind,
                subject,
                text,
            });
        };
        for condition in holding {
            let subject = condition.subject.clone();
            let (since, looks, told) = match before.remove(&subject) {
                Some(held) => (held.since, held.looks.saturating_add(1), held.told),
                None => (at, 1, None),
            };
            let mut held = OngoingCondition {
                condition,
                since,
                looks,
                told,
            };
            if looks >= LOOKS_MIN && told < Some(held.condition.extent) {
                let began = if told.is_none() { since } else { at };
                add(began, EventKind::Warning, &subject, &held.condition.text);
                held.told = Some(held.condition.extent);
            }
            self.0.insert(subject, held);
        }
        for (subject, held) in before.into_iter().filter(|(_, held)| held.told.is_some()) {
            match held.condition.node.map_or(Some(true), &is_reachable) {
                Some(true) => add(at, EventKind::Resolved, &subject, &held.condition.ended),
                Some(false) => drop(self.0.insert(subject, held)),
                None => {}
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sick(extent: usize) -> Condition {
        Condition {
            subject: "sick".into(),
            node: Some(3),
            text: "begins".into(),
            ended: "ends".into(),
            extent,
        }
    }

    #[test]
    fn a_warning_that_spreads_is_told_again() {
        let mut conditions = Conditions::default();
        let looks = (0..).zip([2, 2, 2, 1, 2, 7, 7]);
        let events = looks.flat_map(|(at, extent)| conditions.look(vec![sick(extent)], at, |_| Some(true)));
        assert_eq!(events.map(|event| event.at).collect::<Vec<_>>(), [0, 5]);
    }

    #[test]
    fn a_lasting_warning_begins_when_it_was_first_seen_and_ends_only_while_its_node_is_there() {
        let mut conditions = Conditions::default();
        let (holds, over, away, removed) = (
            (true, Some(true)),
            (false, Some(true)),
            (false, Some(false)),
            (false, None),
        );
        let looks = [
            holds, holds, over, holds, holds, holds, holds, away, over, over, holds, holds, holds, removed,
            over,
        ];
        let events = (0..).zip(looks).flat_map(|(at, (holds, is_reachable))| {
            conditions.look(Vec::from_iter(holds.then(|| sick(1))), at, |_| is_reachable)
        });
        let told: Vec<String> = events
            .map(|event| format!("{} {}", event.at, event.text))
            .collect();
        assert_eq!(told, ["3 begins", "8 ends", "10 begins"]);
    }
}
