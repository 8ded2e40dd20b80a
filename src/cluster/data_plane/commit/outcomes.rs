//! How transactions over several shards end, counted for operators.

use std::time::Duration;

use quorate_base::measures::{Buckets, Count};
use quorate_base::{Error, Result, RetryReason};
use quorate_txn::Answer;

/// The ends that are counted, in the order of [`Outcomes::counts`].
const NAMES: [&str; 8] = [
    "committed",
    "conflict",
    "failed",
    "aborted",
    "refused",
    "unknown",
    "moved",
    "retried",
];

/// The attempts of this node's clients to commit a transaction over several shards.
#[derive(Debug, Default)]
pub struct Outcomes {
    counts: [Count; NAMES.len()],
    /// How long they took.
    pub times: Buckets,
}

impl Outcomes {
    /// Counts an attempt, and returns the name of its end.
    pub fn note(&self, ended: &Result<Answer>, took: Duration) -> &'static str {
        let at = match ended {
            Ok(Answer::Committed(_)) => 0,
            Ok(Answer::Conflict) => 1,
            Ok(Answer::Failed(..)) => 2,
            Ok(Answer::Aborted(_)) => 3,
            Ok(Answer::Again(RetryReason::Moved)) => 6,
            Ok(Answer::Again(_)) => 7,
            Err(Error::Unknown { .. }) => 5,
            Err(_) => 4,
        };
        self.counts[at].add(1);
        self.times.took(took);
        NAMES[at]
    }

    /// The number of attempts that have ended in each way:
    ///
    /// | name | meaning |
    /// |---|---|
    /// | `committed` | done on all shards |
    /// | `conflict` | a watched key had changed |
    /// | `failed` | a command failed, and the client wanted all or nothing |
    /// | `aborted` | given up, for example because another transaction held its keys too long |
    /// | `refused` | not begun, because nodes, memory or disk space were missing |
    /// | `unknown` | the client has to ask later |
    /// | `moved` | planned again, because keys are moving to another shard |
    /// | `retried` | planned again for another [`RetryReason`] |
    pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.counts.iter().map(Count::get))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_end_counts_under_its_name() {
        let outcomes = Outcomes::default();
        let ends = [
            Ok(Answer::Committed(Vec::new())),
            Ok(Answer::Conflict),
            Ok(Answer::Aborted("late".into())),
            Ok(Answer::Again(RetryReason::Moved)),
            Ok(Answer::Again(RetryReason::Yielded)),
            Err(Error::OutOfMemory),
            Err(Error::Unavailable("no leader".into())),
        ];
        for ended in &ends {
            outcomes.note(ended, Duration::from_millis(1));
        }
        let counted: Vec<_> = outcomes.each().filter(|(_, count)| *count > 0).collect();
        let expected = [
            ("committed", 1),
            ("conflict", 1),
            ("aborted", 1),
            ("refused", 2),
            ("moved", 1),
            ("retried", 1),
        ];
        assert_eq!(counted, expected);
        assert_eq!(outcomes.times.look().total, 7);
    }
}
