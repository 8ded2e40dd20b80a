//! Parked requests: those that wait for a lock. They are part of the replicated state, so all replicas have the same ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Prepare, Request, Response, Scope, Ticket};
use quorate_base::{AttemptId, Millis};

/// A request that waits for the locks of its scope.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Parked {
    pub request: Request,
    pub scope: Scope,
    pub deadline: Millis,
    /// The attempt, if the request is a prepare.
    pub attempt: Option<AttemptId>,
    /// Later copies of the same request, which get the same answer.
    pub also: Vec<Ticket>,
}

impl Parked {
    /// Answers the request and its copies.
    pub(crate) fn answer(&self, ticket: Ticket, response: &Response, out: &mut Vec<(Ticket, Response)>) {
        out.push((ticket, response.clone()));
        out.extend(self.also.iter().map(|&copy| (copy, response.clone())));
    }
}

/// The parked requests of a shard, with indexes by deadline and by attempt.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ParkedTable {
    parked: BTreeMap<Ticket, Parked>,
    deadlines: BTreeSet<(Millis, Ticket)>,
    attempts: BTreeMap<AttemptId, Ticket>,
}

impl ParkedTable {
    pub(crate) fn len(&self) -> usize {
        self.parked.len()
    }

    /// Parks a request. `prepare` is its body, if it is a prepare.
    pub(crate) fn insert(
        &mut self,
        ticket: Ticket,
        mut request: Request,
        scope: Scope,
        prepare: Option<&Prepare>,
    ) {
        request.detach();
        let deadline = prepare.map_or(request.deadline, |p| p.deadline);
        let attempt = prepare.map(|p| p.attempt);
        self.deadlines.insert((deadline, ticket));
        self.attempts.extend(attempt.map(|attempt| (attempt, ticket)));
        self.parked.insert(
            ticket,
            Parked {
                request,
                scope,
                deadline,
                attempt,
                also: Vec::new(),
            },
        );
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Parked> {
        self.parked.values()
    }

    pub(crate) fn get(&self, ticket: Ticket) -> Option<&Parked> {
        self.parked.get(&ticket)
    }

    pub(crate) fn remove(&mut self, ticket: Ticket) -> Option<Parked> {
        let parked = self.parked.remove(&ticket)?;
        self.deadlines.remove(&(parked.deadline, ticket));
        if let Some(attempt) = parked.attempt {
            self.attempts.remove(&attempt);
        }
        Some(parked)
    }

    /// Adds a copy of a parked request, which waits for the same answer.
    pub(crate) fn join(&mut self, ticket: Ticket, copy: Ticket) {
        if let Some(parked) = self.parked.get_mut(&ticket) {
            parked.also.push(copy);
        }
    }

    /// The parked prepare of an attempt.
    pub(crate) fn of_attempt(&self, attempt: AttemptId) -> Option<Ticket> {
        self.attempts.get(&attempt).copied()
    }

    /// The request with the earliest deadline, if that is before `now`.
    pub(crate) fn overdue(&self, now: Millis) -> Option<Ticket> {
        self.deadlines
            .first()
            .filter(|(deadline, _)| *deadline < now)
            .map(|&(_, ticket)| ticket)
    }
}
