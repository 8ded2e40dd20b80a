//! `quorate backup verify`: reads a whole backup, and compares it with its manifest.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use quorate::import::look_through;

use super::bar;
use super::manifest::FileFacts;
use super::stored::{Stored, Summing};
use crate::cli::out::{self, Exit, wrong};

pub fn run(from: &Path) -> Exit {
    let stored = Stored::find(from).map_err(wrong)?;
    let manifest = &stored.manifest;
    let bar = bar("checking [{bar:40}] {bytes}/{total_bytes}, {eta} left");
    bar.set_length(manifest.bytes());
    let (mut wrong, mut refused) = (Vec::new(), Vec::new());
    let mut before = 0;
    for file in &manifest.files {
        bar.set_position(before);
        match check(file, &stored, &|read| bar.inc(read)) {
            Ok(values) => refused.extend(values),
            Err(why) => wrong.push(format!("{}: {why}", file.name)),
        }
        before += file.bytes;
    }
    bar.finish_and_clear();
    for why in &wrong {
        out::error(why);
    }
    for refused in refused {
        out::error(format_args!("it can't be restored: {refused}"));
    }
    if !wrong.is_empty() {
        return Ok(ExitCode::FAILURE);
    }
    let text = format!("{}: {}, all intact\n", stored.name, manifest.summary());
    Ok(out::finish(&text, 0))
}

/// Returns the values that a cluster can't take back.
fn check(facts: &FileFacts, stored: &Stored, told: &dyn Fn(u64)) -> io::Result<Vec<String>> {
    let mut file = Summing::new(&stored.file(facts)?, told)?;
    let found = look_through(&mut file, true);
    // A wrong checksum explains any other error.
    file.check(facts)?;
    let found = found?;
    if (&found.keys, found.libraries) != (&facts.contents.keys, facts.contents.libraries) {
        return Err(io::Error::other("its keys don't match the manifest"));
    }
    Ok(found.refused)
}
