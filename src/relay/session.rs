//! The time in which this relay holds the slot. One loop reads the stream, one watches the slot, and one works off the queue. So PostgreSQL
//! hears from the relay while the cluster is slow, and the next batch gathers while one is in flight.
//!
//! If `synchronous_standby_names` matches the relay, as `*` does, a confirmation on the stream would make it a synchronous standby: commits
//! would wait for the relay, which waits for them to be visible. PostgreSQL never chooses a standby that has confirmed nothing. So the
//! relay then ends its stream from time to time, and advances the slot by SQL.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use crate::Relay;
use crate::error::{Error, Result};
use crate::postgres::outbox::Scope;
use crate::postgres::slot::Slot;
use crate::postgres::stream::{Event, Stream};
use crate::wal::{Header, Lsn, Snapshot};
use crate::worker::{ACTIVE, Shared, Worker};

/// How often the slot is looked at and confirmed.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);
const ADVANCE_BY_SQL_EVERY: Duration = Duration::from_secs(10);
/// By then, a commit with `synchronous_commit = off` is in the flushed WAL.
const FLUSH_DELAY: Duration = Duration::from_secs(2);
/// The pause after a search is so many times as long as it has taken.
const SEARCH_PAUSES: u32 = 20;

/// The steps of looking for commits that the slot won't announce: those of a loaded dump, and those that are no longer skipped.
enum Lookout {
    /// Until this time.
    Pause(Instant),
    /// For the commits of a snapshot to be flushed.
    Flush(Snapshot, Instant),
    /// For the queue to finish what the slot has announced before this position. What is left of the snapshot then, the slot lacks.
    Queue(Snapshot, Lsn),
}

struct Session<'a, 'b> {
    shared: &'a Shared<'b>,
    has_commits: Notify,
    has_room: Notify,
}

/// Takes the slot and applies its commits. `Ok` asks for a new session at once.
pub(crate) async fn run(relay: &Relay, shared: &Shared<'_>, worker: &mut Worker<'_, '_>) -> Result<()> {
    let name = &relay.name;
    let mut stream = Stream::start(relay).await?;
    let session = Session {
        shared,
        has_commits: Notify::new(),
        has_room: Notify::new(),
    };
    let pid = stream.pid;
    let slot = session.look_at_slot(pid).await?;
    shared.metrics.lock().is_active = true;
    shared.metrics.lock().note_state(ACTIVE);
    let ended = tokio::select! {
        biased;
        Err(error) = session.read(&mut stream, slot.is_synchronous) => Err(error),
        // With the lock, no other loop is dropped in the middle of a query.
        locked = async { session.watch(pid, &slot).await?; Ok(shared.postgres.lock().await) } => locked,
        Err(error) = session.work(worker) => Err(error),
    };
    let mut postgres = match ended {
        Err(error) if stream.is_unreadable() => {
            drop(stream);
            relay.discard_slot().await?;
            return Err(error);
        }
        ended => ended?,
    };
    stream.stop().await?;
    let lsn = *shared.confirmable.lock();
    let advance = format!(
        "SELECT pg_replication_slot_advance(slot_name, '{lsn}') FROM pg_replication_slots \
         WHERE slot_name = '{name}' AND NOT active AND confirmed_flush_lsn < '{lsn}'"
    );
    postgres.query(&advance).await.map(drop)
}

impl Session<'_, '_> {
    /// Fills the queue and confirms.
    async fn read(&self, stream: &mut Stream, is_synchronous: bool) -> Result<Infallible> {
        let (queue, mut ticks) = (&self.shared.queue, interval(CONFIRM_EVERY));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut header = None::<Header>;
        loop {
            // One read from the socket can hold thousands of events.
            tokio::task::coop::consume_budget().await;
            let is_full = queue.lock().is_full();
            let event = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let lsn = *self.shared.confirmable.lock();
                    stream.report((!is_synchronous).then_some(lsn)).await?;
                    continue;
                }
                () = self.has_room.notified(), if is_full => continue,
                event = stream.next(), if !is_full => event?,
            };
            match event {
                Event::Begin(next) => header = Some(next),
                // Any role can write a message, but only about its own transaction does it count.
                Event::Emitted(id) => {
                    if let Some(header) = header.filter(|header| header.xid == id.xid as u32) {
                        queue.lock().announce(id, header);
                        self.has_commits.notify_one();
                    }
                }
                Event::Commit(end) => {
                    header = None;
                    queue.lock().reach(end);
                }
                // Within a transaction, it may already be past that commit.
                Event::Progress(lsn) if header.is_none() => queue.lock().reach(lsn),
                Event::Progress(_) => {}
            }
        }
    }

    /// Measures. Returns when the stream has to begin again.
    async fn watch(&self, pid: u32, first: &Slot) -> Result<()> {
        let (begun, mut earlier_wal_end) = (Instant::now(), first.wal_end);
        loop {
            let slot = self.look_at_slot(pid).await?;
            self.measure(&slot, earlier_wal_end);
            earlier_wal_end = slot.wal_end;
            // A commit that takes longer than this interval must still get through.
            let has_advanced =
                *self.shared.confirmable.lock() > slot.confirmed && !self.shared.queue.lock().has_found();
            let is_due = slot.is_synchronous && has_advanced && begun.elapsed() >= ADVANCE_BY_SQL_EVERY;
            if is_due || slot.is_synchronous != first.is_synchronous {
                return Ok(());
            }
            sleep(CONFIRM_EVERY).await;
        }
    }

    /// Also notices what a silent or unread stream doesn't tell: that it has timed out, or that PostgreSQL wants to shut down.
    async fn look_at_slot(&self, pid: u32) -> Result<Slot> {
        let slot = self.shared.postgres.lock().await.slot(self.shared.name).await?;
        let own = slot.filter(|slot| slot.holder == Some(pid));
        own.ok_or_else(|| Error::Temporary("PostgreSQL has ended this relay's stream".into()))
    }

    fn measure(&self, slot: &Slot, earlier_wal_end: Lsn) {
        let (queue, mut metrics) = (self.shared.queue.lock(), self.shared.metrics.lock());
        metrics.note_slot(slot, queue.finished());
        match queue.first() {
            Some((_, time)) => {
                metrics.note_lag(Duration::from_micros((slot.now - time).max(0).unsigned_abs()));
            }
            None if queue.finished() >= earlier_wal_end => metrics.note_lag(Duration::ZERO),
            // PostgreSQL is behind with decoding. Without a measurement, the lag grows.
            None => {}
        }
        metrics.explain_lag(match queue.first() {
            Some(_) => "commits wait. See `quorate relay status`",
            None => "waiting for PostgreSQL to send its WAL. See pg_stat_replication",
        });
    }

    async fn work(&self, worker: &mut Worker<'_, '_>) -> Result<Infallible> {
        let mut lookout = Lookout::Pause(Instant::now());
        loop {
            self.has_room.notify_one();
            lookout = self.look_out(lookout, worker).await?;
            if !worker.step().await? {
                tokio::select! {
                    () = self.has_commits.notified() => {}
                    () = sleep_until(worker.next_tidy) => {}
                }
            }
        }
    }

    async fn look_out(&self, lookout: Lookout, worker: &mut Worker<'_, '_>) -> Result<Lookout> {
        let (now, Shared { postgres, queue, .. }) = (Instant::now(), self.shared);
        Ok(match lookout {
            Lookout::Pause(until) if now >= until && !queue.lock().has_found() => {
                let snapshot = postgres
                    .lock()
                    .await
                    .query("SELECT pg_current_snapshot()")
                    .await?;
                Lookout::Flush(snapshot.get(0)?, now + FLUSH_DELAY)
            }
            Lookout::Flush(snapshot, until) if now >= until => {
                let end = postgres
                    .lock()
                    .await
                    .query("SELECT pg_current_wal_flush_lsn()")
                    .await?;
                Lookout::Queue(snapshot, end.get(0)?)
            }
            Lookout::Queue(snapshot, end) if queue.lock().finished() >= end => {
                worker.search(Scope::Ended(&snapshot), false).await?;
                Lookout::Pause(now + now.elapsed() * SEARCH_PAUSES)
            }
            waiting => waiting,
        })
    }
}
