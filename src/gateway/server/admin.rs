//! The admin port: `/health` and its parts (`probes.rs`), `/status`, `/nodes`, `/plan` and `/shards` (JSON), `/metrics` (Prometheus text),
//! `/console` (for people; `/` leads there).
//!
//! While a node starts, all but the probes return 503 with what it waits for. They need the rights of the Redis commands that tell the same:
//! `QUORATE STATUS`, `NODES`, `PLAN` and `SHARDS`, and `INFO` for `/metrics`. Clients name their user by HTTP's basic authentication, or
//! show a certificate with its name. Protected mode applies to them as on the other ports.

mod activity;
mod console;
mod probes;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::IncomingStream;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;

use super::accept::is_hang_up;
use super::metrics;
use super::starting::Starting;
use crate::access::accounts::Login;
use crate::access::doors::{PROTECTED, Refused};
use crate::access::refusals::{Context, Refusal, kept};
use crate::commands::status::{self, Status};
use crate::commands::{nodes, shards};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::Node;
use quorate_host::files::{self, Caller};
use quorate_host::{Listener, Stream};

/// Pause after an error while accepting a connection.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Admin {
    starting: Starting,
    shared: Arc<Shared>,
}

type Unavailable = (StatusCode, String);

impl Admin {
    fn node(&self) -> Result<&Node, Unavailable> {
        self.starting
            .node()
            .ok_or_else(|| unavailable(&self.starting.waits_for()))
    }
}

/// The request of a Redis client that needs the same rights as a route. Health checks need none, nor does the way from `/` to
/// the console.
fn as_redis(path: &str) -> Option<Vec<Bytes>> {
    let words: &[&'static str] = match path {
        "/" | "/health" | "/health/live" | "/health/started" | "/health/ready" | "/health/next"
        | "/health/caught-up" | "/health/stop" => return None,
        "/nodes" => &["quorate", "nodes"],
        "/plan" => &["quorate", "plan"],
        "/shards" => &["quorate", "shards"],
        "/metrics" => &["info"],
        _ => &["quorate", "status"],
    };
    Some(words.iter().map(|word| Bytes::from(*word)).collect())
}

/// The user and the password in a request's header.
fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (kind, coded) = given.split_once(' ')?;
    let decoded = STANDARD.decode(coded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (user, password) = text.split_once(':')?;
    kind.eq_ignore_ascii_case("basic")
        .then(|| (user.into(), password.into()))
}

/// Answers a request if its user has the right to it.
async fn guard(
    State(admin): State<Admin>,
    ConnectInfo(visitor): ConnectInfo<Visitor>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some((node, words)) = admin.starting.node().zip(as_redis(request.uri().path())) else {
        return next.run(request).await;
    };
    let (doors, users) = (&admin.shared.doors, node.users());
    let accounts = doors.accounts(users);
    // The config's password takes effect only when the node has found a quorum.
    if node.config().access.is_set() && !admin.starting.is_open() && !accounts.ask_for_login() {
        return unavailable(&admin.starting.waits_for()).into_response();
    }
    let is_exposed = node.config().access.protects_from(visitor.address.ip()) && !visitor.is_certified;
    if is_exposed && !accounts.ask_for_login() {
        return (StatusCode::FORBIDDEN, format!("{PROTECTED}\n")).into_response();
    }
    let given = credentials(request.headers());
    let (is_console, is_named) = (console::has(request.uri().path()), given.is_some());
    let login = match given {
        None => Some(Login::begin(&accounts, visitor.certified.as_deref())),
        Some((user, password)) => {
            let from = visitor.address.to_string();
            doors.attempts.pass(&from).await;
            let login = Login::with(&accounts, user.as_bytes(), password.as_bytes());
            if login.is_none() {
                let refusal = Refusal {
                    reason: "auth",
                    context: Context::TopLevel,
                    object: Bytes::from_static(b"admin"),
                    user: kept(user.as_bytes()),
                };
                doors.note_failure(&accounts, refusal, from.as_str(), format!("addr={from}"));
            }
            login
        }
    };
    let login = login.map(|login| login.exposed(is_exposed, &accounts));
    let checked = login.map_or(Err(Refused::Stranger), |mut login| {
        if is_console {
            let may = |words: &[Bytes]| doors.check(users, &mut login, words).is_ok();
            request.extensions_mut().insert(console::Sight::of(may));
            request.extensions_mut().insert(login.clone());
        }
        doors.check(users, &mut login, &words)
    });
    match checked {
        Ok(()) => next.run(request).await,
        // The console then shows only what the health checks tell everybody.
        Err(Refused::Stranger)
            if !is_named && users.may_be_outdated() && console::is_open_in_outage(request.uri().path()) =>
        {
            next.run(request).await
        }
        Err(Refused::Unsure) => unavailable("this node is cut off").into_response(),
        // A browser lets people log in only after a 401.
        Err(Refused::Denied(_) | Refused::Limited(_)) if is_named || !is_console => {
            (StatusCode::FORBIDDEN, "permission denied for this user\n").into_response()
        }
        Err(_) => {
            let asks = [(header::WWW_AUTHENTICATE, "Basic realm=\"quorate\"")];
            (StatusCode::UNAUTHORIZED, asks, "authentication required\n").into_response()
        }
    }
}

fn unavailable(why: &str) -> Unavailable {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
}

/// The listener of the admin port. It closes connections that would leave the node too few file descriptors, and turns on keepalive for
/// the others.
struct Port {
    listener: Listener,
    address: SocketAddr,
    starting: Starting,
}

impl axum::serve::Listener for Port {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            let (stream, from) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(e) if is_hang_up(&e) => continue,
                Err(e) => {
                    tracing::warn!("cannot accept a connection to the admin port: {e}");
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            if !files::leaves_enough(stream.descriptor(), Caller::Admin) {
                continue;
            }
            if let Some(node) = self.starting.node()
                && let Err(e) = stream.keep_alive(node.settings().tcp_keepalive())
            {
                tracing::debug!(%from, "no keepalive: {e}");
            }
            return (stream, from);
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// The client of a connection.
#[derive(Clone)]
struct Visitor {
    /// The common name in its certificate.
    certified: Option<String>,
    is_certified: bool,
    address: SocketAddr,
}

impl Connected<IncomingStream<'_, Port>> for Visitor {
    fn connect_info(stream: IncomingStream<'_, Port>) -> Visitor {
        Visitor {
            certified: stream.io().certified_name(),
            is_certified: stream.io().is_certified(),
            address: *stream.remote_addr(),
        }
    }
}

/// Serves the admin port until the runtime ends.
pub(crate) async fn serve(listener: Listener, address: SocketAddr, starting: Starting, shared: Arc<Shared>) {
    let port = Port {
        listener,
        address,
        starting: starting.clone(),
    };
    let admin = Admin { starting, shared };
    let routes = Router::new()
        .merge(probes::routes())
        .route("/status", get(node_status))
        .route("/nodes", get(nodes_list))
        .route("/plan", get(plan))
        .route("/shards", get(shards_list))
        .route("/metrics", get(metrics_page))
        .merge(console::routes())
        .merge(activity::routes())
        .layer(from_fn_with_state(admin.clone(), guard))
        .with_state(admin);
    let routes = routes.into_make_service_with_connect_info::<Visitor>();
    if let Err(e) = axum::serve(port, routes).await {
        tracing::error!("the admin port has stopped: {e}");
    }
}

async fn node_status(State(admin): State<Admin>) -> Result<axum::Json<Status>, Unavailable> {
    let node = admin.node()?;
    Ok(axum::Json(status::status(node, &admin.shared)))
}

/// The same as `QUORATE NODES`.
async fn nodes_list(State(admin): State<Admin>) -> Result<axum::Json<Value>, Unavailable> {
    json(&nodes::nodes(admin.node()?).await)
}

/// The same as `QUORATE PLAN`.
async fn plan(State(admin): State<Admin>) -> Result<axum::Json<Value>, Unavailable> {
    json(&nodes::plan(admin.node()?).await)
}

/// The same as `QUORATE SHARDS`.
async fn shards_list(State(admin): State<Admin>) -> Result<axum::Json<Value>, Unavailable> {
    json(&shards::shards(admin.node()?, &quorate_cluster::Context::default(), &[]).await)
}

fn json(reply: &Reply) -> Result<axum::Json<Value>, Unavailable> {
    match reply {
        Reply::Error(why) => Err(unavailable(why)),
        list => Ok(axum::Json(nodes::as_json(list))),
    }
}

async fn metrics_page(State(admin): State<Admin>) -> Result<Response, Unavailable> {
    let node = admin.node()?;
    let kind = [(header::CONTENT_TYPE, quorate_base::prometheus::CONTENT_TYPE)];
    Ok((kind, metrics::page(node, &admin.shared)).into_response())
}
