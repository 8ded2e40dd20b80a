//! An entry leaves the same state whether or not anybody on this node waits for its replies, and the state keeps no
//! reference to the entry's buffer.

use bytes::Bytes;
use quorate_base::{Reply, codec};
use quorate_machine::{Batch, Request, Response};

use test_support::talk::{FAR, Numbered, Talk, attempt, batch, finish, first_phase, prepare, run};

/// Two replicas of one log. Nobody waits for replies at the second one.
struct Both {
    heard: Talk,
    unheard: Talk,
}

impl Both {
    /// Applies an entry to both and returns their answers.
    fn entry(&mut self, requests: &[Request]) -> [Vec<Response>; 2] {
        let heard = self.heard.entry(requests.to_vec());
        let index = self.heard.index;
        let entry = batch(index, self.heard.now, requests.to_vec());
        let unheard = self.unheard.machine.apply_heard(index, entry, false);
        let digests =
            [&self.heard, &self.unheard].map(|talk| talk.machine.running_digest().expect("encoded"));
        assert_eq!(digests[0], digests[1], "entry {index}");
        [heard, unheard].map(|answers| answers.into_iter().map(|(_, response)| response).collect())
    }
}

#[test]
fn an_entry_leaves_the_same_state_whether_or_not_somebody_waits_for_replies() {
    let mut both = Both {
        heard: Talk::shard(),
        unheard: Talk::shard(),
    };
    let ok = || Response::Replies(vec![Reply::ok()]);
    let set = run("SET a 1").numbered(1, 0);
    assert_eq!(both.entry(std::slice::from_ref(&set)), [vec![ok()], vec![]]);
    assert_eq!(
        both.entry(&[set]),
        [vec![ok()], vec![ok()]],
        "a repeated request is answered from the reply table"
    );
    both.entry(&[first_phase(prepare(attempt(1, 1), "SET a 2"))]);
    let parked = run("SET a 3").numbered(2, 0).until(FAR);
    assert_eq!(both.entry(&[parked]), [vec![], vec![]], "it waits");
    let [heard, unheard] = both.entry(&[finish(attempt(1, 1), true)]);
    assert_eq!(heard, [ok(), Response::Done]);
    assert!(
        unheard.contains(&ok()),
        "somebody may wait here for a request of an earlier entry"
    );
    for talk in [&both.heard, &both.unheard] {
        assert_eq!(talk.get("a"), Some("3".into()));
        talk.assert_idle();
    }
}

#[test]
fn the_state_keeps_no_reference_to_the_buffer_of_an_entry() {
    let mut talk = Talk::shard();
    let mut apply = |request: Request| {
        talk.index += 1;
        let entry = codec::encode(&batch(talk.index, talk.now, vec![request])).expect("an entry is encoded");
        let entry = Bytes::from(entry);
        let batch: Batch = codec::decode_shared(&entry).expect("an entry is decoded");
        assert!(!entry.is_unique(), "the batch refers to the buffer");
        drop(talk.machine.apply(talk.index, batch));
        assert!(entry.is_unique(), "entry {}", talk.index);
    };
    let long = "v".repeat(2000);
    apply(run(&format!("SET a 1;SET long {long};SET a 2 PX 100000")).numbered(1, 0));
    apply(first_phase(prepare(attempt(1, 1), "SET a 3;SET b 3")));
    apply(run("SET a 4").numbered(2, 0).until(FAR));
    apply(first_phase(prepare(attempt(0, 1), "SET a 5")));
    assert_eq!((talk.state().prepared().count(), talk.state().parked()), (1, 2));
}
