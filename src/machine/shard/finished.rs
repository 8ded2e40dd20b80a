//! Remembers until their deadline which attempts of transactions are over, so that a late prepare or inquiry gets the right answer.
//!
//! With thousands of transactions a second these are tens of thousands of attempts, and each is inserted, looked up and forgotten. Their
//! numbers arrive and expire nearly in order. So each session has a sorted queue, and attempts with the same deadline share a list.
//!
//! Snapshots and digests have a simpler format: a map by attempt, and a set by deadline.

use std::collections::{BTreeMap, BTreeSet};

use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_base::{Ascending, AttemptId, Millis, RequestId, SessionId};

/// An attempt's id without its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AttemptInSession {
    seq: u64,
    term: u64,
    number: u32,
}

/// The attempts that are over; see the module.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Finished {
    /// For each attempt, whether it was committed. No queue is empty.
    by_session: BTreeMap<SessionId, Ascending<AttemptInSession, bool>>,
    /// Attempts by deadline. The lists are sorted, and none is empty.
    until: BTreeMap<Millis, Vec<AttemptId>>,
}

impl AttemptInSession {
    fn of(attempt: AttemptId) -> AttemptInSession {
        AttemptInSession {
            seq: attempt.txn.seq,
            term: attempt.term,
            number: attempt.number,
        }
    }

    fn attempt(self, session: SessionId) -> AttemptId {
        AttemptId {
            txn: RequestId {
                session,
                seq: self.seq,
            },
            term: self.term,
            number: self.number,
        }
    }
}

impl Finished {
    /// Whether the attempt was committed. `None` if it isn't over, or was forgotten.
    #[must_use]
    pub(crate) fn get(&self, attempt: AttemptId) -> Option<bool> {
        let queue = self.by_session.get(&attempt.txn.session)?;
        queue.get(AttemptInSession::of(attempt)).copied()
    }

    /// Remembers the attempt's end until after `deadline`.
    pub(crate) fn insert(&mut self, attempt: AttemptId, deadline: Millis, committed: bool) {
        self.note(attempt, committed);
        let list = self.until.entry(deadline).or_default();
        if let Err(at) = list.binary_search(&attempt) {
            list.insert(at, attempt);
        }
    }

    fn note(&mut self, attempt: AttemptId, committed: bool) {
        let queue = self.by_session.entry(attempt.txn.session).or_default();
        queue.insert(AttemptInSession::of(attempt), committed);
    }

    /// Forgets and returns the attempts with a deadline before `time`.
    pub(crate) fn forget_before(&mut self, time: Millis) -> Vec<AttemptId> {
        let mut gone = Vec::new();
        while let Some(first) = self.until.first_entry().filter(|first| *first.key() < time) {
            gone.extend(first.remove());
        }
        for &attempt in &gone {
            self.forget(attempt);
        }
        gone
    }

    fn forget(&mut self, attempt: AttemptId) {
        let session = attempt.txn.session;
        let Some(queue) = self.by_session.get_mut(&session) else {
            return;
        };
        queue.remove(AttemptInSession::of(attempt));
        if queue.is_empty() {
            self.by_session.remove(&session);
        }
    }

    /// All attempts in the order of their ids, and whether each was committed.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (AttemptId, bool)> + '_ {
        self.by_session.iter().flat_map(|(&session, queue)| {
            queue
                .iter()
                .map(move |(place, &committed)| (place.attempt(session), committed))
        })
    }
}

struct ByAttempt<'a>(&'a Finished);
struct ByDeadline<'a>(&'a Finished);

impl Serialize for ByAttempt<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = self.0.by_session.values().map(Ascending::len).sum();
        serializer.collect_map(Counted(self.0.iter(), count))
    }
}

impl Serialize for ByDeadline<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = self.0.until.values().map(Vec::len).sum();
        let until = self.0.until.iter();
        let all = until.flat_map(|(&deadline, list)| list.iter().map(move |&attempt| (deadline, attempt)));
        serializer.collect_seq(Counted(all, count))
    }
}

/// An iterator with a known length, which bincode writes first.
struct Counted<I>(I, usize);

impl<I: Iterator> Iterator for Counted<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.1 = self.1.saturating_sub(1);
        self.0.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.1, Some(self.1))
    }
}

impl Serialize for Finished {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut both = serializer.serialize_tuple(2)?;
        both.serialize_element(&ByAttempt(self))?;
        both.serialize_element(&ByDeadline(self))?;
        both.end()
    }
}

impl<'de> Deserialize<'de> for Finished {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Finished, D::Error> {
        type Both = (BTreeMap<AttemptId, bool>, BTreeSet<(Millis, AttemptId)>);
        let (by_attempt, by_deadline) = Both::deserialize(deserializer)?;
        let mut finished = Finished::default();
        for (attempt, committed) in by_attempt {
            finished.note(attempt, committed);
        }
        for (deadline, attempt) in by_deadline {
            finished.until.entry(deadline).or_default().push(attempt);
        }
        Ok(finished)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_base::codec;

    fn attempt((session, seq, number): (u8, u8, u8)) -> AttemptId {
        let session = SessionId::from(session);
        AttemptId {
            txn: RequestId {
                session,
                seq: seq.into(),
            },
            term: 1,
            number: number.into(),
        }
    }

    /// The simple form: a model of the behaviour, and of the encoding.
    #[derive(Default, Serialize)]
    struct Maps {
        finished: BTreeMap<AttemptId, bool>,
        until: BTreeSet<(Millis, AttemptId)>,
    }

    impl Maps {
        fn forget_before(&mut self, time: Millis) {
            while let Some(&(deadline, attempt)) = self.until.first().filter(|first| first.0 < time) {
                self.until.remove(&(deadline, attempt));
                self.finished.remove(&attempt);
            }
        }
    }

    proptest! {
        #[test]
        fn it_behaves_and_is_encoded_like_a_map_and_a_set(
            steps in prop::collection::vec(((0..3u8, 0..20u8, 0..2u8), 0..9u64, any::<bool>(), 0..4u8), 0..200),
        ) {
            let (mut now, mut model, mut finished) = (0, Maps::default(), Finished::default());
            for (id, later, committed, what) in steps {
                let attempt = attempt(id);
                if what == 0 {
                    now += later;
                    model.forget_before(now);
                    finished.forget_before(now);
                } else {
                    model.finished.insert(attempt, committed);
                    model.until.insert((now + later, attempt));
                    finished.insert(attempt, now + later, committed);
                }
                prop_assert_eq!(finished.get(attempt), model.finished.get(&attempt).copied());
                let bytes = codec::encode(&finished).expect("it can be encoded");
                prop_assert_eq!(&bytes, &codec::encode(&model).expect("it can be encoded"));
                prop_assert_eq!(&codec::decode::<Finished>(&bytes).expect("it can be decoded"), &finished);
            }
        }
    }
}
