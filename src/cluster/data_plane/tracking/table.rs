//! The tracking clients of one gateway, and the keys that they may have cached. Does no I/O.
//!
//! An entry exists from before its key is read until the key is written and the client has got the
//! invalidation. So no write in between is missed.

mod own;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

pub(crate) use own::Written;

use super::inbox::{Inbox, Invalidation};
use quorate_base::bounds::{GIVEN_UP_KEYS_MAX, TRACKED_BYTES_MAX};
use quorate_base::database::split;
use quorate_base::{GroupId, RequestId};
use quorate_machine::Changes;

/// The options of `CLIENT TRACKING`.
#[derive(Debug, Clone, Default)]
pub struct TrackingOptions {
    /// The connection that gets the invalidations instead.
    pub redirect: Option<(u64, Arc<Inbox>)>,
    /// Track all keys with these prefixes, not those that the client reads (`BCAST`).
    pub prefixes: Option<BTreeSet<Bytes>>,
    /// No invalidations for the client's own writes (`NOLOOP`).
    pub not_own: bool,
}

#[derive(Debug)]
struct Client {
    inbox: Arc<Inbox>,
    request: TrackingOptions,
    /// The first version of [`Table::prefixes`] that contains this client's.
    version: u64,
    /// The reply to `CLIENT TRACKING ON` is sent, so the client may cache keys.
    answered: bool,
    redirect_gone: bool,
    /// When it began to track, or its own write (such as `FLUSHALL`) last made it invalidate everything.
    flushed_at: u64,
    /// Its last write, and the keys of that which it was told by their prefixes before the write had ended.
    writing: Option<(RequestId, BTreeSet<Bytes>)>,
}

#[derive(Debug)]
struct Entry {
    /// Clients that may have cached the key, each with the time of its last read.
    clients: SmallVec<(u64, u64), 1>,
    /// Distinguishes it from earlier entries of the same key.
    number: u64,
    /// The source knows that it has to report writes of this key.
    registered: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    clients: BTreeMap<u64, Client>,
    keys: BTreeMap<GroupId, BTreeMap<Bytes, Entry>>,
    count: usize,
    bytes: usize,
    /// Logical clock that orders reads and writes.
    moment: u64,
    /// The entry that was dropped last, because the table was full.
    given_up_at: Option<(GroupId, Bytes)>,
    /// Dropped keys that are still registered at their source.
    given_up: Keys,
    /// Dropped keys that a source is being asked to unregister.
    forgetting: Keys,
    /// Clients that track prefixes.
    broadcast: BTreeSet<u64>,
    /// Recent writes for which their own client needs no more invalidations: client and time.
    writes: BTreeMap<own::Write, (u64, u64)>,
    writes_in_order: VecDeque<own::Write>,
    /// Version of [`Table::prefixes`].
    pub version: u64,
}

type Keys = BTreeMap<GroupId, BTreeSet<Bytes>>;

/// Size of an entry for each of its clients.
const CLIENT_BYTES: usize = size_of::<(u64, u64)>();
/// Most entries that one call drops.
const GIVEN_UP_AT_ONCE: usize = 1024;

impl Table {
    /// The client begins to track, or changes its options.
    pub(crate) fn on(&mut self, id: u64, inbox: Arc<Inbox>, request: TrackingOptions) {
        let before = self.prefixes();
        if request.prefixes.is_some() {
            self.broadcast.insert(id);
        } else {
            self.broadcast.remove(&id);
        }
        let client = Client {
            inbox,
            request,
            version: 0,
            answered: false,
            redirect_gone: false,
            flushed_at: self
                .clients
                .get(&id)
                .map_or(self.moment, |known| known.flushed_at),
            writing: None,
        };
        self.clients.insert(id, client);
        self.version += u64::from(before != self.prefixes());
        let version = self.version;
        if let Some(client) = self.clients.get_mut(&id) {
            client.version = version;
        }
    }

    /// The client gets the reply to `CLIENT TRACKING ON`.
    pub(crate) fn answered(&mut self, id: u64) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.answered = true;
        }
    }

    /// The client stops tracking. Its entries stay until their keys are written. After the last client, returns
    /// the old table, to be freed in the background.
    pub(crate) fn off(&mut self, id: u64) -> Option<Table> {
        self.clients.remove(&id)?;
        if self.broadcast.remove(&id) {
            // Other clients may have the same prefixes: sending them again does no harm.
            self.version += 1;
        }
        if !self.clients.is_empty() {
            return None;
        }
        let empty = Table {
            moment: self.moment,
            version: self.version,
            // These requests are still under way.
            forgetting: std::mem::take(&mut self.forgetting),
            ..Table::default()
        };
        Some(std::mem::replace(self, empty))
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// The numbers of clients and of keys.
    #[must_use]
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.clients.len(), self.count)
    }

    #[must_use]
    pub(crate) fn redirect_is_gone(&self, id: u64) -> bool {
        self.clients.get(&id).is_some_and(|client| client.redirect_gone)
    }

    /// The prefixes of all clients.
    #[must_use]
    pub(crate) fn prefixes(&self) -> BTreeSet<Bytes> {
        let clients = self.broadcast.iter().filter_map(|id| self.clients.get(id));
        let all = clients.filter_map(|client| client.request.prefixes.as_ref());
        all.flatten().cloned().collect()
    }

    /// Adds a key that the client is about to read. Returns the entry's number if the key has to be registered.
    pub(crate) fn enter(&mut self, id: u64, group: GroupId, key: &Bytes, keys_max: usize) -> Option<u64> {
        if !self.clients.contains_key(&id) {
            return None;
        }
        self.moment += 1;
        let keys = self.keys.entry(group).or_default();
        if let Some(entry) = keys.get_mut(key) {
            let number = (!entry.registered).then_some(entry.number);
            match entry.clients.iter_mut().find(|(other, _)| *other == id) {
                Some((_, read_at)) => *read_at = self.moment,
                None => {
                    entry.clients.push((id, self.moment));
                    self.bytes += CLIENT_BYTES;
                    self.keep_to(keys_max, TRACKED_BYTES_MAX.get());
                }
            }
            return number;
        }
        if self.forgetting.get(&group).is_some_and(|keys| keys.contains(key)) {
            // Registering it now could be undone by that request.
            self.tell(id, Invalidation::Key(key.clone()));
            return None;
        }
        if let Some(given_up) = self.given_up.get_mut(&group) {
            given_up.remove(key);
        }
        let entry = Entry {
            clients: SmallVec::from([(id, self.moment)]),
            number: self.moment,
            registered: false,
        };
        // Copied: a slice would keep the request's whole buffer in memory.
        keys.insert(Bytes::copy_from_slice(key), entry);
        self.count += 1;
        self.bytes += key.len() + CLIENT_BYTES;
        self.keep_to(keys_max, TRACKED_BYTES_MAX.get());
        Some(self.moment)
    }

    /// Drops entries while the table exceeds its limits.
    fn keep_to(&mut self, keys_max: usize, bytes_max: usize) {
        for _ in 0..GIVEN_UP_AT_ONCE {
            if self.count <= keys_max.max(1) && !TRACKED_BYTES_MAX.note_if(self.bytes > bytes_max) {
                break;
            }
            self.give_one_up();
        }
    }

    /// The source has registered the key, before the client reads it.
    pub(crate) fn registered(&mut self, group: GroupId, key: &Bytes, number: u64) {
        let entry = self.keys.get_mut(&group).and_then(|keys| keys.get_mut(key));
        if let Some(entry) = entry.filter(|entry| entry.number == number) {
            entry.registered = true;
        }
    }

    /// The key could not be registered: the client must not cache what it is about to read.
    pub(crate) fn failed(&mut self, id: u64, group: GroupId, key: &Bytes) {
        if let Some(entry) = self.keys.get_mut(&group).and_then(|keys| keys.get_mut(key)) {
            let before = entry.clients.len();
            entry.clients.retain(|(other, _)| *other != id);
            self.bytes -= (before - entry.clients.len()) * CLIENT_BYTES;
            if entry.clients.is_empty() {
                self.remove(group, key);
            }
        }
        self.tell(id, Invalidation::Key(key.clone()));
    }

    fn remove(&mut self, group: GroupId, key: &Bytes) -> Option<Entry> {
        let entry = self.keys.get_mut(&group)?.remove(key)?;
        self.count -= 1;
        self.bytes -= bytes_of(key, &entry);
        Some(entry)
    }

    /// Drops the next entry in the order of keys.
    fn give_one_up(&mut self) {
        let next = self.given_up_at.take().and_then(|(group, key)| {
            let keys = self.keys.get(&group)?;
            let after = (Bound::Excluded(key), Bound::Unbounded);
            let next = keys.range::<Bytes, _>(after).next().map(|(key, _)| key.clone());
            let others = || self.keys.range((Bound::Excluded(group), Bound::Unbounded));
            next.map(|key| (group, key)).or_else(|| first(others()))
        });
        let Some((group, key)) = next.or_else(|| first(self.keys.iter())) else {
            return;
        };
        if let Some(entry) = self.remove(group, &key) {
            for (id, _) in entry.clients {
                self.tell(id, Invalidation::Key(key.clone()));
            }
        }
        let given_up = self.given_up.entry(group).or_default();
        if !GIVEN_UP_KEYS_MAX.is_reached(given_up.len()) {
            given_up.insert(key.clone());
        }
        self.given_up_at = Some((group, key));
    }

    /// Returns the dropped keys of these shards, to be unregistered. Call [`Table::forgotten`] when that is
    /// done.
    pub(crate) fn forget(&mut self, groups: &[GroupId]) -> Vec<(GroupId, Bytes)> {
        for group in groups {
            if let Some(keys) = self.given_up.remove(group) {
                self.forgetting.insert(*group, keys);
            }
        }
        let of = |group: &GroupId| self.forgetting.get(group).map(|keys| (*group, keys));
        let keys = groups.iter().filter_map(of);
        keys.flat_map(|(group, keys)| keys.iter().map(move |key| (group, key.clone())))
            .collect()
    }

    /// The source has unregistered the dropped keys, or the subscription has ended.
    pub(crate) fn forgotten(&mut self, groups: &[GroupId]) {
        for group in groups {
            self.forgetting.remove(group);
        }
    }

    /// Handles a source's report of writes.
    pub(crate) fn changed(&mut self, group: GroupId, changes: Changes) {
        if changes.all {
            return self.flush(group);
        }
        let mut by_prefix: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
        for (key, by) in changes.keys {
            let writer = by.and_then(|by| self.writer_of(by, &key));
            let entry = self.remove(group, &key);
            for &(id, read_at) in entry.iter().flat_map(|entry| entry.clients.iter()) {
                // A client that has read the key after its own write is told: with this entry gone, later writes
                // would not be reported to it.
                let own = writer.is_some_and(|(writer, at)| writer == id && read_at < at);
                let client = self.clients.get(&id);
                let unwanted = own && client.is_some_and(|client| client.request.not_own);
                if !unwanted && client.is_some_and(|client| read_at > client.flushed_at) {
                    self.tell(id, Invalidation::Key(key.clone()));
                }
            }
            for &id in &self.broadcast {
                let Some(client) = self.clients.get_mut(&id) else {
                    continue;
                };
                // The client was told before the reply, or doesn't want to be told.
                let own = writer.is_some_and(|(writer, _)| writer == id);
                let mut prefixes = client.request.prefixes.iter().flatten();
                if !own && prefixes.any(|prefix| split(&key).1.starts_with(prefix)) {
                    by_prefix.entry(id).or_default().push(key.clone());
                    if let Some((request, told)) = &mut client.writing
                        && by == Some(*request)
                    {
                        told.insert(key.clone());
                    }
                }
            }
        }
        for (id, keys) in by_prefix {
            for key in keys {
                self.tell(id, Invalidation::ByPrefix(key));
            }
        }
    }

    /// Writes in this shard may be missing: clients that may have cached its keys are told to invalidate
    /// everything.
    pub(crate) fn flush(&mut self, group: GroupId) {
        let gone = self.keys.remove(&group).unwrap_or_default();
        self.count -= gone.len();
        self.bytes -= gone
            .iter()
            .map(|(key, entry)| bytes_of(key, entry))
            .sum::<usize>();
        let relies = |(id, read_at): &&(u64, u64)| {
            let client = self.clients.get(id);
            client.is_some_and(|client| *read_at > client.flushed_at)
        };
        let mut ids: BTreeSet<u64> = gone
            .values()
            .flat_map(|entry| entry.clients.iter().filter(relies).map(|(id, _)| *id))
            .collect();
        ids.extend(&self.broadcast);
        for id in ids {
            self.tell(id, Invalidation::All);
        }
    }

    /// The source knows the current prefixes; before, it knew version `before`. Clients with newer prefixes may
    /// have missed writes, unless they have not got the reply yet.
    pub(crate) fn prefixes_told(&mut self, before: u64) {
        let late = self.clients.iter().filter(|(_, client)| {
            client.answered && client.version > before && client.request.prefixes.is_some()
        });
        let late: Vec<u64> = late.map(|(&id, _)| id).collect();
        for id in late {
            self.tell(id, Invalidation::All);
        }
    }

    /// Adds an invalidation for a client, or for the connection that it redirects to.
    pub(crate) fn tell(&mut self, id: u64, invalidation: Invalidation) {
        let Some(client) = self.clients.get_mut(&id) else {
            return;
        };
        match &client.request.redirect {
            None => drop(client.inbox.put(invalidation, false)),
            Some((to, inbox)) => {
                if !inbox.put(invalidation, true) {
                    client.redirect_gone = true;
                    client.inbox.note_gone(*to);
                }
            }
        }
    }
}

fn bytes_of(key: &Bytes, entry: &Entry) -> usize {
    key.len() + entry.clients.len() * CLIENT_BYTES
}

fn first<'a>(
    mut keys: impl Iterator<Item = (&'a GroupId, &'a BTreeMap<Bytes, Entry>)>,
) -> Option<(GroupId, Bytes)> {
    keys.find_map(|(&group, keys)| keys.first_key_value().map(|(key, _)| (group, key.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const GROUP: GroupId = GroupId::Shard(0);

    fn request(seq: u64) -> RequestId {
        RequestId { session: 1, seq }
    }

    pub(super) fn key(name: &str) -> Bytes {
        Bytes::copy_from_slice(name.as_bytes())
    }

    /// A table with one client, which has read `a`, and its inbox.
    fn table(not_own: bool) -> (Table, Arc<Inbox>) {
        let inbox = Arc::new(Inbox::default());
        let mut table = Table::default();
        let request = TrackingOptions {
            not_own,
            ..TrackingOptions::default()
        };
        table.on(7, Arc::clone(&inbox), request);
        assert!(read(&mut table, "a"));
        (table, inbox)
    }

    /// Whether the key has to be registered.
    fn read(table: &mut Table, name: &str) -> bool {
        let number = table.enter(7, GROUP, &key(name), 1);
        if let Some(number) = number {
            table.registered(GROUP, &key(name), number);
        }
        number.is_some()
    }

    pub(super) fn written(table: &mut Table, name: &str, by: Option<RequestId>) {
        let keys = BTreeMap::from([(key(name), by)]);
        table.changed(GROUP, Changes { all: false, keys });
    }

    #[test]
    fn a_noloop_client_is_told_of_its_own_write_if_it_has_read_the_key_since() {
        let (mut table, inbox) = table(true);
        table.writes(7, request(1));
        written(&mut table, "a", Some(request(1)));
        assert!(!inbox.has_some());
        assert!(read(&mut table, "a"), "it has to be registered again");
        table.writes(7, request(2));
        assert!(!read(&mut table, "a"), "it is registered");
        written(&mut table, "a", Some(request(2)));
        assert_eq!(inbox.take().own.keys, [key("a")]);
    }

    #[test]
    fn a_key_that_is_being_unregistered_is_not_tracked() {
        let (mut table, inbox) = table(false);
        assert!(read(&mut table, "b") && inbox.take().own.keys == [key("a")]);
        assert!(read(&mut table, "a") && inbox.take().own.keys == [key("b")]);
        assert_eq!(table.forget(&[GroupId::Shard(1)]), [], "keys of another shard");
        let forgets = table.forget(&[GROUP]);
        assert_eq!(forgets, [(GROUP, key("b"))], "a is in use again");
        assert!(!read(&mut table, "b"), "it cannot be registered now");
        assert_eq!(inbox.take().own.keys, [key("b")], "it is invalidated at once");
        table.forgotten(&[GROUP]);
        assert!(read(&mut table, "b"));
        assert_eq!(table.forget(&[GROUP]), [(GROUP, key("a"))]);
    }

    #[test]
    fn the_size_counts_keys_and_their_clients() {
        let (mut table, _inbox) = table(false);
        let other = Arc::new(Inbox::default());
        table.on(8, other, TrackingOptions::default());
        let number = table.enter(8, GROUP, &key("a"), 9);
        assert_eq!(number, None);
        assert_eq!(table.bytes, 1 + 2 * CLIENT_BYTES);
        table.failed(8, GROUP, &key("a"));
        assert_eq!(table.bytes, 1 + CLIENT_BYTES);
        assert!(table.enter(8, GROUP, &key("bc"), 9).is_some());
        // Only `bc` fits into this limit.
        table.keep_to(9, 2 + CLIENT_BYTES);
        assert_eq!((table.bytes, table.count), (2 + CLIENT_BYTES, 1), "a is dropped");
        assert!(table.enter(7, GROUP, &key("a"), 9).is_some());
        written(&mut table, "a", None);
        assert_eq!(table.bytes, 2 + CLIENT_BYTES);
        table.flush(GROUP);
        assert_eq!((table.bytes, table.count), (0, 0));
    }

    #[test]
    fn the_version_changes_when_prefixes_come_and_go() {
        let (mut table, inbox) = table(false);
        let version = table.version;
        let prefixes = Some(BTreeSet::from([key("p")]));
        let request = TrackingOptions {
            prefixes,
            ..TrackingOptions::default()
        };
        table.on(8, inbox, request);
        assert!(table.version > version && table.prefixes().len() == 1);
        let version = table.version;
        assert!(table.off(8).is_none());
        assert!(table.version > version && table.prefixes().is_empty());
        assert!(table.off(7).is_some_and(|garbage| garbage.count == 1));
    }
}
