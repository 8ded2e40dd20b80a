//! Changes users on all nodes.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::accounts::{Account, Accounts, DEFAULT};
use super::user::User;
use quorate_base::Reply;
use quorate_base::bounds::USERS_BYTES_MAX;
use quorate_cluster::{Context, Node};
use quorate_host::random_u64;
use quorate_machine::users::UsersChange;

/// How often a change is tried if other clients change the users at the same time.
const TRIES: usize = 64;

/// Users to remove and to add or replace.
#[derive(Debug, Clone, Default)]
pub(crate) struct Edit {
    pub removed: Vec<Bytes>,
    pub put: BTreeMap<Bytes, User>,
    /// The name and the text of a note that is stored with them.
    pub note: Option<(&'static str, Bytes)>,
}

impl Edit {
    /// Replaces all users by these. Those who stay the same stay connected.
    #[must_use]
    pub(crate) fn all(accounts: &Accounts, users: &BTreeMap<Bytes, User>) -> Edit {
        let stays = |account: &Account| users.get(&account.name) == Some(&account.user);
        let removed = accounts.iter().filter(|account| !stays(account));
        Edit {
            removed: removed.map(|account| account.name.clone()).collect(),
            put: users.clone(),
            note: None,
        }
    }

    /// Without what changes nothing.
    fn only_news(mut self, accounts: &Accounts) -> Edit {
        let removed = &self.removed;
        self.put.retain(|name, user| {
            let is_same = accounts.get(name).is_some_and(|known| known.user == *user);
            !is_same || removed.contains(name) && name != DEFAULT
        });
        self
    }
}

/// Changes users, and returns when the change holds on all nodes. `edit` gets the newest users. It runs again if another client has changed them
/// meanwhile.
///
/// # Errors
/// That of `edit`, or of the cluster.
pub(crate) async fn change<T>(
    node: &Node,
    context: &Context,
    edit: impl Fn(&Accounts) -> Result<(Edit, T), Reply> + Send,
) -> Result<T, Reply> {
    for _ in 0..TRIES {
        let users = node.cluster_users().newest_users().await;
        let users = users.map_err(|error| Reply::err(error.to_string()))?;
        let accounts = Accounts::of(&users);
        let (edit, result) = edit(&accounts)?;
        let edit = edit.only_news(&accounts);
        if edit.removed.is_empty() && edit.put.is_empty() && edit.note.is_none() {
            // This may repeat a change that is stored, but has failed or still waits for some node. Its `OK` promises as much.
            if users.are_set() {
                let spread = node.cluster_users().spread_users().await;
                spread.map_err(|error| Reply::err(error.to_string()))?;
            }
            return Ok(result);
        }
        let mut change = UsersChange {
            number: random_u64(),
            from: users.version(),
            removed: edit.removed,
            put: edit
                .put
                .into_iter()
                .map(|(name, user)| (Bytes::copy_from_slice(&name), user.rules()))
                .collect(),
        };
        if let Some((name, text)) = edit.note {
            users.add_note(&mut change, name, text);
        }
        if USERS_BYTES_MAX.is_exceeded(users.weight() + change.weight()) {
            return Err(Reply::err(format!(
                "ERR all users together may have {USERS_BYTES_MAX} bytes of rules"
            )));
        }
        let changed = node.cluster_users().change_users(context, change).await;
        if changed.map_err(|error| Reply::err(error.to_string()))? {
            return Ok(result);
        }
    }
    Err(Reply::err("TRYAGAIN other clients keep changing the users"))
}
