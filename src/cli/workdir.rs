//! Keeps a node from starting without its data because it is started in another working directory.
//!
//! A relative `data_dir` starts at the working directory. If all nodes are started elsewhere, all are empty, and can't be told from a new
//! cluster. So before a node takes an empty directory, it looks in the working directories that it may have had before.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::storage::COPIES;

/// Where the systemd unit has the config file, and its working directory. That unit can't write beside the config file.
const OF_SERVICE: (&str, &str) = ("/etc/quorate", "/var/lib/quorate");

/// Fails if `data_dir` has no data here, but has some from another working directory. Otherwise notes the present one beside the config
/// file. `node` is `None` for the file of a single node.
///
/// # Errors
/// Text for the user.
pub fn check(config: &Path, node: Option<u64>, data_dir: &Path) -> Result<(), String> {
    if data_dir.is_absolute() {
        return Ok(());
    }
    let here = std::env::current_dir().map_err(|e| format!("cannot find the working directory: {e}"))?;
    let config = here.join(config);
    let mut note = config.clone().into_os_string();
    note.push(node.map_or(".workdir".into(), |node| format!(".node-{node}.workdir")));
    let noted = fs::read_to_string(&note).ok();
    let noted = noted.map(|line| PathBuf::from(line.trim_end_matches('\n')));
    let beside = config.parent().and_then(|dir| dir.canonicalize().ok());
    let of_service = (beside.as_deref() == Some(Path::new(OF_SERVICE.0))).then(|| OF_SERVICE.1.into());
    let has_data = |dir: &Path| {
        ["journal", COPIES]
            .iter()
            .any(|name| dir.join(data_dir).join(name).is_dir())
    };
    let mut earlier = [&noted, &beside, &of_service].into_iter().flatten();
    if !has_data(&here)
        && let Some(dir) = earlier.find(|dir| has_data(dir))
    {
        return Err(format!(
            "`data_dir` is a relative path, and this node has no data in the working directory {}, but has some in {}. Start it there, or \
             make `data_dir` absolute. To start with an empty directory on purpose, name it with --data-dir",
            here.display(),
            dir.display()
        ));
    }
    // Without a note, the directory of the config file is assumed.
    if noted.as_ref().or(beside.as_ref()) != Some(&here)
        && let Err(e) = fs::write(&note, format!("{}\n", here.display()))
    {
        tracing::info!(
            "`data_dir` is a relative path, so always start this node in {}; cannot note that beside the config file: {e}",
            here.display()
        );
    }
    Ok(())
}

/// Creates the parent of a directory from the command line, and warns if there is none. A failure shows when the directory is used.
pub fn make_parent(dir: &Path) {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent.filter(|parent| !parent.exists())
        && std::fs::create_dir_all(parent).is_ok()
    {
        tracing::warn!(
            "--data-dir: created {}, which did not exist. If a disk should be mounted there, the data is now going to the wrong disk",
            parent.display()
        );
    }
}
