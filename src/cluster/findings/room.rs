//! What the verdict says about room: how much more fits, and whether the cluster could repair itself (promise P31).

use std::collections::BTreeMap;

use super::facts::Facts;
use super::words::{listed, nodes};
use super::{Finding, Severity};
use quorate_ring::planner::Outlook;
use quorate_ring::room::Size;

pub(super) fn finding(facts: &Facts) -> Option<Finding> {
    let shortage = facts.room.as_ref()?.shortage.as_ref()?;
    Some(Finding {
        severity: Severity::Warning,
        cause: "no_room".into(),
        culprit: "the cluster".into(),
        node: None,
        what: "The cluster has no room for the replicas that it has to move or rebuild".into(),
        look: format!("It goes on serving, but {shortage}."),
    })
}

/// The sentences for operators.
#[must_use]
pub fn room_in_words(outlook: &Outlook) -> Vec<String> {
    let data = Size(outlook.data_bytes);
    let mut lines = vec![match outlook.more_bytes.zip(outlook.fullest) {
        Some((more, node)) => format!(
            "The keys take {data}, and about {} more fit before node {node} is full.",
            Size(more)
        ),
        None => format!("The keys take {data}."),
    }];
    lines.extend(repair("node", &outlook.without_node));
    lines.extend(repair("zone", &outlook.without_zone));
    if let Some(why) = &outlook.why_unused.as_ref().filter(|_| !outlook.unused.is_empty()) {
        let adds = if outlook.unused.len() == 1 { "adds" } else { "add" };
        lines.push(format!(
            "{} {adds} no capacity: {why}.",
            nodes(&outlook.unused).replacen('n', "N", 1)
        ));
    }
    lines
}

/// `all` has each node or zone, with the reason if its loss could not be repaired.
fn repair<T: ToString>(kind: &str, all: &BTreeMap<T, Option<String>>) -> Option<String> {
    let lasting: Vec<String> = all
        .iter()
        .filter(|(_, why)| why.is_some())
        .map(|(name, _)| name.to_string())
        .collect();
    let which = if lasting.len() == all.len() {
        format!("a {kind}")
    } else {
        format!(
            "{kind} {}",
            listed(&lasting)
                .replace(" and ", " or ")
                .replace(" more", " others")
        )
    };
    (all.len() > 1).then(|| match all.values().flatten().next() {
        None => format!("After the loss of any one {kind}, it could rebuild the replicas on the others."),
        Some(why) => format!("After the loss of {which}, it could not rebuild the replicas: {why}."),
    })
}
