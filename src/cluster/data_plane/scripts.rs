//! A node's scripts, by their SHA-1, and the list of those that are running. As in Redis, scripts are not durable,
//! but a node copies the loaded ones from the others when it starts, and asks them for one that it lacks. Libraries of functions are replicated; this file only has
//! the newest copy that the node has seen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::ScriptRequest;
use crate::rpc::router::Router;
use quorate_base::NodeId;
use quorate_base::bounds::{SCRIPTS_BYTES_MAX, SCRIPTS_RUNNING_MAX};
use quorate_base::limits::SCRIPT_COST;
use quorate_host::blocking;
use quorate_machine::Libraries;
use quorate_machine::commands::Eval;
use quorate_script::sha1_hex;

/// Time for other nodes to answer about a script.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often to look whether calls of functions have ended.
const LOOK: Duration = Duration::from_millis(1);

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Scripts {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    bodies: Mutex<Bodies>,
    running: Mutex<BTreeMap<u64, Run>>,
    runs: AtomicU64,
    /// For runs on values that are here, and for those that wait for other nodes.
    slots: [Semaphore; 2],
    libraries: Mutex<Arc<Libraries>>,
    /// Whether [`Scripts::stop`] was called.
    is_stopped: AtomicBool,
}

/// Scripts or functions that run for one request or transaction.
#[derive(Debug)]
struct Run {
    stop: Arc<AtomicBool>,
    began: Instant,
    /// Whether it has begun to run alone, as slow scripts do. The others only wait or are about to end.
    is_alone: bool,
    /// Whether it is stopped if it begins to run alone.
    is_killed_if_slow: bool,
    /// The first function among them, if there is one.
    function: Option<Box<Eval>>,
    /// The node that has forwarded it, if any.
    gateway: Option<NodeId>,
}

impl Default for Inner {
    fn default() -> Self {
        Inner {
            bodies: Mutex::default(),
            running: Mutex::default(),
            runs: AtomicU64::new(0),
            slots: std::array::from_fn(|_| Semaphore::new(SCRIPTS_RUNNING_MAX.get())),
            libraries: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }
}

#[derive(Debug, Default)]
struct Bodies {
    by_name: BTreeMap<String, Bytes>,
    /// Scripts that came with `EVAL`, the oldest first. Clients that put values into the text create a new one each time.
    passing: VecDeque<String>,
    bytes: usize,
}

fn cost(body: &Bytes) -> usize {
    body.len() + SCRIPT_COST
}

impl Bodies {
    /// Returns false if there is no room.
    fn learn(&mut self, name: &str, body: &Bytes) -> bool {
        if self.by_name.contains_key(name) {
            return true;
        }
        let there_is = self.make_room(cost(body));
        if there_is {
            self.bytes += cost(body);
            // Copied: a slice of a request's buffer would keep the whole buffer alive.
            self.by_name.insert(name.to_owned(), Bytes::copy_from_slice(body));
        }
        there_is
    }

    /// The names of the scripts that came with `SCRIPT LOAD`.
    fn loaded(&self) -> Vec<String> {
        let passing: BTreeSet<&String> = self.passing.iter().collect();
        self.by_name
            .keys()
            .filter(|name| !passing.contains(name))
            .cloned()
            .collect()
    }

    /// Forgets scripts that came with `EVAL` until there is room. Returns false if that isn't enough.
    fn make_room(&mut self, cost_of_new: usize) -> bool {
        while SCRIPTS_BYTES_MAX.is_exceeded(self.bytes + cost_of_new) {
            let Some(oldest) = self.passing.pop_front() else {
                return false;
            };
            if let Some(body) = self.by_name.remove(&oldest) {
                self.bytes -= cost(&body);
            }
        }
        true
    }
}

/// Entry of a [`Run`] in the list. Dropping it removes the run.
pub struct Running {
    scripts: Scripts,
    number: u64,
    /// Set when the run has to end.
    pub stop: Arc<AtomicBool>,
}

impl Running {
    /// How many runs the node has, with this one.
    pub(crate) fn count_all(&self) -> usize {
        self.scripts.inner.running.lock().len()
    }

    /// Lets `SCRIPT KILL` stop this run instead of those that wait for it.
    pub(crate) fn note_alone(&self) {
        if let Some(run) = self.scripts.inner.running.lock().get_mut(&self.number) {
            run.is_alone = true;
            run.stop.fetch_or(run.is_killed_if_slow, Ordering::Relaxed);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Its task may have been dropped, and with it the timer that ends its thread.
        self.stop.store(true, Ordering::Relaxed);
        self.scripts.inner.running.lock().remove(&self.number);
    }
}

impl Scripts {
    /// Stores a script until `SCRIPT FLUSH`. `None`: there is no room for it.
    pub fn learn(&self, body: &Bytes) -> Option<String> {
        let name = sha1_hex(body);
        let mut bodies = self.inner.bodies.lock();
        // If it came with `EVAL` before, it must stay from now on.
        bodies.passing.retain(|passing| *passing != name);
        bodies.learn(&name, body).then_some(name)
    }

    /// Stores a script that came with `EVAL`, if there is room. It is forgotten when others need the room.
    pub fn learn_passing(&self, name: &str, body: &Bytes) {
        let mut bodies = self.inner.bodies.lock();
        if !bodies.by_name.contains_key(name) && bodies.learn(name, body) {
            bodies.passing.push_back(name.to_owned());
        }
    }

    #[must_use]
    pub fn find(&self, name: &str) -> Option<Bytes> {
        self.inner.bodies.lock().by_name.get(name).cloned()
    }

    /// Whether a script of `EVAL` is valid, and may be unknown to other nodes. False if there are many scripts: then clients put values into
    /// the text, and won't use it again.
    #[must_use]
    pub fn is_worth_loading(&self, body: &Bytes) -> bool {
        const FEW: usize = 1024;
        let name = sha1_hex(body);
        let bodies = self.inner.bodies.lock();
        let is_wanted = bodies.by_name.len() < FEW
            && bodies.bytes < SCRIPTS_BYTES_MAX.get() / 2
            && (!bodies.by_name.contains_key(&name) || bodies.passing.contains(&name));
        drop(bodies);
        is_wanted && quorate_script::check(body).is_ok()
    }

    pub(crate) fn forget_all(&self) {
        *self.inner.bodies.lock() = Bodies::default();
    }

    /// Waits until fewer than [`SCRIPTS_RUNNING_MAX`] scripts run. The next one may run while its permit is held.
    /// Those on remote values are counted apart, so that a node that hangs holds up no others.
    pub async fn slot(&self, is_remote: bool) -> Option<SemaphorePermit<'_>> {
        let slots = &self.inner.slots[usize::from(is_remote)];
        SCRIPTS_RUNNING_MAX.note_if(slots.available_permits() == 0);
        // An error would mean that the semaphore is closed, which it never is.
        slots.acquire().await.ok()
    }

    /// Adds a run to the list. Its scripts are stopped together. Another `gateway` may have forwarded it.
    pub fn begin<'a>(&self, evals: impl IntoIterator<Item = &'a Eval>, gateway: Option<NodeId>) -> Running {
        let number = self.inner.runs.fetch_add(1, Ordering::Relaxed);
        let stop = Arc::<AtomicBool>::default();
        let function = evals.into_iter().find(|eval| eval.function.is_some());
        let run = Run {
            stop: Arc::clone(&stop),
            began: Instant::now(),
            is_alone: false,
            is_killed_if_slow: false,
            function: function.map(|eval| Box::new(eval.clone())),
            gateway,
        };
        self.inner.running.lock().insert(number, run);
        Running {
            scripts: self.clone(),
            number,
            stop,
        }
    }

    /// Stops the scripts, or the functions, that run alone. If there are none, a slow one may just have begun, so it stops those of the
    /// others that turn out to be slow. With a `gateway`, it stops only those that it has forwarded. Returns how many it may stop.
    fn kill(&self, functions: bool, gateway: Option<NodeId>) -> usize {
        let mut running = self.inner.running.lock();
        let is_meant =
            |run: &Run| run.function.is_some() == functions && (gateway.is_none() || run.gateway == gateway);
        let any_alone = running.values().any(|run| is_meant(run) && run.is_alone);
        let meant = running
            .values_mut()
            .filter(|run| is_meant(run) && run.is_alone == any_alone);
        let kill = |run: &mut Run| {
            run.is_killed_if_slow = true;
            run.stop.fetch_or(run.is_alone, Ordering::Relaxed);
        };
        meant.map(kill).count()
    }

    /// Stops all running scripts and functions.
    pub fn stop(&self) {
        self.inner.is_stopped.store(true, Ordering::Relaxed);
        let running = self.inner.running.lock();
        running
            .values()
            .for_each(|run| run.stop.store(true, Ordering::Relaxed));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.inner.is_stopped.load(Ordering::Relaxed)
    }

    /// The function that has run here longest, and for how long.
    #[must_use]
    pub fn running_function(&self) -> Option<(Eval, Duration)> {
        let running = self.inner.running.lock();
        let of = |run: &Run| Some((run.function.as_deref()?.clone(), run.began.elapsed()));
        running.values().find_map(of)
    }

    /// The newest copy of the libraries that this node has seen.
    #[must_use]
    pub fn libraries(&self) -> Arc<Libraries> {
        Arc::clone(&self.inner.libraries.lock())
    }

    pub(crate) fn learn_libraries(&self, seen: &Arc<Libraries>) {
        let mut known = self.inner.libraries.lock();
        if seen.version() > known.version() {
            *known = Arc::clone(seen);
        }
    }

    /// Answers a request of another node.
    pub fn answer(&self, request: ScriptRequest) -> impl Future<Output = PeerReply> {
        let ended = matches!(request, ScriptRequest::EndCalls).then(|| self.end_calls());
        let reply = match request {
            ScriptRequest::EndCalls => PeerReply::Script(None),
            ScriptRequest::Load(body) => {
                self.learn(&body);
                PeerReply::Script(None)
            }
            ScriptRequest::Find(name) => PeerReply::Script(self.find(&name)),
            ScriptRequest::Kill { functions, gateway } => {
                self.kill(functions, Some(gateway));
                PeerReply::Script(None)
            }
            ScriptRequest::Forget => {
                self.forget_all();
                PeerReply::Script(None)
            }
            ScriptRequest::Loaded => PeerReply::ScriptNames(self.inner.bodies.lock().loaded()),
        };
        OptionFuture::from(ended).map(|_| reply)
    }

    /// Waits until the calls of functions that run here now have ended.
    async fn end_calls(&self) {
        let later = self.inner.runs.load(Ordering::Relaxed);
        let is_running = || {
            let running = self.inner.running.lock();
            running.range(..later).any(|(_, run)| run.function.is_some())
        };
        while is_running() {
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// Runs Lua code in another thread. After `limit`, calls `stop`, which has to end it soon.
///
/// # Errors
/// The thread has failed.
pub(crate) async fn run_within<T: Send + 'static>(
    limit: Duration,
    stop: impl Fn(),
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let run = blocking(move || Ok(run()));
    tokio::pin!(run);
    if let Ok(ended) = tokio::time::timeout(limit, &mut run).await {
        return ended;
    }
    stop();
    run.await
}

/// Scripts on all nodes.
impl Scripts {
    /// Waits until the calls of functions that run now have ended, on this node and all linked ones, but not beyond `limit`.
    pub(crate) async fn end_all_calls(&self, router: &Router, limit: Instant) {
        let request = PeerRequest::Script(ScriptRequest::EndCalls);
        router
            .ask_nodes(router.linked().into_iter().chain([router.me()]), &request, limit)
            .await;
    }

    /// As [`Scripts::kill`], also where this node has forwarded scripts to. Those are in its own list while it waits for them.
    pub(crate) async fn kill_everywhere(&self, functions: bool, router: &Router) -> usize {
        let (count, gateway) = (self.kill(functions, None), router.me());
        if count > 0 {
            ask_others(ScriptRequest::Kill { functions, gateway }, router).await;
        }
        count
    }

    /// Stores a script on this node and all linked ones. Returns its SHA-1, or `None` if there is no room for it.
    pub async fn load(&self, body: &Bytes, router: &Router) -> Option<String> {
        let name = self.learn(body)?;
        ask_others(ScriptRequest::Load(body.clone()), router).await;
        Some(name)
    }

    /// Finds a script by its SHA-1, on this node or a linked one.
    pub(crate) async fn find_anywhere(&self, name: &str, router: &Router) -> Option<Bytes> {
        if let Some(body) = self.find(name) {
            return Some(body);
        }
        let reply = ask_others(ScriptRequest::Find(name.to_owned()), router).await;
        let found = reply.into_iter().find_map(|(_, reply)| match reply {
            PeerReply::Script(body) => body,
            _ => None,
        });
        let body = found.filter(|body| sha1_hex(body) == name)?;
        self.learn(&body);
        Some(body)
    }

    /// Copies the scripts that linked nodes have got by `SCRIPT LOAD`. Otherwise a rolling restart would lose them.
    pub(crate) async fn copy_loaded(&self, router: &Router) {
        for (_, reply) in ask_others(ScriptRequest::Loaded, router).await {
            let PeerReply::ScriptNames(names) = reply else {
                continue;
            };
            for name in names {
                // A node has stopped answering, or the scripts were flushed meanwhile.
                if self.find_anywhere(&name, router).await.is_none() {
                    break;
                }
            }
        }
    }

    /// Deletes all scripts on this node and all linked ones.
    pub(crate) async fn forget_everywhere(&self, router: &Router) {
        self.forget_all();
        ask_others(ScriptRequest::Forget, router).await;
    }
}

async fn ask_others(request: ScriptRequest, router: &Router) -> Vec<(NodeId, PeerReply)> {
    let (request, limit) = (PeerRequest::Script(request), Instant::now() + TIMEOUT);
    router.ask_nodes(router.linked(), &request, limit).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_stops_when_nobody_waits_for_it() {
        let running = Scripts::default().begin([], None);
        let stop = Arc::clone(&running.stop);
        drop(running);
        assert!(stop.load(Ordering::Relaxed));
    }

    #[test]
    fn scripts_that_came_with_eval_make_room_for_others() {
        let scripts = Scripts::default();
        let kept = scripts
            .learn(&Bytes::from_static(b"return 1"))
            .expect("there is room");
        let text = |n: usize| Bytes::from(format!("return {n}{}", " ".repeat(1 << 20)));
        let count = SCRIPTS_BYTES_MAX.get() >> 20;
        for n in 0..=count {
            scripts.learn_passing(&n.to_string(), &text(n));
        }
        assert!(scripts.find("0").is_none() && scripts.find(&count.to_string()).is_some());
        assert!(scripts.find(&kept).is_some());
        let loaded = (0..count).filter(|n| scripts.learn(&text(n + 1000)).is_some());
        assert_eq!(
            loaded.count(),
            count - 1,
            "each takes a little more than its text"
        );
        assert!(scripts.find(&kept).is_some() && scripts.find(&count.to_string()).is_none());
    }

    #[tokio::test]
    async fn a_script_waits_while_too_many_run() {
        let scripts = Scripts::default();
        let mut running =
            futures::future::join_all((0..SCRIPTS_RUNNING_MAX.get()).map(|_| scripts.slot(false))).await;
        let mut next = Box::pin(scripts.slot(false));
        assert!(futures::poll!(&mut next).is_pending());
        assert!(scripts.slot(true).await.is_some());
        running.pop();
        assert!(next.await.is_some());
        SCRIPTS_RUNNING_MAX.assert_reached();
    }
}
