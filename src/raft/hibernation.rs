//! Slows down the heartbeats of idle groups, so that many of them cost little. (CockroachDB calls this quiescence, TiKV hibernation.)
//!
//! ```text
//!  follower: nothing new for `after`             ─▶ asleep: `look` watches for the leader's heartbeats
//!  leader:   unused for `after` + 1 s            ─▶ asleep: a heartbeat every 3/8 to 5/8 election_max
//!  either:   a request; a Raft call with news;   ─▶ awake
//!            no leader, or no heartbeat for election_max
//! ```
//!
//! Election timers keep running. Each replica falls asleep on its own, without an
//! agreement: even the slow heartbeats arrive before a lease or an election timeout ends. So a dead leader of a sleeping group is
//! replaced as fast as any other, and a sleeping leader accepts writes at once. Only timers change, so no promise depends on this.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Raft;
use quorate_host::random_u64;

/// Leaders fall asleep this much later than followers, because an awake follower may expect heartbeats at the usual interval.
const LEADER_LATER: Duration = Duration::from_secs(1);

/// When replicas fall asleep.
#[derive(Debug, Clone, Copy)]
pub struct HibernationOptions {
    /// After this time without use. `None`: never.
    pub after: Option<Duration>,
    /// The longest election timeout.
    pub election_max: Duration,
}

/// The sleep state of one replica. Its group, proposer and reader share it.
pub(crate) struct Hibernation {
    raft: Raft,
    options: HibernationOptions,
    asleep: AtomicBool,
    /// True if a request or a Raft call with news has come since the last [`Hibernation::look`].
    used: AtomicBool,
    /// True if the leader has sent a heartbeat or anything else since the last [`Hibernation::look`].
    heard: AtomicBool,
    seen: Mutex<ActivityTimes>,
}

/// Times for [`Hibernation::look`].
struct ActivityTimes {
    /// When it last found `used` set.
    used: Instant,
    /// When it last found `heard` set.
    heard: Instant,
    /// When a sleeping leader's next heartbeat is due.
    beats: Instant,
}

impl Hibernation {
    pub(crate) fn new(raft: Raft, options: HibernationOptions) -> Hibernation {
        let now = Instant::now();
        Hibernation {
            raft,
            options,
            asleep: AtomicBool::new(false),
            used: AtomicBool::new(true),
            heard: AtomicBool::new(true),
            seen: Mutex::new(ActivityTimes {
                used: now,
                heard: now,
                beats: now,
            }),
        }
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.asleep.load(Ordering::Acquire)
    }

    /// To be called for each heartbeat of the leader.
    pub(crate) fn heard(&self) {
        self.heard.store(true, Ordering::Relaxed);
    }

    /// To be called for each request and each Raft call with news: starts the heartbeat timer, if it is stopped.
    pub(crate) fn wake(&self) {
        self.heard();
        self.used.store(true, Ordering::Relaxed);
        if self.is_asleep() && self.asleep.swap(false, Ordering::AcqRel) {
            self.raft.runtime_config().tick(true);
        }
    }

    fn sleep(&self) {
        self.asleep.store(true, Ordering::Release);
        self.raft.runtime_config().tick(false);
        if !self.is_asleep() {
            // `wake` was called meanwhile, and its `tick(true)` may have come before the `tick(false)`.
            self.raft.runtime_config().tick(true);
        }
    }

    /// Falls asleep when it is time, sends a sleeping leader's heartbeats, and wakes a follower whose leader is silent. To be called
    /// several times per `election_max`.
    pub(crate) async fn look(&self, leads: bool, has_leader: bool, may_beat: bool) {
        let Some(after) = self.options.after else {
            return;
        };
        let beats = {
            let now = Instant::now();
            let mut seen = self.seen.lock();
            let used = self.used.swap(false, Ordering::Relaxed);
            if used {
                seen.used = now;
            }
            if self.heard.swap(false, Ordering::Relaxed) {
                seen.heard = now;
            }
            let after = if leads { after + LEADER_LATER } else { after };
            let silent = !has_leader || !leads && now - seen.heard > self.options.election_max;
            match (self.is_asleep(), silent) {
                // `wake` may have found the replica awake just before it fell asleep. Then only `used` tells of the call.
                (true, silent) if silent || used => self.wake(),
                (false, false) if now - seen.used >= after => self.sleep(),
                _ => {}
            }
            let due = leads && may_beat && self.is_asleep() && now >= seen.beats;
            if due {
                // Random, so that a node's groups don't all send their heartbeats at the same moment.
                let eighths = 3 + u32::try_from(random_u64() % 3).unwrap_or(0);
                seen.beats = now + self.options.election_max * eighths / 8;
            }
            due
        };
        if beats && let Err(e) = self.raft.trigger().heartbeat().await {
            // The replica has stopped. `Group::failure` reports it.
            tracing::debug!("cannot send a heartbeat: {e}");
        }
    }
}
