//! Who a memcached client is, and whether its requests may run. A client of the binary protocol logs in by SASL's mechanism `PLAIN`, one of the
//! text protocol by a first `set` of any key to `user password`, as in memcached.
//!
//! Rights are those of the Redis commands that do the same (`docs/security.md`).

use std::sync::Arc;

use bytes::Bytes;

use super::binary::{SASL_AUTH, SASL_LIST, SASL_STEP};
use super::request::{AUTH_FAILURE, Counted, Form, Request, UNAUTHENTICATED, UNKNOWN_COMMAND};
use super::session::Session;
use crate::access::doors::Refused;
use crate::access::refusals::{Context, Refusal, kept};
use crate::observe::audit::Entry;
use quorate_base::Reply;
use quorate_machine::Command;
use quorate_machine::commands::Memcached;
use quorate_machine::commands::memcached::Mode;

type Words = Vec<Bytes>;

fn words(name: &'static str, args: &[&Bytes]) -> Words {
    let name = Bytes::from_static(name.as_bytes());
    std::iter::once(name)
        .chain(args.iter().map(|arg| (*arg).clone()))
        .collect()
}

/// The requests of Redis that need the same rights.
fn as_redis(request: &Request) -> Vec<Words> {
    let of = |command: &Command| match command {
        Command::Memcached(memcached) => {
            let name = match &**memcached {
                Memcached::Get { .. } => "get",
                // It may write, if the item has to be renewed.
                Memcached::Look(_) => "getex",
                Memcached::Store(store) => match store.mode {
                    Mode::Append | Mode::Prepend => "append",
                    Mode::Set | Mode::Add | Mode::Replace => "set",
                },
                Memcached::Delete(_) => "del",
                Memcached::Delta(_) => "incrby",
                Memcached::Touch { .. } => "expire",
            };
            let keys = memcached.keys().into_iter();
            keys.map(|key| words(name, &[key])).collect()
        }
        Command::Flush => vec![words("flushdb", &[])],
        _ => vec![words("info", &[])],
    };
    let mut all: Vec<Words> = request.commands.iter().flat_map(of).collect();
    match request.form {
        Form::Version | Form::Close(_) => {}
        Form::ResetStats => all.push(words("config", &[&Bytes::from_static(b"resetstat")])),
        Form::Settings | Form::Stats => all.push(words("info", &[])),
        _ if all.is_empty() => all.push(words("ping", &[])),
        _ => {}
    }
    all
}

/// The user and the password in the data of a request.
fn credentials(request: &Request) -> Option<(Bytes, Bytes)> {
    let [Command::Memcached(memcached)] = request.commands.as_slice() else {
        return None;
    };
    let Memcached::Store(store) = &**memcached else {
        return None;
    };
    let data = &store.value;
    let (user, password) = if request.frame.is_some() {
        let mut parts = data.split(|&byte| byte == 0);
        let (_, user, password) = (parts.next()?, parts.next()?, parts.next()?);
        (user, password)
    } else {
        let space = data.iter().position(|&byte| byte == b' ')?;
        (&data[..space], &data[space + 1..])
    };
    Some((data.slice_ref(user), data.slice_ref(password)))
}

fn is_set(request: &Request) -> bool {
    matches!(request.form, Form::Word(Counted::Set)) && request.frame.is_none()
}

impl Session {
    /// Waits before a login if many others from the client's address have failed.
    pub(super) async fn pass_login(&self, request: &Request) {
        let is_login = match request.frame {
            Some(frame) => frame.opcode == SASL_AUTH,
            None => self.login.is_stranger && is_set(request),
        };
        if is_login {
            Box::pin(self.shared.doors.attempts.pass(self.client.address())).await;
        }
    }

    /// The audit log's entry for a request, under the name of the Redis command that does the same.
    pub(super) fn audit_entry(&self, request: &Request) -> Option<Entry> {
        if !matches!(request.form, Form::Flushed | Form::ResetStats) {
            return None;
        }
        let (words, database) = (
            as_redis(request).pop()?,
            self.node.config().cluster.memcached_database,
        );
        self.shared
            .audit
            .entry(&self.login, self.client.address(), database, &words)
    }

    /// The request, or what is answered in its place: the outcome of a login, or a refusal.
    pub(super) fn admit(&mut self, request: Request) -> Request {
        let frame = request.frame;
        let sasl = frame
            .map(|frame| frame.opcode)
            .filter(|opcode| matches!(*opcode, SASL_LIST | SASL_AUTH | SASL_STEP));
        let known = self.node.users();
        let is_read_only = known.is_standby() && request.commands.iter().any(Command::is_write);
        let is_open = !known.may_be_outdated() && !known.are_set() && !self.login.is_stranger;
        if is_open && (sasl.is_some() || !is_read_only) {
            self.login.confirm();
            // As in a memcached without passwords.
            return sasl.map_or(request, |_| Request::text(UNKNOWN_COMMAND).framed(frame));
        }
        match sasl {
            Some(SASL_LIST) => return Request::new(Vec::new(), Form::Said("PLAIN")).framed(frame),
            Some(SASL_AUTH) => return self.log_in(&request, Form::Said("Authenticated")),
            // `PLAIN` has only one step.
            Some(_) => return Request::text(AUTH_FAILURE).framed(frame),
            None => {}
        }
        let Err(refused) = self.check(&request) else {
            return request;
        };
        let line = match refused {
            Refused::Stranger if is_set(&request) => {
                return self.log_in(&request, Form::Text("STORED".into()));
            }
            Refused::Stranger => UNAUTHENTICATED.to_owned(),
            refused => {
                self.closing |= refused.is_last();
                let kind = if matches!(refused, Refused::Unsure | Refused::ReadOnly) {
                    "SERVER"
                } else {
                    "CLIENT"
                };
                match refused.reply() {
                    Reply::Error(why) => format!("{kind}_ERROR {why}"),
                    _ => AUTH_FAILURE.to_owned(),
                }
            }
        };
        let quiet = request.quiet && !matches!(request.form, Form::Meta(_));
        Request::text(line).quiet(quiet).framed(frame)
    }

    fn check(&mut self, request: &Request) -> Result<(), Refused> {
        let doors = &self.shared.doors;
        let all = as_redis(request);
        for words in &all {
            if let Err(refused) = doors.check(self.node.users(), &mut self.login, words)
                // `mg` needs the right to `GETEX`, but mostly only reads. If it has to write, it is refused then.
                && (refused != Refused::ReadOnly || request.commands.iter().any(Command::is_write))
            {
                if let Some(refusal) = refused.logged(&self.login, Context::TopLevel) {
                    doors.refusals.note(refusal, self.client.describe());
                }
                return Err(refused);
            }
        }
        let first = all.first();
        first.map_or(Ok(()), |words| doors.count(&mut self.login, words))
    }

    /// Logs in with the user and password in a request, which is answered with `done` if they are right.
    fn log_in(&mut self, request: &Request, done: Form) -> Request {
        let accounts = self.shared.doors.accounts(self.node.users());
        let (user, password) = credentials(request).unwrap_or_default();
        let form = match self.client.login(&accounts, &user, &password) {
            Some(login) => {
                self.client.note(|seen| seen.account = Arc::clone(&login.account));
                self.login = login.confirmed_by(self.node.users());
                done
            }
            None => {
                // A client that doesn't know of users sends data here.
                let known = accounts.get(&user).map(|account| kept(&account.name));
                let refusal = Refusal {
                    reason: "auth",
                    context: Context::TopLevel,
                    object: Bytes::from_static(b"memcached"),
                    user: known.unwrap_or_default(),
                };
                let (address, line) = (self.client.address(), self.client.describe());
                self.shared.doors.note_failure(&accounts, refusal, address, line);
                Form::Text(AUTH_FAILURE.into())
            }
        };
        Request::new(Vec::new(), form).framed(request.frame)
    }
}
