//! The messages between gateways, leaders and logs, and where a log's answers go.

use quorate_base::Millis;
use quorate_base::{AttemptId, GroupId, TxnId};
use quorate_machine::{Decide, Decision, Finish, Prepare, Prepared, Request, Response, Stage, Staged, Vote};
use quorate_txn::{Answer, Txn};

/// The number of an operation, in the order in which they started.
pub type OpId = usize;

#[derive(Debug, Clone)]
pub enum Message {
    /// Gateway to the coordinator's leader, and back. `ask` numbers the gateway's attempts to reach a leader.
    Begin {
        op: OpId,
        ask: u32,
        txn: Box<Txn>,
    },
    Answer {
        op: OpId,
        ask: u32,
        answer: Answer,
    },
    /// Coordinator's leader to its log, and back.
    Stage {
        term: u64,
        below: u64,
        stage: Box<Stage>,
    },
    Staged {
        term: u64,
        attempt: AttemptId,
        staged: Staged,
    },
    /// The log refuses to decide, because this attempt is staged and may still be committed.
    Undecided {
        term: u64,
        txn: TxnId,
        staged: Staged,
    },
    /// Coordinator's leader to a participant, and back.
    Inquire {
        term: u64,
        shard: GroupId,
        attempt: AttemptId,
        deadline: Millis,
    },
    Inquired {
        term: u64,
        attempt: AttemptId,
        shard: GroupId,
        vote: Vote,
    },
    Prepare {
        term: u64,
        shard: GroupId,
        prepare: Box<Prepare>,
    },
    Vote {
        term: u64,
        attempt: AttemptId,
        shard: GroupId,
        vote: Vote,
    },
    Finish {
        term: u64,
        shard: GroupId,
        finish: Finish,
    },
    Told {
        term: u64,
        shard: GroupId,
        finish: Finish,
    },
    /// A request to decide, to the coordinator's log; and the decision, back to a leader.
    Decide {
        by: Decider,
        below: u64,
        decide: Box<Decide>,
    },
    Decided {
        term: u64,
        txn: TxnId,
        decision: Decision,
    },
    Retire {
        term: u64,
        txn: TxnId,
    },
    Retired {
        term: u64,
        txn: TxnId,
    },
    /// A participant that is still prepared asks the coordinator's leader for the decision.
    Query {
        shard: GroupId,
        prepared: Prepared,
    },
    Verdict {
        shard: GroupId,
        prepared: Prepared,
        decision: Decision,
    },
    /// A participant asks which attempts are still staged, and then drops its votes for the others.
    StillStaged {
        shard: GroupId,
        coordinator: GroupId,
        attempts: Vec<AttemptId>,
    },
    Forget {
        shard: GroupId,
        attempts: Vec<AttemptId>,
    },
    /// Gateway to one shard's log, and back. `Response` also carries the log's answer to a gateway's `Decide`.
    Run {
        op: OpId,
        shard: GroupId,
        request: Box<Request>,
    },
    Response {
        op: OpId,
        response: Response,
    },
}

/// The sender of a request to decide.
#[derive(Debug, Clone, Copy)]
pub enum Decider {
    Leader(u64),
    /// A gateway that got no answer and wants the transaction aborted.
    Gateway(OpId),
    /// A leader, for a participant that asked for the decision.
    Participant(GroupId, Prepared),
}

/// Where a log's answer goes.
#[derive(Debug, Clone)]
pub enum Waiter {
    Nobody,
    /// A move of slots.
    Step,
    Op(OpId),
    Stage {
        term: u64,
        attempt: AttemptId,
    },
    Inquiry {
        term: u64,
        attempt: AttemptId,
        shard: GroupId,
    },
    Vote {
        term: u64,
        attempt: AttemptId,
        shard: GroupId,
    },
    Told {
        term: u64,
        shard: GroupId,
        finish: Finish,
    },
    Decide {
        by: Decider,
        txn: TxnId,
        /// Set if all participants have acknowledged the commit.
        told: bool,
    },
    Retire {
        term: u64,
        txn: TxnId,
    },
}

impl Message {
    /// Whether the network may duplicate it. Gateways' requests are duplicated only by the gateways' own retries.
    pub fn may_double(&self) -> bool {
        !matches!(self, Message::Begin { .. } | Message::Run { .. })
    }
}
