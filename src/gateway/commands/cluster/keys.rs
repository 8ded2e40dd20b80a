//! The slots of keys, and the keys of slots.

use bytes::Bytes;

use crate::burst::{self, Item};
use quorate_base::Reply;
use quorate_base::slot::{SLOTS, slot_of_name};
use quorate_cluster::Node;
use quorate_machine::Command;
use quorate_machine::commands::{self, Where, cursor_at, parse_i64, slot_at, split_page};

/// Keys to read from a slot at a time.
const PAGE: usize = 1000;

/// `CLUSTER KEYSLOT key`.
pub(crate) fn slot(key: &[u8]) -> Reply {
    Reply::Int(slot_of_name(key).into())
}

/// `CLUSTER COUNTKEYSINSLOT slot`.
pub(crate) async fn count(node: &Node, slot: &[u8]) -> Reply {
    let Some(slot) = parse_i64(slot) else {
        return Reply::not_an_integer();
    };
    match valid(slot) {
        Some(slot) => match in_slot(node, slot, usize::MAX).await {
            Ok(keys) => Reply::count(keys.len()),
            Err(error) => error,
        },
        None => Reply::err("ERR Invalid slot"),
    }
}

/// `CLUSTER GETKEYSINSLOT slot count`.
pub(crate) async fn names(node: &Node, slot: &[u8], most: &[u8]) -> Reply {
    let (Some(slot), Some(most)) = (parse_i64(slot), parse_i64(most)) else {
        return Reply::not_an_integer();
    };
    match (valid(slot), usize::try_from(most)) {
        (Some(slot), Ok(most)) => in_slot(node, slot, most)
            .await
            .map_or_else(|error| error, Reply::Array),
        _ => Reply::err("ERR Invalid slot or number of keys"),
    }
}

fn valid(slot: i64) -> Option<u16> {
    u16::try_from(slot).ok().filter(|slot| *slot < SLOTS)
}

/// Names of keys in a slot, whichever node has them: `most`, or all if there are fewer.
async fn in_slot(node: &Node, slot: u16, most: usize) -> Result<Vec<Reply>, Reply> {
    let (mut cursor, mut found) = (cursor_at(slot), Vec::new());
    while found.len() < most && slot_at(cursor) == Some(slot) {
        let scan = scan(node, cursor, most.min(PAGE))?;
        let mut replies = burst::run_all(node, vec![Item::Run(scan)]).await;
        let (next, names) = split_page(replies.pop().unwrap_or(Reply::Nil))?;
        cursor = next.unwrap_or(0);
        // The page goes on with the shard's next slots.
        let is_here = |name: &Reply| matches!(name, Reply::Bulk(name) if slot_of_name(name) == slot);
        found.extend(names.into_iter().filter(is_here));
    }
    found.truncate(most);
    Ok(found)
}

fn scan(node: &Node, cursor: u64, count: usize) -> Result<Command, Reply> {
    let words = [cursor.to_string(), "COUNT".into(), count.to_string()];
    let at = Where {
        database: 0,
        databases: 1,
    };
    let spec = commands::find(b"scan").ok_or_else(Reply::syntax)?;
    let mut command = commands::parse_in(spec, &words.map(Bytes::from), at)?;
    if let Command::Scan(scan) = &mut command {
        let ring = node.planner().first_ring();
        scan.find_shard(ring.shards(), |slot| ring.shard_of_slot(slot));
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_redis_clusters() {
        assert_eq!(slot(b"foo"), Reply::Int(12182));
        assert_eq!(slot(b"{foo}.bar"), Reply::Int(12182));
        assert_eq!(
            [valid(0), valid(16383), valid(16384), valid(-1)],
            [Some(0), Some(16383), None, None]
        );
    }

    #[test]
    fn a_page_of_keys_is_taken_apart_and_an_error_is_passed_on() {
        let keys = vec![Reply::bulk("a")];
        let reply = Reply::Array(vec![Reply::bulk("17"), Reply::Array(keys.clone())]);
        assert_eq!(split_page(reply), Ok((Some(17), keys)));
        assert_eq!(split_page(Reply::syntax()), Err(Reply::syntax()));
    }
}
