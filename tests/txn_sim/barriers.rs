//! Backups, which close all slots of one shard after another and open them again, as `src/cluster/control_plane/backups/cluster_copy.rs` does. Often the
//! backup's node dies in between. Then nobody sends `Reopen`, and only time opens the slots.
//!
//! Only in runs in which slots move, so that the barriers of backups and of moves meet.

use std::collections::BTreeSet;

use quorate_base::GroupId;
use quorate_base::limits::CLOSED_MS_MAX;
use quorate_machine::{SlotSet, SlotStep};
use quorate_ring::slot_of;

use super::checks::check;
use super::world::World;

/// Ids of backups are above those of moves.
const FIRST_ID: u64 = 1 << 32;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Over,
    /// This shard is the next one.
    Closing(u16),
    Opening,
    Dead,
}

/// The last backup.
#[derive(Debug, Default)]
pub struct Backup {
    number: u64,
    phase: Phase,
    /// The shards that it has closed, and not opened.
    closed: BTreeSet<u16>,
}

impl Backup {
    pub fn has_closed(&self, shard: u16) -> bool {
        self.closed.contains(&shard)
    }
}

impl World {
    /// Sometimes begins a backup, or takes its next step.
    pub fn back_up(&mut self) {
        let phase = self.backup.phase;
        if !self.rng.per_mille(if phase == Phase::Over { 2 } else { 200 }) {
            return;
        }
        let id = FIRST_ID + self.backup.number;
        self.backup.phase = match phase {
            Phase::Over => {
                self.backup.number += 1;
                Phase::Closing(0)
            }
            Phase::Dead => return self.end_backup(),
            _ if !self.backup.closed.is_empty() && self.rng.per_mille(150) => Phase::Dead,
            Phase::Closing(shard) if shard == self.keys.shards() => {
                self.cut_feed(id);
                Phase::Opening
            }
            Phase::Closing(shard) => {
                let slots = SlotSet::all();
                if self.log_step(GroupId::Shard(shard), SlotStep::Close { id, slots }) {
                    self.backup.closed.insert(shard);
                    Phase::Closing(shard + 1)
                } else {
                    Phase::Opening
                }
            }
            Phase::Opening => match self.backup.closed.pop_first() {
                Some(shard) => {
                    self.log_step(GroupId::Shard(shard), SlotStep::Reopen { id });
                    Phase::Opening
                }
                None => Phase::Over,
            },
        };
    }

    /// The backup's node is dead, if there is a backup. Waits until its shards have to be open again.
    pub fn end_backup(&mut self) {
        self.backup.phase = Phase::Over;
        let closed = std::mem::take(&mut self.backup.closed);
        if closed.is_empty() {
            return;
        }
        self.stats.add("backups that died");
        self.outlast_barriers();
        self.flush_all();
        for key in self.keys.absent() {
            let shard = self.model.shard_of_slot(slot_of(&key));
            let is_free = self.shards[usize::from(shard)].shard().locks().is_free();
            if is_free && closed.contains(&shard) && !self.moves.has_released(&key) {
                check(self.may_write(shard, &key), "barriers", || {
                    format!("shard {shard} refuses {key:?} {CLOSED_MS_MAX} ms after a backup has died")
                });
            }
        }
    }

    /// Lets so much time pass that all slots which are closed now have to be open at their shard's next entry.
    pub fn outlast_barriers(&mut self) {
        self.now += CLOSED_MS_MAX + self.profile.skew + 1;
        self.note(|| "closed slots are overdue".into());
    }
}
