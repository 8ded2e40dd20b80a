//! The inspection of a data directory that is in use.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::journal_tests::append;
use super::{Inspection, Journal, Record, Snapshots, open_store};

fn open(dir: &Path) -> Inspection {
    let store = open_store(dir).expect("it opens");
    let journal = Journal::open(store.clone()).expect("it opens");
    let snapshots = Snapshots::open(Arc::clone(&store.disk), &[]).expect("it opens");
    Inspection {
        store,
        journal,
        snapshots,
    }
}

/// Four of these fill a segment.
fn entry(index: u64) -> Record {
    let entries = vec![vec![7; 1_000_000].into()];
    Record::Append {
        group: 1,
        first: index,
        entries,
    }
}

fn scrubbed_faults(open: &Inspection) -> Vec<String> {
    let files = open.journal.files();
    for segment in files.needed() {
        files.verify(segment).expect("the disk works");
    }
    open.faults().iter().map(ToString::to_string).collect()
}

fn purge(upto: u64) -> Record {
    Record::Purge {
        group: 1,
        upto,
        id: Bytes::new(),
    }
}

#[test]
fn segments_and_snapshots_that_come_and_go_are_no_faults() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = open(dir.path());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 1..=40 {
                let name = format!("s{index}");
                let mut snapshot = open.snapshots.create(&name).expect("it is new");
                snapshot
                    .write(b"state")
                    .and_then(|()| snapshot.finish())
                    .expect("it is written");
                let current = Record::Snapshot {
                    group: 1,
                    name,
                    meta: Bytes::new(),
                };
                append(&open.journal, vec![entry(index), current, purge(index - 1)]);
                open.snapshots.discard(&format!("s{}", index - 1));
                open.snapshots.tidy();
            }
        });
        while !writer.is_finished() {
            assert_eq!(scrubbed_faults(&open), [""; 0]);
        }
    });
    assert!(open.journal.files().needed()[0] > 30, "segments were reused");
}

#[test]
fn damage_counts_as_long_as_its_segment_is_needed() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = open(dir.path());
    (1..=6).for_each(|index| append(&open.journal, vec![entry(index)]));
    let oldest = dir.path().join("journal/0001.seg");
    let file = File::options().write(true).open(&oldest).expect("it is there");
    file.write_all_at(b"rot", 1_500_000).expect("it can be written");
    assert_eq!(
        scrubbed_faults(&open),
        [format!("{} has a corrupt frame", oldest.display())]
    );
    append(&open.journal, vec![purge(6)]);
    (7..=8).for_each(|index| append(&open.journal, vec![entry(index)]));
    assert_eq!(open.faults().len(), 0);

    // It is a spare now, which a start reads, too.
    file.set_len(1_200_000).expect("it can be written");
    assert!(scrubbed_faults(&open).concat().ends_with("it was truncated"));
    fs::remove_file(oldest).expect("it is there");
    assert_eq!(scrubbed_faults(&open), [""; 0]);
    drop(open);
    Journal::open(open_store(dir.path()).expect("it opens")).expect("nothing needed is missing");
}
