//! Listens for connections that have to pass a check before anybody reads from them, such as a TLS handshake.
//!
//! ```text
//!  listener ─▶ a task for each connection: the check, with a time limit ─▶ those that have passed it ─▶ `Door::accept`
//!                └── too many at a time: the oldest one is given up
//! ```
//!
//! So connections that never finish their check delay nobody, whatever their number. Only at a client port, a flood of them does
//! so by [`SPARED`] for each [`CHECKS_MAX`].

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::files::{self, Caller};
use super::net::{Listener, Stream};
use quorate_base::bounds::{CHECKED_MAX, CHECKS_MAX};
use quorate_base::limits::CHECKS_MIN;

/// How long a check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// At a client port, a check isn't given up for a newer one before this time.
const SPARED: Duration = Duration::from_millis(500);
/// Pause after an error while accepting a connection.
const PAUSE: Duration = Duration::from_millis(100);
/// Refusals are logged once in this time.
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);

/// Checks a connection from an address, and returns the one to use from then on.
pub(super) type Check =
    Arc<dyn Fn(Stream, SocketAddr) -> BoxFuture<'static, io::Result<Stream>> + Send + Sync>;

type Accepted = (Stream, SocketAddr);

/// A listener that returns only connections that have passed a check.
pub struct Door {
    ready: tokio::sync::Mutex<mpsc::Receiver<Accepted>>,
    accepting: AbortHandle,
}

impl Drop for Door {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Door {
    /// Must be called in a runtime.
    pub(super) fn open(listener: Listener, caller: Caller, check: Check) -> Door {
        let (passed, ready) = mpsc::channel(CHECKED_MAX.get());
        let checks = Checks {
            caller,
            check,
            passed,
            under_way: Arc::default(),
            complained: Arc::default(),
        };
        Door {
            ready: tokio::sync::Mutex::new(ready),
            accepting: crate::spawn(checks.run(listener)).abort_handle(),
        }
    }

    /// The next connection that has passed the check.
    ///
    /// # Errors
    /// The runtime is ending.
    pub async fn accept(&self) -> io::Result<Accepted> {
        let next = self.ready.lock().await.recv().await;
        next.ok_or_else(|| ErrorKind::BrokenPipe.into())
    }
}

#[derive(Clone)]
struct Checks {
    caller: Caller,
    check: Check,
    passed: mpsc::Sender<Accepted>,
    under_way: Arc<Mutex<UnderWay>>,
    /// When a refusal was last logged.
    complained: Arc<Mutex<Option<Instant>>>,
}

/// The tasks that check connections, by their age.
#[derive(Default)]
struct UnderWay {
    next: u64,
    tasks: BTreeMap<u64, (Instant, AbortHandle)>,
}

/// A quarter of the descriptors, so that enough are left for those who have passed.
fn checks_max() -> usize {
    CHECKS_MAX.get().min(files::clients_max() / 4).max(CHECKS_MIN)
}

impl Checks {
    async fn run(self, listener: Listener) {
        let (mut failing, mut throttle) = (false, files::Throttle::default());
        loop {
            if self.caller == Caller::Operator {
                throttle.pass().await;
                self.spare_young_checks().await;
            }
            match listener.accept().await {
                Ok((stream, from)) => {
                    failing = false;
                    if files::leaves_enough(stream.descriptor(), self.caller) {
                        self.begin(stream, from);
                    }
                }
                // Only this one is gone.
                Err(e)
                    if matches!(
                        e.kind(),
                        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset
                    ) => {}
                Err(e) => {
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!("cannot accept connections, will keep trying: {e}");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Waits while a further check would replace one that has only just begun. Otherwise clients that reconnect as fast as they can would
    /// keep each other, and operators, from ever finishing a handshake.
    async fn spare_young_checks(&self) {
        let is_too_early = || {
            let tasks = &self.under_way.lock().tasks;
            let oldest = tasks.values().next().filter(|_| tasks.len() >= checks_max());
            oldest.is_some_and(|(began, _)| began.elapsed() < SPARED)
        };
        while is_too_early() {
            tokio::time::sleep(files::ROOM_POLL).await;
        }
    }

    fn begin(&self, stream: Stream, from: SocketAddr) {
        let most = checks_max();
        let mut under_way = self.under_way.lock();
        while under_way.tasks.len() >= most
            && let Some((_, (_, oldest))) = under_way.tasks.pop_first()
        {
            CHECKS_MAX.note_reached();
            oldest.abort();
        }
        let number = under_way.next;
        under_way.next += 1;
        let checks = self.clone();
        let task = crate::spawn(async move {
            checks.check(stream, from).await;
            checks.under_way.lock().tasks.remove(&number);
        });
        // Still locked, so the task can't have removed itself yet.
        under_way
            .tasks
            .insert(number, (Instant::now(), task.abort_handle()));
    }

    async fn check(&self, stream: Stream, from: SocketAddr) {
        let checked = timeout(CHECK_TIMEOUT, (self.check)(stream, from)).await;
        match checked.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
            Ok(stream) => {
                CHECKED_MAX.note_if(self.passed.capacity() == 0);
                // This fails if the node stops.
                drop(self.passed.send((stream, from)).await);
            }
            Err(e) => self.complain(from, &e),
        }
    }

    fn complain(&self, from: SocketAddr, error: &io::Error) {
        // Monitoring connects and says nothing.
        let is_silent = matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::TimedOut
        );
        let mut last = self.complained.lock();
        if is_silent || last.is_some_and(|last| last.elapsed() < COMPLAIN_EVERY) {
            tracing::debug!(%from, "connection refused: {error}");
            return;
        }
        *last = Some(Instant::now());
        tracing::warn!(%from, "connection refused: {error}. Others in the next minute are not logged");
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;
    use crate::{Duplex, SimulatedListener};

    struct Incoming(tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>);

    impl SimulatedListener for Incoming {
        fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
            let next = async move {
                let Some(stream) = self.0.lock().await.recv().await else {
                    return std::future::pending().await;
                };
                let stream: Box<dyn Duplex> = Box::new(stream);
                Ok((stream, SocketAddr::from(([192, 0, 2, 1], 1))))
            };
            next.boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_delay_nobody_and_are_given_up() {
        let (connecting, incoming) = mpsc::channel(CHECKS_MAX.get());
        let listener = Listener::Simulated(Arc::new(Incoming(tokio::sync::Mutex::new(incoming))));
        let check: Check = Arc::new(|mut stream: Stream, _| {
            let speaks = async move { stream.read_u8().await.map(|_| stream) };
            speaks.boxed()
        });
        let door = Door::open(listener, Caller::Client, check);
        let connect = async || {
            let (node, client) = tokio::io::duplex(64);
            connecting.send(node).await.expect("the door is open");
            client
        };
        let mut silent = Vec::new();
        for _ in 0..=CHECKS_MAX.get() {
            silent.push(connect().await);
        }
        let begun = Instant::now();
        let mut client = connect().await;
        client.write_all(b"xy").await.expect("it is connected");
        let (mut accepted, _) = door.accept().await.expect("it has spoken");
        assert_eq!(accepted.read_u8().await.expect("the rest"), b'y');
        assert!(begun.elapsed() < CHECK_TIMEOUT, "nobody waits for the others");
        let oldest = silent[0].read(&mut [0]).await;
        assert_eq!(oldest.expect("it is closed"), 0);
        assert!(begun.elapsed() < CHECK_TIMEOUT, "a newer one has replaced it");
        let youngest = silent[CHECKS_MAX.get()].read(&mut [0]).await;
        assert_eq!(youngest.expect("it is closed"), 0);
        assert!(begun.elapsed() + Duration::from_millis(1) >= CHECK_TIMEOUT);
        CHECKS_MAX.assert_reached();
    }

    #[tokio::test(start_paused = true)]
    async fn checked_connections_wait_until_they_are_accepted() {
        let count = CHECKED_MAX.get() + 2;
        let (connecting, incoming) = mpsc::channel(count);
        let listener = Listener::Simulated(Arc::new(Incoming(tokio::sync::Mutex::new(incoming))));
        let door = Door::open(
            listener,
            Caller::Client,
            Arc::new(|stream, _| async { Ok(stream) }.boxed()),
        );
        for _ in 0..count {
            connecting
                .send(tokio::io::duplex(64).0)
                .await
                .expect("the door is open");
        }
        // Time is paused, so this ends when all checks have got as far as they can.
        tokio::time::sleep(2 * CHECK_TIMEOUT).await;
        CHECKED_MAX.assert_reached();
        for _ in 0..count {
            let accepted = timeout(CHECK_TIMEOUT, door.accept()).await;
            assert!(matches!(accepted, Ok(Ok(_))));
        }
    }
}
