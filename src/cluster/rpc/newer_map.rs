//! Looks for a newer cluster map at once. A request whose keys have moved to another shard can't wait until a pulse tells of it.

use std::time::Duration;

use tokio::time::Instant;

use super::errors::{not_read, unexpected};
use super::messages::{PeerReply, PeerRequest};
use super::router::Router;
use quorate_base::{Error, GroupId, Result};
use quorate_host::BoxFuture;
use quorate_machine::map::ClusterMap;
use quorate_machine::{Read, Rules, Seen};

/// Time to read the map. Long enough for an election.
const READ: Duration = Duration::from_secs(2);

impl Router {
    /// The newest cluster map, by a linearizable read.
    pub(crate) async fn read_map(&self) -> Result<Box<ClusterMap>> {
        let request = PeerRequest::Read(Read::Map(0));
        match self
            .ask(GroupId::Coordinator(0), &request, Instant::now() + READ)
            .await
        {
            Ok(PeerReply::Seen(Seen::Map(Some(map)))) => Ok(map),
            Ok(PeerReply::Seen(Seen::Map(None))) => Err(Error::Retry("there is no cluster map yet".into())),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(not_read(error)),
        }
    }

    /// Makes the known map the newest one, by a linearizable read. An unchanged map isn't sent.
    pub(crate) async fn confirm_map(&self, deadline: Instant) -> Result<()> {
        let (home, known) = (GroupId::Coordinator(0), self.map());
        let request = PeerRequest::Read(Read::Map(known.get().epoch));
        match self.ask(home, &request, deadline).await {
            Ok(PeerReply::Seen(Seen::Map(Some(newer)))) => drop(known.learn(*newer)),
            Ok(PeerReply::Seen(Seen::Map(None))) => {}
            Ok(other) => return Err(unexpected(&other)),
            Err(error) => return Err(Error::Unavailable(format!("{home} does not answer: {error}"))),
        }
        Ok(())
    }

    /// Whether a group has refused a request only because it doesn't follow the map's rules yet. For a moment after the start of a cluster
    /// or the end of an upgrade, that is so, and this node's map may be as far behind. Boxed, since this calls its caller.
    pub(super) fn follows_soon<'a>(&'a self, ask: &'a PeerRequest, limit: Instant) -> BoxFuture<'a, bool> {
        let is_allowed = move || {
            let map = self.map().get();
            // Before the first map, the cluster is new. Older rules than those known to all end when this node has started.
            let rules = Rules::from(map.version).max(Rules::KNOWN_TO_ALL);
            matches!(ask, PeerRequest::Propose(request) if map.epoch == 0 || request.since() <= rules)
        };
        Box::pin(async move {
            if !is_allowed() {
                self.look_for_map(limit).await;
            }
            is_allowed()
        })
    }

    /// Asks the first coordinator for a newer map than the known one. Callers that come while an answer is awaited share the next one.
    pub(crate) async fn look_for_map(&self, limit: Instant) {
        let (came, known) = (Instant::now(), self.map());
        let mut looked = known.looked.lock().await;
        if looked.is_some_and(|at| at >= came) {
            return;
        }
        *looked = Some(Instant::now());
        if let Err(error) = self.confirm_map(limit).await {
            tracing::debug!("cannot look for a newer cluster map: {error}");
        }
    }
}
