//! The keys by which nodes recognise each other beyond loopback, unless they have certificates or a secret (`host/node_network.rs`).
//!
//! | key | who has it | why |
//! |---|---|---|
//! | the hash of an administrator's current password | members, and whoever is given the password | lets a new or emptied node in |
//! | the member key, a random note among the users | members, in their data directories | a node that has missed a change of the password still links |
//!
//! An administrator is a user who may run `ACL SETUSER`: it could give itself all rights, so joining gives it nothing more. A password in
//! the config counts only until the cluster has one. So a revoked password lets nobody join, even if configs still have it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::watch;

use super::accounts::{Accounts, DEFAULT, MEMBER_KEY};
use super::changes::{Edit, change};
use super::configured::Configured;
use super::doors::Doors;
use super::user::User;
use quorate_base::{Mutant, Reply, mutant};
use quorate_cluster::{Context, KnownUsers, Node};
use quorate_host::{MemberKeys, Membership, random_u64};
use quorate_machine::users::Users;

/// Pause before storing the member key is tried again.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a node's first clients wait for the member key. The first coordinator may have no leader, or the disk may be full.
const KEY_WAIT: Duration = Duration::from_secs(10);

pub(crate) struct Members {
    configured: Configured,
    is_protected: bool,
    /// `None` until the data directory has been read: only that tells whether the config's password was revoked.
    known: watch::Sender<Option<KnownUsers>>,
    /// For its accounts and its count of failures.
    doors: Doors,
}

/// The hashes of the administrators' passwords, those of `default` first.
fn passwords<'a>(users: impl Iterator<Item = (&'a Bytes, &'a User)>) -> Vec<Vec<u8>> {
    let request = ["acl", "setuser", DEFAULT].map(Bytes::from);
    let is_admin = |(_, user): &(&Bytes, &User)| user.on && user.check(&request).is_ok();
    let mut admins: Vec<_> = users.filter(is_admin).collect();
    admins.sort_by_key(|(name, _)| *name != DEFAULT);
    let hashes = admins.iter().flat_map(|(_, user)| user.hashes().iter());
    hashes.map(|hash| hash.to_vec()).collect()
}

impl Members {
    pub(crate) fn new(configured: Configured, is_protected: bool) -> Members {
        Members {
            configured,
            is_protected,
            known: watch::Sender::new(None),
            doors: Doors::default(),
        }
    }

    /// Goes by the users in the node's data directory.
    pub(crate) fn recall(&self, users: Arc<Users>) {
        let known = KnownUsers::default();
        known.learn(users);
        self.follow(known);
    }

    /// Goes by the users of the running node.
    pub(crate) fn follow(&self, known: KnownUsers) {
        self.known.send_replace(Some(known));
    }

    fn keys_by(&self, accounts: &Accounts) -> MemberKeys {
        let member_key = accounts
            .member_key
            .iter()
            .filter(|_| !mutant::is(Mutant::MemberKeyUnused));
        let mut keys: Vec<Vec<u8>> = member_key.map(|key| key.to_vec()).collect();
        if !accounts.ask_for_login() {
            keys.extend(passwords(self.configured.users.iter()));
        }
        keys.extend(passwords(
            accounts.iter().map(|account| (&account.name, &account.user)),
        ));
        let default = self.configured.users.get(DEFAULT.as_bytes());
        let is_closed = accounts.ask_for_login() || default.is_some_and(|default| !default.is_open());
        MemberKeys {
            keys,
            are_required: self.is_protected || is_closed,
        }
    }
}

impl Membership for Members {
    fn keys(&self) -> BoxFuture<'_, MemberKeys> {
        Box::pin(async move {
            let mut watching = self.known.subscribe();
            let known = watching.wait_for(Option::is_some).await;
            let known = known.ok().and_then(|known| known.clone());
            self.keys_by(&self.doors.accounts(&known.expect("`self` holds the sender")))
        })
    }

    fn pass(&self, from: SocketAddr) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.doors.attempts.pass(&from.to_string()).await })
    }

    fn note_failure(&self, from: SocketAddr) {
        self.doors.attempts.count(&from.to_string());
    }
}

/// Waits until the member key is in the node's data directory. To be called before the node serves: operators take that as the sign that
/// they may restart it or change the password, and after both, the key is all that it has in common with its peers.
pub(crate) async fn await_member_key(node: &Node) {
    quorate_host::spawn(create_key(node.clone()));
    if mutant::is(Mutant::ServesWithoutMemberKey) {
        return;
    }
    let mut stored = node.users().stored();
    let has_key = stored.wait_for(|users| users.note(MEMBER_KEY).is_some());
    if tokio::time::timeout(KEY_WAIT, has_key).await.is_err() {
        tracing::warn!(
            "this node has not yet stored the key by which members recognise each other. If it restarts before that, its config needs \
             the cluster's current password"
        );
    }
}

/// Gives the cluster a member key, unless it has one. An open cluster needs it too, since a node may miss the first password.
async fn create_key(node: Node) {
    let edit = |accounts: &Accounts| {
        let key = || [(); 4].map(|()| format!("{:016x}", random_u64())).concat();
        let edit = Edit {
            note: accounts.member_key.is_none().then(|| (MEMBER_KEY, key().into())),
            ..Edit::default()
        };
        Ok((edit, ()))
    };
    while node.users().get().note(MEMBER_KEY).is_none() {
        if let Err(Reply::Error(why)) = change(&node, &Context::default(), edit).await {
            tracing::warn!("cannot store the key by which nodes recognise each other yet: {why}");
            tokio::time::sleep(PAUSE).await;
        }
    }
}
