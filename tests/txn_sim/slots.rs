//! Slots that move from one shard to another while transactions run, as `src/cluster/control_plane/placement/slots/mover.rs` moves them. Gateways know the
//! move only after a shard has answered `Moved`.
//!
//! The mover has faults: it dies, stands still while the slots are closed, loses a change, or doesn't wait for transactions. The shards
//! have to refuse its next step then.
//!
//! Only in some runs. `tests/machine/moving.rs` checks the steps themselves.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::GroupId;
use quorate_machine::{Arrival, Body, Request, Response, SlotSet, SlotStep, SlotsCopy};
use quorate_ring::slot_of;

use super::checks::check;
use super::keys::Keys;
use super::message::Waiter;
use super::world::World;

/// Where the slots are that have moved, as a gateway knows it.
#[derive(Debug, Clone, Default)]
pub struct Placing {
    owners: BTreeMap<u16, u16>,
    given: BTreeMap<u16, u64>,
}

impl Placing {
    pub fn shard_of(&self, keys: &Keys, key: &[u8]) -> u16 {
        let moved = self.owners.get(&slot_of(key)).copied();
        moved.unwrap_or_else(|| keys.shard_of(key))
    }

    /// How many moves have taken slots from the shard.
    pub fn given(&self, shard: u16) -> u64 {
        self.given.get(&shard).copied().unwrap_or(0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Copying,
    Closed,
    Released,
    Adopted,
    /// The move has to be called off, which waits for a backup.
    Failed,
}

#[derive(Debug, Clone)]
struct Move {
    id: u64,
    from: u16,
    to: u16,
    slots: SlotSet,
    phase: Phase,
    /// What the new shard has got.
    sent: SlotsCopy,
    next: u64,
}

#[derive(Debug, Default)]
pub struct Moves {
    /// The newest cluster map.
    pub placing: Placing,
    under_way: Option<Move>,
    last: u64,
    /// Each slot that has moved, with each shard that has given it away.
    pub left: BTreeSet<(u16, u16)>,
    /// The step that is being logged, and the answer to it.
    step: Option<SlotStep>,
    answer: Option<Response>,
}

impl Moves {
    pub fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// Whether no shard serves the key, because one has released it and the other hasn't adopted it yet.
    pub fn has_released(&self, key: &[u8]) -> bool {
        let has = |step: &Move| step.phase == Phase::Released && step.slots.contains(slot_of(key));
        self.under_way.as_ref().is_some_and(has)
    }
}

impl World {
    /// Begins to move slots, or takes the next step.
    pub fn move_slots(&mut self) {
        let Some(mut step) = self.moves.under_way.clone() else {
            if !self.healing {
                self.begin_move();
            }
            return;
        };
        let (id, to) = (step.id, step.to);
        let [giver, getter] = [step.from, step.to].map(GroupId::Shard);
        let dies = !self.healing && self.rng.per_mille(80);
        match step.phase {
            Phase::Copying | Phase::Closed if dies => return self.call_off(step),
            Phase::Failed => return self.call_off(step),
            Phase::Copying => {
                self.send_changes(&mut step);
                let slots = step.slots.clone();
                if !self.log_step(giver, SlotStep::Close { id, slots }) {
                    return self.call_off(step);
                }
                step.phase = Phase::Closed;
            }
            Phase::Closed if !self.healing && self.rng.per_mille(40) => {
                self.stats.add("movers that stood still");
                self.outlast_barriers();
            }
            Phase::Closed if self.waits_for_transactions(step.from) => {
                if !self.healing && self.rng.per_mille(300) {
                    self.log_step(giver, SlotStep::Reopen { id });
                    step.phase = Phase::Copying;
                    self.stats.add("slots opened again");
                }
            }
            Phase::Closed => {
                self.send_changes(&mut step);
                let digest = step.sent.digest();
                let is_given = self.log_step(getter, SlotStep::Seal { id, digest })
                    && self.log_step(giver, SlotStep::Release { id, to });
                if !is_given {
                    self.stats.add("hand-overs refused");
                    return self.call_off(step);
                }
                step.phase = Phase::Released;
            }
            Phase::Released => {
                let released = self.shards[usize::from(step.from)]
                    .shard()
                    .slots()
                    .released
                    .clone();
                let released = released.expect("it has released the slots");
                let (time, version) = (released.time, released.version);
                self.inherit_feeds(id, step.from, to);
                let is_done = self.log_step(getter, SlotStep::Adopt { id, time, version });
                check(is_done, "slots", || format!("{getter} doesn't adopt move {id}"));
                step.phase = Phase::Adopted;
            }
            Phase::Adopted => {
                let placing = &mut self.moves.placing;
                placing.owners.extend(step.slots.iter().map(|slot| (slot, to)));
                *placing.given.entry(step.from).or_default() += 1;
                self.moves.under_way = None;
                self.stats.add("slots moved");
                return;
            }
        }
        self.moves.under_way = Some(step);
    }

    /// Whether the mover waits for transactions on the closed slots. Sometimes it doesn't, although there are some.
    fn waits_for_transactions(&mut self, shard: u16) -> bool {
        // Otherwise the last transaction might end in the entry of `Release`, after the last copy.
        self.flush(GroupId::Shard(shard));
        let is_drained = self.shards[usize::from(shard)].shard().is_drained();
        !is_drained && (self.healing || self.rng.per_mille(850))
    }

    fn begin_move(&mut self) {
        let slots = self.keys.slots();
        let first = slots[self.rng.index(slots.len())];
        let from = self.model.shard_of_slot(first);
        let others = self.shards.len() - 1;
        let ahead = 1 + u16::try_from(self.rng.index(others)).expect("few shards");
        let to = (from + ahead) % self.keys.shards();
        let mut moving: SlotSet = [first].into_iter().collect();
        for slot in slots {
            if self.model.shard_of_slot(slot) == from && self.rng.per_mille(300) {
                moving.insert(slot);
            }
        }
        self.moves.last += 1;
        let (id, slots, term) = (self.moves.last, moving.clone(), 1);
        self.note(|| format!("move {id} of slots {slots} from shard {from} to shard {to}"));
        let is_ready = self.log_step(GroupId::Shard(to), SlotStep::Arrive { id, slots, term });
        check(is_ready, "slots", || format!("shard {to} refuses move {id}"));
        self.moves.under_way = Some(Move {
            id,
            from,
            to,
            slots: moving,
            phase: Phase::Copying,
            sent: SlotsCopy::default(),
            next: 0,
        });
    }

    /// Sends what has changed since the last copy, and the recorded replies.
    fn send_changes(&mut self, step: &mut Move) {
        let shard = self.shards[usize::from(step.from)].shard();
        let now = shard.copy_slots(&step.slots);
        let mut items: Vec<Arrival> = now.changes_since(&step.sent).collect();
        if !self.healing && !items.is_empty() && self.rng.per_mille(30) {
            items.remove(self.rng.index(items.len()));
            self.stats.add("changes lost by a mover");
        }
        items.extend(shard.copy_sessions(&step.slots).arrivals());
        let most = 1 + self.rng.index(30);
        for items in items.chunks(most) {
            let (id, seq, items) = (step.id, step.next, items.to_vec());
            self.log_step(GroupId::Shard(step.to), SlotStep::Import { id, seq, items });
            step.next += 1;
        }
        step.sent = now;
    }

    fn call_off(&mut self, mut step: Move) {
        let id = step.id;
        let is_open = self.log_step(GroupId::Shard(step.from), SlotStep::Reopen { id });
        if !is_open && self.backup.has_closed(step.from) {
            step.phase = Phase::Failed;
            self.moves.under_way = Some(step);
            return;
        }
        let is_gone = self.log_step(GroupId::Shard(step.to), SlotStep::CallOff { id });
        check(is_open && is_gone, "slots", || {
            format!("move {id} can't be called off")
        });
        self.moves.under_way = None;
        self.stats.add("moves of slots called off");
    }

    /// Logs a step at once. Returns whether it is done.
    pub fn log_step(&mut self, group: GroupId, step: SlotStep) -> bool {
        self.moves.step = Some(step.clone());
        self.log_at_once(group, Body::Slots(Box::new(step))) == Response::Done
    }

    /// Logs a request that doesn't wait for locks at once. Returns its answer.
    pub fn log_at_once(&mut self, group: GroupId, body: Body) -> Response {
        self.log(group).enqueue(Request::anonymous(body), Waiter::Step);
        self.flush(group);
        self.moves.answer.take().expect("it waits for no lock")
    }

    /// A shard has answered the step. Called before its state is compared with the model.
    pub fn stepped(&mut self, group: GroupId, response: &Response) {
        self.moves.answer = Some(response.clone());
        let GroupId::Shard(shard) = group else { return };
        match self.moves.step.take().filter(|_| *response == Response::Done) {
            Some(SlotStep::Release { to, .. }) => {
                if let Some(step) = &self.moves.under_way {
                    self.model.release(&step.slots, shard, to);
                    self.moves
                        .left
                        .extend(step.slots.iter().map(|slot| (slot, shard)));
                }
            }
            Some(SlotStep::Adopt { time, .. }) => {
                self.model.adopt(shard, time);
                // Reads go on in another log, with other indexes.
                for op in &mut self.ops {
                    op.read_begun = None;
                }
            }
            _ => {}
        }
    }
}
