//! Fails the requests to a group that has no quorum because its replicas are halted (`absences.rs`). Only an operator can end that, so
//! waiting until the deadline would gain nothing.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::absences::Absence;
use super::router::Router;
use quorate_base::{Error, GroupId, NodeId};

/// A request to a halted group takes this long to fail, so that callers that try again at once don't spin.
const FAILS_AFTER: Duration = Duration::from_millis(100);

impl Router {
    /// The replicas that are out of service, on all nodes that this one hears from.
    pub(crate) fn absences(&self) -> Vec<Absence> {
        self.absence_table().current(self.me())
    }

    pub(crate) fn is_absent(&self, node: NodeId, group: GroupId) -> bool {
        self.absences()
            .iter()
            .any(|one| (one.node, one.group) == (node, group))
    }

    /// One of the group's halted replicas, if the others are too few for a quorum.
    pub(crate) fn blocker(&self, group: GroupId) -> Option<Absence> {
        let (mut halted, map) = (self.absences(), self.map().get());
        let voters = map.groups.get(&group)?;
        halted.retain(|one| one.group == group && one.halt.is_some() && voters.contains(&one.node));
        let blocks = halted.len() * 2 >= voters.len();
        halted.into_iter().next().filter(|_| blocks)
    }

    /// Fails if one of these shards has no quorum until an operator acts.
    pub(crate) fn check_not_halted<'a>(
        &self,
        mut shards: impl Iterator<Item = &'a u16>,
    ) -> Result<(), Error> {
        if self.absences().is_empty() {
            return Ok(());
        }
        let halted = shards.find_map(|&shard| self.blocker(GroupId::Shard(shard)));
        halted.map_or(Ok(()), |halted| {
            Err(Error::Unavailable(format!("{halted}. See `quorate halted`")))
        })
    }

    /// Why a request gets no further try, after one has failed with `last`.
    pub(super) async fn gives_up(&self, group: GroupId, deadline: Instant, last: &str) -> Option<String> {
        if let Some(halted) = self.blocker(group) {
            sleep_until(deadline.min(Instant::now() + FAILS_AFTER)).await;
            return Some(format!("{halted}. See `quorate halted`"));
        }
        if Instant::now() < deadline {
            return None;
        }
        Some(match self.absences().iter().find(|one| one.group == group) {
            Some(absence) => format!("{group}: {last}; {absence}"),
            None => format!("{group}: {last}"),
        })
    }
}
