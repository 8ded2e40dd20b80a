//! Tests of the log store and the state machine, among them openraft's own test suite for storage.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StorageError};

use super::entry::Payload;
use super::log_store::LogStore;
use super::state::shared::{Latest, Shared};
use super::state::state_machine::StateMachine;
use super::used::Used;
use super::{Entry, TypeConfig, Vote, entry};
use quorate_base::limits::LONG_WORK_ITEMS;
use quorate_base::{AttemptId, GroupId, TxnId, codec};
use quorate_machine::{Age, Batch, Body, Command, Finish, Mode, Origin, Prepare, Request, Scope, Terms};
use quorate_storage::{Directory, Journal, Record, Snapshots, open_store, open_store_keeping};

/// Builds a store that keeps so many bytes of entries in memory.
struct Builder(usize);

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("temp dir");
        let journal = Journal::open(open_store_keeping(dir.path(), self.0).expect("store")).expect("journal");
        let snapshots = Snapshots::open(Arc::new(Directory::open(dir.path()).expect("directory")), &[])
            .expect("snapshots");
        let group = GroupId::Shard(3);
        let log = LogStore::new(group.number(), journal.clone(), Arc::default());
        let machine = StateMachine::new(
            Arc::new(Shared::new(group, 1, Used::default(), Latest::default())),
            journal,
            snapshots,
        );
        Ok((dir, log, machine))
    }
}

fn blank(index: u64) -> Entry {
    let id = openraft::testing::log_id::<TypeConfig>(1, 1, index);
    Entry::new(id, EntryPayload::Blank)
}

async fn apply_blank(machine: &mut StateMachine, index: u64) {
    let entries = futures::stream::iter([Ok::<_, std::io::Error>((blank(index), None))]);
    machine.apply(entries).await.expect("applies");
}

/// The entries are blank, and belong to group 3.
fn journal_with_ten_entries(dir: &std::path::Path) -> Journal {
    let journal = Journal::open(open_store(dir).expect("store")).expect("journal");
    let encoded = (0..10).map(|index| entry::encode(&blank(index)).expect("encodes"));
    let append = Record::Append {
        group: 3,
        first: 0,
        entries: encoded.collect(),
    };
    journal.append(vec![append], None).expect("taken");
    journal
}

/// Otherwise a follower could get entries after a gap, and the replication stream would never end.
#[tokio::test]
async fn a_read_that_begins_before_the_log_returns_nothing_and_sets_the_flag() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = journal_with_ten_entries(dir.path());
    let mut log = LogStore::new(3, journal.clone(), Arc::default());
    let id = openraft::testing::log_id::<TypeConfig>;
    let mark = log.purged_reads();
    log.purge(id(1, 1, 4)).await.expect("purges");
    let read = log.limited_get_log_entries(5, 8).await.expect("reads");
    assert_eq!(read, [5, 6, 7].map(blank));
    assert!(!mark.take());
    let read = log.limited_get_log_entries(4, 8).await.expect("reads");
    assert_eq!(read, []);
    assert!(mark.take() && !mark.take());
}

/// Otherwise it could help to elect a leader without entries that it had acknowledged.
#[tokio::test]
async fn a_replica_that_comes_back_knows_that_it_had_more_log() {
    let dir = tempfile::tempdir().expect("temp dir");
    let journal = journal_with_ten_entries(dir.path());
    let new_log = || LogStore::new(3, journal.clone(), Arc::default());
    let id = openraft::testing::log_id::<TypeConfig>;
    let (mut log, vote) = (new_log(), Vote::new_committed(2, 1));
    log.save_vote(&vote).await.expect("saves");
    assert!(!log.look_back(false).await.expect("reads").is_lacking());
    log.remove().await.expect("removes");
    let mut log = new_log();
    let past = log.look_back(false).await.expect("reads");
    assert!(past.is_lacking());
    assert_eq!(log.read_vote().await.expect("reads"), Some(vote));
    let state = log.get_log_state().await.expect("reads");
    assert_eq!(state.last_log_id, None);
    // The leader's snapshot replaces the log.
    log.purge(id(1, 1, 8)).await.expect("purges");
    assert!(past.is_lacking());
    log.purge(id(1, 1, 9)).await.expect("purges");
    assert!(!past.is_lacking());
    assert!(!new_log().look_back(false).await.expect("reads").is_lacking());
}

/// A newer snapshot is installed while an older one is being written. By then, the log between the two may be purged.
#[tokio::test]
async fn a_snapshot_that_is_finished_late_does_not_replace_a_newer_one() {
    let (dir, _, mut machine) = Builder(usize::MAX).build().await.expect("a store");
    let (_other_dir, _, mut other) = Builder(usize::MAX).build().await.expect("a store");
    apply_blank(&mut machine, 1).await;
    let mut older = machine.get_snapshot_builder().await;
    apply_blank(&mut other, 2).await;
    let newer = other.get_snapshot_builder().await.build_snapshot().await;
    let newer = newer.expect("writes");
    let installed = machine.install_snapshot(&newer.meta, newer.snapshot).await;
    installed.expect("installs");
    older.build_snapshot().await.expect("writes");
    let current = machine.get_current_snapshot().await.expect("reads");
    let current = current.expect("a current snapshot");
    assert_eq!(current.meta, newer.meta);
    let kept = std::fs::read_dir(dir.path().join("snapshots")).expect("the folder exists");
    assert_eq!(kept.count(), 1, "the older snapshot is deleted");
    let read = current.snapshot.claim.read();
    assert!(read.is_ok(), "{:?}", read.err());
}

/// openraft must not see the failure, since it would stop the replica.
#[tokio::test]
async fn after_a_failed_write_the_last_snapshot_stays_and_the_next_one_succeeds() {
    let (dir, _, mut machine) = Builder(usize::MAX).build().await.expect("a store");
    apply_blank(&mut machine, 1).await;
    let first = machine
        .write(machine.cut().expect("it has its keys"))
        .await
        .expect("writes");
    apply_blank(&mut machine, 2).await;
    let (folder, away) = (dir.path().join("snapshots"), dir.path().join("away"));
    std::fs::rename(&folder, &away).expect("the folder can be moved away");
    let failed = machine.write(machine.cut().expect("it has its keys")).await;
    assert!(failed.is_err(), "{failed:?}");
    assert!(machine.try_create_snapshot_builder(false).await.is_none());
    let current = machine.get_current_snapshot().await.expect("reads");
    assert_eq!(current.expect("a current snapshot").meta, first.meta);
    std::fs::rename(&away, &folder).expect("the folder can be moved back");
    let second = machine
        .write(machine.cut().expect("it has its keys"))
        .await
        .expect("writes");
    let wanted = second.meta.clone();
    machine.offer(second);
    let builder = machine.try_create_snapshot_builder(false).await;
    let built = builder.expect("an offered snapshot").build_snapshot().await;
    assert_eq!(built.expect("the snapshot is written already").meta, wanted);
}

/// Applies one request; says whether the thread's other tasks could go on meanwhile.
async fn lets_others_go_on(machine: &mut StateMachine, index: u64, body: Body) -> bool {
    let batch = Batch {
        origin: Origin {
            node: 2,
            nonce: index,
        },
        time: 1,
        seed: 0,
        requests: vec![Request::anonymous(body)],
    };
    let payload = Payload(codec::encode(&batch).expect("it can be encoded").into());
    let id = openraft::testing::log_id::<TypeConfig>(1, 1, index);
    let entry = Entry::new(id, EntryPayload::Normal(payload));
    let mut applying = pin!(machine.apply(futures::stream::iter([Ok::<_, std::io::Error>((entry, None))])));
    let at_once = futures::poll!(&mut applying);
    let went_on = at_once.is_pending();
    match at_once {
        Poll::Ready(applied) => applied,
        Poll::Pending => applying.await,
    }
    .expect("it is applied");
    went_on
}

#[tokio::test]
async fn heartbeats_go_on_while_an_entry_of_many_keys_is_applied_or_brought_to_its_end() {
    let (_dir, _, mut machine) = Builder(usize::MAX).build().await.expect("a store");
    let keys = |count: usize| (0..count).map(|n| Bytes::from(format!("key {n}")));
    let write = |count| Command::MSet {
        pairs: keys(count).map(|key| (key.clone(), key)).collect(),
    };
    let run = |count| Body::Run {
        commands: vec![write(count)],
        terms: Terms::default(),
        mode: Mode::Together,
    };
    let attempt = AttemptId {
        txn: TxnId { session: 1, seq: 1 },
        term: 1,
        number: 1,
    };
    let prepare = Prepare {
        attempt,
        age: Age(1, attempt.txn),
        coordinator: GroupId::Coordinator(0),
        deadline: 10,
        scope: Scope::Keys(keys(10 * LONG_WORK_ITEMS).collect()),
        terms: Terms::default(),
        commands: vec![write(10 * LONG_WORK_ITEMS)].into(),
        strict: false,
    };
    let finish = Finish {
        attempt,
        commit: true,
        deadline: 10,
    };
    assert!(!lets_others_go_on(&mut machine, 1, run(10)).await, "not worth it");
    assert!(lets_others_go_on(&mut machine, 2, run(10 * LONG_WORK_ITEMS)).await);
    assert!(lets_others_go_on(&mut machine, 3, Body::Prepare(Box::new(prepare))).await);
    assert!(lets_others_go_on(&mut machine, 4, Body::Finish(finish)).await);
    assert!(
        !lets_others_go_on(&mut machine, 5, run(10)).await,
        "nothing of it is left"
    );
}

#[test]
fn storage_passes_openrafts_suite() {
    pass_suite(usize::MAX);
}

#[test]
fn storage_passes_openrafts_suite_with_no_entry_in_memory() {
    pass_suite(0);
}

fn pass_suite(in_memory: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("runtime");
    let suite = Suite::test_all(Builder(in_memory));
    runtime.block_on(suite).expect("the suite passes");
}
