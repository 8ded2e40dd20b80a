//! Closes connections that lose their rights: those of removed users, and those that listen to channels, or monitor this node, although
//! their users may not do so any more.
//! All other requests are checked when they run.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::access::accounts::Accounts;
use crate::shared::Shared;
use quorate_cluster::{Kind, Node};

/// Follows the users until the runtime ends. A change of them isn't acknowledged before this has seen it.
pub(crate) async fn enforce(node: Node, shared: Arc<Shared>) {
    let mut newer = node.users().watch();
    loop {
        let accounts = shared.doors.accounts(node.users());
        if accounts.version() > 0 {
            close(&node, &shared, &accounts);
        }
        node.users().enforce(accounts.version());
        if newer.changed().await.is_err() {
            return;
        }
    }
}

fn close(node: &Node, shared: &Shared, accounts: &Accounts) {
    let users = shared.clients.accounts();
    let now = |id: u64| users.get(&id).and_then(|account| accounts.successor(account));
    let gone = users.keys().copied().filter(|id| now(*id).is_none());
    let mut closing: BTreeSet<u64> = gone.collect();
    let may = |id: u64, kind: Kind, name: &Bytes| {
        now(id).is_some_and(|account| account.user.may_listen(name, kind == Kind::Pattern))
    };
    closing.extend(node.pubsub().revoke(may));
    let monitor = [Bytes::from_static(b"monitor")];
    let may_monitor = |id: u64| now(id).is_some_and(|account| account.user.check(&monitor).is_ok());
    closing.extend(shared.monitors.revoke(may_monitor));
    shared.clients.kill_all(&closing);
}
