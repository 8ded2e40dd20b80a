//! Metrics for Prometheus, and the probes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use quorate_base::prometheus::{self, Page, labels};
use tokio::net::TcpListener;

use crate::Shared;

#[derive(Default)]
pub(crate) struct Counter(AtomicUsize);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, count: usize) {
        self.0.store(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// One connection's part of a sum.
pub(crate) struct Share {
    sum: Arc<Counter>,
    own: usize,
}

impl Share {
    pub(crate) fn of(sum: &Arc<Counter>) -> Share {
        Share {
            sum: Arc::clone(sum),
            own: 0,
        }
    }

    pub(crate) fn get(&self) -> usize {
        self.own
    }

    /// Returns the sum.
    pub(crate) fn set(&mut self, own: usize) -> usize {
        if own != self.own {
            self.sum
                .add(own.wrapping_sub(std::mem::replace(&mut self.own, own)));
        }
        self.sum.get()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// [`render`] and [`add_counters`] explain them.
#[derive(Default)]
pub(crate) struct Metrics {
    pub accepted: Counter,
    pub rejected: Counter,
    pub failovers: Counter,
    pub unknown: Counter,
    pub refused: Counter,
    pub abandoned: Counter,
    pub visits: Counter,
    pub given_nodes: Counter,
    pub buffer_bytes: Arc<Counter>,
}

fn render(shared: &Shared) -> String {
    let (all, mut page) = (&shared.metrics, Page::default());
    let homes = shared.nodes.homes().into_iter();
    page.gauges(
        "quorate_proxy_node_connections",
        "Connections whose home is each node",
        homes.map(|(node, count)| (labels(&[("node", &node)]), count)),
    );
    for (name, help, value) in [
        (
            "quorate_proxy_connections",
            "Connections of applications",
            shared.tasks.len(),
        ),
        (
            "quorate_proxy_unsettled_connections",
            "Closed connections for which writes to their keys wait",
            shared.unsettled.count(),
        ),
        (
            "quorate_proxy_buffer_bytes",
            "Requests and replies in memory",
            all.buffer_bytes.get(),
        ),
        (
            "quorate_proxy_given_nodes",
            "Addresses of --addr or --config at which a node serves",
            all.given_nodes.get(),
        ),
    ] {
        page.gauge(name, help, value);
    }
    add_counters(all, &mut page);
    page.into_text()
}

fn add_counters(all: &Metrics, page: &mut Page) {
    for (name, help, counter) in [
        (
            "quorate_proxy_accepted_connections_total",
            "Connections accepted",
            &all.accepted,
        ),
        (
            "quorate_proxy_rejected_connections_total",
            "Connections refused because of --max-connections",
            &all.rejected,
        ),
        (
            "quorate_proxy_failovers_total",
            "Times that a connection has left its home",
            &all.failovers,
        ),
        (
            "quorate_proxy_routed_steps_total",
            "Steps sent to a better node than their connection's home",
            &all.visits,
        ),
        (
            "quorate_proxy_unknown_outcomes_total",
            "Connections given up with a write in doubt",
            &all.unknown,
        ),
        (
            "quorate_proxy_given_up_total",
            "Connections given up with other requests",
            &all.refused,
        ),
        (
            "quorate_proxy_abandoned_steps_total",
            "Connections that ended while a write had no reply",
            &all.abandoned,
        ),
    ] {
        page.counter(name, help, counter.get());
    }
}

async fn ready(State(shared): State<Arc<Shared>>) -> (StatusCode, String) {
    let probed = if shared.stopping.is_cancelled() {
        Err("the proxy is stopping".into())
    } else {
        shared.nodes.probe().await
    };
    match probed {
        Ok(()) => (StatusCode::OK, "ready\n".into()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
    }
}

pub(crate) async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let page = async |State(shared): State<Arc<Shared>>| {
        ([(CONTENT_TYPE, prometheus::CONTENT_TYPE)], render(&shared))
    };
    let routes = axum::Router::new()
        .route("/metrics", get(page))
        .route("/health/live", get("live\n"))
        .route("/health/ready", get(ready));
    if let Err(error) = axum::serve(listener, routes.with_state(shared)).await {
        tracing::error!("metrics and probes have stopped: {error}");
    }
}
