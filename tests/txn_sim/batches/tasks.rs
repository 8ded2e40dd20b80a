//! Runs futures on one thread in simulated time. The order of their steps depends only on the times for which they wait.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use quorate_base::Millis;

/// A process, whose tasks end when it dies.
#[derive(Clone, Default)]
pub struct Process(Rc<Cell<bool>>);

impl Process {
    pub fn kill(&self) {
        self.0.set(true);
    }
}

/// The place for an answer, with the task that waits for it.
pub struct Slot<T>(Rc<(Cell<Option<T>>, usize)>);

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        Slot(self.0.clone())
    }
}

type Task = (Process, Pin<Box<dyn Future<Output = ()>>>);

#[derive(Default)]
pub struct Tasks {
    now: Cell<Millis>,
    running: Cell<usize>,
    all: RefCell<Vec<Option<Task>>>,
    due: RefCell<BinaryHeap<Reverse<(Millis, usize)>>>,
}

impl Tasks {
    pub fn now(&self) -> Millis {
        self.now.get()
    }

    pub fn spawn(&self, process: &Process, future: impl Future<Output = ()> + 'static) {
        let mut all = self.all.borrow_mut();
        self.wake(all.len(), self.now());
        all.push(Some((process.clone(), Box::pin(future))));
    }

    fn wake(&self, task: usize, at: Millis) {
        self.due.borrow_mut().push(Reverse((at, task)));
    }

    /// Lets the next task run until it waits again.
    pub fn step(&self) {
        let Reverse((now, at)) = self.due.borrow_mut().pop().expect("some tasks never end");
        self.now.set(now);
        self.running.set(at);
        let task = self.all.borrow_mut()[at].take();
        if let Some((process, mut future)) = task.filter(|(process, _)| !process.0.get())
            && future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        {
            self.all.borrow_mut()[at] = Some((process, future));
        }
    }

    /// Drops all tasks. They refer to the world, which would otherwise never be freed.
    pub fn clear(&self) {
        drop(self.all.take());
    }

    /// A slot for which the running task can wait.
    pub fn slot<T>(&self) -> Slot<T> {
        Slot(Rc::new((Cell::new(None), self.running.get())))
    }

    pub fn fill<T>(&self, slot: &Slot<T>, value: T) {
        slot.0.0.set(Some(value));
        self.wake(slot.0.1, self.now());
    }

    /// Returns `None` if the slot is still empty after `limit`.
    pub async fn wait<T>(&self, slot: &Slot<T>, limit: Millis) -> Option<T> {
        let until = self.now() + limit;
        self.wake(slot.0.1, until);
        let poll = |_: &mut Context<'_>| match slot.0.0.take() {
            None if self.now() < until => Poll::Pending,
            value => Poll::Ready(value),
        };
        poll_fn(poll).await
    }

    pub async fn sleep(&self, time: Millis) {
        let until = self.now() + time;
        if time > 0 {
            self.wake(self.running.get(), until);
            poll_fn(|_| {
                if self.now() < until {
                    Poll::Pending
                } else {
                    Poll::Ready(())
                }
            })
            .await;
        }
    }
}
