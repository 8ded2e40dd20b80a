//! Bytes that can be read again and from any position: a file, an object, or a member of an archive in one of those.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use quorate::import::Readable;

use super::s3::{Download, Version};

#[derive(Clone)]
pub enum Medium {
    /// Open only while it is read: a backup may have more files than a process may open.
    Path(PathBuf),
    File(Arc<File>),
    Object(Version),
}

#[derive(Clone)]
pub struct Blob {
    name: String,
    medium: Medium,
    /// The position of its first byte in the medium.
    start: u64,
    pub bytes: u64,
}

impl Blob {
    pub fn new(name: String, medium: Medium, bytes: u64) -> Blob {
        Blob {
            name,
            medium,
            start: 0,
            bytes,
        }
    }

    /// `None`: the part ends after this blob.
    pub fn part(&self, name: &str, start: u64, bytes: u64) -> Option<Blob> {
        (start.checked_add(bytes)? <= self.bytes).then(|| Blob {
            name: format!("{}: {name}", self.name),
            medium: self.medium.clone(),
            start: self.start + start,
            bytes,
        })
    }
}

impl Readable for Blob {
    type Reader = Reader;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn reader(&self) -> io::Result<Reader> {
        let open = match &self.medium {
            Medium::Path(path) => Open::File(Arc::new(File::open(path)?)),
            Medium::File(file) => Open::File(Arc::clone(file)),
            Medium::Object(version) => Open::Object(Box::new(version.download(self.start + self.bytes))),
        };
        Ok(Reader {
            open,
            start: self.start,
            bytes: self.bytes,
            position: 0,
        })
    }
}

enum Open {
    File(Arc<File>),
    Object(Box<Download>),
}

pub struct Reader {
    open: Open,
    start: u64,
    bytes: u64,
    position: u64,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = self.bytes.saturating_sub(self.position).min(buffer.len() as u64) as usize;
        if most == 0 {
            return Ok(0);
        }
        let (buffer, at) = (&mut buffer[..most], self.start + self.position);
        let count = match &mut self.open {
            Open::File(file) => file.read_at(buffer, at)?,
            Open::Object(download) => download.read_at(buffer, at)?,
        };
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Reader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
            SeekFrom::End(by) => self.bytes.checked_add_signed(by),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
