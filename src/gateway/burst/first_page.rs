//! The first page of a `SCAN` goes on through later shards until it is full. Programs rely on one call with a large `COUNT` to find all
//! keys of a small database, as it does in Redis.

use super::Item;
use super::run::Running;
use quorate_base::Reply;
use quorate_base::limits::SCAN_PAGE_BYTES_MAX;
use quorate_machine::Command;

pub(super) fn is_first_page(command: &Command) -> bool {
    matches!(command.plain(), Command::Scan(scan) if scan.begins_with_all_slots())
}

impl Running<'_> {
    /// Runs the next item, which has this command.
    pub(super) async fn run_first_page(&mut self, mut command: Command) {
        let (at, ring) = (self.at, self.node.planner().first_ring());
        let bytes_max = self.bytes + SCAN_PAGE_BYTES_MAX;
        let mut found = Vec::new();
        loop {
            self.run_as_transaction(&[at]).await;
            // Any other reply is an error, which the client gets.
            let Item::Ready(Reply::Array(page)) = &mut self.items[at] else {
                return;
            };
            let [next, Reply::Array(keys)] = page.as_mut_slice() else {
                return;
            };
            let added = keys.len();
            found.append(keys);
            if self.bytes < bytes_max
                && let Command::Scan(scan) = command.plain_mut()
                && scan.go_on(next, added)
            {
                scan.find_shard(ring.shards(), |slot| ring.shard_of_slot(slot));
            } else {
                *keys = found;
                return;
            }
            self.items[at] = Item::Run(command.clone());
        }
    }
}
