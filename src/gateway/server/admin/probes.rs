//! The health checks. Anybody may ask them, so they tell what is wrong, but not the advice, which may name files and users.
//!
//! | route | 200 | 503 |
//! |---|---|---|
//! | `/health/live` | the process answers | |
//! | `/health/started` | the node has found a cluster that it can serve | what it waits for |
//! | `/health/ready`, `/health` | clients can use at least half of the shards here, and the node isn't drained | what prevents that, or that the node stops |
//! | `/health/caught-up` | the node is ready, and has caught up since it started | what it needs |
//! | `/health/stop` | the node may be stopped now, and would come back | why not |
//! | `/health/next` | this node has caught up and any other may be stopped, or it waits for others to start | what it needs |

use std::fmt::Write;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;

use super::{Admin, Unavailable, unavailable};
use quorate_cluster::findings::Verdict;
use quorate_cluster::status::{readiness, verdict, why_not_caught_up};

pub(super) fn routes() -> Router<Admin> {
    Router::new()
        .route("/health", get(health))
        .route("/health/live", get(|| async { "alive\n" }))
        .route("/health/started", get(started))
        .route("/health/ready", get(ready))
        .route("/health/caught-up", get(caught_up))
        .route("/health/stop", get(stop))
        .route("/health/next", get(next))
}

/// A line for each finding.
fn lines(verdict: &Verdict) -> String {
    verdict.findings.iter().fold(String::new(), |mut text, finding| {
        let _ = writeln!(text, "{}", finding.what);
        text
    })
}

fn refuse(why: &str, verdict: &Verdict) -> Unavailable {
    (
        StatusCode::SERVICE_UNAVAILABLE,
        format!("{why}\n{}", lines(verdict)),
    )
}

/// One line: "ready", or the first reason why not.
async fn health(State(admin): State<Admin>) -> Result<&'static str, Unavailable> {
    ready(State(admin))
        .await
        .map(|_| "ready\n")
        .map_err(|(code, why)| {
            let first = why.lines().next().unwrap_or_default();
            (code, format!("{first}\n"))
        })
}

async fn started(State(admin): State<Admin>) -> Result<&'static str, Unavailable> {
    if admin.starting.is_open() {
        Ok("started\n")
    } else {
        Err(unavailable(&admin.starting.waits_for()))
    }
}

/// "ready", if the node is, then a line for each finding.
async fn ready(State(admin): State<Admin>) -> Result<String, Unavailable> {
    let node = admin.node()?;
    let (is_ready, found) = (readiness(node).is_ready(node), lines(&verdict(node)));
    if admin.shared.stopping.is_cancelled() {
        Err(unavailable("the node is stopping"))
    } else if !is_ready {
        Err((StatusCode::SERVICE_UNAVAILABLE, found))
    } else if admin.starting.is_open() {
        Ok(format!("ready\n{found}"))
    } else {
        // The node knows leaders a moment before it lets clients in.
        Err(unavailable(&admin.starting.waits_for()))
    }
}

/// For rolling updates that must not go on while this node is cut off from the others.
async fn caught_up(State(admin): State<Admin>) -> Result<String, Unavailable> {
    let said = ready(State(admin.clone())).await?;
    why_not_caught_up(admin.node()?).map_or(Ok(said), |why| Err(unavailable(&why)))
}

async fn stop(State(admin): State<Admin>) -> Result<String, Unavailable> {
    let node = admin.node()?;
    let verdict = verdict(node);
    match verdict
        .nodes
        .get(&node.id())
        .and_then(|own| own.why_keep.as_ref())
    {
        Some(why) => Err(refuse(&format!("don't stop this node: {why}"), &verdict)),
        None => Ok(format!("this node may be stopped\n{}", lines(&verdict))),
    }
}

/// For tools that start nodes one after another: they would wait for ever for the first one to be ready.
async fn next(State(admin): State<Admin>) -> Result<String, Unavailable> {
    if admin.starting.needs_others() {
        return Ok(format!(
            "other nodes have to start: {}\n",
            admin.starting.waits_for()
        ));
    }
    let said = caught_up(State(admin.clone())).await?;
    let verdict = verdict(admin.node()?);
    match &verdict.why_wait {
        Some(why) => Err(refuse(&format!("stop no other node: {why}"), &verdict)),
        None => Ok(said),
    }
}
