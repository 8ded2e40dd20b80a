//! Cuts and moves of slots in the random runs, one log entry at a time.

use quorate_base::limits::CLOSED_MS_MAX;
use quorate_base::slot::slot_of;
use quorate_machine::feed::FeedStep;
use quorate_machine::{Body, SlotSet, SlotStep, SlotsCopy};

use super::random::{TAGS, World};
use test_support::feed::{KEY, Shards, of_all_keys};
use test_support::talk::sweep;

pub struct Cut {
    id: u64,
    /// The cluster map at its beginning.
    given: Vec<u64>,
    phase: Phase,
    /// The next shard in this phase.
    shard: u16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Closing,
    Draining,
    Cutting,
    Opening,
}

pub struct Move {
    id: u64,
    from: u16,
    to: u16,
    slots: SlotSet,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Expected,
    Closed,
    Sealed,
    Released,
    Inherited,
    Adopted,
    Failed,
}

impl Move {
    /// Whether no shard has the slots.
    pub fn is_in_transit(&self) -> bool {
        matches!(self.stage, Stage::Released | Stage::Inherited)
    }
}

impl World {
    /// Starts the feed on all shards of the map if no cut has begun it yet, and begins a cut.
    fn begin_cut(&mut self) {
        let given = self.cluster.given();
        for shard in (0..given.len() as u16)
            .filter(|_| self.cluster.positions.is_empty())
            .collect::<Vec<_>>()
        {
            self.cluster.step(shard, FeedStep::Start(of_all_keys().filter));
        }
        self.cut = Some(Cut {
            id: self.next_id(),
            given,
            phase: Phase::Closing,
            shard: 0,
        });
    }

    /// Sometimes begins a cut, or takes its next step. Its node may die.
    pub fn cut_on(&mut self) {
        if self.cut.is_none() {
            if self.rng.per_mille(if self.cluster.positions.is_empty() {
                100
            } else {
                15
            }) {
                self.begin_cut();
            }
        } else if self.rng.per_mille(25) {
            self.cut = None;
            self.count("cuts that died");
            self.outlast_barriers();
        } else {
            self.step_cut();
        }
    }

    fn outlast_barriers(&mut self) {
        self.cluster.pass(CLOSED_MS_MAX + 1);
        for shard in 0..self.cluster.shards.len() {
            self.cluster.shards[shard].ask(sweep());
            self.note_state();
        }
    }

    fn step_cut(&mut self) {
        let Some(mut cut) = self.cut.take() else { return };
        let (id, shard, shards) = (cut.id, cut.shard, cut.given.len() as u16);
        let state = self.cluster.at(shard).state();
        let is_done = match cut.phase {
            Phase::Closing => {
                let slots = SlotSet::all();
                state.slots().given == cut.given[usize::from(shard)]
                    && self.cluster.slot_step(shard, SlotStep::Close { id, slots })
            }
            Phase::Draining if !state.is_drained() => {
                self.cut = Some(cut);
                return;
            }
            Phase::Draining => true,
            Phase::Cutting => {
                if shard == 0 {
                    self.back_up(id);
                }
                let step = Body::Feeds(Box::new(FeedStep::Cut { id, shards }));
                (0..=self.rng.below(2)).all(|_| self.cluster.is_done(shard, step.clone()))
            }
            Phase::Opening => {
                self.cluster.slot_step(shard, SlotStep::Reopen { id });
                true
            }
        };
        (cut.phase, cut.shard) = match cut.phase {
            _ if !is_done => (Phase::Opening, 0),
            phase if shard + 1 < shards => (phase, shard + 1),
            Phase::Closing => (Phase::Draining, 0),
            Phase::Draining => (Phase::Cutting, 0),
            Phase::Cutting => (Phase::Opening, 0),
            Phase::Opening => return,
        };
        self.cut = Some(cut);
    }

    fn begin_move(&mut self) {
        let mut names: Vec<Vec<u8>> = (0..TAGS).map(|tag| tag.to_string().into()).collect();
        names.push(KEY.to_vec());
        let first = names.swap_remove(self.rng.index(names.len()));
        let (from, all) = (self.cluster.owner(&first), self.cluster.shards.len());
        let to = ((usize::from(from) + 1 + self.rng.index(all - 1)) % all) as u16;
        names.retain(|name| self.cluster.owner(name) == from && self.rng.per_mille(400));
        let slots: SlotSet = names.iter().chain([&first]).map(|name| slot_of(name)).collect();
        let id = self.next_id();
        let arrive = SlotStep::Arrive {
            id,
            slots: slots.clone(),
            term: 1,
        };
        assert!(self.cluster.slot_step(to, arrive));
        self.moving = Some(Move {
            id,
            from,
            to,
            slots,
            stage: Stage::Expected,
        });
    }

    /// Sometimes begins a move, or takes its next step.
    pub fn move_on(&mut self) {
        match self.moving.take() {
            Some(mut step) => {
                if let Some(stage) = self.step_move(&step) {
                    step.stage = stage;
                    self.moving = Some(step);
                }
                self.note_state();
            }
            None if self.rng.per_mille(200) => self.begin_move(),
            None => {}
        }
    }

    /// Returns the next stage, unless the move is over.
    fn step_move(&mut self, step: &Move) -> Option<Stage> {
        let (id, from, to, slots) = (step.id, step.from, step.to, step.slots.clone());
        let cluster = &mut self.cluster;
        let giver = cluster.at(from).state();
        let (is_done, next) = match step.stage {
            Stage::Expected => (
                cluster.slot_step(from, SlotStep::Close { id, slots }),
                Stage::Closed,
            ),
            Stage::Closed if !giver.is_drained() => (true, Stage::Closed),
            Stage::Closed => {
                let copy = giver.copy_slots(&slots);
                let (items, digest) = (copy.changes_since(&SlotsCopy::default()).collect(), copy.digest());
                assert!(cluster.slot_step(to, SlotStep::Import { id, seq: 0, items }));
                (
                    cluster.slot_step(to, SlotStep::Seal { id, digest }),
                    Stage::Sealed,
                )
            }
            Stage::Sealed => (
                cluster.slot_step(from, SlotStep::Release { id, to }),
                Stage::Released,
            ),
            Stage::Released => {
                let feeds = giver.keyspace().queues.feeds();
                let feeds = feeds.map(|(filter, end)| (filter.clone(), end)).collect();
                cluster.step(to, FeedStep::Inherit { id, from, feeds });
                let is_repeated = self.rng.per_mille(200);
                (
                    true,
                    if is_repeated {
                        Stage::Released
                    } else {
                        Stage::Inherited
                    },
                )
            }
            Stage::Inherited => {
                let released = giver.slots().released.as_ref().expect("the slots are released");
                let (time, version) = (released.time, released.version);
                assert!(cluster.slot_step(to, SlotStep::Adopt { id, time, version }));
                (true, Stage::Adopted)
            }
            Stage::Adopted => {
                cluster.owners.extend(slots.iter().map(|slot| (slot, to)));
                cluster
                    .given
                    .resize(cluster.given.len().max(usize::from(to) + 1), 0);
                cluster.given[usize::from(from)] += 1;
                self.count(if slots.contains(slot_of(&KEY)) {
                    "moves of the feed"
                } else {
                    "other moves"
                });
                return None;
            }
            Stage::Failed if cluster.slot_step(from, SlotStep::Reopen { id }) => {
                assert!(cluster.slot_step(to, SlotStep::CallOff { id }));
                return None;
            }
            Stage::Failed => (false, Stage::Failed),
        };
        Some(if is_done { next } else { Stage::Failed })
    }

    /// Ends the cut and the move. If the feed has not begun, another cut begins it. No transaction may be open.
    pub fn end_upkeep(&mut self) {
        while self.cut.is_some() {
            self.step_cut();
        }
        while self.moving.is_some() {
            self.move_on();
        }
        if self.cluster.positions.is_empty() {
            self.begin_cut();
            while self.cut.is_some() {
                self.step_cut();
            }
        }
    }
}
