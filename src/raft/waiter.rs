//! The receiver of one answer: a task of this node that awaits it, or a callback, for example one that answers a peer.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::group::GroupError;

type Answer<T> = Result<T, GroupError>;

/// Receives the answers to requests that have come together, by their positions. That takes no allocation for each of them.
pub trait Answers<T>: Send + Sync {
    /// Called once for each position. Must not block.
    fn answer(&self, at: usize, answer: Result<T, GroupError>);

    /// Whether nobody waits for this answer any more.
    fn is_closed(&self, at: usize) -> bool;
}

/// Receives exactly one answer.
pub(crate) enum Waiter<T> {
    /// A task that awaits it. The task interprets a dropped sender itself.
    Task(oneshot::Sender<Answer<T>>),
    Callback(Callback<T>),
}

/// A callback that runs where the answer is created, so that no task has to wait for it.
pub(crate) struct Callback<T> {
    then: Option<Then<T>>,
    /// The error for `then` if this is dropped without an answer.
    dropped: Option<fn() -> GroupError>,
}

enum Then<T> {
    Own(Box<dyn FnOnce(Answer<T>) + Send>),
    Position(Arc<dyn Answers<T>>, usize),
}

impl<T> Waiter<T> {
    fn new(then: Option<Then<T>>, dropped: Option<fn() -> GroupError>) -> Waiter<T> {
        Waiter::Callback(Callback { then, dropped })
    }

    /// Calls `then` with the answer, or with the error `dropped` if there is none. `then` must not block.
    pub(crate) fn callback(
        then: impl FnOnce(Answer<T>) + Send + 'static,
        dropped: fn() -> GroupError,
    ) -> Waiter<T> {
        Waiter::new(Some(Then::Own(Box::new(then))), Some(dropped))
    }

    /// As [`Waiter::callback`], for one of several requests.
    pub(crate) fn position(
        answers: &Arc<dyn Answers<T>>,
        at: usize,
        dropped: fn() -> GroupError,
    ) -> Waiter<T> {
        Waiter::new(Some(Then::Position(Arc::clone(answers), at)), Some(dropped))
    }

    /// The same receiver, which gets a successful answer after `change`.
    pub(crate) fn after(self, change: impl FnOnce(&mut T) + Send + 'static) -> Waiter<T>
    where
        T: Send + 'static,
    {
        let then = move |mut answer: Answer<T>| {
            if let Ok(value) = &mut answer {
                change(value);
            }
            self.send(answer);
        };
        // If this is dropped, so is the receiver, which then behaves as it would have by itself.
        Waiter::new(Some(Then::Own(Box::new(then))), None)
    }

    /// Ignores the answer.
    #[must_use]
    pub(crate) fn nobody() -> Waiter<T> {
        Waiter::new(None, None)
    }

    pub(crate) fn send(self, answer: Answer<T>) {
        match self {
            // Fails if the caller has timed out. It knows that the outcome is open.
            Waiter::Task(task) => drop(task.send(answer)),
            Waiter::Callback(mut passed_on) => passed_on.send(answer),
        }
    }

    /// Whether the task has stopped waiting. Always false for a callback of its own.
    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Waiter::Task(task) => task.is_closed(),
            Waiter::Callback(callback) => {
                matches!(&callback.then, Some(Then::Position(answers, at)) if answers.is_closed(*at))
            }
        }
    }
}

impl<T> Callback<T> {
    fn send(&mut self, answer: Answer<T>) {
        match self.then.take() {
            Some(Then::Own(then)) => then(answer),
            Some(Then::Position(answers, at)) => answers.answer(at, answer),
            None => {}
        }
    }
}

impl<T> Drop for Callback<T> {
    fn drop(&mut self) {
        if let (Some(_), Some(dropped)) = (&self.then, self.dropped) {
            self.send(Err(dropped()));
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    type Answers = Arc<Mutex<Vec<Answer<u32>>>>;

    fn waiter() -> (Waiter<u32>, Answers) {
        let answers = Answers::default();
        let to = Arc::clone(&answers);
        let waiter = Waiter::callback(move |answer| to.lock().push(answer), || GroupError::Busy);
        (waiter, answers)
    }

    #[test]
    fn a_callback_gets_one_answer_even_if_the_waiter_is_dropped() {
        let (sent, answers) = waiter();
        sent.send(Ok(1));
        assert_eq!(*answers.lock(), [Ok(1)]);
        let (dropped, answers) = waiter();
        drop(dropped);
        assert_eq!(*answers.lock(), [Err(GroupError::Busy)]);
    }

    #[test]
    fn a_changed_answer_arrives_once_too() {
        let (sent, answers) = waiter();
        sent.after(|value| *value += 1).send(Ok(1));
        assert_eq!(*answers.lock(), [Ok(2)]);
        let (dropped, answers) = waiter();
        drop(dropped.after(|value| *value += 1));
        assert_eq!(*answers.lock(), [Err(GroupError::Busy)]);
    }
}
