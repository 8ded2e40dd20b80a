//! `QUORATE BIGKEYS`, `CLIENTS` and `EVENTS`: who causes the cluster's load, and what has happened. The console gets the same as JSON.
//!
//! Each shows only what its user could learn by other commands. Names are escaped as `redis-cli` does, so all replies are printable text.

use std::sync::Arc;

use bytes::Bytes;

use crate::access::accounts::Login;
use crate::access::doors::Refused;
use crate::connections::measuring;
use crate::observe::replies::{array, int, record};
use crate::shared::Shared;
use quorate_base::{GroupId, NodeId, Reply};
use quorate_cluster::{BusyClient, ClusterEvent, EventKind, KeyScope, LargeKey, Node, Prefix, Unanswered};
use quorate_machine::commands::parse_i64;

/// Events in a reply, unless another number is asked for.
const EVENTS: usize = 100;

/// Who asks, at which node.
pub(crate) struct Viewer<'a> {
    pub node: &'a Node,
    pub shared: &'a Shared,
    pub login: &'a Login,
}

/// Lets this node and the others measure its clients.
pub(crate) fn offer_clients(node: &Node, shared: Arc<Shared>) {
    node.activity().measure_clients_by(Box::new(move |window| {
        let shared = Arc::clone(&shared);
        Box::pin(async move { measuring::active(&shared.clients, window).await })
    }));
}

impl Viewer<'_> {
    /// Whether the user may send this command now.
    pub(crate) fn may(&self, words: [&'static str; 2]) -> Result<(), Refused> {
        let (doors, users) = (&self.shared.doors, self.node.users());
        doors.check(users, &mut self.login.clone(), &words.map(Bytes::from))
    }

    /// `QUORATE BIGKEYS`, for the keys that the user may read.
    pub(crate) async fn keys(&self) -> Reply {
        let scope = self.login.account.user.readable_keys();
        let is_restricted = scope != KeyScope::All;
        let found = self.node.activity().keys(scope).await;
        let lacks = |(shard, why): &(GroupId, Unanswered)| {
            record([("shard", Reply::bulk(shard.to_string())), ("why", reason(*why))])
        };
        record([
            ("keys", int(found.count.keys)),
            ("bytes", int(found.count.bytes)),
            ("restricted", Reply::Bool(is_restricted)),
            ("age_ms", int(found.age_ms)),
            ("largest", array(&found.count.largest, key_row)),
            ("prefixes", array(&found.count.prefixes, prefix_row)),
            ("missing", array(&found.unanswered, lacks)),
        ])
    }

    /// `QUORATE CLIENTS`.
    pub(crate) async fn clients(&self) -> Reply {
        let found = self.node.activity().clients().await;
        record([
            ("clients", array(&found.rows, client_row)),
            ("missing", array(&found.unanswered, missing_node)),
        ])
    }

    /// `QUORATE EVENTS [count]`, the newest first. Those about settings and users need the rights to list these.
    pub(crate) async fn events(&self, count: Option<&Bytes>) -> Reply {
        let given = |count: &Bytes| usize::try_from(parse_i64(count)?).ok().filter(|count| *count > 0);
        let Some(count) = count.map_or(Some(EVENTS), given) else {
            return Reply::err("ERR the count of QUORATE EVENTS must be a positive integer");
        };
        let [sees_settings, sees_users] =
            [["config", "get"], ["acl", "users"]].map(|words| self.may(words).is_ok());
        let is_shown = |one: &&ClusterEvent| match one.event.kind {
            EventKind::Setting => sees_settings,
            EventKind::User => sees_users,
            _ => true,
        };
        let found = self.node.activity().events().await;
        let newest = found.rows.iter().rev().filter(is_shown).take(count);
        record([
            ("events", array(newest, event_row)),
            ("missing", array(&found.unanswered, missing_node)),
        ])
    }
}

fn escaped(name: &[u8]) -> Reply {
    Reply::bulk(name.escape_ascii().to_string())
}

fn reason(why: Unanswered) -> Reply {
    Reply::bulk(match why {
        Unanswered::Silent => "no answer",
        Unanswered::Counting => "still counting",
    })
}

fn missing_node(&(node, why): &(NodeId, Unanswered)) -> Reply {
    record([("node", int(node)), ("why", reason(why))])
}

fn key_row(key: &LargeKey) -> Reply {
    record([
        ("key", escaped(&key.name)),
        ("truncated", Reply::Bool(key.name.len() < key.name_bytes)),
        ("db", int(key.database.into())),
        ("type", Reply::bulk(key.kind.clone())),
        ("elements", key.elements.map_or(Reply::Nil, int)),
        ("bytes", int(key.bytes)),
    ])
}

fn prefix_row(prefix: &Prefix) -> Reply {
    record([
        ("prefix", escaped(&prefix.text)),
        ("db", int(prefix.database.into())),
        ("keys", int(prefix.keys)),
        ("bytes", int(prefix.bytes)),
        ("exact", Reply::Bool(prefix.is_exact)),
    ])
}

fn client_row(client: &BusyClient) -> Reply {
    record([
        ("host", Reply::bulk(client.host.clone())),
        ("name", escaped(&client.name)),
        ("user", escaped(&client.user)),
        ("nodes", array(client.nodes.iter().copied(), int)),
        ("connections", int(client.connections)),
        ("commands_per_s", int(client.commands)),
        ("bytes_in_per_s", int(client.bytes_in)),
        ("bytes_out_per_s", int(client.bytes_out)),
        ("last_command", Reply::bulk(client.command.clone())),
    ])
}

fn event_row(ClusterEvent { event, seen_by }: &ClusterEvent) -> Reply {
    record([
        ("at_ms", int(event.at)),
        ("kind", Reply::bulk(event.kind.name())),
        ("text", Reply::bulk(event.text.clone())),
        ("seen_by", array(seen_by.iter().copied(), int)),
    ])
}
