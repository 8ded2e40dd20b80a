//! The console's data about keys, clients and events: `QUORATE BIGKEYS`, `CLIENTS` and `EVENTS` as JSON. They have routes of their own,
//! because they take seconds, which must not delay the verdict.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};

use super::{Admin, Unavailable};
use crate::access::accounts::Login;
use crate::commands::activity::Viewer;
use crate::commands::nodes::as_json;
use quorate_base::Reply;

#[derive(Clone, Copy)]
enum Part {
    Keys,
    Clients,
    Events,
}

pub(super) fn routes() -> Router<Admin> {
    let of = |part| get(move |admin, login| data(part, admin, login));
    Router::new()
        .route("/console/keys", of(Part::Keys))
        .route("/console/clients", of(Part::Clients))
        .route("/console/events", of(Part::Events))
}

/// Checks the rights itself: a node that is cut off lets strangers reach the console's routes.
async fn data(
    part: Part,
    State(admin): State<Admin>,
    login: Option<Extension<Login>>,
) -> Result<Response, Unavailable> {
    let (node, shared) = (admin.node()?, &*admin.shared);
    let forbidden = |why: &str| (StatusCode::FORBIDDEN, format!("{why}\n"));
    let Extension(login) = &login.ok_or_else(|| forbidden("authentication required"))?;
    let viewer = Viewer { node, shared, login };
    let subcommand = match part {
        Part::Keys => "bigkeys",
        Part::Clients => "clients",
        Part::Events => "events",
    };
    let reply = match (viewer.may(["quorate", subcommand]), part) {
        (Err(refused), _) => refused.reply(),
        (Ok(()), Part::Keys) => viewer.keys().await,
        (Ok(()), Part::Clients) => viewer.clients().await,
        (Ok(()), Part::Events) => viewer.events(None).await,
    };
    match &reply {
        Reply::Error(why) => Err(forbidden(why)),
        reply => Ok(([(header::CACHE_CONTROL, "no-store")], Json(as_json(reply))).into_response()),
    }
}
