//! `TXN LIST` and `TXN INFO`: asks all groups about transactions and waiting requests, and merges their
//! answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, Millis, TxnId};
use quorate_machine::{Listing, Row, State, Wait};

/// Time for a group to answer. Short, so that a group without a leader doesn't hold up the list.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The answers of all groups' leaders.
#[derive(Debug, Default)]
pub struct Overview {
    pub listings: BTreeMap<GroupId, Listing>,
    /// Groups that did not answer, with the reason.
    pub silent: BTreeMap<GroupId, String>,
    /// The time at which the groups were asked.
    pub at: Millis,
    /// The least time from the start to the deadline of a transaction, and of a request to one shard.
    txn_ms: Millis,
    request_ms: Millis,
}

/// One transaction or waiting request, merged from the rows of all groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionRow {
    pub id: TxnId,
    pub state: State,
    pub started: Option<Millis>,
    pub deadline: Option<Millis>,
    pub coordinator: Option<GroupId>,
    pub participants: BTreeSet<GroupId>,
    pub waits: Vec<String>,
}

/// Asks every group for its transactions and waiting requests; if `only` is given, for that one and its
/// outcome.
pub async fn overview(node: &Node, only: Option<TxnId>) -> Overview {
    let request = PeerRequest::Inspect(only);
    let deadline = Instant::now() + TIMEOUT;
    let asked = node.all_groups().into_iter().map(|group| {
        let reply = node.router().ask(group, &request, deadline);
        async move { (group, reply.await) }
    });
    let mut overview = Overview {
        at: node.now(),
        txn_ms: node.config().timeouts.txn_ms,
        request_ms: node.config().timeouts.request_ms,
        ..Overview::default()
    };
    for (group, reply) in join_all(asked).await {
        match reply {
            Ok(PeerReply::Listing(listing)) => drop(overview.listings.insert(group, listing)),
            Ok(other) => drop(
                overview
                    .silent
                    .insert(group, format!("unexpected answer {other:?}")),
            ),
            Err(error) => drop(overview.silent.insert(group, error.to_string())),
        }
    }
    overview
}

impl Overview {
    /// Leaves out which keys the transactions wait for.
    pub fn hide_keys(&mut self) {
        let rows = self.listings.values_mut().flat_map(|listing| &mut listing.rows);
        rows.flat_map(|row| &mut row.waits).for_each(Wait::hide_key);
    }

    /// One row for each transaction, the oldest first. The state is that of the coordinator, if it knows the
    /// transaction.
    #[must_use]
    pub fn transactions(&self) -> Vec<TransactionRow> {
        let mut all: BTreeMap<TxnId, TransactionRow> = BTreeMap::new();
        // Groups are ordered, with coordinators first, so that their rows determine the state.
        for (&group, row) in self.rows() {
            let known = all.entry(row.txn).or_insert_with(|| TransactionRow {
                id: row.txn,
                state: row.state,
                started: None,
                deadline: None,
                coordinator: None,
                participants: BTreeSet::new(),
                waits: Vec::new(),
            });
            known.started = known.started.or(row.started);
            known.deadline = known.deadline.or(row.deadline);
            known.coordinator = known.coordinator.or(row.coordinator);
            known.participants.extend(&row.participants);
            if known.state == State::Parked {
                known.state = row.state;
            }
            for wait in &row.waits {
                match wait {
                    Wait::Lock { .. } => known.waits.push(format!("{wait} at {group}")),
                    // The coordinator's row says what the decision waits for.
                    Wait::Decision(coordinator) if self.knows(*coordinator, row.txn) => {}
                    Wait::Decision(_) if known.waits.contains(&wait.to_string()) => {}
                    _ => known.waits.push(wait.to_string()),
                }
            }
            if row.more_waits > 0 {
                known.waits.push(format!("{} more at {group}", row.more_waits));
            }
        }
        let mut all: Vec<TransactionRow> = all.into_values().collect();
        // Coordinators don't keep the start of a decided transaction, nor shards that of a waiting request.
        for known in all.iter_mut().filter(|known| known.started.is_none()) {
            let timeout = match known.state {
                State::Parked => self.request_ms,
                _ => self.txn_ms,
            };
            known.started = known.deadline.map(|at| at.saturating_sub(timeout));
        }
        all.sort_by_key(|known| known.started);
        all
    }

    /// The rows of all groups.
    pub fn rows(&self) -> impl Iterator<Item = (&GroupId, &Row)> {
        let listings = self.listings.iter();
        listings.flat_map(|(group, listing)| listing.rows.iter().map(move |row| (group, row)))
    }

    fn knows(&self, group: GroupId, txn: TxnId) -> bool {
        let listing = self.listings.get(&group);
        listing.is_some_and(|listing| listing.rows.iter().any(|row| row.txn == txn))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_that_no_group_knows_follows_from_the_deadline() {
        let start = |state, started| {
            let row = Row {
                started,
                deadline: Some(60_000),
                ..Row::new(TxnId { session: 1, seq: 1 }, state)
            };
            let listing = Listing {
                rows: vec![row],
                left_out: 0,
            };
            let overview = Overview {
                listings: [(GroupId::Shard(0), listing)].into(),
                txn_ms: 5000,
                request_ms: 10_000,
                ..Overview::default()
            };
            overview.transactions()[0].started
        };
        assert_eq!(start(State::Committing, None), Some(55_000));
        assert_eq!(start(State::Parked, None), Some(50_000));
        assert_eq!(start(State::Prepared, Some(7)), Some(7));
    }
}
