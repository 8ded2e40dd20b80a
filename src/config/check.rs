//! Validation of a configuration: the allowed range of each key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

use super::threads::THREADS_MAX;
use super::{Config, ConfigError, NodeSection, check_address, url_scheme};
use quorate_base::database::DATABASES_MAX;
use quorate_base::limits::{BULK_BYTES_MAX, COORDINATORS_MAX, SHARDS_MAX};

const ARCHIVE_DAYS_MAX: u32 = 3650;
/// An empty node takes half of this.
const CONTAINER_MEMORY_MIN: u64 = 64 << 20;

/// An invalid key, and the reason.
#[derive(Debug)]
pub(super) struct Wrong {
    /// Ends with the key's name in the file.
    pub key: String,
    /// Index of the node's section, if the key is in one.
    pub node: Option<usize>,
    pub reason: String,
}

/// An error about a key.
pub(super) fn bad<T>(key: impl Into<String>, reason: String) -> Result<T, Wrong> {
    Err(Wrong {
        key: key.into(),
        node: None,
        reason,
    })
}

/// Checks a directory for data.
///
/// # Errors
/// Its parent doesn't exist: perhaps a disk isn't mounted.
pub(super) fn check_directory(key: &str, dir: &Path) -> Result<(), Wrong> {
    // A user who may not look there, as after `sudo -u` in a home directory, can still write or read the config.
    let is_missing = |parent: &Path| match parent.metadata() {
        Ok(found) => !found.is_dir(),
        Err(e) => e.kind() != std::io::ErrorKind::PermissionDenied,
    };
    let parent = dir.parent();
    match parent.filter(|parent| !parent.as_os_str().is_empty() && is_missing(parent)) {
        None => Ok(()),
        Some(parent) => bad(
            key,
            format!("its parent directory {} does not exist", parent.display()),
        ),
    }
}

fn check_archive(key: String, dir: &Path) -> Result<(), Wrong> {
    match url_scheme(dir) {
        Some(scheme) => bad(
            key,
            format!("{scheme}: URLs are not supported. Name a directory, such as a network drive"),
        ),
        None => Ok(()),
    }
}

/// Checks a number of things, of which there must be 1 to `max`.
fn check_count<N: Copy + Display + Into<u32>>(key: &str, count: N, max: N) -> Result<(), Wrong> {
    if (1..=max.into()).contains(&count.into()) {
        return Ok(());
    }
    bad(key, format!("{count}: must be 1 to {max}"))
}

/// Checks a node's threads, memory, archive and addresses. Its keys begin with `prefix`. `taken` has the addresses at which the nodes before it are
/// reached, with their keys.
pub(super) fn check_node(
    node: &NodeSection,
    prefix: &str,
    taken: &mut BTreeMap<String, String>,
) -> Result<(), Wrong> {
    if node.threads > THREADS_MAX {
        let reason = format!("{}: must be 0 to {THREADS_MAX}", node.threads);
        return bad(format!("{prefix}threads"), reason);
    }
    if (1..CONTAINER_MEMORY_MIN).contains(&node.container_memory) {
        let reason = format!(
            "{} bytes: must be 0 or at least 64mb. Give it a unit, as in \"2gb\"",
            node.container_memory
        );
        return bad(format!("{prefix}container_memory"), reason);
    }
    check_count(
        &format!("{prefix}archive_days"),
        node.archive_days,
        ARCHIVE_DAYS_MAX,
    )?;
    if let Some(dir) = &node.archive {
        check_archive(format!("{prefix}archive"), dir)?;
    }
    if let Some(key) = node.announces_in_vain() {
        let reason = format!("`{key}` is not set, so the node doesn't serve these clients");
        return bad(format!("{prefix}announce_{key}"), reason);
    }
    let mut own = BTreeMap::new();
    for ((name, address), (_, reached)) in node.addresses().into_iter().zip(node.reached_at()) {
        let key = format!("{prefix}{name}");
        if address.ends_with(":0") {
            return bad(key, format!("{address}: a port must be given"));
        }
        note(&mut own, &address, &key)?;
        // Nodes in containers may listen at the same addresses.
        let key = if reached == address {
            key
        } else {
            let key = format!("{prefix}announce_{name}");
            check_address(&reached).or_else(|reason| bad(&key, reason))?;
            key
        };
        note(taken, &reached, &key)?;
    }
    Ok(())
}

/// Adds an address to those that are taken.
fn note(taken: &mut BTreeMap<String, String>, address: &str, key: &str) -> Result<(), Wrong> {
    // Names are the same in upper and lower case.
    match taken.insert(address.to_lowercase(), key.into()) {
        None => Ok(()),
        Some(other) => bad(key, format!("{address} is also the address of {other}")),
    }
}

impl Config {
    /// Checks all values except the data directory.
    ///
    /// # Errors
    /// The first invalid key.
    pub(super) fn check(&self) -> Result<(), Wrong> {
        let cluster = &self.cluster;
        if cluster.name.is_empty() || cluster.name.len() > 64 {
            return bad("cluster.name", "must have 1 to 64 bytes".into());
        }
        if cluster.token.len() > 128 {
            return bad("cluster.token", "must have at most 128 bytes".into());
        }
        check_count("cluster.shards", cluster.shards, SHARDS_MAX)?;
        check_count("cluster.coordinators", cluster.coordinators, COORDINATORS_MAX)?;
        check_count("cluster.virtual_nodes", cluster.virtual_nodes, 8192)?;
        self.check_databases()?;
        let (replication, nodes) = (cluster.replication, self.nodes.len());
        if replication % 2 == 0 {
            return bad(
                "cluster.replication",
                format!("{replication}: must be odd, for majorities"),
            );
        }
        if replication > nodes {
            return bad(
                "cluster.replication",
                format!("{replication} replicas do not fit on {nodes} nodes"),
            );
        }
        self.check_sentinel_names()?;
        self.settings.check()?;
        check_count("archive.days", self.archive.days, ARCHIVE_DAYS_MAX)?;
        check_archive("archive.dir".into(), &self.archive.dir)?;
        self.check_nodes()?;
        self.tls.check(&self.nodes)?;
        self.check_times()
    }

    /// Checks the settings that the file of a single node can change, together with the cluster's others. `file` is the node's.
    ///
    /// # Errors
    /// The first value that doesn't fit.
    pub fn check_changes(&self, file: &Path) -> Result<(), ConfigError> {
        let databases = self.check_databases();
        let checked = databases.and_then(|()| self.check_sentinel_names());
        let checked = checked.and_then(|()| self.check_times());
        let checked = checked.and_then(|()| check_count("archive.days", self.archive.days, ARCHIVE_DAYS_MAX));
        let checked = checked.and_then(|()| check_archive("archive.dir".into(), &self.archive.dir));
        checked.map_err(|wrong| ConfigError {
            file: file.display().to_string(),
            key: wrong.key,
            reason: wrong.reason,
        })
    }

    fn check_databases(&self) -> Result<(), Wrong> {
        let cluster = &self.cluster;
        check_count("cluster.databases", cluster.databases, DATABASES_MAX)?;
        if cluster.memcached_database >= cluster.databases {
            let (chosen, last) = (cluster.memcached_database, cluster.databases - 1);
            return bad(
                "cluster.memcached_database",
                format!("{chosen}: the last database is {last}"),
            );
        }
        Ok(())
    }

    /// Checks the directory for the nodes' data, for a machine that runs one of them.
    ///
    /// # Errors
    /// Its parent doesn't exist: perhaps a disk isn't mounted.
    pub(super) fn check_data_dir(&self) -> Result<(), Wrong> {
        check_directory("cluster.data_dir", &self.cluster.data_dir)
    }

    /// Allows what Sentinel allows. In its messages a space follows the name.
    fn check_sentinel_names(&self) -> Result<(), Wrong> {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_name = |name: &str| (1..=64).contains(&name.len()) && name.chars().all(fits);
        let names = &self.cluster.sentinel_names;
        match names.iter().find(|name| !is_name(name)) {
            None => Ok(()),
            Some(name) => bad(
                "cluster.sentinel_names",
                format!("{name:?}: must be 1 to 64 letters, digits, dots, hyphens and underscores"),
            ),
        }
    }

    fn check_nodes(&self) -> Result<(), Wrong> {
        let mut ids = BTreeSet::new();
        let mut addresses: BTreeMap<String, String> = BTreeMap::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let bad = |key: String, reason: String| {
                let node = Some(index);
                Err(Wrong { key, node, reason })
            };
            if node.id == 0 {
                return bad("node.id".into(), "0: ids start at 1".into());
            }
            if !ids.insert(node.id) {
                return bad("node.id".into(), format!("{} is given twice", node.id));
            }
            let checked = check_node(node, &format!("node {}: ", node.id), &mut addresses);
            checked.map_err(|wrong| Wrong {
                node: Some(index),
                ..wrong
            })?;
        }
        Ok(())
    }

    fn check_times(&self) -> Result<(), Wrong> {
        let t = &self.timeouts;
        let bad = |key: &str, reason: String| bad(format!("timeouts.{key}"), reason);
        if t.heartbeat_ms < 10 {
            return bad("heartbeat_ms", format!("{}: must be at least 10", t.heartbeat_ms));
        }
        if t.election_min_ms < t.heartbeat_ms * 3 {
            return bad(
                "election_min_ms",
                format!("{}: must be at least 3 × heartbeat_ms", t.election_min_ms),
            );
        }
        if t.election_max_ms <= t.election_min_ms {
            return bad(
                "election_max_ms",
                format!("{}: must exceed election_min_ms", t.election_max_ms),
            );
        }
        if t.txn_ms < t.election_max_ms || t.request_ms < t.txn_ms {
            return bad(
                "request_ms",
                "election_max_ms ≤ txn_ms ≤ request_ms must hold".into(),
            );
        }
        if t.request_ms > 300_000 {
            return bad(
                "request_ms",
                "must not exceed 300000: reply tables forget idle sessions after 10 minutes".into(),
            );
        }
        if t.recovery_ms < 100 || t.recovery_ms > t.txn_ms {
            return bad("recovery_ms", format!("{}: must be 100 to txn_ms", t.recovery_ms));
        }
        if !(100..=3_600_000).contains(&t.digest_ms) {
            return bad("digest_ms", format!("{}: must be 100 to 3600000", t.digest_ms));
        }
        self.check_limits()
    }

    fn check_limits(&self) -> Result<(), Wrong> {
        if self.limits.connections == 0 {
            return bad("limits.connections", "0: no client could connect".into());
        }
        if self.limits.snapshot_log_bytes < 1 << 16 {
            let reason = format!("{}: must be at least 65536", self.limits.snapshot_log_bytes);
            return bad("limits.snapshot_log_bytes", reason);
        }
        let item = self.limits.memcached_item_bytes;
        if !(1024..=BULK_BYTES_MAX as u64).contains(&item) {
            let reason = format!("{item}: must be 1024 to {BULK_BYTES_MAX}");
            return bad("limits.memcached_item_bytes", reason);
        }
        Ok(())
    }
}
