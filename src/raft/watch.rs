//! The watch channel for openraft, which sends about fifty values for each log entry, most of them to nobody who waits.
//!
//! tokio's channel is made for many receivers: each send locks eight wait lists, and each wait enters and leaves one. This one has a single
//! list, in which a receiver stays until the next send. So a task that has stopped waiting may be woken once in vain.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft::{OptionalSend, OptionalSync};
use openraft_rt::watch::{RecvError, SendError, WatchReceiver, WatchSender};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use smallvec::SmallVec;
use tokio::task::coop;

pub struct Watch;

pub struct Sender<T>(Arc<Channel<T>>);

pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    id: u64,
    seen: u64,
}

struct Channel<T> {
    /// Locked before `state`.
    value: RwLock<T>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Rises only while the value is locked for writing, so a reader's value and version belong together.
    version: u64,
    senders: usize,
    receivers: usize,
    last_id: u64,
    waiting: SmallVec<(u64, Waker), 2>,
}

fn wake_all(mut state: MutexGuard<'_, State>) {
    let waiting = std::mem::take(&mut state.waiting);
    drop(state);
    for (_, waker) in waiting {
        waker.wake();
    }
}

impl openraft_rt::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let channel = Arc::new(Channel {
            value: RwLock::new(init),
            state: Mutex::default(),
        });
        (Sender::of(&channel), Receiver::of(&channel))
    }
}

impl<T> Sender<T> {
    fn of(channel: &Arc<Channel<T>>) -> Sender<T> {
        channel.state.lock().senders += 1;
        Sender(Arc::clone(channel))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender::of(&self.0)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            wake_all(state);
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.state.lock().receivers == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        let mut state = self.0.state.lock();
        state.version += 1;
        drop(value);
        wake_all(state);
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::of(&self.0)
    }
}

impl<T> Receiver<T> {
    fn of(channel: &Arc<Channel<T>>) -> Receiver<T> {
        let mut state = channel.state.lock();
        state.receivers += 1;
        state.last_id += 1;
        Receiver {
            channel: Arc::clone(channel),
            id: state.last_id,
            seen: state.version,
        }
    }

    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut state = self.channel.state.lock();
        let version = state.version;
        if version == self.seen && state.senders > 0 {
            match state.waiting.iter_mut().find(|(id, _)| *id == self.id) {
                Some((_, waker)) => waker.clone_from(context.waker()),
                None => state.waiting.push((self.id, context.waker().clone())),
            }
            return Poll::Pending;
        }
        drop(state);
        // A loop that always finds a change must still let other tasks run.
        ready!(coop::poll_proceed(context)).made_progress();
        let has_changed = std::mem::replace(&mut self.seen, version) != version;
        Poll::Ready(has_changed.then_some(()).ok_or(RecvError(())))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        let mut other = Receiver::of(&self.channel);
        other.seen = self.seen;
        other
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.channel.state.lock();
        state.receivers -= 1;
        state.waiting.retain(|(id, _)| *id != self.id);
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.channel.value.read();
        self.seen = self.channel.state.lock().version;
        value
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft_rt::Watch as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_passes_the_tests_of_openraft() {
        type Suite = openraft_rt::testing::Suite<crate::runtime::Runtime>;
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_borrow_then_changed().await;
        Suite::test_watch_wait_loop_pattern().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
    }

    #[test]
    fn waits_that_are_given_up_do_not_pile_up() {
        let (sender, mut receiver) = Watch::channel(0);
        for _ in 0..3 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.state.lock().waiting.len(), 1);
    }
}
