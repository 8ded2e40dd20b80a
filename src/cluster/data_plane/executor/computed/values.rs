//! The values for commands that run outside the log: those of the keys that they name are read before the run, those of keys that scripts
//! find are read on the way ([`Outside`]).

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::absences::{Absences, Guess};
use super::dispatch::Dispatch;
use super::fetcher::{ByKey, Fetched, Fetcher, Fresh, Large};
use super::rehearsal::{Question, Rehearsals};
use super::validating::ReadSet;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time::{ClusterTime, TOLERANCE_MS};
use crate::data_plane::pubsub::PubSub;
use crate::data_plane::remote::copies::Copies;
use crate::data_plane::remote::references::{self, Answer};
use crate::rpc::remote::RemoteRequest;
use crate::rpc::router::Router;
use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, Micros, Millis, Mutant, Reply, Result, mutant};
use quorate_host::{BoxFuture, is_simulated};
use quorate_machine::overlay::Overlay;
use quorate_machine::{ChannelMessage, Command, Condition, KeyContent, as_of, is_remote, soonest};
use quorate_ring::Ring;
use quorate_script::{Left, Outside};

/// Only runs with a thread of their own get larger values.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

/// Answers a command about the server, such as `INFO`, that a script has called.
type AskServer = Box<dyn Fn(Vec<Bytes>) -> BoxFuture<'static, Reply> + Send + Sync>;

/// What a running script can reach.
pub(crate) struct Surroundings {
    pub router: Router,
    pub pubsub: PubSub,
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub fetcher: Arc<Fetcher>,
    pub copies: Copies,
    pub absences: Absences,
    /// Set when the node begins to serve clients.
    pub server_commands: OnceLock<AskServer>,
}

#[derive(Clone)]
pub(crate) struct Values {
    around: Arc<Surroundings>,
    runtime: Handle,
    /// For reads during the run. `None`: each has the usual timeout.
    pub deadline: Option<Instant>,
    /// The time at which the commands run.
    pub now: Millis,
    /// See `ClusterTime::lag_of`, for the keys so far.
    lag: Cell<Option<Millis>>,
    /// Whether `now` is still to come, and the commit has to be at it.
    pub is_timed: bool,
    /// See [`Values::given`].
    pub are_given: bool,
    /// When the first of the keys or fields that were needed expires.
    next_expiry: Cell<Option<Millis>>,
    /// Values that no command has needed yet.
    ready: RefCell<ByKey>,
    /// The conditions of all values that were needed.
    pub read: Arc<ReadSet>,
    /// Keys that were not read before the run.
    found: RefCell<Vec<Bytes>>,
    /// `None` unless keys at other nodes may be taken for absent (`absences.rs`).
    pub guesses: RefCell<Option<Vec<Guess>>>,
    /// Whether the values of a key could not be read in time. No further leader is asked then.
    failed: Cell<bool>,
    /// False if the run is in a thread that serves clients. It can't wait there, and must not get large values.
    has_thread: bool,
    /// Whether a script has waited or got a large value, or would have.
    is_heavy: Cell<bool>,
    /// The time that the running script has seen, and the latest one that any has.
    script_time: Cell<Option<Micros>>,
    latest_time: Cell<Option<Micros>>,
    /// See [`Outside::first_shards`]. A script may call `SCAN` many times.
    first_shards: OnceCell<Arc<[u16]>>,
    /// For the keys that scripts find.
    large: Large,
    /// Whether a command has got a reference to a value at another node.
    has_references: Cell<bool>,
    pub copies: Copies,
    /// See [`Dispatch::spent`].
    pub spent: RefCell<BTreeMap<Bytes, usize>>,
    /// Set once the run is rehearsed. Its time stays the same from then on.
    rehearsals: Option<Arc<Rehearsals>>,
}

impl Values {
    /// Reads the values of `keys`, with `fresh` and `large` as for `Fetcher::fetch`. Further ones can be read until `deadline`. With `at`, the
    /// commands see the keys as they will be at that time, and their commit is valid only then.
    ///
    /// # Errors
    /// As for `Fetcher::fetch`.
    pub(crate) async fn read(
        around: &Arc<Surroundings>,
        context: &Context,
        keys: &[Bytes],
        (fresh, large): (Fresh, Large),
        at: Option<Millis>,
        deadline: Instant,
    ) -> Result<Values> {
        let ready = around
            .fetcher
            .fetch(context, keys, fresh, large, deadline)
            .await?;
        around.time.sure().await;
        Ok(Values {
            lag: Cell::new(if at.is_some() {
                Some(0)
            } else {
                around.time.lag_of(keys)
            }),
            is_timed: at.is_some(),
            are_given: false,
            deadline: Some(deadline),
            large,
            ..Values::given(around, ready, at.unwrap_or_default(), None)
        })
    }

    /// For a command of an interactive transaction. Its run reads no further keys, and is not committed by itself. `script_time` is the one
    /// that an earlier run of it has seen.
    pub(crate) fn given(
        around: &Arc<Surroundings>,
        ready: ByKey,
        now: Millis,
        script_time: Option<Micros>,
    ) -> Values {
        Values {
            lag: Cell::new(Some(0)),
            now,
            is_timed: false,
            are_given: true,
            next_expiry: Cell::default(),
            around: Arc::clone(around),
            runtime: Handle::current(),
            deadline: None,
            ready: RefCell::new(ready),
            read: Arc::default(),
            found: RefCell::default(),
            guesses: RefCell::default(),
            failed: Cell::default(),
            has_thread: true,
            is_heavy: Cell::default(),
            script_time: Cell::new(script_time),
            latest_time: Cell::default(),
            first_shards: OnceCell::new(),
            large: Large::Copy,
            has_references: Cell::default(),
            copies: around.copies.for_run(),
            spent: RefCell::default(),
            rehearsals: None,
        }
    }

    /// Sets the time of a run that isn't timed. To be called when it begins, since it may have waited long for a thread. The time is before
    /// the earliest expiry among the values, since the shards have reported them as not expired. `expiry_of_all` is that of a run on all
    /// keys.
    pub(crate) fn begin(&mut self, expiry_of_all: Option<Millis>) {
        let is_set = self.is_timed || self.rehearsals.is_some();
        if is_set || self.are_given && mutant::is(Mutant::DraftTimeStandsStill) {
            return;
        }
        // This also advances the clock from which scripts get their `TIME`.
        let precise = self.around.time.precise_now();
        if self.are_given {
            return;
        }
        // What `TIME` replies may be further ahead, after a script on a node with a wrong clock.
        let now = (precise / 1000).min(self.around.time.now());
        let now = now.saturating_sub(self.lag.get().unwrap_or(0));
        let expiries = self
            .ready
            .get_mut()
            .values()
            .filter_map(|(held, _)| soonest(held));
        self.now = expiries
            .chain(expiry_of_all)
            .fold(now, |now, at| now.min(at.saturating_sub(1)));
    }

    /// Whether the run would have another time if it had begun with these keys, which a script has found.
    fn needs_other_time(&self, keys: &[Bytes]) -> bool {
        match self.lag.get() {
            Some(0) => false,
            Some(used) => self
                .around
                .time
                .lag_of(keys)
                .is_some_and(|lag| lag + TOLERANCE_MS < used),
            None => {
                self.lag
                    .set(self.around.time.lag_of(keys).filter(|&lag| lag == 0));
                self.lag.get().is_none()
            }
        }
    }

    /// A copy for a run without a thread of its own. `None` if a value is large.
    pub(crate) fn without_thread(&self) -> Option<Values> {
        let are_small = self.ready.borrow().values().all(|(held, _)| is_small(held));
        are_small.then(|| Values {
            has_thread: false,
            read: Arc::default(),
            ..self.clone()
        })
    }

    /// Whether one of the values that were read before the run is at another node.
    pub(super) fn are_remote(&self) -> bool {
        self.ready.borrow().values().any(|(held, _)| is_remote(held))
    }

    /// Repeats `rehearse` on copies of these values, until it has an answer to all that it asks other nodes (`rehearsal.rs`).
    pub(super) async fn rehearse(&mut self, rehearse: impl Fn(Values)) {
        self.begin(None);
        if is_simulated() {
            // A script may write the time that it sees, and its requests would then differ each time.
            self.script_time
                .update(|seen| seen.or_else(|| Some(self.around.time.hybrid.next())));
        }
        let rehearsals = Arc::clone(self.rehearsals.insert(Arc::default()));
        let (around, deadline) = (Arc::clone(&self.around), self.read_deadline());
        while Instant::now() < deadline {
            rehearse(Values {
                has_thread: is_simulated(),
                read: Arc::default(),
                ..self.clone()
            });
            let Some(question) = rehearsals.take_question() else {
                return;
            };
            let answer = references::ask(&around.router, &self.copies, question.clone(), deadline).await;
            rehearsals.add(question, answer);
        }
    }

    /// The time until which to wait for another node.
    fn read_deadline(&self) -> Instant {
        let usual = || Instant::now() + self.around.planner.request_timeout();
        self.deadline.unwrap_or_else(usual)
    }

    /// Asks the node that has a remote value.
    fn ask(&self, question: Question) -> std::result::Result<Answer, Left> {
        let rehearsed = self.rehearsals.as_ref().and_then(|all| all.answer_to(&question));
        // A command on a copy may take long.
        let is_copy = matches!(question.1, RemoteRequest::Copy(_));
        if rehearsed.is_none() || is_copy {
            self.is_heavy.set(true);
        }
        match rehearsed {
            Some(answer) if self.has_thread || !is_copy => Ok(answer),
            None if !self.failed.get() && self.may_wait() => {
                let asking =
                    references::ask(&self.around.router, &self.copies, question, self.read_deadline());
                let answer = self.runtime.block_on(asking);
                self.failed.set(matches!(answer, Answer::Lost));
                Ok(answer)
            }
            _ => Err(Left::Unread),
        }
    }

    fn dispatch<T>(&self, work: impl FnOnce(Dispatch<'_>) -> T) -> T {
        work(Dispatch {
            ask: &|node, request| self.ask((node, request)),
            make_room: &|remote| {
                let bytes = remote.outline.weight;
                let waited = || {
                    self.runtime
                        .block_on(self.copies.add(bytes, self.read_deadline()))
                };
                let has_room = self.copies.try_add(bytes) || self.may_wait() && waited();
                if has_room {
                    references::share_copy(&self.copies, remote);
                }
                has_room
            },
            spent: &self.spent,
            recent: &self.around.fetcher.recent,
        })
    }

    /// Whether a script has needed a thread of its own since the last call.
    pub(crate) fn take_heavy(&self) -> bool {
        self.is_heavy.take()
    }

    /// Notes that the script needs a thread of its own. Returns whether it has one. A simulation has only one thread, which can't wait.
    fn may_wait(&self) -> bool {
        self.is_heavy.set(true);
        self.has_thread && !is_simulated()
    }

    pub(crate) fn ring(&self) -> Arc<Ring> {
        self.around.planner.ring()
    }

    /// The keys that were found since the last call.
    pub(crate) fn take_found(&self) -> Vec<Bytes> {
        self.found.take()
    }

    /// Lets the next script see a later time.
    pub(crate) fn end_script(&self) {
        self.script_time.set(None);
    }

    /// The latest time that a script has seen.
    pub(crate) fn latest_time(&self) -> Option<Micros> {
        self.latest_time.get()
    }

    /// Whether one of these keys, which were just read, may have been written by a script with a later time than the running one has seen.
    fn may_be_later(&self, keys: &[Bytes]) -> bool {
        let ready = self.ready.borrow();
        let exists = |key| ready.get(key).is_some_and(|(held, _)| held.is_some());
        let is_past = |time| self.around.time.hybrid.has_observed(time);
        self.script_time.get().is_some_and(is_past) && keys.iter().any(exists)
    }

    /// Whether the run must not be committed: its values have changed, or it is timed and a script may have seen a later time than that of
    /// its keys.
    pub(crate) fn is_outdated(&self) -> bool {
        self.read.is_outdated.load(Ordering::Relaxed)
            || self.is_timed && self.latest_time().is_some() && self.around.time.now() > self.now
    }

    pub(crate) fn next_expiry(&self) -> Option<Millis> {
        self.next_expiry.get()
    }

    /// The conditions under which the run is valid.
    pub(crate) fn into_touched(self) -> Vec<Condition> {
        let mut touched = std::mem::take(&mut *self.read.conditions.lock());
        touched.extend(self.is_timed.then_some(Condition::At(self.now)));
        touched
    }

    /// Notes when a key or a field of it expires. A timed run takes it for absent if that is before its commit.
    fn with_expiry(&self, key: &Bytes, fetched: Fetched) -> Fetched {
        let Some(first) = soonest(&fetched.0) else {
            return fetched;
        };
        self.next_expiry
            .update(|next| Some(next.map_or(first, |next| next.min(first))));
        if !self.is_timed || first > self.now {
            return fetched;
        }
        let (key, held) = (key.clone(), as_of(fetched.0, self.now));
        let condition = match &held {
            Some((value, expires)) => Condition::digest(key, value.view(), *expires),
            None => Condition::Key { key, version: 0 },
        };
        (held, condition)
    }

    /// Reads keys during the run, in the thread of the script. `None`: the run has to be repeated with the values of the keys.
    fn read_now(&self, command: &Command, keys: &[Bytes]) -> Option<()> {
        if self.are_given {
            return None;
        }
        let mut ready = self.ready.borrow_mut();
        let mut rest = self.around.fetcher.fetch_here(keys, Fresh::Found, &mut ready);
        if let Some(guesses) = &mut *self.guesses.borrow_mut() {
            // A replica lacks only the keys that are locked, and those probably exist.
            let is_here = |shard| self.around.router.has_replica(GroupId::Shard(shard));
            let absences = &self.around.absences;
            rest.retain(|(shard, keys)| {
                is_here(*shard) || !absences.guess(command, keys, guesses, &mut ready)
            });
        }
        if rest.is_empty() {
            return Some(());
        }
        // The time of these reads counts as that of the script.
        let context = Context::default();
        let read =
            self.around
                .fetcher
                .fetch_rest(&context, rest, self.large, self.read_deadline(), &mut ready);
        self.failed
            .update(|failed| failed || !self.may_wait() || self.runtime.block_on(read).is_err());
        (!self.failed.get()).then_some(())
    }
}

impl Outside for Values {
    fn values(&self, command: &Command, keys: &[Bytes]) -> Option<Vec<KeyContent>> {
        let is_missing = |key: &&Bytes| !self.ready.borrow().contains_key(*key);
        let mut found = self.found.borrow_mut();
        let before = found.len();
        found.extend(keys.iter().filter(is_missing).cloned());
        if let missing @ [_, ..] = &found[before..] {
            self.read_now(command, missing)?;
            self.around.absences.learn(command, missing, &self.ready.borrow());
            if self.may_be_later(missing) || self.needs_other_time(missing) {
                // The next run reads them before it looks at the time.
                return None;
            }
        }
        let mut ready = self.ready.borrow_mut();
        let mut all = Vec::with_capacity(keys.len());
        let mut first_places: BTreeMap<&Bytes, usize> = BTreeMap::new();
        for key in keys {
            // A key that is named twice has no condition of its own the second time.
            let Some((held, condition)) = ready.remove(key).map(|one| self.with_expiry(key, one)) else {
                if first_places.is_empty() {
                    for (at, key) in keys.iter().enumerate() {
                        first_places.entry(key).or_insert(at);
                    }
                }
                let again = *first_places.get(key)?;
                all.push(all.get(again).cloned()?);
                continue;
            };
            if soonest(&held).is_some_and(|at| at <= self.now) {
                // The run would take it for expired, and its shard doesn't yet. The next run has an earlier time.
                return None;
            }
            if !is_small(&held) {
                self.is_heavy.set(true);
                self.has_thread.then_some(())?;
            }
            self.has_references.update(|has| has || is_remote(&held));
            self.read.conditions.lock().push(condition);
            all.push(held);
        }
        Some(all)
    }

    fn run(&self, command: &Command, view: &mut Overlay<'_>) -> std::result::Result<Reply, Left> {
        if !self.has_references.get() {
            return Ok(command.run(view));
        }
        self.dispatch(|dispatch| dispatch.run(command, view))
    }

    fn resolve(&self, key: &Bytes, view: &mut Overlay<'_>) -> std::result::Result<(), Left> {
        self.dispatch(|dispatch| dispatch.copy(key, view))
    }

    fn time(&self) -> Micros {
        // The node's other scripts must not see the time of a timed run before it has come.
        let next = || match self.latest_time.get() {
            _ if !self.is_timed => self.around.time.hybrid.next(),
            Some(latest) => latest + 1,
            None => self.around.time.hybrid.next().max(self.now * 1000),
        };
        let time = self.script_time.get().unwrap_or_else(next);
        self.script_time.set(Some(time));
        self.latest_time.set(Some(time));
        time
    }

    fn first_shards(&self) -> Arc<[u16]> {
        let ring = self.around.planner.first_ring();
        let all = || (0..SLOTS).map(|slot| ring.shard_of_slot(slot)).collect();
        Arc::clone(self.first_shards.get_or_init(all))
    }

    fn subscribers(&self, message: &ChannelMessage) -> u64 {
        let (known, unknown) = self.around.pubsub.known_subscribers(message, &self.around.router);
        if unknown.is_empty() || !self.may_wait() {
            return known;
        }
        self.runtime
            .block_on(self.around.pubsub.subscribers(message, &self.around.router))
    }

    fn ask_server(&self, request: Vec<Bytes>) -> Reply {
        match self.around.server_commands.get() {
            Some(answer) if self.may_wait() => self.runtime.block_on(answer(request)),
            _ => Reply::err("TRYAGAIN this node can't answer a script's questions about the server yet"),
        }
    }
}

/// Whether no command on this value takes long at this node.
fn is_small(held: &KeyContent) -> bool {
    is_remote(held)
        || held
            .as_ref()
            .is_none_or(|(value, _)| value.weight() <= SMALL_BYTES)
}
