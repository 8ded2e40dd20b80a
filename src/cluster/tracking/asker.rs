//! Knows for which tracking client the current task runs commands. A task-local value, so that the code that
//! executes requests doesn't have to pass it on. Tasks of clients that don't track have none.

use super::table::Written;
use super::{Tracking, authors};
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

tokio::task_local! {
    static ASKER: TrackingClient;
}

/// Runs `what` for a client. `asker` is `None` if the client doesn't track.
pub async fn run_for_client<F: Future>(asker: Option<TrackingClient>, what: F) -> F::Output {
    match asker {
        Some(asker) => {
            let (redirects, placed) = (asker.redirects, asker.placed.clone());
            let (id, tracking) = (asker.id, asker.tracking.clone());
            let done = ASKER.scope(asker, what).await;
            if placed.is_over() {
                // The keys may have been registered at one shard and read from another, which reports no writes of them.
                tracking.distrust(id);
            }
            if redirects {
                // Lets the other connection send its invalidations before this one replies.
                tokio::task::yield_now().await;
            }
            done
        }
        None => what.await,
    }
}

/// Records the number of a request, so that a client's own writes are recognized when a source reports them.
pub(crate) fn numbered(request: RequestId) {
    authors::numbered(request);
    // An error means that the current client doesn't track.
    let _ = ASKER.try_with(|asker| {
        let mut state = asker.tracking.inner.state.lock();
        if asker.not_own {
            state.table.writes(asker.id, request);
        } else {
            state.table.begins_write(asker.id, request);
        }
    });
}

/// What a request may write. `None` if the current client needs no invalidations after its own writes.
pub(crate) fn writes<'a>(
    parts: impl Iterator<Item = (GroupId, &'a [Command])>,
) -> Option<Vec<(GroupId, Written)>> {
    if !ASKER.try_with(|asker| !asker.not_own).unwrap_or(false) {
        return None;
    }
    let written = |(group, commands): (GroupId, &[Command])| {
        let mut keys = Vec::new();
        for command in commands
            .iter()
            .filter(|command| super::authors::writes_its_keys(command))
        {
            match command.touches() {
                Touches::Keys(more) => keys.extend(more.into_iter().cloned()),
                Touches::Everything | Touches::Shard(_) => return (group, Written::Everything),
            }
        }
        (group, Written::Keys(keys))
    };
    Some(parts.map(written).collect())
}

/// Invalidates the current client's keys that its request has written. Called before the reply, because the
/// source may report the write only later.
pub(crate) fn wrote(request: RequestId, written: Option<Vec<(GroupId, Written)>>) {
    authors::wrote();
    let Some(written) = written else { return };
    // Cannot fail: `written` is from the same task.
    let _ = ASKER.try_with(|asker| {
        let mut state = asker.tracking.inner.state.lock();
        for (group, written) in written {
            state.table.wrote(asker.id, request, group, written);
        }
    });
}

/// The current client, if it tracks.
#[must_use]
pub(crate) fn current() -> Option<TrackingClient> {
    ASKER.try_with(Clone::clone).ok()
}
