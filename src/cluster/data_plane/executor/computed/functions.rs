//! Reads and changes the function libraries, which the first shard stores.
//!
//! A node caches them. Each call of a function asks the first shard whether the cached version is still
//! current, at the same time as it reads its keys. So a call that begins after a change runs the new code.
//! One that has already begun may run the old code, so the change is answered when these have ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::settler::Settler;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::scripts::{Scripts, run_within};
use crate::rpc::errors::{busy, not_read, refused, unexpected};
use crate::rpc::leader_calls::RouteError;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::sent::Sent;
use crate::settings::Settings;
use quorate_base::limits::FUNCTION_LOAD_MS_MAX;
use quorate_base::{Error, GroupId, Reply, Result};
use quorate_machine::{Body, FunctionChange, Libraries, Library, Read, Request, Response, Seen};

/// The shard that stores the libraries.
const HOME: GroupId = GroupId::Shard(0);

pub struct Functions {
    pub(crate) router: Router,
    pub(crate) settings: Settings,
    pub(crate) scripts: Scripts,
    pub(crate) planner: Arc<Planner>,
    pub(crate) time: Arc<ClusterTime>,
    pub(crate) settler: Arc<Settler>,
    pub(crate) writer: Arc<Writer>,
}

impl Functions {
    /// The current libraries.
    ///
    /// # Errors
    /// No leader has answered in time.
    pub async fn libraries(&self) -> Result<Arc<Libraries>> {
        self.libraries_by(Instant::now() + self.planner.request_timeout())
            .await
    }

    pub(crate) async fn libraries_by(&self, deadline: Instant) -> Result<Arc<Libraries>> {
        let known = self.scripts.libraries();
        let request = PeerRequest::Read(Read::Functions(known.version()));
        match self.router.ask(HOME, &request, deadline).await {
            Ok(PeerReply::Seen(Seen::Functions(None))) => Ok(known),
            Ok(PeerReply::Seen(Seen::Functions(Some(news)))) => {
                let news = Arc::new(news);
                self.scripts.learn_libraries(&news);
                Ok(news)
            }
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(not_read(error)),
        }
    }

    /// Runs a library's code in the sandbox to find out which functions it registers. Doesn't store the
    /// library.
    ///
    /// # Errors
    /// The outer one is a failure of this node, the inner one an error in the code.
    pub async fn try_library(&self, code: Bytes) -> Result<std::result::Result<Library, Reply>> {
        let _slot = self.scripts.slot(false).await;
        let stop = Arc::<AtomicBool>::default();
        let stopped = Arc::clone(&stop);
        let end = || stop.store(true, Ordering::Relaxed);
        let limit = Duration::from_millis(FUNCTION_LOAD_MS_MAX);
        let loaded = run_within(limit, end, move || quorate_script::load(&code, &stopped)).await;
        loaded.map_err(|e| Error::Stopped(format!("the thread that loads a library: {e}")))
    }

    /// Changes the libraries on all nodes.
    ///
    /// # Errors
    /// All but [`Error::Unknown`] mean that nothing was changed.
    pub async fn change_libraries(&self, context: &Context, change: FunctionChange) -> Result<Reply> {
        let deadline = Instant::now() + self.planner.request_timeout();
        let number = self.writer.number(None, HOME);
        context.sent.note(Sent::Write(number.id()));
        let request = PeerRequest::Propose(Request {
            id: Some(number.id()),
            below: number.below(),
            deadline: self.time.now() + self.planner.request_timeout().as_millis() as u64,
            body: Body::Functions(Box::new(change)),
        });
        let asked = self
            .router
            .ask_for(&context.callers, HOME, &request, deadline)
            .await;
        match asked.map(|(reply, _)| reply) {
            Ok(PeerReply::Response(Response::Replies(replies))) => {
                let reply = replies.into_iter().next();
                if reply.as_ref().is_some_and(|reply| !reply.is_error()) {
                    let limit =
                        Instant::now() + self.planner.request_timeout() + self.settings.script_time_limit();
                    self.scripts.end_all_calls(&self.router, limit).await;
                }
                reply.ok_or_else(|| Error::Stopped("a change of the function libraries has no reply".into()))
            }
            Ok(PeerReply::Response(Response::Refused(refusal))) => Err(refused(refusal, number.id())),
            Ok(other) => Err(unexpected(&other)),
            Err(RouteError::NotDone(why)) => Err(Error::Unavailable(why)),
            Err(RouteError::NoRoom(why)) => Err(Error::disk_full(&why)),
            Err(RouteError::Busy) => Err(busy()),
            Err(RouteError::Unknown(why)) => {
                let id = number.id();
                self.settler.settle(HOME, number);
                Err(Error::Unknown { id, why })
            }
        }
    }
}
