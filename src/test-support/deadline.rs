//! A deadline for tests that wait for other processes. Sockets and polls have timeouts of their own, but a child process may never end.

use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(400);
/// These make tests run for as long as their user wants.
const LENGTHEN: [&str; 5] = [
    "TEST_SECONDS",
    "TEST_LOCKS",
    "TEST_CHANGES",
    "DIFF_SECONDS",
    "ACL_SECONDS",
];

thread_local! {
    /// Dropped when the test's thread ends.
    static RUNNING: RefCell<Option<SyncSender<()>>> = const { RefCell::new(None) };
}

/// Ends all tests of this process, and their child processes, unless the calling test ends within [`LIMIT`].
pub fn arm() {
    let test = std::thread::current().name().unwrap_or("main").to_owned();
    let is_lengthened = LENGTHEN
        .iter()
        .any(|name| std::env::var_os(format!("QUORATE_{name}")).is_some());
    // The main thread runs `nemesis`, and all tests with `--test-threads 1`.
    if is_lengthened || test == "main" {
        return;
    }
    let (running, ended) = sync_channel(0);
    RUNNING.set(Some(running));
    std::thread::spawn(move || {
        if ended.recv_timeout(LIMIT) == Err(RecvTimeoutError::Timeout) {
            // Unlike `eprintln!`, this isn't captured.
            writeln!(std::io::stderr(), "{test} has not ended within {LIMIT:?}").expect("stderr is open");
            kill_children();
            std::process::abort();
        }
    });
}

fn kill_children() {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let children: String = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    // Fails if there are none.
    let _ = Command::new("kill")
        .arg("-KILL")
        .args(children.split_whitespace())
        .status();
}
