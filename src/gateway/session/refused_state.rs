//! Fails closed after a command that sets the state of a connection was refused. Clients often send such a command without waiting for its
//! reply, or ignore the reply, so the commands that rely on it must not run as if it had not been sent.
//!
//! | refused | then | until |
//! |---|---|---|
//! | `SELECT` of another database | commands on data are refused | `SELECT` |
//! | `AUTH` or `HELLO … AUTH` as another user | commands on data, and messages, are refused | a login |
//! | `MULTI` | the same | `EXEC`, `DISCARD`, `MULTI` |
//! | `BEGIN` | the transaction begins as one that has failed (`begun.rs`) | `ROLLBACK`, `COMMIT` |
//! | `WATCH` | `EXEC` runs nothing | `EXEC`, `DISCARD`, `UNWATCH` |
//! | `QUORATE ONCE` | the next command on data, `EXEC` or `COMMIT`, is refused if it writes | that command |
//!
//! `RESET` ends all of these. A node that is cut off, or still starts, closes the connection instead (`login.rs`, `server/starting.rs`).

use bytes::Bytes;

use super::client_state::{ClientState, NO_DATABASE};
use super::numbered;
use super::transaction::Transaction;
use crate::access::accounts::DEFAULT;
use crate::catalogue::table;
use quorate_base::Reply;

const NO_LOGIN: &str = "NOAUTH the last login of this connection was refused. Nothing was read or written. Send AUTH again, or RESET";
const NO_MULTI: &str = "ERR the MULTI before this command was refused. Nothing was read or written. Send DISCARD to go on without it";
const NO_NUMBER: &str = "ERR the QUORATE ONCE before this command was refused. Nothing was read or written";

/// Which commands were refused. That of `SELECT` is part of the [`ClientState`], which a strict transaction rolls back, and that of `WATCH`
/// is part of the [`Transaction`].
#[derive(Debug, Default)]
pub(crate) struct RefusedState {
    login: bool,
    multi: bool,
    number: bool,
}

impl RefusedState {
    /// Whether commands on data may be refused.
    pub(crate) fn holds_up_data(&self) -> bool {
        self.login || self.multi || self.number
    }

    /// Notes how one of the gateway's own commands has ended. It is not called for one that `MULTI` has only queued.
    pub(super) fn note_outcome(
        &mut self,
        state: &mut ClientState,
        transaction: &mut Transaction,
        name: &str,
        request: &[Bytes],
        reply: &Reply,
    ) {
        let (args, has_failed) = (&request[1..], reply.is_error());
        match name {
            "select" if has_failed => state.refuse_database(args),
            "auth" | "hello" => {
                if let Some(user) = user_of(name, args) {
                    self.login = has_failed && state.login.account.name != user;
                }
            }
            "multi" => self.multi = has_failed && transaction.is_outside(),
            "exec" | "discard" if self.multi => {
                self.multi = false;
                transaction.set_number(None);
                transaction.unwatch();
            }
            // Inside `MULTI` it is a mistake of the program, as in Redis.
            "watch" if transaction.is_outside() && !args.is_empty() => {
                if let Reply::Error(why) = reply {
                    let why = format!("EXECABORT Transaction discarded because its WATCH was refused: {why}");
                    transaction.refuse_watch(Reply::err(why));
                }
            }
            "quorate" if numbered::is_once(request) => self.number = has_failed,
            "reset" if !has_failed => *self = RefusedState::default(),
            _ => {}
        }
    }

    /// The error for a request that relies on a refused command.
    pub(super) fn check(
        &mut self,
        state: &ClientState,
        transaction: &Transaction,
        request: &[Bytes],
    ) -> Result<(), Reply> {
        let queued = transaction.multi().map(|multi| multi.no_database);
        let no_database = queued.unwrap_or(state.no_database);
        if !no_database && !self.holds_up_data() {
            return Ok(());
        }
        let is_about_data = table::is_about_data(numbered::called(request).unwrap_or(request));
        let is_exec = request[0].eq_ignore_ascii_case(b"exec");
        let may_write = transaction.may_write(request);
        let has_effect = is_about_data || !is_exec && may_write;
        let takes_number = match transaction.multi() {
            Some(_) => is_exec,
            None if transaction.has_begun() => request[0].eq_ignore_ascii_case(b"commit"),
            None => is_about_data && !request[0].eq_ignore_ascii_case(b"watch"),
        };
        let why = match () {
            () if takes_number && std::mem::take(&mut self.number) && may_write => NO_NUMBER,
            () if self.login && has_effect => NO_LOGIN,
            () if self.multi && has_effect => NO_MULTI,
            () if no_database && is_about_data => NO_DATABASE,
            () => return Ok(()),
        };
        Err(Reply::err(why))
    }
}

/// The user that `AUTH` or `HELLO` names. `None` if it is no login.
fn user_of<'a>(name: &str, args: &'a [Bytes]) -> Option<&'a [u8]> {
    match (name, args) {
        ("auth", [] | [_]) => Some(DEFAULT.as_bytes()),
        ("auth", [user, ..]) => Some(user),
        _ => {
            let option = args.iter().position(|arg| arg.eq_ignore_ascii_case(b"auth"))?;
            args.get(option + 1).map(|user| &user[..])
        }
    }
}
