//! Long work in other threads, so that the thread that serves clients and groups can go on sending and answering heartbeats.
//!
//! ```text
//!  the node's thread:  task ─▶ other tasks, heartbeats … ─▶ task continues
//!  another thread:       └─ one step of a future ────────────┘
//! ```
//!
//! Handing a step over takes some ten microseconds, so this pays only for steps that take milliseconds.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::is_simulated;

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Polls a future in other threads, one for each step; it occupies none while it waits. The future owns what it works with, and can return it
/// as part of its output.
pub async fn elsewhere<F>(future: F) -> F::Output
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let mut future = Box::pin(future);
    if is_simulated() {
        return future.await;
    }
    let woken = Arc::new(Woken::default());
    loop {
        let waker = Waker::from(Arc::clone(&woken));
        let (back, polled) = in_thread(move || poll(future, &waker)).await;
        if let Poll::Ready(output) = polled {
            return output;
        }
        future = back;
        woken.0.notified().await;
    }
}

type Polled<F> = (Pin<Box<F>>, Poll<<F as Future>::Output>);

fn poll<F: Future>(mut future: Pin<Box<F>>, waker: &Waker) -> Polled<F> {
    let polled = future.as_mut().poll(&mut Context::from_waker(waker));
    (future, polled)
}

async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // The first caller of `run` does the work. It is shared, so that it is not lost if a thread cannot be started.
    let work = Arc::new(Mutex::new(Some(work)));
    let run = move || {
        let work = work.lock().take();
        work.map(|work| work())
    };
    // tokio panics if it can't start a thread. Then the work runs in this one.
    let spawned = catch_unwind(AssertUnwindSafe(|| tokio::task::spawn_blocking(run.clone())));
    let done = match spawned {
        Ok(spawned) => spawned.await,
        Err(_) => Ok(run()),
    };
    match done {
        Ok(Some(done)) => done,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will drop this task.
        Ok(None) | Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_calling_thread_runs_other_tasks_meanwhile() {
        let here = std::thread::current().id();
        let (go_on, told) = std::sync::mpsc::sync_channel(0);
        let long = tokio::spawn(elsewhere(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            // Blocks until the calling thread has run the task below.
            told.recv().expect("it is told");
            std::thread::current().id()
        }));
        let telling = tokio::task::spawn_blocking(move || go_on.send(()));
        tokio::task::yield_now().await;
        assert_ne!(long.await.expect("it ends"), here);
        assert!(telling.await.is_ok_and(|told| told.is_ok()));
    }
}
