//! Groups connections into clients, and ranks these. An application has many connections, perhaps to all nodes, and some last only for one
//! request.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::activity::BusyClient;
use quorate_base::NodeId;
use quorate_host::{BoxFuture, elsewhere};

/// For how long a node watches its connections.
pub(super) const WINDOW: Duration = Duration::from_secs(1);
/// Clients that a node reports, and that are shown.
const SHOWN_MAX: usize = 20;

/// Watches a node's connections for so long. Returns a row for each that was active, with its commands and bytes in that time.
pub(crate) type MeasureClients = Box<dyn Fn(Duration) -> BoxFuture<'static, Vec<BusyClient>> + Send + Sync>;

/// The busiest clients of this node. Other threads do the work, since there may be many connections.
pub(super) async fn measure(connections: &MeasureClients, me: NodeId) -> Vec<BusyClient> {
    let (began, watching) = (Instant::now(), connections(WINDOW));
    elsewhere(async move {
        let active = watching.await;
        let ms = (began.elapsed().as_millis() as u64).max(1);
        let mut clients = busiest(active);
        for client in &mut clients {
            client.nodes.insert(me);
            for figure in [&mut client.commands, &mut client.bytes_in, &mut client.bytes_out] {
                *figure = (*figure * 1000 + ms / 2) / ms;
            }
        }
        clients
    })
    .await
}

/// Adds up the rows of each client. Clients rank by their share of all commands or of all bytes, whichever is higher.
pub(super) fn busiest(mut rows: Vec<BusyClient>) -> Vec<BusyClient> {
    let bytes = |client: &BusyClient| client.bytes_in + client.bytes_out;
    let all_commands: u64 = rows.iter().map(|row| row.commands).sum();
    let all_bytes: u64 = rows.iter().map(bytes).sum();
    // The first row of a client gives it its command.
    rows.sort_by_key(|row| Reverse(row.commands));
    let mut clients = BTreeMap::new();
    for row in rows {
        let add = |client: &mut BusyClient| {
            client.nodes.extend(&row.nodes);
            client.connections += row.connections;
            client.commands += row.commands;
            client.bytes_in += row.bytes_in;
            client.bytes_out += row.bytes_out;
        };
        let id = (row.host.clone(), row.name.clone(), row.user.clone());
        clients.entry(id).and_modify(add).or_insert(row);
    }
    let share = |part: u64, all: u64| u128::from(part) * 1_000_000 / u128::from(all.max(1));
    let rank =
        |client: &BusyClient| share(client.commands, all_commands).max(share(bytes(client), all_bytes));
    let mut clients: Vec<BusyClient> = clients.into_values().collect();
    clients.sort_by_cached_key(|client| Reverse(rank(client)));
    clients.truncate(SHOWN_MAX);
    clients
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_one_client_and_few_large_replies_count_like_many_commands() {
        let row = |name: String, node, commands, bytes_out| BusyClient {
            name: name.into(),
            nodes: [node].into(),
            connections: 1,
            commands,
            bytes_out,
            ..BusyClient::default()
        };
        let pool = (0..100).map(|n| row("pool".into(), n % 2, 10, 100));
        let others = (0..2 * SHOWN_MAX).map(|n| row(format!("other-{n}"), 1, 20, 200));
        let found = busiest(
            pool.chain(others)
                .chain([row("greedy".into(), 1, 1, 1 << 20)])
                .collect(),
        );
        assert_eq!((&found[0].name[..], found.len()), (&b"greedy"[..], SHOWN_MAX));
        let expected = BusyClient {
            nodes: [0, 1].into(),
            connections: 100,
            ..row("pool".into(), 0, 1000, 10_000)
        };
        assert_eq!(found[1], expected);
    }
}
