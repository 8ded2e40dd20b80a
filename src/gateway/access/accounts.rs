//! A compiled snapshot of the ACL users, and the user of a connection.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::limits::ConnectionPermit;
use super::selector::Selector;
use super::user::User;
use quorate_cluster::KnownUsers;
use quorate_machine::SessionOwner;
use quorate_machine::feed::{replication_key, standby_key};
use quorate_machine::users::Users;

/// The user of connections that haven't named another.
pub(crate) const DEFAULT: &str = "default";
/// The names of the notes that are stored with the users.
pub(super) const CONFIG_EDITS: &str = "config-edits";
pub(super) const MEMBER_KEY: &str = "member-key";

#[derive(Debug)]
pub(crate) struct Account {
    pub name: Bytes,
    pub user: User,
    /// See `StoredUser::since`.
    since: u64,
    /// Whether the user may do everything, so that requests need no closer look.
    pub is_unrestricted: bool,
}

impl Account {
    fn new(name: Bytes, user: User, since: u64) -> Arc<Account> {
        Arc::new(Account {
            is_unrestricted: user.selectors.iter().any(Selector::is_unrestricted),
            name,
            user,
            since,
        })
    }

    /// The line of `ACL LIST`, which is also that of an ACL file.
    #[must_use]
    pub(crate) fn line(&self) -> Bytes {
        let mut line = [&b"user "[..], &self.name[..]].concat();
        for rule in &self.user.rules().0 {
            line.push(b' ');
            line.extend_from_slice(rule);
        }
        line.into()
    }
}

#[derive(Debug)]
pub(crate) struct Accounts {
    version: u64,
    /// See [`Users::are_set`].
    pub are_set: bool,
    /// `default` is always there.
    by_name: BTreeMap<Bytes, Arc<Account>>,
    /// See `configured.rs`.
    pub(super) config_edits: Bytes,
    /// See `members.rs`.
    pub(super) member_key: Option<Bytes>,
}

impl Accounts {
    #[must_use]
    pub(crate) fn of(users: &Users) -> Accounts {
        let name = Bytes::from_static(DEFAULT.as_bytes());
        let default = Account::new(name.clone(), User::unrestricted(), 0);
        let mut by_name = BTreeMap::from([(name, default)]);
        let backlogs = [replication_key(), standby_key()].map(|key| (key, vec![Bytes::new()]));
        let feeds: Vec<_> = users
            .feeds()
            .map(|feed| (feed.key, feed.prefixes))
            .chain(backlogs)
            .collect();
        for (name, stored) in users.iter() {
            let mut user = User::of(&stored.rules);
            for selector in &mut user.selectors {
                selector.hide_feeds(&feeds);
            }
            let account = Account::new(name.clone(), user, stored.since);
            by_name.insert(name.clone(), account);
        }
        Accounts {
            version: users.version(),
            are_set: users.are_set(),
            config_edits: users.note(CONFIG_EDITS).cloned().unwrap_or_default(),
            member_key: users.note(MEMBER_KEY).cloned(),
            by_name,
        }
    }

    /// Those of a cluster that has never changed its users.
    #[must_use]
    pub(crate) fn first() -> Arc<Accounts> {
        static FIRST: LazyLock<Arc<Accounts>> = LazyLock::new(|| Arc::new(Accounts::of(&Users::default())));
        Arc::clone(&FIRST)
    }

    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    #[must_use]
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.by_name.get(name)
    }

    /// The same user as it is now. `None`: it was removed, whether or not there is another one with its name.
    #[must_use]
    pub(crate) fn successor(&self, account: &Account) -> Option<&Arc<Account>> {
        let now = self.get(&account.name)?;
        (now.since == account.since || now.name == DEFAULT).then_some(now)
    }

    /// All of them, sorted by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.by_name.values()
    }

    /// Whether `default` needs a password or is off, so that connections have to authenticate.
    #[must_use]
    pub(crate) fn ask_for_login(&self) -> bool {
        let default = self.get(DEFAULT.as_bytes());
        default.is_none_or(|default| !default.user.is_open())
    }
}

/// Why a connection may act as its user. As in Redis, a login outlasts later changes of the password. But a node that is cut off may have
/// missed an earlier change, so a login is provisional until the node has relied on the users that allow it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proof {
    Missing,
    /// Provisional: `default` needed no password when the client connected.
    NotAsked,
    /// Provisional: the client has shown a password or a certificate.
    Shown,
    Confirmed,
}

/// The user of a connection.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Login {
    pub account: Arc<Account>,
    /// The version of the users that the account is from.
    version: u64,
    proof: Proof,
    /// Whether the client has to authenticate before anything else, or is shut out.
    pub is_stranger: bool,
    /// Whether the client has said that it is an import, which may write to a standby.
    pub is_importer: bool,
    /// Whether protected mode applies to the client, and whether it refuses the client now, because `default` needs no password.
    is_exposed: bool,
    pub is_shut_out: bool,
    /// Set at the first request, if the user has limits.
    pub(super) place: Option<Arc<ConnectionPermit>>,
}

impl Default for Login {
    fn default() -> Login {
        Login::begin(&Accounts::first(), None)
    }
}

impl Login {
    /// The user as the owner of its numbered requests.
    pub(crate) fn session_owner(&self) -> SessionOwner {
        SessionOwner::named(&self.account.name)
    }

    /// The user of a new connection: the one with the name in the client's certificate (`certified`), or else `default`.
    #[must_use]
    pub(crate) fn begin(accounts: &Accounts, certified: Option<&str>) -> Login {
        let named = certified.and_then(|name| accounts.get(name.as_bytes()));
        if let Some(account) = named.filter(|account| account.user.on) {
            return Login::of(accounts, account);
        }
        let asks = accounts.ask_for_login();
        let default = accounts.get(DEFAULT.as_bytes()).cloned();
        let account = default.unwrap_or_else(|| Account::new(DEFAULT.into(), User::created(), 0));
        Login {
            proof: if asks { Proof::Missing } else { Proof::NotAsked },
            is_stranger: asks,
            ..Login::of(accounts, &account)
        }
    }

    /// The user who has this name and password.
    #[must_use]
    pub(crate) fn with(accounts: &Accounts, name: &[u8], password: &[u8]) -> Option<Login> {
        let account = accounts.get(name)?;
        account
            .user
            .accepts(password)
            .then(|| Login::of(accounts, account))
    }

    /// A user who has proved who it is.
    pub(super) fn of(accounts: &Accounts, account: &Arc<Account>) -> Login {
        Login {
            account: Arc::clone(account),
            version: accounts.version,
            proof: Proof::Shown,
            is_stranger: false,
            is_importer: false,
            is_exposed: false,
            is_shut_out: false,
            place: None,
        }
    }

    /// A new login by these accounts, if protected mode applies to its client.
    #[must_use]
    pub(crate) fn exposed(mut self, is_exposed: bool, accounts: &Accounts) -> Login {
        self.is_exposed = is_exposed;
        // Otherwise a client that was shut out would count as logged in once there is a password.
        if is_exposed && self.proof == Proof::NotAsked {
            self.proof = Proof::Missing;
        }
        self.judge(accounts);
        self
    }

    fn judge(&mut self, accounts: &Accounts) {
        let asks = accounts.ask_for_login();
        self.is_shut_out = self.is_exposed && !asks;
        self.is_stranger = self.is_shut_out || asks && self.proof == Proof::Missing;
    }

    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Whether the client may write nothing, because the cluster is a standby.
    #[must_use]
    pub(crate) fn is_read_only(&self, known: &KnownUsers) -> bool {
        known.is_standby() && !self.is_importer
    }

    /// Lets the login outlast later changes of the password.
    pub(crate) fn confirm(&mut self) {
        if self.proof != Proof::Missing {
            self.proof = Proof::Confirmed;
        }
    }

    /// Confirms a new login if the node relies on the users that have allowed it.
    #[must_use]
    pub(crate) fn confirmed_by(mut self, known: &KnownUsers) -> Login {
        if !known.may_be_outdated() && self.version >= known.version() {
            self.confirm();
        }
        self
    }

    /// Takes the user's new rights. Returns false if the user was removed, or a provisional login may have used a revoked password.
    #[must_use]
    pub(crate) fn follow(&mut self, accounts: &Accounts) -> bool {
        let Some(account) = accounts.successor(&self.account) else {
            return false;
        };
        match self.proof {
            Proof::Shown if !account.user.accepts_all_of(&self.account.user) => return false,
            Proof::NotAsked if accounts.ask_for_login() => self.proof = Proof::Missing,
            _ => {}
        }
        self.account = Arc::clone(account);
        self.version = accounts.version;
        self.judge(accounts);
        true
    }
}
