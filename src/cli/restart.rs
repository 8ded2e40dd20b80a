//! Lets a running `quorate server` find out whether it would start again with the same flags and variables, in the same working directory.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use quorate::cluster::{CheckConfig, Joined, Running};
use quorate::config::{Config, NodeFile};
use quorate::gateway::NextStart;
use rustix::fs::{Access, access};

use super::member::Member;
use super::source::{LocalNodeSettings, Role, Source};

/// How the node was started.
struct Restart {
    /// `None`: some settings came through a pipe, which can be read only once. They are taken to be the same again.
    source: Option<Source>,
    /// What the cluster has told a node that has joined it.
    joined: Option<Joined>,
    workdir: PathBuf,
    data_dir: PathBuf,
    program: Option<PathBuf>,
    node: NextStart,
}

/// The check for a member that is about to start from `source`, with its data in `data_dir`.
pub fn check_of(source: &Source, member: &Member, data_dir: PathBuf) -> Arc<CheckConfig> {
    // Without a working directory, a start needs absolute paths.
    let workdir = env::current_dir().unwrap_or_default();
    let restart = Restart {
        source: (!source.reads_a_pipe()).then(|| source.clone()),
        joined: member.joined.clone(),
        program: program(&workdir),
        workdir,
        data_dir,
        node: NextStart::after(&member.config, member.node),
    };
    Arc::new(move |running| restart.obstacles(running))
}

impl Restart {
    fn obstacles(&self, running: &Running) -> io::Result<Vec<String>> {
        let mut found = Vec::from_iter(self.program.as_deref().and_then(|file| check_program(file).err()));
        let next = match &self.source {
            Some(source) => source.find_for_server(true).and_then(|read| self.next(read)),
            None => Ok((
                Config::clone(&running.config),
                running.identity.node_id,
                self.data_dir.clone(),
            )),
        };
        match next {
            Ok((config, id, data_dir)) => {
                found.extend(self.check_data_dir(&data_dir).err());
                found.extend(self.node.obstacles(running, &config, id)?);
            }
            Err(why) => found.push(why),
        }
        Ok(found)
    }

    /// The config, the id and the data directory with which the node would start.
    fn next(&self, found: LocalNodeSettings) -> Result<(Config, u64, PathBuf), String> {
        let (file, data_dir) = (&found.file, found.directory());
        let as_joined = |joined: &Joined, own: &NodeFile| {
            let name = joined.settings.name();
            if let Some(other) = own.name.as_ref().filter(|wanted| *wanted != name) {
                return Err(format!(
                    "{file} names the cluster {other:?}, but this node is in {name:?}"
                ));
            }
            Ok((super::member::config_of(joined, own, file)?, joined.node))
        };
        let (config, id) = match (found.role, &self.joined, &found.if_removed) {
            (Role::Bootstrap(config, id), None, _) => (*config, id),
            (Role::Joins(own), Some(joined), _) => as_joined(joined, &own)?,
            (Role::Bootstrap(..), Some(joined), Some(own)) => as_joined(joined, own)?,
            _ => {
                return Err(format!(
                    "{file} is another kind of config file than the one that this node has started with"
                ));
            }
        };
        Ok((config, id, data_dir))
    }

    fn check_data_dir(&self, next: &Path) -> Result<(), String> {
        let (now, next) = (file_id(&self.data_dir), self.workdir.join(next));
        // The inspection of the data directory reports one that is gone.
        if now.is_none() || now == file_id(&next) {
            return Ok(());
        }
        let now = self
            .data_dir
            .canonicalize()
            .unwrap_or_else(|_| self.data_dir.clone());
        Err(format!(
            "the next start would use the data directory {}, but the data is in {}",
            next.display(),
            now.display()
        ))
    }
}

fn file_id(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

/// The path by which this program was started. It may be a link that an upgrade leads to another file.
fn program(workdir: &Path) -> Option<PathBuf> {
    let real = env::current_exe().ok()?;
    let called = PathBuf::from(env::args_os().next().unwrap_or_default());
    let search = env::var_os("PATH").filter(|_| called.components().count() == 1);
    let folders = env::split_paths(search.as_ref().unwrap_or(&OsString::new())).collect::<Vec<_>>();
    let mut paths = folders.iter().map(|folder| workdir.join(folder).join(&called));
    let named = paths.find(|path| file_id(path).is_some() && file_id(path) == file_id(&real));
    // One that is unusable already, such as a program without a file, was started in some other way.
    Some(named.unwrap_or(real)).filter(|file| check_program(file).is_ok())
}

fn check_program(file: &Path) -> Result<(), String> {
    let found = access(file, Access::EXEC_OK)
        .map_err(io::Error::from)
        .and_then(|()| fs::metadata(file));
    let why = match found {
        Ok(found) if found.is_file() && found.len() > 0 => return Ok(()),
        Ok(_) => "it is empty, or no file".into(),
        Err(e) => e.to_string(),
    };
    Err(format!("the program {} can't be run: {why}", file.display()))
}
