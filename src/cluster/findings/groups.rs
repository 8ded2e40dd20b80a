//! The findings about groups, and about the cluster as a whole.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Facts, FullGroup, LostGroup};
use super::words::{groups, listed, nodes};
use super::{Finding, Severity};
use quorate_base::NodeId;

/// While an import follows its source, the lag is a few seconds.
const STANDBY_LAG_S: u64 = 60;

fn finding(severity: Severity, cause: &str, culprit: String, what: String, look: &str) -> Finding {
    Finding {
        severity,
        cause: cause.into(),
        culprit,
        node: None,
        what,
        look: look.into(),
    }
}

/// The worst comes first.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let members = &facts.nodes.members;
    let is_intact = |node: &&NodeId| members.get(node).is_none_or(|member| !member.report.refilling);
    let (lost, emptied): (Vec<_>, Vec<_>) = facts.lost.iter().partition(|group| {
        group.replicas.is_empty()
            || group.replicas.iter().filter(is_intact).count() * 2 > group.replicas.len()
    });
    // Each node knows only its own groups.
    let ahead = members
        .values()
        .filter_map(|member| member.report.log_time_ahead_s)
        .max();
    let all = data_loss(&emptied)
        .into_iter()
        .chain(outages(&lost, facts.groups));
    all.chain(refusal(&facts.unwritable))
        .chain(ahead.map(log_time_ahead))
        .chain(unarchived(&facts.unarchived))
        .chain(facts.standby_lag_s.and_then(standby_behind))
        .collect()
}

fn standby_behind(seconds: u64) -> Option<Finding> {
    let what = format!("This standby may lack the changes of the last {seconds} s");
    let look = "Check that `quorate import --follow` runs and reaches its source. If the source is lost, see docs/standby.md.";
    (seconds >= STANDBY_LAG_S).then(|| {
        finding(
            Severity::Warning,
            "standby_behind",
            "the import".into(),
            what,
            look,
        )
    })
}

/// One finding for all groups that miss the same nodes. `count`: the number of the cluster's groups.
fn outages(lost: &[&LostGroup], count: usize) -> Vec<Finding> {
    let mut alike: BTreeMap<(bool, &[NodeId]), Vec<&str>> = BTreeMap::new();
    for group in lost {
        let key = (group.has_majority(), &group.absent[..]);
        alike.entry(key).or_default().push(&group.group);
    }
    let outage = |((has_majority, absent), names): ((bool, &[NodeId]), Vec<&str>)| {
        let groups = groups(names, count);
        if has_majority {
            let what = format!("No leader for {groups}, although a quorum of replicas is reachable");
            let look = "An election takes a second or two. If this persists, check the nodes' connections, clocks, disks and logs.";
            return finding(Severity::Outage, "no_leader", groups, what, look);
        }
        let verb = if absent.len() == 1 { "doesn't" } else { "don't" };
        let what = format!("No quorum for {groups}: {} {verb} answer", nodes(absent));
        let look = "Start these nodes, or repair the network between them. The groups' keys are unavailable until a quorum is back.";
        finding(Severity::Outage, "no_quorum", nodes(absent), what, look)
    };
    alike.into_iter().map(outage).collect()
}

/// One finding for all groups that no refill can bring back.
fn data_loss(emptied: &[&LostGroup]) -> Option<Finding> {
    let groups: Vec<&str> = emptied.iter().map(|group| &*group.group).collect();
    let what = format!(
        "Too many replicas of {} have lost their data for a refill",
        listed(&groups)
    );
    let look = "Start the emptied nodes with their old data directories. If those are gone, see `quorate recover --help`, or restore a backup.";
    (!groups.is_empty()).then(|| finding(Severity::Outage, "data_lost", listed(&groups), what, look))
}

/// One finding for all groups that refuse writes.
fn refusal(unwritable: &[FullGroup]) -> Option<Finding> {
    let full: BTreeSet<NodeId> = unwritable.iter().flat_map(|group| &group.full).copied().collect();
    let full: Vec<NodeId> = full.into_iter().collect();
    let disks = match &full[..] {
        [] => return None,
        [node] => format!("the disk of node {node} is full"),
        several => format!("the disks of {} are full", nodes(several)),
    };
    let groups = match unwritable.len() {
        1 => "1 group has".to_string(),
        count => format!("{count} groups have"),
    };
    let what = format!("Writes are refused: {disks}, and {groups} no quorum with free space");
    let look =
        "Free space on these disks, or enlarge them. Writes then resume automatically; reads still work.";
    Some(finding(Severity::Outage, "disks_full", nodes(&full), what, look))
}

/// Replicated time is so many seconds ahead of the clocks.
fn log_time_ahead(seconds: u64) -> Finding {
    let span = |seconds: u64| match seconds {
        ..7200 => format!("{seconds} s"),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", (seconds + 43_200) / 86_400),
    };
    let what = format!(
        "Log time is {} ahead of the clocks, so keys with EXAT or EXPIREAT expire that much early, and TTLs run at half speed",
        span(seconds)
    );
    let look = format!(
        "If the clocks are behind, correct them. If they are right, wait {}, or take a `quorate backup` and restore it into a new \
         cluster, which keeps the remaining TTLs. See \"Log time is ahead\" in docs/runbook.md.",
        span(2 * seconds)
    );
    finding(
        Severity::Warning,
        "log_time_ahead",
        "the cluster".into(),
        what,
        &look,
    )
}

fn unarchived(groups: &[String]) -> Option<Finding> {
    let what = format!(
        "No node archives {}, so point-in-time restore is not possible",
        listed(groups)
    );
    let look = "Set `dir` under [archive] on all nodes, and do a rolling restart. If it is already set, check their logs for errors on that disk.";
    (!groups.is_empty()).then(|| finding(Severity::Warning, "unarchived", listed(groups), what, look))
}
