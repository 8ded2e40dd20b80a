//! Who uses a connection, and whether its requests may run: `AUTH`, the checks before a request runs or is queued, and those of queued and
//! blocked requests, whose client may have got other rights meanwhile. `access/` decides.

use std::sync::Arc;

use bytes::Bytes;

use super::begun::Begun;
use super::multi::{Multi, Queued};
use super::numbered;
use super::requests::Session;
use crate::access::accounts::{Accounts, DEFAULT, Login};
use crate::access::doors::Refused;
use crate::access::refusals::{Context, Refusal, kept};
use crate::burst::Item;
use crate::catalogue::facts;
use crate::connections::clients::Client;
use crate::shared::Shared;
use quorate_base::{Error, Reply};
use quorate_cluster::{Kind, Node};
use quorate_machine::commands::Guard;
use quorate_machine::gateway_commands::Tag;

/// The largest request of a client that has to authenticate first, in bytes.
const STRANGERS_BYTES_MAX: usize = 16 << 10;

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// The user and the password of `AUTH [user] password`.
fn credentials<'a>(accounts: &Accounts, args: &'a [Bytes]) -> Result<(&'a [u8], &'a Bytes), Reply> {
    let default = DEFAULT.as_bytes();
    match args {
        [_] if accounts.get(default).is_some_and(|account| account.user.nopass) => Err(Reply::err(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
        [password] => Ok((default, password)),
        [user, password] => Ok((user, password)),
        _ => Err(Reply::syntax()),
    }
}

impl Session {
    /// The user of a connection that has not named one.
    #[must_use]
    pub(super) fn first_login(node: &Node, shared: &Shared, client: &Client) -> Login {
        client
            .first_login(&shared.doors.accounts(node.users()))
            .confirmed_by(node.users())
    }

    fn context(&self) -> Context {
        if self.transaction.is_open() {
            Context::Multi
        } else {
            Context::TopLevel
        }
    }

    /// `AUTH` and `HELLO`. A login waits first if many others from the client's address have failed.
    pub(super) async fn log_in(&mut self, name: &str, args: &[Bytes]) -> Reply {
        let is_auth = name == "auth";
        if is_auth || args.iter().any(|arg| arg.eq_ignore_ascii_case(b"auth")) {
            self.shared.doors.attempts.pass(self.client.address()).await;
        }
        let (doors, client, known) = (&self.shared.doors, &self.client, self.node.users());
        let (accounts, context) = (doors.accounts(known), self.context());
        let check = |user: &[u8], password: &Bytes| {
            if let Some(login) = client.login(&accounts, user, password) {
                return Ok(login.confirmed_by(known));
            }
            let refusal = Refusal {
                reason: "auth",
                context,
                object: Bytes::from(if is_auth { "AUTH" } else { "HELLO" }),
                user: kept(user),
            };
            doors.note_failure(&accounts, refusal, client.address(), client.describe());
            Err(Reply::err(WRONG_PASSWORD))
        };
        let reply = if is_auth {
            match credentials(&accounts, args).and_then(|(user, password)| check(user, password)) {
                Ok(login) => self.state.login = login,
                Err(reply) => return reply,
            }
            Reply::ok()
        } else {
            self.state.hello(args, self.node.zone(), check)
        };
        self.show_state();
        reply
    }

    fn admit(&mut self, request: &[Bytes], context: Context) -> Result<(), Refused> {
        let doors = &self.shared.doors;
        let mut checked = doors.check(self.node.users(), &mut self.state.login, request);
        if self.state.login.is_read_only(self.node.users()) && self.commits_earlier_writes(request) {
            checked = checked.and(Err(Refused::ReadOnly));
        }
        if let Err(refused) = &checked {
            if *refused == Refused::Gone {
                self.replies.close();
            }
            if let Some(refusal) = refused.logged(&self.state.login, context) {
                doors.refusals.note(refusal, self.client.describe());
            }
        }
        checked
    }

    /// Whether a request ends a transaction that may have got writes before the cluster became a standby.
    fn commits_earlier_writes(&self, request: &[Bytes]) -> bool {
        let is = |name: &str| request[0].eq_ignore_ascii_case(name.as_bytes());
        let is_unchecked =
            |multi: &Multi| multi.users_version != self.state.login.version() && multi.may_write();
        is("exec") && self.transaction.multi().is_some_and(is_unchecked)
            || is("commit") && self.transaction.begun().is_some_and(Begun::has_effects)
    }

    /// Checks that the client may run or queue a request.
    ///
    /// # Errors
    /// The reply if it may not.
    pub(super) fn permit(&mut self, request: &[Bytes]) -> Result<(), Reply> {
        self.check_rights(request).map_err(|refused| {
            if refused.is_temporary() {
                self.order.fail(None);
                return self.state.replica.refusal(&request[0], refused.reply());
            }
            refused.reply()
        })
    }

    /// As [`Session::permit`], for a request of a burst. The commands before it have not run yet.
    pub(super) fn refusal_in_burst(&mut self, request: &[Bytes]) -> Option<Item> {
        let refused = self.check_rights(request).err()?;
        Some(Item::known(refused.reply(), refused.is_temporary()))
    }

    pub(super) fn check_rights(&mut self, request: &[Bytes]) -> Result<(), Refused> {
        let context = self.context();
        let mut counted = self.admit(request, context);
        // A guest's connection counts at its home.
        if counted.is_ok() && !self.client.is_guest() {
            counted = self.shared.doors.count(&mut self.state.login, request);
        }
        counted.inspect_err(|refused| {
            let is_numbered = self.order.number.is_some();
            if (is_numbered || refused.is_temporary())
                && let Reply::Error(why) = refused.reply()
            {
                // A step that exceeds the user's rate would do so at every node.
                self.order.error.get_or_insert(match refused {
                    Refused::Unsure => Error::Unavailable(why),
                    Refused::Limited(_) if is_numbered => Error::Retry(why),
                    _ => Error::Invalid(why),
                });
            }
            // The commands that were sent with it would run all the same, without their number or one by one.
            let is_followed = numbered::is_once(request)
                || (*refused == Refused::Unsure || self.transaction.number().is_some())
                    && request[0].eq_ignore_ascii_case(b"multi");
            // The client would cache values that nothing invalidates, or wait for other replies than it gets.
            let sets_mode = refused.is_temporary()
                && facts::called(request).is_some_and(|entry| entry.has(Tag::SetsMode));
            // Libraries ignore errors of the `CLIENT SETINFO` with which they begin, so their users would only see the connection close.
            let may_be_ignored = *refused == Refused::Protected && request[0].eq_ignore_ascii_case(b"client");
            if refused.is_last() && !may_be_ignored || is_followed || sets_mode {
                self.replies.close();
            }
        })
    }

    /// Whether the client may run any request by the newest users.
    fn is_unrestricted(&mut self) -> bool {
        let (login, any) = (&mut self.state.login, [Bytes::from_static(b"exec")]);
        self.shared.doors.check(self.node.users(), login, &any).is_ok() && login.account.is_unrestricted
    }

    /// Checks queued requests again at `EXEC`. Those that the client may not run any more get an error in place of their reply.
    ///
    /// # Errors
    /// The reply to `EXEC`, if the cluster got its first users after `MULTI` and they restrict the client: the requests weren't kept for a check.
    pub(super) fn permit_queue(&mut self, multi: &mut Multi) -> Result<(), Reply> {
        if !self.node.users().are_set() {
            return Ok(());
        }
        let Some(requests) = multi.requests.take() else {
            if self.is_unrestricted() {
                return Ok(());
            }
            return Err(Reply::err(
                "EXECABORT Transaction discarded because ACL users were enabled while it was queued. Send it again",
            ));
        };
        for ((_, queued), request) in multi.queue.iter_mut().zip(&requests) {
            if let Err(refused) = self.admit(request, Context::Multi) {
                *queued = Queued::Failed(refused.reply_at_exec());
            }
        }
        Ok(())
    }

    /// Keeps a request that blocks, for [`Session::permit_again`].
    pub(super) fn keep_blocked(&mut self, request: &[Bytes]) {
        // Copied, because slices would keep the whole input buffer in memory.
        let copied = || request.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        self.blocked = self.node.users().may_restrict().then(copied);
    }

    /// Checks a blocked request again, before each time that it runs.
    ///
    /// # Errors
    /// The reply if the client may not run it any more.
    pub(super) fn permit_again(&mut self) -> Result<(), Reply> {
        if !self.node.users().may_restrict() {
            return Ok(());
        }
        let Some(request) = self.blocked.take() else {
            if self.state.login.is_read_only(self.node.users()) {
                return Err(Reply::err(
                    "UNBLOCKED force unblock from blocking operation, the cluster has become a standby",
                ));
            }
            if self.is_unrestricted() {
                return Ok(());
            }
            return Err(Reply::err(
                "UNBLOCKED ACL users were enabled while the command was blocked. Send the command again",
            ));
        };
        // It was counted when it came.
        let permitted = self.admit(&request, Context::TopLevel);
        self.blocked = Some(request);
        permitted
            .map_err(|refused| refused.reply())
            .inspect_err(|reply| self.order.note_temporary(reply))
    }

    /// Lets a script call only what its client may. `None`: that is everything.
    #[must_use]
    pub(super) fn guard(&self) -> Option<Guard> {
        let users = self.node.users().clone();
        if !users.are_set() && !self.state.login.is_read_only(&users) {
            return None;
        }
        let (shared, client) = (Arc::clone(&self.shared), Arc::clone(&self.client));
        let login = self.state.login.clone();
        Some(Guard::new(login.account.name.clone(), move |request, calls| {
            let (mut login, doors) = (login.clone(), &shared.doors);
            let checked = doors.check(&users, &mut login, request);
            checked.map_err(|refused| {
                if calls && let Some(refusal) = refused.logged(&login, Context::Script) {
                    doors.refusals.note(refusal, client.describe());
                }
                refused.reply_to_script()
            })
        }))
    }

    /// Ends the connection if the right to one of its subscriptions was withdrawn after the check and before the subscription was there to
    /// be found.
    pub(super) fn check_subscriptions(&mut self) {
        let known = self.node.users();
        if self.state.login.version() >= known.version() {
            return;
        }
        let accounts = self.shared.doors.accounts(known);
        let is_there = self.state.login.follow(&accounts);
        let user = &self.state.login.account.user;
        let mut listened = self.subscriptions.names();
        let may_listen = listened.all(|(kind, name)| user.may_listen(name, *kind == Kind::Pattern));
        if !is_there || !may_listen {
            self.replies.close();
        }
    }

    /// Whether a client that has to authenticate first sends too large a request, which would take memory. It is told so.
    pub(super) fn overreaches(&mut self, bytes: usize) -> bool {
        let overreaches = bytes > STRANGERS_BYTES_MAX && self.state.login.is_stranger;
        if overreaches {
            self.reply(&Reply::err("ERR Protocol error: unauthenticated bulk length"));
        }
        overreaches
    }
}
