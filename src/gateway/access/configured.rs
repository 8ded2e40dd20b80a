//! What the users in a node's config do to those of the cluster. They close what is open, and never replace a password: nodes may have
//! different or outdated configs, and a restart must not undo a change of a password.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::accounts::{Accounts, DEFAULT};
use super::changes::{Edit, change};
use super::file;
use super::user::User;
use quorate_base::Reply;
use quorate_cluster::findings::Fault;
use quorate_cluster::{Context, Node};
use quorate_config::AccessSection;

/// Pause before the cluster's users are tried again.
const PAUSE: Duration = Duration::from_millis(200);

/// The users in a node's config, as it was at the start.
pub(crate) struct Configured(BTreeMap<Bytes, User>);

impl Configured {
    /// # Errors
    /// The ACL file can't be used.
    pub(crate) fn read(access: &AccessSection) -> Result<Configured, String> {
        let mut users = access.file().map(file::load).transpose()?.unwrap_or_default();
        let password = access.requirepass.reveal();
        if !password.is_empty() {
            let default = users.entry(DEFAULT.into()).or_insert_with(User::unrestricted);
            file::require(default, password.as_bytes());
        }
        Ok(Configured(users))
    }

    /// What the config changes about these users.
    fn edit(&self, accounts: &Accounts) -> Edit {
        let closed = |(name, wanted): (&Bytes, &User)| {
            let stored = &accounts.get(name)?.user;
            let user = if name == DEFAULT && *stored == User::unrestricted() {
                wanted.clone()
            } else {
                stored.with_login_of(wanted)
            };
            (stored.is_open() && user != *stored).then(|| (name.clone(), user))
        };
        let mut put: BTreeMap<Bytes, User> = self.0.iter().filter_map(closed).collect();
        // Once `default` is closed, the other users may be the only way in. At other times, those that are missing were deleted.
        if !accounts.are_set || put.contains_key(DEFAULT.as_bytes()) {
            let missing = self.0.iter().filter(|(name, _)| accounts.get(name).is_none());
            put.extend(missing.map(|(name, user)| (name.clone(), user.clone())));
        }
        Edit {
            put,
            ..Edit::default()
        }
    }

    /// Puts the config into effect. To be called before the node serves any client.
    pub(crate) async fn apply(&self, node: &Node) {
        node.cluster_users().users_settled().await;
        while !self.edit(&Accounts::of(&node.users().get())).put.is_empty() {
            if let Err(Reply::Error(why)) = change(node, &Context::default(), |accounts| {
                Ok((self.edit(accounts), ()))
            })
            .await
            {
                tracing::warn!("the users of the config file are not in effect yet: {why}");
                tokio::time::sleep(PAUSE).await;
            } else {
                return tracing::info!("applied [access] of the config to the cluster's users");
            }
        }
    }

    /// The users whose configured login is not in effect. `before`: the last result. A password that is replaced while the node runs
    /// doesn't count, since the config may have been updated too. One that is removed does.
    fn ignored(&self, accounts: &Accounts, before: Option<&[String]>) -> Vec<String> {
        let closed = self.0.iter().filter(|(_, wanted)| !wanted.is_open());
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

    /// Warns of passwords that are not in effect, in the log and in the node's status, until the runtime ends.
    pub(crate) async fn warn(self, node: Node) {
        while node.users().may_be_outdated() {
            tokio::time::sleep(PAUSE).await;
        }
        let (mut newer, mut before) = (node.users().watch(), None::<Vec<String>>);
        loop {
            let ignored = self.ignored(&Accounts::of(&node.users().get()), before.as_deref());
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
