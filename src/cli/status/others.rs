//! Finds the nodes of the cluster that the user has not named.

use std::collections::BTreeMap;

use futures::future::join_all;
use serde_json::Value;

use super::{Answers, facts, status, statuses};
use crate::cli::nodes::Nodes;

/// The ids and addresses of nodes that were not asked. Nodes that joined later and are down are among the problems already.
fn unasked(answers: &Answers) -> BTreeMap<u64, String> {
    let told = statuses(answers).filter_map(|status| status["clients"].as_object());
    let all = told
        .flatten()
        .filter_map(|(id, address)| Some((id.parse().ok()?, address.as_str()?.to_owned())));
    let down = facts::missing_newcomers(answers);
    all.filter(|(id, address)| {
        statuses(answers).all(|status| status["node"] != *id)
            && answers.iter().all(|(asked, _)| asked != address)
            && !down.contains_key(id)
    })
    .collect()
}

/// Adds the answers of the other nodes. Returns a sentence about each one that only its peers reach, as through a forwarded port.
pub async fn add(nodes: &Nodes, answers: &mut Vec<(String, Result<Value, String>)>) -> Vec<String> {
    let others = unasked(answers);
    if let Some((first, _)) = answers.iter().find(|(_, answer)| answer.is_ok()) {
        // Decides which cluster the others must belong to. If it fails, they aren't asked.
        drop(nodes.ask(first, "PING").await);
    }
    let more = join_all(others.values().map(|address| status(nodes, address))).await;
    let mut said = Vec::new();
    for ((id, address), answer) in others.into_iter().zip(more) {
        let is_linked = |status: &Value| {
            status["connected"]
                .as_array()
                .is_some_and(|all| all.contains(&id.into()))
        };
        match answer {
            Err(why) if statuses(answers).any(is_linked) => {
                said.push(format!(
                    "Node {id} ({address}) is connected to its peers, but can't be asked from here: {why}."
                ));
            }
            answer => answers.push((address, answer)),
        }
    }
    said
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_node_is_asked_once() {
        let clients = json!({"1": "a:1", "2": "b:1", "3": "c:1", "4": "d:1"});
        let first = json!({"node": 1, "clients": clients, "missing_newcomers": {"4": "connection refused"}});
        let answers = [
            ("localhost:1".into(), Ok(first)),
            ("b:1".into(), Err("timed out".into())),
        ];
        assert_eq!(unasked(&answers), [(3, "c:1".to_string())].into());
    }
}
