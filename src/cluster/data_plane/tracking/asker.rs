//! What the requests of a tracking client tell the node's table: their numbers and their writes.

use super::Tracking;
use super::authors::writes_its_keys;
use super::table::Written;
use crate::rpc::known_map::KnownMap;
use quorate_base::{GroupId, RequestId};
use quorate_machine::{Command, Touches};

/// A client that tracks.
#[derive(Clone)]
pub struct TrackingClient {
    pub id: u64,
    /// Keys that its scripts find while they run are tracked, too.
    pub reads: bool,
    /// It needs no invalidations after its own writes (`NOLOOP`).
    pub not_own: bool,
    /// Another connection receives its invalidations.
    pub redirects: bool,
    pub tracking: Tracking,
    /// Where the keys were before they were registered.
    pub placed: Placed,
}

/// The shards of all keys at one moment.
#[derive(Clone)]
pub struct Placed {
    map: KnownMap,
    /// How many moves of slots there had been.
    moves: u64,
}

impl Placed {
    #[must_use]
    pub fn now(map: &KnownMap) -> Placed {
        Placed {
            moves: moves(map),
            map: map.clone(),
        }
    }

    pub(super) fn shard_of(&self, key: &[u8]) -> GroupId {
        GroupId::Shard(self.map.ring().shard_of(key))
    }

    fn is_over(&self) -> bool {
        moves(&self.map) != self.moves
    }
}

fn moves(map: &KnownMap) -> u64 {
    map.get().slots.given.values().sum()
}

impl TrackingClient {
    /// To be called when its commands have run.
    pub async fn end(self) {
        if self.placed.is_over() {
            // The keys may have been registered at one shard and read from another, which reports no writes of them.
            self.tracking.distrust(self.id);
        }
        if self.redirects {
            // Lets the other connection send its invalidations before this one replies.
            tokio::task::yield_now().await;
        }
    }

    /// Records the number of a request, so that the client's own writes are recognized when a source reports them.
    pub(crate) fn numbered(&self, request: RequestId) {
        let mut state = self.tracking.inner.state.lock();
        if self.not_own {
            state.table.writes(self.id, request);
        } else {
            state.table.begins_write(self.id, request);
        }
    }

    /// Invalidates the client's keys that its request has written. Called before the reply, because the source may report the write only
    /// later.
    pub(crate) fn wrote<'a>(
        &self,
        request: RequestId,
        parts: impl Iterator<Item = (GroupId, &'a [Command])>,
    ) {
        for (group, commands) in parts.filter(|_| !self.not_own) {
            let written = written_by(commands);
            let mut state = self.tracking.inner.state.lock();
            state.table.wrote(self.id, request, group, written);
        }
    }
}

fn written_by(commands: &[Command]) -> Written {
    let mut keys = Vec::new();
    for command in commands.iter().filter(|command| writes_its_keys(command)) {
        match command.touches() {
            Touches::Keys(more) => keys.extend(more.into_iter().cloned()),
            Touches::Everything | Touches::Shard(_) => return Written::Everything,
        }
    }
    Written::Keys(keys)
}
