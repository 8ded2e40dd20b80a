//! Metrics for Prometheus, and the probes.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use tokio::net::TcpListener;

use crate::Shared;

#[derive(Default)]
pub(crate) struct Counter(AtomicUsize);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count, Ordering::Relaxed);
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

/// [`render`] explains them.
#[derive(Default)]
pub(crate) struct Metrics {
    pub accepted: Counter,
    pub rejected: Counter,
    pub failovers: Counter,
    pub unknown: Counter,
    pub refused: Counter,
    pub abandoned: Counter,
    pub buffer_bytes: Arc<Counter>,
}

fn add_family(page: &mut String, name: &str, help: &str, values: &[(String, usize)]) {
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    // Writing to a string does not fail.
    let _ = writeln!(
        page,
        "# HELP quorate_proxy_{name} {help}\n# TYPE quorate_proxy_{name} {kind}"
    );
    for (labels, value) in values {
        let _ = writeln!(page, "quorate_proxy_{name}{labels} {value}");
    }
}

fn render(shared: &Shared) -> String {
    let (all, mut page) = (&shared.metrics, String::new());
    let per_node = shared
        .nodes
        .links()
        .into_iter()
        .map(|(node, links)| (format!("{{node={node:?}}}"), links));
    add_family(
        &mut page,
        "node_connections",
        "Connections to each node.",
        &per_node.collect::<Vec<_>>(),
    );
    let mut one = |name, value, help| add_family(&mut page, name, help, &[(String::new(), value)]);
    one("connections", shared.tasks.len(), "Connections of applications.");
    one(
        "accepted_connections_total",
        all.accepted.get(),
        "Connections accepted.",
    );
    one(
        "rejected_connections_total",
        all.rejected.get(),
        "Connections refused because of --max-connections.",
    );
    one(
        "failovers_total",
        all.failovers.get(),
        "Times that a connection has left its node.",
    );
    one(
        "unknown_outcomes_total",
        all.unknown.get(),
        "Connections given up with a write in doubt.",
    );
    one(
        "given_up_total",
        all.refused.get(),
        "Connections given up with other requests.",
    );
    one(
        "abandoned_steps_total",
        all.abandoned.get(),
        "Connections that ended while a write had no reply.",
    );
    one(
        "unsettled_connections",
        shared.unsettled.count(),
        "Closed connections for which new writes wait.",
    );
    one(
        "buffer_bytes",
        all.buffer_bytes.get(),
        "Requests and replies in memory.",
    );
    page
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
        ([(CONTENT_TYPE, "text/plain; version=0.0.4")], render(&shared))
    };
    let routes = axum::Router::new()
        .route("/metrics", get(page))
        .route("/health/live", get("live\n"))
        .route("/health/ready", get(ready));
    if let Err(error) = axum::serve(listener, routes.with_state(shared)).await {
        tracing::error!("metrics and probes have stopped: {error}");
    }
}
