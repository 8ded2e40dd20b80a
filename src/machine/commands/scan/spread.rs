//! `SCAN` after slots have moved. A part of the scan is one shard of the first ring. Its slots may be on several shards now, which may have
//! slots of other parts, too:
//!
//! ```text
//!  a page of each shard that has slots of this part ─▶ keys up to the place at which the first of these pages ends ─▶ the next cursor
//! ```

use serde::{Deserialize, Serialize};

use super::{PLACES, ScanCommand, cursor};
use crate::SlotSet;
use quorate_base::Reply;
use quorate_base::slot::{SLOTS, slot_of_name};

/// Where a part of the scan is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Spread {
    /// The slots that are still to be scanned.
    slots: SlotSet,
    /// The shards that have them.
    shards: Vec<u16>,
}

/// What it takes to join the shards' pages. Records of numbered requests contain it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageJoin {
    slots: SlotSet,
    /// The cursor to reply after their last key.
    behind: u64,
}

impl ScanCommand {
    /// Determines which shards have the slots of this part of the scan. `first_shard_of` is the ring for [`ScanCommand::find_shard`],
    /// `shard_of` the present one.
    pub fn find_shards(&mut self, first_shard_of: impl Fn(u16) -> u16, shard_of: impl Fn(u16) -> u16) {
        let is_wanted = |slot: u16| self.only.as_ref().is_none_or(|only| only.contains(slot));
        let left = (self.slot..SLOTS).filter(|&slot| first_shard_of(slot) == self.shard && is_wanted(slot));
        let slots: SlotSet = left.collect();
        let mut shards: Vec<u16> = slots.iter().map(shard_of).collect();
        shards.sort_unstable();
        shards.dedup();
        self.spread = Some(Box::new(Spread { slots, shards }));
    }

    /// The shards to scan, and how to join their pages. `None`: no slots have moved, so the command itself tells the only one.
    #[must_use]
    pub fn shards(&self) -> Option<(&[u16], PageJoin)> {
        let Spread { slots, shards } = self.spread.as_deref()?;
        let (slots, behind) = (slots.clone(), self.behind);
        Some((shards, PageJoin { slots, behind }))
    }

    /// The command for one of [`ScanCommand::shards`]. After the shard's last key it replies the cursor 0.
    #[must_use]
    pub fn on(&self, shard: u16) -> ScanCommand {
        ScanCommand {
            shard,
            behind: 0,
            pattern: self.pattern.clone(),
            kind: self.kind.clone(),
            spread: None,
            only: None,
            shard_of: None,
            ..*self
        }
    }
}

impl PageJoin {
    /// Joins the pages of all [`ScanCommand::shards`].
    #[must_use]
    pub fn join(&self, pages: Vec<Reply>) -> Reply {
        let mut read = Vec::with_capacity(pages.len());
        for page in pages {
            match split_page(page) {
                Ok(page) => read.push(page),
                Err(other) => return other,
            }
        }
        let end = read.iter().filter_map(|(next, _)| *next).min();
        let mut found = Vec::new();
        for (next, keys) in read {
            // The next page begins at `end`, so it has all later keys again.
            let is_before_end = |slot: u16| match end {
                Some(end) if next != Some(end) => u64::from(slot) < end / PLACES,
                _ => true,
            };
            let is_wanted = |key: &Reply| {
                let Reply::Bulk(name) = key else { return false };
                let slot = slot_of_name(name);
                self.slots.contains(slot) && is_before_end(slot)
            };
            found.extend(keys.into_iter().filter(is_wanted));
        }
        let next = end.map_or(self.behind, |end| self.resumed_at(end));
        Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(found)])
    }

    /// The cursor with which the scan goes on after a shard has ended its page at `end`, which may be in a slot of another part.
    fn resumed_at(&self, end: u64) -> u64 {
        let at = u16::try_from(end / PLACES).unwrap_or(SLOTS);
        if self.slots.contains(at) {
            return end;
        }
        let next = self.slots.iter().find(|&slot| slot > at);
        next.map_or(self.behind, |slot| cursor(slot, 0))
    }
}

/// The next cursor, unless the shard has no more keys, and the keys of a page. Otherwise the reply is an error.
pub fn split_page(page: Reply) -> Result<(Option<u64>, Vec<Reply>), Reply> {
    let Reply::Array(parts) = page else {
        return Err(page);
    };
    match <[Reply; 2]>::try_from(parts) {
        Ok([Reply::Bulk(next), Reply::Array(keys)]) => {
            let next = std::str::from_utf8(&next).ok().and_then(|next| next.parse().ok());
            Ok((next.filter(|next| *next > 0), keys))
        }
        _ => Err(Reply::err("ERR stopped: SCAN has no page")),
    }
}
