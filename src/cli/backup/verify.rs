//! `quorate backup verify`: reads a whole backup, and compares it with its manifest.

use std::path::Path;
use std::process::ExitCode;

use quorate::import::look_through;

use super::bar;
use super::manifest::{FileFacts, Manifest};
use crate::cli::out;

pub fn run(from: &Path) -> ExitCode {
    let (folder, manifest) = match Manifest::find(from) {
        Ok(found) => found,
        Err(why) => {
            out::error(why);
            return ExitCode::from(2);
        }
    };
    // Each file is read twice.
    let bar = bar("checking [{bar:40}] {bytes}/{total_bytes}, {eta} left");
    bar.set_length(2 * manifest.bytes());
    let (mut wrong, mut refused) = (Vec::new(), Vec::new());
    let mut before = 0;
    for file in &manifest.files {
        bar.set_position(before);
        match check(file, &folder, &|read| bar.inc(read)) {
            Ok(values) => refused.extend(values),
            Err(why) => wrong.push(why),
        }
        before += 2 * file.bytes;
    }
    bar.finish_and_clear();
    for why in &wrong {
        out::error(why);
    }
    for refused in refused {
        out::error(format_args!("it can't be restored: {refused}"));
    }
    if !wrong.is_empty() {
        return ExitCode::FAILURE;
    }
    let text = format!("{}: {}, all intact\n", folder.display(), manifest.summary());
    if out::print(&text) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Returns the values that a cluster can't take back.
fn check(facts: &FileFacts, folder: &Path, told: &dyn Fn(u64)) -> Result<Vec<String>, String> {
    let file = facts.check(folder, told)?;
    let last = std::cell::Cell::new(0);
    let so_far = |position: u64| told(position - last.replace(position));
    let found = look_through(&file, true, &so_far).map_err(|e| format!("{}: {e}", facts.name))?;
    if (&found.keys, found.libraries) != (&facts.contents.keys, facts.contents.libraries) {
        return Err(format!("{}: its keys don't match the manifest", facts.name));
    }
    Ok(found.refused)
}
