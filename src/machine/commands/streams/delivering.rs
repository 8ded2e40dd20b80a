//! Delivers entries of a stream to a consumer of a group, for `XREADGROUP`, and limits the replies of it and of `XREAD`.

use super::{entry, id_reply, progress, times};
use crate::Rules;
use crate::values::Key;
use crate::values::stream::{Group, Id, Pending, Stream};
use quorate_base::{Millis, Reply};

/// What a reply may still hold. `MAXCOUNT` and `MAXSIZE` limit the entries of all streams together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    entries: usize,
    /// `None`: any size.
    bytes: Option<usize>,
    used: usize,
}

impl Room {
    pub(crate) fn new(entries: usize, bytes: Option<usize>) -> Room {
        Room {
            entries,
            bytes,
            used: 0,
        }
    }

    /// Whether there is room for another entry. A first one always fits, whatever its size.
    pub(crate) fn is_open(&self) -> bool {
        self.entries > 0 && (self.used == 0 || self.bytes.is_none_or(|most| self.used < most))
    }

    /// Adds an entry to the reply of its stream.
    pub(crate) fn put(&mut self, entry: Reply, entries: &mut Vec<Reply>) {
        self.entries = self.entries.saturating_sub(1);
        if self.bytes.is_some() {
            self.used += sent_bytes(&entry);
        }
        entries.push(entry);
    }
}

/// The size of an entry as it is sent.
fn sent_bytes(reply: &Reply) -> usize {
    // A type, a number and the end of the line.
    let line = |number: usize| 4 + number.checked_ilog10().unwrap_or(0) as usize;
    match reply {
        Reply::Array(items) => line(items.len()) + items.iter().map(sent_bytes).sum::<usize>(),
        Reply::Bulk(bytes) => line(bytes.len()) + bytes.len() + 2,
        Reply::Int(number) => line(usize::try_from(*number).unwrap_or(0)),
        _ => line(0),
    }
}

/// A consumer to which entries are delivered.
pub(crate) struct Consumer<'a> {
    pub name: &'a [u8],
    pub now: Millis,
    pub rules: Rules,
    /// The most entries of a stream.
    pub count: usize,
    /// What it delivers counts as acknowledged.
    pub acknowledged: bool,
    /// It also gets what has been pending for others for so long.
    pub min_idle: Option<Millis>,
}

impl Consumer<'_> {
    /// Records that the consumer has asked for entries.
    pub(crate) fn asks(&self, group: &mut Group) {
        if self.rules >= Rules::QUEUES {
            group.note_attempt(self.name, self.now);
        } else {
            group.see(self.name, self.now);
        }
    }

    /// Whether there is something new for the consumer, or something that it may claim.
    pub(crate) fn is_served(&self, stream: &Stream, group: &Group) -> bool {
        let claims = |min_idle| group.idle(min_idle, self.now).any(|id| stream.get(id).is_some());
        stream.after(group.delivered).next().is_some() || self.min_idle.is_some_and(claims)
    }

    /// Delivers the consumer's pending entries after `id` once more. Of those that were deleted, only the id is replied.
    pub(crate) fn redeliver(
        &self,
        stream: &Stream,
        group: &mut Group,
        id: Id,
        room: &mut Room,
    ) -> Vec<Reply> {
        let (mut entries, mut from) = (Vec::new(), id.next());
        while entries.len() < self.count
            && room.is_open()
            && let Some(id) = from.and_then(|from| group.consumer(self.name)?.pending(from).next())
        {
            from = id.next();
            let Some(fields) = stream.get(id) else {
                room.put(Reply::Array(vec![id_reply(id), Reply::NilArray]), &mut entries);
                continue;
            };
            if let Some(mut pending) = group.pending_of(id).cloned() {
                pending.at = self.now;
                pending.times += 1;
                if group.gives_up(id, pending.times, self.now) {
                    continue;
                }
                group.set(id, pending);
            }
            room.put(entry(id, fields), &mut entries);
        }
        entries
    }

    /// Delivers what the consumer may claim, and then the next entries of the stream.
    pub(crate) fn deliver(&self, stream: &Stream, group: &mut Group, room: &mut Room) -> Vec<Reply> {
        let mut entries = match self.min_idle {
            Some(min_idle) => self.claim(stream, group, min_idle, room),
            None => Vec::new(),
        };
        let left = self.count.saturating_sub(entries.len());
        for (id, fields) in stream.after(group.delivered).take(left) {
            if !room.is_open() {
                break;
            }
            group.read = progress::read_with(stream, group, id, self.rules);
            group.delivered = id;
            if !self.acknowledged {
                group.see(self.name, self.now);
                group.deliver(id, self.name, self.now);
            }
            let new = entry(id, fields);
            let new = match self.min_idle {
                Some(_) => with_deliveries(new, 0, 0),
                None => new,
            };
            room.put(new, &mut entries);
        }
        entries
    }

    fn claim(&self, stream: &Stream, group: &mut Group, min_idle: Millis, room: &mut Room) -> Vec<Reply> {
        group.order_by_time();
        // Entries that become dead letters take no room in the reply.
        let (mut due, mut left) = (Vec::new(), self.count.min(room.entries));
        for id in group
            .idle(min_idle, self.now)
            .filter(|id| stream.get(*id).is_some())
        {
            if left == 0 {
                break;
            }
            let next = group.pending_of(id).map_or(1, |pending| pending.times + 1);
            left -= usize::from(!group.forbids(next));
            due.push(id);
        }
        let mut entries = Vec::new();
        for id in due {
            let (Some(fields), Some(before)) = (stream.get(id), group.pending_of(id).cloned()) else {
                continue;
            };
            if !room.is_open() {
                break;
            }
            if group.gives_up(id, before.times + 1, self.now) {
                continue;
            }
            let idle = self.now.saturating_sub(before.at);
            room.put(
                with_deliveries(entry(id, fields), idle, before.times),
                &mut entries,
            );
            let pending = Pending {
                consumer: Key::from(self.name),
                at: self.now,
                times: before.times + 1,
            };
            group.see(self.name, self.now);
            group.set(id, pending);
        }
        entries
    }
}

/// Adds how long ago an entry was delivered, and how often.
fn with_deliveries(entry: Reply, idle: Millis, count: u64) -> Reply {
    match entry {
        Reply::Array(mut parts) => {
            parts.extend([times(idle), times(count)]);
            Reply::Array(parts)
        }
        other => other,
    }
}
