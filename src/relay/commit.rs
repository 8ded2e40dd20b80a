//! Collects the rows of one SQL transaction, in bounded memory.

use std::collections::HashSet;

use bytes::Bytes;
use quorate_base::limits::{KEY_BYTES_MAX, TXN_COMMAND_BYTES, TXN_MEMORY_BYTES_MAX};

use crate::KEYS;
use crate::ledger::Id;
use crate::wal::{Lsn, Timestamp};

/// Invalidations go ahead of their commit in chunks of this size: about 10,000 keys.
pub(crate) const CHUNK_BYTES: usize = 6 << 20;
/// Receipts are written even if their commit is too large, so they have a limit of their own.
const RECEIPTS_MAX: usize = 1000;
/// Commands that would change or hold up the relay's connection or transaction. `MULTI STRICT` itself refuses those that change the server.
const FORBIDDEN: &str = "asking auth client debug discard exec hello monitor multi psubscribe psync punsubscribe quit quorate readonly \
    readwrite replconf reset select shutdown ssubscribe subscribe sunsubscribe sync txn unsubscribe unwatch wait waitaof watch";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Command,
    Invalidation,
    /// Of a key that an earlier command of the transaction names. If it went ahead, that command could leave a stale value.
    OrderedInvalidation,
    Receipt,
}

impl Kind {
    /// By its letter in the outbox.
    pub(crate) fn of(letter: &[u8]) -> Option<Kind> {
        match letter {
            b"c" => Some(Kind::Command),
            b"i" => Some(Kind::Invalidation),
            b"r" => Some(Kind::Receipt),
            _ => None,
        }
    }
}

/// What one call of `quorate.send` has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub kind: Kind,
    pub database: u32,
    /// A command with its arguments, or else one key. Never empty.
    pub words: Vec<Bytes>,
}

impl Message {
    /// Roughly the memory that it takes, here and in a node. `quorate.send` computes the same.
    pub(crate) fn size(&self) -> usize {
        TXN_COMMAND_BYTES
            + self
                .words
                .iter()
                .map(|word| word.len() + size_of::<Bytes>())
                .sum::<usize>()
    }

    pub(crate) fn is_one_of(&self, commands: &str) -> bool {
        self.kind == Kind::Command
            && commands
                .split(' ')
                .any(|name| self.words[0].eq_ignore_ascii_case(name.as_bytes()))
    }
}

/// A row of the outbox.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub lsn: Lsn,
    pub time: Timestamp,
    /// `None` if it is too large or malformed, which no row of `quorate.send` is.
    pub message: Option<Message>,
}

/// A SQL transaction, or a chunk of its invalidations.
#[derive(Debug, Default)]
pub(crate) struct Commit {
    pub id: Id,
    /// Where its last row is, and when the first was written. `None` if it has no rows.
    pub rows: Option<(Lsn, Timestamp)>,
    pub messages: Vec<Message>,
    pub size: usize,
    pub is_chunk: bool,
    /// Why its commands go to the dead letters.
    pub failure: Option<String>,
    /// Whether some of its commands are only in the outbox.
    pub is_partial: bool,
}

impl Commit {
    pub(crate) fn has_commands(&self) -> bool {
        self.messages.iter().any(|message| message.kind == Kind::Command)
    }

    pub(crate) fn has_one_of(&self, commands: &str) -> bool {
        self.messages.iter().any(|message| message.is_one_of(commands))
    }
}

/// A transaction whose rows are still being read.
#[derive(Default)]
pub(crate) struct Collector {
    commit: Commit,
    /// The arguments of its commands, with their databases.
    named: HashSet<(u32, Bytes)>,
    /// The part of its size that may go ahead.
    chunk_size: usize,
    receipts: usize,
}

impl Collector {
    pub(crate) fn new(id: Id) -> Collector {
        let mut collector = Collector::default();
        collector.commit.id = id;
        collector
    }

    /// Where the last row so far is.
    pub(crate) fn last(&self) -> Lsn {
        self.commit.rows.unwrap_or_default().0
    }

    pub(crate) fn read(&mut self, entry: Entry) {
        self.commit.rows.get_or_insert((entry.lsn, entry.time)).0 = entry.lsn;
        match entry.message {
            Some(message) => self.add(message),
            None => self.leave_out("one of its rows in quorate.outbox is too large or malformed".into()),
        }
    }

    pub(crate) fn add(&mut self, mut message: Message) {
        let (size, database) = (message.size(), message.database);
        match message.kind {
            Kind::Command => {
                if self.commit.is_partial || self.commit.size - self.chunk_size + size > TXN_MEMORY_BYTES_MAX
                {
                    return self.leave_out(format!("the commands are too large for one transaction, whose limit is {TXN_MEMORY_BYTES_MAX} bytes of memory"));
                }
                if message.is_one_of(FORBIDDEN) {
                    self.fail(format!(
                        "{} can't be emitted, since it acts on the connection or the server",
                        message.words[0].escape_ascii()
                    ));
                } else if message.words.iter().any(|word| word.starts_with(KEYS.as_bytes())) {
                    self.fail(format!("keys that begin with {KEYS} are reserved for the relay"));
                }
                self.named
                    .extend(message.words[1..].iter().map(|word| (database, word.clone())));
            }
            Kind::Receipt if self.receipts == RECEIPTS_MAX => {
                return self.fail(format!("a transaction may have at most {RECEIPTS_MAX} receipts"));
            }
            Kind::Receipt => self.receipts += 1,
            Kind::Invalidation | Kind::OrderedInvalidation => {
                let key = &message.words[0];
                // No cache entry can have such a name. In databases other than 0, names are 8 bytes shorter.
                if key.len() + 8 * usize::from(database > 0) > KEY_BYTES_MAX
                    || key.starts_with(KEYS.as_bytes())
                {
                    return;
                }
                if self.named.remove(&(database, key.clone())) && !mutant!(InvalidationOvertakes) {
                    message.kind = Kind::OrderedInvalidation;
                } else {
                    self.chunk_size += size;
                }
            }
        }
        self.commit.size += size;
        self.commit.messages.push(message);
    }

    fn fail(&mut self, why: String) {
        self.commit.failure.get_or_insert(why);
    }

    fn leave_out(&mut self, why: String) {
        self.commit.is_partial = true;
        self.named.clear();
        self.fail(why);
    }

    /// Takes the invalidations out, if they have reached this size or the rest needs their room. Cache keys may vanish at any time, so they
    /// needn't wait for the rest, and may be deleted again after a crash.
    pub(crate) fn take_chunk(&mut self, size: usize) -> Option<Commit> {
        if self.chunk_size == 0 || self.chunk_size < size && self.commit.size < TXN_MEMORY_BYTES_MAX / 2 {
            return None;
        }
        self.commit.size -= self.chunk_size;
        let goes_ahead =
            |message: &mut Message| message.kind == Kind::Invalidation || mutant!(CommandsInChunks);
        Some(Commit {
            id: self.commit.id,
            rows: self.commit.rows,
            is_chunk: true,
            messages: self.commit.messages.extract_if(.., goes_ahead).collect(),
            size: std::mem::take(&mut self.chunk_size),
            ..Commit::default()
        })
    }

    pub(crate) fn finish(self) -> Commit {
        self.commit
    }
}
