//! Writes the file of a shard, and reads it back.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;

use quorate::import::{Contents, Readable, look_through};
use sha2::{Digest, Sha256};

use super::manifest::{FileFacts, shard_name};
use super::place::Place;
use super::s3::Upload;
use super::syncer::Syncer;

pub struct ShardWriter {
    name: String,
    place: Place,
    sink: Sink,
    sum: Sha256,
    bytes: u64,
}

enum Sink {
    File(File, Syncer),
    Upload(Upload),
}

/// A file that waits for its check. It holds no buffer, so hundreds may wait.
pub struct Written {
    facts: FileFacts,
    place: Place,
    syncer: Option<Syncer>,
}

impl ShardWriter {
    pub fn create(folder: &Place, shard: u16) -> io::Result<ShardWriter> {
        let name = shard_name(shard);
        let place = folder.join(&name);
        let sink = match &place {
            Place::Disk(path) => {
                let file = OpenOptions::new()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(path)?;
                let syncer = Syncer::of(&file)?;
                Sink::File(file, syncer)
            }
            Place::Bucket(object) => Sink::Upload(object.upload()),
        };
        Ok(ShardWriter {
            name,
            place,
            sink,
            sum: Sha256::new(),
            bytes: 0,
        })
    }

    pub fn write(&mut self, part: &[u8]) -> io::Result<()> {
        self.sum.update(part);
        self.bytes += part.len() as u64;
        match &mut self.sink {
            Sink::File(file, syncer) => {
                file.write_all(part)?;
                syncer.written(part.len());
                Ok(())
            }
            Sink::Upload(upload) => upload.write(part),
        }
    }

    pub fn close(self) -> io::Result<Written> {
        let syncer = match self.sink {
            Sink::File(_, syncer) => Some(syncer),
            Sink::Upload(upload) => {
                upload.finish()?;
                None
            }
        };
        let facts = FileFacts {
            name: self.name,
            bytes: self.bytes,
            sha256: hex::encode(self.sum.finalize()),
            contents: Contents::default(),
            ahead_ms: 0,
        };
        Ok(Written {
            facts,
            place: self.place,
            syncer,
        })
    }
}

impl Written {
    /// Reads the file again, up to the checksum at its end, since what can't be read is no backup. It is durable when this returns.
    pub fn check(mut self) -> io::Result<FileFacts> {
        if let Some(syncer) = self.syncer {
            syncer.finish()?;
        }
        let blob = self.place.blob()?;
        self.facts.check_size(&blob)?;
        self.facts.contents = look_through(blob.reader()?, false)?;
        Ok(self.facts)
    }
}
