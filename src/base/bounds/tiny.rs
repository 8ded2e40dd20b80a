//! The tiny values of this thread, and the bounds that it has reached.

use std::cell::Cell;

use super::{ALL, Bound};

struct State {
    tiny: Cell<Option<usize>>,
    was_reached: Cell<bool>,
}

thread_local! {
    /// By [`Bound::index`].
    static STATES: [State; ALL.len()] = const {
        [const { State { tiny: Cell::new(None), was_reached: Cell::new(false) } }; ALL.len()]
    };
}

impl Bound {
    /// Gives the bound another value in this thread. Queues take their capacity when they are created, so call this before.
    pub fn set(&self, value: usize) {
        STATES.with(|states| states[self.index].tiny.set(Some(value)));
    }

    /// The value that this thread has [set](Bound::set).
    #[must_use]
    pub fn tiny_value(&self) -> Option<usize> {
        STATES.with(|states| states[self.index].tiny.get())
    }

    /// Notes that the bound has taken effect: something was refused, dropped or had to wait.
    pub fn note_reached(&self) {
        STATES.with(|states| states[self.index].was_reached.set(true));
    }

    /// Whether this thread has reached the bound since the last [`reset`].
    #[must_use]
    pub fn was_reached(&self) -> bool {
        STATES.with(|states| states[self.index].was_reached.get())
    }

    /// For the test that [`ReachedBy::Test`](super::ReachedBy::Test) names.
    #[track_caller]
    pub fn assert_reached(&self) {
        assert!(self.was_reached(), "this test has not reached {}", self.name);
    }
}

/// Gives all bounds their normal values in this thread, and forgets which were reached.
pub fn reset() {
    STATES.with(|states| {
        for state in states {
            state.tiny.set(None);
            state.was_reached.set(false);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tiny_value_and_its_note_belong_to_one_bound_in_one_thread() {
        let (bound, other) = (ALL[0], ALL[1]);
        bound.set(3);
        assert!(!bound.is_reached(2) && !bound.is_exceeded(3) && !bound.was_reached());
        assert!(bound.is_reached(3) && bound.was_reached());
        assert_eq!((other.get(), other.was_reached()), (other.normal(), false));
        let elsewhere = std::thread::spawn(|| (bound.get(), bound.was_reached()));
        assert_eq!(elsewhere.join().unwrap(), (bound.normal(), false));
        reset();
        assert_eq!((bound.get(), bound.was_reached()), (bound.normal(), false));
    }

    #[test]
    fn tiny_values_are_below_the_normal_ones() {
        for bound in ALL {
            let is_tiny = !bound.tiny.is_empty() && *bound.tiny.end() < bound.normal();
            assert!(is_tiny, "{}", bound.name);
        }
    }
}
