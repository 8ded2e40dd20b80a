//! Nodes that were removed from the cluster, but stay in its config file.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Answers, statuses};

/// Takes silent nodes out of the answers that were removed from the cluster, as the others tell. Returns a sentence about each. `ids`: the
/// nodes that were asked, in the order of the answers. Empty: not known.
pub fn take(answers: &mut Vec<(String, Result<Value, String>)>, ids: &[u64]) -> Vec<String> {
    let removed = told(answers);
    let (mut ids, mut said) = (ids.iter(), Vec::new());
    answers.retain(|(address, answer)| {
        let id = ids.next();
        let gone = id.filter(|id| answer.is_err() && removed.contains(*id));
        said.extend(gone.map(|id| format!("Node {id} ({address}) was removed from the cluster.")));
        gone.is_none()
    });
    said
}

/// The removed nodes that some node knows of.
fn told(answers: &Answers) -> BTreeSet<u64> {
    let removed = statuses(answers).flat_map(|status| status["removed"].as_array().into_iter().flatten());
    removed.filter_map(Value::as_u64).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn answers(removed: &[u64]) -> Vec<(String, Result<Value, String>)> {
        let silent = || Err("connection refused".to_string());
        vec![
            ("a:1".into(), Ok(json!({"node": 1, "removed": removed}))),
            ("b:1".into(), silent()),
            ("c:1".into(), silent()),
        ]
    }

    #[test]
    fn a_removed_node_is_no_fault_and_one_that_is_silent_is() {
        let mut all = answers(&[3]);
        let said = take(&mut all, &[1, 2, 3]);
        assert_eq!(said, ["Node 3 (c:1) was removed from the cluster."]);
        let left: Vec<&str> = all.iter().map(|(address, _)| address.as_str()).collect();
        assert_eq!(left, ["a:1", "b:1"]);
    }

    #[test]
    fn another_node_may_have_the_address_of_a_removed_one() {
        let mut all = answers(&[1]);
        assert!(take(&mut all, &[1, 2, 3]).is_empty(), "a node answers there");
        assert!(
            take(&mut answers(&[3]), &[]).is_empty(),
            "addresses alone tell no ids"
        );
    }
}
