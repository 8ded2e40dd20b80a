//! Tells followers of commits less often than openraft would. It sends an append after each commit, and each would apply a single entry.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::{LogId, TypeConfig};

/// Longest delay of a commit index.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(10);

/// Drops an append without entries if another append follows within [`COMMIT_DELAY_MAX`]. No client waits for it: followers only apply
/// entries a little later.
pub(crate) fn with_fewer_bare_commits<S>(input: S) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    // The first append of a stream may be a probe of the follower's log. openraft sends nothing more until that is answered.
    futures::stream::unfold((input.fuse(), true), |(mut input, first)| async move {
        let mut request = input.next().await?;
        let until = Instant::now() + COMMIT_DELAY_MAX;
        while request.entries.is_empty() && !first {
            match tokio::time::timeout_at(until, input.next()).await {
                Ok(Some(later)) => request = later,
                Ok(None) | Err(_) => break,
            }
        }
        Some((request, (input, false)))
    })
}

/// A follower is told of commits when so many entries have been committed, at the latest.
const STEP_ENTRIES_MAX: u64 = 16;

/// Lets the commit index of a busy stream rise in steps, so that the follower applies several entries at a time.
#[derive(Default)]
pub(crate) struct CommitSteps {
    /// The last commit index that was passed on, and when.
    told: Option<(LogId, Instant)>,
}

impl CommitSteps {
    /// Repeats the last commit index if that is recent. An earlier index of the same leader is always safe: it is as if the append had been
    /// sent before the commit. `is_urgent`: the follower answers reads, but not those of keys in entries that it hasn't applied.
    pub(crate) fn pace(
        &mut self,
        request: &mut AppendEntriesRequest<TypeConfig>,
        is_urgent: impl FnOnce() -> bool,
    ) {
        let (Some(committed), now) = (request.leader_commit, Instant::now()) else {
            return;
        };
        // The commit of that entry causes another append, so the follower isn't left behind when the writes end.
        let has_uncommitted = request
            .entries
            .last()
            .is_some_and(|last| last.log_id.index > committed.index);
        match self.told {
            Some((told, at))
                if has_uncommitted
                    && now < at + COMMIT_DELAY_MAX
                    && committed.index < told.index + STEP_ENTRIES_MAX
                    && !is_urgent() =>
            {
                request.leader_commit = Some(told);
            }
            _ => self.told = Some((committed, now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::stream;
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry;
    use openraft::testing::log_id;

    use super::*;
    use crate::entry::Payload;
    use crate::{Entry, Vote};

    /// An append with the commit index `committed`, and with one entry if `has_entry`.
    fn append(committed: u64, has_entry: bool) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| log_id::<TypeConfig>(1, 1, index);
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(9)),
            entries: has_entry
                .then(|| Entry::new(id(10), EntryPayload::Normal(Payload(Bytes::new()))))
                .into_iter()
                .collect(),
            leader_commit: Some(id(committed)),
        }
    }

    /// The commit index and the number of entries.
    fn summary(request: &AppendEntriesRequest<TypeConfig>) -> (u64, usize) {
        let committed = request.leader_commit.map_or(0, |id| id.index);
        (committed, request.entries.len())
    }

    #[tokio::test(start_paused = true)]
    async fn commit_indexes_wait_for_entries_except_in_the_first_append() {
        let all = [
            append(1, false),
            append(2, false),
            append(3, false),
            append(4, true),
            append(5, false),
        ];
        let input = Box::pin(stream::iter(all).chain(stream::pending()));
        let mut output = Box::pin(with_fewer_bare_commits(input));
        let begun = Instant::now();
        let mut next = async || {
            let request = output.next().await.expect("the stream never ends");
            (summary(&request), begun.elapsed())
        };
        assert_eq!(next().await, ((1, 0), Duration::ZERO), "it may be a probe");
        assert_eq!(next().await, ((4, 1), Duration::ZERO));
        let ((committed, entries), waited) = next().await;
        assert_eq!((committed, entries), (5, 0));
        assert!(waited >= COMMIT_DELAY_MAX, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_index_of_a_busy_stream_rises_in_steps() {
        let mut steps = CommitSteps::default();
        let mut told = |committed, last: Option<u64>, is_urgent| {
            let mut request = append(committed, last.is_some());
            if let Some(last) = last {
                request.entries[0].log_id.index = last;
            }
            steps.pace(&mut request, || is_urgent);
            summary(&request).0
        };
        assert_eq!(
            [1, 2, 16, 17, 18].map(|at| told(at, Some(at + 1), false)),
            [1, 1, 1, 17, 17]
        );
        assert_eq!(told(19, Some(20), true), 19, "the follower has a lease");
        assert_eq!(told(20, None, false), 20, "the writes have ended");
        assert_eq!(told(21, Some(21), false), 21, "no further append need follow");
        tokio::time::advance(COMMIT_DELAY_MAX).await;
        assert_eq!(told(22, Some(23), false), 22);
    }

    #[tokio::test(start_paused = true)]
    async fn a_delayed_append_is_sent_when_the_stream_ends() {
        // Like openraft's, this stream panics if it is polled after its end.
        let all = [append(1, true), append(2, false)].into_iter();
        let input = Box::pin(stream::unfold(all, |mut all| {
            std::future::ready(all.next().map(|next| (next, all)))
        }));
        let output = with_fewer_bare_commits(input).map(|request| summary(&request));
        assert_eq!(output.collect::<Vec<_>>().await, [(1, 1), (2, 0)]);
    }
}
