//! Delays appends that carry only a commit index, so that it can travel with the next entries. openraft sends one after each commit.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::TypeConfig;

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
