//! What a relay tells its operator: metrics for Prometheus, and a log line for each change of its state.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use parking_lot::Mutex;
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
        let metrics: [(&str, &dyn Display, &str); 9] = [
            (
                "active",
                &u8::from(self.is_active),
                "Whether this relay applies commits.",
            ),
            (
                "lag_seconds",
                &self.lag().as_secs_f64(),
                "Age of the oldest commit that may be waiting.",
            ),
            ("lag_bytes", &self.lag_bytes, "WAL that is not applied yet."),
            (
                "retained_wal_bytes",
                &self.retained_bytes,
                "WAL that PostgreSQL keeps for the slot.",
            ),
            ("outbox_bytes", &self.outbox_bytes, "Disk space of the outbox."),
            (
                "transactions_total",
                &self.transactions,
                "SQL transactions applied, including failed ones.",
            ),
            (
                "dead_letters",
                &self.dead_letters,
                "Entries in the dead-letter stream, and skipped commits.",
            ),
            (
                "retries_total",
                &self.retries,
                "Retries after errors of PostgreSQL or the cluster.",
            ),
            (
                "last_rewind_timestamp_seconds",
                &self.last_rewind,
                "When this relay last found PostgreSQL at an earlier state, or 0.",
            ),
        ];
        let lines = metrics.map(|(name, value, help)| {
            let kind = if name.ends_with("_total") {
                "counter"
            } else {
                "gauge"
            };
            let name = format!("quorate_relay_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{{name=\"{relay}\"}} {value}\n")
        });
        lines.concat()
    }
}

pub(crate) async fn serve(address: &str, name: Name, metrics: Arc<Mutex<Metrics>>) -> std::io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr()?);
    let page = move || {
        std::future::ready((
            [(CONTENT_TYPE, "text/plain; version=0.0.4")],
            metrics.lock().render(&name),
        ))
    };
    axum::serve(listener, axum::Router::new().route("/metrics", get(page))).await
}
