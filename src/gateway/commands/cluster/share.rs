//! Commands on all keys, such as `DBSIZE` and `SCAN`. Clients in cluster mode send them to every master and put the replies together, so
//! each node answers for its share: the slots of which `CLUSTER SLOTS` shows it as the master or as a replica. The same goes for
//! keyspace events, to which they subscribe at every master.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::burst::Item;
use crate::shared::Shared;
use quorate_base::slot::slot_of_name;
use quorate_cluster::{Message, Node, map};
use quorate_machine::{Command, SlotSet};

/// How long the share for keyspace events is used before it is computed again, which takes a look at every slot.
const SHARE_LASTS: Duration = Duration::from_millis(50);

/// Whether a message is a keyspace event of a key outside this node's share.
pub(crate) fn is_event_of_other(node: &Node, shared: &Shared, message: &Message) -> bool {
    let key = match message.channel.strip_prefix(b"__keyspace@0__:") {
        Some(key) => key,
        None if message.channel.starts_with(b"__keyevent@0__:") => &message.message,
        None => return false,
    };
    let mut known = shared.event_slots.lock();
    known.take_if(|(at, _)| at.elapsed() >= SHARE_LASTS);
    let (_, slots) = known.get_or_insert_with(|| (Instant::now(), map::topology(node).slots_at(node.id())));
    !slots.contains(slot_of_name(key))
}

/// The command, confined to this node's share if it reads all keys.
pub(crate) fn confined(node: &Node, shared: &Shared, mut command: Command) -> Item {
    if let Command::Scan(scan) = &mut command {
        let own = || map::topology(node).slots_at(node.id());
        let slots = slots_to_scan(&mut shared.scanned.lock(), scan.begins(), own);
        let ring = node.planner().first_ring();
        scan.keep_to(slots, |slot| ring.shard_of_slot(slot));
    }
    match command {
        Command::Keys { .. } | Command::RandomKey | Command::DbSize => {
            Item::OnShards(command, map::topology(node).shards_of(node.id()))
        }
        _ => Item::Run(command),
    }
}

/// The slots that a page of `SCAN` reads: the node's `own` ones when the scan began. If later pages followed a change of masters, the scan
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
