//! Estimates how long work takes by counting keys and arguments. Callers move long work to another thread.

use super::commands::{Command, Memcached, json};
use super::json::Path;
use super::locks::Scope;
use super::read::Read;
use super::request::{Batch, Body, Condition, Request};
use super::shard::Shard;
use super::slots::SlotStep;
use super::{Machine, Prepare};
use quorate_base::limits::LONG_WORK_ITEMS;

/// Bytes that take about as long to copy a few times as a key takes to be written.
const ITEM_BYTES: usize = 1 << 10;

impl Command {
    /// Number of keys or arguments. Commands with a fixed number of them count as one, and one for each KiB of a string that they write.
    #[must_use]
    pub fn items(&self) -> usize {
        match self {
            Command::MGet { keys }
            | Command::Del { keys }
            | Command::Exists { keys }
            | Command::Touch { keys }
            | Command::Fetch { keys } => keys.len(),
            Command::MSet { pairs } | Command::MSetNx { pairs } => pairs.len(),
            Command::Call(call) if call.is_json() => json::items(call),
            Command::Redo(redo) => redo
                .commands
                .iter()
                .map(Command::items)
                .fold(0, usize::saturating_add),
            Command::Call(call) | Command::Page(call) => call.parts().1.len(),
            Command::Eval(eval) => eval.keys.len(),
            Command::Set(set) => 1 + set.value.len() / ITEM_BYTES,
            Command::Append { value, .. } | Command::SetRange { value, .. } => 1 + value.len() / ITEM_BYTES,
            Command::Memcached(memcached) => match &**memcached {
                Memcached::Get { keys, .. } => keys.len(),
                other => 1 + other.weight() / ITEM_BYTES,
            },
            // It walks over all keys of the shard.
            Command::Keys { .. } => usize::MAX,
            Command::Within { command, .. } => command.items(),
            _ => 1,
        }
    }
}

/// Whether these commands and conditions take long.
#[must_use]
pub fn are_long(commands: &[Command], conditions: &[Condition]) -> bool {
    let items = commands.iter().map(Command::items);
    items.fold(conditions.len(), usize::saturating_add) > LONG_WORK_ITEMS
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
        self.scope.is_long() || are_long(&self.commands, &self.conditions)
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
    /// Whether it takes long, apart from prepared or parked requests that it finishes: see [`Machine::has_long_work`].
    #[must_use]
    pub fn is_long(&self) -> bool {
        match &self.body {
            Body::Run {
                commands, conditions, ..
            } => are_long(commands, conditions),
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
            Read::Run {
                commands, conditions, ..
            } => are_long(commands, conditions),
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

impl Shard {
    fn has_long_work(&self) -> bool {
        let prepared = self.head.prepared.values().any(|intent| intent.scope.is_long());
        prepared
            || self
                .head
                .parked
                .iter()
                .any(|parked| parked.scope.is_long() || parked.request.is_long())
    }
}

impl Machine {
    /// As [`Read::is_long`], knowing that most paths into small documents take little time.
    #[must_use]
    pub fn takes_long(&self, read: &Read) -> bool {
        let (Machine::Shard(shard), Read::Run { commands, .. } | Read::Pipeline { commands, .. }) =
            (self, read)
        else {
            return read.is_long();
        };
        let items = commands.iter().map(|command| match command {
            Command::Call(call)
                if call.is_json()
                    && command.items() > LONG_WORK_ITEMS
                    && !call.parts().1.iter().any(|arg| Path::may_multiply(arg)) =>
            {
                let found = call
                    .keys()
                    .into_iter()
                    .filter_map(|key| shard.keyspace().get(key));
                let bytes: usize = found.map(|document| document.value().weight()).sum();
                (bytes + call.weight()) * call.parts().1.len() / json::ITEM_BYTES
            }
            _ => command.items(),
        });
        let conditions = match read {
            Read::Run { conditions, .. } => conditions.len(),
            _ => 0,
        };
        items.fold(conditions, usize::saturating_add) > LONG_WORK_ITEMS
    }

    /// Whether a prepared or parked request takes long. Then even a short entry may, because it can finish that request.
    #[must_use]
    pub fn has_long_work(&self) -> bool {
        match self {
            Machine::Shard(shard) => shard.has_long_work(),
            Machine::Coordinator(_) => false,
        }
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
            Machine::new(GroupId::Shard(0)).takes_long(&Read::Pipeline {
                commands,
                seed: 0,
                misses: false,
                since: None,
            })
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
