//! Keeps a replica without a vote on disk from breaking promises that an earlier one on this node has made.
//!
//! With its disk, a node loses its votes: whom it has elected, and so which leaders it has to refuse. So such a replica answers no Raft
//! call until it has learned a vote that is as high as all of its forgotten ones that still matter:
//!
//! ```text
//!  it has a leader commit a new entry, by a quorum without itself ─▶ asks that node for its vote and its last entry ─▶ stores both
//!  ─▶ follows leaders from that vote on ─▶ votes as if its log had that entry (`past.rs`)
//! ```
//!
//! A replica that moves to a node and finds no vote there does the same, since it may have been there before the disk was lost.
//!
//! It would not be enough to ask a majority of the other voters for their terms. Of five voters, the one that isn't asked may be a
//! candidate that has this node's forgotten vote, and whose request reaches another voter only after that has answered. The new entry ends
//! every such candidacy: one that began before the disk was lost has a log without the entry, and no candidate wins a later term without a
//! committed entry. So no forgotten vote above that of the committing leader has elected anybody, or ever will. The group's own log decides
//! what a quorum is, so the replica needn't know the members, and they may be changing.
//!
//! The stored vote also marks the replica as done, for later starts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteRequest;

use crate::group::Group;
use crate::links::link::Links;
use crate::links::wire::{Call, Return};
use crate::log_store::LogStore;
use crate::{LogId, Vote};
use quorate_base::NodeId;

/// Time for a peer to tell its vote.
const ANSWER: Duration = Duration::from_secs(1);

/// The vote of another replica, and its last entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    /// The vote's term and candidate.
    vote: (u64, NodeId),
    last: Option<LogId>,
}

impl Group {
    /// Whether the replica answers no Raft call, because it may have forgotten its votes and has not learned the group's term yet.
    #[must_use]
    pub fn lacks_term(&self) -> bool {
        self.inner.past.lacks_term()
    }

    /// Asks the replica on another node for its term. `None`: there is no answer that could be used.
    pub async fn term_at(&self, node: NodeId, links: &Links) -> Option<Term> {
        let me = self.inner.shared.node;
        // A pre-vote changes nothing at the peer, and nodes of all releases answer it with their votes, unless they have lost them.
        let question = Call::PreVote(self.id(), VoteRequest::new(Vote::new(0, me), None));
        let answer = tokio::time::timeout(ANSWER, links.call(node, question).ok()?).await;
        let Ok(Ok(Return::Vote(told))) = answer else {
            return None;
        };
        let candidate = told.vote.leader_id;
        // With a vote for itself, this replica would be a candidate. A later election replaces such a vote.
        (candidate.node_id != me).then_some(Term {
            vote: (candidate.term, candidate.node_id),
            last: told.last_log_id,
        })
    }

    /// Stores the term, and lets the replica answer calls. The term must be from a node that has applied an entry which was proposed after
    /// this replica had started: see the module.
    ///
    /// # Errors
    /// The journal has failed, or the replica has stopped.
    pub async fn learn_term(&self, term: Term) -> io::Result<()> {
        let inner = &self.inner;
        let log = LogStore::new(self.id().number(), inner.journal.clone(), Arc::default());
        // Before the vote, because that marks the replica as done.
        log.keep_had(term.last).await?;
        inner.past.begin(term.last);
        // Keeps the replica from standing for election while it lacks that entry.
        self.abstain(false);
        // openraft stores the vote as if it granted it. No candidate hears of that.
        let vote = Vote::new(term.vote.0, term.vote.1);
        let stored = inner.raft.vote(VoteRequest::new(vote, None)).await;
        if !stored.map_err(io::Error::other)?.vote_granted {
            return Err(io::Error::other(format!("the replica refuses the vote {vote}")));
        }
        inner.past.set_lacks_term(false);
        Ok(())
    }
}
