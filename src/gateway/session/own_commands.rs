//! The handlers of the gateway's commands that need the session (`handlers.rs`). Most pass on to the part of it that they are about.

use bytes::Bytes;

use super::multi::Multi;
use super::requests::Session;
use crate::catalogue::command;
use crate::commands::{self, nodes};
use quorate_base::Reply;

/// A request for one of the gateway's commands.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    /// In lower case.
    pub name: &'static str,
    pub args: &'a [Bytes],
    /// Whether `EXEC` runs it. It must not block then.
    pub is_queued: bool,
}

pub(super) fn ping(session: &mut Session, call: Call<'_>) -> Reply {
    if session.only_listens() {
        let message = call.args.first().cloned().unwrap_or_default();
        return Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(message)]);
    }
    match call.args {
        [] => Reply::Simple("PONG".into()),
        [message] => Reply::Bulk(message.clone()),
        _ => Reply::err("ERR wrong number of arguments for 'ping' command"),
    }
}

pub(super) fn echo(_: &mut Session, call: Call<'_>) -> Reply {
    Reply::Bulk(call.args[0].clone())
}

pub(super) async fn hello(session: &mut Session, call: Call<'_>) -> Reply {
    match call.args {
        [word] if word.eq_ignore_ascii_case(b"cluster-id") => {
            session.may_be_client_of_0_4 = true;
            nodes::cluster_id(&session.node)
        }
        // It matters only beyond the limit of connections, where screening has seen it.
        [word] if word.eq_ignore_ascii_case(b"operator") => Reply::ok(),
        [word, options @ ..] if word.eq_ignore_ascii_case(b"resumable") => session.offer_steps(options),
        args => session.log_in(call.name, args).await,
    }
}

pub(super) async fn auth(session: &mut Session, call: Call<'_>) -> Reply {
    session.log_in(call.name, call.args).await
}

pub(super) fn select(session: &mut Session, call: Call<'_>) -> Reply {
    session.select(&call.args[0])
}

pub(super) async fn client(session: &mut Session, call: Call<'_>) -> Reply {
    if command::is_help(call.args) {
        return command::help_on(call.name);
    }
    session.client_command(call.args).await
}

pub(super) fn quit(session: &mut Session, _: Call<'_>) -> Reply {
    session.replies.close();
    Reply::ok()
}

pub(super) async fn reset(session: &mut Session, _: Call<'_>) -> Reply {
    session.transaction.discard();
    session.transaction.roll_back();
    session.transaction.set_number(None);
    session.subscriptions.stop_monitoring();
    session
        .subscriptions
        .stop_listening(&mut session.replies, session.state.protocol);
    session.node.announce_subscriptions().await;
    session.tracker.track_no_more();
    session.replies.skip(0);
    session.order.is_by_shard = session.state.in_cluster_mode;
    session.state.reset();
    session.state.login = Session::first_login(&session.node, &session.shared, &session.client);
    session.show_state();
    Reply::Simple("RESET".into())
}

/// `SUBSCRIBE`, `UNSUBSCRIBE` and their variants.
pub(super) async fn listen(session: &mut Session, call: Call<'_>) -> Reply {
    if session.transaction.is_open() {
        // It could only begin after the commit, and miss the messages in between.
        session.transaction.spoil();
        let name = call.name.to_ascii_uppercase();
        return Reply::err(format!("ERR {name} inside MULTI is not allowed"));
    }
    let (replies, protocol) = (&mut session.replies, session.state.protocol);
    let reply = session
        .subscriptions
        .listen(&session.node, call.name, call.args, replies, protocol);
    session.check_subscriptions();
    session.node.announce_subscriptions().await;
    reply
}

pub(super) fn multi(session: &mut Session, call: Call<'_>) -> Reply {
    if session.transaction.is_open() {
        return Reply::err("ERR MULTI calls can not be nested");
    }
    let (is_strict, large) = (!call.args.is_empty(), session.shared.large.clone());
    session
        .transaction
        .begin(Multi::new(is_strict, &session.state, large));
    Reply::ok()
}

pub(super) async fn exec(session: &mut Session, call: Call<'_>) -> Reply {
    session.exec(call.args).await
}

pub(super) fn begin(session: &mut Session, call: Call<'_>) -> Reply {
    session.begin(call.args)
}

pub(super) async fn commit(session: &mut Session, _: Call<'_>) -> Reply {
    session.commit().await
}

pub(super) fn rollback(session: &mut Session, _: Call<'_>) -> Reply {
    session.transaction.roll_back();
    Reply::ok()
}

pub(super) fn discard(session: &mut Session, _: Call<'_>) -> Reply {
    if !session.transaction.is_open() {
        return Reply::err("ERR DISCARD without MULTI");
    }
    session.transaction.discard();
    Reply::ok()
}

pub(super) async fn watch(session: &mut Session, call: Call<'_>) -> Reply {
    if session.transaction.is_open() {
        return Reply::err("ERR WATCH inside MULTI is not allowed");
    }
    let (node, database) = (&session.node, session.state.database);
    session
        .transaction
        .watch(&session.context, node, database, call.args)
        .await
}

pub(super) fn unwatch(session: &mut Session, _: Call<'_>) -> Reply {
    session.transaction.unwatch();
    Reply::ok()
}

pub(super) fn monitor(session: &mut Session, call: Call<'_>) -> Reply {
    if call.is_queued {
        return Reply::err("ERR MONITOR isn't allowed for DENY BLOCKING client");
    }
    session.monitor()
}

pub(super) async fn debug(session: &mut Session, call: Call<'_>) -> Reply {
    let (node, shared) = (&session.node, &session.shared);
    super::debug::debug(node, shared, &session.state, &mut session.replies, call.args).await
}

/// `SYNC`, `PSYNC` and `REPLCONF`.
pub(super) async fn replicate(session: &mut Session, call: Call<'_>) -> Reply {
    if session.is_framed && call.name != "replconf" {
        return Reply::err("ERR the data can't be copied through a proxy or a package: connect to a node");
    }
    let replica = &mut session.state.replica;
    replica
        .replicate(&session.node, call.name, call.args, &mut session.replies)
        .await
}

pub(super) async fn save(session: &mut Session, _: Call<'_>) -> Reply {
    session.save().await
}

pub(super) async fn shutdown(session: &mut Session, call: Call<'_>) -> Reply {
    session.shut_down(call.args).await
}

pub(super) async fn wait(session: &mut Session, call: Call<'_>) -> Reply {
    session.wait_for_replicas(call.args, call.is_queued).await
}

pub(super) async fn waitaof(session: &mut Session, call: Call<'_>) -> Reply {
    session.wait_for_disks(call.args, call.is_queued).await
}

pub(super) async fn acl(session: &mut Session, call: Call<'_>) -> Reply {
    let (node, login) = (&session.node, &session.state.login);
    commands::acl::acl(node, &session.context, &session.shared, login, call.args).await
}

pub(super) async fn sentinel(session: &mut Session, call: Call<'_>) -> Reply {
    commands::sentinel::sentinel(&session.node, &session.shared, &session.client, call.args).await
}

pub(super) async fn feed(session: &mut Session, call: Call<'_>) -> Reply {
    let (database, number) = (session.state.database, session.transaction.take_number());
    let number = number.map(|number| (number.id, number.below));
    commands::feeds::feed(&session.node, &session.context, database, number, call.args).await
}

pub(super) async fn txn(session: &mut Session, call: Call<'_>) -> Reply {
    commands::txn::txn(&session.node, &session.shared, &session.state.login, call.args).await
}

pub(super) async fn quorate(session: &mut Session, call: Call<'_>) -> Reply {
    super::quorate::quorate(session, call.args).await
}
