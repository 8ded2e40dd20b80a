use openraft::testing::log_id;

use super::*;
use crate::TypeConfig;
use crate::linger::Linger;
use quorate_base::codec;
use quorate_machine::{Body, Origin};

fn entry(time: Millis) -> Bytes {
    let origin = Origin { node: 1, nonce: 1 };
    let batch = Batch {
        origin,
        time,
        seed: 0,
        requests: Vec::new(),
    };
    codec::encode(&batch).expect("it can be encoded").into()
}

#[tokio::test]
async fn latest_is_the_largest_time_of_applied_entries_and_installed_snapshots() {
    let latest = Latest::default();
    let [one, two] = [0, 1].map(|shard| {
        Arc::new(Shared::new(
            GroupId::Shard(shard),
            1,
            Used::default(),
            latest.clone(),
        ))
    });
    let id = |index| log_id::<TypeConfig>(1, 1, index);
    for (shared, time) in [(&one, 50), (&two, 40)] {
        shared
            .apply(id(1), &entry(time))
            .await
            .expect("it can be applied");
    }
    assert_eq!(latest.get(), 50);
    let mut ahead = Machine::new(GroupId::Shard(1));
    let batch: Batch = codec::decode(&entry(60)).expect("it can be decoded");
    drop(ahead.apply(2, batch));
    two.install(ahead, Some(id(2)), StoredMembership::default());
    assert_eq!(latest.get(), 60);
}

#[tokio::test]
async fn callers_are_answered_after_the_state_is_published_and_unlocked() {
    let latest = Latest::default();
    let shared = Arc::new(Shared::new(GroupId::Shard(0), 1, Used::default(), latest.clone()));
    let linger = Arc::new(Linger::default());
    let (seen, lingering) = (Arc::clone(&shared), Arc::clone(&linger));
    let (told, answer) = std::sync::mpsc::sync_channel(1);
    let waiter = Waiter::callback(
        move |_| {
            // The state must be unlocked by now, or this callback could block other tasks.
            let free = seen.state.try_lock().is_some();
            let at = (seen.applied(), latest.get(), lingering.present(), free);
            told.send(at).expect("the test listens");
        },
        || crate::GroupError::Busy,
    );
    let proposed = Proposed::new(vec![waiter], None, Some(linger.note_request(1)));
    shared.expect(1, proposed);
    let batch = Batch {
        origin: Origin { node: 1, nonce: 1 },
        time: 50,
        seed: 0,
        requests: vec![quorate_machine::Request::anonymous(Body::Sweep)],
    };
    let entry = codec::encode(&batch).expect("it can be encoded");
    let applied = shared.apply(log_id::<TypeConfig>(1, 1, 7), &entry.into()).await;
    applied.expect("it can be applied");
    assert_eq!(answer.try_recv(), Ok((7, 50, 0, true)));
}
