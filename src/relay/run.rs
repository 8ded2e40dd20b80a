//! Connects, waits for the slot, and starts again after each outage.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::metrics::{self, Metrics};
use crate::postgres::connection::Connection;
use crate::postgres::outbox::ScanTimeout;
use crate::postgres::slot::Slot;
use crate::worker::{Shared, Worker};
use crate::{Relay, recovery, session, setup};

/// How often a standby looks at the slot.
const STANDBY_POLL: Duration = Duration::from_millis(500);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl Relay {
    /// Runs until an error that no retry can mend. Dropping it at any moment is safe.
    ///
    /// `connect` makes a client with [`client_options`](crate::client_options). It is called again after each outage, since a recovered
    /// cluster needs a new client.
    pub async fn run(
        &self,
        connect: impl AsyncFn() -> Result<Client>,
        metrics_address: Option<&str>,
    ) -> Error {
        let metrics = Arc::new(Mutex::new(Metrics::new()));
        let address = metrics_address.unwrap_or_default();
        tokio::select! {
            biased;
            Err(e) = metrics::serve(address, self.name.clone(), Arc::clone(&metrics)), if metrics_address.is_some() => {
                Error::Fatal(format!("cannot serve metrics at {address}: {e}. Pass a free HOST:PORT to --metrics"))
            }
            error = self.keep_trying(&connect, &metrics) => error,
        }
    }

    async fn keep_trying(
        &self,
        connect: &impl AsyncFn() -> Result<Client>,
        metrics: &Mutex<Metrics>,
    ) -> Error {
        let (mut has_worked, mut pause, mut scan_timeout) = (false, PAUSE_MIN, ScanTimeout::default());
        loop {
            let begun = Instant::now();
            let Err(error) = self
                .attempt(connect, metrics, &mut has_worked, &mut scan_timeout)
                .await;
            metrics.lock().is_active = false;
            match error {
                Error::Refused(_) if !has_worked => return error,
                Error::Temporary(why) | Error::Refused(why) => metrics.lock().note_retry(why),
                Error::Gap(_) | Error::Fatal(_) => return error,
            }
            pause = if begun.elapsed() > PAUSE_MAX {
                PAUSE_MIN
            } else {
                PAUSE_MAX.min(pause * 2)
            };
            sleep(pause).await;
        }
    }

    async fn attempt(
        &self,
        connect: &impl AsyncFn() -> Result<Client>,
        metrics: &Mutex<Metrics>,
        has_worked: &mut bool,
        scan_timeout: &mut ScanTimeout,
    ) -> Result<Infallible> {
        let name = &self.name;
        let mut postgres = Connection::for_replication(&self.url).await?;
        setup::refuse_version_0_3(&mut postgres).await?;
        postgres.progress(name).await?;
        // Before the cluster is asked: what piles up in PostgreSQL matters most while that is down.
        self.measure(&mut postgres, metrics).await?;
        let client = timeout(CONNECT_TIMEOUT, connect())
            .await
            .map_err(|_| crate::cluster::silent())??;
        let mut cluster = Cluster::new(client, name);
        loop {
            // Only a relay that reaches the cluster takes the slot.
            let letters = cluster.dead_letters().await?;
            let (slot, skipped) = self.measure(&mut postgres, metrics).await?;
            metrics.lock().dead_letters = letters + skipped;
            if slot.is_none() {
                // Fails if this is a copy of a database beside it, which may still be in use.
                postgres.has_slot(name).await?;
            }
            // After the slot, since this is set before one is created.
            let is_slot_new = postgres.progress(name).await?.is_slot_new;
            *has_worked = true;
            if slot.as_ref().is_some_and(|slot| slot.holder.is_some()) {
                metrics.lock().is_active = false;
                metrics.lock().note_lag(Duration::ZERO);
                metrics.lock().note_state("standby: another relay holds the slot");
                sleep(STANDBY_POLL).await;
                continue;
            }
            let shared = Shared::new(name, &mut postgres, &cluster, metrics).await?;
            let mut worker = Worker::new(&shared, &mut cluster, scan_timeout).await?;
            match slot {
                None => self.replace_slot(&shared, &mut worker).await?,
                Some(slot) if is_slot_new => recovery::catch_up(&shared, &mut worker, slot.confirmed).await?,
                Some(_) => session::run(self, &shared, &mut worker).await?,
            }
        }
    }

    /// Returns the slot, and how many commits are skipped.
    async fn measure(
        &self,
        postgres: &mut Connection,
        metrics: &Mutex<Metrics>,
    ) -> Result<(Option<Slot>, u64)> {
        let slot = postgres.slot(&self.name).await?;
        let (bytes, skipped) = postgres.measure_outbox(&self.name).await?;
        let mut metrics = metrics.lock();
        metrics.outbox_bytes = bytes;
        if let Some(slot) = &slot {
            metrics.note_slot(slot, slot.confirmed);
        }
        Ok((slot, skipped))
    }
}
