//! Limits of a user at each node: `ACL SETUSER ann limit:connections=100 limit:requests=1000 limit:replies=64mb`. Redis has none. A user
//! without such rules has no limits, and costs no more than a look at that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::accounts::{Account, Login};
use super::selector::RuleError;
use quorate_base::memory::parse_bytes;

/// How the rules begin.
pub(crate) const PREFIX: &[u8] = b"limit:";
const SECOND: Duration = Duration::from_secs(1);

/// 0: no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    connections: u64,
    /// In a second, over all connections.
    requests: u64,
    /// Bytes of replies that wait until a connection takes them. `connections/output.rs` enforces this one.
    pub replies: u64,
}

/// The limit that a request would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Limited {
    #[error("ERR max number of clients reached for this user (limit:connections)")]
    Connections,
    #[error("TRYAGAIN rate limit exceeded for this user (limit:requests). The command was not executed")]
    Requests,
}

impl Limits {
    /// Applies a rule, which is given without [`PREFIX`].
    ///
    /// # Errors
    /// There is no such limit, or it is no number.
    pub(crate) fn set(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let text = std::str::from_utf8(rule).ok();
        let (name, most) = text
            .and_then(|text| text.split_once('='))
            .ok_or(RuleError::WrongLimit)?;
        let (limit, most) = match name {
            "connections" => (&mut self.connections, most.parse().ok()),
            "requests" => (&mut self.requests, most.parse().ok()),
            "replies" => (&mut self.replies, parse_bytes(most)),
            _ => return Err(RuleError::WrongLimit),
        };
        *limit = most.ok_or(RuleError::WrongLimit)?;
        Ok(())
    }

    /// Rules that give these limits.
    #[must_use]
    pub(crate) fn rules(&self) -> Vec<Bytes> {
        let all = [
            ("connections", self.connections),
            ("requests", self.requests),
            ("replies", self.replies),
        ];
        let set = all.into_iter().filter(|(_, most)| *most > 0);
        set.map(|(name, most)| format!("limit:{name}={most}").into())
            .collect()
    }
}

impl Login {
    pub(crate) fn has_limits(&self) -> bool {
        self.account.user.limits != Limits::default()
    }
}

/// What the connections of a user share: the beginning of a second, and the requests since then.
#[derive(Debug)]
struct Usage(Mutex<(Instant, u64)>);

impl Usage {
    fn new() -> Arc<Usage> {
        Arc::new(Usage(Mutex::new((Instant::now(), 0))))
    }

    fn is_idle(&self) -> bool {
        self.0.lock().0.elapsed() >= SECOND
    }

    /// Counts a request, if it is one of the first `most` in this second.
    fn take(&self, most: u64) -> bool {
        let mut second = self.0.lock();
        if second.0.elapsed() >= SECOND {
            *second = (Instant::now(), 0);
        }
        let fits = second.1 < most;
        second.1 += u64::from(fits);
        fits
    }
}

/// A connection's place among those of its user, until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit(Arc<Usage>);

/// The users with limits who are connected to this node.
#[derive(Debug, Default)]
pub(crate) struct Usages {
    by_user: Mutex<BTreeMap<Bytes, Arc<Usage>>>,
}

impl Usages {
    /// Counts a request of a connection, and at its first one also the connection.
    ///
    /// # Errors
    /// The limit that it would exceed.
    pub(crate) fn count(&self, login: &mut Login) -> Result<(), Limited> {
        self.count_connection(login)?;
        let most = login.account.user.limits.requests;
        match &login.place {
            Some(place) if most > 0 && !place.0.take(most) => Err(Limited::Requests),
            _ => Ok(()),
        }
    }

    pub(super) fn count_connection(&self, login: &mut Login) -> Result<(), Limited> {
        let limits = login.account.user.limits;
        if login.place.is_none() && (limits.connections > 0 || limits.requests > 0) {
            login.place = Some(self.enter(&login.account)?);
        }
        Ok(())
    }

    fn enter(&self, account: &Account) -> Result<Arc<ConnectionPermit>, Limited> {
        let mut all = self.by_user.lock();
        // Those who have just gone stay, or they could begin their second anew.
        all.retain(|_, usage| Arc::strong_count(usage) > 1 || !usage.is_idle());
        let usage = all.entry(account.name.clone()).or_insert_with(Usage::new);
        // Each place has a reference, and so has the map.
        let connections = Arc::strong_count(usage) as u64 - 1;
        let most = account.user.limits.connections;
        if most > 0 && connections >= most {
            return Err(Limited::Connections);
        }
        Ok(Arc::new(ConnectionPermit(Arc::clone(usage))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::accounts::Accounts;
    use crate::access::doors::Doors;
    use crate::access::user::User;
    use quorate_machine::users::{Users, UsersChange};

    /// A new connection of a user with these rules.
    fn login(rules: &[&'static str]) -> Login {
        let mut user = User::created();
        for rule in ["on", "nopass"].iter().chain(rules) {
            user.set(rule.as_bytes()).expect(rule);
        }
        let mut users = Users::default();
        assert!(users.change(UsersChange {
            number: 1,
            from: 0,
            removed: Vec::new(),
            put: [(Bytes::from("ann"), user.rules())].into(),
        }));
        Login::with(&Accounts::of(&users), b"ann", b"").expect("any password will do")
    }

    #[test]
    fn rules_are_shown_as_they_are_stored_and_only_if_set() {
        let mut limits = Limits::default();
        assert!(limits.rules().is_empty());
        for rule in ["connections=2", "replies=64mb", "requests=9", "requests=0"] {
            assert_eq!(limits.set(rule.as_bytes()), Ok(()), "{rule}");
        }
        assert_eq!(limits.rules(), ["limit:connections=2", "limit:replies=67108864"]);
        for rule in ["connections", "connections=-1", "keys=1", "=", ""] {
            assert_eq!(limits.set(rule.as_bytes()), Err(RuleError::WrongLimit), "{rule}");
        }
        let stored = login(&["limit:requests=5"]).account.user.rules();
        assert!(stored.0.contains(&Bytes::from("limit:requests=5")));
        assert_eq!(User::of(&stored).rules(), stored);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_and_requests_are_counted_for_all_connections_of_a_user() {
        let (usages, rules) = (Usages::default(), ["limit:connections=2", "limit:requests=3"]);
        let (mut one, mut two, mut three) = (login(&rules), login(&rules), login(&rules));
        assert_eq!([&mut one, &mut two].map(|login| usages.count(login)), [Ok(()); 2]);
        assert_eq!(usages.count(&mut three), Err(Limited::Connections));
        assert_eq!(usages.count(&mut one), Ok(()));
        assert_eq!(usages.count(&mut two), Err(Limited::Requests));
        drop(one);
        assert_eq!(usages.count(&mut three), Err(Limited::Requests));
        tokio::time::advance(SECOND).await;
        assert_eq!(usages.count(&mut three), Ok(()));
        assert_eq!(usages.count(&mut login(&[])), Ok(()), "without limits");
    }

    /// Fails if the commands of a transaction run one by one because `MULTI` was refused.
    #[tokio::test(start_paused = true)]
    async fn only_the_commands_of_a_transaction_are_counted() {
        let (doors, mut login) = (Doors::default(), login(&["limit:requests=1"]));
        let passes = |request: &str| {
            let words: Vec<Bytes> = request.split(' ').map(|word| word.to_owned().into()).collect();
            doors.count(&mut login, &words).is_ok()
        };
        let requests = [
            "SET k v",
            "MULTI",
            "QUORATE ONCE a 1 1",
            "QUORATE CALL a 1 1 SET k v",
            "SET k v",
        ];
        assert_eq!(requests.map(passes), [true, true, true, true, false]);
    }
}
