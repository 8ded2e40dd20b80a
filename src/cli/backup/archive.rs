//! A backup as a tar archive, for programs that compress, encrypt or store it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::sync::Arc;

use quorate::base::limits::SHARDS_MAX;
use quorate::import::Readable;
use tar::{Archive, Builder, Header};

use super::blob::{Blob, Medium};
use super::manifest::{self, Manifest};
use super::place::Place;

const HEADER_BYTES: u64 = 512;
/// Where a header names its format.
const MAGIC_AT: usize = 257;

/// The files of a backup, by name.
pub type Members = BTreeMap<String, Blob>;

/// Writes the backup in this folder. The manifest comes last, so that an archive that is cut off has no backup.
pub fn write(folder: &Place, manifest: &Manifest, to: impl Write) -> io::Result<()> {
    let mut archive = Builder::new(to);
    let names = manifest.files.iter().map(|file| file.name.as_str());
    for name in names.chain([manifest::NAME]) {
        let file = folder.join(name).blob()?;
        let mut header = Header::new_gnu();
        header.set_size(file.bytes);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(manifest.time / 1000);
        archive.append_data(&mut header, format!("{}/{name}", manifest.name()), file.reader()?)?;
    }
    archive.into_inner()?.flush()
}

/// Finds the files in an archive, without unpacking them.
pub fn read(blob: &Blob) -> io::Result<(Manifest, Members)> {
    let cut = || io::Error::other("the archive is cut off, or has no backup");
    first_header(blob.reader()?)?;
    let (mut archive, mut members) = (Archive::new(blob.reader()?), Members::new());
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let path = entry.path()?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name != manifest::NAME && !manifest::is_shard_name(&name) {
            continue;
        }
        let member = blob
            .part(&name, entry.raw_file_position(), entry.size())
            .ok_or_else(cut)?;
        if members.len() > usize::from(SHARDS_MAX) || members.insert(name.into_owned(), member).is_some() {
            return Err(io::Error::other(
                "the archive has several backups: unpack it with tar",
            ));
        }
    }
    let manifest = Manifest::read(members.get(manifest::NAME).ok_or_else(cut)?)?;
    Ok((manifest, members))
}

/// Copies a pipe to a temporary file without a name. The checksums come last, and a restore writes nothing before it has compared them.
pub fn seekable(name: String, mut file: File) -> io::Result<Blob> {
    if file.is_terminal() {
        return Err(io::Error::other(
            "it is a terminal; pipe the archive of `quorate backup -` into it",
        ));
    }
    if !file.metadata()?.is_file() {
        let header = first_header(&file)?;
        let failed = |e: io::Error| {
            io::Error::other(format!("cannot copy it to the temporary directory (TMPDIR): {e}"))
        };
        let mut copy = tempfile::tempfile().map_err(failed)?;
        copy.write_all(&header).map_err(failed)?;
        io::copy(&mut file, &mut copy).map_err(failed)?;
        file = copy;
    }
    let bytes = file.metadata()?.len();
    Ok(Blob::new(name, Medium::File(Arc::new(file)), bytes))
}

fn first_header(from: impl Read) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    from.take(HEADER_BYTES).read_to_end(&mut header)?;
    if header
        .get(MAGIC_AT..)
        .is_some_and(|rest| rest.starts_with(b"ustar"))
    {
        return Ok(header);
    }
    Err(io::Error::other(if header.is_empty() {
        "it is empty"
    } else if header.starts_with(b"REDIS") || header.starts_with(b"VALKEY") {
        "it is an RDB file: name the folder of its backup, or load it with `quorate import`"
    } else {
        "it is not an archive of `quorate backup -`. If it is compressed or encrypted, pipe it through the program that undoes that"
    }))
}
