//! A reference model: a small in-memory Redis that shares no code with `src/machine`. It executes each operation
//! once, at the moment at which a log decides it, and says what the replies and the keys must be.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{Millis, Reply};
use quorate_machine::commands::{Call, ExpireWhen, Expiry, SetCommand, SetCondition, SetReply};
use quorate_machine::{Command, SlotSet};
use quorate_ring::slot_of;

use super::keys::Keys;

/// A stored value. It stays after it has expired, until it is overwritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    pub value: Bytes,
    pub expires: Option<Millis>,
    /// Unique to each write.
    pub generation: u64,
    /// The fencing token of a lock; 0 for others.
    pub token: u64,
}

impl Cell {
    pub fn expired(&self, now: Millis) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }
}

/// Which replies are right.
#[derive(Debug, Clone, PartialEq)]
pub enum Expect {
    Exactly(Reply),
    /// A count in this range: expired keys may count until they are removed.
    Between(i64, i64),
    /// A larger number than this: the token of a new grant.
    Above(u64),
}

impl Expect {
    pub fn is_error(&self) -> bool {
        matches!(self, Expect::Exactly(Reply::Error(_)))
    }

    pub fn fits(&self, reply: &Reply) -> bool {
        match (self, reply) {
            (Expect::Exactly(expected), reply) => expected == reply,
            (Expect::Between(least, most), Reply::Int(n)) => (least..=most).contains(&n),
            (Expect::Above(last), Reply::Int(n)) => u64::try_from(*n).is_ok_and(|n| n > *last),
            (Expect::Between(..) | Expect::Above(_), _) => false,
        }
    }
}

#[derive(Debug, Clone)]
pub struct Model {
    pub keys: &'static Keys,
    /// By shard.
    cells: Vec<BTreeMap<Bytes, Cell>>,
    /// By shard: replicated time, which is the largest time on any entry so far.
    pub times: Vec<Millis>,
    generations: u64,
    /// The last token of each lock.
    tokens: BTreeMap<Bytes, u64>,
    /// The shards of slots that have moved.
    owners: BTreeMap<u16, u16>,
    /// Keys that one shard has released and the other one doesn't serve yet.
    released: BTreeMap<Bytes, Cell>,
}

impl Model {
    pub fn new(keys: &'static Keys) -> Model {
        let shards = usize::from(keys.shards());
        Model {
            keys,
            cells: vec![BTreeMap::new(); shards],
            times: vec![0; shards],
            generations: 0,
            tokens: BTreeMap::new(),
            owners: BTreeMap::new(),
            released: BTreeMap::new(),
        }
    }

    /// The shard gives slots away.
    pub fn release(&mut self, slots: &SlotSet, from: u16, to: u16) {
        let cells = std::mem::take(&mut self.cells[usize::from(from)]);
        let (gone, left): (BTreeMap<_, _>, BTreeMap<_, _>) = cells
            .into_iter()
            .partition(|(key, _)| slots.contains(slot_of(key)));
        self.cells[usize::from(from)] = left;
        self.released.extend(gone);
        self.owners.extend(slots.iter().map(|slot| (slot, to)));
    }

    /// The other shard serves them. Its time is at least that of the first one.
    pub fn adopt(&mut self, to: u16, time: Millis) {
        let to = usize::from(to);
        self.cells[to].append(&mut self.released);
        self.times[to] = self.times[to].max(time);
    }

    pub fn cells(&self, shard: usize) -> &BTreeMap<Bytes, Cell> {
        &self.cells[shard]
    }

    pub fn shard_of(&self, key: &[u8]) -> usize {
        usize::from(self.shard_of_slot(slot_of(key)))
    }

    pub fn shard_of_slot(&self, slot: u16) -> u16 {
        let moved = self.owners.get(&slot).copied();
        moved.unwrap_or_else(|| self.keys.shard_of_slot(slot))
    }

    /// The value of a key at `times`, which has one time for each shard.
    pub fn at(&self, key: &Bytes, times: &[Millis]) -> Option<&Cell> {
        let shard = self.shard_of(key);
        self.cells[shard]
            .get(key)
            .filter(|cell| !cell.expired(times[shard]))
    }

    /// The value of a key at the current replicated time.
    pub fn now(&self, key: &Bytes) -> Option<&Cell> {
        self.at(key, &self.times)
    }

    fn text(&self, key: &Bytes, times: &[Millis]) -> Reply {
        self.at(key, times)
            .map_or(Reply::Nil, |cell| Reply::Bulk(cell.value.clone()))
    }

    /// Executes a command at `times` (one for each shard) and returns the reply that it must have.
    pub fn run(&mut self, command: &Command, times: &[Millis]) -> Expect {
        let count = |n: usize| Reply::Int(i64::try_from(n).expect("few"));
        Expect::Exactly(match command {
            Command::Get { key } => self.text(key, times),
            Command::MGet { keys } => Reply::Array(keys.iter().map(|key| self.text(key, times)).collect()),
            Command::Exists { keys } => {
                count(keys.iter().filter(|key| self.at(key, times).is_some()).count())
            }
            Command::Set(set) => self.set(set, times),
            Command::MSet { pairs } => {
                for (key, value) in pairs {
                    self.put(key, value.clone(), None);
                }
                Reply::Simple("OK".into())
            }
            Command::IncrBy { key, by } => {
                let old = self.at(key, times).cloned();
                let expires = old.as_ref().and_then(|cell| cell.expires);
                match old.map_or(Some(0), |cell| parse(&cell.value)) {
                    None => Reply::Error("ERR value is not an integer or out of range".into()),
                    Some(old) => {
                        self.put(key, Bytes::from((old + by).to_string()), expires);
                        Reply::Int(old + by)
                    }
                }
            }
            Command::Append { key, value } => {
                let old = self.at(key, times).cloned();
                let expires = old.as_ref().and_then(|cell| cell.expires);
                let mut text = old.map(|cell| cell.value.to_vec()).unwrap_or_default();
                text.extend_from_slice(value);
                let length = count(text.len());
                self.put(key, Bytes::from(text), expires);
                length
            }
            Command::Del { keys } => {
                let there = keys.iter().filter(|key| self.at(key, times).is_some()).count();
                for key in keys {
                    self.remove(key);
                }
                count(there)
            }
            Command::Rename { from, to, .. } => match self.at(from, times).cloned() {
                None => Reply::Error("ERR no such key".into()),
                Some(cell) => {
                    self.remove(from);
                    self.put(to, cell.value, cell.expires);
                    Reply::Simple("OK".into())
                }
            },
            Command::DbSize => return self.size(times),
            Command::Call(call) => return self.lock(call, times),
            other => unreachable!("no workload uses {other:?}"),
        })
    }

    /// `LOCK`, `LOCKRENEW`, `UNLOCK` and `LOCKCHECK`. The last one always succeeds here: `World::check_locks` sees to that.
    fn lock(&mut self, call: &Call, times: &[Millis]) -> Expect {
        let (name, args) = call.parts();
        let (key, owner) = (&args[0], &args[1]);
        let cell = self.at(key, times).cloned();
        let own = cell.clone().filter(|cell| cell.value == *owner);
        match name {
            "lockcheck" => return Expect::Exactly(Reply::Simple("OK".into())),
            "unlock" => {
                if own.is_some() {
                    self.remove(key);
                }
                return Expect::Exactly(Reply::Int(i64::from(own.is_some())));
            }
            "lock" if cell.is_none() => {}
            _ if own.is_none() => return Expect::Exactly(Reply::Nil),
            _ => {}
        }
        let now = times[self.shard_of(key)];
        let until = now + number(&args[2]).unsigned_abs();
        let before = own.as_ref().and_then(|cell| cell.expires);
        self.put(key, owner.clone(), Some(before.map_or(until, |at| at.max(until))));
        match own {
            Some(cell) => {
                self.set_token(key, cell.token);
                Expect::Exactly(Reply::Int(i64::try_from(cell.token).expect("it was a reply")))
            }
            None => Expect::Above(self.tokens.get(key).copied().unwrap_or(0)),
        }
    }

    fn set_token(&mut self, key: &Bytes, token: u64) {
        let shard = self.shard_of(key);
        if let Some(cell) = self.cells[shard].get_mut(key) {
            cell.token = token;
        }
    }

    /// A log has replied this token.
    pub fn granted(&mut self, key: &Bytes, token: u64) {
        self.set_token(key, token);
        self.tokens.insert(key.clone(), token);
    }

    fn set(&mut self, set: &SetCommand, times: &[Millis]) -> Reply {
        let now = times[self.shard_of(&set.key)];
        let there = self.at(&set.key, times).is_some();
        let goes = match &set.condition {
            SetCondition::Always => true,
            SetCondition::IfAbsent => !there,
            SetCondition::IfPresent => there,
            other => unreachable!("no workload uses {other:?}"),
        };
        let expires = match set.expiry {
            Expiry::Never => None,
            Expiry::When(ExpireWhen::In(ms)) => Some(now + ms.unsigned_abs()),
            Expiry::When(ExpireWhen::At(at)) => Some(at.unsigned_abs()),
            Expiry::Keep => unreachable!("no workload uses KEEPTTL"),
        };
        if goes && expires.is_some_and(|at| at <= now) {
            self.remove(&set.key);
        } else if goes {
            self.put(&set.key, set.value.clone(), expires);
        }
        match (set.reply, goes) {
            (SetReply::Flag, goes) => Reply::Int(i64::from(goes)),
            (_, true) => Reply::Simple("OK".into()),
            (_, false) => Reply::Nil,
        }
    }

    fn put(&mut self, key: &Bytes, value: Bytes, expires: Option<Millis>) {
        let shard = self.shard_of(key);
        self.generations += 1;
        let cell = Cell {
            value,
            expires,
            generation: self.generations,
            token: 0,
        };
        self.cells[shard].insert(key.clone(), cell);
    }

    fn remove(&mut self, key: &Bytes) {
        let shard = self.shard_of(key);
        self.cells[shard].remove(key);
    }

    fn size(&self, times: &[Millis]) -> Expect {
        let all = self.cells.iter().map(BTreeMap::len).sum::<usize>();
        let dead = |(cells, &now): (&BTreeMap<Bytes, Cell>, &Millis)| {
            cells.values().filter(|cell| cell.expired(now)).count()
        };
        let dead: usize = self.cells.iter().zip(times).map(dead).sum();
        let int = |n: usize| i64::try_from(n).expect("few keys");
        Expect::Between(int(all - dead), int(all))
    }
}

/// Reads a stored number.
pub fn number(text: &[u8]) -> i64 {
    parse(text).expect("a number is stored here")
}

fn parse(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
