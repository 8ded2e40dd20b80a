//! What the users in a node's config do to those of the cluster.
//!
//! What was edited in the config since the node's last start takes effect (`cluster/control_plane/metadata/config_edits.rs` tells why that
//! undoes nothing newer). A user's login and its rights count separately, so an edit of its rights brings back no password. The rest of the
//! config only closes what is open.
//!
//! A password may have gone into the file and into the running cluster, and have been revoked only in the cluster. The start would take
//! it for a new edit. So a node records the logins that are replaced while it runs, and applies no edit that gives one of them back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::accounts::{Accounts, CONFIG_EDITS, DEFAULT};
use super::changes::{Edit, change};
use super::file;
use super::user::{User, hashed};
use quorate_base::bounds::REPLACED_LOGINS_KEPT;
use quorate_base::{Mutant, Reply, mutant};
use quorate_cluster::findings::Fault;
use quorate_cluster::{ConfigEdits, ConfigValues, Context, Node, RecordKind};
use quorate_config::AccessSection;

/// Pause before the cluster's users are tried again.
const PAUSE: Duration = Duration::from_millis(200);

/// The users in a node's config.
#[derive(Clone)]
pub(crate) struct Configured {
    pub(super) users: BTreeMap<Bytes, User>,
    /// A fingerprint of each user's login, and of its rights if the ACL file has them.
    values: ConfigValues,
}

fn login_key(name: &[u8]) -> String {
    format!("login {}", name.escape_ascii())
}

fn rights_key(name: &[u8]) -> String {
    format!("rights {}", name.escape_ascii())
}

fn fingerprint(user: &User) -> String {
    String::from_utf8_lossy(&hashed(&user.rules().0.join(&b' '))).into_owned()
}

fn login_value(user: &User) -> String {
    fingerprint(&User::created().with_login_of(user))
}

/// Adds a fingerprint to a list of them, which are separated by spaces.
fn note_replaced(list: &mut String, login: &str) {
    let mut all: Vec<&str> = list.split_whitespace().chain([login]).collect();
    if REPLACED_LOGINS_KEPT.is_exceeded(all.len()) {
        all.remove(0);
    }
    *list = all.join(" ");
}

impl Configured {
    /// # Errors
    /// The ACL file can't be used.
    pub(crate) fn read(access: &AccessSection) -> Result<Configured, String> {
        let in_file = access.file().map(file::load).transpose()?;
        Ok(Configured::of(access, in_file.unwrap_or_default()))
    }

    /// The config whose ACL file has these users.
    pub(crate) fn of(access: &AccessSection, mut users: BTreeMap<Bytes, User>) -> Configured {
        let rights = |(name, user): (&Bytes, &User)| {
            (
                rights_key(name),
                fingerprint(&user.with_login_of(&User::created())),
            )
        };
        let mut values: ConfigValues = users.iter().map(rights).collect();
        let password = access.requirepass.reveal();
        if !password.is_empty() {
            let default = users.entry(DEFAULT.into()).or_insert_with(User::unrestricted);
            file::require(default, password.as_bytes());
        }
        values.extend(
            users
                .iter()
                .map(|(name, user)| (login_key(name), login_value(user))),
        );
        Configured { users, values }
    }

    /// What the config changes about these users although it wasn't edited.
    fn closing(&self, accounts: &Accounts) -> Edit {
        let edits = ConfigEdits::of(&accounts.config_edits);
        // If an edit has opened or removed a user, this config is older than that.
        let current = self.users.iter().filter(|(name, _)| {
            let stored = accounts.get(name).map(|account| login_value(&account.user));
            !edits.has(&login_key(name), stored.as_ref())
        });
        let closed = |(name, wanted): (&Bytes, &User)| {
            let stored = &accounts.get(name)?.user;
            let user = if name == DEFAULT && *stored == User::unrestricted() {
                wanted.clone()
            } else {
                stored.with_login_of(wanted)
            };
            (stored.is_open() && user != *stored).then(|| (name.clone(), user))
        };
        let mut put: BTreeMap<Bytes, User> = current.clone().filter_map(closed).collect();
        // Once `default` is closed, the other users may be the only way in. At other times, those that are missing were deleted.
        if !accounts.are_set || put.contains_key(DEFAULT.as_bytes()) {
            let missing = current.filter(|(name, _)| accounts.get(name).is_none());
            put.extend(missing.map(|(name, user)| (name.clone(), user.clone())));
        }
        Edit {
            put,
            ..Edit::default()
        }
    }

    /// What the config changes about these users, if the values with these keys were edited. `default` keeps what the config no longer
    /// mentions, so that a variable that has come out empty opens nothing.
    fn edit(&self, accounts: &Accounts, edited: &BTreeSet<String>) -> Edit {
        let mut edit = self.closing(accounts);
        for (name, wanted) in &self.users {
            let is_edited = |key: String| edited.contains(&key) && self.values.contains_key(&key);
            let stored = accounts.get(name).map(|account| &account.user);
            let known = edit.put.get(name).or(stored);
            let user = match (known, is_edited(login_key(name)), is_edited(rights_key(name))) {
                (None, false, _) | (_, false, false) => continue,
                (None, true, _) | (_, true, true) => wanted.clone(),
                (Some(known), true, false) => known.with_login_of(wanted),
                (Some(known), false, true) => wanted.with_login_of(known),
            };
            edit.put.insert(name.clone(), user);
        }
        let is_removed = |name: &Bytes| {
            name != DEFAULT && !self.users.contains_key(name) && edited.contains(&login_key(name))
        };
        let names = accounts.iter().map(|account| account.name.clone());
        edit.removed = names.filter(is_removed).collect();
        edit
    }

    /// Changes the users, and records that this config has been applied. `edit` also gets the keys of the values that were edited.
    ///
    /// # Errors
    /// Those of [`change`].
    pub(crate) async fn supply(
        &self,
        node: &Node,
        context: &Context,
        edit: impl Fn(&Accounts, &BTreeSet<String>) -> Edit + Send + Sync,
    ) -> Result<(), Reply> {
        let before = node.config_record().last(RecordKind::Users).await;
        let noted = |accounts: &Accounts| {
            let mut edits = ConfigEdits::of(&accounts.config_edits);
            let edited = edits.add(before.as_ref().unwrap_or(&self.values), &self.values);
            let note = (!edited.is_empty()).then(|| (CONFIG_EDITS, edits.note().into()));
            let edit = edit(accounts, &edited);
            Ok((Edit { note, ..edit }, ()))
        };
        change(node, context, noted).await?;
        let record = node.config_record();
        record.keep(RecordKind::Users, self.values.clone()).await;
        Ok(())
    }

    /// Puts the config into effect. To be called before the node serves any client.
    pub(crate) async fn apply(&self, node: &Node) {
        node.cluster_users().users_settled().await;
        let record = node.config_record();
        let before = record.last(RecordKind::Users).await;
        let is_edited = before.as_ref().is_some_and(|before| *before != self.values);
        let replaced = record.last(RecordKind::ReplacedLogins).await.unwrap_or_default();
        let is_revoked = |key: &String| {
            let both = replaced.get(key).zip(self.values.get(key));
            both.is_some_and(|(list, login)| list.contains(login))
                && !mutant::is(Mutant::ReplacedLoginsForgotten)
        };
        while is_edited || !self.closing(&Accounts::of(&node.users().get())).put.is_empty() {
            let edit = |accounts: &Accounts, edited: &BTreeSet<String>| {
                self.edit(
                    accounts,
                    &edited.iter().filter(|key| !is_revoked(key)).cloned().collect(),
                )
            };
            if let Err(Reply::Error(why)) = self.supply(node, &Context::default(), edit).await {
                tracing::warn!("the users of the config file are not in effect yet: {why}");
                tokio::time::sleep(PAUSE).await;
            } else {
                tracing::info!("applied [access] of the config to the cluster's users");
                break;
            }
        }
        if before.is_none() {
            record.keep(RecordKind::Users, self.values.clone()).await;
        }
        if !replaced.is_empty() {
            record.keep(RecordKind::ReplacedLogins, ConfigValues::new()).await;
        }
    }

    /// The logins that the configured users have in the cluster.
    fn logins(&self, accounts: &Accounts) -> ConfigValues {
        let login = |name: &Bytes| Some((login_key(name), login_value(&accounts.get(name)?.user)));
        self.users.keys().filter_map(login).collect()
    }

    /// The users whose configured login is not in effect. `before`: the last result. A password that is replaced while the node runs
    /// doesn't count, since the config may have been updated too. One that is removed does.
    fn ignored(&self, accounts: &Accounts, before: Option<&[String]>) -> Vec<String> {
        let closed = self.users.iter().filter(|(_, wanted)| !wanted.is_open());
        let ignored = closed.filter_map(|(name, wanted)| {
            let stored = accounts.get(name).map(|account| &account.user);
            let differs = stored.map_or(wanted.on, |stored| {
                stored.on != wanted.on || !stored.accepts_all_of(wanted)
            });
            let name = String::from_utf8_lossy(name).into_owned();
            let is_old = before.is_none_or(|before| before.contains(&name));
            (differs && is_old || stored.is_some_and(User::is_open)).then_some(name)
        });
        ignored.collect()
    }

    /// Warns of passwords that are not in effect, in the log and in the node's status, and records replaced logins, until the runtime ends.
    pub(crate) async fn watch_logins(self, node: Node) {
        while node.users().may_be_outdated() {
            tokio::time::sleep(PAUSE).await;
        }
        let (mut newer, mut before) = (node.users().watch(), None::<Vec<String>>);
        let (mut logins, mut replaced) = (ConfigValues::new(), ConfigValues::new());
        loop {
            let accounts = Accounts::of(&node.users().get());
            let mut gone = std::mem::replace(&mut logins, self.logins(&accounts));
            gone.retain(|key, login| logins.get(key) != Some(login));
            if !gone.is_empty() {
                for (key, login) in gone {
                    note_replaced(replaced.entry(key).or_default(), &login);
                }
                node.config_record()
                    .keep(RecordKind::ReplacedLogins, replaced.clone())
                    .await;
                tracing::info!("the login of a configured user has changed");
            }
            let ignored = self.ignored(&accounts, before.as_deref());
            if !ignored.is_empty() && before.as_ref() != Some(&ignored) {
                let fault = Fault::PasswordsIgnored(ignored.clone());
                tracing::warn!("{}. {}", fault.what("this node"), fault.advice());
            }
            node.users().show_ignored_passwords(ignored.clone());
            before = Some(ignored);
            if newer.changed().await.is_err() {
                return;
            }
        }
    }
}

/// `ACL LOAD`: replaces all users by those of the ACL file. That removes the password of `default` only if the file says so and the
/// config has no `requirepass`, which overrides the file at a start too.
pub(crate) fn reload(access: &AccessSection, accounts: &Accounts, mut users: BTreeMap<Bytes, User>) -> Edit {
    let may_open = users.contains_key(DEFAULT.as_bytes()) && access.requirepass.reveal().is_empty();
    let default = users.entry(DEFAULT.into()).or_insert_with(User::unrestricted);
    if default.is_open()
        && !may_open
        && let Some(stored) = accounts.get(DEFAULT.as_bytes())
    {
        *default = default.with_login_of(&stored.user);
    }
    Edit::all(accounts, &users)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_replaced_logins_are_kept() {
        let (mut list, last) = (String::new(), REPLACED_LOGINS_KEPT.get_u64());
        for login in 0..=last {
            note_replaced(&mut list, &login.to_string());
        }
        REPLACED_LOGINS_KEPT.assert_reached();
        assert!(list.split(' ').eq((1..=last).map(|login| login.to_string())));
    }
}
