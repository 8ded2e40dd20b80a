//! Where an RDB file is read from. That of a backup may be in an archive or a bucket.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

pub trait Readable {
    type Reader: Read + Seek;

    /// For errors.
    fn name(&self) -> String;

    /// Each reader begins at the first byte.
    fn reader(&self) -> io::Result<Self::Reader>;
}

impl Readable for Path {
    type Reader = File;

    fn name(&self) -> String {
        self.display().to_string()
    }

    fn reader(&self) -> io::Result<File> {
        File::open(self)
    }
}
