//! Settings of the cluster that the file of a single node changes.

use std::collections::BTreeMap;

use serde_json::Value;

use super::SharedSettings;
use super::check::{Wrong, bad};
use super::settings::check_key;

/// The keys of `[cluster]` that a node's own file may have. Where data is doesn't depend on them.
pub(super) const OF_CLUSTER: [&str; 7] = [
    "token",
    "reads",
    "leaders",
    "debug_commands",
    "databases",
    "memcached_database",
    "sentinel_names",
];

/// The keys of a section, with their values.
pub(super) type Keys = BTreeMap<String, Value>;

/// Keys that a node would otherwise take from its cluster, each with its section and value. With them, settings can still be changed when
/// no node has the cluster's config file any more.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Changes {
    keys: Vec<(&'static str, String, Value)>,
    is_complete: bool,
}

impl Changes {
    pub(super) fn new(sections: [(&'static str, Keys); 5]) -> Changes {
        let keys = |(section, keys): (&'static str, Keys)| {
            keys.into_iter().map(move |(key, value)| (section, key, value))
        };
        Changes {
            keys: sections.into_iter().flat_map(keys).collect(),
            is_complete: false,
        }
    }

    /// Gives all other keys their defaults instead of the cluster's values. For a node that is configured like the cluster's first ones.
    pub fn complete(&mut self) {
        self.is_complete = true;
    }

    /// Whether the node takes other keys from its cluster.
    #[must_use]
    pub fn inherits(&self) -> bool {
        !self.is_complete
    }

    /// Whether the node's own file has this key, in any section.
    pub(super) fn has(&self, key: &str) -> bool {
        self.keys.iter().any(|(_, own, _)| own == key)
    }

    /// The `token` that the node's cluster must have. Empty: any.
    #[must_use]
    pub fn token(&self) -> &str {
        let mut keys = self.keys.iter();
        let found = keys.find(|(section, key, _)| *section == "cluster" && key == "token");
        found.and_then(|(.., value)| value.as_str()).unwrap_or_default()
    }

    /// Checks each key by itself. Only a node that knows the cluster's other settings can tell whether it fits them: see
    /// [`Config::check_changes`](super::Config::check_changes).
    ///
    /// # Errors
    /// The first key that is unknown, can't be changed, or has a value of another type.
    pub(super) fn check(&self) -> Result<(), Wrong> {
        for (section, key, value) in &self.keys {
            let name = format!("{section}.{key}");
            if *section == "cluster" && !OF_CLUSTER.contains(&key.as_str()) {
                let reason = format!("a node's own file can only have {} here", OF_CLUSTER.join(", "));
                return bad(name, reason);
            }
            if *section == "settings" {
                check_key(key, value)?;
            }
            let tried = SharedSettings::defaults().and_then(|all| all.with(section, key, value));
            if let Err(why) = tried {
                return bad(name, why.to_string());
            }
        }
        Ok(())
    }

    /// The cluster's settings with these changes.
    #[must_use]
    pub fn apply(&self, settings: &SharedSettings) -> SharedSettings {
        // Can't fail: the defaults are valid.
        let base = self.is_complete.then(|| settings.only_permanent().ok()).flatten();
        self.keys.iter().fold(
            base.unwrap_or_else(|| settings.clone()),
            |all, (section, key, value)| {
                // Can't fail: the key was checked when the file was read.
                all.with(section, key, value).unwrap_or(all)
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Config, NodeFile};

    const NODE: &str =
        "[node]\nclient = \"db4:7001\"\npeer = \"db4:7101\"\nadmin = \"db4:7201\"\ndata_dir = \"data\"\n";

    fn config(of_node: &str) -> (Config, Config) {
        let shipped = include_str!("../../cluster-configs/three-nodes.toml");
        let shipped = shipped.replace("# txn_ms = 5000", "txn_ms = 4000");
        let cluster = Config::parse(&shipped, "t.toml").expect("valid");
        let node = NodeFile::parse(&format!("{of_node}{NODE}"), "n.toml").expect("valid");
        let settings = node.changes.apply(&cluster.shared());
        let joined = settings.config(cluster.nodes.clone(), cluster.placement(), "data".into());
        (cluster, joined)
    }

    #[test]
    fn a_nodes_own_file_changes_settings_and_leaves_the_others() {
        let changes = "[cluster]\nreads = \"lease\"\n[limits]\nmaxmemory = \"2gb\"\n[timeouts]\nreplace_after_ms = 60000\n";
        let (cluster, joined) = config(changes);
        assert_eq!(joined.limits.maxmemory, 2 << 30);
        assert_eq!(joined.limits.connections, cluster.limits.connections);
        assert_eq!(joined.replace_after_ms(), Some(60_000));
        assert_eq!(joined.timeouts.txn_ms, 4000);
        assert!(joined.cluster.reads == crate::Reads::Lease && cluster.cluster.reads != crate::Reads::Lease);
        assert_eq!(joined.layout(), cluster.layout());
        let [unchanged, shared] = [config("").1, cluster].map(|config| String::from(config.shared()));
        assert_eq!(unchanged, shared);
    }

    #[test]
    fn a_change_has_to_fit_the_clusters_other_settings() {
        let file = Path::new("n.toml");
        let (_, joined) = config("[timeouts]\nrequest_ms = 4500\n");
        assert_eq!(joined.check_changes(file), Ok(()));
        let (_, joined) = config("[timeouts]\nrequest_ms = 3500\n");
        let error = joined
            .check_changes(file)
            .expect_err("txn_ms is 4000")
            .to_string();
        assert!(error.starts_with("n.toml: timeouts.request_ms: "), "{error}");
    }
}
