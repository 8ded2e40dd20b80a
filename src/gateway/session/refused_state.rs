//! Fails closed after a command that sets the state of a connection was refused. Clients often send such a command without waiting for its
//! reply, or ignore the reply, so the commands that rely on it must not run as if it had not been sent.
//!
//! | refused | then | until |
//! |---|---|---|
//! | `SELECT` of another database | commands on data are refused | `SELECT` |
//! | `AUTH` or `HELLO … AUTH` as another user | commands on data, and messages, are refused | a login |
//! | `MULTI` | the same | `EXEC`, `DISCARD`, `MULTI` |
//! | `WATCH` | `EXEC` runs nothing | `EXEC`, `DISCARD`, `UNWATCH` |
//! | `QUORATE ONCE` | the next command on data, or `EXEC`, is refused if it writes | that command |
//!
//! `RESET` ends all of these. A node that is cut off, or still starts, closes the connection instead (`login.rs`, `server/starting.rs`).

use bytes::Bytes;

use super::client_state::NO_DATABASE;
use super::numbered;
use super::requests::Session;
use crate::access::accounts::DEFAULT;
use crate::catalogue::table;
use quorate_base::Reply;
use quorate_machine::commands::parse_i64;

const NO_LOGIN: &str = "NOAUTH the last login of this connection was refused. Nothing was read or written. Send AUTH again, or RESET";
const NO_MULTI: &str = "ERR the MULTI before this command was refused. Nothing was read or written. Send DISCARD to go on without it";
const NO_NUMBER: &str = "ERR the QUORATE ONCE before this command was refused. Nothing was read or written";

/// Which commands were refused. That of `SELECT` is part of the [`ClientState`](super::client_state::ClientState), which a strict
/// transaction rolls back.
#[derive(Debug, Default)]
pub(crate) struct RefusedState {
    login: bool,
    multi: bool,
    number: bool,
    /// The reply to the next `EXEC`.
    pub watch: Option<Reply>,
}

impl RefusedState {
    /// Whether commands on data may be refused.
    pub(crate) fn holds_up_data(&self) -> bool {
        self.login || self.multi || self.number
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

impl Session {
    /// Notes how one of the gateway's own commands has ended. It is not called for one that `MULTI` has only queued.
    pub(super) fn note_outcome(&mut self, name: &str, request: &[Bytes], reply: &Reply) {
        let (args, has_failed) = (&request[1..], reply.is_error());
        let refused = &mut self.refused_state;
        match name {
            "select" if has_failed => self.refuse_database(args),
            "auth" | "hello" => {
                if let Some(user) = user_of(name, args) {
                    refused.login = has_failed && self.state.login.account.name != user;
                }
            }
            "multi" => refused.multi = has_failed && self.multi.is_none(),
            "exec" | "discard" if refused.multi => {
                (refused.multi, self.next_number) = (false, None);
                self.unwatch();
            }
            // Inside `MULTI` it is a mistake of the program, as in Redis.
            "watch" if self.multi.is_none() && !args.is_empty() => {
                if let (Reply::Error(why), None) = (reply, &refused.watch) {
                    let why = format!("EXECABORT Transaction discarded because its WATCH was refused: {why}");
                    refused.watch = Some(Reply::err(why));
                }
            }
            "quorate" if numbered::is_once(request) => refused.number = has_failed,
            "reset" if !has_failed => *refused = RefusedState::default(),
            _ => {}
        }
    }

    /// Notes that a `SELECT` with these arguments had no effect.
    pub(super) fn refuse_database(&mut self, args: &[Bytes]) {
        let is_selected = matches!(args, [index] if parse_i64(index) == Some(self.state.database.into()));
        self.state.no_database |= !is_selected;
    }

    /// The error for a request that relies on a refused command.
    pub(super) fn check_refused_state(&mut self, request: &[Bytes]) -> Result<(), Reply> {
        let queued = self.multi.as_ref().map(|multi| multi.no_database);
        let no_database = queued.unwrap_or(self.state.no_database);
        if !no_database && !self.refused_state.holds_up_data() {
            return Ok(());
        }
        let is_about_data = table::is_about_data(numbered::called(request).unwrap_or(request));
        let is_exec = request[0].eq_ignore_ascii_case(b"exec");
        let may_write = self.may_write(request);
        let has_effect = is_about_data || !is_exec && may_write;
        let refused = &mut self.refused_state;
        let takes_number = match self.multi {
            Some(_) => is_exec,
            None => is_about_data && !request[0].eq_ignore_ascii_case(b"watch"),
        };
        let why = match () {
            () if takes_number && std::mem::take(&mut refused.number) && may_write => NO_NUMBER,
            () if refused.login && has_effect => NO_LOGIN,
            () if refused.multi && has_effect => NO_MULTI,
            () if no_database && is_about_data => NO_DATABASE,
            () => return Ok(()),
        };
        Err(Reply::err(why))
    }
}
