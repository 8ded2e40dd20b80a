//! The section `[archive]`, and which archive a node has.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::addresses::default_archive_days;
use super::{Config, NodeSection};
use quorate_base::NodeId;

/// The archive of all nodes that name none of their own, including those that join later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ArchiveSection {
    /// Directory for the log entries of all groups, for restores to any moment. Empty: they are not archived.
    pub dir: PathBuf,
    /// How many days can be restored.
    pub days: u32,
}

impl Default for ArchiveSection {
    fn default() -> Self {
        ArchiveSection {
            dir: PathBuf::new(),
            days: default_archive_days(),
        }
    }
}

impl ArchiveSection {
    fn is_on(&self) -> bool {
        !self.dir.as_os_str().is_empty()
    }

    /// The keys in the section of a node, if it has them.
    fn of(node: &NodeSection) -> Option<ArchiveSection> {
        Some(ArchiveSection {
            dir: node.archive.clone()?,
            days: node.archive_days,
        })
    }
}

impl Config {
    /// The archive of a node: its own, or else the cluster's. `None`: it archives nothing.
    #[must_use]
    pub fn archive_of(&self, node: NodeId) -> Option<ArchiveSection> {
        let own = self.node(node).ok().and_then(ArchiveSection::of);
        Some(own.unwrap_or_else(|| self.archive.clone())).filter(ArchiveSection::is_on)
    }

    /// Whether the cluster is meant to have an archive, as far as this file tells.
    #[must_use]
    pub fn wants_archive(&self) -> bool {
        self.archive.is_on() || self.nodes.iter().any(|node| self.archive_of(node.id).is_some())
    }

    /// The archive that joining nodes inherit. Without `[archive]`, a directory that all nodes of the cluster's file name counts, too.
    pub(super) fn inherited_archive(&self) -> ArchiveSection {
        let first = self.nodes.first().and_then(ArchiveSection::of);
        let is_of_all = |first: &ArchiveSection| {
            let mut nodes = self.nodes.iter();
            nodes.all(|node| node.archive.as_ref() == Some(&first.dir))
        };
        match first.filter(is_of_all) {
            Some(common) if !self.archive.is_on() && self.joined.is_none() => common,
            _ => self.archive.clone(),
        }
    }
}

/// The scheme, if a URL was given for a path. As a path, it would name a local folder such as `s3:`. One slash is enough, since programs
/// that tidy paths drop the other.
#[must_use]
pub fn url_scheme(path: &Path) -> Option<&str> {
    let (scheme, _) = path.to_str()?.split_once(":/")?;
    let fits = |c: char| c.is_ascii_alphanumeric() || "+-.:".contains(c);
    (scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.chars().all(fits)).then_some(scheme)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The archives of node 1, and of a node that joins.
    fn archives(edit: impl Fn(&str) -> String) -> [Option<String>; 2] {
        let shipped = include_str!("../../cluster-configs/three-nodes.toml");
        let config = Config::parse(&edit(shipped), "t.toml").expect("valid");
        let joined = config
            .shared()
            .config(Vec::new(), config.placement(), "data".into());
        [config.archive_of(1), joined.archive_of(4)]
            .map(|found| found.map(|archive| format!("{} {}", archive.dir.display(), archive.days)))
    }

    #[test]
    fn nodes_that_join_inherit_the_clusters_archive() {
        let of_cluster = |text: &str| text.replace("\n[archive]\n", "\n[archive]\ndir = \"/a\"\ndays = 3\n");
        let of_first =
            |text: &str, dir: &str| text.replace("\nid = 1\n", &format!("\nid = 1\narchive = {dir:?}\n"));
        let of_all = |text: &str| text.replace("\nadmin = ", "\narchive = \"/b\"\nadmin = ");
        let [a, b] = ["/a 3", "/b 7"].map(|archive| Some(archive.to_string()));
        assert_eq!(archives(str::to_string), [None, None]);
        assert_eq!(archives(of_cluster), [a.clone(), a.clone()]);
        assert_eq!(archives(of_all), [b.clone(), b.clone()]);
        assert_eq!(archives(|text| of_first(text, "/b")), [b.clone(), None]);
        assert_eq!(archives(|text| of_first(&of_cluster(text), "/b")), [b, a.clone()]);
        assert_eq!(archives(|text| of_first(&of_cluster(text), "")), [None, a]);
    }
}
