//! Reads the files in which Redis and Valkey save all their databases, key by key. Values are not decoded: what a file has of a value is
//! what `RESTORE` takes, up to a trailer.
//!
//! ```text
//!  REDIS0010 ─ facts about the server ─ libraries of functions ─┬─ number of a database ─ keys ─┬─ end ─ checksum
//!                                                               └───────────────◀───────────────┘
//!  a key: (when it expires) (how it was used) type name value
//! ```

mod input;
mod values;

use std::io::{self, Read, Seek};

use bytes::Bytes;

use crate::base::Millis;
use crate::base::limits::{BULK_BYTES_MAX, IMPORTED_BYTES_MAX};
use crate::machine::rdb::{form, trailer};
use input::{Input, damaged};

/// What a file has of a string besides its bytes: a length of 32 bits.
const LENGTH_BYTES: u64 = 5;

/// Codes in place of a value's type.
mod code {
    pub const SLOT_INFO: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const MODULE_FACTS: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const FACT: u8 = 250;
    pub const SIZES: u8 = 251;
    pub const EXPIRES_MS: u8 = 252;
    pub const EXPIRES: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// The first version of the format that ends with a checksum.
const SUMMED: u32 = 5;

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

#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    Key(Entry),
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
    /// Whether payloads are wanted. Without them, reading is faster.
    keeps: bool,
    /// The checksum of the whole file, once it is known.
    sum: u64,
}

impl<R: Read + Seek> Dump<R> {
    /// Reads the header. Without `keeps`, payloads are empty.
    ///
    /// # Errors
    /// This is no such file, or it can't be read.
    pub fn open(from: R, keeps: bool) -> io::Result<Dump<R>> {
        let mut input = Input::new(from);
        let header: [u8; 9] = input.array()?;
        let text = std::str::from_utf8(&header).unwrap_or_default();
        let version = text.strip_prefix("REDIS").or(text.strip_prefix("VALKEY"));
        let version = version.and_then(|digits| digits.parse().ok());
        Ok(Dump {
            input,
            version: version.ok_or_else(|| damaged("this isn't an RDB file of Redis or Valkey"))?,
            is_valkey: text.starts_with("VALKEY"),
            database: 0,
            keeps,
            sum: 0,
        })
    }

    /// Goes to a place that [`Dump::place`] has returned.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn go_to(&mut self, (position, database): (u64, u16)) -> io::Result<()> {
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

    /// Doesn't compute the checksum, for a file that was checked before.
    pub fn trust(&mut self) {
        self.input.stop_summing();
    }

    /// Reads the next key or library.
    ///
    /// # Errors
    /// The file is damaged, incomplete, or has something unknown.
    pub fn item(&mut self) -> io::Result<Item> {
        let keeps = self.keeps;
        self.item_keeping(|_| keeps)
    }

    /// As [`Dump::item`]. The payload is empty unless it is `wanted` for the key.
    ///
    /// # Errors
    /// As for [`Dump::item`].
    pub fn item_keeping(&mut self, wanted: impl Fn(&[u8]) -> bool) -> io::Result<Item> {
        let item = self.read(wanted);
        item.map_err(|e| io::Error::new(e.kind(), format!("byte {}: {e}", self.input.position())))
    }

    fn read(&mut self, wanted: impl Fn(&[u8]) -> bool) -> io::Result<Item> {
        let input = &mut self.input;
        let mut expires = 0;
        loop {
            match input.byte()? {
                code::EXPIRES_MS => expires = u64::from_le_bytes(input.array()?),
                code::EXPIRES => expires = u64::from(u32::from_le_bytes(input.array()?)) * 1000,
                code::DATABASE => {
                    let number = u16::try_from(input.number()?);
                    self.database = number.map_err(|_| damaged("the number of a database is too high"))?;
                }
                code::FREQUENCY => input.skip(1)?,
                code::IDLE => {
                    input.number()?;
                }
                code::SIZES => {
                    input.number()?;
                    input.number()?;
                }
                code::SLOT_INFO => {
                    input.number()?;
                    input.number()?;
                    input.number()?;
                }
                code::FACT => {
                    input.skip_string()?;
                    input.skip_string()?;
                }
                code::MODULE_FACTS => values::module(input)?,
                code::LIBRARY => {
                    input.keep();
                    input.skip_string()?;
                    return Ok(Item::Library(trailer::seal(input.kept(code::LIBRARY)).into()));
                }
                code::END => return self.end(),
                code => return self.entry(code, expires, wanted).map(Item::Key),
            }
        }
    }

    fn entry(&mut self, code: u8, expires: Millis, wanted: impl Fn(&[u8]) -> bool) -> io::Result<Entry> {
        let input = &mut self.input;
        let key = input.string()?;
        let begin = input.position();
        let keeps = wanted(&key);
        if keeps {
            input.keep();
        }
        values::skip(input, code, self.is_valkey)?;
        let (size, payload) = (input.position() - begin, input.kept(code));
        let payload = if code == values::MODULE {
            Err("a module of the old server has made it".into())
        } else if code == form::STRING && size > BULK_BYTES_MAX as u64 + LENGTH_BYTES {
            Err(format!("it has {size} bytes; a string may have {BULK_BYTES_MAX}"))
        } else if size >= IMPORTED_BYTES_MAX as u64 {
            Err(format!(
                "it has {size} bytes; a value may have {IMPORTED_BYTES_MAX}"
            ))
        } else if keeps {
            Ok(trailer::seal(payload).into())
        } else {
            Ok(Bytes::new())
        };
        Ok(Entry {
            database: self.database,
            key: key.into(),
            expires,
            payload,
        })
    }

    fn end(&mut self) -> io::Result<Item> {
        let sum = self.input.sum();
        self.sum = sum.unwrap_or_default();
        if self.version >= SUMMED {
            // 0: the server was told to compute none.
            let stored = u64::from_le_bytes(self.input.array()?);
            if stored != 0 && sum.is_some_and(|sum| sum != stored) {
                return Err(damaged("the checksum is wrong, so the file is damaged"));
            }
        }
        Ok(Item::End)
    }
}

#[cfg(test)]
mod tests;
