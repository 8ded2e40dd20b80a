//! The depth-first search for a legal order of the calls. It is iterative, so a long history can't overflow the stack.

use super::memo::{Fingerprint, Memo};
use super::starvation::Starvation;
use super::timeline::{Place, Timeline};
use super::violation::{DeadEnd, Violation};
use super::{Answer, Blind, Model, Operation};

/// The last call in the order is unknown, so the next one must need its effect. Other branches are redundant.
///
/// Let the unknown call `u` change state `s` to `t`, and let `y` be the next call. Suppose `y` can return the same reply in `s`, and leaves
/// state `r` then. Its effect isn't needed in two cases:
/// - `y` leaves `r` in `t` too: `u` can be left out.
/// - `u` changes `r` to the state that `y` leaves in `t`: `u` can come after `y`.
///
/// Neither happens in an order with as few unknown calls as possible, each as late as possible, and it suffices to find such an order. Two
/// unknown calls that commute are tried only in the order of their classes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Debt<S> {
    /// The class of `u`.
    class: usize,
    /// `s`, the state before `u`.
    before: S,
}

/// A call that can come next.
#[derive(Debug, Clone)]
struct Choice<S> {
    operation: usize,
    /// The state after the call.
    after: S,
    debt: Option<Debt<S>>,
}

/// A configuration to which the search can backtrack.
struct Frame<S> {
    state: S,
    debt: Option<Debt<S>>,
    /// Number of operations in the order.
    taken: usize,
    /// Index of its first choice in [`Search::choices`].
    choices: usize,
    /// Known calls are tried first, then unknown ones.
    tried_unknown: bool,
}

/// Interchangeable unknown operations, by time of invocation. The first `used` of them are in the order.
struct Class {
    members: Vec<usize>,
    used: usize,
}

type Configuration<S> = (Fingerprint, S, Option<Debt<S>>);

/// The state of the search. Operations are numbered: first the known ones by time of invocation, then the unknown ones.
pub(super) struct Search<'a, M: Model> {
    model: &'a M,
    operations: Vec<&'a Operation<M::Call, M::Reply>>,
    /// Number of known operations.
    known: usize,
    /// [`Model::blind`] of the known operations.
    blind: Vec<Blind>,
    timeline: Timeline,
    starvation: Starvation<M::State>,
    classes: Vec<Class>,
    /// The class of each unknown operation.
    class_of: Vec<usize>,
    /// The order so far, as a sequence and as a set.
    order: Vec<usize>,
    is_taken: Vec<bool>,
    fingerprint: Fingerprint,
    memo: Memo<Configuration<M::State>>,
    /// Number of configurations visited.
    entered: u64,
    frames: Vec<Frame<M::State>>,
    choices: Vec<Choice<M::State>>,
    /// Number of known operations in the order.
    known_taken: usize,
    /// The dead end with the most known operations in the order, for the explanation of a violation.
    deepest: Option<DeadEnd>,
}

impl<'a, M: Model> Search<'a, M> {
    pub(super) fn new(model: &'a M, history: &'a [Operation<M::Call, M::Reply>]) -> Search<'a, M> {
        let mut known: Vec<_> = history
            .iter()
            .zip(model.blind(history))
            .filter(|(operation, _)| operation.reply().is_some())
            .collect();
        known.sort_by_key(|(operation, _)| operation.span());
        let spans: Vec<(u64, u64)> = known.iter().map(|(operation, _)| operation.span()).collect();
        let (mut operations, blind): (Vec<_>, Vec<_>) = known.into_iter().unzip();
        let known = operations.len();
        let (classes, class_of) = classes(model, history, &mut operations);
        let starvation = Starvation::new(model, history, &operations);
        Search {
            model,
            is_taken: vec![false; operations.len()],
            operations,
            known,
            blind,
            timeline: Timeline::new(&spans),
            starvation,
            classes,
            class_of,
            order: Vec::new(),
            fingerprint: Fingerprint::default(),
            memo: Memo::new(),
            entered: 0,
            frames: Vec::new(),
            choices: Vec::new(),
            known_taken: 0,
            deepest: None,
        }
    }

    /// Searches until an order is found, all are refuted, or `configurations` have been visited.
    pub(super) fn run(mut self, configurations: u64) -> Result<Answer, Box<Violation>> {
        self.enter(self.model.start(), None, None);
        loop {
            if self.timeline.is_empty() {
                return Ok(Answer::Linearizable);
            }
            if self.entered >= configurations {
                return Ok(Answer::GaveUp);
            }
            let Some(frame) = self.frames.last_mut() else {
                return Err(Box::new(self.violation()));
            };
            let (taken, state) = (frame.taken, &frame.state);
            if self.choices.len() > frame.choices {
                let choice = self.choices.pop().expect("the frame has choices left");
                let left = state.clone();
                self.undo(taken);
                self.absorb(choice.operation);
                self.take(choice.operation);
                self.enter(choice.after, choice.debt, Some(&left));
            } else if frame.tried_unknown {
                self.frames.pop();
            } else {
                frame.tried_unknown = true;
                self.undo(taken);
                self.offer_unknown();
            }
        }
    }

    /// Visits the current configuration: adds a frame with its choices, unless the configuration was visited before or can't succeed.
    /// `left` is the state before the last call.
    fn enter(&mut self, state: M::State, mut debt: Option<Debt<M::State>>, left: Option<&M::State>) {
        if self.settle(&state) {
            debt = None;
        }
        if let Some(needers) = self.starvation.lost(&state, left) {
            let starved = needers
                .iter()
                .copied()
                .find(|operation| !self.is_taken[*operation]);
            self.note_dead_end(&state, starved);
            return;
        }
        if !self.memo.enter((self.fingerprint, state.clone(), debt.clone())) {
            return;
        }
        self.entered += 1;
        self.frames.push(Frame {
            state,
            debt,
            taken: self.order.len(),
            choices: self.choices.len(),
            tried_unknown: false,
        });
        self.offer_known();
    }

    /// Appends all calls to the order that only read and can come next. Returns whether there was one.
    ///
    /// No alternative has to be tried: if the order can be completed at all, then also with such a call at this place, since it doesn't
    /// change the state for the others. (A write of the current value is different: it may be needed later, to restore this value.)
    fn settle(&mut self, state: &M::State) -> bool {
        let taken = self.order.len();
        let mut place = self.timeline.head();
        while let (next, Place::Call(operation)) = self.timeline.after(place) {
            if self.starvation.only_reads(operation) && self.step(state, operation).is_some() {
                self.take(operation);
            } else {
                place = next;
            }
        }
        self.order.len() > taken
    }

    /// Before a known blind write is appended, appends all other blind writes that no call sees and that can come next.
    ///
    /// No alternative has to be tried: their effect isn't needed anywhere, and here it is overwritten at once.
    fn absorb(&mut self, overwrite: usize) {
        if overwrite >= self.known || self.blind[overwrite] == Blind::No {
            return;
        }
        let mut place = self.timeline.head();
        while let (next, Place::Call(operation)) = self.timeline.after(place) {
            if operation != overwrite && self.blind[operation] == Blind::Unseen {
                self.take(operation);
            } else {
                place = next;
            }
        }
    }

    /// The state after an operation, or `None` if it can't come next in `state`.
    fn step(&self, state: &M::State, operation: usize) -> Option<M::State> {
        let operation = self.operations[operation];
        self.model.step(state, &operation.call, operation.reply())
    }

    /// Adds the known calls that can come next to the choices of the last frame.
    fn offer_known(&mut self) {
        let frame = self.frames.last().expect("`enter` has just added a frame");
        let mut offers_unseen = false;
        for operation in self.timeline.candidates() {
            if self.blind[operation] == Blind::Unseen && std::mem::replace(&mut offers_unseen, true) {
                continue; // `absorb` appends the others with the first one.
            }
            let Some(after) = self.step(&frame.state, operation) else {
                continue;
            };
            if self.pays(frame.debt.as_ref(), operation, &after) {
                self.choices.push(Choice {
                    operation,
                    after,
                    debt: None,
                });
            }
        }
        // The last choice is tried first. Let it be the call that was invoked first.
        self.choices[frame.choices..].reverse();
    }

    /// Adds the unknown calls that can come next to the choices of the last frame, after its known ones have failed.
    fn offer_unknown(&mut self) {
        let frame = self.frames.last().expect("`run` calls this with a frame");
        let deadline = self.timeline.deadline();
        for (number, class) in self.classes.iter().enumerate() {
            if self.operations[class.members[0]].invoked > deadline {
                break;
            }
            let Some(&operation) = class.members.get(class.used) else {
                continue;
            };
            if self.operations[operation].invoked > deadline {
                continue;
            }
            let Some(after) = self.step(&frame.state, operation) else {
                continue;
            };
            if after != frame.state && self.pays(frame.debt.as_ref(), operation, &after) {
                self.choices.push(Choice {
                    operation,
                    after,
                    debt: Some(Debt {
                        class: number,
                        before: frame.state.clone(),
                    }),
                });
            }
        }
        self.choices[frame.choices..].reverse();
        if self.choices.len() == frame.choices {
            let state = frame.state.clone();
            self.note_dead_end(&state, None);
        }
    }

    /// True if `operation`, which leaves the state `after`, needs the effect of the unknown call before it; see [`Debt`]. Also true without
    /// such a call.
    fn pays(&self, debt: Option<&Debt<M::State>>, operation: usize, after: &M::State) -> bool {
        let Some(debt) = debt else { return true };
        let Some(without) = self.step(&debt.before, operation) else {
            return true;
        };
        if without == *after {
            return false;
        }
        if operation >= self.known && debt.class <= self.class_of[operation - self.known] {
            return true;
        }
        let unknown = self.classes[debt.class].members[self.classes[debt.class].used - 1];
        self.step(&without, unknown).as_ref() != Some(after)
    }

    /// Appends an operation to the order.
    fn take(&mut self, operation: usize) {
        if operation < self.known {
            self.timeline.take(operation);
            self.known_taken += 1;
        } else {
            self.classes[self.class_of[operation - self.known]].used += 1;
        }
        self.starvation.take(operation);
        self.fingerprint.add(operation);
        self.is_taken[operation] = true;
        self.order.push(operation);
    }

    /// Removes the last operations from the order until `taken` are left.
    fn undo(&mut self, taken: usize) {
        while self.order.len() > taken {
            let operation = self.order.pop().expect("the order is longer than `taken`");
            if operation < self.known {
                self.timeline.put_back(operation);
                self.known_taken -= 1;
            } else {
                self.classes[self.class_of[operation - self.known]].used -= 1;
            }
            self.is_taken[operation] = false;
            self.starvation.put_back(operation);
            self.fingerprint.remove(operation);
        }
    }

    /// Records a dead end if it has more known operations in the order than all before.
    fn note_dead_end(&mut self, state: &M::State, starved: Option<usize>) {
        if self
            .deepest
            .as_ref()
            .is_some_and(|deepest| deepest.known >= self.known_taken)
        {
            return;
        }
        self.deepest = Some(DeadEnd {
            known: self.known_taken,
            order: DeadEnd::tail(&self.order),
            state: format!("{state:?}"),
            waiting: self.timeline.candidates().collect(),
            starved,
        });
    }

    fn violation(self) -> Violation {
        let dead_end = self.deepest.expect("a failed search has met a dead end");
        Violation::dead_end(&dead_end, self.known, |operation| self.operations[operation])
    }
}

/// Appends the unknown operations to `operations`, except those that can be left out. Returns the classes, sorted by the invocation of
/// their first member, and the class of each operation.
fn classes<'a, M: Model>(
    model: &M,
    history: &'a [Operation<M::Call, M::Reply>],
    operations: &mut Vec<&'a Operation<M::Call, M::Reply>>,
) -> (Vec<Class>, Vec<usize>) {
    let unknown = history.iter().filter(|operation| operation.reply().is_none());
    let mut classed: Vec<_> = unknown
        .zip(model.classes(history))
        .filter_map(|(operation, class)| Some((class?, operation)))
        .collect();
    classed.sort_by_key(|(class, operation)| (*class, operation.invoked));
    let mut groups: Vec<_> = classed.chunk_by(|left, right| left.0 == right.0).collect();
    groups.sort_by_key(|group| (group[0].1.invoked, group[0].0));
    let (mut classes, mut class_of) = (Vec::new(), Vec::new());
    for (number, group) in groups.into_iter().enumerate() {
        let first = operations.len();
        operations.extend(group.iter().map(|(_, operation)| *operation));
        class_of.extend(group.iter().map(|_| number));
        classes.push(Class {
            members: (first..operations.len()).collect(),
            used: 0,
        });
    }
    (classes, class_of)
}
