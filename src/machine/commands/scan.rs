//! `SCAN`: replies with the keys of all shards, page by page.
//!
//! ```text
//!  cursor = slot (14 bits) · position in the slot (39 bits)      below 2^53, so that a client may keep it in a double
//! ```
//!
//! The shards are scanned one after another, and each shard's slots in ascending order. A page ends between two
//! positions of a slot, so the cursor has all that is needed to go on: any replica of the slot's shard can do it,
//! whatever was added or deleted meanwhile.
//!
//! This order is that of the cluster's first ring, whichever shards have the slots now, so that cursors stay valid while slots move. Slots
//! that have moved are read where they are (`spread`).
//!
//! The submodule `members` has `HSCAN`, `SSCAN` and `ZSCAN`.

pub(crate) mod members;
mod spread;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::spread::Spread;
pub use self::spread::{PageJoin, split_page};
use super::Command;
use super::args::{Args, parse_i64};
use crate::SlotSet;
use crate::glob;
use crate::keyspace::slots::{PLACE_FIRST, PLACES};
use crate::overlay::Overlay;
use quorate_base::Reply;
use quorate_base::limits::SCAN_PAGE_BYTES_MAX;
use quorate_base::slot::SLOTS;

commands! {
    "scan" "Iterates over the key names in the database." {
        run: Own(parse_scan), arity: -2, keys: At(&[]), across: AllKeys,
        access: Looks, misses: NoKey, reply: AnySize, work: Computed(|it, all| all.len().min(count_of(it))),
        examples: "flat: 0; linear: 0 MATCH string:* COUNT N",
        since: Rules::FIRST, version: "2.8.0", group: "generic", acl: &[Keyspace, Slow],
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:special")], docs: AS_REDIS,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanCommand {
    cursor: u64,
    pub(super) shard: u16,
    /// The slot to begin with; [`SLOTS`] after the last key.
    slot: u16,
    place: u64,
    /// The cursor to reply after the shard's last key.
    behind: u64,
    pattern: Option<Bytes>,
    kind: Option<Bytes>,
    count: usize,
    /// Set at the gateway if slots have moved.
    #[serde(skip)]
    spread: Option<Box<Spread>>,
    /// Set at the gateway if the scan is confined to some slots.
    #[serde(skip)]
    only: Option<Arc<SlotSet>>,
    /// Set for a script, which has the keys of all shards: the shard of each slot in the first ring.
    #[serde(skip)]
    shard_of: Option<Arc<[u16]>>,
}

fn cursor(slot: u16, place: u64) -> u64 {
    u64::from(slot) * PLACES + place.max(PLACE_FIRST)
}

/// The cursor with which a scan begins at a slot's first key.
#[must_use]
pub fn cursor_at(slot: u16) -> u64 {
    cursor(slot, 0)
}

/// The slot at which a scan goes on with this cursor. `None`: the scan is over, or the cursor is none of this release.
#[must_use]
pub fn slot_at(cursor: u64) -> Option<u16> {
    let slot = u16::try_from(cursor / PLACES).ok();
    slot.filter(|slot| cursor >= PLACE_FIRST && *slot < SLOTS)
}

impl ScanCommand {
    /// Determines from the cursor which of `shards` shards to scan, by the cluster's first ring. Before this call the command assumes that
    /// there is only one.
    pub fn find_shard(&mut self, shards: u16, shard_of_slot: impl Fn(u16) -> u16) {
        let slots = u64::from(SLOTS);
        let (shard, slot, place) = match self.cursor {
            0 => (0, 0, 0),
            // The first release returned cursors of shard × 16384 + slot. They have the same order, so scans that began
            // with them can go on.
            old @ 1..PLACE_FIRST => (old / slots, old % slots, 0),
            new if new < slots * PLACES => {
                let slot = (new / PLACES) as u16;
                (shard_of_slot(slot).into(), slot.into(), new % PLACES)
            }
            _ => (u64::MAX, slots, 0),
        };
        let known = shard < u64::from(shards);
        self.shard = if known {
            shard as u16
        } else {
            shards.saturating_sub(1)
        };
        self.slot = if known { slot as u16 } else { SLOTS };
        self.place = place;
        let first_slot = |shard| (0..SLOTS).find(|&slot| shard_of_slot(slot) == shard);
        let next = (self.shard + 1..shards).find_map(first_slot);
        self.behind = next.map_or(0, |slot| cursor(slot, 0));
    }

    /// Lets the page go on through later shards, for a view that has the keys of all. `shard_of` has the shard of each slot in the first ring.
    pub fn cover(&mut self, shard_of: Arc<[u16]>) {
        let shards = shard_of.iter().max().map_or(1, |last| last + 1);
        self.find_shard(shards, |slot| shard_of[usize::from(slot)]);
        (self.behind, self.shard_of) = (0, Some(shard_of));
    }

    /// The slots that are still to be scanned and may have keys, in order.
    fn slots<'a>(&'a self, view: &'a Overlay<'_>) -> impl Iterator<Item = u16> + 'a {
        let shard_of = |slot: u16| {
            self.shard_of
                .as_ref()
                .map_or(self.shard, |all| all[usize::from(slot)])
        };
        // The slots of later shards are looked for only if the page gets that far.
        let later = self.shard_of.iter().flat_map(move |_| {
            let mut later: Vec<u16> = view
                .slots_from(0)
                .filter(|slot| shard_of(*slot) > self.shard)
                .collect();
            later.sort_by_key(|slot| shard_of(*slot));
            later
        });
        let own = view.slots_from(self.slot);
        own.filter(move |slot| shard_of(*slot) == self.shard).chain(later)
    }

    /// Whether this is a scan's first page.
    #[must_use]
    pub fn begins(&self) -> bool {
        self.cursor == 0
    }

    /// Whether this is the first page of a scan that isn't confined.
    #[must_use]
    pub fn begins_with_all_slots(&self) -> bool {
        self.cursor == 0 && self.only.is_none()
    }

    /// Takes the cursor and the number of keys of this command's reply. If the page has ended only because its shard did, this becomes the
    /// command for the rest of the page, and returns true. [`ScanCommand::find_shard`] must follow then.
    pub fn go_on(&mut self, next: &Reply, found: usize) -> bool {
        let goes_on = self.behind != 0 && found < self.count && *next == Reply::bulk(self.behind.to_string());
        if goes_on {
            self.cursor = self.behind;
            self.count -= found;
        }
        goes_on
    }

    /// Confines the scan to these slots. Called after [`ScanCommand::find_shard`], with the same ring. Shards without such slots take no
    /// page. Unless [`ScanCommand::find_shards`] follows, the slots must be all those of some shards.
    pub fn keep_to(&mut self, slots: Arc<SlotSet>, shard_of_slot: impl Fn(u16) -> u16) {
        let here = (self.shard, self.slot);
        let places = slots.iter().map(|slot| (shard_of_slot(slot), slot));
        let ahead: Vec<(u16, u16)> = places.filter(|place| *place >= here).collect();
        match ahead.iter().min() {
            Some(&(shard, _)) if shard == self.shard => {}
            Some(&(shard, slot)) => (self.shard, self.slot, self.place) = (shard, slot, 0),
            None => self.slot = SLOTS,
        }
        let next = ahead.iter().filter(|(shard, _)| *shard > self.shard).min();
        self.behind = next.map_or(0, |&(_, slot)| cursor(slot, 0));
        self.only = Some(slots);
    }
}

pub(crate) fn parse_scan(args: &mut Args<'_>) -> Result<Command, Reply> {
    let cursor = std::str::from_utf8(args.next()?)
        .ok()
        .and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or_else(|| Reply::err("ERR invalid cursor"))?;
    let mut scan = ScanCommand {
        cursor,
        shard: 0,
        slot: 0,
        place: 0,
        behind: 0,
        pattern: None,
        kind: None,
        count: 10,
        spread: None,
        only: None,
        shard_of: None,
    };
    while let Some(word) = args.word() {
        match word.as_str() {
            "MATCH" => scan.pattern = Some(args.value()?.clone()),
            "COUNT" => {
                let count = parse_i64(args.value()?).ok_or_else(Reply::not_an_integer)?;
                let count = usize::try_from(count).ok().filter(|&n| n > 0);
                scan.count = count.ok_or_else(Reply::syntax)?;
            }
            "TYPE" => scan.kind = Some(args.value()?.clone()),
            _ => return Err(Reply::syntax()),
        }
    }
    scan.find_shard(1, |_| 0);
    Ok(Command::Scan(Box::new(scan)))
}

pub(crate) fn scan(view: &Overlay<'_>, scan: &ScanCommand) -> Reply {
    let (pattern, kind) = (scan.pattern.as_ref(), scan.kind.as_ref());
    let (mut found, mut bytes, mut seen) = (Vec::new(), 0, 0);
    let mut next = scan.behind;
    for slot in scan.slots(view) {
        let from = if slot == scan.slot { scan.place } else { 0 };
        if seen >= scan.count || bytes >= SCAN_PAGE_BYTES_MAX {
            next = cursor(slot, from);
            break;
        }
        let page = view.key_page(slot, from, scan.count - seen);
        seen += page.looked_at;
        for (key, value) in page.keys {
            let fits = pattern.is_none_or(|pattern| glob::matches(pattern, &key))
                && kind.is_none_or(|kind| kind.eq_ignore_ascii_case(value.type_name().as_bytes()));
            if fits {
                let key = Reply::Bulk(key);
                bytes += key.weight();
                found.push(key);
            }
        }
        if let Some(place) = page.next {
            next = cursor(slot, place);
            break;
        }
    }
    Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(found)])
}

fn count_of(command: &Command) -> usize {
    match command.plain() {
        Command::Scan(scan) => scan.count,
        _ => 0,
    }
}
