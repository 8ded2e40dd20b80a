//! `BEGIN`, `COMMIT`, and the commands between them. `begun.rs` has the state, and the cluster's `Drafts` read, run and commit.
//!
//! | after `BEGIN` | |
//! |---|---|
//! | commands on keys, scripts, `PUBLISH` | are part of the transaction. An error that Redis gives, too, such as `WRONGTYPE`, leaves it open |
//! | what has an effect that it couldn't include or take back | is refused, and makes it fail |
//! | the rest, such as `PING`, `SELECT` and `INFO` | runs as ever |

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::begun::{Begun, Work};
use super::numbered;
use super::requests::Session;
use crate::burst::{self, reached};
use crate::catalogue::table::{self, GatewayCommand};
use crate::commands::scripts;
use crate::connections::tracking_options::ToRemember;
use quorate_base::database::shown;
use quorate_base::limits::{LARGE_BYTES, TXN_MEMORY_BYTES_MAX};
use quorate_base::{Error, Mutant, Reply, RequestId, mutant};
use quorate_cluster::{ClientsNumber, Failure, RequestOutcome};
use quorate_config::Setting;
use quorate_machine::ChannelMessage;
use quorate_machine::commands::{self, Spec};
use quorate_machine::gateway_commands::{Effect, InMulti};

/// So much of a key is shown in an error.
const SHOWN_BYTES: usize = 200;

/// What one of the gateway's own commands is to an open transaction.
pub(super) enum Role {
    Unrelated,
    Publishes,
    Refused,
}

impl Role {
    pub(super) fn of(own: &GatewayCommand, request: &[Bytes]) -> Role {
        match (own.name, table::effect(request)) {
            ("commit" | "rollback" | "reset" | "quit", _) => Role::Unrelated,
            (_, Effect::Publishes) => Role::Publishes,
            ("monitor", _) => Role::Refused,
            (_, Effect::Ordinary)
                if own.in_multi == InMulti::Queued
                    && !table::is_about_data(request)
                    && numbered::called(request).is_none() =>
            {
                Role::Unrelated
            }
            _ => Role::Refused,
        }
    }
}

fn not_allowed(what: &str) -> Reply {
    Reply::err(format!("ERR {what} is not allowed between BEGIN and COMMIT"))
}

/// A check guards its whole transaction, also from inside a script.
fn is_failed_check(spec: &Spec, reply: &Reply) -> bool {
    spec.is_check() && reply.is_error() || spec.group == "scripting" && reply.passes_on_failed_check()
}

impl Session {
    pub(super) fn begin(&mut self, args: &[Bytes]) -> Reply {
        let refusal = if self.state.in_cluster_mode {
            "ERR BEGIN is not allowed at the cluster port, whose clients spread commands over several connections. Use the client port"
        } else if let Err(why) = self.check_pinned(args) {
            why
        } else if self.transaction.has_watched() {
            "ERR BEGIN is not allowed after WATCH. It watches all keys that the transaction uses"
        } else {
            let limit = Duration::from_millis(self.node.settings().get(Setting::TransactionTimeLimit));
            self.transaction
                .set_begun(Begun::open(limit, Arc::clone(&self.state.login.account)));
            return Reply::ok();
        };
        self.transaction.set_begun(Begun::refused(refusal));
        Reply::err(refusal)
    }

    /// Runs a command on keys.
    pub(super) async fn run_begun(&mut self, spec: &'static Spec, args: &[Bytes]) -> Reply {
        let mut work = match self.take_work() {
            Ok(work) => work,
            Err(refusal) => return refusal,
        };
        match self.run_on(&mut work, spec, args).await {
            Ok(reply) if reply.is_over_limit() || is_failed_check(spec, &reply) => self.fail_begun(reply),
            Ok(reply) => self.keep_work(work, reply),
            Err(reply) => self.fail_begun(reply),
        }
    }

    /// An error makes the transaction fail.
    async fn run_on(&mut self, work: &mut Work, spec: &'static Spec, args: &[Bytes]) -> Result<Reply, Reply> {
        // A lock's token is the index of its log entry, and only shards know when a key was used.
        if spec.name == "lock" || spec.name == "object" && commands::asks_for_access(args) {
            return Err(not_allowed(
                &table::data_name(spec, args)
                    .to_ascii_uppercase()
                    .replace('|', " "),
            ));
        }
        scripts::look_up(&self.node, spec, args).await;
        let mut command = match self.parse(spec, args) {
            Ok(command) if command.waits().is_some() => return Err(not_allowed("a blocking command")),
            Ok(command) => command,
            Err(reply) if burst::is_failure(&reply) => return Err(reply),
            Err(reply) => return Ok(reply),
        };
        // The draft keeps its key, which as a slice would keep all that was read with it.
        if command.weight() <= LARGE_BYTES {
            command.detach();
        }
        self.shared.hot_keys.look_at(slice::from_ref(&command));
        let (drafts, watching) = (self.node.drafts(), self.transaction.watching());
        let ran = drafts
            .run(&self.context, (&mut work.draft, watching), &command)
            .await;
        let reply =
            ran.map_err(|failure| self.reply_to_failure(failure, "Roll back, and retry the transaction"))?;
        burst::note_writes(&self.node, slice::from_ref(&command), &mut self.wrote);
        // The reply may show a write that is never committed, so the client must not cache it.
        let mut remember = ToRemember::default();
        remember.add(self.tracker.on(), spec.name, &command);
        if remember.reads {
            remember.keys = work.draft.keys().cloned().collect();
        }
        if !remember.keys.is_empty() {
            self.node.tracking().distrust_keys(self.state.id, remember.keys);
        }
        Ok(reply)
    }

    /// Adds a message to the commit. The reply counts today's subscribers.
    pub(super) async fn publish_begun(&mut self, name: &str, args: &[Bytes]) -> Reply {
        let mut work = match self.take_work() {
            Ok(work) => work,
            Err(refusal) => return refusal,
        };
        let message = ChannelMessage::of_command(name.as_bytes(), &args[0], &args[1]);
        let subscribers = self.node.subscribers(&message).await;
        work.draft.publish(message);
        self.keep_work(work, reached(subscribers))
    }

    pub(super) fn refuse_begun(&mut self, request: &[Bytes]) -> Reply {
        if let Err(refusal) = self.take_work() {
            return refusal;
        }
        let name = table::full_name(request).unwrap_or_default();
        self.fail_begun(not_allowed(&name.to_ascii_uppercase().replace('|', " ")))
    }

    fn take_work(&mut self) -> Result<Work, Reply> {
        let begun = self.transaction.begun_mut();
        let begun = begun.ok_or_else(|| Reply::err("ERR no transaction has begun"))?;
        let taken = begun.take().ok_or_else(|| begun.refusal(false));
        taken.map_err(|refusal| self.fail_begun(refusal))
    }

    /// Returns `reply`, unless the transaction has become too large.
    fn keep_work(&mut self, mut work: Work, reply: Reply) -> Reply {
        let bytes = work.draft.bytes();
        if bytes > TXN_MEMORY_BYTES_MAX {
            return self.fail_begun(Reply::err(format!(
                "ERR a transaction may have {TXN_MEMORY_BYTES_MAX} bytes of values and writes after BEGIN"
            )));
        }
        if let Err(full) = self.shared.large.fit(&mut work.room, work.draft.memory()) {
            return self.fail_begun(full);
        }
        if let Some(begun) = self.transaction.begun_mut() {
            begun.keep(work);
        }
        reply
    }

    /// Makes the transaction fail with this error, and returns it. The writes behind it in a pipeline may rely on the transaction.
    fn fail_begun(&mut self, reply: Reply) -> Reply {
        self.transaction.fail_begun(&reply);
        self.order.fail(None);
        reply
    }

    fn reply_to_failure(&mut self, failure: Failure, advice: &str) -> Reply {
        match failure {
            Failure::Conflict(key) => {
                let name = shown(&key[..key.len().min(SHOWN_BYTES)]);
                let hint = if self.transaction.watching().is_too_slow() {
                    ". On a hot key, it must commit within watch-turn-limit"
                } else {
                    ""
                };
                Reply::err(format!(
                    "CONFLICT the key '{name}' was changed by another client, or has expired. {advice}{hint}"
                ))
            }
            Failure::AllKeys => not_allowed("a command on all keys"),
            Failure::Late => self.transaction.begun().map_or(Reply::Nil, Begun::late),
            Failure::Error(error) => self.order.reply_to(&error, None),
        }
    }

    /// Ends the transaction, whatever the reply is.
    pub(super) async fn commit(&mut self) -> Reply {
        let id = self.transaction.take_number();
        let Some(mut begun) = self.transaction.take_begun() else {
            return Reply::err("ERR COMMIT without BEGIN");
        };
        if begun.has_other_rights(&self.state.login.account) {
            begun.fail("ABORTED the connection's user or its rights have changed since BEGIN");
        }
        let reply = match (begun.take(), id) {
            (Some(work), _) => self.commit_work(work, id).await,
            (None, Some(ClientsNumber { id, .. }))
                if begun.is_lost() && !mutant::is(Mutant::LostCommitUnasked) =>
            {
                self.earlier_commit(id)
                    .await
                    .unwrap_or_else(|| begun.refusal(true))
            }
            (None, _) => begun.refusal(true),
        };
        if reply.is_error() {
            self.transaction.watching().abandon();
            self.order.fail(None);
        }
        reply
    }

    async fn commit_work(&mut self, work: Work, id: Option<ClientsNumber>) -> Reply {
        let Work { draft, room: _room } = work;
        self.context.tracking = self.tracker.asker(&ToRemember::default()).await;
        let (drafts, watching) = (self.node.drafts(), self.transaction.watching());
        let committed = drafts.commit(&self.context, (draft, watching), id).await;
        self.context.end_tracking().await;
        match committed {
            Ok(()) => Reply::ok(),
            Err(failure) => self.reply_to_failure(failure, "Nothing was committed: retry the transaction"),
        }
    }

    /// The reply to a `COMMIT` that another node may have got under this number. `None` if that one has no effect, now or later.
    async fn earlier_commit(&mut self, id: RequestId) -> Option<Reply> {
        let why = match self.node.lookup().status_of(id).await {
            Ok(RequestOutcome::Committed) => return Some(Reply::ok()),
            Ok(RequestOutcome::Aborted) => return None,
            Ok(RequestOutcome::UnknownYet) => "an earlier copy of the COMMIT is undecided".into(),
            Err(error) => error.to_string(),
        };
        Some(self.order.reply_to(&Error::Unknown { id, why }, None))
    }
}
