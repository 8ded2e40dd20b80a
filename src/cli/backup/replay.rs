//! `quorate backup replay`: makes a backup of an earlier moment from the archives of the nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use quorate::base::{Millis, date};
use quorate::config::url_scheme;
use quorate::machine::rdb::file::{Dialect, FileWriter};
use quorate::machine::users::Users;
use quorate::machine::{PartStart, ShardCopy, version_bound};
use quorate::replay::{Goal, Past, archives, cluster_of, from_archives};

use super::bar;
use super::manifest::{FORMAT, FileFacts, Manifest, name_at, shard_name};
use super::place::Place;
use super::shelf::Shelf;
use super::writer::ShardWriter;
use crate::cli::out::{self, Exit, wrong};

/// The user `default` of a cluster that has changed nothing about it.
const DEFAULT_USER: &str = "user default on nopass ~* &* +@all";

/// The exit code if --partial has let something pass.
const PARTIAL: u8 = 3;

#[derive(Debug, Args)]
pub struct ReplayOptions {
    /// Directory or s3://BUCKET/PREFIX in which to create the backup.
    #[arg(value_name = "DEST")]
    to: PathBuf,
    /// An archive directory ([archive] in the config file), or a cluster's or node's folder in it. Can be repeated.
    #[arg(long, value_name = "DIR", required = true)]
    archive: Vec<PathBuf>,
    /// The point in time to recover to, in UTC: 2026-02-28T12:34:56Z or 2026-02-28T12:34:56.789Z. Default: the end of the archives.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<Millis>,
    /// Without --until: build the backup even if the archives of some groups end long before the others, and list those groups. Their later
    /// writes are missing, including their parts of transactions.
    #[arg(long, conflicts_with = "until")]
    partial: bool,
    /// Leave out the users, and the hashes of their passwords.
    #[arg(long)]
    no_users: bool,
}

fn moment(text: &str) -> Result<Millis, String> {
    date::parse(text).ok_or_else(|| "expected a UTC time such as 2026-02-28T12:34:56Z".into())
}

/// Exit code 1 if the archives lack something, 2 if a directory can't be used, 3 if the backup is partial.
pub fn run(options: &ReplayOptions) -> Exit {
    let mut folders = Vec::new();
    for dir in &options.archive {
        if let Some(scheme) = url_scheme(dir) {
            return Err(wrong(format!(
                "--archive: {scheme}: URLs are not supported. Copy or mount the archive, and name its directory"
            )));
        }
        folders.extend(archives(dir).map_err(wrong)?);
    }
    let shelf = Shelf::open(&options.to).map_err(wrong)?;
    let bar = bar("{spinner} {bytes} in {elapsed} ({bytes_per_sec}), {msg}");
    let made = make(options, &folders, &shelf, &bar);
    bar.finish_and_clear();
    let (text, code) = made?;
    Ok(out::finish(&text, code))
}

/// Returns what to tell the user, and the exit code.
fn make(
    options: &ReplayOptions,
    folders: &[PathBuf],
    shelf: &Shelf,
    bar: &ProgressBar,
) -> Result<(String, u8), String> {
    let cluster = cluster_of(folders)?;
    bar.set_message("replaying");
    let goal = match (options.until, options.partial) {
        (Some(until), _) => Goal::Moment(until),
        (None, false) => Goal::Latest,
        (None, true) => Goal::Partial,
    };
    let past = from_archives(folders, goal, &|read| bar.inc(read))?;
    bar.set_message("writing");
    let failed = |e: std::io::Error| format!("cannot save the backup: {e}");
    let time = options.until.unwrap_or(past.time.max(past.last));
    let unfinished = shelf.begin(&cluster, time).map_err(failed)?.ok_or_else(|| {
        let other = shelf.place().join(&name_at(time));
        format!("{other} is a backup of the same second. Rename it, or name another directory")
    })?;
    let mut files = Vec::new();
    for (shard, copy) in &past.shards {
        files.push(write(*shard, copy, &unfinished.place())?);
    }
    let version = past.shards.values().map(ShardCopy::version).max().unwrap_or(0);
    let manifest = Manifest {
        feeds: Vec::new(),
        format: FORMAT,
        cluster,
        time,
        nodes: BTreeMap::new(),
        databases: databases(&past),
        // A shard whose archive ends early may have gone on.
        version: version_bound(version, past.time.min(time), time),
        files,
        users: (!options.no_users).then(|| lines(&past.users)),
        settings: Some(past.settings.values()),
    };
    let kept = unfinished.finish(&manifest).map_err(failed)?;
    for why in &past.lacking {
        out::error(format_args!("not complete: {why}"));
    }
    let (whole, last) = (date::text(past.time), date::text(time));
    let (moment, code) = match past.lacking.len() {
        0 if past.time == time => (format!("as they were at {whole}"), 0),
        0 => (format!("with all writes up to {whole}, and some up to {last}"), 0),
        groups => (
            format!("with writes up to {last}, but {groups} group(s) end earlier"),
            PARTIAL,
        ),
    };
    Ok((format!("{kept}: {}, {moment}\n", manifest.summary()), code))
}

/// How many databases the keys need.
fn databases(past: &Past) -> u16 {
    let used = past.shards.values().flat_map(|copy| copy.sizes().into_keys());
    used.max().map_or(1, |last| last.saturating_add(1))
}

/// The users, as `ACL LIST` shows them.
fn lines(users: &Users) -> Vec<String> {
    let line = |name: &[u8], rules: &[u8]| {
        let (name, rules) = (String::from_utf8_lossy(name), String::from_utf8_lossy(rules));
        format!("user {name} {rules}")
    };
    let stored = users.iter();
    let mut lines: Vec<String> = stored
        .map(|(name, user)| line(name, &user.rules.0.join(&b' ')))
        .collect();
    if !users.iter().any(|(name, _)| name == "default") {
        lines.insert(0, DEFAULT_USER.into());
    }
    lines
}

/// Writes the keys of a shard. They are durable when this returns.
fn write(shard: u16, copy: &ShardCopy, folder: &Place) -> Result<FileFacts, String> {
    let name = shard_name(shard);
    let failed = |why: &dyn std::fmt::Display| format!("{name}: {why}");
    let mut file = ShardWriter::create(folder, shard).map_err(|e| failed(&e))?;
    let mut rdb = FileWriter::begin(copy.time());
    let mut next = Some(PartStart::default());
    while let Some(from) = next {
        let part = copy.part_for(from, Dialect::Backup).map_err(|e| failed(&e))?;
        rdb.add(&part.bytes);
        file.write(&rdb.take()).map_err(|e| failed(&e))?;
        next = part.next;
    }
    file.write(&rdb.end()).map_err(|e| failed(&e))?;
    let written = file.close().map_err(|e| failed(&e))?;
    written.check().map_err(|e| failed(&e))
}
