//! The formats of openraft's messages.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::format::{Formatted, Of};
use crate::{Entry, LogId, TypeConfig, Vote};
use quorate_base::NodeId;

#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    vote: Of<Vote>,
    previous: Of<Option<LogId>>,
    entries: Vec<Of<Entry>>,
    committed: Of<Option<LogId>>,
}

impl Formatted for AppendEntriesRequest<TypeConfig> {
    type Format = Append;

    fn to_format(&self) -> Append {
        Append {
            vote: self.vote.to_format(),
            previous: self.prev_log_id.to_format(),
            entries: self.entries.iter().map(Entry::to_format).collect(),
            committed: self.leader_commit.to_format(),
        }
    }

    fn from_format(format: Append) -> Self {
        AppendEntriesRequest {
            vote: Vote::from_format(format.vote),
            prev_log_id: Formatted::from_format(format.previous),
            entries: format.entries.into_iter().map(Entry::from_format).collect(),
            leader_commit: Formatted::from_format(format.committed),
        }
    }
}

/// The answer to an append. It leaves out the log ids that the leader knows from its request.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Appended {
    All,
    UpTo(#[serde(with = "crate::format")] Option<LogId>),
    Conflict,
    HigherVote(#[serde(with = "crate::format")] Vote),
}

impl Appended {
    /// A replica accepts all entries of an append, or none.
    pub(crate) fn of(result: &AppendResult<TypeConfig>) -> Appended {
        match result {
            Ok(_) => Appended::All,
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(*vote),
        }
    }

    /// The result of an append of the entries after `prev`, up to `last`. `None` for a conflict at the start of the log, which can't be.
    pub(crate) fn result(
        &self,
        prev: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match *self {
            Appended::All => Ok(last),
            Appended::UpTo(last) => Ok(last),
            Appended::Conflict => Err(AppendError::Conflict {
                log_id: prev?,
                hint: None,
            }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Of<Vote>,
    last: Of<Option<LogId>>,
    /// Whether a leader has handed over to the candidate.
    is_transfer: bool,
}

impl Formatted for VoteRequest<TypeConfig> {
    type Format = Candidacy;

    fn to_format(&self) -> Candidacy {
        Candidacy {
            vote: self.vote.to_format(),
            last: self.last_log_id.to_format(),
            is_transfer: self.leadership_transfer_from.is_some(),
        }
    }

    fn from_format(format: Candidacy) -> Self {
        let last_log_id: Option<LogId> = Formatted::from_format(format.last);
        // A transfer ends only the lease of the leader that has begun it. The candidate has that leader's whole log, so its last entry
        // names the leader.
        let leader = last_log_id.filter(|_| format.is_transfer).map(|id| id.leader_id);
        VoteRequest {
            vote: Vote::from_format(format.vote),
            last_log_id,
            leadership_transfer_from: leader.map(|leader| Vote::new_committed(leader.term, leader.node_id)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Ballot {
    vote: Of<Vote>,
    granted: bool,
    last: Of<Option<LogId>>,
}

impl Formatted for VoteResponse<TypeConfig> {
    type Format = Ballot;

    fn to_format(&self) -> Ballot {
        Ballot {
            vote: self.vote.to_format(),
            granted: self.vote_granted,
            last: self.last_log_id.to_format(),
        }
    }

    fn from_format(format: Ballot) -> Self {
        VoteResponse {
            vote: Vote::from_format(format.vote),
            vote_granted: format.granted,
            last_log_id: Formatted::from_format(format.last),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    from: Of<Vote>,
    to: NodeId,
    last: Of<Option<LogId>>,
}

impl Formatted for TransferLeaderRequest<TypeConfig> {
    type Format = Transfer;

    fn to_format(&self) -> Transfer {
        Transfer {
            from: self.from_leader().to_format(),
            to: *self.to_node_id(),
            last: self.last_log_id().map(LogId::to_format),
        }
    }

    fn from_format(format: Transfer) -> Self {
        let last = Formatted::from_format(format.last);
        TransferLeaderRequest::new(Vote::from_format(format.from), format.to, last)
    }
}

/// Why a transfer was refused: what the leader had expected, and what the peer has.
#[derive(Serialize, Deserialize)]
pub(crate) enum NotTransferred {
    Vote(Of<Vote>, Of<Vote>),
    Log(Of<Option<LogId>>, Of<Option<LogId>>),
}

impl Formatted for TransferLeaderResponse<TypeConfig> {
    type Format = Result<(), NotTransferred>;

    fn to_format(&self) -> Self::Format {
        self.as_ref().copied().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                NotTransferred::Vote(expected.to_format(), actual.to_format())
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                NotTransferred::Log(expected.to_format(), actual.to_format())
            }
        })
    }

    fn from_format(format: Self::Format) -> Self {
        format.map_err(|why| match why {
            NotTransferred::Vote(expected, actual) => TransferLeaderError::VoteChanged {
                expected: Vote::from_format(expected),
                actual: Vote::from_format(actual),
            },
            NotTransferred::Log(expected, actual) => TransferLeaderError::LogNotFlushed {
                expected: Formatted::from_format(expected),
                actual: Formatted::from_format(actual),
            },
        })
    }
}

impl Formatted for SnapshotResponse<TypeConfig> {
    type Format = Of<Vote>;

    fn to_format(&self) -> Of<Vote> {
        self.vote.to_format()
    }

    fn from_format(format: Of<Vote>) -> Self {
        SnapshotResponse::new(Vote::from_format(format))
    }
}

/// These bytes may only change when no supported release speaks wire version 20 any more.
#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::format::tests::{check, id};
    use quorate_base::codec;

    #[test]
    fn appends_and_snapshots_keep_their_bytes() {
        let vote = Vote::new_committed(7, 2);
        let append = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: Some(id(8)),
            entries: vec![Entry {
                log_id: id(9),
                payload: EntryPayload::Blank,
            }],
            leader_commit: Some(id(6)),
        };
        check(&append, &[7, 2, 1, 1, 7, 2, 8, 1, 7, 2, 9, 0, 1, 7, 2, 6]);
        for (response, bytes) in [
            (Appended::All, &[0][..]),
            (Appended::UpTo(Some(id(9))), &[1, 1, 7, 2, 9]),
            (Appended::Conflict, &[2]),
            (Appended::HigherVote(vote), &[3, 7, 2, 1]),
        ] {
            assert_eq!(codec::encode(&response).expect("it can be encoded"), bytes);
            assert_eq!(codec::decode::<Appended>(bytes).expect("it is valid"), response);
        }
        check(&SnapshotResponse::<TypeConfig>::new(vote), &[7, 2, 1]);
    }

    #[test]
    fn elections_keep_their_bytes() {
        let vote = Vote::new(8, 3);
        let mut request = VoteRequest::<TypeConfig>::new(vote, Some(id(9)));
        check(&request, &[8, 3, 0, 1, 7, 2, 9, 0]);
        request.leadership_transfer_from = Some(Vote::new_committed(7, 2));
        check(&request, &[8, 3, 0, 1, 7, 2, 9, 1]);
        let granted = VoteResponse::<TypeConfig>::new(vote, Some(id(9)), true);
        check(&granted, &[8, 3, 0, 1, 1, 7, 2, 9]);
    }

    #[test]
    fn transfers_keep_their_bytes() {
        let (expected, actual) = (Vote::new_committed(7, 2), Vote::new(8, 3));
        let request = TransferLeaderRequest::<TypeConfig>::new(expected, 3, Some(id(9)));
        check(&request, &[7, 2, 1, 3, 1, 7, 2, 9]);
        let changed = TransferLeaderError::<TypeConfig>::VoteChanged { expected, actual };
        let (expected, actual) = (Some(id(9)), None);
        let behind = TransferLeaderError::LogNotFlushed { expected, actual };
        for (response, bytes) in [
            (Ok(()), &[0][..]),
            (Err(changed), &[1, 0, 7, 2, 1, 8, 3, 0]),
            (Err(behind), &[1, 1, 1, 7, 2, 9, 0]),
        ] {
            check(&response, bytes);
        }
    }
}
