//! Finds the handler that the declaration of a command names (`machine/gateway_commands/list.rs`).
//!
//! | in the declaration | the handler is in | and gets |
//! |---|---|---|
//! | `now(f)`, `awaited(f)` | `own_commands.rs` | the session, and a [`Call`] |
//! | `server_now(f)`, `server(f)` | `commands/server.rs` | a [`ServerCall`]. Scripts can call only these |

use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::own_commands::{self, Call};
use super::requests::Session;
use crate::catalogue::table;
use crate::commands::object;
use crate::commands::server::{self, ServerCall};
use crate::shared::Shared;
use quorate_base::{Names, Reply};
use quorate_cluster::{Context, Node};
use quorate_host::BoxFuture;

#[derive(Clone, Copy)]
enum Handler {
    Now(fn(&mut Session, Call<'_>) -> Reply),
    Awaited(for<'a> fn(&'a mut Session, Call<'a>) -> BoxFuture<'a, Reply>),
    Server(for<'a> fn(ServerCall<'a>) -> BoxFuture<'a, Reply>),
}

macro_rules! handler {
    (now($function:ident)) => {
        Handler::Now(own_commands::$function)
    };
    (awaited($function:ident)) => {
        Handler::Awaited(|session, call| Box::pin(own_commands::$function(session, call)))
    };
    (server_now($function:ident)) => {
        Handler::Server(|call| Box::pin(std::future::ready(server::$function(call))))
    };
    (server($function:ident)) => {
        Handler::Server(|call| Box::pin(server::$function(call)))
    };
}

macro_rules! handlers {
    ($($name:literal $_summary:literal { handler: $kind:ident($function:ident), $($_rest:tt)* })*) => {
        static HANDLERS: &[(&str, Handler)] = &[$(($name, handler!($kind($function))),)*];
    };
}

quorate_machine::with_gateway_commands!(handlers);

fn find(name: &str) -> Option<Handler> {
    static BY_NAME: LazyLock<Names<(&str, Handler)>> =
        LazyLock::new(|| Names::of(HANDLERS, |(name, _)| name));
    BY_NAME.find(name.as_bytes()).map(|(_, handler)| *handler)
}

fn no_handler(name: &str) -> Reply {
    Reply::err(format!("ERR {name} cannot be used here"))
}

impl Session {
    /// Runs one of the gateway's own commands. Its arguments and rights must have been checked.
    pub(super) async fn handle(&mut self, call: Call<'_>) -> Reply {
        let running = match find(call.name) {
            Some(Handler::Now(run)) => return run(self, call),
            Some(Handler::Awaited(run)) => run(self, call),
            Some(Handler::Server(run)) => run(ServerCall {
                node: &self.node,
                shared: &self.shared,
                context: &self.context,
                database: self.state.database,
                in_cluster_mode: self.state.in_cluster_mode,
                proxy: self.client.proxy(),
                name: call.name,
                args: call.args,
            }),
            None => return no_handler(call.name),
        };
        running.await
    }
}

/// Runs a command about the server that a script has called. `request` begins with its name.
pub(crate) async fn run_for_script(node: Node, shared: Arc<Shared>, request: Vec<Bytes>) -> Reply {
    let args = &request[1..];
    let Some(own) = table::find(&request[0]) else {
        return object::of_existing(&node, args).await;
    };
    if let Err(reply) = table::check(own, args) {
        return reply;
    }
    let Some(Handler::Server(run)) = find(own.name) else {
        return no_handler(own.name);
    };
    let call = ServerCall {
        node: &node,
        shared: &shared,
        context: &Context::default(),
        database: 0,
        in_cluster_mode: false,
        proxy: None,
        name: own.name,
        args,
    };
    run(call).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::gateway_commands::InScripts;

    #[test]
    fn what_scripts_pass_on_needs_no_session() {
        let passed_on = table::GATEWAY_COMMANDS
            .iter()
            .filter(|own| own.in_scripts == InScripts::PassedOn);
        let needs_session = |name: &&str| !matches!(find(name), Some(Handler::Server(_)));
        let wrong: Vec<&str> = passed_on.map(|own| own.name).filter(needs_session).collect();
        assert!(wrong.is_empty(), "{wrong:?}");
    }
}
