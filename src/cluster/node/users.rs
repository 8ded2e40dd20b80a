//! Reads and changes the users, which the first coordinator's group stores.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::Node;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::known_users::{KnownUsers, LASTS};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::upkeep::rules::HOME;
use quorate_base::Result;
use quorate_machine::users::{Users, UsersChange};
use quorate_machine::{Body, Read, Response, Seen};

/// Added to [`LASTS`], since the nodes' clocks don't run equally fast.
const MARGIN: Duration = Duration::from_millis(500);
/// How long a start waits to hear that the users are the newest, and how often it looks.
const SETTLES: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(10);

impl Node {
    /// The users as this node knows them.
    #[must_use]
    pub fn users(&self) -> &KnownUsers {
        &self.node_state().users
    }

    /// Waits until the node has heard that its users are the newest. Gives up after [`SETTLES`], because the first coordinator may have no
    /// leader.
    pub async fn users_settled(&self) {
        let settled = async {
            while !self.users().are_reliable() {
                tokio::time::sleep(LOOK).await;
            }
        };
        if timeout(SETTLES, settled).await.is_err() {
            tracing::warn!("this node has not yet confirmed that its ACL users are up to date");
        }
    }

    /// The newest users.
    ///
    /// # Errors
    /// No leader has answered in time.
    pub async fn newest_users(&self) -> Result<Arc<Users>> {
        let known = self.users().get();
        let request = PeerRequest::Read(Read::Users(known.version()));
        let deadline = Instant::now() + self.request_timeout();
        match self
            .router()
            .ask(HOME, &request, deadline)
            .await
            .map_err(not_read)?
        {
            PeerReply::Seen(Seen::Users(None)) => Ok(known),
            PeerReply::Seen(Seen::Users(Some(newest))) => {
                self.users().learn(Arc::clone(&newest));
                Ok(newest)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Changes the users, and returns when the change holds on all nodes: each has taken it, or has been silent for so long that it refuses its
    /// clients. Returns false, and changes nothing, if the change is about older users.
    ///
    /// # Errors
    /// All but [`Error::Unknown`](quorate_base::Error::Unknown) mean that nothing was changed.
    pub async fn change_users(&self, change: UsersChange) -> Result<bool> {
        match self.change(Body::Users(Box::new(change))).await? {
            Response::Done => {}
            Response::Conflict => return Ok(false),
            other => return Err(unexpected(&PeerReply::Response(other))),
        }
        let silent_until = Instant::now() + LASTS + MARGIN;
        match self.newest_users().await {
            Ok(users) => self.spread(users, silent_until).await,
            Err(error) => {
                tracing::warn!(
                    "the ACL users were changed, but the other nodes could not be notified and will pick up the change later: {error}"
                );
                tokio::time::sleep_until(silent_until).await;
            }
        }
        Ok(true)
    }

    /// Tells all nodes of newer users, and waits for each until it has taken them or the time is over.
    async fn spread(&self, users: Arc<Users>, until: Instant) {
        let ask = PeerRequest::NewUsers(Arc::clone(&users));
        let map = self.router().map().get();
        let peers = map.nodes.keys().copied().filter(|node| *node != self.id());
        let told = join_all(peers.map(|node| self.tell(node, &ask, until)));
        let (told, ()) = tokio::join!(told, self.users().enforced(users.version()));
        let silent = told.iter().filter(|told| !**told).count();
        if silent > 0 {
            tracing::warn!(
                "{silent} node(s) have not acknowledged the ACL change, and refuse their clients until they have it"
            );
        }
    }
}
