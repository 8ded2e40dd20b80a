//! The steps of writes and transactions, as the leaders of their groups see them, with the id that all nodes know the request by:
//!
//! - `--log info,steps=debug` logs each of them, so that a transaction can be followed through all nodes.
//! - Those that take long are remembered for the slow log of the client's gateway ([`SlowSteps`]).
//! - Some are exported (`traces.rs`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::traces::{self, SpanSubject, Traced};
use quorate_base::spent::micros;
use quorate_base::{GroupId, Spent, TxnId};
use quorate_machine::{Body, No, Refusal, Request, Response, Vote};
use quorate_raft::{Applied, GroupError, SlowSteps};

/// The target of the log lines, for filters.
pub(crate) const TARGET: &str = "steps";
const RUN: &str = "run";

/// A step that has begun. Empty for upkeep.
pub(crate) struct Followed(Option<(Begun, Option<Arc<SlowSteps>>)>);

struct Begun {
    txn: TxnId,
    group: GroupId,
    name: &'static str,
    at: Instant,
}

impl Followed {
    /// A request that has reached the leader of its group.
    pub(crate) fn begin(group: GroupId, request: &Request, slow: &Arc<SlowSteps>) -> Followed {
        Followed(step(request).map(|(name, txn)| {
            let at = Instant::now();
            let slow = (!request.is_follow_up()).then(|| Arc::clone(slow));
            (Begun { txn, group, name, at }, slow)
        }))
    }

    pub(crate) fn end(self, answer: &Result<Applied, GroupError>) {
        if let Some((begun, slow)) = self.0 {
            begun.end(slow.as_deref(), answer);
        }
    }
}

/// As [`Followed`], for a write of a bundle that has reached the leader `at` that time.
pub(super) fn end_run(
    group: GroupId,
    txn: TxnId,
    at: Instant,
    slow: &SlowSteps,
    answer: &Result<Applied, GroupError>,
) {
    let name = RUN;
    Begun { txn, group, name, at }.end(Some(slow), answer);
}

impl Begun {
    /// `slow` is `None` if no client waits for it.
    fn end(&self, slow: Option<&SlowSteps>, answer: &Result<Applied, GroupError>) {
        let mut held = Duration::ZERO;
        // Each wait is a step of its own, so that it has a name.
        for &(hold, waited) in answer.iter().flat_map(|applied| &applied.holds) {
            let spent = Spent {
                queue: micros(waited),
                ..Spent::default()
            };
            self.tell(slow, hold.name(), spent, || (waited, "done"));
            held += waited;
        }
        let spent = answer.as_ref().map(|applied| applied.spent_since(self.at));
        let ending = || (self.at.elapsed().saturating_sub(held), word(answer));
        self.tell(slow, self.name, spent.unwrap_or_default(), ending);
    }

    /// `ending` gives the time that the step took, and its outcome. Usually nobody wants to know them.
    fn tell(
        &self,
        slow: Option<&SlowSteps>,
        name: &'static str,
        spent: Spent,
        ending: impl Fn() -> (Duration, &'static str),
    ) {
        let Begun { txn, group, .. } = *self;
        if let Some(slow) = slow {
            slow.note(Some(txn), group, name, spent);
        }
        tracing::debug!(target: TARGET, %txn, %group, step = name, answer = ending().1, took = ?ending().0, %spent, "a step has ended");
        if let Some(exporter) = traces::exporter_of(txn) {
            let (what, (took, outcome)) = (SpanSubject::Step(group, spent), ending());
            exporter.export(&Traced {
                txn,
                what,
                name,
                took,
                outcome,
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
            what: SpanSubject::Transaction(coordinator),
            name: "transaction",
            took,
            outcome,
        });
    }
}

/// What a request is for, and the id that it has on all nodes. `None` for upkeep.
fn step(request: &Request) -> Option<(&'static str, TxnId)> {
    match &request.body {
        Body::Run { .. } => Some((RUN, request.id?)),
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
        Ok(Response::Vote(Vote::No(No::Again(reason))) | Response::Refused(Refusal::Again(reason))) => {
            reason.name()
        }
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
    use quorate_machine::{Finish, Mode, Terms};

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
            terms: Terms::default(),
            mode: Mode::Each,
        };
        let mut run = Request::anonymous(run);
        assert_eq!(step(&run), None, "nobody can name it");
        run.id = Some(txn);
        assert_eq!(step(&run), Some(("run", txn)));
    }
}
