//! What a relay tells its operator: metrics for Prometheus, and a log line for each change of its state.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use parking_lot::Mutex;
use quorate_base::prometheus::{self, Page, labels};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::Name;
use crate::postgres::slot::Slot;
use crate::wal::Lsn;

/// The lag is measured every second. If that stops for this long, the time since then counts as lag.
const OUTDATED: Duration = Duration::from_secs(2);
const LONG_LAG: Duration = Duration::from_secs(10);

pub(crate) struct Metrics {
    pub is_active: bool,
    pub transactions: u64,
    pub dead_letters: u64,
    pub outbox_bytes: u64,
    /// In seconds since 1970.
    pub last_rewind: u64,
    retries: u64,
    lag: Duration,
    lag_measured: Instant,
    is_behind: bool,
    lag_bytes: u64,
    retained_bytes: u64,
    /// The last state that was logged.
    state: String,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        Metrics {
            is_active: false,
            transactions: 0,
            dead_letters: 0,
            outbox_bytes: 0,
            last_rewind: 0,
            retries: 0,
            lag: Duration::ZERO,
            lag_measured: Instant::now(),
            is_behind: false,
            lag_bytes: 0,
            retained_bytes: 0,
            state: String::new(),
        }
    }

    pub(crate) fn note_slot(&mut self, slot: &Slot, finished: Lsn) {
        self.lag_bytes = slot.wal_end.0.saturating_sub(finished.0);
        self.retained_bytes = slot.wal_end.0.saturating_sub(slot.restart.0);
    }

    pub(crate) fn note_lag(&mut self, lag: Duration) {
        (self.lag, self.lag_measured) = (lag, Instant::now());
    }

    pub(crate) fn note_state(&mut self, state: &str) {
        if self.state != state {
            tracing::info!("{state}");
            self.state = state.into();
        }
    }

    pub(crate) fn note_retry(&mut self, why: String) {
        self.retries += 1;
        if self.state != why {
            tracing::warn!("retrying: {}", why.replace('\n', ". "));
            self.state = why;
        }
    }

    fn lag(&self) -> Duration {
        let unmeasured = Some(self.lag_measured.elapsed()).filter(|time| *time > OUTDATED);
        self.lag + unmeasured.unwrap_or_default()
    }

    /// Logs when the lag has become long, and when that is over.
    pub(crate) fn explain_lag(&mut self, cause: &str) {
        let is_behind = self.lag() > LONG_LAG;
        match (std::mem::replace(&mut self.is_behind, is_behind), is_behind) {
            (false, true) => tracing::warn!("more than {LONG_LAG:?} behind: {cause}"),
            (true, false) => tracing::info!("less than {LONG_LAG:?} behind again"),
            _ => {}
        }
    }

    fn render(&self, relay: &Name) -> String {
        let (mut page, name) = (Page::default(), labels(&[("name", &relay.to_string())]));
        let sample = |value: u64| [(name.clone(), value)];
        page.gauges(
            "quorate_relay_active",
            "Whether this relay applies commits",
            sample(self.is_active.into()),
        );
        page.gauges(
            "quorate_relay_lag_seconds",
            "Age of the oldest commit that may be waiting",
            [(name.clone(), self.lag().as_secs_f64())],
        );
        page.gauges(
            "quorate_relay_lag_bytes",
            "WAL that is not applied yet",
            sample(self.lag_bytes),
        );
        page.gauges(
            "quorate_relay_retained_wal_bytes",
            "WAL that PostgreSQL keeps for the slot",
            sample(self.retained_bytes),
        );
        page.gauges(
            "quorate_relay_outbox_bytes",
            "Disk space of the outbox",
            sample(self.outbox_bytes),
        );
        page.counters(
            "quorate_relay_transactions_total",
            "SQL transactions applied, including failed ones",
            sample(self.transactions),
        );
        page.gauges(
            "quorate_relay_dead_letters",
            "Entries in the dead-letter stream, and skipped commits",
            sample(self.dead_letters),
        );
        page.counters(
            "quorate_relay_retries_total",
            "Retries after errors of PostgreSQL or the cluster",
            sample(self.retries),
        );
        page.gauges(
            "quorate_relay_last_rewind_timestamp_seconds",
            "When this relay last found PostgreSQL at an earlier state, or 0",
            sample(self.last_rewind),
        );
        page.into_text()
    }
}

pub(crate) async fn serve(address: &str, name: Name, metrics: Arc<Mutex<Metrics>>) -> std::io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr()?);
    let page = move || {
        std::future::ready((
            [(CONTENT_TYPE, prometheus::CONTENT_TYPE)],
            metrics.lock().render(&name),
        ))
    };
    axum::serve(listener, axum::Router::new().route("/metrics", get(page))).await
}
