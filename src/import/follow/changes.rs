//! Takes apart what a server sends to its replicas: commands, some of them in transactions, for databases that `SELECT` chooses.

use bytes::{Bytes, BytesMut};

use crate::import::rdb::EXPIRING_HASHES;
use crate::machine::commands::{check_arity, find, key_places};
use crate::resp::{ProtocolError, RequestReader};

/// A command for a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub database: u16,
    pub command: Vec<Bytes>,
}

impl Change {
    pub(crate) fn is(&self, name: &str) -> bool {
        self.command
            .first()
            .is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
    }

    pub(crate) fn is_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.is(name))
    }

    /// Whether its result here may differ: it gives fields of a hash an expiry, or has JSON numbers, which Redis rounds in its own ways.
    pub(crate) fn may_drift(&self) -> bool {
        let form = self.command.get(3).and_then(|payload| payload.first());
        self.is_any(&["HPEXPIREAT", "HSETEX", "HGETEX"])
            || self
                .command
                .first()
                .and_then(|name| name.get(..5))
                .is_some_and(|start| start.eq_ignore_ascii_case(b"JSON."))
            || self.is("RESTORE") && form.is_some_and(|form| EXPIRING_HASHES.contains(form))
    }

    /// The databases that it writes to.
    pub(crate) fn databases(&self) -> Vec<u16> {
        let at = |place: usize| -> Option<u16> {
            std::str::from_utf8(self.command.get(place)?).ok()?.parse().ok()
        };
        let both = if self.is("SWAPDB") {
            [at(1), at(2)]
        } else if self.is("MOVE") {
            [Some(self.database), at(2)]
        } else if self.is("COPY") {
            let option =
                (3..self.command.len()).rfind(|&place| self.command[place].eq_ignore_ascii_case(b"DB"));
            [Some(self.database), option.and_then(|place| at(place + 1))]
        } else if self.is_any(&["PUBLISH", "SPUBLISH", "FUNCTION", "FLUSHALL"]) {
            [None, None]
        } else {
            [Some(self.database), None]
        };
        both.into_iter().flatten().collect()
    }

    /// The keys that it names, in each of its databases.
    pub(crate) fn keys(&self) -> Vec<(u16, &Bytes)> {
        let Some((name, args)) = self.command.split_first() else {
            return Vec::new();
        };
        let spec = find(name).filter(|spec| check_arity(spec, args).is_ok());
        let places = spec.map(|spec| key_places(spec, args)).unwrap_or_default();
        let databases = self.databases().into_iter();
        let keys = databases.flat_map(|database| places.iter().map(move |&place| (database, &args[place])));
        keys.collect()
    }
}

/// Changes that belong together: a transaction, or a single command. Empty for what changes nothing, such as `PING`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unit {
    pub changes: Vec<Change>,
    /// The server's offset after it, and the database that is selected there.
    pub end: u64,
    pub database: u16,
}

impl Unit {
    pub(crate) fn bytes(&self) -> usize {
        let words = self.changes.iter().flat_map(|change| &change.command);
        words.map(Bytes::len).sum()
    }
}

#[derive(Default)]
pub(crate) struct Changes {
    parser: RequestReader,
    buffer: BytesMut,
    /// The offset after all that was taken in.
    taken: u64,
    database: u16,
    /// The transaction that has begun.
    open: Option<Vec<Change>>,
}

impl Changes {
    /// Begins at an offset, where this database is selected.
    pub(crate) fn new(offset: u64, database: u16) -> Changes {
        Changes {
            taken: offset,
            database,
            ..Changes::default()
        }
    }

    /// The offset of the bytes that are needed next.
    pub(crate) fn taken(&self) -> u64 {
        self.taken
    }

    pub(crate) fn take(&mut self, bytes: &[u8]) {
        self.taken += bytes.len() as u64;
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete unit.
    pub(crate) fn unit(&mut self) -> Result<Option<Unit>, ProtocolError> {
        while let Some(command) = self.parser.next(&mut self.buffer)? {
            let change = Change {
                database: self.database,
                command,
            };
            if change.is("SELECT") {
                let number = change
                    .command
                    .get(1)
                    .and_then(|word| std::str::from_utf8(word).ok());
                self.database = number.and_then(|word| word.parse().ok()).unwrap_or(0);
            }
            let about_the_link = change.is_any(&["SELECT", "PING", "REPLCONF"]);
            if change.is("MULTI") {
                self.open = Some(Vec::new());
            } else if change.is("EXEC") {
                let changes = self.open.take().unwrap_or_default();
                return Ok(Some(self.unit_of(changes)));
            } else if let Some(open) = &mut self.open {
                if !about_the_link {
                    open.push(change);
                }
            } else {
                let changes = if about_the_link { Vec::new() } else { vec![change] };
                return Ok(Some(self.unit_of(changes)));
            }
        }
        Ok(None)
    }

    fn unit_of(&self, changes: Vec<Change>) -> Unit {
        Unit {
            changes,
            end: self.taken - self.buffer.len() as u64,
            database: self.database,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_stay_whole_and_each_unit_knows_where_it_ends() {
        let stream = b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n\
            *1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nb\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*2\r\n$4\r\nINCR\r\n$1\r\nc\r\n*1\r\n$4\r\nEXEC\r\n";
        for step in 1..40 {
            let (mut changes, mut found) = (Changes::new(1000, 7), Vec::new());
            for part in stream.chunks(step) {
                changes.take(part);
                while let Some(unit) = changes.unit().expect("it is valid") {
                    found.push(unit);
                }
            }
            let told = |unit: &Unit| {
                let each = unit.changes.iter().map(|change| {
                    let words: Vec<_> = change
                        .command
                        .iter()
                        .map(|word| String::from_utf8_lossy(word))
                        .collect();
                    format!("{} {}", change.database, words.join(" "))
                });
                each.collect::<Vec<_>>().join(", ")
            };
            let all: Vec<String> = found.iter().map(told).collect();
            assert_eq!(
                all,
                ["", "", "3 DEL a", "3 INCR b, 0 INCR c"],
                "cut every {step} bytes"
            );
            let last = found.last().expect("four");
            assert_eq!((last.end, last.database), (1000 + stream.len() as u64, 0));
            assert_eq!(found[0].end, 1023);
        }
    }
}
