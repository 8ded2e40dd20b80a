//! Replays what the archives on disk have.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use super::line::time_of;
use super::{Past, Replay};
use crate::base::{GroupId, Millis, NodeId};
use crate::machine::{Machine, Thaw};
use crate::storage::archive::{ArchiveFiles, LogFile, StateFile, files_in};

/// Entries are written later than the time that they have, but clocks may differ.
const MARGIN_MS: Millis = 10 * 60 * 1000;

/// The folders of the nodes' archives in a directory: that of a node itself, of a cluster, or of all archives.
///
/// # Errors
/// There is none, or several clusters have some.
pub fn archives(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let failed = |why: &dyn std::fmt::Display| format!("{}: {why}", dir.display());
    if is_of_node(dir) {
        return Ok(vec![dir.to_owned()]);
    }
    let nodes = nodes_in(dir).map_err(|e| failed(&e))?;
    if !nodes.is_empty() {
        return Ok(nodes);
    }
    let mut clusters = Vec::new();
    for folder in folders_in(dir).map_err(|e| failed(&e))? {
        let nodes = nodes_in(&folder).map_err(|e| failed(&e))?;
        clusters.extend((!nodes.is_empty()).then_some((folder, nodes)));
    }
    if clusters.len() > 1 {
        let names: Vec<String> = clusters
            .iter()
            .map(|(folder, _)| folder.display().to_string())
            .collect();
        let why = format!(
            "it has archives of several clusters: name one of {}",
            names.join(", ")
        );
        return Err(failed(&why));
    }
    let found = clusters.pop().map(|(_, nodes)| nodes);
    found.ok_or_else(|| failed(&"there is no archive"))
}

fn is_of_node(folder: &Path) -> bool {
    let name = folder.file_name().map(|name| name.to_string_lossy());
    name.is_some_and(|name| name.starts_with("node-"))
}

fn folders_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        found.extend(path.is_dir().then_some(path));
    }
    found.sort_unstable();
    Ok(found)
}

fn nodes_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = folders_in(dir)?;
    found.retain(|folder| is_of_node(folder));
    Ok(found)
}

/// The id of the cluster that these folders of nodes belong to, by the name of the folder above them. Empty if they were moved elsewhere.
///
/// # Errors
/// They are of several clusters, whose log entries have nothing to do with each other.
pub fn cluster_of(folders: &[PathBuf]) -> Result<String, String> {
    let id = |folder: &PathBuf| {
        let name = folder
            .canonicalize()
            .ok()?
            .parent()?
            .file_name()?
            .to_str()?
            .to_owned();
        (name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(name)
    };
    let ids: Vec<String> = folders
        .iter()
        .filter_map(id)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    if ids.len() > 1 {
        return Err(format!(
            "the archives are of several clusters, {}: name those of one",
            ids.join(" and ")
        ));
    }
    Ok(ids.concat())
}

/// The archive of one node.
struct Folder {
    node: Option<NodeId>,
    files: ArchiveFiles,
}

/// How far a replay goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    Moment(Millis),
    /// All that the archives have. See [`Replay::latest`].
    Latest,
    /// All that they have, whatever they lack.
    Partial,
}

/// Restores what the cluster had from these folders of nodes. `told` hears how many bytes were read.
///
/// # Errors
/// Files can't be read, or something is missing.
pub fn from_archives(folders: &[PathBuf], goal: Goal, told: &dyn Fn(u64)) -> Result<Past, String> {
    match goal {
        Goal::Moment(until) => replay(folders, until, told)?.finish(),
        Goal::Latest => Replay::latest(|until| replay(folders, until, told)),
        Goal::Partial => replay(folders, Millis::MAX, told)?.finish_partly(),
    }
}

fn replay(folders: &[PathBuf], until: Millis, told: &dyn Fn(u64)) -> Result<Replay, String> {
    let mut all = Vec::new();
    for folder in folders {
        let files = files_in(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
        let name = folder.file_name().and_then(|name| name.to_str());
        let node = name.and_then(|name| name.strip_prefix("node-")?.parse().ok());
        all.push(Folder { node, files });
    }
    let mut replay = Replay::new(until);
    let begin = begin(&mut replay, &all, told)?;
    // The files of these times nearly always suffice. But a node that lagged has written states and entries long after their times.
    let near = begin.saturating_sub(MARGIN_MS)..=until.saturating_add(MARGIN_MS);
    for times in [near, 0..=Millis::MAX] {
        // What one archive lacks, another may have. A round in which nothing was new is the last one.
        while read(&mut replay, &all, &times, told)? && !replay.is_complete() {}
        for folder in &all {
            read_ends(&mut replay, folder, &times)?;
        }
        if replay.lacking().is_empty() {
            break;
        }
    }
    Ok(replay)
}

/// Begins each group with its newest state before the moment. Returns the time from which on log entries are needed.
fn begin(replay: &mut Replay, all: &[Folder], told: &dyn Fn(u64)) -> Result<Millis, String> {
    let mut states: Vec<&StateFile> = all.iter().flat_map(|folder| &folder.files.states).collect();
    let groups: BTreeSet<u32> = states.iter().map(|state| state.group).collect();
    states.retain(|state| replay.may_begin_at(state.time));
    states.sort_unstable_by_key(|state| std::cmp::Reverse((state.index, state.time)));
    let mut begin = Millis::MAX;
    for number in groups {
        let group = GroupId::of_number(number).ok_or("a state is of an unknown kind of group")?;
        let mut of_group = states.iter().filter(|state| state.group == number);
        let read = of_group.find_map(|state| match thaw(state, told) {
            Ok(machine) => Some((state, machine)),
            Err(e) => {
                tracing::warn!("{}: {e}. An older state is used", state.path.display());
                None
            }
        });
        if let Some((state, machine)) = read {
            begin = begin.min(state.time);
            replay.begin(group, state.index, machine);
        } else {
            // The archives may have all entries from the first one on, which has only the group's members.
            begin = 0;
            replay.begin(group, 0, Machine::at_start_of_log(group));
        }
    }
    // Without any state, the logs are needed from their first entries on.
    Ok(if begin == Millis::MAX { 0 } else { begin })
}

fn thaw(state: &StateFile, told: &dyn Fn(u64)) -> io::Result<Machine> {
    let mut thaw = Thaw::default();
    state.read(|piece| {
        told(piece.len() as u64);
        thaw.take(piece)
    })?;
    thaw.finish().map_err(io::Error::other)
}

impl Folder {
    /// The `.log` files that were being written at any of these times.
    fn logs<'a>(&'a self, times: &'a RangeInclusive<Millis>) -> impl Iterator<Item = &'a LogFile> {
        let logs = &self.files.logs;
        let ends = logs.iter().skip(1).map(|next| next.begin).chain([Millis::MAX]);
        let overlaps = |(log, end): &(&LogFile, Millis)| log.begin <= *times.end() && end >= times.start();
        logs.iter().zip(ends).filter(overlaps).map(|(log, _)| log)
    }
}

fn unreadable(file: &LogFile) -> impl Fn(io::Error) -> String {
    move |e| format!("{}: {e}", file.path.display())
}

/// Reads the entries of these times in all archives once. Returns whether anything was new.
fn read(
    replay: &mut Replay,
    all: &[Folder],
    times: &RangeInclusive<Millis>,
    told: &dyn Fn(u64),
) -> Result<bool, String> {
    let mut is_new = false;
    for log in all.iter().flat_map(|folder| folder.logs(times)) {
        for entry in log.entries().map_err(unreadable(log))? {
            let entry = entry.map_err(unreadable(log))?;
            told(entry.payload.len() as u64);
            let group = GroupId::of_number(entry.group).ok_or("an entry is of an unknown kind of group")?;
            is_new |= replay.take(group, entry.index, &entry.payload)?;
        }
        if replay.is_complete() {
            break;
        }
    }
    Ok(is_new)
}

/// Reads what an archive knows of idle groups at these times.
fn read_ends(replay: &mut Replay, folder: &Folder, times: &RangeInclusive<Millis>) -> Result<(), String> {
    let mut released = None;
    for log in folder.logs(times) {
        let Some(file) = folder.files.ends.get(&log.begin) else {
            released = Some(log);
            continue;
        };
        let read = file.read_ends(|ends| {
            for &(number, index) in &ends.indexes {
                if let Some(group) = GroupId::of_number(number) {
                    replay.note_end(group, index, ends.time);
                }
            }
        });
        read.map_err(unreadable(file))?;
    }
    if let Some((node, log)) = folder.node.zip(released) {
        replay.note_released_archive(node, last_time(log)?);
    }
    Ok(())
}

/// The latest time of the entries in a file.
fn last_time(log: &LogFile) -> Result<Millis, String> {
    let mut last = 0;
    for entry in log.entries().map_err(unreadable(log))? {
        let payload = entry.map_err(unreadable(log))?.payload;
        if !payload.is_empty() {
            last = last.max(time_of(&payload)?);
        }
    }
    Ok(last)
}
