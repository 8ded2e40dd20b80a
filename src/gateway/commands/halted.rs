//! `QUORATE HALTED`, `SKIP` and `RETRY`: the replicas that a log entry has halted, and the commands to skip or retry that entry.

use crate::observe::replies::{array, int, record, word};
use quorate_base::Reply;
use quorate_cluster::{Absence, Node, status};
use quorate_raft::halting::{HaltReason, Ruling};

/// `QUORATE HALTED`: a map for each halted replica in the cluster.
pub(crate) fn halted(node: &Node) -> Reply {
    // The client may have lost its right to see keys.
    let hides_keys = node.users().may_be_outdated();
    let row = |absence: Absence| {
        let halt = absence.halt?;
        let count = halt.contents.as_ref().map_or(Reply::Nil, |all| int(all.count));
        let contents = halt.contents.unwrap_or_default();
        let commands = if hides_keys {
            Vec::from_iter(contents.names)
        } else {
            contents.commands
        };
        let state = match halt.obstacle {
            HaltReason::CrashLoop => "crashed",
            HaltReason::Hold => "held",
        };
        Some(record([
            ("group", word(absence.group)),
            ("index", int(halt.entry.index)),
            ("node", int(absence.node)),
            ("state", word(state)),
            ("count", count),
            ("commands", array(commands, word)),
        ]))
    };
    Reply::Array(status::halted(node).into_iter().filter_map(row).collect())
}

/// `QUORATE SKIP group index` and `QUORATE RETRY group index`.
pub(crate) async fn decide(node: &Node, proposal: Ruling, group: &[u8], index: &[u8]) -> Reply {
    let (map, name) = (node.known_map(), String::from_utf8_lossy(group));
    let Some(&group) = map.groups.keys().find(|group| group.to_string() == name) else {
        return Reply::err(format!("ERR there is no group '{}'", name.escape_debug()));
    };
    let Ok(index) = String::from_utf8_lossy(index).parse() else {
        return Reply::err("ERR the index of the log entry must be a number, as QUORATE HALTED shows it");
    };
    let done = match proposal {
        Ruling::Skip => status::skip_entry(node, group, index).await,
        Ruling::Run => status::retry_entry(node, group, index).await,
    };
    done.map_or_else(|why| Reply::err(format!("ERR {why}")), |()| Reply::ok())
}
