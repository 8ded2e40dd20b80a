//! Metrics of clients: their connections, commands and transactions.

use std::collections::BTreeMap;

use crate::connections::admission::Figures;
use crate::connections::limits::clients_max;
use crate::observe::families::Family;
use crate::shared::Shared;
use quorate_base::prometheus::{Labels, Page, Unit, labels};
use quorate_cluster::{Node, status};

/// The reasons for which requests are denied, as `ACL LOG` has them.
const DENIALS: [&str; 4] = ["auth", "command", "key", "channel"];
/// Stands for everything that is no code of an error.
const OTHER: &str = "other";

pub(crate) fn write(page: &mut Page, node: &Node, shared: &Shared) {
    write_connections(page, node, shared);
    write_commands(page, shared);
    write_admission(page, shared);
    let outcomes = status::outcomes(node);
    page.counters(
        "quorate_transactions_total",
        "Cross-shard commit attempts, by outcome",
        outcomes
            .each()
            .map(|(name, count)| (labels(&[("outcome", name)]), count)),
    );
    page.histogram(
        "quorate_transaction_duration_seconds",
        "Duration of cross-shard commit attempts",
        Unit::Nanoseconds,
        outcomes.times.look(),
    );
    page.counters(
        "quorate_conflicts_total",
        "Transactions whose watched keys had changed, and scripts that had to run again",
        status::conflicts(node)
            .counts()
            .map(|(name, count)| (labels(&[("kind", name)]), count)),
    );
    page.counters(
        "quorate_retries_total",
        "Requests that had no effect and were sent to their shards again, by reason",
        status::retries(node).map(|(name, count)| (labels(&[("reason", name)]), count)),
    );
    page.counters(
        "quorate_sent_home_total",
        "Scripts and other computed jobs that were forwarded to the leader of their keys",
        status::sent_home(node).map(|(name, count)| (labels(&[("outcome", name)]), count)),
    );
}

fn write_admission(page: &mut Page, shared: &Shared) {
    let all = shared.admission.figures();
    let each =
        |figure: fn(&Figures) -> u64| all.map(|(kind, _, it)| (labels(&[("kind", kind)]), figure(&it)));
    page.gauges(
        "quorate_admission_waiting",
        "Connections whose requests wait for their admission, by the kind of work",
        each(|it| it.waiting as u64),
    );
    page.counters(
        "quorate_admission_queued_total",
        "Requests that have had to wait for their admission",
        each(|it| it.queued),
    );
    page.counters(
        "quorate_admission_dropped_total",
        "Requests that never ran, because their clients gave up while they waited",
        each(|it| it.dropped),
    );
}

fn write_connections(page: &mut Page, node: &Node, shared: &Shared) {
    let (stats, counts) = (&shared.stats, shared.counts());
    page.gauge(
        "quorate_connections",
        "Open client connections",
        counts.connections,
    );
    page.gauge(
        "quorate_connections_accepted",
        "Client connections since the node started; see quorate_client_connections_total",
        counts.accepted,
    );
    page.gauge(
        "quorate_failed_logins",
        "Logins that have failed; see quorate_access_denied_total",
        counts.failed_logins,
    );
    page.counter(
        "quorate_client_connections_total",
        "Client connections accepted",
        stats.accepted.get(),
    );
    page.counter(
        "quorate_client_connections_refused_total",
        "Client connections refused because of the connection limit",
        stats.refused.get(),
    );
    page.gauge(
        "quorate_client_connections_limit",
        "Maximum number of client connections",
        clients_max(node),
    );
    page.gauge(
        "quorate_clients_blocked",
        "Clients blocked in a blocking command",
        counts.waiting,
    );
    page.counter(
        "quorate_client_received_bytes_total",
        "Bytes received from clients",
        stats.bytes_in.get(),
    );
    page.counter(
        "quorate_client_sent_bytes_total",
        "Bytes sent to clients",
        stats.bytes_out.get(),
    );
    let refusals = &shared.doors.refusals;
    page.counters(
        "quorate_access_denied_total",
        "Failed logins (auth), and requests that ACLs denied for their command, key or channel",
        DENIALS.map(|reason| (labels(&[("reason", reason)]), refusals.count(reason))),
    );
}

fn write_commands(page: &mut Page, shared: &Shared) {
    let stats = &shared.stats;
    let of = |family: &Family| labels(&[("family", family.name)]);
    page.gauge(
        "quorate_commands",
        "Commands received from clients; see quorate_commands_received_total",
        shared.counts().commands,
    );
    page.counter(
        "quorate_commands_received_total",
        "Commands received from clients, including refused ones",
        stats.commands.get(),
    );
    page.histograms(
        "quorate_command_duration_seconds",
        "Latency of Redis commands, by command group",
        Unit::Nanoseconds,
        stats
            .families
            .each()
            .map(|family| (of(family), family.times.look())),
    );
    page.counters(
        "quorate_commands_failed_total",
        "Commands that were answered with an error",
        stats
            .families
            .each()
            .map(|family| (of(family), family.failed.get())),
    );
    page.counters(
        "quorate_error_replies_total",
        "Error replies sent to clients, by error code",
        by_kind(stats.errors()),
    );
}

/// Joins what can't be a code. Errors of scripts may begin with any text.
fn by_kind(errors: BTreeMap<String, u64>) -> impl Iterator<Item = (Labels, u64)> {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for (kind, count) in errors {
        let is_code = !kind.is_empty() && kind.bytes().all(|byte| byte.is_ascii_uppercase());
        let kind = if is_code { kind } else { OTHER.into() };
        *all.entry(kind).or_default() += count;
    }
    all.into_iter()
        .map(|(kind, count)| (labels(&[("kind", &kind)]), count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_scripts_make_up_count_as_one_kind() {
        let errors = [
            ("ERR", 3),
            ("my\"own", 1),
            ("Another", 2),
            ("", 1),
            ("WRONGTYPE", 1),
        ];
        let errors = errors.map(|(kind, count)| (kind.to_owned(), count));
        let shown: Vec<(Labels, u64)> = by_kind(errors.into()).collect();
        let expected = [("ERR", 3), ("WRONGTYPE", 1), (OTHER, 4)];
        assert_eq!(
            shown,
            expected.map(|(kind, count)| (labels(&[("kind", kind)]), count))
        );
    }
}
