//! Writes a node's log in a thread of its own, so that a stuck log collector can't stop the node.
//!
//! Callers wait for their lines while the output keeps up. A crash then loses none, unlike with `tracing-appender`.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// After a line has taken this long, nobody waits until the queue is empty again.
const TIMEOUT: Duration = Duration::from_millis(100);
/// Further lines are dropped.
const QUEUED_MAX: usize = 4096;

/// A line, and who waits for it.
type Line = (Vec<u8>, SyncSender<()>);

#[derive(Default)]
struct State {
    is_stalled: AtomicBool,
    dropped: AtomicU64,
}

#[derive(Clone)]
pub struct LogWriter {
    queue: SyncSender<Line>,
    state: Arc<State>,
}

impl LogWriter {
    pub fn start(output: impl Write + Send + 'static) -> io::Result<LogWriter> {
        let ((queue, lines), state) = (sync_channel(QUEUED_MAX), Arc::<State>::default());
        let (thread, shared) = (
            std::thread::Builder::new().name("quorate-log".into()),
            Arc::clone(&state),
        );
        thread.spawn(move || write_lines(&lines, output, &shared))?;
        Ok(LogWriter { queue, state })
    }
}

fn write_lines(lines: &Receiver<Line>, mut output: impl Write, state: &State) {
    while let Ok(first) = lines.recv() {
        for (line, written) in std::iter::once(first).chain(lines.try_iter()) {
            // A failure can't be logged, and the caller may have stopped waiting.
            let _ = (output.write_all(&line), written.send(()));
        }
        let dropped = state.dropped.swap(0, Ordering::Relaxed);
        // This thread must not wait for its own line.
        state.is_stalled.store(dropped > 0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(
                "{dropped} log lines were dropped, because standard error was blocked. Check the program that reads it"
            );
        }
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (state, (written, wait)) = (&self.state, sync_channel(1));
        if self.queue.try_send((line.into(), written)).is_err() {
            state.dropped.fetch_add(1, Ordering::Relaxed);
        } else if !state.is_stalled.load(Ordering::Relaxed) && wait.recv_timeout(TIMEOUT).is_err() {
            state.is_stalled.store(true, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_gets_the_queued_lines_later_and_the_others_are_counted() {
        let (reader, output) = io::pipe().expect("a pipe can be made");
        let mut log = LogWriter::start(output).expect("a thread can be started");
        for n in 0..2 * QUEUED_MAX {
            log.write_all(format!("{n:1000}\n").as_bytes())
                .expect("it never fails");
        }
        let dropped = log.state.dropped.load(Ordering::Relaxed) as usize;
        drop(log);
        let text = io::read_to_string(reader).expect("it is text");
        assert!((1..=QUEUED_MAX).contains(&dropped) && text.lines().is_sorted());
        assert_eq!(text.lines().count() + dropped, 2 * QUEUED_MAX);
    }
}
