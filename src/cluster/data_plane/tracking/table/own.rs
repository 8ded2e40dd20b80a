//! Invalidations after a client's own writes.
//!
//! A client that writes a key must not find the old value in its cache after the reply. The source may report
//! the write only later, so these invalidations are derived from the request itself.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{CLIENT_BYTES, Invalidation, Table};
use quorate_base::bounds::TRACKED_WRITES_MAX;
use quorate_base::database::split;
use quorate_base::{GroupId, RequestId};

/// What a request may have written in one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Written {
    Keys(Vec<Bytes>),
    Everything,
}

/// A request, or its write of one key if it has the writes of several clients.
pub(super) type Write = (RequestId, Option<Bytes>);

impl Table {
    /// The client's request is about to be sent. A source that leads the shard may report it before it is answered.
    pub(crate) fn begins_write(&mut self, id: u64, request: RequestId) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.writing = Some((request, BTreeSet::new()));
        }
    }

    /// The client's request was executed: invalidates the keys that the client may have cached. Their entries
    /// stay for other clients, until the source reports the write.
    pub(crate) fn wrote(&mut self, id: u64, request: RequestId, group: GroupId, mut written: Written) {
        if let Some((last, told)) = self
            .clients
            .get_mut(&id)
            .and_then(|client| client.writing.as_mut())
            && *last == request
            && let Written::Keys(keys) = &mut written
        {
            keys.retain(|key| !told.remove(key));
        }
        if self.invalidate_own(id, group, written) {
            self.writes(id, request);
        }
    }

    /// Returns whether the client was told of keys by their prefixes.
    pub(crate) fn invalidate_own(&mut self, id: u64, group: GroupId, written: Written) -> bool {
        let Some(client) = self.clients.get_mut(&id).filter(|client| !client.request.not_own) else {
            return false;
        };
        let keys = match written {
            Written::Keys(keys) => keys,
            Written::Everything => {
                client.flushed_at = self.moment;
                self.tell(id, Invalidation::All);
                return false;
            }
        };
        if let Some(prefixes) = &client.request.prefixes {
            let wanted = |key: &Bytes| prefixes.iter().any(|prefix| split(key).1.starts_with(prefix));
            let reply: Vec<Bytes> = keys.into_iter().filter(wanted).collect();
            for key in &reply {
                self.tell(id, Invalidation::ByPrefix(Bytes::copy_from_slice(key)));
            }
            return !reply.is_empty();
        }
        for key in keys {
            let entry = self.keys.get_mut(&group).and_then(|keys| keys.get_mut(&key));
            let Some(entry) = entry else { continue };
            let before = entry.clients.len();
            entry.clients.retain(|(other, _)| *other != id);
            if entry.clients.len() < before {
                self.bytes -= CLIENT_BYTES;
                self.tell(id, Invalidation::Key(Bytes::copy_from_slice(&key)));
            }
        }
        false
    }

    /// Records a request, so that its client gets no second invalidation (or none at all, with `NOLOOP`) when
    /// the source reports the write.
    pub(crate) fn writes(&mut self, id: u64, request: RequestId) {
        self.note_write(id, (request, None));
    }

    /// As [`Table::writes`], for the keys that only this client writes in a shared commit. That may end without an answer, so only a client
    /// with `NOLOOP` can do without the source's report.
    pub(crate) fn writes_keys<'a>(
        &mut self,
        id: u64,
        request: RequestId,
        keys: impl Iterator<Item = &'a Bytes>,
    ) {
        if self.clients.get(&id).is_some_and(|client| client.request.not_own) {
            keys.for_each(|key| self.note_write(id, (request, Some(Bytes::copy_from_slice(key)))));
        }
    }

    /// The client that has written a key by this request, and when.
    pub(super) fn writer_of(&self, request: RequestId, key: &Bytes) -> Option<(u64, u64)> {
        self.writes
            .get(&(request, None))
            .or_else(|| self.writes.get(&(request, Some(key.clone()))))
            .copied()
    }

    fn note_write(&mut self, id: u64, write: Write) {
        self.moment += 1;
        if self.writes.insert(write.clone(), (id, self.moment)).is_none() {
            self.writes_in_order.push_back(write);
        }
        if TRACKED_WRITES_MAX.is_exceeded(self.writes_in_order.len())
            && let Some(oldest) = self.writes_in_order.pop_front()
        {
            self.writes.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::TrackingOptions;
    use super::super::tests::{GROUP, key, written};
    use super::*;
    use crate::data_plane::tracking::inbox::Inbox;

    const REQUEST: RequestId = RequestId { session: 1, seq: 1 };

    fn client(table: &mut Table, id: u64, request: TrackingOptions) -> Arc<Inbox> {
        let inbox = Arc::new(Inbox::default());
        table.on(id, Arc::clone(&inbox), request);
        inbox
    }

    fn report(table: &mut Table, name: &str) {
        written(table, name, Some(REQUEST));
    }

    #[test]
    fn a_writer_is_told_once_and_other_clients_when_the_source_reports_the_write() {
        let mut table = Table::default();
        let (mine, others) = (
            client(&mut table, 7, TrackingOptions::default()),
            client(&mut table, 8, TrackingOptions::default()),
        );
        for id in [7, 8] {
            table.enter(id, GROUP, &key("a"), 9);
        }
        table.wrote(7, REQUEST, GROUP, Written::Keys(vec![key("a"), key("not-read")]));
        assert_eq!(mine.take().own.keys, [key("a")]);
        assert!(!others.has_some());
        report(&mut table, "a");
        assert_eq!(others.take().own.keys, [key("a")]);
        assert!(!mine.has_some());
        assert_eq!((table.bytes, table.count), (0, 0));
    }

    #[test]
    fn after_a_flush_its_client_is_told_once_and_then_only_of_keys_that_it_reads_later() {
        let mut table = Table::default();
        let mine = client(&mut table, 7, TrackingOptions::default());
        table.enter(7, GROUP, &key("a"), 9);
        table.wrote(7, REQUEST, GROUP, Written::Everything);
        assert!(mine.take().own.all);
        report(&mut table, "a");
        table.flush(GROUP);
        assert!(!mine.has_some());
        table.enter(7, GROUP, &key("a"), 9);
        table.flush(GROUP);
        assert!(mine.take().own.all);
    }

    #[test]
    fn a_client_with_prefixes_is_told_once_of_its_own_write_and_never_with_noloop() {
        let mut table = Table::default();
        let prefixes = Some([key("p")].into());
        let by_prefix = TrackingOptions {
            prefixes: prefixes.clone(),
            ..TrackingOptions::default()
        };
        let noloop = TrackingOptions {
            prefixes,
            not_own: true,
            ..TrackingOptions::default()
        };
        let (mine, none) = (client(&mut table, 7, by_prefix), client(&mut table, 8, noloop));
        let written = || Written::Keys(vec![key("pa"), key("b")]);
        table.wrote(8, REQUEST, GROUP, written());
        assert!(!none.has_some());
        table.wrote(7, REQUEST, GROUP, written());
        assert_eq!(mine.take().own.by_prefix, [key("pa")]);
        report(&mut table, "pa");
        assert!(!mine.has_some());
        assert_eq!(
            none.take().own.by_prefix,
            [key("pa")],
            "another client has written it"
        );
    }

    #[test]
    fn a_client_with_prefixes_is_told_once_if_the_report_comes_first_and_it_has_tracked_the_key_before() {
        let mut table = Table::default();
        for id in [7, 8] {
            client(&mut table, id, TrackingOptions::default());
        }
        table.enter(7, GROUP, &key("pa"), 9);
        assert!(table.off(7).is_none());
        let by_prefix = TrackingOptions {
            prefixes: Some([key("p")].into()),
            ..TrackingOptions::default()
        };
        let mine = client(&mut table, 7, by_prefix);
        table.begins_write(7, REQUEST);
        report(&mut table, "pa");
        table.wrote(7, REQUEST, GROUP, Written::Keys(vec![key("pa"), key("pb")]));
        report(&mut table, "pb");
        let told = mine.take().own;
        assert_eq!(told.by_prefix, [key("pa"), key("pb")]);
        assert!(told.keys.is_empty());
    }
}
