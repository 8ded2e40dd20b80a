//! Frees large values in the background. Freeing a million elements takes milliseconds, for which clients would have to wait.

use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use super::{Urgency, background, is_simulated};
use quorate_base::bounds::GARBAGE_QUEUE_MAX;

const NAME: &str = "quorate-free";
/// The thread's pause after it has freed all that there was. Each commit to a large collection leaves the old one behind, which shares most
/// of its memory with the new one. Waking a thread for each would cost more than freeing them.
const PAUSE: Duration = Duration::from_millis(5);

type Garbage = Box<dyn Send>;

/// Drops a value in a thread with low priority.
pub fn free(garbage: impl Send + 'static) {
    static QUEUE: OnceLock<SyncSender<Garbage>> = OnceLock::new();
    if is_simulated() {
        return;
    }
    let queued = QUEUE.get_or_init(start).try_send(Box::new(garbage));
    if let Err(TrySendError::Full(garbage) | TrySendError::Disconnected(garbage)) = queued {
        GARBAGE_QUEUE_MAX.note_reached();
        crate::spawn(async move {
            let freed = background(NAME, Urgency::Lowest, move || {
                drop(garbage);
                Ok(())
            });
            if let Err(e) = freed.await {
                tracing::warn!("a large value was not freed in the background: {e}");
            }
        });
    }
}

/// If the thread can't be started, the queue is closed, and each value gets a thread of its own.
fn start() -> SyncSender<Garbage> {
    let (queue, queued) = sync_channel(GARBAGE_QUEUE_MAX.get());
    let thread = std::thread::Builder::new().name(NAME.into());
    if let Err(e) = thread.spawn(move || run(&queued)) {
        tracing::warn!("the thread that frees large values cannot be started: {e}");
    }
    queue
}

fn run(queued: &Receiver<Garbage>) {
    Urgency::Lowest.apply();
    while let Ok(first) = queued.recv() {
        drop(first);
        queued.try_iter().for_each(drop);
        std::thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tells in which thread it is dropped.
    struct Witness(SyncSender<Option<String>>);

    impl Drop for Witness {
        fn drop(&mut self) {
            let name = std::thread::current().name().map(String::from);
            self.0.send(name).expect("the test waits");
        }
    }

    #[tokio::test]
    async fn values_are_freed_in_the_background_also_if_the_queue_is_full() {
        // Each witness blocks its thread until it is heard.
        let (tell, told) = sync_channel(0);
        free(Witness(tell.clone()));
        (0..GARBAGE_QUEUE_MAX.get()).for_each(free);
        free(Witness(tell));
        let heard = tokio::task::spawn_blocking(move || told.iter().collect::<Vec<_>>());
        assert_eq!(heard.await.unwrap(), [NAME; 2].map(|name| Some(name.to_owned())));
        GARBAGE_QUEUE_MAX.assert_reached();
    }
}
