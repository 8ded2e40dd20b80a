//! `TXN`: lists transactions in progress, and finds out or settles the outcome of one by its id.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::access::accounts::Login;
use crate::observe::replies::{Fields, array, failed, int, record, word};
use crate::shared::Shared;
use quorate_base::limits::TXN_WAIT_MS_MAX;
use quorate_base::{GroupId, Millis, NodeId, Reply, TxnId};
use quorate_cluster::{
    Asker, Node, OpenTransaction, OpenTransactions, Overview, Question, TransactionRow, status,
};
use quorate_machine::{Row, SessionOwner};

const USAGE: &str = "ERR unknown subcommand or wrong number of arguments. Try TXN LIST, TXN INFO id, TXN STATUS id [RECENT], \
                     TXN WAIT id ms [RECENT], TXN RESOLVE id [RECENT].";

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
    let known = node.questions().answer(id, &asker, question).await;
    known.map_or_else(failed, |known| word(known.name()))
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

fn millis(ms: Option<Millis>) -> Reply {
    ms.map_or(Reply::Nil, int)
}

/// A row for each transaction, then one for each group that left out some or didn't answer. Those after `BEGIN` follow.
fn list(overview: &Overview, open: &BTreeMap<NodeId, OpenTransactions>) -> Reply {
    let left_out = |group: Reply, count: usize| {
        (count > 0).then(|| record([("group", group), ("left-out", Reply::count(count))]))
    };
    let mut rows = Vec::new();
    for known in overview.transactions() {
        rows.push(record(under_way(&known, overview.at)));
    }
    for (group, listing) in &overview.listings {
        rows.extend(left_out(word(group), listing.left_out));
    }
    rows.extend(silent(overview));
    for (node, open) in open {
        for one in &open.oldest {
            rows.push(record(begun(*node, one, overview.at)));
        }
        rows.extend(left_out(word(format!("node-{node}")), open.left_out));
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
        ("id", word(format!("client-{}@node-{node}", open.client))),
        ("state", word(open.state())),
        ("age-ms", int(open.age_ms)),
        ("deadline", millis(open.left_ms.map(|left| now + left))),
        ("coordinator", Reply::Nil),
        ("participants", Reply::Array(Vec::new())),
        ("waits-for", array([format!("its client's {end}")], word)),
    ]
}

fn silent(overview: &Overview) -> impl Iterator<Item = Reply> {
    overview.silent.iter().map(|(group, why)| {
        record([
            ("group", word(group)),
            ("error", word(format!("CLUSTERDOWN {why}"))),
        ])
    })
}

fn under_way(known: &TransactionRow, now: Millis) -> Fields {
    vec![
        ("id", word(known.id)),
        ("state", word(known.state.name())),
        ("age-ms", millis(known.started.map(|at| now.saturating_sub(at)))),
        ("deadline", millis(known.deadline)),
        ("coordinator", known.coordinator.map_or(Reply::Nil, word)),
        ("participants", array(&known.participants, word)),
        ("waits-for", array(&known.waits, word)),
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
        .map(|(at, row)| record(row_fields(*at, row, overview.at)));
    let rows = rows.chain(silent(&overview)).collect();
    record([
        ("id", word(id)),
        ("outcome", word(known.name())),
        ("groups", Reply::Array(rows)),
        ("unanswered", array(unasked, word)),
    ])
}

fn row_fields(at: GroupId, row: &Row, now: Millis) -> Fields {
    let more = (row.more_waits > 0).then(|| format!("{} more", row.more_waits));
    let waits = row.waits.iter().map(ToString::to_string).chain(more);
    vec![
        ("group", word(at)),
        ("state", word(row.state.name())),
        (
            "attempt",
            row.attempt
                .map_or(Reply::Nil, |a| word(format!("{}.{}", a.term, a.number))),
        ),
        ("age-ms", millis(row.started.map(|at| now.saturating_sub(at)))),
        ("deadline", millis(row.deadline)),
        ("coordinator", row.coordinator.map_or(Reply::Nil, word)),
        ("participants", array(&row.participants, word)),
        ("waits-for", array(waits, word)),
    ]
}
