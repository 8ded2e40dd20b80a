//! A node's access to the machine that it runs on. A simulation replaces it:
//!
//! | what | in a process | in a simulation |
//! |---|---|---|
//! | sockets | [`Tcp`] | any other [`Network`] |
//! | random numbers | the system's generator | one generator for the thread, see [`simulate`] |
//! | blocking work | tokio's blocking threads, or a thread with lower priority | runs at once, in its task |
//! | tasks | [`spawn`] | may be paused, see [`gate_tasks`] |
//! | free memory | [`system_memory`] | [`LookAtMemory`] |
//! | the load of threads | [`system_busy_time`] | [`BusyTime`] |
//! | long computations | [`elsewhere`] | run at once, in their task |
//! | wall clock | [`Clock`] | [`Clock`] |
//! | the clock of leases | [`system_uptime`] | [`Uptime`] |
//!
//! The disk is replaced through `storage::Disk`. Monotonic time comes from tokio, and a simulation pauses it.

#![warn(unreachable_pub)]
// The client alone uses only a part of it.
#![cfg_attr(not(feature = "server"), allow(dead_code))]

#[cfg(feature = "server")]
mod beats;
#[cfg(feature = "server")]
mod busy;
#[cfg(feature = "server")]
mod cgroups;
mod chance;
#[cfg(feature = "server")]
mod door;
#[cfg(feature = "server")]
mod elsewhere;
#[cfg(feature = "server")]
pub mod files;
#[cfg(feature = "server")]
mod freeing;
#[cfg(feature = "server")]
pub mod lanes;
#[cfg(feature = "server")]
mod memory;
#[cfg(feature = "server")]
mod names;
mod net;
#[cfg(feature = "server")]
mod node_network;
#[cfg(feature = "server")]
mod renewal;
#[cfg(feature = "server")]
mod secret;
#[cfg(feature = "server")]
mod stripes;
mod tasks;
pub mod tls;

#[cfg(feature = "server")]
use std::{io, panic::AssertUnwindSafe, sync::Arc, time::Duration};

pub use chance::{generator, is_simulated, random_u64, simulate};
pub use net::{
    Duplex, GATHERING, Listener, Network, ReadHalf, SimulatedListener, Stream, Tcp, WriteHalf, backlog,
    gathered, keep_alive, listen,
};
pub use tasks::{BoxFuture, gate_tasks, requeue, spawn, spawn_unless_ending};
#[cfg(feature = "server")]
pub use {
    beats::until_beat,
    busy::{BusyTime, system_busy_time},
    elsewhere::elsewhere,
    freeing::free,
    memory::{LookAtMemory, Room, system_memory, with_stated_limit},
    names::look_up,
    node_network::{MemberKeys, Membership, NodeNetwork, Proofs},
    renewal::{Renewable, keep_fresh},
    secret::{PASSWORD_MARK, PROOF_MARK, Secrets},
    stripes::Stripes,
};

#[cfg(feature = "server")]
use quorate_base::{Micros, Millis};

/// Reads a node's wall clock. It is passed as an argument, so that tests can replace it.
#[cfg(feature = "server")]
pub type Clock = Arc<dyn Fn() -> Millis + Send + Sync>;

/// The machine's wall clock, in milliseconds since the epoch.
#[cfg(feature = "server")]
#[must_use]
pub fn system_clock() -> Clock {
    Arc::new(|| system_micros() / 1000)
}

/// Reads a monotonic clock that goes on while the machine is suspended. tokio's clock stops then.
#[cfg(feature = "server")]
pub type Uptime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The time since the machine has started.
#[cfg(feature = "server")]
#[must_use]
pub fn system_uptime() -> Uptime {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    // On macOS, this one includes sleep.
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    // The time is never negative. If it were, all leases would count as ended.
    Arc::new(|| clock_gettime(CLOCK).try_into().unwrap_or(Duration::MAX))
}

#[cfg(feature = "server")]
fn system_micros() -> Micros {
    #[expect(
        clippy::disallowed_methods,
        reason = "the one place where wall-clock time enters the program"
    )]
    let now = std::time::SystemTime::now();
    let since = now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// A time that was just read from a [`Clock`], with the microseconds of the machine's clock if that shows the same time.
#[cfg(feature = "server")]
#[must_use]
pub fn micros_at(now: Millis) -> Micros {
    let precise = (!is_simulated()).then(system_micros);
    let same = precise.filter(|precise| (now..=now + 1).contains(&(precise / 1000)));
    same.unwrap_or(now * 1000)
}

/// Turns off huge pages. With them, the p99 latency of SET with 64 clients is 11 ms instead of 6 (GET is 5 % faster), and a few small
/// objects keep a whole huge page in memory.
#[cfg(feature = "server")]
pub fn use_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(e) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!("cannot turn off huge pages: {e}");
    }
}

/// Priority of a thread, below that of the node's other threads.
#[cfg(feature = "server")]
#[derive(Debug, Clone, Copy)]
pub enum Urgency {
    /// On a busy processor, a third of the time of another thread. For work that clients wait for in the end.
    Lower,
    /// On a busy processor, next to no time. For work that no client waits for.
    Lowest,
}

#[cfg(feature = "server")]
impl Urgency {
    /// Lowers the priority of the current thread. Only Linux has a nice value for each thread: elsewhere, `nice` would slow down the
    /// whole process, and more with each call.
    fn apply(self) {
        if !cfg!(target_os = "linux") {
            return;
        }
        let nice = match self {
            Urgency::Lower => 5,
            Urgency::Lowest => 15,
        };
        if let Err(e) = rustix::process::nice(nice) {
            tracing::debug!("cannot lower the priority of background work: {e}");
        }
    }
}

/// Runs long blocking work in a new thread, with a lower priority than those that serve clients.
///
/// # Errors
/// Those of the work; a thread that cannot be started; work that panicked.
#[cfg(feature = "server")]
pub async fn background<T: Send + 'static>(
    name: &str,
    urgency: Urgency,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return work();
    }
    let (done, result) = tokio::sync::oneshot::channel();
    let speaker = tracing::Span::current();
    std::thread::Builder::new().name(name.into()).spawn(move || {
        let _speaker = speaker.entered();
        urgency.apply();
        // Fails if the caller has stopped waiting for the result.
        drop(done.send(work()));
    })?;
    result.await.map_err(io::Error::other)?
}

/// Runs blocking work on tokio's blocking threads.
///
/// # Errors
/// Those of the work; a thread that cannot be started; work that panicked or was given up.
#[cfg(feature = "server")]
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if is_simulated() {
        return work();
    }
    // tokio panics if it can't start a thread. The caller gets an error instead.
    let spawned = std::panic::catch_unwind(AssertUnwindSafe(|| tokio::task::spawn_blocking(work)));
    let no_thread = |_| io::Error::new(io::ErrorKind::ResourceBusy, "cannot start a thread");
    spawned.map_err(no_thread)?.await.map_err(io::Error::other)?
}

/// Whether an operation has failed for want of a resource that may soon be free again: file descriptors, memory or threads.
#[cfg(feature = "server")]
#[must_use]
pub fn is_shortage(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let short = [
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOMEM,
        Errno::AGAIN,
        Errno::NOBUFS,
    ];
    let busy = matches!(
        error.kind(),
        io::ErrorKind::ResourceBusy | io::ErrorKind::OutOfMemory
    );
    busy || Errno::from_io_error(error).is_some_and(|errno| short.contains(&errno))
}
