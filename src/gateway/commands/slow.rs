//! `QUORATE SLOWLOG [count]`: as `SLOWLOG GET`, with where the time went. A command of its own, because client libraries refuse entries of
//! `SLOWLOG GET` that have more fields than Redis's.

use std::time::Duration;

use bytes::Bytes;

use crate::observe::slowlog::{Slowlog, count};
use quorate_base::Reply;
use quorate_cluster::{Node, status};

/// How often to ask the nodes for the steps of new slow commands. They remember them for longer, unless very many are slow.
pub(crate) const ASK_EVERY: Duration = Duration::from_millis(500);

pub(crate) async fn slowlog(node: &Node, slowlog: &Slowlog, args: &[Bytes]) -> Reply {
    let count = match count(args) {
        Ok(count) => count,
        Err(reply) => return reply,
    };
    explain(node, slowlog).await;
    // Arguments are data, which a user may have lost the right to.
    let words = if node.users().may_be_outdated() {
        1
    } else {
        usize::MAX
    };
    slowlog.explained(count, words)
}

/// Finds out where the time of new slow commands went.
pub(crate) async fn explain(node: &Node, slowlog: &Slowlog) {
    if let Some((newest, requests)) = slowlog.unexplained() {
        let steps = status::slow_steps(node, requests).await;
        slowlog.explain(node.id(), newest, &steps);
    }
}
