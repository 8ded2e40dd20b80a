//! Where the time of a slow command went, by what the nodes have told about its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::replies::{int, word};
use quorate_base::spent::micros;
use quorate_base::{GroupId, NodeId, Reply, Spent, TxnId};
use quorate_cluster::sent::Sent;
use quorate_raft::SlowStep;

/// Steps that are kept of a command, the longest ones.
const PARTS_MAX: usize = 8;
/// Steps that [`summary`] names.
const NAMED_MAX: usize = 3;
/// A read has no id, so it is found by its time. That is known only to some milliseconds.
const BLUR_MS: u64 = 10;

/// A step of a slow command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    pub name: String,
    pub node: NodeId,
    /// `None` for what happened at the command's gateway.
    pub group: Option<GroupId>,
    pub spent: Spent,
}

impl Part {
    fn of((node, step): &(NodeId, SlowStep)) -> Part {
        Part {
            name: step.name.to_string(),
            node: *node,
            group: Some(step.group),
            spent: step.spent,
        }
    }

    fn fields(&self) -> Reply {
        let mut fields = vec![
            (Reply::bulk("step"), Reply::bulk(self.name.clone())),
            (Reply::bulk("node"), int(self.node)),
            (Reply::bulk("group"), self.group.map_or(Reply::Nil, word)),
        ];
        let spent = self.spent.parts().into_iter();
        fields.extend(spent.map(|(name, micros)| (Reply::bulk(format!("{name}_us")), int(micros.into()))));
        Reply::Map(fields)
    }
}

/// What all nodes have told, by what it is about.
pub(crate) struct SlowStepIndex<'a> {
    me: NodeId,
    txns: BTreeMap<TxnId, Vec<&'a (NodeId, SlowStep)>>,
    reads: BTreeMap<GroupId, Vec<&'a (NodeId, SlowStep)>>,
}

impl<'a> SlowStepIndex<'a> {
    /// `me` is the commands' gateway.
    pub(crate) fn new(me: NodeId, steps: &'a [(NodeId, SlowStep)]) -> SlowStepIndex<'a> {
        let mut told = SlowStepIndex {
            me,
            txns: BTreeMap::new(),
            reads: BTreeMap::new(),
        };
        for step in steps {
            match step.1.txn {
                Some(txn) => told.txns.entry(txn).or_default().push(step),
                None => told.reads.entry(step.1.group).or_default().push(step),
            }
        }
        told
    }

    /// The steps of a command that `took` so long and has ended `ago`, the longest first.
    pub(crate) fn parts(&self, sent: &[Sent], took: Duration, ago: Duration) -> Vec<Part> {
        let (mut parts, mut groups) = (Vec::new(), BTreeSet::new());
        for sent in sent {
            match sent {
                Sent::Write(txn) | Sent::Shared(txn) => {
                    let steps = self.txns.get(txn).into_iter().flatten();
                    parts.extend(steps.map(|step| Part::of(step)));
                }
                Sent::Read(group) => drop(groups.insert(*group)),
                Sent::Waited(wait, took) => parts.push(Part {
                    name: wait.name().into(),
                    node: self.me,
                    group: None,
                    spent: Spent {
                        queue: micros(*took),
                        ..Spent::default()
                    },
                }),
                Sent::Ran(took) => parts.push(Part {
                    name: "scripts".into(),
                    node: self.me,
                    group: None,
                    spent: Spent {
                        run: micros(*took),
                        ..Spent::default()
                    },
                }),
            }
        }
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let meanwhile = millis(ago).saturating_sub(BLUR_MS)..=millis(ago + took).saturating_add(BLUR_MS);
        for group in groups {
            let reads = self.reads.get(&group).into_iter().flatten();
            let reads = reads.filter(|(_, step)| meanwhile.contains(&step.ago_ms));
            parts.extend(
                reads
                    .max_by_key(|(_, step)| step.spent.total())
                    .map(|step| Part::of(step)),
            );
        }
        parts.sort_by_key(|part| std::cmp::Reverse(part.spent.total()));
        parts.truncate(PARTS_MAX);
        parts
    }
}

/// The longest steps in words.
#[must_use]
pub(crate) fn summary(parts: &[Part]) -> String {
    if parts.is_empty() {
        return "no slow step: the time was spent queued at the gateway or between nodes".into();
    }
    let named = parts.iter().take(NAMED_MAX).map(|part| {
        let (name, node, spent) = (&part.name, part.node, part.spent);
        match part.group {
            Some(group) => format!("{spent} ({name}, {group} on node {node})"),
            None => format!("{spent} ({name}, node {node})"),
        }
    });
    named.collect::<Vec<_>>().join("; ")
}

/// The steps as an array of maps.
#[must_use]
pub(crate) fn listed(parts: &[Part]) -> Reply {
    Reply::Array(parts.iter().map(Part::fields).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(txn: Option<u64>, group: u16, disk: u32, ago_ms: u64) -> (NodeId, SlowStep) {
        let step = SlowStep {
            txn: txn.map(|seq| TxnId { session: 1, seq }),
            group: GroupId::Shard(group),
            name: txn.map_or("read", |_| "run").into(),
            spent: Spent {
                disk,
                ..Spent::default()
            },
            ago_ms,
        };
        (u64::from(group) + 1, step)
    }

    #[test]
    fn a_command_gets_its_own_steps_and_the_reads_of_its_time() {
        let steps = [
            step(Some(1), 0, 30_000, 100),
            step(Some(2), 0, 90_000, 100),
            step(None, 1, 20_000, 120),
            step(None, 1, 25_000, 300),
            step(None, 2, 80_000, 120),
        ];
        let told = SlowStepIndex::new(9, &steps);
        let own = TxnId { session: 1, seq: 1 };
        let sent = [
            Sent::Read(GroupId::Shard(1)),
            Sent::Ran(Duration::from_millis(40)),
            Sent::Write(own),
        ];
        let ms = Duration::from_millis;
        let parts = told.parts(&sent, ms(90), ms(100));
        let expected = "run 40.0 ms (scripts, node 9); disk 30.0 ms (run, shard-0 on node 1); \
                        disk 20.0 ms (read, shard-1 on node 2)";
        assert_eq!(summary(&parts), expected);
        assert_eq!(told.parts(&[], ms(90), ms(100)), []);
        assert!(summary(&[]).contains("gateway"));
    }
}
