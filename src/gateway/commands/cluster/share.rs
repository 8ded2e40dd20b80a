//! Commands on all keys, such as `DBSIZE` and `SCAN`. Clients in cluster mode send them to every master and put the replies together, so
//! each node answers for its share: the slots of which `CLUSTER SLOTS` shows it as the master or as a replica.

use std::sync::Arc;

use crate::burst::Item;
use crate::shared::Shared;
use quorate_cluster::{Node, map};
use quorate_machine::{Command, SlotSet};

/// The command, confined to this node's share if it reads all keys.
pub(crate) fn confined(node: &Node, shared: &Shared, mut command: Command) -> Item {
    if let Command::Scan(scan) = &mut command {
        let own = || map::topology(node).slots_at(node.id());
        let slots = slots_to_scan(&mut shared.scanned.lock(), scan.begins(), own);
        let ring = node.first_ring();
        scan.keep_to(slots, |slot| ring.shard_of_slot(slot));
    }
    match command {
        Command::Keys { .. } | Command::RandomKey | Command::DbSize => {
            Item::OnShards(command, map::topology(node).shards_of(node.id()))
        }
        _ => Item::Run(command),
    }
}

/// The slots that a page of `SCAN` reads: the node's `own` ones when the scan began. If later pages followed a change of leaders, the scan
/// would miss the keys of a shard that goes to a node whose scan is past it. A client's pages may come over several connections, so `last`
/// has the slots of the node's last scan, whoever began it.
fn slots_to_scan(
    last: &mut Option<Arc<SlotSet>>,
    begins: bool,
    own: impl FnOnce() -> SlotSet,
) -> Arc<SlotSet> {
    if begins {
        *last = None;
    }
    Arc::clone(last.get_or_insert_with(|| Arc::new(own())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_keeps_to_the_slots_with_which_it_began() {
        let mut last = None;
        let mut page = |begins: bool, own: u16| {
            let slots = slots_to_scan(&mut last, begins, || std::iter::once(own).collect());
            slots.ranges()
        };
        assert_eq!(page(false, 1), [(1, 1)], "it began before the node's restart");
        assert_eq!(page(true, 2), [(2, 2)]);
        assert_eq!(page(false, 3), [(2, 2)]);
        assert_eq!(page(true, 3), [(3, 3)]);
    }
}
