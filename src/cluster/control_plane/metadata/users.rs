//! Reads and changes the users, which the first coordinator's group stores.
//!
//! Every request is checked at its gateway, which can't ask a leader each time. So each node has a copy (`cluster/rpc/known_users.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::writer::Writer;
use crate::rpc::agreed::HOME;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::known_users::{KnownUsers, LASTS};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{Error, Mutant, NodeId, Result, mutant};
use quorate_host::random_u64;
use quorate_machine::users::{Users, UsersChange};
use quorate_machine::{Body, NOT_FINAL, Read, Response, Rules, Seen};

/// Added to [`LASTS`], since the nodes' clocks don't run equally fast.
const MARGIN: Duration = Duration::from_millis(500);
/// How long a start waits to hear that the users are the newest, and how often it looks.
const SETTLES: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(10);
/// The least time between two requests for a confirmation.
const RETRY: Duration = Duration::from_millis(100);

pub struct ClusterUsers {
    pub(crate) router: Router,
    pub(crate) users: KnownUsers,
    pub(crate) planner: Arc<Planner>,
    pub(crate) writer: Arc<Writer>,
}

impl ClusterUsers {
    /// Waits until the node has heard that its users are the newest. Gives up after [`SETTLES`], because the first coordinator may have no
    /// leader.
    pub async fn users_settled(&self) {
        let settled = async {
            while !self.users.are_reliable() {
                tokio::time::sleep(LOOK).await;
            }
        };
        if timeout(SETTLES, settled).await.is_err() {
            tracing::warn!("this node has not yet confirmed that its ACL users are up to date");
        }
    }

    /// Asks for the newest users whenever pulses have failed to confirm them for half of [`LASTS`]. A pulse has far less time than a
    /// request, and a node behind slow links must go on serving. Never returns.
    pub async fn keep_users_confirmed(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.users.left().saturating_sub(LASTS / 2).max(RETRY)).await;
            if self.users.left() < LASTS / 2 {
                // After a failure, the next turn asks again.
                let _ = self.newest_users().await;
            }
        }
    }

    /// The newest users.
    ///
    /// # Errors
    /// No leader has answered in time.
    pub async fn newest_users(&self) -> Result<Arc<Users>> {
        let known = self.users.get();
        let request = PeerRequest::Read(Read::Users(known.version()));
        let begun = Instant::now();
        let deadline = begun + self.planner.request_timeout();
        let reply = self.router.ask(HOME, &request, deadline).await;
        let newest = match reply.map_err(not_read)? {
            PeerReply::Seen(Seen::Users(newer)) => newer.unwrap_or(known),
            other => return Err(unexpected(&other)),
        };
        self.users.learn(Arc::clone(&newest));
        // The read is linearizable, so there were no newer users when it began.
        self.users.rely_until(newest.version(), begun + LASTS);
        Ok(newest)
    }

    /// A node that has stood still for long must confirm its users again. That is usually quick, so requests wait instead of failing.
    pub async fn await_users_after_stall(&self) {
        let limit = Instant::now() + 3 * self.planner.election_timeout();
        while self.users.may_be_outdated() && Instant::now() < limit {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Changes the users, and returns when the change holds on all nodes: each has taken it, or has been silent for so long that it refuses its
    /// clients. Returns false, and changes nothing, if the change is about older users.
    ///
    /// # Errors
    /// All but [`Error::Unknown`] mean that nothing was changed, unless they say that the change is stored.
    pub async fn change_users(&self, context: &Context, change: UsersChange) -> Result<bool> {
        match self.writer.change(context, Body::Users(Box::new(change))).await? {
            Response::Done => {}
            Response::Conflict => return Ok(false),
            other => return Err(unexpected(&PeerReply::Response(other))),
        }
        self.spread_users().await.map(|()| true)
    }

    /// Makes the cluster a standby, or ends that. Returns when that holds on all nodes.
    ///
    /// # Errors
    /// As [`ClusterUsers::change_users`]; or an upgrade isn't final, so that older nodes would go on taking writes.
    pub async fn set_standby(&self, is_standby: bool) -> Result<()> {
        let rules = self
            .planner
            .agreed_rules()
            .max(self.router.map().get().version.into());
        if is_standby && rules < Rules::RELEASE_0_5 {
            return Err(Error::Invalid(NOT_FINAL.into()));
        }
        loop {
            let users = self.newest_users().await?;
            if users.is_standby() == is_standby {
                // An earlier call may have failed before all nodes had the change. A node that still refuses writes does no harm.
                return if is_standby {
                    self.spread_users().await
                } else {
                    Ok(())
                };
            }
            let change = users.as_standby(random_u64(), is_standby);
            if self.change_users(&Context::default(), change).await? {
                return Ok(());
            }
        }
    }

    /// Returns when the newest users hold on all nodes.
    ///
    /// # Errors
    /// Some nodes may still rely on older ones.
    pub async fn spread_users(&self) -> Result<()> {
        let unconfirmed = |why: String| {
            Error::Unavailable(format!(
                "the change of the users is stored, but may not hold on all nodes yet: {why}"
            ))
        };
        let users = self.newest_users().await;
        self.spread(users.map_err(|e| unconfirmed(e.to_string()))?)
            .await
            .map_err(unconfirmed)
    }

    /// Tells all nodes of newer users, and waits until each has taken them or no longer relies on older ones. The error tells why some
    /// may still do so.
    async fn spread(&self, users: Arc<Users>) -> std::result::Result<(), String> {
        let (ask, map) = (
            &PeerRequest::NewUsers(Arc::clone(&users)),
            self.router.map().get(),
        );
        let (begun, peers) = (
            Instant::now(),
            map.nodes.keys().filter(|node| **node != self.router.me()),
        );
        let tell = |&node| async move {
            let has_taken = super::tell(&self.router, node, ask, begun + LASTS).await;
            has_taken.then(|| (Instant::now(), node))
        };
        let (told, ()) = tokio::join!(join_all(peers.map(tell)), self.users.enforced(users.version()));
        let silent = told.iter().filter(|told| told.is_none()).count();
        if silent == 0 {
            return Ok(());
        }
        tracing::warn!("{silent} node(s) have not acknowledged the ACL change");
        // Until a quorum of every shard had the change, a silent node may have had its older users confirmed.
        let mut told: BTreeSet<(Instant, NodeId)> = told.into_iter().flatten().collect();
        let (mut since, mut have) = (begun, BTreeSet::from([self.router.me()]));
        let lacking = |have: &BTreeSet<NodeId>| map.quorums(have).find(|(_, is_quorum)| !is_quorum);
        while let Some((shard, _)) = lacking(&have).filter(|_| !mutant::is(Mutant::UsersIgnoreShards)) {
            let (at, node) = told
                .pop_first()
                .ok_or_else(|| format!("no quorum of {shard} has confirmed it"))?;
            since = at;
            have.insert(node);
        }
        tokio::time::sleep_until(since + LASTS + MARGIN).await;
        Ok(())
    }
}
