//! The bytes of an RDB file. Counts them, sums them up, and keeps those of one value.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};

use crate::base::limits::{BULK_BYTES_MAX, IMPORTED_BYTES_MAX};
use crate::machine::rdb::{self, Prefix, trailer};

/// Bytes that are read from the file at once.
pub(super) const BUFFER_BYTES: usize = 1 << 20;

/// Most reads are of a few bytes. So they only move a place in the buffer, and the bytes before it are summed up and kept later.
pub(crate) struct Input<R> {
    from: R,
    buffer: Vec<u8>,
    /// The place of the next byte in the buffer.
    next: usize,
    /// The position of the buffer's first byte in the file.
    start: u64,
    /// The checksum of all bytes before this place in the buffer, as Redis computes it. `None` if it isn't needed.
    sum: Option<(u64, usize)>,
    /// What is kept of earlier buffers, and from which place on this one is.
    kept: Option<(Vec<u8>, usize)>,
}

/// An error that says what is wrong with the file.
pub(crate) fn damaged(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

impl<R: Read> Input<R> {
    pub(crate) fn new(from: R) -> Input<R> {
        Input {
            from,
            buffer: Vec::new(),
            next: 0,
            start: 0,
            sum: Some((0, 0)),
            kept: None,
        }
    }

    /// The position of the next byte.
    pub(crate) fn position(&self) -> u64 {
        self.start + self.next as u64
    }

    /// The checksum of all bytes that were read. `None` after [`Input::stop_summing`].
    pub(crate) fn sum(&self) -> Option<u64> {
        let (sum, summed) = self.sum?;
        Some(trailer::checksum(sum, &self.buffer[summed..self.next]))
    }

    pub(crate) fn stop_summing(&mut self) {
        self.sum = None;
    }

    /// Replaces the buffer, all of which was read, by the next bytes of the file.
    fn fill(&mut self) -> io::Result<()> {
        self.sum = self.sum().map(|sum| (sum, 0));
        if let Some((kept, from)) = &mut self.kept {
            if kept.len() <= IMPORTED_BYTES_MAX {
                kept.extend_from_slice(&self.buffer[*from..]);
            }
            *from = 0;
        }
        (self.start, self.next) = (self.position(), 0);
        self.buffer.clear();
        let mut part = self.from.by_ref().take(BUFFER_BYTES as u64);
        if part.read_to_end(&mut self.buffer)? == 0 {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the file ends too early",
            ));
        }
        Ok(())
    }

    pub(crate) fn skip(&mut self, mut count: u64) -> io::Result<()> {
        loop {
            let there = self.buffer.len() - self.next;
            let skipped = there.min(usize::try_from(count).unwrap_or(usize::MAX));
            self.next += skipped;
            count -= skipped as u64;
            if count == 0 {
                return Ok(());
            }
            self.fill()?;
        }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut all = [0; N];
        for byte in &mut all {
            *byte = self.byte()?;
        }
        Ok(all)
    }

    pub(crate) fn byte(&mut self) -> io::Result<u8> {
        if self.next == self.buffer.len() {
            self.fill()?;
        }
        self.next += 1;
        Ok(self.buffer[self.next - 1])
    }

    /// Reads up to `most` bytes; fewer if the file ends before.
    pub(crate) fn rest(&mut self, most: usize) -> io::Result<Vec<u8>> {
        let mut rest = Vec::new();
        while rest.len() < most {
            match self.byte() {
                Ok(byte) => rest.push(byte),
                Err(e) if e.kind() == ErrorKind::UnexpectedEof => break,
                Err(e) => return Err(e),
            }
        }
        Ok(rest)
    }

    fn prefix(&mut self) -> io::Result<Prefix> {
        Prefix::read(|| self.byte())?.ok_or_else(|| damaged("a length is malformed"))
    }

    pub(crate) fn number(&mut self) -> io::Result<u64> {
        match self.prefix()? {
            Prefix::Length(number) => Ok(number),
            Prefix::Special(_) => Err(damaged("there is a string where a number should be")),
        }
    }

    pub(crate) fn skip_string(&mut self) -> io::Result<()> {
        let length = match self.prefix()? {
            Prefix::Length(length) => length,
            Prefix::Special(0) => 1,
            Prefix::Special(1) => 2,
            Prefix::Special(2) => 4,
            Prefix::Special(3) => {
                let compressed = self.number()?;
                self.number()?;
                compressed
            }
            Prefix::Special(_) => return Err(damaged("a string is malformed")),
        };
        self.skip(length)
    }

    /// Keeps what is read from now on.
    pub(crate) fn keep(&mut self) {
        self.kept = Some((Vec::new(), self.next));
    }

    /// What was read since [`Input::keep`]. Beyond [`IMPORTED_BYTES_MAX`], parts are missing.
    pub(crate) fn kept(&mut self) -> Cow<'_, [u8]> {
        let (mut earlier, from) = self.kept.take().unwrap_or((Vec::new(), self.next));
        let rest = &self.buffer[from..self.next];
        if earlier.is_empty() {
            return Cow::Borrowed(rest);
        }
        earlier.extend_from_slice(rest);
        Cow::Owned(earlier)
    }

    /// Reads the name of a key in place of the last one.
    pub(crate) fn name(&mut self, name: &mut Vec<u8>) -> io::Result<()> {
        name.clear();
        // Nearly all names have a length of one byte.
        if let Some((&length, rest)) = self.buffer[self.next..].split_first()
            && length >> 6 == 0
            && let Some(short) = rest.get(..usize::from(length))
        {
            self.next += 1 + short.len();
            name.extend_from_slice(short);
            return Ok(());
        }
        self.keep();
        self.skip_string()?;
        let stored = self.kept();
        if stored.len() > BULK_BYTES_MAX {
            return Err(damaged(&format!("a name has more than {BULK_BYTES_MAX} bytes")));
        }
        name.extend_from_slice(&rdb::string(&stored).map_err(|e| damaged(&e.to_string()))?);
        Ok(())
    }
}

impl<R: Read + Seek> Input<R> {
    /// Goes to a position that an earlier run has reached. There is no checksum from then on.
    pub(crate) fn seek(&mut self, position: u64) -> io::Result<()> {
        self.from.seek(SeekFrom::Start(position))?;
        self.buffer.clear();
        (self.start, self.next, self.sum) = (position, 0, None);
        Ok(())
    }
}
