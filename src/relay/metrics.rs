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
use crate::position::Lsn;
use crate::postgres::slot::Slot;

/// The lag is measured every second. If that stops for this long, the time since then counts as lag.
const OUTDATED: Duration = Duration::from_secs(2);
const LONG_LAG: Duration = Duration::from_secs(10);

pub(crate) struct Metrics {
    pub is_active: bool,
    pub transactions: u64,
    pub dead_letters: u64,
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
        let metric = |name: &str, value: &dyn Display, help: &str| {
            let kind = if name.ends_with("_total") {
                "counter"
            } else {
                "gauge"
            };
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{{name=\"{relay}\"}} {value}\n")
        };
        [
            metric(
                "quorate_relay_active",
                &u8::from(self.is_active),
                "Whether this relay holds the slot.",
            ),
            metric(
                "quorate_relay_lag_seconds",
                &self.lag().as_secs_f64(),
                "Age of the oldest commit that may be waiting.",
            ),
            metric(
                "quorate_relay_lag_bytes",
                &self.lag_bytes,
                "WAL that is not applied yet.",
            ),
            metric(
                "quorate_relay_retained_wal_bytes",
                &self.retained_bytes,
                "WAL that PostgreSQL keeps for the slot.",
            ),
            metric(
                "quorate_relay_transactions_total",
                &self.transactions,
                "SQL transactions applied, including failed ones.",
            ),
            metric(
                "quorate_relay_dead_letters",
                &self.dead_letters,
                "Entries in the dead-letter stream.",
            ),
            metric(
                "quorate_relay_retries_total",
                &self.retries,
                "Retries after errors of PostgreSQL or the cluster.",
            ),
        ]
        .concat()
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
