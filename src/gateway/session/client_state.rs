//! The state of a connection that its client can set, and the commands for it: `HELLO`, `SELECT` and a part of `CLIENT`. Does no
//! I/O.

use bytes::Bytes;

use super::replica::Replica;
use crate::access::accounts::Login;
use crate::catalogue::errors::text;
use quorate_base::limits::CLIENT_NAME_BYTES_MAX;
use quorate_base::resp::Protocol;
use quorate_base::{REDIS_VERSION, Reply};
use quorate_machine::commands::{Where, parse_i64};

/// What a connection remembers between commands, except for `MULTI`.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientState {
    pub id: u64,
    pub name: Bytes,
    pub library: (Bytes, Bytes),
    pub protocol: Protocol,
    /// The selected database.
    pub database: u16,
    /// The last `SELECT` has failed. Some clients ignore that and send commands for the other database, so commands on data must fail.
    pub no_database: bool,
    /// The client is at the port for cluster mode, where there is only database 0.
    pub in_cluster_mode: bool,
    /// The user.
    pub login: Login,
    /// What `REPLCONF` has set.
    pub replica: Replica,
}

/// The error for each command on data while [`ClientState::no_database`] is set.
pub(crate) const NO_DATABASE: &str = "ERR this connection has no database, since its last SELECT was refused. Nothing was read or written. \
                               Select a database that exists: the key `databases` of the config file tells how many there are";

/// The reply to `HELLO` of a client that has to authenticate first.
const STRANGER: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can \
                        be used to authenticate the client and select the RESP protocol version at the same time";

/// A copy of a name, because a slice would keep the whole request buffer alive. `what` begins the error for one that is
/// not allowed.
fn kept(what: &str, text: &Bytes) -> Result<Bytes, Reply> {
    if text.iter().any(|b| !(b'!'..=b'~').contains(b)) {
        let why = format!("ERR {what} cannot contain spaces, newlines or special characters.");
        return Err(Reply::err(why));
    }
    let bytes = text.len();
    if bytes > CLIENT_NAME_BYTES_MAX {
        return Err(Reply::err(format!(
            "ERR {what} may have {CLIENT_NAME_BYTES_MAX} bytes at the most, this one has {bytes}"
        )));
    }
    Ok(Bytes::copy_from_slice(text))
}

impl ClientState {
    /// Resets the state for `RESET`.
    pub(crate) fn reset(&mut self) {
        self.name = Bytes::new();
        self.protocol = Protocol::Resp2;
        self.database = 0;
        self.no_database = false;
        self.replica = Replica::default();
    }

    /// How many databases the client can select, on a server with so many.
    #[must_use]
    pub(crate) fn databases(&self, all: u16) -> u16 {
        if self.in_cluster_mode { 1 } else { all }
    }

    /// `SELECT index`, on a server with so many databases.
    pub(crate) fn select(&mut self, index: &Bytes, databases: u16) -> Reply {
        let at = Where {
            database: self.database,
            databases: self.databases(databases),
        };
        let selected = at.select(index);
        self.no_database = selected.is_err();
        match selected {
            Ok(database) => {
                self.database = database;
                Reply::ok()
            }
            Err(_) if self.in_cluster_mode => Reply::err("ERR SELECT is not allowed in cluster mode"),
            Err(reply) => reply,
        }
    }

    /// Notes that a `SELECT` with these arguments had no effect.
    pub(super) fn refuse_database(&mut self, args: &[Bytes]) {
        let is_selected = matches!(args, [index] if parse_i64(index) == Some(self.database.into()));
        self.no_database |= !is_selected;
    }

    fn set_name(&mut self, name: &Bytes) -> Result<(), Reply> {
        self.name = kept("Client names", name)?;
        Ok(())
    }

    /// `CLIENT ID | GETNAME | SETNAME name | SETINFO attribute value`. The caller has checked the number of arguments.
    pub(crate) fn client(&mut self, args: &[Bytes]) -> Reply {
        match args[0].to_ascii_lowercase().as_slice() {
            b"id" => Reply::Int(i64::try_from(self.id).unwrap_or(i64::MAX)),
            b"getname" if self.name.is_empty() => Reply::Nil,
            b"getname" => Reply::Bulk(self.name.clone()),
            b"setname" => self
                .set_name(&args[1])
                .map_or_else(|reply| reply, |()| Reply::ok()),
            b"setinfo" => self.set_info(&args[1], &args[2]),
            _ => Reply::syntax(),
        }
    }

    fn set_info(&mut self, attribute: &Bytes, value: &Bytes) -> Reply {
        let (what, slot) = match attribute.to_ascii_lowercase().as_slice() {
            b"lib-name" => ("lib-name", &mut self.library.0),
            b"lib-ver" => ("lib-ver", &mut self.library.1),
            _ => return Reply::err(format!("ERR Unrecognized option '{}'", text(attribute))),
        };
        match kept(what, value) {
            Ok(value) => *slot = value,
            Err(reply) => return reply,
        }
        Reply::ok()
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`. `log_in` gets the user and the password.
    pub(crate) fn hello(
        &mut self,
        args: &[Bytes],
        zone: Option<&str>,
        log_in: impl Fn(&[u8], &Bytes) -> Result<Login, Reply>,
    ) -> Reply {
        let mut protocol = self.protocol;
        if let Some(version) = args.first() {
            protocol = match parse_i64(version) {
                Some(2) => Protocol::Resp2,
                Some(3) => Protocol::Resp3,
                Some(_) => return Reply::err("NOPROTO unsupported protocol version"),
                None => return Reply::err("ERR Protocol version is not an integer or out of range"),
            };
        }
        let mut options = args.get(1..).unwrap_or_default();
        while let [option, rest @ ..] = options {
            let (done, rest) = match (option.to_ascii_uppercase().as_slice(), rest) {
                (b"AUTH", [user, password, rest @ ..]) => {
                    (log_in(user, password).map(|login| self.login = login), rest)
                }
                (b"SETNAME", [name, rest @ ..]) => (self.set_name(name), rest),
                _ => return Reply::err(format!("ERR Syntax error in HELLO option '{}'", text(option))),
            };
            if let Err(reply) = done {
                return reply;
            }
            options = rest;
        }
        if self.login.is_stranger {
            return Reply::err(STRANGER);
        }
        self.protocol = protocol;
        let version = if protocol == Protocol::Resp3 { 3 } else { 2 };
        let mode = if self.in_cluster_mode {
            "cluster"
        } else {
            "standalone"
        };
        let pair = |key: &'static str, value: Reply| (Reply::bulk(key), value);
        let mut fields = vec![
            pair("server", Reply::bulk("redis")),
            pair("version", Reply::bulk(REDIS_VERSION)),
            pair("proto", Reply::Int(version)),
            pair("id", Reply::Int(i64::try_from(self.id).unwrap_or(i64::MAX))),
            pair("mode", Reply::bulk(mode)),
            pair("role", Reply::bulk("master")),
            pair("modules", crate::commands::unsupported::modules()),
        ];
        fields.extend(zone.map(|zone| pair("availability_zone", Reply::bulk(zone.to_owned()))));
        Reply::Map(fields)
    }
}

/// Parses `ON` or `OFF`.
pub(crate) fn switch(word: &[u8]) -> Option<bool> {
    let on = word.eq_ignore_ascii_case(b"on");
    (on || word.eq_ignore_ascii_case(b"off")).then_some(on)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_too_long_is_refused_and_the_old_one_stays() {
        let mut state = ClientState::default();
        let long = Bytes::from("n".repeat(CLIENT_NAME_BYTES_MAX + 1));
        let longest = long.slice(1..);
        let [setname, setinfo, lib_name] = ["SETNAME", "SETINFO", "LIB-NAME"].map(Bytes::from);
        let refused = "may have 4096 bytes at the most, this one has 4097";
        for mut request in [vec![setname], vec![setinfo, lib_name]] {
            request.push(longest.clone());
            assert_eq!(state.client(&request), Reply::ok());
            request.pop();
            request.push(long.clone());
            assert!(matches!(state.client(&request), Reply::Error(why) if why.ends_with(refused)));
        }
        assert_eq!((&state.name, &state.library.0), (&longest, &longest));
    }

    #[test]
    fn clients_in_cluster_mode_have_one_database() {
        let mut state = ClientState {
            in_cluster_mode: true,
            ..ClientState::default()
        };
        assert_eq!(state.select(&Bytes::from("0"), 16), Reply::ok());
        let refused = Reply::err("ERR SELECT is not allowed in cluster mode");
        assert_eq!(state.select(&Bytes::from("1"), 16), refused);
        state.reset();
        assert_eq!(state.databases(16), 1, "RESET doesn't change the port");
    }
}
