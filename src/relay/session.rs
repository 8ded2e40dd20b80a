//! The time in which this relay holds the slot. One loop talks to the stream and one to the cluster, so that PostgreSQL hears from the
//! relay while the cluster is slow, and the next batch gathers while one is in flight.
//!
//! If `synchronous_standby_names` matches the relay, as `*` does, a confirmation on the stream would make it a synchronous standby: commits
//! would wait for the relay, which waits for them to be visible. PostgreSQL never chooses a standby that has confirmed nothing. So the
//! relay then ends its stream from time to time, and advances the slot by SQL.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use crate::batch::Batch;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::metrics::Metrics;
use crate::position::Lsn;
use crate::postgres::connection::Connection;
use crate::postgres::slot::Slot;
use crate::postgres::stream::Stream;
use crate::queue::{Outcome, Queue, Settled};
use crate::{Name, Relay};

/// How often the slot is looked at and confirmed.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);
const ADVANCE_BY_SQL_EVERY: Duration = Duration::from_secs(10);
/// How often the position is checked, and moved over WAL without commands.
const IDLE_EVERY: Duration = Duration::from_secs(2);
/// After so long without an answer from the cluster, a standby may do better.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
const VISIBILITY_PAUSE_MAX: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
const ACTIVE: &str = "active: applying commits";

struct Session<'a> {
    name: &'a Name,
    postgres: tokio::sync::Mutex<&'a mut Connection>,
    metrics: &'a Mutex<Metrics>,
    queue: Mutex<Queue>,
    has_commits: Notify,
    has_room: Notify,
}

/// Takes the slot and applies its commits. `Ok` asks for a new session at once.
pub(crate) async fn run(
    relay: &Relay,
    postgres: &mut Connection,
    cluster: &mut Cluster,
    metrics: &Mutex<Metrics>,
) -> Result<()> {
    let name = &relay.name;
    let mut stream = Stream::start(relay).await?;
    // Nobody else can advance the slot now, so this is where the stream begins.
    let slot = postgres.slot(name).await?;
    let stored = cluster.position().await?;
    let history = postgres.history().await?;
    let stored = history.check(slot.confirmed, stored)?;
    metrics.lock().is_active = true;
    metrics.lock().note_state(ACTIVE);
    let session = Session {
        name,
        postgres: tokio::sync::Mutex::new(postgres),
        metrics,
        queue: Mutex::new(Queue::new(name.clone(), history.timeline, slot.confirmed, stored)),
        has_commits: Notify::new(),
        has_room: Notify::new(),
    };
    let mut postgres = tokio::select! {
        // With the lock, the other loop isn't dropped in the middle of a query.
        locked = async { session.read(&mut stream, slot).await?; Result::Ok(session.postgres.lock().await) } => locked?,
        Err(error) = session.apply(cluster) => return Err(error),
    };
    stream.stop().await?;
    let lsn = session.queue.lock().confirmable();
    let advance = format!(
        "SELECT pg_replication_slot_advance(slot_name, '{lsn}') FROM pg_replication_slots \
         WHERE slot_name = '{name}' AND NOT active AND confirmed_flush_lsn < '{lsn}'"
    );
    postgres.query(&advance).await.map(drop)
}

impl Session<'_> {
    /// Fills the queue and confirms. Returns when the slot has to be advanced by SQL.
    async fn read(&self, stream: &mut Stream, mut last: Slot) -> Result<()> {
        let (begun, mut ticks) = (Instant::now(), interval(CONFIRM_EVERY));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                never = self.fill(stream) => match never? {},
            }
            let slot = self.look_at_slot(stream).await?;
            self.measure(&slot, last.wal_end);
            let lsn = self.queue.lock().confirmable();
            let is_due = begun.elapsed() >= ADVANCE_BY_SQL_EVERY && lsn > slot.confirmed;
            if slot.is_synchronous && (is_due || !last.is_synchronous) {
                return Ok(());
            }
            stream.report((!slot.is_synchronous).then_some(lsn)).await?;
            last = slot;
        }
    }

    /// May be dropped and called again.
    async fn fill(&self, stream: &mut Stream) -> Result<Infallible> {
        loop {
            while self.queue.lock().is_full() {
                self.has_room.notified().await;
            }
            // One read from the socket can hold thousands of events.
            tokio::task::coop::consume_budget().await;
            let event = stream.next().await?;
            let mut queue = self.queue.lock();
            queue.receive(event)?;
            if queue.oldest().is_some() {
                self.has_commits.notify_one();
            }
        }
    }

    /// Also notices what a silent or unread stream doesn't tell: that it has timed out, or that PostgreSQL wants to shut down.
    async fn look_at_slot(&self, stream: &Stream) -> Result<Slot> {
        let mut postgres = self.postgres.lock().await;
        let slot = postgres.slot(self.name).await?;
        if slot.holder != Some(stream.pid) {
            return Err(Error::Temporary(
                "PostgreSQL has ended this relay's stream".into(),
            ));
        }
        if postgres.query("SELECT prefix FROM quorate.secret").await?.text(0) != stream.prefix {
            return Err(Error::Temporary("the schema quorate was replaced".into()));
        }
        Ok(slot)
    }

    fn measure(&self, slot: &Slot, earlier_wal_end: Lsn) {
        let (queue, mut metrics) = (self.queue.lock(), self.metrics.lock());
        metrics.note_slot(slot, queue.finished());
        match queue.oldest() {
            Some(time) => metrics.note_lag(Duration::from_micros((slot.now - time).max(0).unsigned_abs())),
            None if queue.finished() >= earlier_wal_end => metrics.note_lag(Duration::ZERO),
            // PostgreSQL is behind with decoding. Without a measurement, the lag grows.
            None => {}
        }
        metrics.explain_lag(match queue.oldest() {
            Some(_) => "commits wait for the cluster, or for a synchronous standby to make them visible",
            None => "waiting for PostgreSQL to send its WAL. See pg_stat_replication",
        });
    }

    async fn apply(&self, cluster: &mut Cluster) -> Result<Infallible> {
        let (mut next_check, mut answered) = (Instant::now() + IDLE_EVERY, Instant::now());
        let (mut invisible, mut stuck) = (Duration::ZERO, Duration::ZERO);
        loop {
            self.has_room.notify_one();
            let batch = if Instant::now() >= next_check {
                let batch = self.check(cluster).await?;
                next_check = Instant::now() + IDLE_EVERY;
                batch
            } else if self.queue.lock().oldest().is_some() {
                let snapshot = self.postgres.lock().await.snapshot().await?;
                let batch = self.queue.lock().batch(&snapshot);
                back_off(batch.is_none(), &mut invisible, VISIBILITY_PAUSE_MAX).await;
                batch
            } else {
                tokio::select! {
                    () = self.has_commits.notified() => None,
                    () = sleep_until(next_check) => None,
                }
            };
            let Some(batch) = batch else { continue };
            if stuck.is_zero() {
                answered = Instant::now();
            }
            let outcome = cluster.apply(&batch).await;
            match &outcome {
                Outcome::Unsure(why) if answered.elapsed() > GIVE_UP_AFTER => {
                    return Err(Error::Temporary(format!(
                        "gave up the slot, since writes to the cluster fail: {why}"
                    )));
                }
                Outcome::Unsure(_) => {}
                _ => answered = Instant::now(),
            }
            back_off(self.settle(&batch, outcome)?, &mut stuck, RETRY_PAUSE_MAX).await;
        }
    }

    /// Notices a restored cluster even if there is nothing to write.
    async fn check(&self, cluster: &Cluster) -> Result<Option<Batch>> {
        let (stored, dead_letters) = tokio::try_join!(cluster.position(), cluster.dead_letters())?;
        self.metrics.lock().dead_letters = dead_letters;
        let mut queue = self.queue.lock();
        queue.observe(stored)?;
        // Commits that wait move the position themselves.
        Ok(queue.idle_batch().filter(|_| queue.oldest().is_none()))
    }

    /// Returns whether the relay is stuck.
    fn settle(&self, batch: &Batch, outcome: Outcome) -> Result<bool> {
        let mut metrics = self.metrics.lock();
        if matches!(outcome, Outcome::Applied | Outcome::Moved(_)) {
            metrics.note_state(ACTIVE);
        }
        let commits = match self.queue.lock().settle(batch, outcome)? {
            Settled::Done(commits) => commits,
            Settled::Stuck(why) => {
                metrics.note_retry(why);
                return Ok(true);
            }
        };
        for commit in commits {
            metrics.transactions += u64::from(!commit.is_chunk());
            if commit.failure.is_some() {
                metrics.dead_letters += 1;
                // The reason may quote values, which don't belong in a log.
                let (xid, key) = (commit.header.xid, self.name.dead_letters_key());
                tracing::warn!(
                    "the commands of transaction {xid} have failed. The stream {key} has them, with the reason"
                );
            }
        }
        Ok(false)
    }
}

/// Waits twice as long after each failure in a row.
async fn back_off(has_failed: bool, pause: &mut Duration, most: Duration) {
    if has_failed {
        *pause = (*pause * 2).clamp(most / 50, most);
        sleep(*pause).await;
    } else {
        *pause = Duration::ZERO;
    }
}
