//! Goes on without a slot: applies what searches of the outbox find, while a new slot is created.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::postgres::outbox::Scope;
use crate::wal::Lsn;
use crate::worker::{Shared, Worker};
use crate::{Relay, requirements};

const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(50);
const CREATE_PAUSE: Duration = Duration::from_secs(5);
/// A new slot waits for all open transactions.
const CREATE_TIMEOUT: Duration = Duration::from_secs(3600);

impl Relay {
    /// Returns when there is a slot again.
    pub(crate) async fn replace_slot(&self, shared: &Shared<'_>, worker: &mut Worker<'_, '_>) -> Result<()> {
        tracing::warn!(
            "the slot '{}' is lost. Creating a new one, and applying commits in the order of their last commands",
            self.name
        );
        shared.metrics.lock().is_active = true;
        let is_created = Cell::new(false);
        let create = async {
            while let Err(error) = self.create_slot().await {
                tracing::warn!("cannot create the slot: {}", error.to_string().replace('\n', " "));
                sleep(CREATE_PAUSE).await;
            }
            is_created.set(true);
            Ok(())
        };
        let poll = async {
            let mut is_first = true;
            while !is_created.get() {
                let begun = Instant::now();
                let has_found = worker.search(Scope::All, std::mem::take(&mut is_first)).await?;
                let took = begun.elapsed();
                while worker.step().await? {}
                shared.metrics.lock().note_lag(begun.elapsed());
                if !has_found {
                    sleep(SEARCH_PAUSE_MIN.max(took * 4)).await;
                }
            }
            Result::Ok(())
        };
        tokio::try_join!(create, poll).map(drop)
    }

    async fn create_slot(&self) -> Result<()> {
        let mut postgres = Connection::for_sql(&self.url).await?;
        postgres.lock_administration(CREATE_TIMEOUT).await?;
        // Meanwhile, another relay may have created the slot, or this name may have been uninstalled.
        postgres.progress(&self.name).await?;
        if postgres.slot(&self.name).await?.is_none() {
            let has_slot = postgres.has_slot(&self.name).await?;
            requirements::check(&mut postgres, has_slot).await?;
            postgres.create_slot(&self.name).await?;
        }
        Ok(())
    }

    /// Drops a slot that can't be read. Its stream has failed, and is about to free it.
    pub(crate) async fn discard_slot(&self) -> Result<()> {
        let mut postgres = Connection::for_replication(&self.url).await?;
        let dropped = postgres
            .query(&format!("DROP_REPLICATION_SLOT \"{}\" WAIT", self.name))
            .await;
        dropped
            .map(drop)
            .map_err(|error| Error::Temporary(format!("cannot drop the unreadable slot: {error}")))
    }
}

/// Applies the commits that are older than a new slot, which begins at `start`. They must come before those that it announces.
pub(crate) async fn catch_up(shared: &Shared<'_>, worker: &mut Worker<'_, '_>, start: Lsn) -> Result<()> {
    // The invalidations of skipped commits are made once.
    let mut is_first = true;
    while worker
        .search(Scope::Before(start), std::mem::take(&mut is_first))
        .await?
    {
        shared.metrics.lock().is_active = true;
        while worker.step().await? {}
        worker.tidy().await?;
    }
    let sql = format!(
        "UPDATE quorate.progress SET is_slot_new = false WHERE name = '{}'",
        shared.name
    );
    shared.postgres.lock().await.query(&sql).await.map(drop)
}
