//! The settings that all nodes of a cluster share. A node that joins gets them from the cluster, and keeps them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::changes::OF_CLUSTER;
use super::{
    AccessSection, ArchiveSection, Changes, ClusterSection, Config, LimitsSection, NodeSection, PeersSection,
    SettingsSection, Timeouts, TlsSection,
};
use quorate_base::NodeId;
use quorate_ring::Placement;

/// The settings that all nodes of a cluster share.
///
/// They are stored and sent as JSON, so that programs of different versions understand each other: keys that one doesn't know are ignored,
/// and those that are missing have their defaults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SharedSettings(Sections);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Sections {
    cluster: ClusterSection,
    timeouts: Timeouts,
    limits: LimitsSection,
    #[serde(default)]
    settings: SettingsSection,
    #[serde(default)]
    archive: ArchiveSection,
    /// The nodes of the cluster's config file. They are a part of its layout, which nodes and data directories compare.
    founders: Vec<NodeId>,
    /// Whether the cluster was created with `shards = "auto"`. Also a part of its layout.
    #[serde(default)]
    auto_shards: bool,
}

/// What a node that has joined a cluster knows of it in place of the cluster's config file.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Joined {
    pub founders: Vec<NodeId>,
    pub placement: Placement,
    pub changes: Changes,
}

impl From<SharedSettings> for String {
    fn from(settings: SharedSettings) -> String {
        // Can't fail: the sections are plain numbers and text.
        serde_json::to_string(&settings.0).unwrap_or_default()
    }
}

impl TryFrom<String> for SharedSettings {
    type Error = serde_json::Error;

    fn try_from(text: String) -> Result<SharedSettings, serde_json::Error> {
        let mut settings: Value = serde_json::from_str(&text)?;
        // Its name is the only key without a default.
        let cluster: ClusterSection = serde_json::from_str(r#"{"name": ""}"#)?;
        for (section, known) in [
            ("cluster", serde_json::to_value(cluster)?),
            ("timeouts", serde_json::to_value(Timeouts::default())?),
            ("limits", serde_json::to_value(LimitsSection::default())?),
            ("archive", serde_json::to_value(ArchiveSection::default())?),
        ] {
            if let Some(keys) = settings.get_mut(section).and_then(Value::as_object_mut) {
                keys.retain(|key, _| known.get(key).is_some());
            }
        }
        serde_json::from_value(settings).map(SharedSettings)
    }
}

impl SharedSettings {
    /// The cluster's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.cluster.name
    }

    /// The cluster's `token`. Empty if it has none.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.0.cluster.token
    }

    /// The defaults, for a cluster without a name.
    pub(super) fn defaults() -> serde_json::Result<SharedSettings> {
        let text = r#"{"cluster": {"name": ""}, "timeouts": {}, "limits": {}, "founders": []}"#;
        serde_json::from_str(text).map(SharedSettings)
    }

    /// These settings with the defaults of all keys that a node's own config can have.
    pub(super) fn only_permanent(&self) -> serde_json::Result<SharedSettings> {
        let mut cluster = serde_json::to_value(&self.0.cluster)?;
        if let Some(keys) = cluster.as_object_mut() {
            keys.retain(|key, _| !OF_CLUSTER.contains(&key.as_str()));
        }
        Ok(SharedSettings(Sections {
            cluster: serde_json::from_value(cluster)?,
            founders: self.0.founders.clone(),
            auto_shards: self.0.auto_shards,
            ..SharedSettings::defaults()?.0
        }))
    }

    /// The node that has created the cluster, if it did so alone.
    #[must_use]
    pub fn only_founder(&self) -> Option<NodeId> {
        self.0
            .founders
            .first()
            .copied()
            .filter(|_| self.0.founders.len() == 1)
    }

    /// These settings with another value of a key.
    ///
    /// # Errors
    /// The section has no such key, or the value has the wrong type.
    pub(super) fn with(&self, section: &str, key: &str, value: &Value) -> serde_json::Result<SharedSettings> {
        let mut all = serde_json::to_value(&self.0)?;
        all[section][key] = value.clone();
        serde_json::from_value(all).map(SharedSettings)
    }

    /// The configuration of a node that has joined the cluster, as the cluster's config file would give it. `nodes` are the cluster's nodes
    /// now, this one among them. Passwords, TLS and proofs are the node's own matter, and left out.
    #[must_use]
    pub fn config(&self, nodes: Vec<NodeSection>, placement: Placement, data_dir: PathBuf) -> Config {
        let Sections {
            cluster,
            timeouts,
            limits,
            settings,
            archive,
            founders,
            auto_shards,
        } = self.0.clone();
        Config {
            cluster: ClusterSection { data_dir, ..cluster },
            timeouts,
            limits,
            settings,
            archive,
            access: AccessSection::default(),
            tls: TlsSection::default(),
            peers: PeersSection::default(),
            nodes,
            auto_shards,
            is_dev: false,
            is_existing: true,
            joined: Some(Box::new(Joined {
                founders,
                placement,
                changes: Changes::default(),
            })),
        }
    }
}

impl Changes {
    /// As [`SharedSettings::config`], with these changes.
    #[must_use]
    pub fn config(
        &self,
        settings: &SharedSettings,
        nodes: Vec<NodeSection>,
        placement: Placement,
        data_dir: PathBuf,
    ) -> Config {
        let mut config = self.apply(settings).config(nodes, placement, data_dir);
        if let Some(joined) = &mut config.joined {
            joined.changes.clone_from(self);
        }
        config
    }
}

impl Config {
    /// What this node sets itself, if it inherits the rest.
    #[must_use]
    pub fn own_changes(&self) -> Option<&Changes> {
        Some(&self.joined.as_ref()?.changes).filter(|changes| changes.inherits())
    }

    /// The settings that this node shares with all others of its cluster.
    #[must_use]
    pub fn shared(&self) -> SharedSettings {
        SharedSettings(Sections {
            cluster: self.cluster.clone(),
            timeouts: self.timeouts.clone(),
            limits: self.limits.clone(),
            settings: self.settings.clone(),
            archive: self.inherited_archive(),
            founders: self.founders(),
            auto_shards: self.auto_shards,
        })
    }

    /// Whether this node would create a cluster on an empty disk without asking any other. Nothing tells that from its first start, so no
    /// other node may have a part of its data.
    #[must_use]
    pub fn creates_alone(&self) -> bool {
        self.nodes.len() == 1 && !self.is_existing && !self.is_dev
    }

    /// The nodes of the cluster's config file.
    #[must_use]
    pub fn founders(&self) -> Vec<NodeId> {
        match &self.joined {
            Some(joined) => joined.founders.clone(),
            None => self.nodes.iter().map(|node| node.id).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    fn config() -> Config {
        let shipped = include_str!("../../cluster-configs/three-nodes.toml");
        let edited = shipped
            .replace("reads = \"local\"", "reads = \"lease\"")
            .replace("# maxmemory = 0", "maxmemory = \"1gb\"")
            .replace(
                "# maxmemory_policy = \"noeviction\"",
                "maxmemory_policy = \"allkeys-lru\"",
            )
            .replace("# requirepass = \"\"", "requirepass = \"open sesame\"")
            .replace("# txn_ms = 5000", "txn_ms = 4000");
        Config::parse(&edited, "t.toml").expect("a valid file")
    }

    #[test]
    fn a_node_that_has_joined_agrees_with_the_others_on_all_that_they_share() {
        let config = config();
        let stored = codec::encode(&config.shared()).expect("encodes");
        let settings: SharedSettings = codec::decode(&stored).expect("decodes");
        assert_eq!(settings.name(), "three-nodes");
        let mut nodes = config.nodes.clone();
        nodes.push(NodeSection {
            id: 4,
            ..nodes[0].clone()
        });
        let joined = settings.config(nodes, config.placement(), "elsewhere".into());
        assert_eq!(joined.limits, config.limits);
        assert_eq!(joined.timeouts, config.timeouts);
        assert_eq!(joined.cluster.reads, crate::Reads::Lease);
        assert_eq!(joined.layout(), config.layout());
        assert_eq!(joined.placement(), config.placement());
        assert_eq!(
            joined
                .shared()
                .config(vec![], config.placement(), "".into())
                .layout(),
            config.layout()
        );
        assert_eq!(joined.cluster.data_dir, PathBuf::from("elsewhere"));
    }

    #[test]
    fn settings_of_other_versions_are_understood() {
        let text = String::from(config().shared());
        assert!(!text.contains("sesame"), "passwords stay at the node: {text}");
        let newer = text.replacen("\"timeouts\":{", "\"timeouts\":{\"new_ms\":1,", 1);
        assert_ne!(newer, text);
        assert_eq!(SharedSettings::try_from(newer).expect("read"), config().shared());
        let older = text.replacen("\"txn_ms\":4000,", "", 1);
        assert_ne!(older, text);
        let older = SharedSettings::try_from(older).expect("read");
        assert_eq!(older.0.timeouts.txn_ms, Timeouts::default().txn_ms);
    }
}
