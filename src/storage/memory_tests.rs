//! Tests of log entries that are only on disk: which ones leave memory, how they are read back, and errors
//! when they are gone or damaged.

use bytes::Bytes;

use super::journal_tests::{
    append, change, contents, entries, in_memory, open_keeping, purge, segments, vote,
};
use super::{Journal, Record};

const SIZE: usize = 10_000;

fn all(journal: &Journal, group: u32) -> super::Stretch {
    journal.with(group, |log| log.stretch(0, u64::MAX))
}

fn bytes_in_memory(journal: &Journal, group: u32) -> usize {
    in_memory(&all(journal, group))
        .into_iter()
        .filter(|&here| here)
        .count()
        * SIZE
}

/// Waits for `what`. Entries may leave memory only with one of the frames that follow theirs, so this appends
/// more.
fn until(journal: &Journal, what: impl Fn() -> bool) {
    for _ in 0..1000 {
        if what() {
            return;
        }
        append(journal, vec![vote(77, b"v")]);
    }
    panic!("entries stay in memory");
}

#[test]
fn the_oldest_entries_of_the_largest_logs_leave_memory_and_are_read_back() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), 20 * SIZE);
    append(&journal, vec![entries(2, 1, 4, SIZE)]);
    for n in 0..50 {
        append(&journal, vec![entries(1, 1 + 2 * n, 2, SIZE)]);
    }
    until(&journal, || bytes_in_memory(&journal, 1) <= 20 * SIZE);
    assert_eq!(
        bytes_in_memory(&journal, 2),
        4 * SIZE,
        "a small log stays in memory"
    );
    let here = in_memory(&all(&journal, 1));
    assert!(here.is_sorted(), "the newest are in memory: {here:?}");
    assert_eq!(
        journal.with(1, |log| (log.bytes, log.size(1))),
        (100 * SIZE, Some(SIZE))
    );
    let before = contents(&journal, 1);
    assert_eq!(before.entries[41], Bytes::from(vec![42; SIZE]));
    assert!(journal.with(1, |log| log.in_memory(1, 3).is_none()
        && log.in_memory(99, 101).is_some()));
    drop(journal);
    let journal = open_keeping(dir.path(), 20 * SIZE);
    assert!(
        bytes_in_memory(&journal, 1) <= 20 * SIZE,
        "a start must respect the limit, too"
    );
    assert_eq!(contents(&journal, 1), before);
}

#[test]
fn a_released_log_keeps_only_its_newest_entry_in_memory() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), 20 * SIZE);
    append(&journal, vec![entries(1, 1, 3, SIZE), entries(2, 1, 3, SIZE)]);
    let before = contents(&journal, 1);
    until(&journal, || {
        journal.release(1);
        bytes_in_memory(&journal, 1) == SIZE
    });
    assert_eq!(
        (contents(&journal, 1), bytes_in_memory(&journal, 2)),
        (before, 3 * SIZE)
    );
}

/// The newest entry still has to be sent and applied.
#[test]
fn the_newest_entry_stays_in_memory() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), 0);
    append(&journal, vec![entries(1, 1, 3, SIZE)]);
    until(&journal, || in_memory(&all(&journal, 1)) == [false, false, true]);
    append(&journal, vec![Record::Truncate { group: 1, from: 3 }]);
    assert_eq!(in_memory(&all(&journal, 1)), [false, false]);
    append(&journal, vec![entries(1, 3, 1, 77)]);
    assert_eq!(contents(&journal, 1).entries[2].len(), 77);
}

#[test]
fn reading_a_damaged_entry_is_an_error_that_says_where() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), 0);
    append(&journal, vec![entries(1, 1, 1, SIZE)]);
    append(&journal, vec![entries(1, 2, 2, SIZE)]);
    until(&journal, || bytes_in_memory(&journal, 1) == SIZE);
    change(&segments(dir.path())[0], |bytes| bytes[SIZE / 2] ^= 1);
    let why = journal
        .read(1, &all(&journal, 1))
        .expect_err("it was changed")
        .to_string();
    assert!(
        why.contains("0001.seg does not hold the log entry of 10000 bytes"),
        "{why}"
    );
    let rest = journal.with(1, |log| log.stretch(2, 4));
    assert!(journal.read(1, &rest).expect("whole").is_some());
    change(&segments(dir.path())[0], |bytes| bytes.truncate(SIZE + 1000));
    assert!(journal.read(1, &rest).is_err());
}

/// If entries were purged between taking the range and reading it, the caller has to ask again.
#[test]
fn reading_purged_entries_returns_none() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), 0);
    append(&journal, vec![entries(1, 1, 3, 1 << 20)]);
    until(&journal, || in_memory(&all(&journal, 1)) == [false, false, true]);
    let old = all(&journal, 1);
    assert!(journal.read(1, &old).expect("reads").is_some());
    for n in 4..60 {
        append(&journal, vec![purge(1, n - 2), entries(1, n, 1, 1 << 20)]);
    }
    assert!(segments(dir.path()).len() < 10, "segments must be reused");
    assert_eq!(journal.read(1, &old).expect("no error"), None);
    assert_eq!(contents(&journal, 1).entries.len(), 2);
}

/// An entry's place may be reported after another entry has taken its index.
#[test]
fn a_late_reported_place_is_not_used_for_a_newer_entry() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), 0);
    for round in 0..200u64 {
        // Usually both go into one frame, so the first entry is replaced before its place is reported.
        let again = |n: u8| Record::Append {
            group: 1,
            first: 1,
            entries: vec![Bytes::from(vec![n; SIZE]), Bytes::from(vec![n + 1; SIZE])],
        };
        journal
            .append(vec![again(round as u8 % 100)], None)
            .expect("taken");
        append(&journal, vec![again(100)]);
        until(&journal, || in_memory(&all(&journal, 1)) == [false, true]);
        let found = contents(&journal, 1).entries;
        assert_eq!((found[0][0], found[1][0]), (100, 101), "round {round}");
    }
}
