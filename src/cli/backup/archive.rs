//! Writes a backup to standard output as a tar archive, for programs that store it elsewhere.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use tar::{Builder, Header};

use super::manifest::{self, Manifest};

/// Writes the backup in this folder. The manifest comes last, so that an archive that is cut off has no backup.
pub fn send(folder: &Path, manifest: &Manifest) -> io::Result<()> {
    let mut archive = Builder::new(io::stdout().lock());
    let names = manifest.files.iter().map(|file| file.name.as_str());
    for name in names.chain([manifest::NAME]) {
        let file = File::open(folder.join(name))?;
        let mut header = Header::new_gnu();
        header.set_size(file.metadata()?.len());
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(manifest.time / 1000);
        archive.append_data(&mut header, format!("{}/{name}", manifest.name()), file)?;
    }
    archive.into_inner()?.flush()
}
