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
use crate::{Relay, session};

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
        let (mut has_worked, mut pause) = (false, PAUSE_MIN);
        loop {
            let begun = Instant::now();
            let Err(error) = self.attempt(connect, metrics, &mut has_worked).await;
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
    ) -> Result<Infallible> {
        let mut postgres = Connection::for_replication(&self.url).await?;
        postgres.require_installed(&self.name).await?;
        // Before the cluster is asked: retained WAL matters most while that is down.
        let slot = postgres.slot(&self.name).await?;
        metrics.lock().note_slot(&slot, slot.confirmed);
        let client = timeout(CONNECT_TIMEOUT, connect())
            .await
            .map_err(|_| crate::cluster::silent())??;
        let mut cluster = Cluster::new(client, &self.name);
        loop {
            // Only a relay that reaches the cluster takes the slot.
            let dead_letters = cluster.dead_letters().await?;
            let slot = postgres.slot(&self.name).await?;
            metrics.lock().dead_letters = dead_letters;
            metrics.lock().note_slot(&slot, slot.confirmed);
            *has_worked = true;
            if slot.holder.is_none() {
                session::run(self, &mut postgres, &mut cluster, metrics).await?;
                continue;
            }
            metrics.lock().is_active = false;
            metrics.lock().note_lag(Duration::ZERO);
            metrics.lock().note_state("standby: another relay holds the slot");
            sleep(STANDBY_POLL).await;
        }
    }
}
