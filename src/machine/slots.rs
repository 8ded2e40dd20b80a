//! Slots that move from one shard to another: the replicated state about them, and the steps of a move.
//!
//! ```text
//!  S, which gives:                     Close ─▶ transactions end ────────────────▶ Release            otherwise: Reopen
//!  T, which gets:   Arrive ─▶ Import …                           ─▶ Import ─▶ Seal          ─▶ Adopt    otherwise: CallOff
//! ```
//!
//! Each step may be logged more than once. The answer is [`Response::Done`] if the step is done or was done before, and
//! [`Response::Conflict`] if it isn't possible now. Then it has no effect.
//!
//! The leader of S carries the move out. A shard can't see the other one, so the leader has to keep these rules:
//! - It makes the copy for the last `Import` and for `Seal` while the slots are closed and [drained](super::Shard::is_drained). It sends
//!   `Release` only after T has answered `Seal` with `Done`.
//! - It sends `CallOff` only after S has answered `Reopen` with `Done`. That move is over then: the next attempt has a higher id.
//! - A new leader goes on with a move that S has [released](SlotState::released). It ends any other one with `Reopen` and `CallOff`,
//!   because it doesn't know what T has got.
//!
//! Not here: what the steps do (`machine/shard/slots.rs`), and the copies (`machine/shard/departing.rs`).

mod set;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use set::SlotSet;

use super::SlotRepair;
use super::keyspace::{Object, Value};
use super::request::Response;
use crate::sessions::{Forgotten, SessionRow};
use quorate_base::{Millis, RequestId, SessionId};

/// Which slots a shard serves. Part of its replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotState {
    /// Given away. Requests for them are refused.
    pub gone: SlotSet,
    /// How many moves have taken slots from here.
    pub given: u64,
    /// Slots that can't be written now.
    pub closed: Option<Closed>,
    /// The last `Close` that has ended by time. It can't begin again: what was sealed before may be out of date.
    pub withdrawn: u64,
    /// The last move that has taken slots from here, for a successor of the leader that carried it out.
    pub released: Option<Released>,
    pub arriving: Option<Arriving>,
    /// The last move that has brought slots here. Ids of moves rise, from 1.
    pub adopted: u64,
    /// The last move to here that was called off.
    pub called_off: u64,
    /// The version of a write is its log index plus this, so that versions of a key rise although it comes from another log.
    pub ahead: u64,
}

impl SlotState {
    /// Whether no slots have ever moved from or to the shard.
    #[must_use]
    pub fn is_new(&self) -> bool {
        *self == SlotState::default()
    }
}

/// Slots that are about to be given away, or all slots, for a backup. They can be read, but nothing changes them except the transactions
/// that were prepared before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    pub id: u64,
    pub slots: SlotSet,
    /// Replicated time when they were closed. After [`CLOSED_MS_MAX`](quorate_base::limits::CLOSED_MS_MAX) they
    /// are opened again, so that a leader that dies doesn't leave them closed.
    pub since: Millis,
}

/// Slots that were given away, with the replicated time and the highest version at that moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
    pub id: u64,
    pub to: u16,
    pub slots: SlotSet,
    pub time: Millis,
    pub version: u64,
}

/// Slots that are on their way here. Their keys are in databases that no client sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arriving {
    pub id: u64,
    pub slots: SlotSet,
    /// See [`SlotStep::Arrive`].
    pub term: u64,
    /// The number of the next [`SlotStep::Import`].
    pub next: u64,
    /// The copy is complete, and the other shard may release the slots.
    pub sealed: bool,
}

/// One step of a move; see the module.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SlotStep {
    /// Refuse writes and prepares that touch these slots. With all slots it is for a backup: then no move is between `Seal` and `Adopt`.
    Close { id: u64, slots: SlotSet },
    /// Accept them again. Not possible after `Release`.
    Reopen { id: u64 },
    /// Give the closed slots away. Not possible while a prepared transaction touches them.
    Release { id: u64, to: u16 },
    /// Get ready for the contents of these slots. `term` is that of the leader which sends them: a leader that doesn't know yet that it was
    /// deposed may send its own copy at the same time, and the two must not be mixed.
    Arrive { id: u64, slots: SlotSet, term: u64 },
    /// Store what has arrived. `seq` counts from 0.
    Import { id: u64, seq: u64, items: Vec<Arrival> },
    /// Accept no more changes, if what has arrived has this digest ([`SlotsCopy::digest`](super::SlotsCopy::digest)). Not possible while a
    /// transaction on all keys is prepared.
    Seal { id: u64, digest: u64 },
    /// Serve the slots. Replicated time is `time` or later from now on, and new versions are higher than `version`.
    Adopt { id: u64, time: Millis, version: u64 },
    /// Drop what has arrived.
    CallOff { id: u64 },
    /// Give later writes versions that are higher than this one.
    Raise { version: u64 },
    /// After `quorate recover`: forget all moves, and serve exactly the slots that the repair names.
    Repair(SlotRepair),
}

/// A part of what a slot's new shard has to know.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Arrival {
    /// A key, with its database in its name, and its object, or the first piece of a large one.
    Set { key: Bytes, object: Object },
    /// A further piece of a large value.
    More { key: Bytes, piece: Value },
    /// The key was removed after it had arrived.
    Remove { key: Bytes },
    /// The recorded response to a client's request.
    Reply {
        id: RequestId,
        below: u64,
        response: Response,
    },
    /// The client has finished all its requests with smaller numbers. Before [`Rules::LASTING_SESSIONS`](crate::Rules::LASTING_SESSIONS).
    Finished { session: SessionId, below: u64 },
    /// A client's session, with its watermark and its age. Its replies follow.
    Session(SessionRow),
    /// What the shard keeps of the sessions that it has forgotten.
    Forgotten(Forgotten),
}

impl SlotStep {
    /// Whether the step brings data.
    #[must_use]
    pub fn is_import(&self) -> bool {
        matches!(self, SlotStep::Import { .. })
    }

    /// Whether the step brings sessions with their ages.
    pub(crate) fn has_sessions(&self) -> bool {
        let is_of_sessions = |item: &Arrival| matches!(item, Arrival::Session(_) | Arrival::Forgotten(_));
        matches!(self, SlotStep::Import { items, .. } if items.iter().any(is_of_sessions))
    }

    /// Approximate size in a log entry, in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            SlotStep::Import { items, .. } => items.iter().map(Arrival::weight).sum(),
            SlotStep::Close { slots, .. } | SlotStep::Arrive { slots, .. } => 6 * slots.ranges().len(),
            SlotStep::Repair(repair) => 6 * (repair.keeps.len() + repair.adopts.len()),
            _ => 0,
        }
    }
}

impl Arrival {
    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        32 + match self {
            Arrival::Set { key, object } => key.len() + object.value().weight(),
            Arrival::More { key, piece } => key.len() + piece.weight(),
            Arrival::Remove { key } => key.len(),
            Arrival::Reply { response, .. } => response.replies_weight(),
            Arrival::Finished { .. } | Arrival::Session(_) => 0,
            Arrival::Forgotten(forgotten) => forgotten.weight(),
        }
    }
}
