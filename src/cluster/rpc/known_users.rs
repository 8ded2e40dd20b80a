//! The newest users that this node knows, and until when it may rely on them.
//!
//! ```text
//!  leader of the first coordinator ─a quorum confirms that it leads─▶ its users were the newest at that moment ─pulses─▶ all nodes
//! ```
//!
//! A node relies on its users for [`LASTS`] after that moment, and refuses its clients afterwards. So a change of the users holds everywhere as
//! soon as each node has either taken it or been silent for so long. That includes a node that knows of no users: the change that it has
//! missed may be the first password.
//!
//! So that healthy shards stay usable without the first coordinator, a quorum of any shard can confirm the users too. In return, a change
//! counts from when a quorum of every shard has it, and is not acknowledged without that. Only nodes that still rely on their users
//! confirm them, because a restarted one may have forgotten the last change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use quorate_base::{Mutant, mutant};
use quorate_machine::users::Users;

/// How long a node relies on its users without hearing that they are still the newest. Longer than an election takes.
pub(crate) const LASTS: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct KnownUsers {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    users: watch::Sender<Arc<Users>>,
    /// The users in the node's data directory, with which its next start begins.
    stored: watch::Sender<Arc<Users>>,
    /// The version of `users`. Every request reads it.
    version: AtomicU64,
    /// See [`Users::are_set`], whether they have feeds, and whether that of Redis replicas is among them.
    are_set: AtomicBool,
    has_feeds: AtomicBool,
    has_redis_replicas: AtomicBool,
    is_standby: AtomicBool,
    begun: Instant,
    /// The end of the time in which the node relies on its users, in milliseconds after `begun`.
    until: AtomicU64,
    /// The version by which the connections here have been closed that have to be. `None`: there are no connections yet.
    enforced: watch::Sender<Option<u64>>,
    ignored: Mutex<Vec<String>>,
}

impl Default for KnownUsers {
    fn default() -> KnownUsers {
        KnownUsers {
            inner: Arc::new(Inner {
                users: watch::Sender::new(Arc::default()),
                stored: watch::Sender::new(Arc::default()),
                version: AtomicU64::new(0),
                are_set: AtomicBool::new(false),
                has_feeds: AtomicBool::new(false),
                has_redis_replicas: AtomicBool::new(false),
                is_standby: AtomicBool::new(false),
                begun: Instant::now(),
                until: AtomicU64::new(0),
                enforced: watch::Sender::new(None),
                ignored: Mutex::default(),
            }),
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl KnownUsers {
    #[must_use]
    pub fn get(&self) -> Arc<Users> {
        Arc::clone(&self.inner.users.borrow())
    }

    /// Costs one atomic load.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.inner.version.load(Ordering::Acquire)
    }

    /// Whether the cluster has ever changed its users. Costs one atomic load.
    #[must_use]
    pub fn are_set(&self) -> bool {
        self.inner.are_set.load(Ordering::Acquire)
    }

    /// See [`Users::is_standby`]. Costs one atomic load.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.inner.is_standby.load(Ordering::Acquire)
    }

    /// Whether there may be requests that a client may not run.
    #[must_use]
    pub fn may_restrict(&self) -> bool {
        self.are_set() || self.is_standby()
    }

    /// Whether change feeds are registered. Costs one atomic load.
    #[must_use]
    pub fn has_feeds(&self) -> bool {
        self.inner.has_feeds.load(Ordering::Acquire)
    }

    /// Whether the feed of Redis replicas is registered. Costs one atomic load.
    #[must_use]
    pub(crate) fn has_redis_replicas(&self) -> bool {
        self.inner.has_redis_replicas.load(Ordering::Acquire)
    }

    /// The users, if they are newer than this version.
    #[must_use]
    pub fn newer_than(&self, version: u64) -> Option<Arc<Users>> {
        Some(self.get()).filter(|users| users.version() > version)
    }

    /// Takes users if they are newer.
    pub fn learn(&self, users: Arc<Users>) {
        self.inner.users.send_if_modified(|known| {
            let is_newer = users.version() > known.version();
            if is_newer {
                *known = users;
                self.inner.are_set.store(known.are_set(), Ordering::Release);
                self.inner
                    .has_feeds
                    .store(known.all_feeds().next().is_some(), Ordering::Release);
                let for_redis = known.all_feeds().any(|filter| filter.is_for_redis());
                self.inner.has_redis_replicas.store(for_redis, Ordering::Release);
                self.inner.is_standby.store(known.is_standby(), Ordering::Release);
                // Last, because the node may rely on the users as soon as their version shows.
                self.inner.version.store(known.version(), Ordering::Release);
            }
            is_newer
        });
    }

    /// Changes with each newer version.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Users>> {
        self.inner.users.subscribe()
    }

    /// The users in the node's data directory. They follow the newest ones within a tenth of a second.
    #[must_use]
    pub fn stored(&self) -> watch::Receiver<Arc<Users>> {
        self.inner.stored.subscribe()
    }

    /// Notes that these users were read from the data directory, or are durable there.
    pub(crate) fn note_stored(&self, users: Arc<Users>) {
        self.learn(Arc::clone(&users));
        self.inner.stored.send_replace(users);
    }

    /// Relies on the users up to a moment, which is at most [`LASTS`] after one at which there were none newer than this version. Has no effect
    /// while this node doesn't know that version.
    pub(crate) fn rely_until(&self, version: u64, moment: Instant) {
        if self.version() >= version {
            let until = moment.saturating_duration_since(self.inner.begun);
            self.inner.until.fetch_max(millis(until), Ordering::AcqRel);
        }
    }

    /// For how long the node still relies on its users. To be read before the version, when both are told to another node.
    #[must_use]
    pub fn left(&self) -> Duration {
        let until = Duration::from_millis(self.inner.until.load(Ordering::Acquire));
        until.saturating_sub(self.inner.begun.elapsed())
    }

    /// Whether the node relies on its users now. To be asked before they are read: the answer may be due to newer ones.
    #[must_use]
    pub fn are_reliable(&self) -> bool {
        self.left() > Duration::ZERO
    }

    /// Whether there may be newer users that this node hasn't heard of, because it is cut off.
    #[must_use]
    pub fn may_be_outdated(&self) -> bool {
        !self.are_reliable() && (self.are_set() || !mutant::is(Mutant::OpenNodesNeverDoubt))
    }

    /// The users whose passwords in this node's config are not in effect.
    pub(crate) fn ignored_passwords(&self) -> Vec<String> {
        self.inner.ignored.lock().clone()
    }

    /// Sets them for the node's status.
    pub fn show_ignored_passwords(&self, users: Vec<String>) {
        *self.inner.ignored.lock() = users;
    }

    /// Notes that no connection here goes on by older users than these. To be called once before any connection is served.
    pub fn enforce(&self, version: u64) {
        self.inner.enforced.send_replace(Some(version));
    }

    /// Waits until no connection here goes on by older users than these.
    pub(crate) async fn enforced(&self, version: u64) {
        let mut enforced = self.inner.enforced.subscribe();
        // An error is impossible, since `self` holds the sender.
        let _ = enforced
            .wait_for(|done| done.is_none_or(|done| done >= version))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::users::UsersChange;

    fn users(version: u64) -> Arc<Users> {
        let mut users = Users::default();
        for from in 0..version {
            assert!(users.change(UsersChange {
                number: from,
                from,
                removed: Vec::new(),
                put: [].into(),
            }));
        }
        Arc::new(users)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_relies_on_its_users_only_if_it_knows_the_newest() {
        let known = KnownUsers::default();
        known.rely_until(1, Instant::now() + LASTS);
        assert!(!known.are_reliable(), "it doesn't know version 1");
        known.learn(users(2));
        known.learn(users(1));
        assert_eq!((known.version(), known.newer_than(2)), (2, None));
        known.rely_until(1, Instant::now() + LASTS);
        assert!(known.are_reliable());
        tokio::time::advance(LASTS).await;
        assert!(!known.are_reliable());
    }

    #[tokio::test]
    async fn a_change_is_enforced_when_the_connections_that_it_ends_are_closed() {
        let known = KnownUsers::default();
        known.enforced(5).await;
        known.enforce(4);
        let waiting = known.clone();
        let waits = tokio::spawn(async move { waiting.enforced(5).await });
        tokio::task::yield_now().await;
        assert!(!waits.is_finished());
        known.enforce(5);
        waits.await.expect("it ends");
    }
}
