//! Commands that only logs of the first release contain, as parts of transactions. A replica that replays such a log
//! must produce the replies that the first release recorded.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::glob;
use crate::overlay::Overlay;
use quorate_base::Reply;
use quorate_base::slot::SLOTS;

/// `SCAN` with a cursor of shard × 16384 + slot. It returned whole slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotScan {
    cursor: u64,
    pattern: Option<Bytes>,
    count: usize,
    kind: Option<Bytes>,
    /// Number of shards of the cluster.
    shards: u16,
}

impl SlotScan {
    /// The shard at the cursor; the last one if the cursor is invalid.
    #[must_use]
    pub fn shard(&self) -> u16 {
        u16::try_from(self.cursor / u64::from(SLOTS))
            .unwrap_or(u16::MAX)
            .min(self.shards.saturating_sub(1))
    }
}

pub(crate) fn scan_slots(view: &Overlay<'_>, scan: &SlotScan) -> Reply {
    let shards = u64::from(scan.shards.max(1));
    let slots = u64::from(SLOTS);
    let mut found = Vec::new();
    let mut seen = 0;
    let mut slot = if scan.cursor >= shards * slots {
        slots
    } else {
        scan.cursor % slots
    };
    while slot < slots && seen < scan.count {
        for (key, value) in view.slot_keys(u16::try_from(slot).unwrap_or(SLOTS - 1)) {
            seen += 1;
            let kind = scan.kind.as_ref();
            let fits = scan
                .pattern
                .as_ref()
                .is_none_or(|pattern| glob::matches(pattern, &key))
                && kind.is_none_or(|kind| kind.eq_ignore_ascii_case(value.type_name().as_bytes()));
            if fits {
                found.push(Reply::Bulk(key));
            }
        }
        slot += 1;
    }
    let next = u64::from(scan.shard()) * slots + slot;
    let cursor = if next >= shards * slots { 0 } else { next };
    Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(found)])
}

/// `RANDOMKEY` of the first release: a random key of the first slot that has any, from a random slot on.
pub(crate) fn first_key(view: &Overlay<'_>) -> Reply {
    let start = (view.seed % u64::from(SLOTS)) as u16;
    let slots = (start..SLOTS).chain(0..start);
    for slot in slots {
        let keys = view.slot_keys(slot);
        if !keys.is_empty() {
            let at = (view.seed >> 16) % keys.len() as u64;
            let key = keys.into_iter().nth(usize::try_from(at).unwrap_or(0));
            return key.map_or(Reply::Nil, |(key, _)| Reply::Bulk(key));
        }
    }
    Reply::Nil
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::keyspace::{Blob, Keyspace, Object, Value};
    use quorate_base::codec;

    /// The bytes are `SCAN 5 COUNT 3` and `RANDOMKEY` as the first release encoded them.
    #[test]
    fn commands_of_old_logs_are_decoded_and_reply_as_recorded() {
        let mut keyspace = Keyspace::default();
        for key in ["{tag}1", "{tag}2", "{tag}3", "{tag}4", "{tag}5"] {
            let value = Value::Str(Blob::from(&b"v"[..]));
            keyspace.set(key.as_bytes(), Some(Object::new(value, None, 1)));
        }
        let run = |bytes: &[u8]| {
            let command: Command = codec::decode_whole(bytes).expect("a known encoding");
            command.run(&mut Overlay::new(&keyspace, 0, 3 << 16))
        };
        let (scanned, drawn) = (run(&[22, 5, 0, 3, 0, 4]), run(&[24]));
        let slot = quorate_base::slot::slot_of(b"{tag}");
        let all = (1..=5).map(|n| Reply::bulk(format!("{{tag}}{n}")));
        let page = vec![Reply::bulk((slot + 1).to_string()), Reply::Array(all.collect())];
        assert_eq!(scanned, Reply::Array(page));
        assert_eq!(drawn, Reply::bulk("{tag}4"));
    }
}
