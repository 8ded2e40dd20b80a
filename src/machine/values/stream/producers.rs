//! What a stream knows of its idempotent producers: ids of the messages that they have added. A message that is sent again with the same id
//! is not added again.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Id, Key, OVERHEAD_BYTES};
use crate::values::diff::of_maps;
use quorate_base::Millis;

/// The most bytes that the messages of all producers of a stream may take, with their overhead. Beyond it, the producer that has been
/// silent for the longest time loses its oldest messages.
const BYTES_MAX: usize = 32 << 20;

/// For how long and for how many messages ids are remembered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    pub seconds: u64,
    /// For each producer.
    pub messages: u64,
}

impl Memory {
    pub(crate) const SECONDS_MAX: u64 = 86_400;
    pub(crate) const MESSAGES_MAX: u64 = 10_000;
}

impl Default for Memory {
    fn default() -> Self {
        Memory {
            seconds: 100,
            messages: 100,
        }
    }
}

/// A producer's messages: for each its id and its entry.
pub type Messages = Vec<(Key, Id)>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Producer {
    entries: OrdMap<Key, Id>,
    /// The same, from the oldest entry on.
    by_age: OrdSet<(Id, Key)>,
    bytes: usize,
    /// Sum of the shares of the messages.
    digest: u64,
}

fn message_share(message: &[u8], entry: Id) -> u64 {
    xxh3_64_with_seed(message, xxh3_64(&entry.to_bytes()))
}

fn message_bytes(message: &[u8]) -> usize {
    2 * (message.len() + OVERHEAD_BYTES)
}

impl Producer {
    fn add(&mut self, message: Key, entry: Id) {
        self.remove(&message);
        self.bytes += message_bytes(&message);
        self.digest = self.digest.wrapping_add(message_share(&message, entry));
        self.by_age.insert((entry, message.clone()));
        self.entries.insert(message, entry);
    }

    fn remove(&mut self, message: &Key) {
        if let Some(entry) = self.entries.remove(message) {
            self.by_age.remove(&(entry, message.clone()));
            self.bytes -= message_bytes(message);
            self.digest = self.digest.wrapping_sub(message_share(message, entry));
        }
    }

    fn oldest(&self) -> Option<&(Id, Key)> {
        self.by_age.get_min()
    }

    fn newest(&self) -> Option<Id> {
        self.by_age.get_max().map(|(entry, _)| *entry)
    }

    fn remove_oldest(&mut self) {
        if let Some((_, message)) = self.oldest().cloned() {
            self.remove(&message);
        }
    }

    fn keep_newest(&mut self, most: u64) {
        while self.entries.len() as u64 > most {
            self.remove_oldest();
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Producers {
    memory: Memory,
    /// Number of messages ever added with an id.
    pub added: u64,
    /// Number of messages that were not added again.
    pub duplicates: u64,
    by_name: OrdMap<Key, Producer>,
    /// The newest entry of each producer, from the one that has been silent for the longest time on.
    by_silence: OrdSet<(Id, Key)>,
    bytes: usize,
    /// Sum of the shares of the producers.
    digest: u64,
}

impl Producers {
    #[must_use]
    pub fn memory(&self) -> Memory {
        self.memory
    }

    /// Sets for how long and how many messages are remembered. If that changes anything, all are forgotten.
    pub(crate) fn set_memory(&mut self, memory: Memory) {
        if memory != self.memory {
            *self = Producers {
                memory,
                added: self.added,
                duplicates: self.duplicates,
                ..Producers::default()
            };
        }
    }

    pub(super) fn weight(&self) -> usize {
        self.bytes
    }

    fn head(&self) -> u64 {
        let all = [
            self.memory.seconds,
            self.memory.messages,
            self.added,
            self.duplicates,
        ];
        let bytes: Vec<u8> = all.iter().flat_map(|number| number.to_le_bytes()).collect();
        xxh3_64(&bytes)
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.head())
    }

    pub(super) fn digest_by_walk(&self) -> u64 {
        let producers = self.by_name.iter().map(|(name, producer)| {
            let messages = producer.entries.iter();
            let messages = messages.map(|(message, entry)| message_share(message, *entry));
            xxh3_64_with_seed(name, messages.fold(0, u64::wrapping_add))
        });
        producers.fold(self.head(), u64::wrapping_add)
    }

    /// Entries up to this time are forgotten.
    fn expired(&self, now: Millis) -> Millis {
        now.saturating_sub(self.memory.seconds.saturating_mul(1000))
    }

    /// The entry that a message became when it was added; `None` if it wasn't, or if that is forgotten.
    #[must_use]
    pub fn entry(&self, producer: &[u8], message: &[u8], now: Millis) -> Option<Id> {
        let entry = *self.by_name.get(producer)?.entries.get(message)?;
        (entry.ms > self.expired(now)).then_some(entry)
    }

    /// Remembers the entry of a message, and forgets what is too old or too much.
    pub fn remember(&mut self, producer: &[u8], message: &[u8], entry: Id, now: Millis) {
        self.added = self.added.wrapping_add(1);
        let (expired, most) = (self.expired(now), self.memory.messages);
        while let Some((newest, silent)) = self.by_silence.get_min().cloned()
            && newest.ms <= expired
        {
            self.edit(&silent, |producer| *producer = Producer::default());
        }
        self.edit(producer, |producer| {
            while producer.oldest().is_some_and(|(entry, _)| entry.ms <= expired) {
                producer.remove_oldest();
            }
            producer.add(Key::from(message), entry);
            producer.keep_newest(most);
        });
        self.limit();
    }

    fn limit(&mut self) {
        while self.bytes > BYTES_MAX
            && let Some((_, silent)) = self.by_silence.get_min().cloned()
        {
            self.edit(&silent, Producer::remove_oldest);
        }
    }

    /// Changes a producer, which is added before if necessary, and removed afterwards if it has no messages.
    fn edit(&mut self, name: &[u8], change: impl FnOnce(&mut Producer)) {
        let known = self.by_name.remove_with_key(name);
        let (name, mut producer) = known.unwrap_or_else(|| (Key::from(name), Producer::default()));
        if let Some(newest) = producer.newest() {
            self.by_silence.remove(&(newest, name.clone()));
            self.bytes -= producer.bytes + name.len() + OVERHEAD_BYTES;
            self.digest = self
                .digest
                .wrapping_sub(xxh3_64_with_seed(&name, producer.digest));
        }
        change(&mut producer);
        if let Some(newest) = producer.newest() {
            self.by_silence.insert((newest, name.clone()));
            self.bytes += producer.bytes + name.len() + OVERHEAD_BYTES;
            self.digest = self
                .digest
                .wrapping_add(xxh3_64_with_seed(&name, producer.digest));
            self.by_name.insert(name, producer);
        }
    }

    /// How many producers and how many of their messages are remembered.
    #[must_use]
    pub fn tracked(&self, now: Millis) -> (usize, usize) {
        let expired = self.expired(now);
        let live = |producer: &Producer| {
            producer
                .entries
                .values()
                .filter(|entry| entry.ms > expired)
                .count()
        };
        let live = self.by_name.values().map(live).filter(|live| *live > 0);
        live.fold((0, 0), |(producers, messages), live| {
            (producers + 1, messages + live)
        })
    }

    /// All producers with their messages, from the oldest on.
    #[must_use]
    pub fn all(&self) -> Vec<(Key, Messages)> {
        let messages = |producer: &Producer| {
            let by_age = producer.by_age.iter();
            by_age.map(|(entry, message)| (message.clone(), *entry)).collect()
        };
        let producers = self.by_name.iter();
        producers
            .map(|(name, producer)| (name.clone(), messages(producer)))
            .collect()
    }

    /// The messages that differ in `after`: producer, message, and its entry there. Forgotten ones come first, so that a copy stays within
    /// its limits.
    pub(crate) fn differences(&self, after: &Producers) -> Vec<(Key, Key, Option<Id>)> {
        let (none, mut all) = (Producer::default(), Vec::new());
        for (name, old, new) in of_maps(&self.by_name, &after.by_name) {
            let messages = of_maps(&old.unwrap_or(&none).entries, &new.unwrap_or(&none).entries);
            all.extend(messages.map(|(message, _, entry)| (name.clone(), message.clone(), entry.copied())));
        }
        all.sort_by_key(|(_, _, entry): &(Key, Key, Option<Id>)| entry.is_some());
        all
    }

    pub(crate) fn forget(&mut self, producer: &[u8], message: &Key) {
        self.edit(producer, |producer| producer.remove(message));
    }

    /// Adds the messages of a producer from elsewhere, without counting them.
    pub fn restore(&mut self, name: &[u8], messages: Messages) {
        let most = self.memory.messages;
        self.edit(name, |producer| {
            for (message, entry) in messages {
                producer.add(message, entry);
            }
            producer.keep_newest(most);
        });
        self.limit();
    }
}

impl Serialize for Producers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.memory, self.added, self.duplicates, self.all()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Producers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        type Parts = (Memory, u64, u64, Vec<(Key, Messages)>);
        let (memory, added, duplicates, all) = Parts::deserialize(deserializer)?;
        let mut producers = Producers {
            memory,
            added,
            duplicates,
            ..Producers::default()
        };
        for (name, messages) in all {
            producers.restore(&name, messages);
        }
        Ok(producers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    fn at(ms: u64) -> Id {
        Id { ms, seq: 0 }
    }

    #[test]
    fn messages_are_forgotten_by_age_and_by_number() {
        let mut producers = Producers::default();
        producers.set_memory(Memory {
            seconds: 10,
            messages: 2,
        });
        producers.remember(b"silent", b"m", at(1000), 1000);
        for ms in [2000, 3000, 4000] {
            producers.remember(b"p", ms.to_string().as_bytes(), at(ms), ms);
        }
        assert_eq!(producers.entry(b"p", b"2000", 4000), None, "only two are kept");
        assert_eq!(producers.entry(b"p", b"3000", 4000), Some(at(3000)));
        assert_eq!(producers.entry(b"q", b"3000", 4000), None, "another producer");
        assert_eq!(producers.tracked(4000), (2, 3));
        assert_eq!(producers.entry(b"silent", b"m", 10_999), Some(at(1000)));
        assert_eq!(producers.entry(b"silent", b"m", 11_000), None);
        assert_eq!(producers.tracked(13_000), (1, 1));
        producers.remember(b"p", b"last", at(13_000), 13_000);
        assert_eq!(producers.all().len(), 1, "the silent one is gone");
        assert_eq!(
            (producers.added, producers.digest()),
            (5, producers.digest_by_walk())
        );
        let bytes = codec::encode(&producers).expect("it encodes");
        assert_eq!(codec::decode::<Producers>(&bytes).expect("it decodes"), producers);
        producers.set_memory(Memory::default());
        assert_eq!(
            (producers.all().len(), producers.weight(), producers.added),
            (0, 0, 5)
        );
    }

    #[test]
    fn all_messages_together_are_limited() {
        let mut producers = Producers::default();
        let long = vec![b'm'; BYTES_MAX / 8];
        for ms in 1..=6 {
            producers.remember(ms.to_string().as_bytes(), &long, at(ms), ms);
            assert!(producers.weight() <= BYTES_MAX);
        }
        assert_eq!(producers.entry(b"1", &long, 6), None);
        assert_eq!(producers.entry(b"6", &long, 6), Some(at(6)));
        producers.remember(b"7", &vec![b'm'; BYTES_MAX], at(7), 7);
        assert_eq!(
            producers.weight(),
            0,
            "one that is too large displaces all, and isn't kept"
        );
    }
}
