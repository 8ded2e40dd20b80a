//! Converts the replicated state to the bytes of a snapshot and back. [`Machine::freeze`] copies only pointers, so it is fast. The
//! encoding happens later, in another thread.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::feed::{self, Queues};
use super::keyspace::{FrozenDatabase, Key, Keyspace, Object, Record, Slot, Value};
use super::map::ClusterMap;
use super::members::Claims;
use super::sessions::SessionSection;
use super::settings::StoredSettings;
use super::shard::{Answered, Head, Shard};
use super::slots::SlotState;
use super::users::Users;
use super::values::Text;
use super::{Coordinator, Decision, Libraries, Machine, Rules};
use quorate_base::codec::{self, CodecError};
use quorate_base::limits::SNAPSHOT_SECTION_BYTES;
use quorate_base::{Mutant, mutant};

/// The version of the format. Older ones are still read: 4 had a slot in one section, 5 a value, 6 no streams, 7 no functions, 8 no
/// rules, 9 one database, no map, no users and no slots that move, 10 no settings, no batches, no uses of keys, no chunked
/// strings and no feeds, 11 nothing of rules 5, 12 nothing of rules 6, 13 nothing of rules 7. All others are refused.
const FORMAT_VERSION: u32 = 14;
/// A state from before rules 7 is written in this format, so that the release before can read it until the upgrade is final.
const FORMAT_OF_RELEASE_0_4: u32 = 13;
const FORMAT_OLDEST: u32 = 4;

/// Each section begins with its length, in this many bytes.
const LENGTH_BYTES: usize = 8;

/// One section of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
enum Section<S, H, C, M, L> {
    Format(u32),
    Shard(H),
    Coordinator(C),
    /// Some keys of one slot.
    Keys(S),
    /// A further piece of a large value whose key is in an earlier section.
    More(M),
    /// The function libraries. Left out if there never were any.
    Libraries(L),
    /// The rules for the next log entry. Without this section, they are the first ones.
    Rules(Rules),
    /// The following keys belong to this database. Before the first such section, they belong to database 0.
    Database {
        number: u16,
        placed: u64,
    },
    /// The cluster map, if the first coordinator has one.
    Map(ClusterMap),
    /// The users, if the first coordinator has any besides `default`, or has changed that one.
    Users(Arc<Users>),
    /// Which slots a shard serves. Left out if none have ever moved from or to it.
    Slots(SlotState),
    /// The stored settings, if the first coordinator has ever had any.
    Settings(Arc<StoredSettings>),
    /// The numbered requests in a coordinator's staged batches, if there are any.
    Claims(Claims),
    /// The uses of the keys in the next section (`keyspace/access.rs`), if eviction depends on them.
    Uses(Vec<u32>),
    /// Changes that are captured for a feed.
    Captured(feed::Section),
    /// Follows a shard's head if its last writes have only removed expired keys: the version of the write before them.
    BeforeSweeps(u64),
    /// Follows a shard's head: a part of its reply table, which is then empty in the head.
    Replies(SessionSection<Answered>),
    /// The same for a coordinator.
    Outcomes(SessionSection<Decision>),
}

/// An immutable copy of the state.
#[derive(Debug, Clone)]
pub enum Frozen {
    Shard {
        rules: Rules,
        head: Box<Head>,
        libraries: Libraries,
        slots: Box<SlotState>,
        databases: Vec<FrozenDatabase>,
        has_uses: bool,
        queues: Queues,
    },
    Coordinator(Box<Coordinator>),
}

impl Machine {
    /// Copies the current state, by reference where possible.
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        match self {
            Machine::Shard(shard) => {
                let (keyspace, head) = shard.parts();
                Frozen::Shard {
                    rules: keyspace.rules,
                    head: Box::new(remembered(head.clone())),
                    libraries: shard.libraries().clone(),
                    slots: Box::new(shard.slots().clone()),
                    databases: keyspace.freeze(),
                    queues: keyspace.queues.clone(),
                    has_uses: keyspace.access.is_needed(),
                }
            }
            Machine::Coordinator(coordinator) => {
                Frozen::Coordinator(Box::new(remembered_by_coordinator(*coordinator.clone())))
            }
        }
    }

    /// A checksum of the whole state, equal on all replicas at equal log indexes.
    ///
    /// # Errors
    /// The state cannot be encoded.
    pub fn digest(&self) -> Result<u32, CodecError> {
        self.freeze().digest()
    }
}

/// Returns everything unchanged, except for mutants in tests, which forget a part.
fn remembered(mut head: Head) -> Head {
    if mutant::is(Mutant::LocksLostInSnapshot) {
        drop(std::mem::take(&mut head.locks));
    }
    if mutant::is(Mutant::IntentsLostInSnapshot) {
        drop(std::mem::take(&mut head.prepared));
    }
    if mutant::is(Mutant::RepliesLostInSnapshot) {
        drop(std::mem::take(&mut head.sessions));
    }
    if mutant::is(Mutant::ParkedLostInSnapshot) {
        drop(std::mem::take(&mut head.parked));
    }
    if mutant::is(Mutant::FinishedLostInSnapshot) {
        drop(std::mem::take(&mut head.finished));
    }
    if mutant::is(Mutant::VotesLostInSnapshot) {
        drop(std::mem::take(&mut head.kept));
    }
    if mutant::is(Mutant::TimeLostInSnapshot) {
        head.time = 0;
    }
    head
}

/// Returns everything unchanged, except for mutants in tests, which forget a part.
fn remembered_by_coordinator(mut coordinator: Coordinator) -> Coordinator {
    if mutant::is(Mutant::CommitsLostInSnapshot) {
        drop(std::mem::take(&mut coordinator.unretired));
    }
    if mutant::is(Mutant::OutcomesLostInSnapshot) {
        drop(std::mem::take(&mut coordinator.outcomes));
    }
    if mutant::is(Mutant::ClaimsLostInSnapshot) {
        drop(std::mem::take(&mut coordinator.claims));
    }
    coordinator
}

/// Returns the keys unchanged, except for a mutant in tests, which forgets their expiries.
fn remembered_keys(mut keys: Vec<(Key, Object)>) -> Vec<(Key, Object)> {
    if mutant::is(Mutant::ExpiriesLostInSnapshot) {
        for (_, object) in &mut keys {
            *object = Object::new(object.value().to_value(), None, object.version());
        }
    }
    keys
}

/// Replaces the contents of `framed` with the section and its length. This isn't generic, so that other crates don't compile the encoders again.
fn frame(section: &Out<'_>, framed: &mut Vec<u8>) -> Result<(), CodecError> {
    framed.clear();
    framed.extend_from_slice(&[0; LENGTH_BYTES]);
    codec::encode_onto(section, framed)?;
    let length = (framed.len() - LENGTH_BYTES) as u64;
    framed[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

impl Frozen {
    /// See [`Machine::digest`].
    pub fn digest(mut self) -> Result<u32, CodecError> {
        let mut crc = crc32fast::Hasher::new();
        if let Frozen::Shard { has_uses, .. } = &mut self {
            *has_uses = false;
        }
        self.sections(|section| {
            crc.update(section);
            Ok::<(), CodecError>(())
        })?;
        Ok(crc.finalize())
    }

    fn rules(&self) -> Rules {
        match self {
            Frozen::Shard { rules, .. } => *rules,
            Frozen::Coordinator(coordinator) => coordinator.rules,
        }
    }

    fn format(&self) -> u32 {
        if self.rules() >= Rules::RELEASE_0_5 {
            FORMAT_VERSION
        } else {
            FORMAT_OF_RELEASE_0_4
        }
    }

    /// Encodes the sections one after another, and passes each to `put`. Each slot is dropped when it is written, so that later writes
    /// needn't copy it.
    ///
    /// # Errors
    /// The state cannot be encoded, or `put` has failed.
    pub fn sections<E: From<CodecError>>(self, mut put: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut framed = Vec::new();
        let mut write = |section: &Out<'_>| -> Result<(), E> {
            frame(section, &mut framed)?;
            put(&framed)
        };
        write(&Section::Format(self.format()))?;
        write(&Section::Rules(self.rules()))?;
        match self {
            Frozen::Coordinator(coordinator) => write_coordinator(*coordinator, &mut write),
            Frozen::Shard {
                mut head,
                libraries,
                slots,
                databases,
                has_uses,
                queues,
                ..
            } => {
                let sessions = std::mem::take(&mut head.sessions);
                write(&Section::Shard(&head))?;
                for section in sessions.sections() {
                    write(&Section::Replies(section))?;
                }
                if let Some(version) = head.before_sweeps {
                    write(&Section::BeforeSweeps(version))?;
                }
                if libraries.version() > 0 {
                    write(&Section::Libraries(&libraries))?;
                }
                if !slots.is_new() {
                    write(&Section::Slots(*slots))?;
                }
                for section in queues.sections() {
                    write(&Section::Captured(section))?;
                }
                for database in databases {
                    if !database.is_plain() {
                        let (number, placed) = (database.number, database.placed);
                        write(&Section::Database { number, placed })?;
                    }
                    for slot in database.slots {
                        write_slot(&slot, has_uses, &mut write)?;
                    }
                }
                Ok(())
            }
        }
    }
}

/// A key's object, or the first piece of a large one.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Piece<'a> {
    Whole(Record<'a>),
    First(Object),
}

type Out<'a> =
    Section<&'a [(Text<'a>, Piece<'a>)], &'a Head, &'a Coordinator, (Text<'a>, Value), &'a Libraries>;

fn write_coordinator<E>(
    mut coordinator: Coordinator,
    write: &mut impl FnMut(&Out<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let outcomes = std::mem::take(&mut coordinator.outcomes);
    write(&Section::Coordinator(&coordinator))?;
    for section in outcomes.sections() {
        write(&Section::Outcomes(section))?;
    }
    if let Some(map) = coordinator.map() {
        write(&Section::Map(map.clone()))?;
    }
    if coordinator.users().version() > 0 {
        write(&Section::Users(Arc::clone(coordinator.users())))?;
    }
    if coordinator.settings().version() > 0 {
        write(&Section::Settings(Arc::clone(coordinator.settings())))?;
    }
    if !coordinator.claims.is_empty() {
        write(&Section::Claims(coordinator.claims.clone()))?;
    }
    Ok(())
}

fn write_slot<E>(
    slot: &Slot,
    has_uses: bool,
    write: &mut impl FnMut(&Out<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let (mut keys, mut uses, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut all = slot.in_order().peekable();
    while let Some(key) = all.next() {
        let (name, value) = (Text::Slice(key.name()), key.value());
        let is_large = value.weight() > SNAPSHOT_SECTION_BYTES;
        let mut pieces = is_large
            .then(|| value.pieces(SNAPSHOT_SECTION_BYTES))
            .into_iter()
            .flatten()
            .peekable();
        match pieces.next().filter(|_| pieces.peek().is_some()) {
            Some(first) => keys.push((
                name,
                Piece::First(Object::new(first, key.expires(), key.version())),
            )),
            None => keys.push((name, Piece::Whole(key.record()))),
        }
        bytes += name.len() + value.weight();
        uses.extend(has_uses.then(|| key.uses()));
        if bytes >= SNAPSHOT_SECTION_BYTES || all.peek().is_none() {
            if has_uses {
                write(&Section::Uses(std::mem::take(&mut uses)))?;
            }
            write(&Section::Keys(&keys))?;
            keys.clear();
            bytes = 0;
        }
        for piece in pieces {
            write(&Section::More((name, piece)))?;
        }
    }
    Ok(())
}

/// Rebuilds a state from the bytes of a snapshot, which may arrive in pieces of any size.
#[derive(Debug, Default)]
pub struct Thaw {
    buffer: Vec<u8>,
    versioned: bool,
    /// See [`Thaw::without_keys`].
    drops_keys: bool,
    head: Option<Head>,
    coordinator: Option<Coordinator>,
    keyspace: Keyspace,
    /// The database of the next keys.
    database: u16,
    /// The uses of the next keys.
    uses: Vec<u32>,
    libraries: Libraries,
    slots: SlotState,
    rules: Option<Rules>,
    map: Option<Box<ClusterMap>>,
    users: Arc<Users>,
    settings: Arc<StoredSettings>,
    claims: Claims,
}

impl Thaw {
    /// Decodes the keys, but keeps none. That checks a snapshot in little memory.
    #[must_use]
    pub fn without_keys() -> Thaw {
        Thaw {
            drops_keys: true,
            ..Thaw::default()
        }
    }

    /// Takes the next bytes.
    ///
    /// # Errors
    /// A section cannot be decoded, or the format or the rules are unknown.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), String> {
        type In = Section<Vec<(Key, Object)>, Head, Coordinator, (Key, Value), Libraries>;
        self.buffer.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(length) = self.buffer.get(at..at + 8) {
            let length: [u8; 8] = length.try_into().map_err(|_| "a section's length is cut off")?;
            let length = usize::try_from(u64::from_le_bytes(length)).map_err(|e| e.to_string())?;
            let Some(body) = self.buffer.get(at + 8..(at + 8).saturating_add(length)) else {
                break;
            };
            let section: In = codec::decode_whole(body).map_err(|e| e.to_string())?;
            at += 8 + length;
            match section {
                Section::Format(FORMAT_OLDEST..=FORMAT_VERSION) => self.versioned = true,
                Section::Format(other) => return Err(format!("snapshot format {other} is not known here")),
                Section::Shard(head) => self.head = Some(head),
                Section::BeforeSweeps(version) => self.head()?.before_sweeps = Some(version),
                Section::Replies(section) => self.head()?.sessions.load(section),
                Section::Outcomes(section) => {
                    let coordinator = self.coordinator.as_mut();
                    coordinator
                        .ok_or("a coordinator's head is missing")?
                        .outcomes
                        .load(section);
                }
                Section::Coordinator(coordinator) => self.coordinator = Some(coordinator),
                Section::Database { number, placed } => {
                    self.database = number;
                    self.keyspace.load_database(number, placed);
                }
                Section::Uses(uses) => self.uses = uses,
                Section::Captured(section) => self.keyspace.queues.load(section)?,
                Section::Keys(_) | Section::More(_) if self.drops_keys => {}
                Section::Keys(keys) => {
                    let uses = std::mem::take(&mut self.uses);
                    self.keyspace.load(self.database, &remembered_keys(keys), &uses)?;
                }
                Section::More((name, piece)) => self.keyspace.load_more(self.database, &name, piece)?,
                Section::Libraries(libraries) => self.libraries = libraries,
                Section::Map(map) => self.map = Some(Box::new(map)),
                Section::Users(users) => self.users = users,
                Section::Settings(settings) => self.settings = settings,
                Section::Claims(claims) => self.claims = claims,
                Section::Slots(slots) => self.slots = slots,
                Section::Rules(rules) if rules.are_known() => self.rules = Some(rules),
                Section::Rules(rules) => return Err(rules.unknown()),
            }
        }
        self.buffer.drain(..at);
        Ok(())
    }

    fn head(&mut self) -> Result<&mut Head, &'static str> {
        self.head.as_mut().ok_or("a shard's head is missing")
    }

    /// Returns the state after the last bytes.
    ///
    /// # Errors
    /// The snapshot is incomplete.
    pub fn finish(self) -> Result<Machine, String> {
        if !self.buffer.is_empty() || !self.versioned {
            return Err("the snapshot ends in the middle of a section".into());
        }
        let mut machine = match (self.head, self.coordinator) {
            (Some(head), None) => {
                let shard = Shard::from_parts(self.keyspace, head, self.libraries, self.slots);
                Machine::Shard(Box::new(shard))
            }
            (None, Some(mut coordinator)) => {
                coordinator.map = self.map;
                coordinator.users = self.users;
                coordinator.settings = self.settings;
                coordinator.claims = self.claims;
                Machine::Coordinator(Box::new(coordinator))
            }
            _ => return Err("the snapshot has not exactly one head".into()),
        };
        machine.follow(self.rules.unwrap_or(Rules::FIRST));
        Ok(machine)
    }
}
