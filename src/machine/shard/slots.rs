//! The steps by which slots move to and from a shard, and the refusal of requests for slots that it doesn't serve. `machine/slots.rs` has
//! the order of the steps.

use bytes::Bytes;

use super::script_time::end_of;
use super::{Answered, Applying, Intent, Shard};
use crate::keyspace::object::VERSIONS;
use crate::request::{Body, Condition, Request, Response};
use crate::sessions::NumberState;
use crate::slots::{Arrival, Arriving, Closed, Released, SlotSet, SlotState, SlotStep};
use crate::{Command, Scope, Touches};
use quorate_base::limits::CLOSED_MS_MAX;
use quorate_base::slot::slot_of;
use quorate_base::{Millis, Mutant, RequestId, mutant};

impl Closed {
    pub(super) fn is_overdue(&self, now: Millis) -> bool {
        self.since + CLOSED_MS_MAX < now
    }
}

impl SlotState {
    /// Whether there are requests that the shard refuses because of slots.
    pub(super) fn are_partial(&self) -> bool {
        self.given > 0 || self.closed.is_some() || self.arriving.is_some()
    }

    fn is_closed(&self, slot: u16) -> bool {
        self.closed
            .as_ref()
            .is_some_and(|closed| closed.slots.contains(slot))
    }

    /// Whether a request for a key of this slot is refused.
    fn refuses(&self, slot: u16, reads_only: bool) -> bool {
        let arrives = || {
            self.arriving
                .as_ref()
                .is_some_and(|arriving| arriving.slots.contains(slot))
        };
        self.gone.contains(slot) || !reads_only && self.is_closed(slot) || arrives()
    }

    /// Whether a request on the whole shard is refused. While a sealed copy is here, the shard that has released the slots doesn't count
    /// their keys any more, and this one doesn't yet.
    fn refuses_whole(&self, reads_only: bool) -> bool {
        !reads_only && self.closed.is_some() || self.arriving.as_ref().is_some_and(|arriving| arriving.sealed)
    }

    fn refuses_any(&self, commands: &[Command], conditions: &[Condition], reads_only: bool) -> bool {
        let refuses = |key: &Bytes| self.refuses(slot_of(key), reads_only);
        let given = conditions.iter().find_map(|condition| match condition {
            Condition::Given(given) => Some(*given),
            _ => None,
        });
        // A gateway that knows of no move from here has no such condition.
        let is_outdated = !mutant::is(Mutant::MovesUnnoticed) && given.unwrap_or(0) != self.given;
        let refuses_whole = is_outdated || self.refuses_whole(reads_only);
        let commanded = commands.iter().any(|command| match command.touches() {
            Touches::Keys(keys) => keys.into_iter().any(refuses),
            Touches::Everything | Touches::Shard(_) => refuses_whole,
        });
        commanded
            || conditions.iter().any(|condition| match condition {
                Condition::Whole { .. } => refuses_whole,
                Condition::Given(_) => is_outdated,
                other => other.key().is_some_and(refuses),
            })
    }

    /// Whether all slots are closed, for a backup.
    fn is_backed_up(&self) -> bool {
        self.closed.as_ref().is_some_and(|closed| closed.slots.is_all())
    }
}

impl Shard {
    /// Which slots the shard serves.
    #[must_use]
    pub fn slots(&self) -> &SlotState {
        &self.slots
    }

    /// Whether a request is refused because another shard has its keys, or is about to get them. To be asked after the reply table, and
    /// before conditions are checked.
    #[inline]
    pub(crate) fn is_moved(&self, commands: &[Command], conditions: &[Condition], reads_only: bool) -> bool {
        self.is_partial && self.slots.refuses_any(commands, conditions, reads_only)
    }

    /// As [`Shard::is_moved`], for a read of these keys.
    pub(crate) fn are_moved(&self, keys: &[Bytes]) -> bool {
        self.is_partial && keys.iter().any(|key| self.slots.refuses(slot_of(key), true))
    }

    /// Whether the key's slot is closed.
    pub(super) fn is_closed(&self, key: &[u8]) -> bool {
        self.is_partial && self.slots.is_closed(slot_of(key))
    }

    /// Whether no prepared transaction touches the closed slots, so that nothing changes them any more.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        let touches = |intent: &Intent| match &intent.scope {
            Scope::Keys(keys) => keys.iter().any(|key| self.is_closed(key)),
            Scope::All => true,
        };
        !self.head.prepared.values().any(touches)
    }

    /// Carries out a step of a move.
    pub(super) fn move_slots(&mut self, request: Request, applying: &mut Applying) -> Option<Response> {
        let Body::Slots(step) = request.body else {
            return None;
        };
        let done = match *step {
            SlotStep::Close { id, slots } => self.close(id, slots),
            SlotStep::Reopen { id } => self.open(id),
            SlotStep::Release { id, to } => self.release(id, to, applying.version),
            SlotStep::Arrive { id, slots, term } => self.expect_slots(id, slots, term),
            SlotStep::Import { id, seq, items } => self.import(id, seq, items),
            SlotStep::Seal { id, digest } => self.seal(id, digest),
            SlotStep::Adopt { id, time, version } => self.adopt(id, time, version, applying),
            SlotStep::CallOff { id } => self.call_off(id),
            SlotStep::Raise { version } => self.raise(version, applying),
            SlotStep::Repair(repair) => self.repair_slots(&repair, applying),
        };
        self.is_partial = self.slots.are_partial();
        Some(if done { Response::Done } else { Response::Conflict })
    }

    fn close(&mut self, id: u64, slots: SlotSet) -> bool {
        if let Some(closed) = &self.slots.closed {
            return closed.id == id && closed.slots == slots;
        }
        let is_over = id == self.slots.withdrawn || self.has_released(id);
        // The other shard may have released what is sealed here, so a backup would have it on neither.
        let is_split = slots.is_all()
            && self
                .slots
                .arriving
                .as_ref()
                .is_some_and(|arriving| arriving.sealed);
        if is_over || is_split {
            return false;
        }
        let since = self.head.time;
        self.slots.closed = Some(Closed { id, slots, since });
        true
    }

    fn open(&mut self, id: u64) -> bool {
        if self.slots.closed.take_if(|closed| closed.id == id).is_some() {
            return true;
        }
        // `Done` lets the caller call the move off, which would destroy the only copy after a release.
        self.slots.closed.is_none() && !self.has_released(id)
    }

    /// Opens slots that were closed for too long. To be called for each log entry.
    pub(super) fn open_overdue(&mut self) {
        if mutant::is(Mutant::BarrierStays) {
            return;
        }
        let now = self.head.time;
        if let Some(closed) = self.slots.closed.take_if(|closed| closed.is_overdue(now)) {
            self.slots.withdrawn = closed.id;
            self.is_partial = self.slots.are_partial();
        }
    }

    fn release(&mut self, id: u64, to: u16, version: u64) -> bool {
        if self.has_released(id) {
            return true;
        }
        let (is_drained, gone) = (self.may_release(), &self.slots.gone);
        let may_go = |closed: &mut Closed| closed.id == id && is_drained && closed.slots.is_disjoint(gone);
        let Some(Closed { slots, .. }) = self.slots.closed.take_if(may_go) else {
            return false;
        };
        if !mutant::is(Mutant::SlotServedByTwo) {
            self.slots.gone = self.slots.gone.union(&slots);
            self.keyspace.drop_slots(&slots);
        }
        self.slots.given += 1;
        self.slots.released = Some(Released {
            id,
            to,
            slots,
            time: self.head.time,
            version,
        });
        self.note_moved(version);
        true
    }

    fn has_released(&self, id: u64) -> bool {
        self.slots
            .released
            .as_ref()
            .is_some_and(|released| released.id == id)
    }

    fn may_release(&self) -> bool {
        mutant::is(Mutant::ReleasedWhilePrepared) || self.is_drained()
    }

    /// Records that keys have come or gone, for conditions on the whole shard, blocked clients and tracked keys.
    pub(super) fn note_moved(&mut self, version: u64) {
        self.head.note_write(version);
        self.keyspace.interest.note_all();
        self.keyspace.interest.absent.note_all();
    }

    fn expect_slots(&mut self, id: u64, slots: SlotSet, term: u64) -> bool {
        if let Some(arriving) = &self.slots.arriving {
            return (arriving.id, arriving.term) == (id, term) && arriving.slots == slots;
        }
        let is_new = id > self.slots.adopted.max(self.slots.called_off);
        if is_new {
            self.slots.arriving = Some(Arriving {
                id,
                slots,
                term,
                next: 0,
                sealed: false,
            });
        }
        is_new
    }

    fn import(&mut self, id: u64, seq: u64, items: Vec<Arrival>) -> bool {
        let Some(arriving) = self.slots.arriving.as_mut().filter(|arriving| arriving.id == id) else {
            return id == self.slots.adopted;
        };
        if arriving.sealed || seq != arriving.next {
            return seq < arriving.next;
        }
        arriving.next += 1;
        for item in items {
            self.import_one(item);
        }
        true
    }

    fn import_one(&mut self, item: Arrival) {
        let Some(arriving) = &mut self.slots.arriving else {
            return;
        };
        match item {
            Arrival::Set { key, object } => {
                // Keys of other slots would replace those that are served here.
                if arriving.slots.contains(slot_of(&key)) {
                    self.keyspace.arrive(&key, &object);
                }
            }
            Arrival::More { key, piece } => self.keyspace.arrive_more(&key, piece),
            Arrival::Remove { key } => self.keyspace.arrive_not(&key),
            Arrival::Reply { id, below, response } => self.import_reply(id, below, response),
            Arrival::Finished { session, below } => {
                let id = RequestId { session, seq: below };
                self.head
                    .sessions
                    .look_up(id, below, self.head.time, self.keyspace.rules);
            }
            Arrival::Session(row) => self.head.sessions.import(row, self.head.time),
            Arrival::Forgotten(forgotten) => self.head.sessions.import_forgotten(&forgotten),
        }
    }

    /// Remembers another shard's response to a client's request. Replies replace a refusal: whoever doesn't know where a request was
    /// executed may ask several shards to refuse it.
    fn import_reply(&mut self, id: RequestId, below: u64, response: Response) {
        if mutant::is(Mutant::ReplyLeftBehind) {
            return;
        }
        let is_reply = |response: &Response| matches!(response, Response::Replies(_));
        let (now, rules) = (self.head.time, self.keyspace.rules);
        let is_news = match self.head.sessions.look_up_imported(id, below, now, rules) {
            NumberState::New | NumberState::Full => true,
            NumberState::Seen(Answered::Done(known)) => is_reply(&response) && !is_reply(known),
            NumberState::Seen(Answered::Parked(_)) | NumberState::Finished => false,
        };
        if is_news {
            self.record(id, None, response);
        }
    }

    fn seal(&mut self, id: u64, digest: u64) -> bool {
        let mut prepared = self.head.prepared.values();
        // If it is committed after `Adopt`, a `FLUSHALL` would remove what clients have written to these slots since it ended for them.
        // Once the copy is sealed, no other one can be prepared.
        let is_changing = prepared.any(|intent| intent.scope == Scope::All);
        let may_begin = !is_changing && !self.slots.is_backed_up();
        let Some(arriving) = self.slots.arriving.as_mut().filter(|arriving| arriving.id == id) else {
            return id == self.slots.adopted;
        };
        let is_equal = mutant::is(Mutant::SealedUnchecked) || self.keyspace.arriving_digest() == digest;
        let may_seal = is_equal && (arriving.sealed || may_begin);
        arriving.sealed |= may_seal;
        may_seal
    }

    fn adopt(&mut self, id: u64, time: Millis, version: u64, applying: &mut Applying) -> bool {
        let arrived = self
            .slots
            .arriving
            .take_if(|arriving| arriving.id == id && arriving.sealed);
        let Some(arrived) = arrived else {
            // Later moves may have ended since, and a released move is never called off.
            return id <= self.slots.adopted;
        };
        if !mutant::is(Mutant::TimeLeftBehind) {
            self.head.time = self.head.time.max(time);
            self.script_time = self.script_time.max(end_of(time));
        }
        self.raise(version, applying);
        self.slots.adopted = id;
        self.slots.gone = self.slots.gone.subtract(&arrived.slots);
        self.keyspace.adopt(&arrived.slots);
        if !mutant::is(Mutant::RemovalsLeftBehind) {
            // Only the other shard knows when keys were removed. Here each slot may have lost one, so reads of absent keys are repeated.
            self.head
                .removals
                .note_slots(arrived.slots.iter(), applying.version, self.keyspace.rules);
        }
        self.note_moved(applying.version);
        true
    }

    fn call_off(&mut self, id: u64) -> bool {
        if id <= self.slots.adopted {
            return false;
        }
        let dropped = self.slots.arriving.take_if(|arriving| arriving.id == id);
        if dropped.is_some() {
            self.keyspace.drop_arriving();
        }
        self.slots.called_off = self.slots.called_off.max(id);
        true
    }

    /// Lets this entry and all later ones write higher versions than this one.
    pub(super) fn raise(&mut self, version: u64, applying: &mut Applying) -> bool {
        if version >= VERSIONS {
            return false;
        }
        if !mutant::is(Mutant::VersionsDontRise) {
            let ahead = (version + 1).saturating_sub(applying.index);
            self.slots.ahead = self.slots.ahead.max(ahead);
            applying.version = applying.index + self.slots.ahead;
        }
        true
    }
}
