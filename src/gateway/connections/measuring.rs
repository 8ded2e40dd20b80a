//! Measures what each connection does in a short time, from its totals before and after. That includes connections which end meanwhile,
//! since a client that connects for each request is often the busiest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::clients::{Client, Clients};
use quorate_base::bounds::ENDED_CONNECTIONS_MAX;
use quorate_cluster::BusyClient;

/// The part of the name of a client or user that is shown.
const NAME_BYTES_MAX: usize = 128;

/// The connections that have ended during a measurement. `None`: there is none.
#[derive(Debug, Default)]
pub(super) struct Ended(Mutex<Option<Vec<Arc<Client>>>>);

impl Ended {
    pub(super) fn note(&self, client: Arc<Client>) {
        if let Some(ended) = self.0.lock().as_mut()
            && !ENDED_CONNECTIONS_MAX.is_reached(ended.len())
        {
            ended.push(client);
        }
    }
}

/// Collects ended connections until it is dropped.
struct Collecting<'a>(&'a Ended);

impl Drop for Collecting<'_> {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

/// A row for each connection that is active in the next `window`. Only one measurement may run at a time.
pub(crate) async fn active(clients: &Clients, window: Duration) -> Vec<BusyClient> {
    let (began, _collecting) = (Instant::now(), Collecting(&clients.ended));
    *clients.ended.0.lock() = Some(Vec::new());
    let before: BTreeMap<u64, [u64; 3]> = clients
        .each()
        .iter()
        .map(|one| (one.id, one.totals.get()))
        .collect();
    sleep(window).await;
    let open = clients.each();
    let ended = clients.ended.0.lock().take().unwrap_or_default();
    // One that has just ended is in both.
    let all: BTreeMap<u64, Arc<Client>> = open.into_iter().chain(ended).map(|one| (one.id, one)).collect();
    let row = |client: &Arc<Client>| {
        let is_new = client.since >= began;
        row(
            client,
            before.get(&client.id).copied().or(is_new.then_some([0; 3]))?,
        )
    };
    all.values().filter_map(row).collect()
}

fn row(client: &Client, before: [u64; 3]) -> Option<BusyClient> {
    let now = Some(client.totals.get()).filter(|now| *now != before)?;
    let [commands, bytes_in, bytes_out] = [0, 1, 2].map(|at| now[at] - before[at]);
    let (address, seen) = (client.address(), client.seen.lock());
    let beginning = |name: &Bytes| Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
    Some(BusyClient {
        host: address.rsplit_once(':').map_or(address, |(host, _)| host).into(),
        name: beginning(&seen.name),
        user: beginning(&seen.account.name),
        connections: 1,
        commands,
        bytes_in,
        bytes_out,
        command: seen.command.into(),
        ..BusyClient::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_window_counts_also_for_some_connections_that_end_in_it() {
        ENDED_CONNECTIONS_MAX.set(2);
        let (clients, window) = (Clients::default(), Duration::from_secs(1));
        let connect = |id: u64, commands| {
            let client = clients.enter(id, format!("[::{id}]:9"), String::new());
            client.totals.note_commands(commands);
            client
        };
        let (busy, _idle) = (connect(1, 100), connect(2, 100));
        let meanwhile = async {
            sleep(window / 2).await;
            busy.totals.note_commands(7);
            for id in 3..=5 {
                connect(id, 1);
                clients.leave(id);
            }
        };
        let (rows, ()) = tokio::join!(biased; active(&clients, window), meanwhile);
        let rows: Vec<_> = rows.iter().map(|row| (&row.host[..], row.commands)).collect();
        assert_eq!(rows, [("[::1]", 7), ("[::3]", 1), ("[::4]", 1)]);
        clients.leave(1);
        assert!(clients.ended.0.lock().is_none(), "nobody looks any more");
        ENDED_CONNECTIONS_MAX.assert_reached();
    }
}
