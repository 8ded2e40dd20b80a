//! `TXN`: lists transactions in progress, and finds out or settles the outcome of one by its id.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::access::accounts::Login;
use crate::shared::Shared;
use quorate_base::limits::TXN_WAIT_MS_MAX;
use quorate_base::{GroupId, Millis, NodeId, Reply, TxnId};
use quorate_cluster::{
    Asker, Node, OpenTransaction, OpenTransactions, Overview, Question, RequestOutcome, TransactionRow,
    status,
};
use quorate_machine::{Row, SessionOwner};

const USAGE: &str = "ERR unknown subcommand or wrong number of arguments. Try TXN LIST, TXN INFO id, TXN STATUS id [RECENT], \
                     TXN WAIT id ms [RECENT], TXN RESOLVE id [RECENT].";

type Fields = Vec<(Reply, Reply)>;

pub(crate) async fn txn(node: &Node, shared: &Shared, login: &Login, args: &[Bytes]) -> Reply {
    let Some((sub, rest)) = args.split_first() else {
        return Reply::err(USAGE);
    };
    let sub = sub.to_ascii_lowercase();
    let id = match rest.first() {
        None if sub == b"list" => return unfinished(node).await,
        None => return Reply::err(USAGE),
        Some(_) if sub == b"list" => return Reply::err(USAGE),
        Some(text) => match String::from_utf8_lossy(text).parse::<TxnId>() {
            Ok(id) => id,
            Err(why) => return Reply::err(format!("ERR {why}")),
        },
    };
    let (rest, is_recent) = match &rest[1..] {
        [rest @ .., last] if last.eq_ignore_ascii_case(b"recent") => (rest, true),
        rest => (rest, false),
    };
    let asker = asker(node, shared, login, is_recent);
    let question = match (sub.as_slice(), rest) {
        (b"info", []) if !is_recent => return info(node, id, &asker).await,
        (b"status", []) => Question::Status,
        (b"resolve", []) => Question::Resolve,
        (b"wait", [ms]) => match limit(ms) {
            Some(limit) => Question::Wait(limit),
            None => {
                return Reply::err(format!(
                    "ERR the timeout of TXN WAIT must be 0 to {TXN_WAIT_MS_MAX} milliseconds"
                ));
            }
        },
        _ => return Reply::err(USAGE),
    };
    match node.questions().answer(id, &asker, question).await {
        Ok(known) => word(known),
        Err(error) => Reply::err(error.to_string()),
    }
}

/// Whoever may run `TXN RESOLVE` may settle the requests of all users.
fn asker(node: &Node, shared: &Shared, login: &Login, is_recent: bool) -> Asker {
    let resolves = ["TXN", "RESOLVE", "id"].map(Bytes::from);
    let everybody = || {
        let accounts = shared.doors.accounts(node.users());
        accounts
            .iter()
            .map(|account| SessionOwner::named(&account.name))
            .collect()
    };
    Asker {
        user: login.session_owner(),
        administers: login.account.user.check(&resolves).is_ok().then(everybody),
        is_recent,
    }
}

/// `TXN LIST`.
pub(crate) async fn unfinished(node: &Node) -> Reply {
    let (mut overview, open) = futures::join!(status::overview(node, None), status::open_transactions(node));
    // Keys are data, which a user may have lost the right to.
    if node.users().may_be_outdated() {
        overview.hide_keys();
    }
    list(&overview, &open)
}

fn limit(ms: &[u8]) -> Option<Duration> {
    let ms = std::str::from_utf8(ms).ok()?.parse().ok();
    ms.filter(|&ms| ms <= TXN_WAIT_MS_MAX).map(Duration::from_millis)
}

fn word(known: RequestOutcome) -> Reply {
    Reply::bulk(known.name())
}

fn text<T: ToString + ?Sized>(text: &T) -> Reply {
    Reply::bulk(text.to_string())
}

fn field(name: &'static str, value: Reply) -> (Reply, Reply) {
    (Reply::bulk(name), value)
}

fn group(group: Option<GroupId>) -> Reply {
    group.map_or(Reply::Nil, |group| text(&group))
}

fn millis(ms: Option<Millis>) -> Reply {
    ms.map_or(Reply::Nil, |ms| Reply::Int(i64::try_from(ms).unwrap_or(i64::MAX)))
}

fn texts<T: ToString>(all: impl IntoIterator<Item = T>) -> Reply {
    Reply::Array(all.into_iter().map(|each| text(&each)).collect())
}

/// A row for each transaction, then one for each group that left out some or didn't answer. Those after `BEGIN` follow.
fn list(overview: &Overview, open: &BTreeMap<NodeId, OpenTransactions>) -> Reply {
    let mut rows: Vec<Reply> = overview
        .transactions()
        .iter()
        .map(|known| Reply::Map(under_way(known, overview.at)))
        .collect();
    for (group, listing) in overview
        .listings
        .iter()
        .filter(|(_, listing)| listing.left_out > 0)
    {
        rows.push(Reply::Map(vec![
            field("group", text(group)),
            field("left-out", Reply::count(listing.left_out)),
        ]));
    }
    rows.extend(silent(overview));
    for (node, open) in open {
        rows.extend(
            open.oldest
                .iter()
                .map(|one| Reply::Map(begun(*node, one, overview.at))),
        );
        if open.left_out > 0 {
            rows.push(Reply::Map(vec![
                field("group", text(&format!("node-{node}"))),
                field("left-out", Reply::count(open.left_out)),
            ]));
        }
    }
    Reply::Array(rows)
}

/// Such a transaction gets an id only with its commit, so the row names its connection.
fn begun(node: NodeId, open: &OpenTransaction, now: Millis) -> Fields {
    let end = if open.left_ms.is_some() {
        "COMMIT"
    } else {
        "ROLLBACK"
    };
    vec![
        field("id", text(&format!("client-{}@node-{node}", open.client))),
        field("state", text(open.state())),
        field("age-ms", millis(Some(open.age_ms))),
        field("deadline", millis(open.left_ms.map(|left| now + left))),
        field("coordinator", Reply::Nil),
        field("participants", Reply::Array(Vec::new())),
        field("waits-for", texts([format!("its client's {end}")])),
    ]
}

fn silent(overview: &Overview) -> impl Iterator<Item = Reply> {
    overview.silent.iter().map(|(group, why)| {
        Reply::Map(vec![
            field("group", text(group)),
            field("error", text(&format!("CLUSTERDOWN {why}"))),
        ])
    })
}

fn under_way(known: &TransactionRow, now: Millis) -> Fields {
    vec![
        field("id", text(&known.id)),
        field("state", text(known.state.name())),
        field("age-ms", millis(known.started.map(|at| now.saturating_sub(at)))),
        field("deadline", millis(known.deadline)),
        field("coordinator", group(known.coordinator)),
        field("participants", texts(&known.participants)),
        field("waits-for", texts(&known.waits)),
    ]
}

/// All that is known about a transaction. Unlike `TXN STATUS`, this never decides it.
async fn info(node: &Node, id: TxnId, asker: &Asker) -> Reply {
    let recorded = node.questions().recorded_id(id, asker).await;
    let ((known, unasked), overview) = futures::join!(
        node.lookup().known_of(recorded),
        status::overview(node, Some(recorded))
    );
    let rows = overview
        .rows()
        .map(|(at, row)| Reply::Map(row_fields(*at, row, overview.at)));
    let rows = rows.chain(silent(&overview)).collect();
    Reply::Map(vec![
        field("id", text(&id)),
        field("outcome", word(known)),
        field("groups", Reply::Array(rows)),
        field("unanswered", texts(unasked)),
    ])
}

fn row_fields(at: GroupId, row: &Row, now: Millis) -> Fields {
    let more = (row.more_waits > 0).then(|| format!("{} more", row.more_waits));
    let waits = row.waits.iter().map(ToString::to_string).chain(more);
    vec![
        field("group", text(&at)),
        field("state", text(row.state.name())),
        field(
            "attempt",
            row.attempt
                .map_or(Reply::Nil, |a| text(&format!("{}.{}", a.term, a.number))),
        ),
        field("age-ms", millis(row.started.map(|at| now.saturating_sub(at)))),
        field("deadline", millis(row.deadline)),
        field("coordinator", group(row.coordinator)),
        field("participants", texts(&row.participants)),
        field("waits-for", texts(waits)),
    ]
}
