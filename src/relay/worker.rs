//! Moves the commits of the queue from the outbox to the cluster, and deletes their rows afterwards.

use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::batch::Batch;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::ledger::{Census, Id, Ledger};
use crate::metrics::Metrics;
use crate::postgres::connection::{Connection, literal};
use crate::postgres::outbox::{Outbox, ScanTimeout, Scope, Search};
use crate::postgres::progress::Progress;
use crate::queue::{Outcome, Queue};
use crate::wal::Lsn;
use crate::{Name, requirements};

const TIDY_EVERY: Duration = Duration::from_secs(1);
/// A relay that gets no answer from the cluster for this time releases the slot, since a standby relay may still reach it.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
const VISIBILITY_PAUSE_MAX: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
pub(crate) const ACTIVE: &str = "active: applying commits";

/// What the loops of a session share.
pub(crate) struct Shared<'a> {
    pub name: &'a Name,
    pub postgres: tokio::sync::Mutex<&'a mut Connection>,
    pub metrics: &'a Mutex<Metrics>,
    pub queue: Mutex<Queue>,
    /// The slot may forget the commits before this, since `quorate.progress` has them.
    pub confirmable: Mutex<Lsn>,
}

pub(crate) struct Worker<'a, 'b> {
    shared: &'a Shared<'b>,
    cluster: &'a mut Cluster,
    scan_timeout: &'a mut ScanTimeout,
    /// What each name has noted in `quorate.progress`.
    noted: Vec<Ledger>,
    pub next_tidy: Instant,
    /// Why the first commit isn't applied.
    obstacle: String,
    answered: Instant,
    /// The pauses while the first commit isn't visible, and while the cluster doesn't take it.
    invisible: Duration,
    stuck: Duration,
}

/// Calls a method of the [`Outbox`], with the connection locked meanwhile.
macro_rules! outbox {
    ($worker:ident.$($call:tt)*) => {{
        let mut postgres = $worker.shared.postgres.lock().await;
        Outbox { postgres: &mut postgres, scan_timeout: $worker.scan_timeout, name: $worker.shared.name }.$($call)*.await
    }};
}

impl<'a> Shared<'a> {
    /// Begins at the cluster's ledger, if that fits the database.
    pub(crate) async fn new(
        name: &'a Name,
        postgres: &'a mut Connection,
        cluster: &Cluster,
        metrics: &'a Mutex<Metrics>,
    ) -> Result<Shared<'a>> {
        let progress = postgres.progress(name).await?;
        let ledger = Ledger::check(cluster.ledger().await?, &progress.id, progress.ledger.as_ref())?;
        // Read again, since another relay may have noted more meanwhile.
        if ledger.noted > progress.version() && ledger.noted > postgres.progress(name).await?.version() {
            tracing::warn!(
                "PostgreSQL is at an earlier state: it was restored, or has failed over to a standby that was behind. The relay goes on, \
                 but the cluster may have jobs and cached values of rows that no longer exist. Delete the cached keys"
            );
            metrics.lock().last_rewind = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        }
        Ok(Shared {
            name,
            postgres: tokio::sync::Mutex::new(postgres),
            metrics,
            queue: Mutex::new(Queue::new(name.clone(), quorate_host::random_u64(), ledger)),
            confirmable: Mutex::default(),
        })
    }
}

impl<'a, 'b> Worker<'a, 'b> {
    pub(crate) async fn new(
        shared: &'a Shared<'b>,
        cluster: &'a mut Cluster,
        scan_timeout: &'a mut ScanTimeout,
    ) -> Result<Worker<'a, 'b>> {
        let mut worker = Worker {
            shared,
            cluster,
            scan_timeout,
            noted: Vec::new(),
            next_tidy: Instant::now(),
            obstacle: String::new(),
            answered: Instant::now(),
            invisible: Duration::ZERO,
            stuck: Duration::ZERO,
        };
        worker.tidy().await?;
        Ok(worker)
    }

    /// Adds commits from the outbox to the queue. Returns whether it has found any.
    pub(crate) async fn search(&mut self, scope: Scope<'_>, takes_skipped: bool) -> Result<bool> {
        let ledger = &self.shared.queue.lock().ledger().clone();
        let search = Search {
            scope,
            ledger,
            noted: &self.noted,
            takes_skipped,
        };
        let found = outbox!(self.search(search))?;
        self.shared.queue.lock().add_found(&found);
        Ok(!found.is_empty())
    }

    /// Does the next piece of work. Returns false if no commit waits.
    pub(crate) async fn step(&mut self) -> Result<bool> {
        if Instant::now() >= self.next_tidy {
            self.tidy().await?;
        }
        let queue = &self.shared.queue;
        let wanted = queue.lock().wanted();
        if let Some((ids, after)) = wanted {
            let page = outbox!(self.page(&ids, after))?;
            let is_visible = queue.lock().read(ids.len(), page);
            if !is_visible && self.invisible == VISIBILITY_PAUSE_MAX {
                self.note_obstacle("its COMMIT hasn't ended, and probably waits for a synchronous standby");
            }
            back_off(!is_visible, &mut self.invisible, VISIBILITY_PAUSE_MAX).await;
        }
        let Some(questions) = queue.lock().questions() else {
            return Ok(queue.lock().first().is_some());
        };
        let census = outbox!(self.census(&questions))?;
        let batch = queue.lock().batch(&census);
        self.send(&batch, &census).await?;
        Ok(true)
    }

    async fn send(&mut self, batch: &Batch, census: &Census) -> Result<()> {
        // Before later commits pass them, so that no crash can hide that they have failed.
        for (id, reason) in &batch.to_skip {
            outbox!(self.skip(*id, reason))?;
            tracing::warn!(
                "the commands of transaction {} have failed, and stay in the outbox. See `quorate relay status`",
                id.xid
            );
        }
        if self.stuck.is_zero() {
            self.answered = Instant::now();
        }
        let outcome = if batch.is_empty() {
            Outcome::Applied
        } else {
            self.cluster.apply(batch).await
        };
        match &outcome {
            Outcome::Unsure(why) if self.answered.elapsed() > GIVE_UP_AFTER => {
                self.note_obstacle(&format!("cannot write to the cluster: {why}"));
                self.publish_obstacle().await?;
                return Err(Error::Temporary(format!(
                    "gave up the slot, since writes to the cluster fail: {why}"
                )));
            }
            Outcome::Unsure(_) => {}
            _ => self.answered = Instant::now(),
        }
        if outcome == Outcome::Applied {
            self.count(batch);
        }
        let stuck = self.shared.queue.lock().settle(batch, census, outcome)?;
        if let Some(why) = &stuck {
            self.note_obstacle(why);
            self.shared.metrics.lock().note_retry(why.clone());
        }
        back_off(stuck.is_some(), &mut self.stuck, RETRY_PAUSE_MAX).await;
        Ok(())
    }

    fn count(&mut self, batch: &Batch) {
        self.obstacle.clear();
        let mut metrics = self.shared.metrics.lock();
        metrics.note_state(ACTIVE);
        metrics.transactions += batch.applied.len() as u64;
        metrics.dead_letters += batch.dead.len() as u64;
        for Id { xid, .. } in &batch.dead {
            // The reason may quote values, which don't belong in a log.
            let key = self.shared.name.dead_letters_key();
            tracing::warn!(
                "the commands of transaction {xid} have failed. The stream {key} has them, with the reason"
            );
        }
    }

    fn note_obstacle(&mut self, why: &str) {
        if let Some((id, _)) = self.shared.queue.lock().first() {
            self.obstacle = format!("transaction {}: {why}", id.xid);
        }
    }

    async fn publish_obstacle(&self) -> Result<()> {
        let (name, obstacle) = (self.shared.name, literal(&self.obstacle));
        let sql =
            format!("UPDATE quorate.progress SET obstacle = nullif({obstacle}, '') WHERE name = '{name}'");
        self.shared.postgres.lock().await.query(&sql).await.map(drop)
    }

    /// Notes the ledger in PostgreSQL, and then deletes the rows that all names have noted. Also notices a restored cluster or database,
    /// even if there is nothing to write.
    pub(crate) async fn tidy(&mut self) -> Result<()> {
        let Shared {
            name,
            postgres,
            queue,
            ..
        } = self.shared;
        let own = postgres.lock().await.progress(name).await?;
        requirements::watch(&mut **postgres.lock().await).await?;
        // One after the other: with a second connection, a node that hangs would cost two timeouts.
        let (stored, letters) = (self.cluster.ledger().await?, self.cluster.dead_letters().await?);
        let (ledger, finished) = self.observe(&own, stored)?;
        if own.ledger.as_ref() != Some(&ledger) {
            postgres.lock().await.note(name, &ledger).await?;
        }
        if own.obstacle != self.obstacle {
            self.publish_obstacle().await?;
        }
        // Each name reads the others' notes after it has written its own. So the last one to apply a commit sees that all have.
        let all = postgres.lock().await.progress_of_all().await?;
        let Some(own) = all
            .iter()
            .find(|one| one.name == name.0 && one.version() >= ledger.version)
        else {
            return Err(Error::Temporary("the schema quorate was replaced".into()));
        };
        queue.lock().noted = own.version();
        self.noted = all
            .into_iter()
            .map(|one| one.ledger.unwrap_or_default())
            .collect();
        let done = queue.lock().take_done(&self.noted);
        if !done.is_empty() {
            outbox!(self.delete(&done))?;
        }
        *self.shared.confirmable.lock() = finished;
        let (bytes, skipped) = postgres.lock().await.measure_outbox(name).await?;
        let mut metrics = self.shared.metrics.lock();
        (metrics.outbox_bytes, metrics.dead_letters) = (bytes, letters + skipped);
        self.next_tidy = Instant::now() + TIDY_EVERY;
        Ok(())
    }

    /// Returns the current ledger, and a position before which it has all that the slot has announced.
    fn observe(&mut self, own: &Progress, stored: Option<Ledger>) -> Result<(Ledger, Lsn)> {
        let mut queue = self.shared.queue.lock();
        if own.version() < queue.noted {
            return Err(Error::Temporary(
                "the table quorate.progress has gone back".into(),
            ));
        }
        queue.observe(Some(Ledger::check(stored, &own.id, own.ledger.as_ref())?))?;
        if queue.first().is_none() {
            self.obstacle.clear();
        }
        Ok((queue.ledger().clone(), queue.finished()))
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
