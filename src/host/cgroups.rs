//! Finds the control groups that a container runtime or service manager has put this process into.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Version {
    One,
    Two,
}

#[derive(Debug)]
pub(crate) struct Cgroup {
    pub version: Version,
    directory: PathBuf,
}

impl Cgroup {
    /// The process's groups and their ancestors, in the hierarchies that may have this controller. `root` is `/` except in tests.
    pub(crate) fn all(root: &Path, controller: &str) -> Vec<Cgroup> {
        let text = |name| read_to_string(root.join(name)).unwrap_or_default();
        let (mounts, groups) = (text("proc/self/mountinfo"), text("proc/self/cgroup"));
        let mounted = mounts.lines().filter_map(|line| {
            let (place, kind) = line.split_once(" - ")?;
            let mut place = place.split(' ').skip(3);
            let (shown, top) = (place.next()?, place.next()?);
            let (kind, options) = kind.split_once(' ')?;
            let (version, listed_as) = match kind {
                "cgroup2" => (Version::Two, ""),
                "cgroup" if options.split([' ', ',']).any(|word| word == controller) => {
                    (Version::One, controller)
                }
                _ => return None,
            };
            let own = groups.lines().find_map(|line| path_for(listed_as, line))?;
            // A container may see its own group as the root, while the path is the one outside the container.
            let below = Path::new(own).strip_prefix(shown).unwrap_or(Path::new(""));
            let top = root.join(top.trim_start_matches('/'));
            Some(below.ancestors().map(move |path| Cgroup {
                version,
                directory: top.join(path),
            }))
        });
        mounted.flatten().collect()
    }

    pub(crate) fn text(&self, file: &str) -> Option<String> {
        read_to_string(self.directory.join(file)).ok()
    }

    /// `None`: the file is missing, or it has `max` or `-1`, which mean no limit.
    pub(crate) fn number(&self, file: &str) -> Option<u64> {
        self.text(file)?.trim().parse().ok()
    }
}

/// The process's group, if this line of `/proc/self/cgroup` lists the controller.
fn path_for<'a>(controller: &str, line: &'a str) -> Option<&'a str> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    controllers
        .split(',')
        .any(|name| name == controller)
        .then_some(path)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    /// A directory with these files, to use in place of `/`.
    pub(crate) fn root(files: &[(&str, String)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("it has one")).expect("directories");
            fs::write(path, text).expect("a file");
        }
        dir
    }
}
