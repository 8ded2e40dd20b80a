//! The steps of writes and transactions, as the leaders of their groups see them, with the id that all nodes know the request by:
//!
//! - `--log info,steps=debug` logs each of them, so that a transaction can be followed through all nodes.
//! - Those that take long are remembered for the slow log of the client's gateway ([`SlowSteps`]).
//! - Some are exported (`traces.rs`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::traces::{self, Traced, What};
use quorate_base::{GroupId, Spent, TxnId};
use quorate_machine::{Body, No, Refusal, Request, Response, Vote};
use quorate_raft::{Applied, GroupError, SlowSteps};

/// The target of the log lines, for filters.
pub(crate) const TARGET: &str = "steps";

/// A step that has begun. Empty for upkeep.
pub(crate) struct Followed(Option<Begun>);

struct Begun {
    txn: TxnId,
    group: GroupId,
    name: &'static str,
    at: Instant,
    /// `None`: no client waits for it.
    slow: Option<Arc<SlowSteps>>,
}

impl Followed {
    /// A request that has reached the leader of its group.
    pub(crate) fn begin(group: GroupId, request: &Request, slow: &Arc<SlowSteps>) -> Followed {
        Followed(step(request).map(|(name, txn)| Begun {
            txn,
            group,
            name,
            at: Instant::now(),
            slow: (!request.is_follow_up()).then(|| Arc::clone(slow)),
        }))
    }

    pub(crate) fn end(self, answer: &Result<Applied, GroupError>) {
        let Some(begun) = self.0 else { return };
        let Begun {
            txn, group, name, at, ..
        } = begun;
        let spent = match answer {
            Ok(applied) => applied.spent_since(at),
            Err(_) => Spent::default(),
        };
        if let Some(slow) = &begun.slow {
            slow.note(Some(txn), group, name, spent);
        }
        tracing::debug!(
            target: TARGET, %txn, %group, step = name, answer = word(answer), took = ?at.elapsed(), %spent,
            "a step has ended"
        );
        if let Some(exporter) = traces::exporter_of(txn) {
            exporter.export(&Traced {
                txn,
                what: What::Step(group, spent),
                name,
                took: at.elapsed(),
                outcome: word(answer),
            });
        }
    }
}

/// An attempt to commit over several shards, as its gateway sees it.
pub(crate) fn transaction(txn: TxnId, coordinator: GroupId, outcome: &'static str, took: Duration) {
    tracing::debug!(target: TARGET, %txn, %coordinator, outcome, ?took, "a transaction has ended");
    if let Some(exporter) = traces::exporter_of(txn) {
        exporter.export(&Traced {
            txn,
            what: What::Transaction(coordinator),
            name: "transaction",
            took,
            outcome,
        });
    }
}

/// What a request is for, and the id that it has on all nodes. `None` for upkeep.
fn step(request: &Request) -> Option<(&'static str, TxnId)> {
    match &request.body {
        Body::Run { .. } => Some(("run", request.id?)),
        Body::Prepare(prepare) => Some(("prepare", prepare.attempt.txn)),
        Body::Stage(stage) | Body::StageBatch(stage, _) => Some(("stage", stage.staged.attempt.txn)),
        Body::Decide(decide) => Some(("decide", decide.txn)),
        Body::Finish(finish) if finish.commit => Some(("commit", finish.attempt.txn)),
        Body::Finish(finish) => Some(("abort", finish.attempt.txn)),
        Body::Inquire { attempt, .. } => Some(("inquire", attempt.txn)),
        Body::Withdraw => Some(("withdraw", request.id?)),
        _ => None,
    }
}

/// Describes an answer without the data in it.
fn word(answer: &Result<Applied, GroupError>) -> &'static str {
    match answer.as_ref().map(|applied| &applied.response) {
        Ok(Response::Vote(Vote::Yes(_))) => "yes",
        Ok(Response::Vote(Vote::No(No::Locked))) => "locked",
        Ok(Response::Vote(Vote::No(No::Moved)) | Response::Refused(Refusal::Moved)) => "moved",
        Ok(Response::Vote(Vote::No(_))) => "no",
        Ok(Response::Refused(_)) => "refused",
        Ok(_) => "done",
        Err(GroupError::NotLeader(_)) => "not the leader",
        Err(_) => "failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::{AttemptId, RequestId};
    use quorate_machine::{Finish, Mode};

    #[test]
    fn all_steps_of_a_transaction_have_its_id() {
        let txn = RequestId { session: 7, seq: 1 };
        let attempt = AttemptId {
            txn,
            term: 2,
            number: 3,
        };
        let finish = |commit| {
            Body::Finish(Finish {
                attempt,
                commit,
                deadline: 9,
            })
        };
        let inquire = Body::Inquire { attempt, deadline: 9 };
        for (body, name) in [
            (finish(true), "commit"),
            (finish(false), "abort"),
            (inquire, "inquire"),
        ] {
            assert_eq!(step(&Request::anonymous(body)), Some((name, txn)));
        }
        let run = Body::Run {
            commands: Vec::new(),
            conditions: Vec::new(),
            mode: Mode::Each,
        };
        let mut run = Request::anonymous(run);
        assert_eq!(step(&run), None, "nobody can name it");
        run.id = Some(txn);
        assert_eq!(step(&run), Some(("run", txn)));
    }
}
