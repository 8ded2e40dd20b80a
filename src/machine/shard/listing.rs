//! The rows of `TXN LIST` and `TXN INFO`: transactions and waiting requests of a group. They are for people; nothing else relies on them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Fate;
use super::Intent;
use super::Shard;
use super::parked::Parked;
use crate::Scope;
use crate::request::Body;
use quorate_base::database::split;
use quorate_base::limits::{LISTED_KEY_BYTES_MAX, LISTED_ROWS_MAX, LISTED_WAITS_MAX};
use quorate_base::{AttemptId, GroupId, Millis, TxnId};

/// A transaction or request, as one group knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub txn: TxnId,
    pub state: State,
    pub attempt: Option<AttemptId>,
    pub started: Option<Millis>,
    pub deadline: Option<Millis>,
    pub coordinator: Option<GroupId>,
    pub participants: Vec<GroupId>,
    pub waits: Vec<Wait>,
    /// Number of waits beyond [`LISTED_WAITS_MAX`], which are left out.
    pub more_waits: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// Coordinator: it waits for other transactions with the same keys.
    Queued,
    /// Coordinator: prepares were sent, and the attempt isn't known to be staged.
    Preparing,
    /// Coordinator: between two attempts.
    Waiting,
    /// In the coordinator's log: committed as soon as all participants have prepared.
    Staged,
    /// Coordinator: the outcome is being logged.
    Deciding,
    /// Committed, but some participant has not acknowledged it.
    Committing,
    /// Participant: it has voted yes, and waits for the decision.
    Prepared,
    /// Shard: it waits for a lock.
    Parked,
    Committed,
    Aborted,
    /// A request of one shard that was executed.
    Executed,
    /// A request of one shard that had no effect, and never will have one.
    Refused,
}

/// What a transaction waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wait {
    /// Another transaction, because a coordinator runs transactions that share a key one after another. `lane` is that key, or `None` if
    /// one of the two runs alone.
    Turn {
        behind: TxnId,
        lane: Option<(GroupId, Bytes)>,
    },
    Vote(GroupId),
    /// The coordinator's log, which has to stage an attempt or record its outcome.
    Log(GroupId),
    /// The time of the next attempt.
    Retry(Millis),
    Acknowledgement(GroupId),
    /// The coordinator's decision.
    Decision(GroupId),
    Lock {
        holder: AttemptId,
        key: Option<Bytes>,
    },
}

/// The rows of one group; the oldest ones if there are more than [`LISTED_ROWS_MAX`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub rows: Vec<Row>,
    pub left_out: usize,
}

impl Listing {
    /// Builds the rows of the oldest items. `all` has each item's start time.
    pub fn oldest<T: Copy>(mut all: Vec<(Millis, T)>, row: impl Fn(T) -> Row) -> Listing {
        all.sort_by_key(|(started, _)| *started);
        Listing {
            left_out: all.len().saturating_sub(LISTED_ROWS_MAX),
            rows: all
                .iter()
                .take(LISTED_ROWS_MAX)
                .map(|(_, what)| row(*what))
                .collect(),
        }
    }
}

impl Row {
    #[must_use]
    pub fn new(txn: TxnId, state: State) -> Row {
        Row {
            txn,
            state,
            attempt: None,
            started: None,
            deadline: None,
            coordinator: None,
            participants: Vec::new(),
            waits: Vec::new(),
            more_waits: 0,
        }
    }

    #[must_use]
    pub fn waiting_for(mut self, waits: impl IntoIterator<Item = Wait>) -> Row {
        for wait in waits {
            if self.waits.len() < LISTED_WAITS_MAX {
                self.waits.push(wait.cut());
            } else {
                self.more_waits += 1;
            }
        }
        self
    }
}

impl State {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Queued => "queued",
            State::Preparing => "preparing",
            State::Waiting => "waiting",
            State::Staged => "staged",
            State::Deciding => "deciding",
            State::Committing => "telling",
            State::Prepared => "prepared",
            State::Parked => "parked",
            State::Committed => "committed",
            State::Aborted => "aborted",
            State::Executed => "executed",
            State::Refused => "refused",
        }
    }
}

impl Wait {
    /// Leaves out the key.
    pub fn hide_key(&mut self) {
        match self {
            Wait::Turn { lane, .. } => *lane = None,
            Wait::Lock { key, .. } => *key = None,
            _ => {}
        }
    }

    /// Shortens a long key.
    fn cut(mut self) -> Wait {
        if let Wait::Turn {
            lane: Some((_, key)), ..
        }
        | Wait::Lock { key: Some(key), .. } = &mut self
        {
            // Copied, because a slice would keep the whole key in memory.
            *key = Bytes::copy_from_slice(&key[..key.len().min(LISTED_KEY_BYTES_MAX)]);
        }
        self
    }
}

/// A key's name in quotes, with the number of its database unless that is 0.
fn named(key: &[u8]) -> String {
    match split(key) {
        (0, name) => format!("'{}'", name.escape_ascii()),
        (database, name) => format!("'{}' in database {database}", name.escape_ascii()),
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Turn { behind, lane: None } => write!(f, "turn after {behind}"),
            Wait::Turn {
                behind,
                lane: Some((group, key)),
            } => write!(f, "turn after {behind} at key {} of {group}", named(key)),
            Wait::Vote(group) => write!(f, "vote of {group}"),
            Wait::Log(group) => write!(f, "log of {group}"),
            Wait::Retry(at) => write!(f, "next attempt at {at}"),
            Wait::Acknowledgement(group) => write!(f, "acknowledgement of {group}"),
            Wait::Decision(group) => write!(f, "decision of {group}"),
            Wait::Lock { holder, key: None } => write!(f, "lock held by {holder}"),
            Wait::Lock {
                holder,
                key: Some(key),
            } => {
                write!(f, "lock on key {} held by {holder}", named(key))
            }
        }
    }
}

impl Shard {
    /// Lists prepared transactions and parked requests. With `only`, lists that transaction or request alone, and also its outcome if it
    /// is over. `group` is this shard.
    #[must_use]
    pub fn listed(&self, group: GroupId, only: Option<TxnId>) -> Listing {
        #[derive(Clone, Copy)]
        enum ShardTxn<'a> {
            Prepared(AttemptId, &'a Intent),
            Parked(TxnId, &'a Parked),
            Over(AttemptId, bool),
            Known(TxnId, State),
        }
        let wanted = |txn: TxnId| only.is_none_or(|only| only == txn);
        let mut found = Vec::new();
        let prepared = self
            .head
            .prepared
            .iter()
            .filter(|(attempt, _)| wanted(attempt.txn));
        found.extend(prepared.map(|(&attempt, intent)| (intent.age.0, ShardTxn::Prepared(attempt, intent))));
        for parked in self.head.parked.iter() {
            let (txn, started) = match &parked.request.body {
                Body::Prepare(prepare) => (Some(prepare.attempt.txn), prepare.age.0),
                // The arrival time of requests isn't stored. They are listed last.
                _ => (parked.request.id, Millis::MAX),
            };
            if let Some(txn) = txn.filter(|&txn| wanted(txn)) {
                found.push((started, ShardTxn::Parked(txn, parked)));
            }
        }
        if let Some(txn) = only {
            let over = self
                .head
                .finished
                .iter()
                .filter(|(attempt, _)| attempt.txn == txn);
            found.extend(over.map(|(attempt, committed)| (0, ShardTxn::Over(attempt, committed))));
            match self.fate(txn) {
                Fate::Executed => found.push((0, ShardTxn::Known(txn, State::Executed))),
                Fate::Refused => found.push((0, ShardTxn::Known(txn, State::Refused))),
                Fate::Unknown | Fate::Waits => {}
            }
        }
        let row = |found| match found {
            ShardTxn::Prepared(attempt, intent) => prepared_row(attempt, intent),
            ShardTxn::Parked(txn, parked) => self.parked_row(txn, parked),
            ShardTxn::Over(attempt, committed) => Row {
                attempt: Some(attempt),
                ..Row::new(
                    attempt.txn,
                    if committed {
                        State::Committed
                    } else {
                        State::Aborted
                    },
                )
            },
            ShardTxn::Known(txn, state) => Row::new(txn, state),
        };
        Listing::oldest(found, |found| Row {
            participants: vec![group],
            ..row(found)
        })
    }

    fn parked_row(&self, txn: TxnId, parked: &Parked) -> Row {
        let locks = self.locks();
        let waits: Vec<Wait> = match &parked.scope {
            Scope::Keys(keys) => {
                let held = keys.iter().filter_map(|key| Some((key, locks.owner(key)?)));
                let lock = |(key, holder): (&Bytes, AttemptId)| Wait::Lock {
                    holder,
                    key: Some(key.clone()),
                };
                held.map(lock).collect()
            }
            Scope::All => {
                let owners = locks.in_the_way(&parked.scope).into_iter();
                owners.map(|holder| Wait::Lock { holder, key: None }).collect()
            }
        };
        let mut row = Row::new(txn, State::Parked).waiting_for(waits);
        row.attempt = parked.attempt;
        row.deadline = Some(parked.deadline);
        if let Body::Prepare(prepare) = &parked.request.body {
            row.started = Some(prepare.age.0);
            row.coordinator = Some(prepare.coordinator);
        }
        row
    }
}

fn prepared_row(attempt: AttemptId, intent: &Intent) -> Row {
    Row {
        attempt: Some(attempt),
        started: Some(intent.age.0),
        deadline: Some(intent.deadline),
        coordinator: Some(intent.coordinator),
        ..Row::new(attempt.txn, State::Prepared).waiting_for([Wait::Decision(intent.coordinator)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::database::key_in;

    #[test]
    fn keys_are_named_as_clients_know_them() {
        let shown = [0, 3].map(|database| named(&key_in(database, &Bytes::from("a\n"))));
        assert_eq!(shown, ["'a\\n'", "'a\\n' in database 3"]);
    }
}
