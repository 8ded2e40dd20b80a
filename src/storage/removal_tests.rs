//! Tests of what stays in the journal when a replica is removed from the node.

use bytes::Bytes;

use super::journal_tests::{
    Contents, append, committed, contents, entries, first_frame, open_keeping, purge, segments, vote,
};
use super::{GroupLog, Record};

const VOTE: Bytes = Bytes::from_static(b"vote");

/// What a removed replica leaves.
fn left() -> Contents {
    Contents {
        first: 0,
        bytes: 0,
        entries: Vec::new(),
        purged: None,
        metadata: [Some(VOTE), None, None, Some(Bytes::from_static(b"last"))],
        snapshot: None,
    }
}

/// Without the vote, a replica that comes back could vote a second time in the same term.
#[test]
fn a_removed_replica_leaves_its_vote_also_when_its_segment_is_reused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = open_keeping(dir.path(), usize::MAX);
    append(&journal, vec![vote(1, &VOTE)]);
    append(&journal, vec![entries(1, 1, 9, 10)]);
    let snapshot = Record::Snapshot {
        group: 1,
        name: "snapshot".into(),
        meta: Bytes::from_static(b"meta"),
    };
    append(&journal, vec![snapshot, purge(1, 4)]);
    journal.append(vec![committed(1, b"9")], None).expect("taken");
    let last = Record::Had {
        group: 1,
        id: Some(Bytes::from_static(b"last")),
    };
    append(&journal, vec![Record::Remove { group: 1 }, last]);
    assert_eq!(contents(&journal, 1), left());
    drop(journal);
    let journal = open_keeping(dir.path(), usize::MAX);
    assert_eq!(contents(&journal, 1), left());
    let oldest_frame = || first_frame(&segments(dir.path())[0]);
    assert_eq!(oldest_frame(), 0);
    for round in 1..=150 {
        append(&journal, vec![entries(2, round, 1, 1 << 20)]);
        append(&journal, vec![purge(2, round.saturating_sub(2))]);
    }
    drop(journal);
    assert_ne!(oldest_frame(), 0, "the first segment was reused");
    let journal = open_keeping(dir.path(), usize::MAX);
    assert_eq!(contents(&journal, 1), left());
    // The next replica here begins with an empty log.
    append(
        &journal,
        vec![entries(1, 1, 3, 10), Record::Had { group: 1, id: None }],
    );
    drop(journal);
    let journal = open_keeping(dir.path(), usize::MAX);
    assert_eq!(journal.with(1, GroupLog::end), 4);
    assert_eq!(contents(&journal, 1).metadata, [Some(VOTE), None, None, None]);
}
