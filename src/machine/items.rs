//! Tells which requests, reads and log entries take long, so that callers move them to another thread. `is_long` looks only at the
//! arguments, which is what planning and encoding cost. Execution also depends on the values (`commands/work.rs`).

use super::commands::work::ITEM_BYTES;
use super::commands::{Command, Estimate};
use super::locks::Scope;
use super::read::Read;
use super::request::{Batch, Body, Condition, Request};
use super::shard::Shard;
use super::slots::SlotStep;
use super::{Machine, Prepare};
use quorate_base::limits::LONG_WORK_ITEMS;

/// Whether these commands and conditions take long.
#[must_use]
pub fn are_long(commands: &[Command], conditions: &[Condition]) -> bool {
    named_items(commands, conditions) > LONG_WORK_ITEMS
}

fn named_items(commands: &[Command], conditions: &[Condition]) -> usize {
    let items = commands.iter().map(Command::items);
    items.fold(conditions.len(), usize::saturating_add)
}

impl Scope {
    fn is_long(&self) -> bool {
        matches!(self, Scope::Keys(keys) if keys.len() > LONG_WORK_ITEMS)
    }
}

impl Prepare {
    /// Whether the prepare takes long.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.scope.is_long() || are_long(&self.commands, &self.terms.conditions)
    }
}

impl SlotStep {
    /// Whether the step takes long: it walks over all keys of some slots, or brings many.
    #[must_use]
    pub fn is_long(&self) -> bool {
        match self {
            SlotStep::Import { items, .. } => items.len() + self.weight() / ITEM_BYTES > LONG_WORK_ITEMS,
            SlotStep::Release { .. } | SlotStep::Adopt { .. } | SlotStep::CallOff { .. } => true,
            _ => false,
        }
    }
}

impl Request {
    /// The items in a client's commands and conditions. `None` for the cluster's own requests.
    #[must_use]
    pub fn client_items(&self) -> Option<usize> {
        match &self.body {
            Body::Run { commands, terms, .. } => Some(named_items(commands, &terms.conditions)),
            Body::Prepare(prepare) => Some(named_items(&prepare.commands, &prepare.terms.conditions)),
            _ => None,
        }
    }

    /// Whether it takes long.
    #[must_use]
    pub fn is_long(&self) -> bool {
        match &self.body {
            Body::Run { commands, terms, .. } => are_long(commands, &terms.conditions),
            Body::Prepare(prepare) => prepare.is_long(),
            Body::Evict(keys) => keys.len() > LONG_WORK_ITEMS,
            Body::Slots(step) => step.is_long(),
            _ => false,
        }
    }
}

impl Read {
    /// Whether the read takes long.
    #[must_use]
    pub fn is_long(&self) -> bool {
        match self {
            Read::Run { commands, terms, .. } => are_long(commands, &terms.conditions),
            Read::Pipeline { commands, .. } => are_long(commands, &[]),
            Read::Values { keys, .. } => keys.len() > LONG_WORK_ITEMS,
            _ => false,
        }
    }
}

impl Batch {
    /// Whether any of the requests takes long.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.requests.iter().any(Request::is_long)
    }
}

/// The items that values may cause in all requests of a log entry, or in reads that are answered together.
const TOGETHER_ITEMS: usize = 4 * LONG_WORK_ITEMS;

impl Shard {
    /// Whether the values make these commands take long.
    pub(crate) fn takes_long(&self, commands: &[Command]) -> bool {
        Estimate::new(&self.keyspace).at(self.time()).of(commands) > LONG_WORK_ITEMS
    }

    fn work_of(&self, batch: &Batch) -> Option<usize> {
        let mut estimate = Estimate::new(&self.keyspace).at(batch.time.max(self.time()));
        let mut unlocks = false;
        for request in &batch.requests {
            if let Body::Finish(finish) = &request.body {
                unlocks = true;
                let Some(intent) = self.head.prepared.get(&finish.attempt) else {
                    continue;
                };
                if intent.scope.is_long() || intent.is_long_for_feeds {
                    return None;
                }
                estimate.after(&intent.writes);
            }
        }
        let woken = self
            .head
            .parked
            .iter()
            .take_while(|_| unlocks)
            .map(|parked| &parked.request);
        let each = woken.chain(&batch.requests);
        unless_long(each.map(|request| (!request.is_long()).then(|| items_of(request, &mut estimate))))
    }
}

/// The items that values cause in a request.
fn items_of(request: &Request, estimate: &mut Estimate<'_>) -> usize {
    let conditions = match &request.body {
        Body::Run { terms, .. } => &terms.conditions,
        Body::Prepare(prepare) => &prepare.terms.conditions,
        Body::Sweep => return estimate.of_sweep(),
        _ => return 0,
    };
    let expired = estimate.of_expired(conditions.iter().filter_map(Condition::key));
    estimate.of(request.commands()).saturating_add(expired)
}

/// The sum of the items that values cause, unless it is long. `None` stands for long arguments.
fn unless_long(mut each: impl Iterator<Item = Option<usize>>) -> Option<usize> {
    each.try_fold(0, |sum, items| {
        Some(sum + items.filter(|items| *items <= LONG_WORK_ITEMS)?).filter(|sum| *sum <= TOGETHER_ITEMS)
    })
}

impl Machine {
    /// Whether it takes long to answer these reads.
    #[must_use]
    pub fn takes_long<'a>(&self, reads: impl IntoIterator<Item = &'a Read>) -> bool {
        let Machine::Shard(shard) = self else { return false };
        let estimate = || Estimate::new(&shard.keyspace).at(shard.time());
        let items = |read: &Read| match read {
            Read::Run { commands, .. } | Read::Pipeline { commands, .. } => estimate().of(commands),
            Read::Values { keys, .. } => estimate().of_expired(keys),
            _ => 0,
        };
        unless_long(
            reads
                .into_iter()
                .map(|read| (!read.is_long()).then(|| items(read))),
        )
        .is_none()
    }

    /// The items that values cause in the next log entry, with the requests that it may wake. `None`: the entry takes long.
    #[must_use]
    pub fn work_of(&self, batch: &Batch) -> Option<usize> {
        self.as_shard().map_or(Some(0), |shard| shard.work_of(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use quorate_base::GroupId;

    #[test]
    fn paths_that_multiply_their_work_take_long_in_any_document() {
        let takes_long = |path: &str| {
            let commands = vec![parsed(&format!("JSON.GET k {path}"))];
            Machine::new(GroupId::Shard(0)).takes_long([&Read::Pipeline {
                commands,
                seed: 0,
                misses: false,
                since: None,
            }])
        };
        for path in ["$.a", "$..a", "$.*[1:]", "$[0,1]", "$.a[?(@.b>1)].c"] {
            assert!(!takes_long(path), "{path}");
        }
        for path in [
            "$..*..*",
            "$[0,0][0,0]",
            "$[?(@=~@)]",
            "$[?(@==$.*)]",
            "$[?(@[?(@.a)])]",
        ] {
            assert!(takes_long(path), "{path}");
        }
    }
}
