//! The console at the admin port: one page about the cluster, as this node sees it. The page asks for `/console/data` every few seconds.
//!
//! It must help in an outage, so the data come without a leader. If the node is cut off, the console shows people who haven't logged in
//! what the health checks tell everybody.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use bytes::Bytes;
use futures::future::OptionFuture;
use serde::Serialize;
use serde_json::Value;

use super::{Admin, Unavailable};
use crate::commands::status::Status;
use crate::commands::{self, nodes, txn};
use crate::observe::hot_keys::HotKey;
use quorate_base::{GroupId, Millis, NodeId};
use quorate_cluster::findings::{Finding, Severity, Verdict};
use quorate_cluster::{Node, ShardShare, TrafficPoint, map, status};

const PAGE: &str = include_str!("console/page.html");
const STYLE: &str = include_str!("console/style.css");
/// The scripts share one global scope, and the last one starts the page.
const SCRIPT: &str = concat!(
    include_str!("console/elements.js"),
    include_str!("console/charts.js"),
    include_str!("console/activity.js"),
    include_str!("console/script.js")
);
/// The page has texts of clients in it. So it runs only its own script, loads nothing from elsewhere, and can't be put into a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";
/// The slow commands that the page groups, and the words of each.
const SLOW_MAX: usize = 128;
const SLOW_WORDS_MAX: usize = 4;
/// The admin port's middleware always demands a password here, so that a browser sends it with later requests. Then this leads to the page.
const LOGIN: &str = "/console/login";

pub(super) fn routes() -> Router<Admin> {
    let page = || async { file("text/html; charset=utf-8", PAGE) };
    let style = || async { file("text/css; charset=utf-8", STYLE) };
    let script = || async { file("text/javascript; charset=utf-8", SCRIPT) };
    Router::new()
        // The addresses are relative, so that they also work behind a proxy that adds a prefix.
        .route("/", get(|| async { Redirect::temporary("console") }))
        .route("/console/", get(|| async { Redirect::temporary("../console") }))
        .route(LOGIN, get(|| async { Redirect::temporary("../console") }))
        .route("/console", get(page))
        .route("/console/style.css", get(style))
        .route("/console/script.js", get(script))
        .route("/console/data", get(data))
}

/// Whether a route belongs to the console.
#[must_use]
pub(crate) fn has(path: &str) -> bool {
    path.starts_with("/console")
}

/// Whether a node that is cut off serves a route to people who haven't logged in.
#[must_use]
pub(crate) fn is_open_in_outage(path: &str) -> bool {
    has(path) && path != LOGIN
}

fn file(kind: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

/// A part of the page that needs a right of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Groups,
    Nodes,
    Plan,
    /// Slow commands and hot keys.
    Commands,
    Transactions,
}

impl Part {
    const ALL: [Part; 5] = [
        Part::Groups,
        Part::Nodes,
        Part::Plan,
        Part::Commands,
        Part::Transactions,
    ];

    /// The request of a Redis client that tells the same.
    fn as_redis(self) -> [Bytes; 2] {
        let words = match self {
            Part::Groups => ["quorate", "status"],
            Part::Nodes => ["quorate", "nodes"],
            Part::Plan => ["quorate", "plan"],
            Part::Commands => ["slowlog", "get"],
            Part::Transactions => ["txn", "list"],
        };
        words.map(Bytes::from)
    }
}

/// The parts that the user of a request may see.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sight(Vec<Part>);

impl Sight {
    /// `may` says whether the user may send a request of a Redis client.
    pub(crate) fn of(mut may: impl FnMut(&[Bytes]) -> bool) -> Sight {
        let parts = Part::ALL.into_iter().filter(|part| may(&part.as_redis()));
        Sight(parts.collect())
    }

    fn has(&self, part: Part) -> bool {
        self.0.contains(&part)
    }
}

/// What the page shows. A part is missing if the user has no right to it.
#[derive(Debug, Serialize)]
struct Data {
    node: NodeId,
    cluster: String,
    version: &'static str,
    /// The node's clock.
    at: Millis,
    headline: String,
    problems: Vec<Finding>,
    groups: Option<Vec<GroupRow>>,
    /// As `/status`.
    status: Option<Status>,
    /// This node's last hour, or as many steps of it as `?steps=` asks for.
    hour: Option<Vec<TrafficPoint>>,
    /// The same for the other nodes that answer.
    others: Option<BTreeMap<NodeId, Vec<TrafficPoint>>>,
    /// As `/nodes`.
    nodes: Option<Value>,
    /// As `/plan`.
    plan: Option<Value>,
    /// As `TXN LIST`.
    transactions: Option<Value>,
    /// As `QUORATE SLOWLOG`.
    slow: Option<Value>,
    /// The hot keys of this node's clients.
    hot: Option<Vec<HotKey>>,
}

#[derive(Debug, Serialize)]
struct GroupRow {
    group: String,
    leader: Option<NodeId>,
    replicas: Vec<NodeId>,
    /// Of a shard: its percentage of the ring, and its keys if this node has a replica.
    share: Option<f64>,
    keys: Option<usize>,
}

/// How many steps of the charts a request asks for.
fn steps(uri: &Uri) -> Result<usize, Unavailable> {
    let given = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .find_map(|pair| pair.strip_prefix("steps="));
    let wrong = |_| {
        (
            StatusCode::BAD_REQUEST,
            "steps must be a whole number\n".to_owned(),
        )
    };
    given.map_or(Ok(usize::MAX), str::parse).map_err(wrong)
}

async fn data(
    State(admin): State<Admin>,
    uri: Uri,
    sight: Option<Extension<Sight>>,
) -> Result<Response, Unavailable> {
    let steps = steps(&uri)?;
    let node = admin.node()?;
    let sight = sight.map(|Extension(sight)| sight).unwrap_or_default();
    let sees_groups = sight.has(Part::Groups);
    let own = sees_groups.then(|| commands::status::status(node, &admin.shared));
    let (others, rows, plan, transactions) = futures::join!(
        OptionFuture::from(sees_groups.then(|| status::traffic_of_others(node, steps))),
        OptionFuture::from(sight.has(Part::Nodes).then(|| map::known_nodes(node))),
        OptionFuture::from(sight.has(Part::Plan).then(|| map::known_plan(node))),
        OptionFuture::from(sight.has(Part::Transactions).then(|| txn::unfinished(node))),
    );
    let verdict = own
        .as_ref()
        .map_or_else(|| public_verdict(node), |own| own.node.verdict.clone());
    let sees_commands = sight.has(Part::Commands);
    let data = Data {
        node: node.id(),
        cluster: node.config().cluster.name.clone(),
        version: env!("CARGO_PKG_VERSION"),
        at: node.now(),
        headline: verdict.headline(),
        groups: own.as_ref().map(|own| groups(node, &own.node.ring)),
        status: own,
        hour: sees_groups.then(|| admin.shared.history.newest(steps)),
        others,
        nodes: rows.map(|rows| nodes::as_json(&nodes::listed_nodes(&rows, &verdict))),
        problems: verdict.findings,
        plan: plan.map(|rows| nodes::as_json(&nodes::listed_plan(&rows))),
        transactions: transactions.map(|list| nodes::as_json(&list)),
        slow: sees_commands
            .then(|| nodes::as_json(&admin.shared.slowlog.explained(SLOW_MAX, SLOW_WORDS_MAX))),
        hot: sees_commands.then(|| admin.shared.hot_keys.hottest(status::conflicts(node).keys())),
    };
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(data)).into_response())
}

/// Only outages have advice here, since other advice may name files and users.
fn public_verdict(node: &Node) -> Verdict {
    let mut verdict = status::verdict(node);
    for finding in verdict
        .findings
        .iter_mut()
        .filter(|it| it.severity != Severity::Outage)
    {
        finding.look.clear();
    }
    verdict
}

/// All groups of the cluster, coordinators first.
fn groups(node: &Node, ring: &[ShardShare]) -> Vec<GroupRow> {
    let map = node.known_map();
    let row = |group: GroupId| {
        let shard = match group {
            GroupId::Shard(number) => ring.get(usize::from(number)),
            GroupId::Coordinator(_) => None,
        };
        let mut replicas = map.replicas(group);
        replicas.sort_unstable();
        GroupRow {
            group: group.to_string(),
            leader: node.leader(group),
            replicas,
            share: shard.map(|shard| shard.share),
            keys: shard.and_then(|shard| shard.keys),
        }
    };
    node.all_groups().into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_sees_the_parts_whose_commands_it_may_send() {
        let sight = Sight::of(|request| request[0] == "quorate");
        assert_eq!(sight.0, [Part::Groups, Part::Nodes, Part::Plan]);
        assert!(!sight.has(Part::Commands) && !Sight::default().has(Part::Groups));
    }

    #[test]
    fn the_page_loads_only_its_own_files_and_never_makes_markup_of_text() {
        for name in ["console/style.css", "console/script.js"] {
            assert!(PAGE.contains(&format!("\"{name}\"")), "{name}");
        }
        for text in [PAGE, STYLE, SCRIPT] {
            let outside = ["https://", "http://", "@import", "url("];
            let found = outside
                .iter()
                .find(|word| text.replace("http://www.w3.org/2000/svg", "").contains(**word));
            assert_eq!(found, None);
        }
        for word in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
        ] {
            assert!(!SCRIPT.contains(word), "{word}");
        }
        assert!(!PAGE.contains(" style=") && !PAGE.contains(" onclick="));
    }
}
