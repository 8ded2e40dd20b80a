//! `QUORATE NODES`, `LEADERS`, `PLAN`, `REPLICAS`, `REMOVE`, `KEEP` and `CANCEL`: the cluster's nodes, and the groups that change their replicas. The
//! admin port has the two lists as JSON, with the same names. `QUORATE ROUTES` and `HELLO CLUSTER-ID` are for clients that look for the
//! leaders.

use serde_json::Value;

use crate::catalogue::errors::text;
use crate::observe::replies::{Fields, array, done, failed, int, record, word};
use quorate_base::{NodeId, Reply};
use quorate_cluster::findings::{NodeVerdict, Verdict};
use quorate_cluster::{About, Context, Node, NodeRow, PlanRow, Presence, Reason, map, status};
use quorate_machine::map::{MapChange, MoveReason};

/// `QUORATE NODES`: a map for each node.
pub(crate) async fn nodes(node: &Node) -> Reply {
    let rows = map::nodes(node).await;
    rows.map_or_else(failed, |rows| listed_nodes(&rows, &status::verdict(node)))
}

/// `QUORATE PLAN`: a map for each group that changes its replicas or its slots or has to, and for each node that others wait for.
pub(crate) async fn plan(node: &Node) -> Reply {
    let rows = map::plan(node).await;
    rows.map_or_else(failed, |rows| listed_plan(&rows))
}

/// `QUORATE LEADERS`: a map for each group, with its leader and why that leads.
pub(crate) async fn leaders(node: &Node) -> Reply {
    array(map::leaders(node).await, |row| {
        record([
            ("group", word(row.group)),
            ("leader", row.leader.map_or(Reply::Nil, int)),
            ("zone", row.zone.as_deref().map_or(Reply::Nil, word)),
            ("why", word(&row.why)),
        ])
    })
}

/// `QUORATE ROUTES`: the epoch of the map; id, host and port of each node that it names; and ranges of slots, each with the id of its leader
/// and, if reads are local, those of its other voters that are linked with this node.
pub(crate) fn routes(node: &Node) -> Reply {
    let routes = map::routes(node);
    let place = |(id, host, port): (NodeId, String, u16)| {
        Reply::Array(vec![int(id), Reply::bulk(host), Reply::Int(port.into())])
    };
    let range = |(first, last, nodes): (u16, u16, Vec<NodeId>)| {
        let slots = [first, last].map(|slot| Reply::Int(slot.into()));
        Reply::Array(slots.into_iter().chain(nodes.into_iter().map(int)).collect())
    };
    Reply::Array(vec![
        int(routes.epoch),
        array(routes.nodes, place),
        array(routes.ranges, range),
    ])
}

/// `HELLO CLUSTER-ID`: the cluster's id, and the word `all`, which says that all its nodes answer this. It is a form of `HELLO` because that
/// needs no login and no right: a client asks before it sends its password.
pub(crate) fn cluster_id(node: &Node) -> Reply {
    Reply::bulk(format!("{:032x} all", node.cluster_id()))
}

pub(crate) fn parse_cluster_id(digits: &[u8]) -> Option<u128> {
    u128::from_str_radix(&text(digits), 16)
        .ok()
        .filter(|_| digits.len() == 32)
}

/// `QUORATE REMOVE id… [FORCE] [DRYRUN]`.
pub(crate) async fn remove(node: &Node, context: &Context, args: &[bytes::Bytes]) -> Reply {
    let has = |option: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(option.as_bytes()));
    let (is_forced, is_dry) = (has("force"), has("dryrun"));
    let Some(ids) = ids(&args[..args.len() - usize::from(is_forced) - usize::from(is_dry)]) else {
        return Reply::err(
            "ERR the node id must be a number, and options come last: QUORATE REMOVE id [id ...] [FORCE] [DRYRUN]",
        );
    };
    match map::check_removal(node, &ids, is_forced).await {
        Ok(removal) if is_dry => foreseen(&removal),
        Ok(_) => done(map::set_leaving(node, context, &ids, true).await),
        Err(error) => failed(error),
    }
}

/// `QUORATE KEEP id…`.
pub(crate) async fn keep(node: &Node, context: &Context, args: &[bytes::Bytes]) -> Reply {
    match ids(args) {
        Some(ids) => done(map::set_leaving(node, context, &ids, false).await),
        None => Reply::err("ERR the node id must be a number"),
    }
}

/// `None` unless there is at least one, and all are numbers.
fn ids(args: &[bytes::Bytes]) -> Option<Vec<NodeId>> {
    let ids: Option<Vec<NodeId>> = args.iter().map(|id| text(id).parse().ok()).collect();
    ids.filter(|ids| !ids.is_empty())
}

fn foreseen(removal: &map::Removal) -> Reply {
    let nodes = array(&removal.nodes, |(&id, room)| {
        let limit = Some(room.most).filter(|most| *most < u64::MAX);
        record([
            ("id", int(id)),
            ("memory", int(room.used)),
            ("limit", limit.map_or(Reply::Nil, int)),
        ])
    });
    record([
        ("copied", int(removal.copied)),
        ("nodes", nodes),
        ("ended_zones", array(&removal.ended_zones, word)),
        ("obstacle", removal.obstacle.as_ref().map_or(Reply::Nil, word)),
    ])
}

/// `QUORATE REPLICAS`: how many replicas groups should have, how many groups have another number, and how many nodes may fail now.
/// `QUORATE REPLICAS SET n` changes the number.
pub(crate) async fn replicas(node: &Node, context: &Context, args: &[bytes::Bytes]) -> Reply {
    match args {
        [] => {
            // Without a leader to ask, the last known map tells best how things stand.
            let map = map::read_map(node)
                .await
                .map_or_else(|_| node.known_map(), Into::into);
            let changing = map
                .groups
                .values()
                .filter(|voters| voters.len() != usize::from(map.replication));
            let survives = status::verdict_by(node, &map).survives.unwrap_or(0);
            record([
                ("replicas", int(map.replication.into())),
                ("changing", Reply::count(changing.count())),
                ("survives", Reply::count(survives)),
            ])
        }
        [sub, number] if sub.eq_ignore_ascii_case(b"set") => match text(number).parse() {
            Ok(replicas) => done(map::set_replicas(node, context, replicas).await),
            Err(_) => Reply::err("ERR the number of replicas must be odd, such as 3"),
        },
        _ => Reply::err("ERR try QUORATE REPLICAS or QUORATE REPLICAS SET n"),
    }
}

/// `QUORATE CANCEL group`.
pub(crate) async fn cancel(node: &Node, context: &Context, group: &[u8]) -> Reply {
    let map = match map::read_map(node).await {
        Ok(map) => map,
        Err(error) => return failed(error),
    };
    let name = text(group);
    let Some(group) = map.groups.keys().find(|group| group.to_string() == name) else {
        return Reply::err(format!("ERR there is no group '{name}'"));
    };
    if !map.moves.contains_key(group) {
        return Reply::err(format!("ERR {group} isn't changing its replicas"));
    }
    done(map::change_map(node, context, MapChange::CallOff(*group)).await)
}

/// The reply to `QUORATE NODES` that has these nodes.
#[must_use]
pub(crate) fn listed_nodes(rows: &[NodeRow], verdict: &Verdict) -> Reply {
    array(rows, |row| {
        let judged = verdict.nodes.get(&row.id).map(judged);
        record([node_fields(row), judged.unwrap_or_default()].concat())
    })
}

fn judged(node: &NodeVerdict) -> Fields {
    vec![
        ("labels", array(&node.labels, word)),
        ("severity", node.severity.map_or(Reply::Nil, |it| word(it.name()))),
        ("why_keep", node.why_keep.as_deref().map_or(Reply::Nil, word)),
    ]
}

/// The reply to `QUORATE PLAN` that has these rows.
#[must_use]
pub(crate) fn listed_plan(rows: &[PlanRow]) -> Reply {
    array(rows, |row| record(plan_fields(row)))
}

fn node_fields(row: &NodeRow) -> Fields {
    let member = &row.member;
    let (state, away, about) = match &row.presence {
        Presence::Up(about) => ("up", None, Some(about)),
        Presence::Silent => ("silent", None, None),
        Presence::Away(ms) => ("away", Some(*ms), None),
    };
    let mut fields = vec![
        ("id", int(row.id)),
        ("state", Reply::bulk(state)),
        ("away_ms", away.map_or(Reply::Nil, int)),
        ("leaves", Reply::Bool(member.leaves)),
        ("replicas", Reply::count(row.replicas)),
        ("client", word(&member.client)),
        ("peer", word(&member.peer)),
        ("admin", word(&member.admin)),
        ("memcached", member.memcached.as_deref().map_or(Reply::Nil, word)),
        (
            "redis_cluster",
            member.redis_cluster.as_deref().map_or(Reply::Nil, word),
        ),
        ("zone", member.zone.as_deref().map_or(Reply::Nil, word)),
    ];
    if let Some(about) = about {
        fields.extend(told(about));
    }
    fields
}

/// What only a node that is up can tell. The names are those of `QUORATE STATUS`.
fn told(about: &About) -> Fields {
    let disk = &about.disk;
    vec![
        ("leads", Reply::count(about.leads)),
        ("version", word(&about.version)),
        ("uptime_ms", int(about.uptime_ms)),
        ("refilling", Reply::Bool(about.refilling)),
        (
            "memory",
            record([
                ("used", int(about.memory)),
                ("limit", int(about.memory_limit)),
                ("full", Reply::Bool(about.memory_full)),
            ]),
        ),
        (
            "disk",
            record([
                ("free", int(disk.free)),
                ("reserve", int(disk.reserve)),
                ("refuses", Reply::Bool(disk.refuses)),
            ]),
        ),
        (
            "clock_off_s",
            about.clock_off.map_or(Reply::Nil, |ms| Reply::Int(ms / 1000)),
        ),
        (
            "certificate_expires_s",
            about.certificate_expires_s.map_or(Reply::Nil, Reply::Int),
        ),
    ]
}

fn plan_fields(row: &PlanRow) -> Fields {
    let why = match row.why {
        Reason::Replicas(MoveReason::TooFew) => "too few replicas".into(),
        Reason::Replicas(MoveReason::Leaves) => "the node leaves".into(),
        Reason::Replicas(MoveReason::Lost) => "the node is lost".into(),
        Reason::Replicas(MoveReason::Balance) => "balance".into(),
        Reason::Replicas(MoveReason::Sick) => "the node is sick".into(),
        Reason::New => "a new shard".into(),
        Reason::Split(shards) => format!("{shards} shards, so that all nodes hold keys"),
        Reason::Slots { to, slots: 1 } => format!("1 slot moves to shard-{to}"),
        Reason::Slots { to, slots } => format!("{slots} slots move to shard-{to}"),
    };
    vec![
        ("group", row.group.map_or(Reply::Nil, word)),
        ("from", row.from.map_or(Reply::Nil, int)),
        ("to", row.to.map_or(Reply::Nil, int)),
        ("why", word(&why)),
        ("age_ms", row.age.map_or(Reply::Nil, int)),
        ("progress", word(&row.progress)),
        ("waits_for", row.waits_for.as_deref().map_or(Reply::Nil, word)),
    ]
}

/// One of the lists as JSON.
#[must_use]
pub(crate) fn as_json(reply: &Reply) -> Value {
    match reply {
        Reply::Bulk(bytes) => Value::from(text(bytes)),
        Reply::Int(number) => Value::from(*number),
        Reply::Bool(yes) => Value::from(*yes),
        Reply::Array(items) => items.iter().map(as_json).collect(),
        Reply::Map(fields) => {
            let name = |name: &Reply| as_json(name).as_str().unwrap_or_default().to_owned();
            fields
                .iter()
                .map(|(key, value)| (name(key), as_json(value)))
                .collect()
        }
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use quorate_base::GroupId;
    use quorate_machine::map::Member;

    #[test]
    fn nodes_that_are_away_have_only_what_the_map_knows() {
        let member = Member {
            client: "db1:7001".into(),
            zone: Some("a".into()),
            ..Member::default()
        };
        let mut row = NodeRow {
            id: 1,
            member,
            replicas: 7,
            presence: Presence::Away(5_000),
        };
        let away = as_json(&record(node_fields(&row)));
        assert_eq!(away["state"], "away");
        assert_eq!(away["away_ms"], 5_000);
        assert_eq!(away["zone"], "a");
        assert_eq!(away.get("memory"), None);
        row.presence = Presence::Up(Box::new(About {
            memory: 9,
            ..About::default()
        }));
        let up = as_json(&record(node_fields(&row)));
        assert_eq!((&up["state"], &up["away_ms"]), (&json!("up"), &Value::Null));
        assert_eq!(up["memory"], json!({"used": 9, "limit": 0, "full": false}));
    }

    #[test]
    fn a_plan_names_its_group_and_what_it_waits_for() {
        let mut row = PlanRow {
            group: Some(GroupId::Shard(2)),
            to: Some(4),
            from: None,
            why: Reason::Replicas(MoveReason::TooFew),
            age: None,
            progress: String::new(),
            waits_for: Some("its turn".into()),
        };
        let expected = json!({
            "group": "shard-2", "to": 4, "from": null, "why": "too few replicas", "age_ms": null, "progress": "", "waits_for": "its turn"
        });
        assert_eq!(as_json(&record(plan_fields(&row))), expected);
        row.why = Reason::Slots { to: 5, slots: 9 };
        let slots = as_json(&record(plan_fields(&row)));
        assert_eq!(slots["why"], "9 slots move to shard-5");
    }
}
