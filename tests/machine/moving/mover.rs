//! Carries out the moves, as the leader of the shard that gives slots does it.

use std::collections::BTreeSet;

use quorate_base::Millis;
use quorate_base::codec::CodecError;
use quorate_base::limits::CLOSED_MS_MAX;
use quorate_base::slot::slot_of;
use quorate_machine::{
    Arrival, Body, Condition, Machine, Request, Response, Seen, SlotSet, SlotStep, SlotsCopy, Thaw,
};

use super::{KEYS, World, look};
use test_support::talk::*;

/// How far the clocks of the leaders that get slots are behind.
const BEHIND_MS: Millis = 40;

/// A move of slots between the two shards.
pub(super) struct Move {
    id: u64,
    from: usize,
    slots: SlotSet,
    /// What has arrived, and the number of the next import.
    sent: SlotsCopy,
    seq: u64,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Copying,
    Closed,
    Sealed,
    Released,
}

/// The same state, from a snapshot.
fn restored(machine: &Machine) -> Machine {
    let mut thaw = Thaw::default();
    let taken = machine.freeze().sections(|section| {
        thaw.take(section).expect("a section is taken");
        Ok::<(), CodecError>(())
    });
    taken.expect("a state is encoded");
    let restored = thaw.finish().expect("the snapshot is complete");
    let digests = [machine, &restored].map(|machine| machine.running_digest().expect("a state is encoded"));
    assert_eq!(digests[0], digests[1], "a snapshot has everything");
    restored
}

fn step(step: SlotStep) -> Request {
    Request::anonymous(Body::Slots(Box::new(step)))
}

impl World {
    /// Sends a step once or twice, and may restart the replica after it.
    fn log(&mut self, at: usize, what: &SlotStep, expected: &Response) {
        let times = 1 + self.chance.below(2);
        for _ in 0..times {
            assert_eq!(self.shards[at].ask(step(what.clone())), *expected, "{what:?}");
        }
        if self.chance.one_in(2) {
            self.shards[at].machine = restored(&self.shards[at].machine);
        }
    }

    fn begin(&mut self) {
        let from = self.chance.below(2) as usize;
        let names = (0..KEYS).flat_map(|n| [format!("k{n}"), format!("count{n}")]);
        let there: BTreeSet<u16> = names
            .filter(|name| self.owner(name) == from)
            .map(|name| slot_of(name.as_bytes()))
            .collect();
        let slots: SlotSet = there.into_iter().filter(|_| self.chance.one_in(2)).collect();
        if slots.is_empty() {
            return;
        }
        self.last_id += 1;
        let arrive = SlotStep::Arrive {
            id: self.last_id,
            slots: slots.clone(),
            term: 1,
        };
        self.log(1 - from, &arrive, &Response::Done);
        self.moves = Some(Move {
            id: self.last_id,
            from,
            slots,
            sent: SlotsCopy::default(),
            seq: 0,
            stage: Stage::Copying,
        });
    }

    /// Carries out the next step of a move, or begins one.
    pub(super) fn go_on(&mut self) {
        let Some(mut step) = self.moves.take() else {
            return self.begin();
        };
        let done = Response::Done;
        let (id, from, to) = (step.id, step.from, 1 - step.from);
        self.shards[to].now = self.now - BEHIND_MS;
        match step.stage {
            Stage::Copying if self.chance.one_in(12) => {
                self.log(from, &SlotStep::Reopen { id }, &done);
                self.log(to, &SlotStep::CallOff { id }, &done);
            }
            Stage::Copying => {
                self.import(&mut step, false);
                if self.chance.one_in(2) {
                    let slots = step.slots.clone();
                    self.log(from, &SlotStep::Close { id, slots }, &done);
                    step.stage = Stage::Closed;
                }
                self.moves = Some(step);
            }
            Stage::Closed if self.chance.one_in(8) => self.lose_mover(&step),
            Stage::Closed if !self.shards[from].state().is_drained() => {
                let release = SlotStep::Release { id, to: to as u16 };
                self.log(from, &release, &Response::Conflict);
                self.log(from, &SlotStep::Reopen { id }, &done);
                step.stage = Stage::Copying;
                self.moves = Some(step);
            }
            Stage::Closed => {
                self.import(&mut step, true);
                let digest = step.sent.digest();
                self.log(to, &SlotStep::Seal { id, digest }, &done);
                step.stage = Stage::Sealed;
                self.moves = Some(step);
            }
            Stage::Sealed => {
                self.log(from, &SlotStep::Release { id, to: to as u16 }, &done);
                self.log(from, &SlotStep::Reopen { id }, &Response::Conflict);
                step.stage = Stage::Released;
                self.moves = Some(step);
            }
            Stage::Released => self.adopt(&step),
        }
        self.shards[to].now = self.now;
    }

    /// Sends what has changed since the last import. After the last one, what was sent is equal to what is there.
    fn import(&mut self, step: &mut Move, last: bool) {
        let (id, from, to) = (step.id, step.from, 1 - step.from);
        let copy = self.shards[from].state().copy_slots(&step.slots);
        let mut items: Vec<Arrival> = copy.changes_since(&step.sent).collect();
        if last {
            if !items.is_empty() {
                let digest = copy.digest();
                self.log(to, &SlotStep::Seal { id, digest }, &Response::Conflict);
            }
            items.extend(self.shards[from].state().copy_sessions(&step.slots).arrivals());
        }
        let seq = step.seq;
        self.log(to, &SlotStep::Import { id, seq, items }, &Response::Done);
        step.seq += 1;
        step.sent = copy;
    }

    /// The leader that carries out the move is gone for so long that the slots are open again. The next one ends the move.
    fn lose_mover(&mut self, step: &Move) {
        let (id, from, to) = (step.id, step.from, 1 - step.from);
        self.pass(CLOSED_MS_MAX + 1);
        let key = format!("k{}", self.chance.below(KEYS));
        if self.held.is_none() && step.slots.contains(slot_of(key.as_bytes())) {
            let request = run(&format!("SET {key} open"));
            let response = self.shards[from].ask(request.clone());
            assert_eq!(response, self.model.ask(request), "'{key}' is open again");
        }
        self.log(
            from,
            &SlotStep::Release { id, to: to as u16 },
            &Response::Conflict,
        );
        self.log(from, &SlotStep::Reopen { id }, &Response::Done);
        self.log(to, &SlotStep::CallOff { id }, &Response::Done);
    }

    fn adopt(&mut self, step: &Move) {
        let (id, from, to) = (step.id, step.from, 1 - step.from);
        let released = self.shards[from].state().slots().released.clone();
        let released = released.expect("the slots are released");
        assert_eq!((released.id, &released.slots), (id, &step.slots));
        let (time, version) = (released.time, released.version);
        self.log(to, &SlotStep::Adopt { id, time, version }, &Response::Done);
        self.log(to, &SlotStep::CallOff { id }, &Response::Conflict);
        assert!(
            self.shards[to].machine.time() >= time,
            "replicated time goes back"
        );
        let (old, outdated) = (&mut self.shards[from], Condition::Given(self.given[from]));
        let gone = (0..KEYS).map(|n| format!("k{n}"));
        for key in gone.filter(|key| step.slots.contains(slot_of(key.as_bytes()))) {
            assert_eq!(look(old, &format!("GET {key}"), &[]), Seen::Moved, "{key}");
        }
        assert_eq!(
            look(old, "EXISTS free", &[outdated]),
            Seen::Moved,
            "the map is old"
        );
        self.given[from] += 1;
        self.moved = match to {
            1 => self.moved.union(&step.slots),
            _ => self.moved.subtract(&step.slots),
        };
    }

    /// Ends the current move.
    pub(super) fn settle(&mut self) {
        while self.moves.is_some() {
            self.end_transaction();
            self.go_on();
        }
    }
}
