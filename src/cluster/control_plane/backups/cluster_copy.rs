//! Copies all shards at one moment, for backups and exports.
//!
//! ```text
//!  Close all slots on all shards ─▶ prepared transactions end ─▶ each leader keeps a copy ─▶ Cut: all stayed closed ─▶ Reopen
//! ```
//!
//! While all shards are closed and no transaction is open, nothing changes, so the copies are of the same moment. Clients' writes wait for
//! some milliseconds. If transactions don't end soon, the shards are opened, and closed again after a pause. Both times grow, so that
//! neither the clients nor the copy starve.
//!
//! The cut also marks the moment in all change feeds.
//!
//! If this node dies meanwhile, the shards open by themselves, see [`CLOSED_MS_MAX`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::data_plane::executor::planner::Planner;
use crate::rpc::errors::{busy, unexpected};
use crate::rpc::leader_calls::RouteError;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{CopyFacts, CopyReply, CopyRequest};
use crate::rpc::router::Router;
use quorate_base::limits::CLOSED_MS_MAX;
use quorate_base::{Error, GroupId, NodeId, Result};
use quorate_host::random_u64;
use quorate_machine::feed::FeedStep;
use quorate_machine::rdb::file::Dialect;
use quorate_machine::{Body, PartStart, Request, Response, Rules, SlotSet, SlotStep};

/// How long closed shards wait for open transactions: at first, and at the most.
const DRAIN: Duration = Duration::from_millis(50);
const DRAIN_MAX: Duration = Duration::from_millis(400);
/// Pause before another attempt: at first, and at the most.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long attempts go on.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Each of the three steps of an attempt may take this many times as long as transactions may.
const STEP: u32 = 4;
// A shard remembers only the last attempt whose slots it has opened by itself. So an attempt must end before that can happen to a later
// one.
const _: () = assert!(3 * STEP as u128 * DRAIN_MAX.as_millis() < 2 * CLOSED_MS_MAX as u128);
/// Time for a request while no shard is closed.
const ANSWER: Duration = Duration::from_secs(2);
/// How long the shards may take to open. A leader may have to be elected.
const OPEN: Duration = Duration::from_secs(10);
/// How long the node with a copy may be silent, and the pause before it is asked again.
const SILENT: Duration = Duration::from_secs(30);
const AGAIN: Duration = Duration::from_millis(100);

/// Copies of all shards, each on the node that led it. They stay until [`Copier::drop_copies`], or until nobody has read them for minutes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterCopy {
    pub id: u64,
    pub shards: BTreeMap<u16, CopyFacts>,
}

/// The copy of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopiedShard {
    pub id: u64,
    pub shard: u16,
    /// The node that keeps it.
    pub node: NodeId,
}

/// Why an attempt has failed.
enum Missed {
    /// The next one may succeed.
    Later(String),
    For(Error),
}

impl From<RouteError> for Missed {
    fn from(error: RouteError) -> Missed {
        match error {
            RouteError::NoRoom(why) => Missed::For(Error::disk_full(&why)),
            other => Missed::Later(other.to_string()),
        }
    }
}

impl ClusterCopy {
    pub fn copied(&self) -> impl Iterator<Item = CopiedShard> {
        self.shards.iter().map(|(&shard, facts)| CopiedShard {
            id: self.id,
            shard,
            node: facts.node,
        })
    }
}

pub struct Copier {
    pub(crate) router: Router,
    pub(crate) planner: Arc<Planner>,
}

impl Copier {
    /// Copies all shards at one moment.
    ///
    /// # Errors
    /// A shard has no leader, its transactions don't end, or the cluster follows the rules of a release that can't close slots.
    pub async fn copy_all(self: &Arc<Self>) -> Result<ClusterCopy> {
        self.router.check_not_halted(
            self.planner
                .ring()
                .owners()
                .iter()
                .collect::<BTreeSet<_>>()
                .into_iter(),
        )?;
        let copier = Arc::clone(self);
        // In a task of its own, which opens the shards also if the caller has gone.
        let copying = quorate_host::spawn(async move { copier.copy_with_retries().await });
        let copied = copying.await;
        copied.map_err(|e| Error::Stopped(format!("the task that copies the shards: {e}")))?
    }

    async fn copy_with_retries(&self) -> Result<ClusterCopy> {
        let until = Instant::now() + TIMEOUT;
        let (mut drain, mut pause) = (DRAIN, PAUSE);
        loop {
            let (shards, id) = (self.all_shards().await?, random_u64());
            let tried = match self.all_answer(&shards).await {
                Ok(()) => {
                    let tried = self.copy_closed(&shards, id, drain).await;
                    self.open_shards(&shards, id).await;
                    tried
                }
                Err(missed) => Err(missed),
            };
            let why = match tried {
                Ok(shards) => return Ok(ClusterCopy { id, shards }),
                Err(Missed::Later(why)) => why,
                Err(Missed::For(error)) => {
                    self.forget_copies(&shards, id).await;
                    return Err(error);
                }
            };
            tracing::debug!("the shards were not copied at one moment: {why}");
            self.forget_copies(&shards, id).await;
            if Instant::now() + pause >= until {
                return Err(Error::Retry(format!(
                    "cannot take a consistent snapshot of all shards: {why}"
                )));
            }
            // Random, so that two nodes that copy at the same time don't collide again and again.
            sleep(pause + Duration::from_millis(random_u64() % 100)).await;
            (drain, pause) = ((drain * 2).min(DRAIN_MAX), (pause * 2).min(PAUSE_MAX));
        }
    }

    /// Whether all shards have leaders. Otherwise the others would be closed in vain.
    async fn all_answer(&self, shards: &BTreeSet<u16>) -> std::result::Result<(), Missed> {
        let deadline = Instant::now() + ANSWER;
        let asked = shards.iter().map(|&shard| {
            self.router
                .ask(GroupId::Shard(shard), &PeerRequest::Size, deadline)
        });
        for answer in join_all(asked).await {
            answer?;
        }
        Ok(())
    }

    async fn copy_closed(
        &self,
        shards: &BTreeSet<u16>,
        id: u64,
        drain: Duration,
    ) -> std::result::Result<BTreeMap<u16, CopyFacts>, Missed> {
        let close = SlotStep::Close {
            id,
            slots: SlotSet::all(),
        };
        let close = Body::Slots(Box::new(close));
        self.on_closed(shards, &close, STEP * drain).await?;
        // No slots move while all are closed. So if there are no other shards now, none has taken slots before.
        let now = timeout(STEP * drain, self.all_shards());
        let (kept, now) = tokio::join!(self.keep_copies(shards, id, drain), now);
        let kept = kept?;
        if !matches!(&now, Ok(Ok(now)) if now == shards) {
            return Err(Missed::Later(
                "it is not known whether there are new shards".into(),
            ));
        }
        // Refused by a shard that was opened meanwhile because it was closed for too long.
        let cut = FeedStep::Cut {
            id,
            shards: u16::try_from(shards.len()).unwrap_or(u16::MAX),
        };
        self.on_closed(shards, &Body::Feeds(Box::new(cut)), STEP * drain)
            .await?;
        Ok(kept)
    }

    /// The shards of the newest cluster map, with those that have no slots.
    async fn all_shards(&self) -> Result<BTreeSet<u16>> {
        let number = |group: &GroupId| match group {
            GroupId::Shard(shard) => Some(*shard),
            GroupId::Coordinator(_) => None,
        };
        match self.router.read_map().await {
            Ok(map) => Ok(map.groups.keys().filter_map(number).collect()),
            // The cluster has no map yet.
            Err(Error::Retry(_)) => Ok(self.router.all_groups().iter().filter_map(number).collect()),
            Err(error) => Err(error),
        }
    }

    /// Has all shards log a step that closes their slots, or requires that they are closed.
    async fn on_closed(
        &self,
        shards: &BTreeSet<u16>,
        body: &Body,
        wait: Duration,
    ) -> std::result::Result<(), Missed> {
        let steps = shards
            .iter()
            .map(|&shard| self.shard_step(shard, body.clone(), wait));
        for (shard, closed) in shards.iter().zip(join_all(steps).await) {
            if !closed? {
                let why = format!("slots of shard {shard} are moving, or another backup has begun");
                return Err(Missed::Later(why));
            }
        }
        Ok(())
    }

    async fn open_shards(&self, shards: &BTreeSet<u16>, id: u64) {
        let steps = shards
            .iter()
            .map(|&shard| self.slot_step(shard, SlotStep::Reopen { id }, OPEN));
        for (shard, opened) in shards.iter().zip(join_all(steps).await) {
            match opened {
                // A shard whose disk has no room for this step couldn't be closed either.
                Ok(_) | Err(RouteError::NoRoom(_)) => {}
                Err(why) => tracing::warn!(
                    "cannot reopen shard {shard}; it reopens automatically in a few seconds: {why}"
                ),
            }
        }
    }

    async fn slot_step(
        &self,
        shard: u16,
        step: SlotStep,
        wait: Duration,
    ) -> std::result::Result<bool, RouteError> {
        self.shard_step(shard, Body::Slots(Box::new(step)), wait).await
    }

    /// Has a shard log a step. Returns false if the step isn't possible now.
    async fn shard_step(
        &self,
        shard: u16,
        body: Body,
        wait: Duration,
    ) -> std::result::Result<bool, RouteError> {
        let request = PeerRequest::Propose(Request::anonymous(body));
        let deadline = Instant::now() + wait;
        match self.router.ask(GroupId::Shard(shard), &request, deadline).await? {
            PeerReply::Response(Response::Done) => Ok(true),
            PeerReply::Response(Response::Conflict) => Ok(false),
            other => Err(RouteError::Unknown(unexpected(&other).to_string())),
        }
    }

    /// Has each shard's leader keep a copy of the moment at which all slots are closed.
    async fn keep_copies(
        &self,
        shards: &BTreeSet<u16>,
        id: u64,
        wait: Duration,
    ) -> std::result::Result<BTreeMap<u16, CopyFacts>, Missed> {
        let ask = PeerRequest::Copy(CopyRequest::Keep {
            id,
            closed: true,
            timeout_ms: wait.as_millis() as u64,
        });
        let deadline = Instant::now() + STEP * wait;
        let asked = shards
            .iter()
            .map(|&shard| self.router.ask(GroupId::Shard(shard), &ask, deadline));
        let mut kept = BTreeMap::new();
        for (&shard, reply) in shards.iter().zip(join_all(asked).await) {
            match reply? {
                PeerReply::Copy(CopyReply::Kept(facts)) => drop(kept.insert(shard, facts)),
                PeerReply::Copy(CopyReply::NotNow) => {
                    return Err(Missed::Later(format!(
                        "shard {shard} still has unfinished transactions"
                    )));
                }
                other => return Err(Missed::For(unexpected(&other))),
            }
        }
        Ok(kept)
    }

    /// Keys of a copied shard from this place on, as in an RDB file, and where the next ones begin.
    ///
    /// # Errors
    /// The node that keeps the copy is away for long or has started again, or a value can't be encoded.
    pub async fn copied_part(
        &self,
        copied: CopiedShard,
        from: PartStart,
        dialect: Dialect,
    ) -> Result<(Bytes, Option<PartStart>)> {
        let CopiedShard { id, shard, node } = copied;
        let ask = PeerRequest::Copy(match dialect {
            Dialect::Backup if self.planner.agreed_rules() >= Rules::RELEASE_0_5 => {
                CopyRequest::BackupPart { id, from }
            }
            Dialect::Redis | Dialect::Backup => CopyRequest::Part { id, from },
            Dialect::Valkey => CopyRequest::ValkeyPart { id, from },
            Dialect::Quorate => CopyRequest::NativePart { id, from },
        });
        let until = Instant::now() + SILENT;
        loop {
            let reply = self.router.ask_member(node, GroupId::Shard(shard), &ask, until);
            match reply.await {
                Some(PeerReply::Copy(CopyReply::Part { bytes, next })) => return Ok((bytes, next)),
                Some(PeerReply::Copy(CopyReply::Failed(why))) => return Err(Error::Invalid(why)),
                Some(PeerReply::Copy(CopyReply::Gone)) => {
                    let why = format!("node {node} restarted and lost its copy of shard {shard}");
                    return Err(Error::Unavailable(why));
                }
                Some(other) => return Err(unexpected(&other)),
                None if Instant::now() + AGAIN >= until => {
                    let why = format!("node {node}, which keeps the copy of shard {shard}, does not answer");
                    return Err(Error::Unavailable(why));
                }
                None => sleep(AGAIN).await,
            }
        }
    }

    /// Tells the nodes that copies are still needed, for a reader that needs minutes for the others.
    pub async fn touch_copies(&self, copied: &[CopiedShard]) {
        self.tell_of_copies(copied, CopyRequest::Touch).await;
    }

    /// Frees copies that were read, or won't be.
    pub async fn drop_copies(&self, copied: &[CopiedShard]) {
        self.tell_of_copies(copied, CopyRequest::Drop).await;
    }

    /// A node that doesn't hear of it drops its copies after some minutes.
    async fn tell_of_copies(&self, copied: &[CopiedShard], what: fn(u64) -> CopyRequest) {
        let limit = Instant::now() + ANSWER;
        let told = copied.iter().map(|&copied| async move {
            let ask = PeerRequest::Copy(what(copied.id));
            let group = GroupId::Shard(copied.shard);
            drop(self.router.ask_member(copied.node, group, &ask, limit).await);
        });
        join_all(told).await;
    }

    /// Frees what a failed attempt has left at the leaders.
    async fn forget_copies(&self, shards: &BTreeSet<u16>, id: u64) {
        let copied = shards.iter().map(|&shard| CopiedShard {
            id,
            shard,
            node: self.router.leader(GroupId::Shard(shard)),
        });
        let copied: Vec<CopiedShard> = copied.collect();
        self.drop_copies(&copied).await;
    }

    /// Lets all later writes have higher versions than this one.
    ///
    /// # Errors
    /// A shard has no leader, or the version is too high. Some shards may have done it; it does no harm to repeat it.
    pub async fn raise_versions(&self, version: u64) -> Result<()> {
        let shards = self.all_shards().await?;
        let wait = self.planner.request_timeout();
        let steps = shards
            .iter()
            .map(|&shard| self.slot_step(shard, SlotStep::Raise { version }, wait));
        for raised in join_all(steps).await {
            match raised {
                Ok(true) => {}
                Ok(false) => return Err(Error::Invalid(format!("{version} is too high for a version"))),
                Err(RouteError::Busy) => return Err(busy()),
                Err(RouteError::NoRoom(why)) => return Err(Error::disk_full(&why)),
                Err(RouteError::NotDone(why) | RouteError::Unknown(why)) => {
                    return Err(Error::Unavailable(why));
                }
            }
        }
        Ok(())
    }
}
