//! Writes RDB files, which Redis 7.0 and later load.
//!
//! ```text
//!  REDIS0010  facts about the file  libraries  ┌ number of a database  its size   ┐  end (1 byte)  checksum (8)
//!                                              │ expiry  type  name  value  …     │
//!                                              └ the same database may come again ┘
//! ```
//!
//! A file can be larger than memory, so it is written in pieces: [`FileWriter::take`] returns what is new. Types and values are encoded as
//! in payloads, so a file has newer types only if the data has them. Servers decide by the type what they can read, not by the version in
//! the header.

use super::trailer::checksum;
use super::writer::Writer;
use super::{EXTRAS_FACT, Refused, extras, form, hashes, save, stream};
use crate::values::{Kind, ValueRef, stream as streams};
use quorate_base::{Millis, REDIS_VERSION};

const HEADER: &[u8] = b"REDIS0010";
const VALKEY_HEADER: &[u8] = b"VALKEY080";

/// Whom a file is for. They differ in the form of hashes with fields that expire, and Valkey lacks the newer forms of streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Redis,
    /// Valkey 9 and later.
    Valkey,
    /// Another Quorate cluster, which gets the native form of values.
    Quorate,
    /// As for Redis, but no changes will follow the file. So it has the popped elements that no client seems to have received.
    Backup,
}

/// Codes that stand where a key's type could be, and tell what follows.
mod mark {
    pub(crate) const LIBRARY: u8 = 0xf5;
    pub(crate) const FACT: u8 = 0xfa;
    pub(crate) const SIZE: u8 = 0xfb;
    pub(crate) const EXPIRY: u8 = 0xfc;
    pub(crate) const DATABASE: u8 = 0xfe;
    pub(crate) const END: u8 = 0xff;
}

/// The name of the facts that tell the file's position in a change feed: the id, the database and the key, separated by spaces.
pub const FEED_FACT: &str = "quorate-feed";

/// The name of the fact that tells the highest version in the cluster, and the time at which it had that, with a space between them.
pub const VERSION_FACT: &str = "quorate-version";

/// The facts with this name at the beginning of a file that a [`FileWriter`] has written. They must be shorter than 16 KiB.
#[must_use]
pub fn facts<'a>(file: &'a [u8], name: &str) -> Vec<&'a [u8]> {
    let string = |bytes: &'a [u8]| match bytes {
        [length @ ..0x40, rest @ ..] => rest.split_at_checked(usize::from(*length)),
        [high @ ..0x80, low, rest @ ..] => {
            rest.split_at_checked(usize::from(u16::from_be_bytes([high & 0x3f, *low])))
        }
        _ => None,
    };
    let (mut rest, mut found) = (file.strip_prefix(HEADER).unwrap_or_default(), Vec::new());
    while let [mark::FACT, after @ ..] = rest
        && let Some((its_name, after)) = string(after)
        && let Some((fact, after)) = string(after)
    {
        found.extend((its_name == name.as_bytes()).then_some(fact));
        rest = after;
    }
    found
}

/// Writes one file.
#[derive(Debug)]
pub struct FileWriter {
    new: Writer,
    /// Encodes one value after another, in the same memory.
    value: Writer,
    /// The checksum of everything that was taken.
    sum: u64,
    pub(crate) dialect: Dialect,
}

impl FileWriter {
    /// Begins a file at this time.
    #[must_use]
    pub fn begin(now: Millis) -> FileWriter {
        FileWriter::begin_for(now, Dialect::Redis)
    }

    /// As [`FileWriter::begin`].
    #[must_use]
    pub fn begin_for(now: Millis, dialect: Dialect) -> FileWriter {
        let mut file = FileWriter {
            dialect,
            ..FileWriter::part(0)
        };
        file.new.append(if dialect == Dialect::Valkey {
            VALKEY_HEADER
        } else {
            HEADER
        });
        let seconds = (now / 1000).to_string();
        for (name, fact) in [
            ("redis-ver", REDIS_VERSION),
            ("redis-bits", "64"),
            ("ctime", &seconds[..]),
        ] {
            file.fact(name, fact.as_bytes());
        }
        file
    }

    /// Adds a fact about the file, before all else, or about the next key. Redis ignores those that it doesn't know.
    pub fn fact(&mut self, name: &str, fact: &[u8]) {
        self.new.form(mark::FACT);
        self.string(name.as_bytes());
        self.string(fact);
    }

    /// Begins a part of about `bytes` bytes, for a file that is written elsewhere. [`FileWriter::add`] takes it.
    #[must_use]
    pub fn part(bytes: usize) -> FileWriter {
        let mut new = Writer::without_limit();
        new.reserve(bytes);
        FileWriter {
            new,
            value: Writer::without_limit(),
            sum: 0,
            dialect: Dialect::Redis,
        }
    }

    /// Adds a part, which must begin with its database.
    pub fn add(&mut self, part: &[u8]) {
        self.new.append(part);
    }

    /// The number of bytes that were written since the last [`FileWriter::take`].
    #[must_use]
    pub(crate) fn untaken(&self) -> usize {
        self.new.untaken().len()
    }

    /// Adds a library of functions. Redis wants them before the keys.
    pub fn library(&mut self, code: &[u8]) {
        self.new.form(mark::LIBRARY);
        self.string(code);
    }

    /// Chooses the database of the following keys.
    pub fn database(&mut self, number: u16) {
        self.new.form(mark::DATABASE);
        self.new.number(number.into());
    }

    /// Tells about how many keys the chosen database has, and how many of them expire, so that a server can reserve memory.
    pub fn size(&mut self, keys: u64, expiring: u64) {
        self.new.form(mark::SIZE);
        self.new.number(keys);
        self.new.number(expiring);
    }

    /// Adds a key.
    ///
    /// # Errors
    /// The value can't be encoded. Nothing was added.
    pub fn key(&mut self, name: &[u8], value: ValueRef<'_>, expires: Option<Millis>) -> Result<(), Refused> {
        self.value.clear();
        self.value.is_native = self.dialect == Dialect::Quorate;
        match (self.dialect, value.kind(), streams::of(value)) {
            (Dialect::Valkey, Some(Kind::Hash), _) if value.next_expiry().is_some() => {
                hashes::save_for_valkey(&mut self.value, value)?;
            }
            // Its packed form is sorted by expiry, so a restore would change the order of the fields.
            (Dialect::Redis | Dialect::Backup, Some(Kind::Hash), _)
                if let Some(earliest) = value.next_expiry() =>
            {
                hashes::save_expiring_in_order(&mut self.value, value, earliest)?;
            }
            (Dialect::Valkey, _, Some(stream)) => {
                stream::save_as(&mut self.value, form::STREAM_LISTPACKS_2, stream)?;
            }
            _ => save(&mut self.value, value)?,
        }
        if matches!(self.dialect, Dialect::Redis | Dialect::Backup)
            && let Some(extras) = extras::of(value)
        {
            self.fact(EXTRAS_FACT, &extras);
        }
        let (form, value) = self.value.untaken().split_first().ok_or(Refused::Format)?;
        if let Some(at) = expires {
            self.new.form(mark::EXPIRY);
            self.new.append(&at.to_le_bytes());
        }
        self.new.form(*form);
        self.new.count(name.len());
        self.new.append(name);
        self.new.append(value);
        Ok(())
    }

    fn string(&mut self, bytes: &[u8]) {
        self.new.count(bytes.len());
        self.new.append(bytes);
    }

    /// Returns the part of the file that was written since the last call.
    #[must_use]
    pub fn take(&mut self) -> Vec<u8> {
        let new = self.new.take();
        self.sum = checksum(self.sum, &new);
        new
    }

    /// Ends the file, and returns its last part.
    #[must_use]
    pub fn end(mut self) -> Vec<u8> {
        self.new.form(mark::END);
        let mut last = self.take();
        last.extend_from_slice(&self.sum.to_le_bytes());
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::reader::Reader;
    use crate::values::list::End;
    use crate::values::{Blob, Kind, Value, list, set};

    fn text(bytes: &[u8]) -> String {
        String::from_utf8_lossy(bytes).into_owned()
    }

    /// What a file has, in words. The keys must have these values, in this order.
    fn read(file: &[u8], values: &[&Value]) -> Result<Vec<String>, Refused> {
        let (summed, sum) = file.split_last_chunk::<8>().ok_or(Refused::Format)?;
        assert_eq!(crc64::crc64(0, summed), u64::from_le_bytes(*sum));
        let mut r = Reader::new(summed);
        let mut found = vec![text(r.bytes(HEADER.len())?)];
        let mut values = values.iter();
        loop {
            let next = match r.byte()? {
                mark::FACT => format!("{}: {}", text(&r.string()?), text(&r.string()?)),
                mark::LIBRARY => format!("library {}", text(&r.string()?)),
                mark::DATABASE => format!("database {}", r.number()?),
                mark::SIZE => format!("{} keys, {} expire", r.number()?, r.number()?),
                mark::EXPIRY => format!("expires {}", u64::from_le_bytes(r.array()?)),
                mark::END => break,
                form => {
                    let name = text(&r.string()?);
                    let mut expected = Writer::without_limit();
                    save(&mut expected, values.next().ok_or(Refused::Format)?.view())?;
                    let body = expected.take();
                    assert_eq!((form, r.bytes(body.len() - 1)?), (body[0], &body[1..]), "{name}");
                    format!("key {name}")
                }
            };
            found.push(next);
        }
        assert!(r.is_at_end());
        Ok(found)
    }

    #[test]
    fn a_file_in_pieces_has_all_that_was_written_and_its_checksum() {
        let string = Value::Str(Blob::from(&b"some text"[..]));
        let mut numbers = Value::empty(Kind::Set);
        assert!(set::insert(&mut numbers, b"70000"));
        let mut long = Value::empty(Kind::List);
        for n in 0..3000 {
            list::push(&mut long, End::Right, n.to_string().as_bytes());
        }

        let mut file = FileWriter::begin(1_700_000_000_123);
        file.library(b"#!lua name=l");
        let mut all = file.take();
        file.database(0);
        file.size(70_000, 1);
        file.key(b"a", string.view(), Some(1_800_000_000_000))
            .expect("a value");
        file.key(b"12", numbers.view(), None).expect("a value");
        all.extend(file.take());
        assert_eq!(file.take(), b"");
        file.database(300);
        file.key(b"", long.view(), None).expect("a value");
        all.extend(file.end());

        let version = format!("redis-ver: {REDIS_VERSION}");
        let expected = [
            "REDIS0010",
            &version,
            "redis-bits: 64",
            "ctime: 1700000000",
            "library #!lua name=l",
            "database 0",
            "70000 keys, 1 expire",
            "expires 1800000000000",
            "key a",
            "key 12",
            "database 300",
            "key ",
        ];
        let found = read(&all, &[&string, &numbers, &long]).expect("a whole file");
        assert_eq!(found, expected);
    }
}
