//! The receiver of one answer: a task of this node that awaits it, or a callback, for example one that answers a peer.

use tokio::sync::oneshot;

use super::group::GroupError;

type Answer<T> = Result<T, GroupError>;

/// Receives exactly one answer.
pub(crate) enum Waiter<T> {
    /// A task that awaits it. The task interprets a dropped sender itself.
    Task(oneshot::Sender<Answer<T>>),
    Callback(Callback<T>),
}

/// A callback that runs where the answer is created, so that no task has to wait for it.
pub(crate) struct Callback<T> {
    then: Option<Box<dyn FnOnce(Answer<T>) + Send>>,
    /// The error for `then` if this is dropped without an answer.
    dropped: Option<GroupError>,
}

impl<T> Waiter<T> {
    /// Calls `then` with the answer, or with the error `dropped` if there is none. `then` must not block.
    pub(crate) fn callback(then: impl FnOnce(Answer<T>) + Send + 'static, dropped: GroupError) -> Waiter<T> {
        Waiter::Callback(Callback {
            then: Some(Box::new(then)),
            dropped: Some(dropped),
        })
    }

    /// Ignores the answer.
    #[must_use]
    pub(crate) fn nobody() -> Waiter<T> {
        Waiter::Callback(Callback {
            then: None,
            dropped: None,
        })
    }

    pub(crate) fn send(self, answer: Answer<T>) {
        match self {
            // Fails if the caller has timed out. It knows that the outcome is open.
            Waiter::Task(task) => drop(task.send(answer)),
            Waiter::Callback(mut passed_on) => passed_on.send(answer),
        }
    }

    /// Whether the task has stopped waiting. Always false for a callback.
    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Waiter::Task(task) => task.is_closed(),
            Waiter::Callback(_) => false,
        }
    }
}

impl<T> Callback<T> {
    fn send(&mut self, answer: Answer<T>) {
        if let Some(then) = self.then.take() {
            then(answer);
        }
    }
}

impl<T> Drop for Callback<T> {
    fn drop(&mut self) {
        if let Some(dropped) = self.dropped.take() {
            self.send(Err(dropped));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    type Answers = Arc<Mutex<Vec<Answer<u32>>>>;

    fn waiter() -> (Waiter<u32>, Answers) {
        let answers = Answers::default();
        let to = Arc::clone(&answers);
        let waiter = Waiter::callback(move |answer| to.lock().push(answer), GroupError::Busy);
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
}
