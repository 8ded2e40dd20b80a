//! Tests of a journal whose disk doesn't answer.

use std::path::Path;
use std::time::Duration;

use super::backlog::STALL;
use super::journal_tests::{entries, open, open_with_flusher};
use super::{Flusher, Journal, open_store};
use quorate_base::bounds::{JOURNAL_QUEUE_MAX, JOURNAL_STALLED_BYTES_MAX};

/// A journal whose first entry is written, and waits for its sync.
fn stalled(dir: &Path) -> (Journal, Flusher) {
    let (journal, mut flusher) = open_with_flusher(open_store(dir).expect("the store opens"));
    journal.append(vec![entries(1, 1, 1, 10)], None).expect("taken");
    assert!(flusher.write_waiting());
    (journal, flusher)
}

#[tokio::test(start_paused = true)]
async fn a_stall_is_measured_while_it_lasts_and_lowers_the_limit_of_the_backlog() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (journal, mut flusher) = stalled(dir.path());
    journal
        .append(vec![entries(1, 2, 33, 1 << 20)], None)
        .expect("taken");
    assert!(!journal.is_backlogged());
    for times in 1..=2 {
        tokio::time::advance(STALL).await;
        assert_eq!(journal.figures().stalled_for(), times * STALL);
        assert!(journal.is_backlogged());
    }
    flusher.sync_written();
    assert_eq!(journal.figures().stalled_for(), Duration::ZERO);
    assert_eq!(journal.figures().watched_sync.take(), 2 * STALL);
    JOURNAL_STALLED_BYTES_MAX.assert_reached();
}

#[test]
fn a_full_backlog_blocks_no_caller() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (journal, mut flusher) = stalled(dir.path());
    for index in 0..=JOURNAL_QUEUE_MAX.get_u64() {
        journal
            .append(vec![entries(1, 2 + index, 1, 10)], None)
            .expect("taken");
    }
    assert!(journal.is_backlogged());
    flusher.sync_written();
    assert!(flusher.write_waiting() && !journal.is_backlogged());
}

#[test]
fn an_idle_journal_probes_its_disk() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open(dir.path());
    assert!((0..6000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        !journal.figures().watched_sync.take().is_zero()
    }));
    assert_eq!(journal.figures().longest_sync.take(), Duration::ZERO);
    drop(journal);
    assert!(open(dir.path()).groups().is_empty());
}
