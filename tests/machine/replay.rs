//! Replays logs that were written by released versions. Today's state machine must reach the same states.
//!
//! `tests/released/log-*` holds log entries as a release encoded them, each with the digest of the state that the
//! release reached. The requests are numbered, so the digests cover the replies as well. `record_a_log.rs` there
//! writes them.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_base::codec;
use quorate_machine::{Batch, Digest, Machine};

use crate::machine::snapshot::{bytes_of, thaw};
use test_support::talk::SHARD;

fn folder() -> PathBuf {
    test_support::repository().join("tests/released")
}

/// An encoded entry, and the digest of the state after it.
type Recorded = (Bytes, Digest);

fn read(path: &Path) -> Vec<Recorded> {
    codec::decode_whole(&fs::read(path).expect("the log is read")).expect("the log is decoded")
}

#[test]
#[ignore = "extended suite"]
fn replicas_that_start_from_any_snapshot_of_a_released_log_agree_with_the_release() {
    let logs = fs::read_dir(folder()).expect("the folder is read");
    let logs = logs.map(|entry| entry.expect("an entry").path());
    let logs: Vec<_> = logs
        .filter(|path| path.to_string_lossy().contains("/log-"))
        .collect();
    assert!(!logs.is_empty());
    for log in logs {
        let mut replica = Machine::at_start_of_log(SHARD);
        let mut restarted = Machine::at_start_of_log(SHARD);
        for (index, (entry, digest)) in (1..).zip(read(&log)) {
            let batch: Batch = codec::decode_shared(&entry).expect("an entry is decoded");
            drop(replica.apply(index, batch.clone()));
            drop(restarted.apply(index, batch.clone()));
            let now = [&replica, &restarted].map(|it| it.running_digest().expect("a state has a digest"));
            assert_eq!(now, [digest; 2], "{} entry {index}: {batch:#?}", log.display());
            restarted = thaw(&bytes_of(&restarted.freeze()));
        }
    }
}
