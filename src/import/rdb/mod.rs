//! Reads the files in which Redis and Valkey save all their databases, key by key. Values are not decoded: what a file has of a value is
//! what `RESTORE` takes, up to a trailer.
//!
//! ```text
//!  REDIS0010 ─ facts about the server ─ libraries of functions ─┬─ number of a database ─ keys ─┬─ end ─ checksum
//!                                                               └───────────────◀───────────────┘
//!  a key: (what only Quorate has) (when it expires) (how it was used) type name value
//! ```

mod foreign;
mod input;
mod values;

use std::borrow::Cow;
use std::io::{self, Read, Seek};
pub(crate) use values::EXPIRING_HASHES;

use bytes::Bytes;

use crate::base::Millis;
use crate::base::limits::{BULK_BYTES_MAX, IMPORTED_BYTES_MAX};
use crate::machine::rdb::file::VERSION_FACT;
use crate::machine::rdb::{self, EXTRAS_FACT, form, trailer};
pub use foreign::for_restore;
use input::{Input, damaged};

/// What a file has of a string besides its bytes: a length of 32 bits.
const LENGTH_BYTES: u64 = 5;

/// Codes in place of a value's type.
mod code {
    /// In Valkey: slots that the server is taking over.
    pub(crate) const ATTACHED: u8 = 243;
    pub(crate) const SLOT_INFO: u8 = 244;
    pub(crate) const LIBRARY: u8 = 245;
    pub(crate) const MODULE_FACTS: u8 = 247;
    pub(crate) const IDLE: u8 = 248;
    pub(crate) const FREQUENCY: u8 = 249;
    pub(crate) const FACT: u8 = 250;
    pub(crate) const SIZES: u8 = 251;
    pub(crate) const EXPIRES_MS: u8 = 252;
    pub(crate) const EXPIRES: u8 = 253;
    pub(crate) const DATABASE: u8 = 254;
    pub(crate) const END: u8 = 255;
}

/// The first version of the format that ends with a checksum.
const SUMMED: u32 = 5;
/// A server that doesn't know the size of a dump in advance sends so many random hexadecimal digits behind it.
pub const END_MARK_BYTES: usize = 40;

/// What to do with an append-only file.
pub const FROM_SERVER: &str =
    "Start a Redis with the append-only files, and import from it as redis://host:port";

/// What a file says about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Facts {
    /// The database of the changes that follow the dump. A replica passes them on without a `SELECT`.
    pub selected: u16,
    /// The file is the begin of append-only files.
    pub is_base: bool,
    /// A node of a Redis Cluster has written it. Those before Redis 7.4 and Valkey 8 don't say so.
    pub is_of_cluster: bool,
    /// A hash has fields that expire.
    pub has_expiring_fields: bool,
    /// A module has stored something beside its keys.
    pub has_module_data: bool,
    /// The highest version in the Quorate cluster that has written it, and when it had that.
    pub version: Option<(u64, Millis)>,
}

/// A key of a server that is imported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub database: u16,
    pub key: Bytes,
    /// When the key expires; 0: never.
    pub expires: Millis,
    /// What `RESTORE` takes, or why the cluster can't take it.
    pub payload: Result<Bytes, String>,
}

impl Entry {
    /// Sets its expiry and the times in its value back.
    #[must_use]
    pub fn rewound(mut self, by: Millis) -> Entry {
        if by == 0 {
            return self;
        }
        if self.expires != 0 {
            self.expires = self.expires.saturating_sub(by).max(1);
        }
        // A value that can't be decoded stays, so that the cluster refuses it and the user is told.
        if let Ok(payload) = &mut self.payload
            && let Ok(Some(rewound)) = rdb::rewound(payload, by)
        {
            *payload = rewound.into();
        }
        self
    }
}

/// A key while it is read. It borrows from the reader, since a copy of each key would take longer than the reading itself.
#[derive(Debug)]
pub struct Key<'a> {
    pub database: u16,
    pub name: &'a [u8],
    /// When the key expires; 0: never.
    pub expires: Millis,
    /// The code of the value's type.
    pub form: u8,
    /// What the file has of the value, or why the cluster can't take it. Empty if it wasn't wanted.
    pub value: Result<Cow<'a, [u8]>, String>,
    /// See [`EXTRAS_FACT`].
    extras: Option<Vec<u8>>,
    is_valkey: bool,
}

impl Key<'_> {
    /// The value, if it is a plain string of at most `most` bytes.
    #[must_use]
    pub fn string(&self, most: usize) -> Option<Cow<'_, [u8]>> {
        let is_short =
            |stored: &&[u8]| self.form == form::STRING && self.extras.is_none() && stored.len() <= most;
        let string = rdb::string(self.value.as_deref().ok().filter(is_short)?).ok()?;
        (string.len() <= most).then_some(string)
    }

    /// Whether [`Key::into_entry`] may have to decode the value.
    #[must_use]
    pub fn has_extras(&self) -> bool {
        self.extras.is_some()
    }

    #[must_use]
    pub fn into_entry(self) -> Entry {
        let payload = |value: Cow<'_, [u8]>| {
            if value.is_empty() {
                return Ok(Bytes::new());
            }
            let converted = foreign::converted(self.form, &value, self.is_valkey);
            let plain = converted.unwrap_or_else(|| payload(self.form, value));
            match &self.extras {
                Some(extras) => rdb::with_extras(&plain, extras)
                    .map(Bytes::from)
                    .map_err(|why| why.to_string()),
                None => Ok(plain),
            }
        };
        Entry {
            database: self.database,
            key: Bytes::copy_from_slice(self.name),
            expires: self.expires,
            payload: self.value.and_then(payload),
        }
    }
}

/// Puts a code in front of what a file has, and a trailer behind it. A large value isn't copied for that.
fn payload(code: u8, stored: Cow<'_, [u8]>) -> Bytes {
    let (mut body, rest) = match stored {
        Cow::Owned(large) => (large, &[][..]),
        Cow::Borrowed(small) => (Vec::new(), small),
    };
    body.reserve_exact(1 + rest.len() + trailer::BYTES);
    body.insert(0, code);
    body.extend_from_slice(rest);
    trailer::seal(body).into()
}

#[derive(Debug, PartialEq, Eq)]
pub enum Item<K> {
    Key(K),
    /// A library of functions, as `FUNCTION RESTORE` takes it.
    Library(Bytes),
    End,
}

/// A file that is read from its begin or from a key on.
pub struct Dump<R> {
    input: Input<R>,
    version: u32,
    is_valkey: bool,
    database: u16,
    /// The name of the last key.
    name: Vec<u8>,
    /// The checksum of the whole file, once it is known.
    sum: u64,
    facts: Facts,
}

impl<R: Read> Dump<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// This is no such file, or it can't be read.
    pub fn open(from: R) -> io::Result<Dump<R>> {
        let mut input = Input::new(from);
        let header = input.rest(9)?;
        let text = std::str::from_utf8(&header).unwrap_or_default();
        let version = text.strip_prefix("REDIS").or(text.strip_prefix("VALKEY"));
        let version = version.and_then(|digits| digits.parse().ok());
        Ok(Dump {
            input,
            version: version.ok_or_else(|| damaged(&other_file(&header)))?,
            is_valkey: text.starts_with("VALKEY"),
            database: 0,
            name: Vec::new(),
            sum: 0,
            facts: Facts::default(),
        })
    }

    /// Goes to a place that [`Dump::place`] has returned.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn go_to(&mut self, position: u64, database: u16) -> io::Result<()>
    where
        R: Seek,
    {
        self.database = database;
        self.input.seek(position)
    }

    /// The position and the database of the next item.
    pub fn place(&self) -> (u64, u16) {
        (self.input.position(), self.database)
    }

    /// The checksum of a file that was read from its begin to its end, apart from the one that it ends with.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// What the file has said about itself so far.
    pub fn facts(&self) -> Facts {
        self.facts
    }

    /// Doesn't compute the checksum, for a file that was checked before.
    pub fn trust(&mut self) {
        self.input.stop_summing();
    }

    /// Reads the next key or library. A key may lack its value unless that is `wanted` for its name.
    ///
    /// # Errors
    /// The file is damaged, incomplete, or has something unknown.
    pub fn item(&mut self, wanted: impl Fn(&[u8]) -> bool) -> io::Result<Item<Key<'_>>> {
        let item = self.read(wanted);
        let item = item.map_err(|e| io::Error::new(e.kind(), format!("byte {}: {e}", self.input.position())));
        Ok(match item? {
            Item::Key(Passed {
                form,
                expires,
                bytes,
                extras,
            }) => {
                let value = self.input.kept();
                Item::Key(Key {
                    database: self.database,
                    name: &self.name,
                    expires,
                    form,
                    value: refusal(form, &value, bytes).map_or(Ok(value), Err),
                    extras,
                    is_valkey: self.is_valkey,
                })
            }
            Item::Library(payload) => Item::Library(payload),
            Item::End => Item::End,
        })
    }

    fn read(&mut self, wanted: impl Fn(&[u8]) -> bool) -> io::Result<Item<Passed>> {
        let input = &mut self.input;
        let (mut expires, mut extras) = (0, None);
        loop {
            match input.byte()? {
                code::EXPIRES_MS => expires = u64::from_le_bytes(input.array()?),
                code::EXPIRES => expires = u64::from(u32::from_le_bytes(input.array()?)) * 1000,
                code::DATABASE => {
                    let number = u16::try_from(input.number()?);
                    self.database = number.map_err(|_| damaged("the number of a database is too high"))?;
                }
                code::FREQUENCY => input.skip(1)?,
                code::IDLE => values::numbers(input, 1)?,
                code::SIZES => values::numbers(input, 2)?,
                code::ATTACHED if self.is_valkey => {
                    return Err(damaged(
                        "the server was taking over slots, so it had only a part of their keys. Try again when no slots move",
                    ));
                }
                code::ATTACHED => values::attached(input)?,
                code::SLOT_INFO => {
                    self.facts.is_of_cluster = true;
                    values::numbers(input, 3)?;
                }
                code::FACT => extras = self.facts.read(input)?,
                code::MODULE_FACTS => {
                    self.facts.has_module_data = true;
                    values::module(input)?;
                }
                code::LIBRARY => {
                    input.keep();
                    input.skip_string()?;
                    return Ok(Item::Library(payload(code::LIBRARY, input.kept())));
                }
                code::END => return self.end().map(|()| Item::End),
                form => {
                    self.facts.has_expiring_fields |= EXPIRING_HASHES.contains(&form);
                    input.name(&mut self.name)?;
                    let begin = input.position();
                    // Only a module's value tells whether it can be taken.
                    if wanted(&self.name) || form == form::MODULE {
                        input.keep();
                    }
                    values::skip(input, form, self.is_valkey)?;
                    let bytes = input.position() - begin;
                    return Ok(Item::Key(Passed {
                        form,
                        expires,
                        bytes,
                        extras,
                    }));
                }
            }
        }
    }

    fn end(&mut self) -> io::Result<()> {
        let sum = self.input.sum();
        self.sum = sum.unwrap_or_default();
        if self.version >= SUMMED {
            // 0: the server was told to compute none.
            let stored = u64::from_le_bytes(self.input.array()?);
            if stored != 0 && sum.is_some_and(|sum| sum != stored) {
                return Err(damaged("the checksum is wrong, so the file is damaged"));
            }
        }
        match &self.input.rest(END_MARK_BYTES + 1)?[..] {
            [] => Ok(()),
            // `redis-cli --rdb -` leaves it there.
            mark if mark.len() == END_MARK_BYTES && mark.iter().all(u8::is_ascii_hexdigit) => Ok(()),
            [b'*' | b'#', ..] => Err(damaged(&format!(
                "commands follow the dump, so this is an append-only file. {FROM_SERVER}"
            ))),
            _ => Err(damaged(
                "more bytes follow the end of the dump, so the file is damaged, or several files were joined",
            )),
        }
    }
}

impl Facts {
    /// Reads a name and a value. Returns the value if it is about the next key.
    fn read<R: Read>(&mut self, input: &mut Input<R>) -> io::Result<Option<Vec<u8>>> {
        let (mut name, mut value) = (Vec::new(), Vec::new());
        input.name(&mut name)?;
        input.name(&mut value)?;
        match &name[..] {
            b"repl-stream-db" => self.selected = String::from_utf8_lossy(&value).parse().unwrap_or(0),
            b"aof-base" => self.is_base = value == b"1",
            b"slot-info" => self.is_of_cluster = true,
            name if name == EXTRAS_FACT.as_bytes() => return Ok(Some(value)),
            name if name == VERSION_FACT.as_bytes() => {
                let text = String::from_utf8_lossy(&value);
                let numbers = text.split_once(' ');
                self.version =
                    numbers.and_then(|(version, time)| version.parse().ok().zip(time.parse().ok()));
            }
            _ => {}
        }
        Ok(None)
    }
}

/// Says what a file is that begins with these bytes instead of a header.
fn other_file(begin: &[u8]) -> String {
    match begin {
        [] => "the file is empty".into(),
        [0x1f, 0x8b, ..] => "the file is compressed. Unpack it with gunzip".into(),
        [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', ..] | [b'f', b'i', b'l', b'e', b' ', ..] => {
            format!("this is an append-only file, or the list of those. {FROM_SERVER}")
        }
        _ => "this isn't an RDB file of Redis or Valkey".into(),
    }
}

/// A key that was read over.
struct Passed {
    form: u8,
    expires: Millis,
    /// The size of its value in the file.
    bytes: u64,
    extras: Option<Vec<u8>>,
}

/// Why the cluster can't take a value of this type and size, if it can't.
fn refusal(form: u8, stored: &[u8], bytes: u64) -> Option<String> {
    if let Some(why) = foreign::lacking(form, stored) {
        Some(why.into())
    } else if form == form::STRING && bytes > BULK_BYTES_MAX as u64 + LENGTH_BYTES {
        Some(format!(
            "it has {bytes} bytes; a string may have {BULK_BYTES_MAX}"
        ))
    } else if bytes >= IMPORTED_BYTES_MAX as u64 {
        Some(format!(
            "it has {bytes} bytes; a value may have {IMPORTED_BYTES_MAX}"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
