//! A shard's part in the repair of slots after `quorate recover`: it tells what it has, and is told what to serve. `ring/recovery.rs`
//! decides.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Applying, Shard};
use crate::slots::{SlotSet, SlotState};

/// What a shard has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    pub state: SlotState,
    /// The slots with keys that clients can see, each with the highest version of these.
    pub served: BTreeMap<u16, u64>,
    /// The same for the keys of an unfinished move to this shard.
    pub arrived: BTreeMap<u16, u64>,
    /// Whether a prepared transaction may still write keys.
    pub has_prepared: bool,
}

/// What a shard serves from now on. It drops all other keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRepair {
    /// Higher than the ids of all earlier moves and repairs. A repair whose id isn't has no effect.
    pub id: u64,
    /// Slots that it serves with the keys that it has there, if any.
    pub keeps: SlotSet,
    /// Slots that it serves with the keys that have arrived.
    pub adopts: SlotSet,
    /// The cluster map's value for [`SlotState::given`].
    pub given: u64,
    /// Later writes get higher versions.
    pub version: u64,
}

impl Shard {
    /// Copies what the shard has. The function that is returned walks over all keys, so another thread should call it.
    pub fn holdings(&self) -> impl FnOnce() -> Holdings + Send + use<> {
        let (served, arrived) = (self.copy_slots(&SlotSet::all()), self.copy_arrived());
        let (state, has_prepared) = (self.slots.clone(), !self.head.prepared.is_empty());
        move || Holdings {
            state,
            served: served.versions_by_slot(),
            arrived: arrived.versions_by_slot(),
            has_prepared,
        }
    }

    pub(super) fn repair_slots(&mut self, repair: &SlotRepair, applying: &mut Applying) -> bool {
        if repair.id <= self.slots.called_off {
            return true;
        }
        let others = SlotSet::all().subtract(&repair.keeps);
        self.keyspace.drop_slots(&others);
        self.keyspace.keep_arriving(&repair.adopts);
        self.keyspace.adopt(&repair.adopts);
        self.raise(repair.version, applying);
        self.slots = SlotState {
            gone: others.subtract(&repair.adopts),
            given: repair.given,
            called_off: repair.id,
            adopted: self.slots.adopted,
            ahead: self.slots.ahead,
            ..SlotState::default()
        };
        self.note_moved(applying.version);
        true
    }
}
