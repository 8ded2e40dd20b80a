//! What a user wants of an import, and what the user is told.

use std::future::Future;
use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::target::Target;
use crate::base::Millis;
use crate::client::Error;
use crate::host::{Clock, system_clock};

/// Lines of [`LeftOut`] that are kept.
const TOLD_MAX: usize = 10_000;
/// Bytes of a key that are shown.
const SHOWN_BYTES: usize = 64;

/// What to do with keys that the cluster already has in the databases of the old server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// Import nothing.
    Refuse,
    /// Delete them first.
    Replace,
    /// Keep those whose names the old server doesn't have.
    Keep,
}

/// Until when to follow the old server's changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    No,
    UntilStopped,
    UntilCaughtUp,
}

/// How many keys to compare at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    None,
    Sample,
    All,
}

/// The options of an import.
#[derive(Debug, Clone)]
pub struct JobOptions {
    pub existing: Existing,
    pub follow: Follow,
    pub check: Check,
    /// Leave out what the cluster can't take, instead of ending the import.
    pub skips: bool,
    /// Scan the old server instead of being its replica.
    pub scans: bool,
    /// Where to keep what a server has sent until it is in the cluster.
    pub folder: PathBuf,
}

/// What a step's size is counted in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Keys,
}

/// Shows a user how an import goes.
pub trait Show: Send + Sync {
    /// A step begins.
    fn step(&self, name: &str, whole: u64, unit: Unit);
    /// So much of the step is done.
    fn done(&self, part: u64);
    /// Something that changes all the time, such as how far the import is behind.
    fn state(&self, text: &str);
    /// A line that stays.
    fn say(&self, text: &str);
}

/// What the cluster could not take.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut {
    pub told: Vec<String>,
    /// Others, which are only counted.
    pub more: u64,
}

/// Why an import has ended before it was complete.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("stopped. The same command goes on from here")]
    Stopped,
    #[error("{0}")]
    Told(String),
    /// The old server forbids replicas.
    #[error("the old server accepts no replica: {0}")]
    NoReplicas(String),
    /// What was imported can't be brought up to date any more, for this reason.
    #[error(
        "{0}, so the import must begin again: add --replace, which empties the cluster's databases first"
    )]
    Again(&'static str),
    #[error("the cluster can't take everything. With --skip, the import leaves out what is listed here")]
    LeftOut,
}

impl Failed {
    pub(super) fn told(text: impl Into<String>) -> Failed {
        Failed::Told(text.into())
    }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Failed {
        Failed::Told(error.to_string())
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::Told(format!("the cluster: {error}"))
    }
}

/// An import under way.
pub struct Job<'a> {
    pub(super) target: Target,
    pub(super) how: JobOptions,
    pub(super) show: &'a dyn Show,
    clock: Clock,
    stop: watch::Receiver<u32>,
    left_out: Mutex<LeftOut>,
}

impl<'a> Job<'a> {
    /// `stop` counts how often the user has asked for an end. The first time an import stops, or, if it follows a server, prepares the
    /// switch. The second time it takes over the last changes.
    #[must_use]
    pub fn new(target: Target, how: JobOptions, show: &'a dyn Show, stop: watch::Receiver<u32>) -> Job<'a> {
        Job {
            target,
            how,
            show,
            clock: system_clock(),
            stop,
            left_out: Mutex::default(),
        }
    }

    /// What the cluster could not take so far.
    #[must_use]
    pub fn left_out(&self) -> LeftOut {
        self.left_out.lock().clone()
    }

    /// Whether something was left out.
    pub(super) fn lacks(&self) -> bool {
        !self.left_out.lock().told.is_empty()
    }

    pub(super) fn now(&self) -> Millis {
        (self.clock)()
    }

    /// Waits until the user has asked for an end so often.
    pub(super) async fn asked(&self, times: u32) {
        let mut stop = self.stop.clone();
        if stop.wait_for(|&asked| asked >= times).await.is_err() {
            // The sender is gone, so no request for an end can follow.
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn is_asked(&self, times: u32) -> bool {
        *self.stop.borrow() >= times
    }

    /// Gives up some work when the user wants so.
    pub(super) async fn unless_stopped<T>(
        &self,
        work: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        tokio::select! {
            done = work => done,
            () = self.asked(1) => Err(Failed::Stopped),
        }
    }

    /// Notes something that the cluster can't take.
    ///
    /// # Errors
    /// The user wants the import to end then.
    pub(super) fn leave_out(&self, what: String) -> Result<(), Failed> {
        let mut left_out = self.left_out.lock();
        if left_out.told.len() < TOLD_MAX {
            left_out.told.push(what);
        } else {
            left_out.more += 1;
        }
        if self.how.skips {
            Ok(())
        } else {
            Err(Failed::LeftOut)
        }
    }
}

/// How a key is shown to the user.
pub(super) fn shown(database: u16, key: &[u8]) -> String {
    let part = &key[..key.len().min(SHOWN_BYTES)];
    let rest = if part.len() < key.len() { "…" } else { "" };
    format!("database {database}, key \"{}{rest}\"", part.escape_ascii())
}
