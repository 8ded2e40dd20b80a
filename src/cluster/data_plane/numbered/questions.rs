//! Answers what a user asks about an id (`TXN STATUS`, `WAIT` and `RESOLVE`), by way of `outcome.rs`.
//!
//! Two things stand between the id and its outcome. The cluster records a client's request under a session that includes its user
//! (`machine/sessions/owner.rs`), and the user who asks may be another one. And the id may be so old that it was forgotten. So the groups
//! are first asked for their sessions of the id's family:
//!
//! | they know | the id stands for the request of |
//! |---|---|
//! | a request under exactly this id | whoever has sent that |
//! | the session of the user who asks | that user |
//! | only those of other users | those users |
//! | none | the user who asks; for an administrator, any user |
//!
//! Settling an id aborts it if no group knows it. That is allowed only for the owner or an administrator, and only if no group may have
//! forgotten the id. Otherwise the groups' records are merely read, and the outcome stays unknown if there are none.
//!
//! A gateway's session carries the writes of all users, so any of them may settle its ids. But nobody may settle a number that the gateway
//! has yet to use, since that would fail a later write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::outcome::{LOOK, OutcomeLookup, RequestOutcome};
use super::sessions::ClientSessions;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{Error, GroupId, NodeId, RequestId, Result, SessionId, gateway_of};
use quorate_machine::{SessionOwner, SessionReport};

/// Pause before the groups are asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// The user who asks.
#[derive(Debug, Clone)]
pub struct Asker {
    pub user: SessionOwner,
    /// All users, if this one may settle their requests.
    pub administers: Option<Vec<SessionOwner>>,
    /// It vouches that the request was first sent less than ten minutes ago, so that no group can have forgotten it.
    pub is_recent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// See [`OutcomeLookup::status_of`].
    Status,
    /// See [`OutcomeLookup::wait_for`].
    Wait(Duration),
    /// See [`OutcomeLookup::resolve_now`].
    Resolve,
}

/// A request that the id may stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Candidate {
    id: RequestId,
    may_settle: bool,
}

pub struct Questions {
    pub(crate) lookup: Arc<OutcomeLookup>,
    pub(crate) sessions: Arc<ClientSessions>,
}

impl Questions {
    /// # Errors
    /// Only for [`Question::Status`]: a group could not be asked.
    pub async fn answer(&self, id: RequestId, asker: &Asker, question: Question) -> Result<RequestOutcome> {
        let end = match question {
            Question::Wait(limit) => Instant::now() + limit,
            Question::Status | Question::Resolve => Instant::now() + self.lookup.planner.request_timeout(),
        };
        loop {
            let (candidates, silence) = self.candidates(id, asker).await;
            let answers = candidates.iter().map(|one| self.ask(*one, question, end));
            let known = combined(join_all(answers).await)?;
            // What settles has waited by itself.
            let waits = matches!(question, Question::Wait(_)) && candidates.iter().any(|one| !one.may_settle);
            if known == RequestOutcome::Committed
                || silence.is_none() && (known == RequestOutcome::Aborted || !waits)
            {
                return Ok(known);
            }
            if Instant::now() >= end {
                let error = silence.filter(|_| question == Question::Status);
                return error.map_or(Ok(RequestOutcome::UnknownYet), Err);
            }
            sleep_until(end.min(Instant::now() + PAUSE)).await;
        }
    }

    /// The id under which the cluster most likely has the request. Changes nothing.
    pub async fn recorded_id(&self, id: RequestId, asker: &Asker) -> RequestId {
        let (candidates, _) = self.candidates(id, asker).await;
        candidates.first().map_or(id, |one| one.id)
    }

    async fn ask(
        &self,
        Candidate { id, may_settle }: Candidate,
        question: Question,
        end: Instant,
    ) -> Result<RequestOutcome> {
        let lookup = &self.lookup;
        match question {
            _ if !may_settle => Ok(lookup.known_of(id).await.0),
            Question::Status => lookup.status_of(id).await,
            Question::Wait(_) => Ok(lookup
                .wait_for(id, end.saturating_duration_since(Instant::now()))
                .await),
            Question::Resolve => Ok(lookup.resolve_now(id).await),
        }
    }

    /// Also returns the error of a group that hasn't answered. It may know further ones, so none may be settled then.
    async fn candidates(&self, id: RequestId, asker: &Asker) -> (Vec<Candidate>, Option<Error>) {
        let (groups, deadline) = (self.lookup.executors(id), Instant::now() + LOOK);
        let gateway = gateway_of(id.session).filter(|(node, _)| self.lookup.planner.has_had(*node));
        let (mut all, mut silence) = (SessionReport::default(), None);
        for report in self.sessions.reports(id, groups, deadline).await {
            match report {
                Ok(report) => {
                    all.sessions.extend(report.sessions);
                    all.is_used |= report.is_used;
                    all.may_have_forgotten |= report.may_have_forgotten;
                }
                Err(error) => silence = Some(error),
            }
        }
        if let Some((node, group)) = gateway
            && !all.is_used
            && self.is_ahead(id, node, group).await
        {
            return (
                vec![Candidate {
                    id,
                    may_settle: false,
                }],
                silence,
            );
        }
        let mut candidates = choose(id, gateway.is_some(), asker, &all);
        for candidate in &mut candidates {
            candidate.may_settle =
                silence.is_none() && (candidate.may_settle || self.is_used(candidate.id).await);
        }
        (candidates, silence)
    }

    /// Whether the gateway says that it has yet to use the number. The ids of one that doesn't answer have to be settled without it.
    async fn is_ahead(&self, id: RequestId, gateway: NodeId, group: GroupId) -> bool {
        let (request, limit) = (PeerRequest::IsNumberAhead(id), Instant::now() + LOOK);
        let reply = self
            .lookup
            .router
            .ask_member(gateway, group, &request, limit)
            .await;
        matches!(reply, Some(PeerReply::IsNumberAhead(true)))
    }

    /// Whether a group knows the request. Then settling it only waits for its outcome.
    async fn is_used(&self, id: RequestId) -> bool {
        let (groups, deadline) = (self.lookup.executors(id), Instant::now() + LOOK);
        let reports = self.sessions.reports(id, groups, deadline).await;
        reports.iter().flatten().any(|report| report.is_used)
    }
}

/// The table at the top. `known` is what all groups have reported together.
fn choose(id: RequestId, is_gateways: bool, asker: &Asker, known: &SessionReport) -> Vec<Candidate> {
    let own = asker.user.session(id.session);
    // A gateway's session is there for as long as the gateway writes to it.
    let is_remembered = known.is_used || is_gateways && known.sessions.contains(&id.session);
    let is_sure = is_remembered || asker.is_recent || !known.may_have_forgotten;
    let sessions: BTreeSet<SessionId> = if is_gateways || known.is_used || SessionOwner::is_in(id.session) {
        [id.session].into()
    } else if known.sessions.contains(&own) {
        [own].into()
    } else if known.sessions.is_empty() {
        let others = asker.administers.iter().flatten();
        others.map(|user| user.session(id.session)).chain([own]).collect()
    } else {
        known.sessions.iter().copied().collect()
    };
    let candidate = |session| Candidate {
        id: RequestId { session, ..id },
        may_settle: is_sure && (is_gateways || asker.administers.is_some() || asker.user.owns(session)),
    };
    sessions.into_iter().map(candidate).collect()
}

/// The outcome of an id, from those of the requests that it may stand for.
fn combined(answers: Vec<Result<RequestOutcome>>) -> Result<RequestOutcome> {
    if answers.contains(&Ok(RequestOutcome::Committed)) {
        return Ok(RequestOutcome::Committed);
    }
    let all: Vec<RequestOutcome> = answers.into_iter().collect::<Result<_>>()?;
    Ok(if all.contains(&RequestOutcome::UnknownYet) {
        RequestOutcome::UnknownYet
    } else {
        RequestOutcome::Aborted
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: RequestId = RequestId { session: 7, seq: 3 };

    fn user(name: &str) -> SessionOwner {
        SessionOwner::named(name.as_bytes())
    }

    /// The owners of the candidates, each with a `!` if it may be settled.
    fn chosen(id: RequestId, asks: &str, is_recent: bool, known: &SessionReport) -> String {
        let names = ["default", "guest", "shop"];
        let asker = Asker {
            user: user(asks),
            administers: (asks == "default").then(|| names.map(user).to_vec()),
            is_recent,
        };
        let shown = |one: Candidate| {
            let name = names.iter().find(|name| user(name).owns(one.id.session));
            format!("{}{}", name.unwrap(), if one.may_settle { "!" } else { "" })
        };
        let mut all: Vec<String> = choose(id, false, &asker, known).into_iter().map(shown).collect();
        all.sort();
        all.join(" ")
    }

    fn knowing(owners: &[&str]) -> SessionReport {
        SessionReport {
            sessions: owners.iter().map(|name| user(name).session(ID.session)).collect(),
            ..SessionReport::default()
        }
    }

    #[test]
    fn only_the_owner_and_administrators_settle_an_id() {
        for (asks, owners, expected) in [
            ("shop", &["shop", "guest"][..], "shop!"),
            ("guest", &["shop"], "shop"),
            ("guest", &["default"], "default"),
            ("default", &["shop"], "shop!"),
            ("guest", &[], "guest!"),
            ("default", &[], "default! guest! shop!"),
        ] {
            assert_eq!(
                chosen(ID, asks, false, &knowing(owners)),
                expected,
                "{asks}, {owners:?}"
            );
        }
        let session = user("shop").session(ID.session);
        for (asks, expected) in [("shop", "shop!"), ("guest", "shop"), ("default", "shop!")] {
            assert_eq!(
                chosen(RequestId { session, ..ID }, asks, false, &knowing(&[])),
                expected
            );
        }
    }

    #[test]
    fn an_id_that_may_be_forgotten_is_settled_only_if_it_is_recent() {
        let forgetful = SessionReport {
            may_have_forgotten: true,
            ..knowing(&[])
        };
        assert_eq!(chosen(ID, "shop", false, &forgetful), "shop");
        assert_eq!(chosen(ID, "shop", true, &forgetful), "shop!");
    }
}
