//! Decides which of the requests that have reached a group's leader enter its log now, and which wait. `raft/proposer.rs` does the I/O.
//!
//! ```text
//!  request ─▶ one queue ─examine─▶ may it enter the log now? ─┬─ yes ─▶ admit: the next entry
//!                 ▲                                           └─ no ──▶ it keeps its place, with a `Hold` and a time to look again
//!                 └── a request has come, a read or a turn has ended, or that time is over
//! ```
//!
//! | [`Hold`] | who waits | for what | at most | details |
//! |---|---|---|---|---|
//! | `Share` | a bulky request, while light ones come | a log entry with few others of its kind | a second | `shares.rs` |
//! | `Time` | a commit with `Condition::At`, or an awaited `SharedTime` | the time as of which it runs | [`TIMED_WAIT_MS`] | below |
//! | `Turn` | a plain write | transactions that take turns on its keys | a second, and then one turn | `turns.rs` |
//! | `Read` | a prepare | a read that transactions have overtaken | a second | `claims.rs` |
//! | `BlockedClient` | a plain write | the clients whose elements it would take | 200 looks | `precedence.rs` |
//! | `Memory` | a write that needs some | evictions | as long as they make progress | `cluster/data_plane/memory/admission.rs` |
//! | `Piggyback` | a follow-up, for which no client waits | another request, whose entry it can share | 45 ms, or 10 if feeds or caches follow the shard | below |
//!
//! Joined writes of several clients ([`Yield::Joined`]) wait only for memory. Other holds make them fail, and they come again one by one.
//!
//! # The rule of fairness
//!
//! **Requests go in the order of their arrival, except that those for which others wait go first.** These are follow-ups, which free
//! locks, timed commits, the commit that ends a reservation, and the commands of blocked clients that were called. A transaction that
//! takes a turn arrives when it asks for that, and not with its commit.
//!
//! A request that is held keeps its place, so nothing that came later passes it once it is free. Requests that are not held pass it
//! meanwhile, since it may be waiting for one of them. Each hold has a limit, so nobody waits for ever, even if waits form a cycle over
//! several shards.
//!
//! # Why any order is correct
//!
//! None of these requests has been answered, so they are concurrent, and each order of them is a valid history. A connection sends its
//! next step only after the answer to the last one. What a commit depends on is in its conditions, which the log entry checks. So the
//! queue needs to be only in the leader's memory: if it is lost, the callers send their requests to the next leader.
//!
//! A timed commit has seen the keys as they will be at its time, because keys kept expiring between its earlier runs and their commits. It
//! gets an entry with exactly that time, and no entry before it has a later one ([`Sequencer::next_time`]). If it is late or the leader
//! changes, its condition fails, and the gateway tries again. A prepare waits in the same way when its shards have to run at exactly the same time.
//!
//! Not here: waits for locks, which are replicated state (`machine/shard.rs`), and the order in which a gateway or a coordinator starts
//! its transactions (`scheduler/`, `admission.rs`).

mod claims;
mod precedence;
mod shares;
mod turns;

use std::time::Duration;

pub use self::claims::{Claimant, KeyClaim, LockedReads};
use self::precedence::Behind;
use self::shares::Shares;
pub use self::turns::{Holder, Turns};
use quorate_base::bounds::BATCH_REQUESTS_MAX;
use quorate_base::limits::TIMED_WAIT_MS;
use quorate_base::{Millis, Mutant, mutant};
use quorate_machine::{Body, Machine, Preview, Request, RequestOption, Shard, Yield};

/// The longest delay of follow-ups. A coordinator waits a little longer for acknowledgements, or else needs a further entry
/// (`committing.rs`).
const LINGER: Duration = Duration::from_millis(45);
/// The same if feeds or the caches of clients learn of a commit only when it is applied.
const FOLLOWED_LINGER: Duration = Duration::from_millis(10);
/// Pause before a request is looked at again, if no event tells when its wait ends.
const LOOK: Duration = Duration::from_millis(1);

/// Why a request waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    Share,
    Time,
    Turn,
    Read,
    BlockedClient,
    Memory,
    Piggyback,
}

impl Hold {
    /// The name of the wait in the slow log and in traces.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Hold::Share => "wait for large requests",
            Hold::Time => "wait for its time",
            Hold::Turn => "wait for a turn",
            Hold::Read => "wait for a read",
            Hold::BlockedClient => "wait for blocked clients",
            Hold::Memory => "wait for memory",
            Hold::Piggyback => "wait for other requests",
        }
    }
}

/// A request, with whatever its caller needs to answer it.
pub trait Sequenced {
    fn request(&self) -> &Request;

    /// The leader writes what only it knows into a request, such as that it has to yield.
    fn request_mut(&mut self) -> &mut Request;

    /// Called at the end of each of its waits.
    fn has_waited(&mut self, hold: Hold, took: Duration);
}

/// What the leader knows when it looks at the queue.
pub struct View<'a> {
    pub machine: &'a Machine,
    /// Steady time, from any origin. Claims and turns use the same.
    pub now: Duration,
    /// The replicated time that a new entry would have.
    pub entry_time: Millis,
    pub reads: &'a LockedReads,
    pub turns: &'a mut Turns,
    /// The number that the next log entry will have for [`Turns::entry_ended`].
    pub next_entry: u64,
}

/// What happens to the requests that need memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The number of these requests, counted from the oldest, that are proposed now. The others wait.
    Admit(usize),
    /// All are proposed behind [`Body::Full`], so that the shard refuses them.
    Refuse,
}

/// Those for which others wait come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    FollowUp,
    Timed(Millis),
    Awaited,
    Usual,
}

#[derive(Clone, Copy)]
struct Wait {
    hold: Hold,
    since: Duration,
    /// When to look at the request again.
    until: Duration,
}

struct Queued<T> {
    item: T,
    arrived: Duration,
    priority: Priority,
    /// Its items, if it is bulky.
    bulk: usize,
    wait: Option<Wait>,
    behind: Option<Box<Behind>>,
}

impl<T: Sequenced> Queued<T> {
    fn hold(&self) -> Option<Hold> {
        self.wait.map(|wait| wait.hold)
    }

    /// Begins, continues or ends a wait. `obstacle` has the hold, and when to look again.
    fn set(&mut self, obstacle: Option<(Hold, Duration)>, now: Duration) {
        let has_ended = |wait: &mut Wait| obstacle.is_none_or(|(hold, _)| hold != wait.hold);
        if let Some(Wait { hold, since, .. }) = self.wait.take_if(has_ended) {
            self.item.has_waited(hold, now.saturating_sub(since));
        }
        let since = self.wait.map_or(now, |wait| wait.since);
        self.wait = obstacle.map(|(hold, until)| Wait { hold, since, until });
    }
}

/// The requests that wait for a group's log. Call [`Sequencer::examine`] and then [`Sequencer::admit`] for each entry. They are two steps
/// only so that the caller needn't keep the group's state locked while it asks for memory.
pub struct Sequencer<T> {
    queue: Vec<Queued<T>>,
    shares: Shares,
    /// These are of the last [`Sequencer::examine`].
    now: Duration,
    has_blocked_clients: bool,
    are_locks_awaited: bool,
    is_followed: bool,
}

impl<T> Default for Sequencer<T> {
    fn default() -> Self {
        Sequencer {
            queue: Vec::new(),
            shares: Shares::default(),
            now: Duration::ZERO,
            has_blocked_clients: false,
            are_locks_awaited: false,
            is_followed: false,
        }
    }
}

impl<T: Sequenced> Sequencer<T> {
    /// Adds the requests that have `arrived`, and finds out for all requests what holds them, except memory and piggybacking.
    pub fn examine(&mut self, arrived: impl Iterator<Item = T>, mut view: View<'_>) {
        let (shard, now) = (view.machine.as_shard(), view.now);
        let mut preview = shard.and_then(Shard::preview);
        self.now = now;
        self.has_blocked_clients = preview.is_some();
        self.are_locks_awaited = view.reads.any || shard.is_some_and(Shard::are_locks_awaited);
        self.is_followed = shard.is_some_and(Shard::is_followed);
        view.turns.begin_examining(view.next_entry, now);
        self.queue.extend(arrived.map(|item| Queued {
            priority: priority_of(item.request(), view.turns, self.has_blocked_clients),
            bulk: self.shares.note_arrival(item.request(), now),
            item,
            arrived: now,
            wait: None,
            behind: None,
        }));
        if !self.queue.is_sorted_by_key(|one| one.priority) {
            // Stable, so requests of one priority stay in the order of their arrival.
            self.queue.sort_by_key(|one| one.priority);
        }
        // A preview costs as much as running a request, and those behind the last one that it may stop don't need it.
        let may_stop = |one: &Queued<T>| Preview::may_stop(one.item.request());
        let last = preview
            .as_ref()
            .and_then(|_| self.queue.iter().rposition(may_stop));
        self.shares.begin_entry(now);
        for (at, one) in self.queue.iter_mut().enumerate() {
            // These have passed all other holds, and the leader has written into them already.
            if matches!(one.hold(), Some(Hold::Memory | Hold::Piggyback)) {
                continue;
            }
            let is_bulky = one.bulk > 0 && one.priority == Priority::Usual;
            let obstacle = if is_bulky && self.shares.holds(now.saturating_sub(one.arrived)) {
                Some((Hold::Share, now + LOOK))
            } else {
                obstacle_to(one, &mut view, preview.as_mut().filter(|_| Some(at) <= last))
            };
            self.shares.take(if obstacle.is_none() { one.bulk } else { 0 });
            one.set(obstacle, now);
        }
        view.turns.end_examining();
    }

    /// Moves the requests that go into the log now to `entry`, in their order. Returns whether memory is full.
    ///
    /// `memory` is `None` if there is plenty. Otherwise it gets the bytes that each request which needs some may add.
    pub fn admit(&mut self, entry: &mut Vec<T>, memory: Option<impl FnOnce(&[u64]) -> Verdict>) -> bool {
        let verdict = self.fit_into(memory);
        self.hold_follow_ups();
        entry.extend(
            self.queue
                .extract_if(.., |one| one.wait.is_none())
                .map(|one| one.item),
        );
        verdict == Verdict::Refuse
    }

    /// Holds the writes that don't fit. All other requests pass, and evictions are among them.
    fn fit_into(&mut self, memory: Option<impl FnOnce(&[u64]) -> Verdict>) -> Verdict {
        let is_next = |one: &Queued<T>| matches!(one.hold(), None | Some(Hold::Memory));
        let verdict = memory.and_then(|memory| {
            let growths = self
                .queue
                .iter()
                .filter(|one| is_next(one))
                .map(|one| one.item.request().growth());
            let growths: Vec<u64> = growths.filter(|growth| *growth > 0).collect();
            (!growths.is_empty()).then(|| memory(&growths))
        });
        let mut grown = 0;
        for one in self.queue.iter_mut().filter(|one| is_next(one)) {
            let waits = match verdict {
                Some(Verdict::Admit(count)) if one.item.request().growth() > 0 => {
                    grown += 1;
                    grown > count
                }
                _ => false,
            };
            one.set(waits.then_some((Hold::Memory, self.now + LOOK)), self.now);
        }
        verdict.unwrap_or(Verdict::Admit(0))
    }

    /// Holds the follow-ups, unless there will be an entry anyway, or somebody may need the locks or the memory that they free.
    fn hold_follow_ups(&mut self) {
        let count = self
            .queue
            .partition_point(|one| one.priority == Priority::FollowUp);
        let (follow_ups, others) = self.queue.split_at_mut(count);
        let linger = if self.is_followed { FOLLOWED_LINGER } else { LINGER };
        let Some(until) = follow_ups.first().map(|first| first.arrived + linger) else {
            return;
        };
        let needs_them =
            |one: &Queued<T>| matches!(one.hold(), None | Some(Hold::BlockedClient | Hold::Memory));
        let is_due = self.are_locks_awaited
            || self.now >= until
            || BATCH_REQUESTS_MAX.is_reached(count)
            || others.iter().any(needs_them);
        for one in follow_ups {
            one.set((!is_due).then_some((Hold::Piggyback, until)), self.now);
        }
    }

    /// When to examine the queue again at the latest. `None` if nothing waits.
    #[must_use]
    pub fn wake_at(&self) -> Option<Duration> {
        self.queue.iter().filter_map(|one| Some(one.wait?.until)).min()
    }

    /// Whether to examine the queue again when [`View::reads`] changes.
    #[must_use]
    pub fn depends_on_reads(&self) -> bool {
        self.holds(Hold::Read) || self.holds(Hold::Piggyback)
    }

    /// Whether to examine the queue again when a turn has ended.
    #[must_use]
    pub fn depends_on_turns(&self) -> bool {
        self.holds(Hold::Turn)
    }

    /// Whether to examine the queue again when a blocked client has begun to wait for a key that a transaction has locked.
    #[must_use]
    pub fn depends_on_blocked_clients(&self) -> bool {
        self.holds(Hold::Piggyback)
    }

    /// Whether no earlier entry may be in flight when the queue is examined: holds follow from the applied state, or wait for that entry.
    #[must_use]
    pub fn depends_on_state(&self) -> bool {
        self.has_blocked_clients || self.holds(Hold::Memory) || self.holds(Hold::Share)
    }

    /// The time of the next timed commit. No entry may have a later one yet.
    #[must_use]
    pub fn next_time(&self) -> Option<Millis> {
        let (next, _) = self.held().find(|(_, hold)| *hold == Hold::Time)?;
        next.request().at()
    }

    /// The requests that wait, in their order.
    pub fn held(&self) -> impl Iterator<Item = (&T, Hold)> {
        self.queue.iter().filter_map(|one| Some((&one.item, one.hold()?)))
    }

    fn holds(&self, wanted: Hold) -> bool {
        self.held().any(|(_, hold)| hold == wanted)
    }
}

fn priority_of(request: &Request, turns: &Turns, has_blocked_clients: bool) -> Priority {
    match request.at() {
        Some(time) => Priority::Timed(time),
        None if request.is_follow_up() => Priority::FollowUp,
        None if turns.is_awaited(request) => Priority::Awaited,
        None if has_blocked_clients && Preview::is_of_called_client(request) => Priority::Awaited,
        None => Priority::Usual,
    }
}

/// What holds the request, and when to look at it again.
fn obstacle_to<T: Sequenced>(
    one: &mut Queued<T>,
    view: &mut View<'_>,
    preview: Option<&mut Preview<'_>>,
) -> Option<(Hold, Duration)> {
    let request = one.item.request_mut();
    if let Priority::Timed(time) = one.priority
        // The clock of a gateway may be far ahead. Its request fails at once instead of timing out.
        && let early @ 1.. = time.saturating_sub(view.entry_time)
        && early <= TIMED_WAIT_MS
        && !mutant::is(Mutant::CommitTimeIgnored)
    {
        return Some((Hold::Time, view.now + Duration::from_millis(early)));
    }
    if let Some(until) = view
        .turns
        .hold_until(request, one.arrived, view.next_entry, view.now)
    {
        if request.is_joined()
            && let Body::Run { terms, .. } = &mut request.body
        {
            terms.options.add(RequestOption::Yield(Yield::Apart));
            return None;
        }
        return Some((Hold::Turn, until));
    }
    if let Some(until) = view
        .reads
        .hold_until(request, one.arrived, view.machine, view.now)
    {
        return Some((Hold::Read, until));
    }
    // Before the preview, which looks at the conditions.
    view.machine.renew_watches(request);
    let is_behind = precedence::is_behind(request, &mut one.behind, preview?);
    is_behind.then_some((Hold::BlockedClient, view.now + LOOK))
}
