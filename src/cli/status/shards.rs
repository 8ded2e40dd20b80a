//! The table of shards.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Answers, statuses};
use crate::cli::table::Table;

/// The keys of each shard: as its leader counts them, or else another node that has all of them.
fn keys(answers: &Answers) -> BTreeMap<String, String> {
    // Each with how much the node's word counts.
    let mut told: BTreeMap<String, (u8, String)> = BTreeMap::new();
    for status in statuses(answers) {
        let groups = status["groups"].as_array().into_iter().flatten();
        let led = groups.filter(|group| group["role"] == "leader");
        let led: BTreeSet<&str> = led.filter_map(|group| group["group"].as_str()).collect();
        for share in status["ring"].as_array().into_iter().flatten() {
            let shard = format!("shard-{}", share["shard"]);
            let word = match share["keys"].as_u64() {
                Some(keys) if led.contains(shard.as_str()) => (3, keys.to_string()),
                Some(keys) => (2, keys.to_string()),
                None if share["filling"] == true => (1, "being filled".into()),
                None => (0, "-".into()),
            };
            let known = told.entry(shard).or_default();
            if word.0 >= known.0 {
                *known = word;
            }
        }
    }
    told.into_iter().map(|(shard, (_, text))| (shard, text)).collect()
}

pub fn table(answers: &Answers, status: &Value, rows_max: Option<usize>) -> Table {
    let mut table = Table::new(&["shard", "slots", "share", "keys"], &[1, 2, 3]);
    let shares = status["ring"].as_array().map(Vec::as_slice).unwrap_or_default();
    let shown = rows_max.unwrap_or(shares.len()).min(shares.len());
    let mut keys = keys(answers);
    for share in &shares[..shown] {
        let shard = format!("shard-{}", share["shard"]);
        let keys = keys.remove(&shard).unwrap_or_default();
        table.row(vec![
            shard,
            share["slots"].to_string(),
            format!("{:.2}%", share["share"].as_f64().unwrap_or(0.0)),
            keys,
        ]);
    }
    if shown < shares.len() {
        table.line(format!("{} more shards: see --all", shares.len() - shown));
    }
    table
}

#[cfg(test)]
mod tests {
    use quorate::cluster::findings::Verdict;
    use serde_json::json;

    use super::super::tables;
    use super::*;

    #[test]
    fn keys_are_those_that_the_leader_counts_and_never_those_of_a_replica_that_is_being_filled() {
        let status = |role: &str, keys: Option<u64>, filling: bool| {
            let group = json!({"group": "shard-0", "role": role, "leader": 2});
            let share = json!({"shard": 0, "slots": 16384, "share": 100.0, "keys": keys, "filling": filling});
            (
                "a:1".to_string(),
                Ok(json!({"node": 1, "groups": [group], "ring": [share]})),
            )
        };
        let shown = |answers: &Answers| keys(answers).remove("shard-0");
        let fills = || status("learner", None, true);
        let (follows, leads) = (
            status("follower", Some(7), false),
            status("leader", Some(9), false),
        );
        assert_eq!(shown(&[fills()]).as_deref(), Some("being filled"));
        assert_eq!(shown(&[follows.clone(), fills()]).as_deref(), Some("7"));
        assert_eq!(shown(&[fills(), leads, follows]).as_deref(), Some("9"));
        let table = tables(&[fills()], &Verdict::default(), None);
        assert!(
            table.lines().any(|line| line.ends_with("100.00%  being filled")),
            "{table}"
        );
    }
}
