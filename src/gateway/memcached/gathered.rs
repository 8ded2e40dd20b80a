//! The requests of a memcached client that can run together.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::request::{Form, Kind, Request};
use crate::burst::Item;
use crate::observe::audit::Pending;
use quorate_base::Reply;
use quorate_machine::commands::memcached::Look;
use quorate_machine::{Command, Touches};

#[derive(Default)]
pub(super) struct Burst {
    /// Each with the number of its commands.
    pub requests: VecDeque<(Request, usize)>,
    /// The commands that have not run, and the replies of those before them.
    pub items: Vec<Item>,
    pub replies: Vec<Reply>,
    pub audited: Pending,
    /// Keys of `mg` commands that run as reads and may turn out to have to write.
    pub looked: BTreeSet<Bytes>,
}

impl Burst {
    /// Whether the command must run after this burst, because an `mg` of the burst may have to write before it.
    pub(super) fn delays(&self, command: &Command) -> bool {
        if self.looked.is_empty() {
            return false;
        }
        match command.touches() {
            _ if command.is_write() => true,
            Touches::Keys(keys) => keys.into_iter().any(|key| self.looked.contains(key)),
            Touches::Everything | Touches::Shard(_) => true,
        }
    }
}

impl Request {
    /// The `mg` that runs as a read and may turn out to have to write.
    pub(super) fn look(&self) -> Option<&Look> {
        match &self.form {
            Form::Meta(meta) => match &meta.kind {
                Kind::Get(look) => Some(look).filter(|look| !look.writes),
                _ => None,
            },
            _ => None,
        }
    }
}
