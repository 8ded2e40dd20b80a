//! The tracking clients among the jobs of a batch. Sources report the writes of a commit under its one number, so only the gateway knows
//! whose they are. A write counts as a client's own only if no other job has written the same key.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::TrackingClient;
use super::table::Written;
use quorate_base::RequestId;
use quorate_machine::{Command, Touches};

/// Each client with the keys that its job writes, and whether it is their only writer.
pub(crate) struct Authors(Vec<(TrackingClient, Vec<(Bytes, bool)>)>);

/// The key of a message only chooses its shard.
pub(super) fn writes_its_keys(command: &Command) -> bool {
    command.is_write() && !matches!(command, Command::Publish { .. })
}

/// The keys that these commands may write.
pub(crate) fn keys_written(commands: &[Command]) -> impl Iterator<Item = &Bytes> {
    let keys = commands
        .iter()
        .filter(|command| writes_its_keys(command))
        .filter_map(|command| match command.touches() {
            Touches::Keys(keys) => Some(keys),
            Touches::Everything | Touches::Shard(_) => None,
        });
    keys.flatten()
}

impl Authors {
    /// Takes the client and the written keys of each job. A single job has none, since it runs in the context of its client (`asker.rs`).
    pub(crate) fn of<'a, Keys: IntoIterator<Item = &'a Bytes>>(
        jobs: impl ExactSizeIterator<Item = (Option<&'a TrackingClient>, Keys)> + Clone,
    ) -> Authors {
        if jobs.len() < 2 || jobs.clone().all(|(client, _)| client.is_none()) {
            return Authors(Vec::new());
        }
        let mut only_writers: BTreeMap<&Bytes, Option<usize>> = BTreeMap::new();
        for (job, (_, keys)) in jobs.clone().enumerate() {
            for key in keys {
                only_writers
                    .entry(key)
                    .or_insert(Some(job))
                    .take_if(|first| *first != job);
            }
        }
        let marked = |key: &Bytes| (key.clone(), only_writers[key].is_some());
        Authors(
            jobs.filter_map(|(client, keys)| Some((client?.clone(), keys.into_iter().map(marked).collect())))
                .collect(),
        )
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Lets the reports of this commit leave out the clients that need none of their own writes.
    pub(crate) fn numbered(&self, request: RequestId) {
        for (client, keys) in &self.0 {
            let own = keys.iter().filter(|(_, is_alone)| *is_alone).map(|(key, _)| key);
            let mut state = client.tracking.inner.state.lock();
            state.table.writes_keys(client.id, request, own);
        }
    }

    /// Invalidates what each client has written, before it gets its reply.
    pub(crate) fn wrote(&self) {
        for (client, keys) in &self.0 {
            let mut state = client.tracking.inner.state.lock();
            for (key, _) in keys {
                let (shard, written) = (client.placed.shard_of(key), Written::Keys(vec![key.clone()]));
                state.table.invalidate_own(client.id, shard, written);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::data_plane::tracking::{Inbox, Placed, Tracking, TrackingOptions};
    use crate::rpc::known_map::KnownMap;
    use crate::settings::Settings;
    use quorate_base::GroupId;
    use quorate_machine::Changes;
    use quorate_machine::commands::parsed;
    use quorate_machine::map::ClusterMap;
    use quorate_ring::{Placement, Ring};

    const REQUEST: RequestId = RequestId { session: 1, seq: 1 };
    const KEYS: [&str; 3] = ["own", "shared", "theirs"];

    fn shard_of(client: &TrackingClient, key: &str) -> GroupId {
        client.placed.shard_of(key.as_bytes())
    }

    /// A client that has read all of [`KEYS`].
    fn reader(not_own: bool) -> (TrackingClient, Arc<Inbox>) {
        let map = KnownMap::new(ClusterMap::default(), Arc::new(Ring::new(1, 4, 64)));
        let tracking = Tracking::new(1, &Placement::default(), Settings::new(BTreeMap::new()));
        let client = TrackingClient {
            id: 7,
            reads: true,
            not_own,
            redirects: false,
            tracking: tracking.clone(),
            placed: Placed::now(&map),
        };
        let inbox = Arc::new(Inbox::default());
        let options = TrackingOptions {
            not_own,
            ..TrackingOptions::default()
        };
        let mut state = tracking.inner.state.lock();
        state.table.on(client.id, Arc::clone(&inbox), options);
        for key in KEYS {
            state
                .table
                .enter(client.id, shard_of(&client, key), &key.into(), 9);
        }
        (client, inbox)
    }

    /// Commits a job of the client together with one of a client that doesn't track.
    fn commit_batch(client: &TrackingClient) {
        let mine = ["own", "shared", "own"].map(Bytes::from);
        let theirs = ["shared", "theirs"].map(Bytes::from);
        let authors = Authors::of([(Some(client), &mine[..]), (None, &theirs[..])].into_iter());
        authors.numbered(REQUEST);
        authors.wrote();
    }

    fn report_batch(client: &TrackingClient) {
        let mut state = client.tracking.inner.state.lock();
        for key in KEYS {
            let keys = BTreeMap::from([(key.into(), Some(REQUEST))]);
            state
                .table
                .changed(shard_of(client, key), Changes { all: false, keys });
        }
    }

    #[test]
    fn a_client_hears_of_its_own_writes_at_once_and_of_the_others_from_the_source() {
        let (client, inbox) = reader(false);
        commit_batch(&client);
        assert_eq!(inbox.take().own.keys, ["own", "shared"]);
        report_batch(&client);
        assert_eq!(inbox.take().own.keys, ["theirs"]);
    }

    #[test]
    fn noloop_leaves_out_only_keys_that_no_other_job_has_written() {
        let (client, inbox) = reader(true);
        commit_batch(&client);
        assert!(!inbox.has_some());
        report_batch(&client);
        assert_eq!(inbox.take().own.keys, ["shared", "theirs"]);
    }

    #[test]
    fn keys_that_are_only_read_are_not_written() {
        let commands = ["GET a", "SET b 1", "DEL c d"].map(parsed);
        let written: Vec<Bytes> = keys_written(&commands).cloned().collect();
        assert_eq!(written, ["b", "c", "d"]);
    }
}
