//! Stands in for a large value that a gateway's transaction has left at another node (`cluster/data_plane/remote/`).
//!
//! It exists only among the values of such a transaction. No command may run on it, and it can't be encoded, so it never gets into a log.

use std::any::Any;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::stream::{self, Id};
use super::{Value, ValueRef};
use crate::commands::Need;
use quorate_base::{Millis, NodeId};

/// A reference to an immutable value at another node.
#[derive(Debug, Clone)]
pub struct Remote {
    pub node: NodeId,
    /// The name of the value at that node.
    pub id: u64,
    pub outline: Outline,
    /// Dropping its last copy lets that node drop the value.
    pub guard: Arc<dyn Any + Send + Sync>,
}

impl PartialEq for Remote {
    fn eq(&self, other: &Remote) -> bool {
        (self.node, self.id) == (other.node, other.id)
    }
}

impl Eq for Remote {}

/// What a gateway has to know about a value without running a command on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    /// See [`Value::weight`].
    pub weight: usize,
    pub is_string: bool,
    /// See [`ValueRef::next_expiry`].
    pub next_expiry: Option<Millis>,
    /// How many elements blocked clients could pop.
    pub(crate) elements: usize,
    /// `None` unless it is a stream with entries.
    pub(crate) stream: Option<StreamOutline>,
}

/// Tells whether a stream's new entries are still there for blocked clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamOutline {
    pub oldest: Id,
    pub newest: Id,
    /// The largest id that was deleted explicitly.
    pub deleted: Id,
    /// The largest id that a group has read.
    pub delivered: Option<Id>,
}

impl Outline {
    #[must_use]
    pub fn of(value: ValueRef<'_>) -> Outline {
        let stream = stream::of(value).and_then(|stream| {
            Some(StreamOutline {
                oldest: stream.first()?.0,
                newest: stream.newest_id()?,
                deleted: stream.max_deleted,
                delivered: stream.groups().map(|(_, group)| group.delivered).max(),
            })
        });
        Outline {
            weight: value.weight(),
            is_string: value.as_str().is_some(),
            next_expiry: value.next_expiry(),
            elements: value.poppable(),
            stream,
        }
    }
}

impl<'a> ValueRef<'a> {
    #[must_use]
    pub fn remote(self) -> Option<&'a Remote> {
        match self.whole()? {
            Value::Remote(remote) => Some(remote),
            _ => None,
        }
    }

    /// The number of elements that blocked clients could pop.
    pub(crate) fn poppable(self) -> usize {
        match self.remote() {
            Some(remote) => remote.outline.elements,
            None => Need::List.served_by(Some(self), 0) + Need::SortedSet.served_by(Some(self), 0),
        }
    }
}
