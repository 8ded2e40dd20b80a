//! The signals that end a subcommand, and the one that must not.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::out::Failure;

/// The signals that stop the process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub fn listen() -> io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for the next one, and returns what has happened.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "interrupted",
            _ = self.terminate.recv() => "terminated",
        }
    }
}

/// Runs `work`, or drops it at SIGINT or SIGTERM, so that it can remove its unfinished files.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let Ok(mut signals) = Signals::listen() else {
        return work.await;
    };
    tokio::select! {
        done = work => done,
        _ = signals.next() => Err("interrupted".into()),
    }
}

/// Keeps SIGHUP from ending the process. Hooks for logs and certificates send it to services, and systemd doesn't restart one that has died
/// of it.
pub fn ignore_hangups() -> Result<(), Failure> {
    // tokio's handler stays installed when the listener and its runtime are gone.
    let installed = super::runtime()?.block_on(async { signal(SignalKind::hangup()).map(drop) });
    Ok(installed.map_err(|e| format!("cannot ignore SIGHUP: {e}"))?)
}
