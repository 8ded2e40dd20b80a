//! What a node's connections share: the accounts of the newest users, how much they use, and the refusals. [`Doors::check`] is asked about
//! each request of a client, whatever its protocol, and about each command of its scripts.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::accounts::{Accounts, Login};
use super::attempts::Attempts;
use super::check::Denied;
use super::limits::{Limited, Usages};
use super::refusals::{Context, Refusal, Refusals, kept};
use crate::catalogue::facts::{self, Fact};
use quorate_base::Reply;
use quorate_cluster::KnownUsers;
use quorate_machine::commands::Category;
use quorate_machine::gateway_commands::{CutOff, Tag};

const UNSURE: &str = "CLUSTERDOWN this node is cut off from the cluster and cannot confirm that its ACL users are current. The command was not executed";

/// Begins as in Redis, since libraries look for that.
const READ_ONLY: &str = "READONLY You can't write against a read only replica. This cluster is a standby until the switch, or until `quorate import --promote`";

/// Client libraries know the first word from Redis.
pub(crate) const PROTECTED: &str = "DENIED Quorate is in protected mode: it has no password, so it serves only clients on loopback. Set one by \
    `requirepass` under [access] (QUORATE_REQUIREPASS), or by CONFIG SET requirepass from loopback. If everybody who can reach the nodes is \
    trusted, restart them with `protected_mode = false` (QUORATE_PROTECTED_MODE=false) instead";

/// Why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The connection's user was removed, or its login came too late. The connection has to end.
    Gone,
    /// The node is cut off, and its users may be outdated.
    Unsure,
    /// The client has to authenticate first.
    Stranger,
    /// Protected mode refuses the client. The connection has to end.
    Protected,
    /// The user has reached one of its limits.
    Limited(Limited),
    Denied(Denied),
    /// The request may write, and the cluster is a standby.
    ReadOnly,
}

impl Refused {
    /// Whether the connection has to end.
    #[must_use]
    pub(crate) fn is_last(&self) -> bool {
        matches!(
            self,
            Refused::Gone | Refused::Protected | Refused::Limited(Limited::Connections)
        )
    }

    /// Whether the next request may be accepted, although nothing about the connection has changed. Redis has no such refusals.
    #[must_use]
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Refused::Unsure | Refused::Limited(_))
    }

    /// The reply to a request that is refused before it runs or is queued.
    #[must_use]
    pub(crate) fn reply(&self) -> Reply {
        let denied = match self {
            Refused::Gone => {
                return Reply::err(
                    "NOAUTH the user of this connection was removed or has another password. Connect again",
                );
            }
            Refused::ReadOnly => return Reply::err(READ_ONLY),
            Refused::Unsure => return Reply::err(UNSURE),
            Refused::Stranger => return Reply::err("NOAUTH Authentication required."),
            Refused::Protected => return Reply::err(PROTECTED),
            Refused::Limited(limited) => return Reply::err(limited.to_string()),
            Refused::Denied(denied) => denied,
        };
        let what: String = match denied {
            Denied::Command(name) => format!("run the '{name}' command"),
            Denied::Key(_) => "access one of the keys used as arguments".into(),
            Denied::Channel(_) => "access one of the channels used as arguments".into(),
            Denied::Sort(_) => return self.reply_to_script(),
        };
        Reply::err(format!("NOPERM this user has no permissions to {what}"))
    }

    /// The reply at `EXEC`, if the request was allowed when it was queued.
    #[must_use]
    pub(crate) fn reply_at_exec(&self) -> Reply {
        let why = match self {
            Refused::Denied(Denied::Command(_)) => "no permission to execute the command or subcommand",
            Refused::Denied(Denied::Key(_)) => "no permission to touch the specified keys",
            Refused::Denied(Denied::Channel(_)) => {
                "no permission to access one of the channels used as arguments"
            }
            _ => return self.reply(),
        };
        Reply::err(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer \
             allowed for the following reason: {why}"
        ))
    }

    /// The reply to a script's command.
    #[must_use]
    pub(crate) fn reply_to_script(&self) -> Reply {
        let why = match self {
            Refused::Denied(Denied::Command(_)) => "can't run this command or subcommand",
            Refused::Denied(Denied::Key(_)) => {
                "can't access at least one of the keys mentioned in the command arguments"
            }
            Refused::Denied(Denied::Channel(_)) => "can't publish to the channel mentioned in the command",
            Refused::Denied(Denied::Sort(option)) => {
                return Reply::err(format!(
                    "ERR {option} option of SORT denied due to insufficient ACL permissions."
                ));
            }
            _ => return self.reply(),
        };
        Reply::err(format!("ERR The user executing the script {why}"))
    }

    /// What `ACL LOG` shows of it.
    #[must_use]
    pub(crate) fn logged(&self, login: &Login, context: Context) -> Option<Refusal> {
        let (reason, object) = match self {
            Refused::Denied(Denied::Command(name)) => ("command", Bytes::from_static(name.as_bytes())),
            Refused::Denied(Denied::Key(key)) => ("key", key.clone()),
            Refused::Denied(Denied::Channel(channel)) => ("channel", channel.clone()),
            _ => return None,
        };
        Some(Refusal {
            reason,
            context,
            object: kept(&object),
            user: login.account.name.clone(),
        })
    }
}

/// Whether a node answers a request while its users may be outdated.
fn is_answered_when_cut_off(request: &[Bytes], known: &KnownUsers) -> bool {
    let own = facts::called(request).and_then(|fact| fact.own);
    own.is_some_and(|own| match own.cut_off {
        CutOff::Refuses => false,
        CutOff::Answers => true,
        CutOff::AnswersWithoutArguments => request.len() == 2,
        CutOff::AnswersWithoutUsers => !known.are_set(),
    })
}

/// Protected mode lets `HELLO RESUMABLE` pass. A proxy or package would take a refusal for a failure of this node, and look for another
/// until its deadline. Now its application gets the refusal of its first request.
pub(crate) fn asks_for_steps(request: &[Bytes]) -> bool {
    matches!(request, [name, word, ..] if name.eq_ignore_ascii_case(b"hello") && word.eq_ignore_ascii_case(b"resumable"))
}

pub(crate) struct Doors {
    accounts: Mutex<Arc<Accounts>>,
    pub refusals: Refusals,
    pub attempts: Attempts,
    usages: Usages,
}

impl Default for Doors {
    fn default() -> Doors {
        Doors {
            accounts: Mutex::new(Accounts::first()),
            refusals: Refusals::default(),
            attempts: Attempts::default(),
            usages: Usages::default(),
        }
    }
}

impl Doors {
    /// The accounts of the users that this node knows.
    #[must_use]
    pub(crate) fn accounts(&self, known: &KnownUsers) -> Arc<Accounts> {
        let mut accounts = self.accounts.lock();
        if let Some(users) = known.newer_than(accounts.version()) {
            *accounts = Arc::new(Accounts::of(&users));
        }
        Arc::clone(&accounts)
    }

    /// Whether a client may run a request, which begins with the command's name.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check(
        &self,
        known: &KnownUsers,
        login: &mut Login,
        request: &[Bytes],
    ) -> Result<(), Refused> {
        // Before the users are read: otherwise the confirmation of newer ones could count for older ones.
        let is_sure = !known.may_be_outdated();
        if login.version() < known.version() && !login.follow(&self.accounts(known)) {
            return Err(Refused::Gone);
        }
        let is_login = || facts::called(request).is_some_and(Fact::is_for_strangers);
        if is_sure {
            login.confirm();
        } else if !is_answered_when_cut_off(request, known) {
            return Err(Refused::Unsure);
        }
        if login.is_stranger {
            if login.is_shut_out && !asks_for_steps(request) {
                return Err(Refused::Protected);
            }
            if !is_login() {
                return Err(Refused::Stranger);
            }
        }
        if !login.account.is_unrestricted {
            login.account.user.check(request).map_err(Refused::Denied)?;
        }
        // Scripts are not in this category: each of their commands comes here.
        let writes = |fact: &Fact| fact.is_in(Category::Write as usize);
        if login.is_read_only(known) && facts::called(request).is_some_and(writes) {
            return Err(Refused::ReadOnly);
        }
        Ok(())
    }

    /// The login of the user with this name, for a script whose client has logged in at another node.
    pub(crate) fn login_of(&self, known: &KnownUsers, name: &[u8]) -> Option<Login> {
        let accounts = self.accounts(known);
        let mut login = Login::of(&accounts, accounts.get(name)?);
        login.confirm();
        Some(login)
    }

    /// Counts a request that has passed [`Doors::check`] towards the limits of its user.
    ///
    /// # Errors
    /// It is one too many.
    pub(crate) fn count(&self, login: &mut Login, request: &[Bytes]) -> Result<(), Refused> {
        if !login.has_limits() {
            return Ok(());
        }
        // A client must always be able to log in as another user. If `MULTI` or `QUORATE ONCE` were refused, the commands that were sent
        // with it could still run: one by one, or without their number. The command inside `QUORATE CALL` is counted itself.
        let is_free = |entry: &Fact| entry.is_for_strangers() || entry.has(Tag::Unlimited);
        if facts::called(request).is_some_and(is_free) {
            return Ok(());
        }
        self.usages.count(login).map_err(Refused::Limited)
    }

    /// Counts a connection towards the limit of its user, unless it counts already.
    ///
    /// # Errors
    /// It is one too many.
    pub(crate) fn count_connection(&self, login: &mut Login) -> Result<(), Refused> {
        self.usages.count_connection(login).map_err(Refused::Limited)
    }

    /// Notes a login that has failed, of the client with this address and this line in `CLIENT LIST`.
    pub(crate) fn note_failure(&self, accounts: &Accounts, refusal: Refusal, address: &str, line: String) {
        let known = accounts.get(&refusal.user).map(|account| &account.name[..]);
        self.attempts.note(address, known);
        self.refusals.note(refusal, line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::users::{UserRules, Users, UsersChange};

    #[test]
    fn a_node_that_is_cut_off_tells_its_users_only_its_state() {
        let rules =
            |text: &str| UserRules(text.split(' ').map(|rule| Bytes::from(rule.to_owned())).collect());
        let mut users = Users::default();
        assert!(
            users.change(UsersChange {
                number: 1,
                from: 0,
                removed: Vec::new(),
                put: [
                    ("default".into(), rules("on >secret ~* &* +@all")),
                    ("low".into(), rules("on nopass ~* +get")),
                ]
                .into(),
            })
        );
        // It has never heard that these are the newest.
        let (doors, known) = (Doors::default(), KnownUsers::default());
        known.learn(users.into());
        let accounts = doors.accounts(&known);
        let login = |name: &str| Login::with(&accounts, name.as_bytes(), b"secret").expect("it may log in");
        let check = |mut login: Login, request: &str| {
            let words: Vec<Bytes> = request
                .split(' ')
                .map(|word| Bytes::from(word.to_owned()))
                .collect();
            doors.check(&known, &mut login, &words)
        };
        for request in [
            "INFO",
            "QUORATE STATUS",
            "quorate nodes",
            "QUORATE PLAN",
            "QUORATE SHARDS",
            "QUORATE SLOWLOG 5",
            "TXN LIST",
        ] {
            assert_eq!(check(login("default"), request), Ok(()), "{request}");
            let stranger = check(Login::begin(&accounts, None), request);
            assert_eq!(stranger, Err(Refused::Stranger), "{request}");
            let denied = check(login("low"), request);
            assert!(matches!(denied, Err(Refused::Denied(_))), "{request}: {denied:?}");
        }
        for request in [
            "PING",
            "GET k",
            "MULTI",
            "SLOWLOG GET",
            "QUORATE SHARDS SET 2",
            "QUORATE DIGEST",
            "TXN RESOLVE 1",
        ] {
            assert_eq!(
                check(login("default"), request),
                Err(Refused::Unsure),
                "{request}"
            );
        }
    }
}
