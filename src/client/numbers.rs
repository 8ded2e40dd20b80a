//! Numbers of a client's writes, by which the cluster recognises those that are sent again.

use core::fmt::NumBuffer;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Request;
use super::args::string;
use quorate_base::bounds::SESSION_NUMBERS_MAX;
use quorate_base::{RequestId, SessionId};
use quorate_host::random_u64;

/// How long the caller of a write can ask for an outcome that was unknown, if this client goes on writing.
const ASKED_WITHIN: Duration = Duration::from_secs(60);

/// The difference between consecutive numbers. A write is recorded by coordinator `(session ^ number) % count`, and writes can share a
/// commit only at the same one. This is a multiple of all counts up to 16, and the lower half of a session is 0, so all writes of a session
/// have the same coordinator.
const STEP: u64 = 720_720;

/// Sequence numbers of this client's writes.
pub(super) struct Numbers {
    session: SessionId,
    last: u64,
    /// Writes whose callers still wait for the outcome, or may ask for it.
    open: BTreeSet<u64>,
    /// Those of them whose outcome is unknown, with the time since when. The oldest is the first.
    unknown: VecDeque<(Instant, u64)>,
}

impl Default for Numbers {
    fn default() -> Numbers {
        Numbers {
            // Random, since no two clients may use the same session id.
            session: SessionId::from(random_u64()) << 64,
            last: 0,
            open: BTreeSet::new(),
            unknown: VecDeque::new(),
        }
    }
}

impl Numbers {
    /// Whether the id is that of a write whose caller waits, or has got an unknown outcome lately.
    pub(super) fn is_recent(&self, id: RequestId) -> bool {
        let unknown = self.unknown.iter().find(|&&(_, seq)| seq == id.seq);
        id.session == self.session
            && self.open.contains(&id.seq)
            && unknown.is_none_or(|(since, _)| since.elapsed() < ASKED_WITHIN)
    }
}

/// What the cluster is told of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub id: RequestId,
    /// All writes with lower numbers are finished, so the server may forget their replies.
    pub below: u64,
    /// Whether no copy has been sent before. Such a write may skip two-phase commit.
    pub is_first: bool,
}

/// The id of a write. Dropping it marks the write as finished.
pub(super) struct Numbered<'a> {
    pub stamp: Stamp,
    numbers: &'a Mutex<Numbers>,
    is_unknown: bool,
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        let mut known = self.numbers.lock();
        if known.session != self.stamp.id.session {
            return;
        }
        if self.is_unknown {
            known.unknown.push_back((Instant::now(), self.stamp.id.seq));
        } else {
            known.open.remove(&self.stamp.id.seq);
        }
    }
}

impl Numbered<'_> {
    /// The next number. One that stays open for long would make the cluster keep the replies to all later ones, so these get a new session.
    pub(crate) fn new(numbers: &Mutex<Numbers>) -> Numbered<'_> {
        let mut known = numbers.lock();
        while let Some(&(since, seq)) = known.unknown.front()
            && since.elapsed() >= ASKED_WITHIN
        {
            known.unknown.pop_front();
            known.open.remove(&seq);
        }
        let oldest = known.open.first().copied().unwrap_or(known.last);
        if known.last - oldest >= STEP * SESSION_NUMBERS_MAX.get_u64() || known.last > u64::MAX - STEP {
            *known = Numbers::default();
        }
        known.last += STEP;
        let seq = known.last;
        known.open.insert(seq);
        let below = known.open.first().copied().unwrap_or(seq);
        let session = known.session;
        drop(known);
        let id = RequestId { session, seq };
        Numbered {
            stamp: Stamp {
                id,
                below,
                is_first: true,
            },
            numbers,
            is_unknown: false,
        }
    }

    /// The stamp for the next copy of the write.
    pub(crate) fn next_stamp(&mut self) -> Stamp {
        let is_first = std::mem::take(&mut self.stamp.is_first);
        Stamp {
            is_first,
            ..self.stamp
        }
    }

    /// The caller won't hear the outcome. The number stays open for a while, or the cluster would forget what became of it.
    pub(crate) fn note_unknown(&mut self) {
        self.is_unknown = true;
    }
}

impl Stamp {
    /// The session and the number as arguments. Each `+` is explained in `docs/retries.md`.
    fn words(self) -> [String; 2] {
        let first = if self.is_first { "+" } else { "" };
        [
            format!("+{:x}", self.id.session),
            format!("{first}{}", self.id.seq),
        ]
    }

    /// Appends the three arguments by which `QUORATE ONCE` and `CALL` number a request.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        self.words().iter().for_each(|word| string(out, word.as_bytes()));
        string(out, self.below.format_into(&mut NumBuffer::new()).as_bytes());
    }

    /// `QUORATE ONCE`, which gives the next command on the connection its id.
    pub(crate) fn once(self) -> Request {
        let [session, number] = self.words();
        Request::read("QUORATE").arg(("ONCE", session, number, self.below))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_open_number_is_the_watermark() {
        let numbers = Mutex::new(Numbers::default());
        let (first, second) = (Numbered::new(&numbers), Numbered::new(&numbers));
        assert_eq!((first.stamp.below, second.stamp.below), (STEP, STEP));
        drop(first);
        assert_eq!(Numbered::new(&numbers).stamp.below, 2 * STEP);
        drop(second);
        let next = Numbered::new(&numbers);
        assert_eq!(next.stamp.below, next.stamp.id.seq);
    }

    #[test]
    fn a_number_that_stays_open_ends_its_session() {
        let numbers = Mutex::new(Numbers::default());
        let stuck = Numbered::new(&numbers);
        for _ in 0..SESSION_NUMBERS_MAX.get() {
            assert_eq!(Numbered::new(&numbers).stamp.id.session, stuck.stamp.id.session);
        }
        let next = Numbered::new(&numbers).stamp;
        assert_ne!(next.id.session, stuck.stamp.id.session);
        assert_eq!((next.id.seq, next.below), (STEP, STEP));
        drop(stuck);
    }

    /// Fails if the cluster forgets an outcome before anybody can ask for it.
    #[tokio::test(start_paused = true)]
    async fn a_number_whose_outcome_is_unknown_stays_open_for_a_while() {
        let numbers = Mutex::new(Numbers::default());
        let mut lost = Numbered::new(&numbers);
        lost.note_unknown();
        drop(lost);
        assert_eq!(Numbered::new(&numbers).stamp.below, STEP);
        tokio::time::advance(ASKED_WITHIN).await;
        assert_eq!(Numbered::new(&numbers).stamp.below, 3 * STEP);
    }

    #[test]
    fn stamps_are_three_arguments() {
        let stamp = Stamp {
            id: RequestId {
                session: 0xab,
                seq: u64::MAX,
            },
            below: 7,
            is_first: true,
        };
        let mut out = Vec::new();
        stamp.encode(&mut out);
        assert_eq!(out, b"$3\r\n+ab\r\n$21\r\n+18446744073709551615\r\n$1\r\n7\r\n");
    }
}
