//! The settings that `CONFIG SET` has changed, and the time of the last backup. Like the users, they are part of the replicated state of the
//! first coordinator's group.
//!
//! The state stores names and values as text and doesn't interpret them (`config/settings/` does). Nodes of different releases know
//! different settings, and their replicas must agree nevertheless.
//!
//! Names that begin with a dot are notes on this cluster. They are no settings, so backups don't take them to other clusters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use quorate_base::Millis;
use quorate_base::bounds::{REPLACED_CLUSTERS_MAX, SHARD_ACTIONS_MAX};

const AUTO_SHARDS: &str = ".auto-shards";
const SHARD_ACTIONS: &str = ".shard-actions";
const CONFIG_EDITS: &str = ".config-edits";
const REPLACED: &str = ".replaced-clusters";

/// A split, merge or move of slots that the cluster has begun by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardAction {
    pub at: Millis,
    /// The shard that has caused it, or else 0.
    pub shard: u16,
    /// What and why, in one line.
    pub text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSettings {
    version: u64,
    values: BTreeMap<String, String>,
    last_backup: Option<Millis>,
}

/// A change of the stored settings, in a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsChange {
    /// New values by name. `None` removes the stored value, so that the config file counts again.
    Values(BTreeMap<String, Option<String>>),
    /// A backup of this moment is complete.
    BackedUp(Millis),
}

impl SettingsChange {
    /// Lets the cluster choose its number of shards, or ends that.
    #[must_use]
    pub fn auto_shards(is_on: bool) -> SettingsChange {
        SettingsChange::Values([(AUTO_SHARDS.to_owned(), Some(is_on.to_string()))].into())
    }

    /// Stores values from an edited config, with the new [`StoredSettings::config_edits`].
    #[must_use]
    pub fn of_config(mut values: BTreeMap<String, Option<String>>, edits: String) -> SettingsChange {
        values.insert(CONFIG_EDITS.into(), Some(edits));
        SettingsChange::Values(values)
    }
}

impl StoredSettings {
    /// Grows with each change. 0: nothing was ever stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The values by name, as `CONFIG GET` shows them.
    #[must_use]
    pub fn values(&self) -> BTreeMap<String, String> {
        let mut values = self.values.clone();
        values.retain(|name, _| !name.starts_with('.'));
        values
    }

    /// Whether the cluster chooses its number of shards. `None`: as it was created.
    #[must_use]
    pub fn auto_shards(&self) -> Option<bool> {
        self.values.get(AUTO_SHARDS)?.parse().ok()
    }

    /// The note on which edits of config files have been applied.
    #[must_use]
    pub fn config_edits(&self) -> &str {
        self.values.get(CONFIG_EDITS).map_or("", String::as_str)
    }

    /// The last actions, the newest first.
    #[must_use]
    pub fn shard_actions(&self) -> Vec<ShardAction> {
        let parse = |line: &str| {
            let mut parts = line.splitn(3, ' ');
            Some(ShardAction {
                at: parts.next()?.parse().ok()?,
                shard: parts.next()?.parse().ok()?,
                text: parts.next()?.into(),
            })
        };
        let lines = self.values.get(SHARD_ACTIONS).map_or("", String::as_str).lines();
        lines.filter_map(parse).collect()
    }

    /// The change that records a further action.
    #[must_use]
    pub fn adding(&self, action: ShardAction) -> SettingsChange {
        let earlier = self.shard_actions();
        SHARD_ACTIONS_MAX.note_if(earlier.len() >= SHARD_ACTIONS_MAX.get());
        let kept = std::iter::once(action)
            .chain(earlier)
            .take(SHARD_ACTIONS_MAX.get());
        let lines: Vec<String> = kept
            .map(|ShardAction { at, shard, text }| format!("{at} {shard} {text}"))
            .collect();
        SettingsChange::Values([(SHARD_ACTIONS.to_owned(), Some(lines.join("\n")))].into())
    }

    /// The ids of the clusters whose clients may go on with this one, the latest first.
    pub fn replaced_clusters(&self) -> impl Iterator<Item = u128> {
        let ids = self.values.get(REPLACED).map_or("", String::as_str).split(' ');
        ids.filter_map(|id| u128::from_str_radix(id, 16).ok())
    }

    /// The change that adds a cluster to [`StoredSettings::replaced_clusters`], or removes it.
    #[must_use]
    pub fn replacing(&self, cluster: u128, is_replaced: bool) -> SettingsChange {
        let others = self.replaced_clusters().filter(|id| *id != cluster);
        let all = is_replaced.then_some(cluster).into_iter().chain(others);
        let mut ids: Vec<String> = all.map(|id| format!("{id:032x}")).collect();
        if REPLACED_CLUSTERS_MAX.is_exceeded(ids.len()) {
            ids.truncate(REPLACED_CLUSTERS_MAX.get());
        }
        SettingsChange::Values([(REPLACED.to_owned(), Some(ids.join(" ")))].into())
    }

    /// The moment of the newest complete backup.
    #[must_use]
    pub fn last_backup(&self) -> Option<Millis> {
        self.last_backup
    }

    pub fn change(&mut self, change: SettingsChange) {
        self.version += 1;
        match change {
            SettingsChange::Values(values) => {
                for (name, value) in values {
                    match value {
                        Some(value) => self.values.insert(name, value),
                        None => self.values.remove(&name),
                    };
                }
            }
            SettingsChange::BackedUp(time) => self.last_backup = self.last_backup.max(Some(time)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_on_shards_are_bounded_and_are_no_settings() {
        let action = |at| ShardAction {
            at,
            shard: 2,
            text: "split from 1 to 2".into(),
        };
        let mut stored = StoredSettings::default();
        stored.change(SettingsChange::auto_shards(false));
        for at in 0..30 {
            stored.change(stored.adding(action(at)));
        }
        assert_eq!(
            stored.shard_actions(),
            (20..30).rev().map(action).collect::<Vec<_>>()
        );
        assert_eq!((stored.auto_shards(), stored.values().len()), (Some(false), 0));
        SHARD_ACTIONS_MAX.assert_reached();
    }

    #[test]
    fn only_the_latest_replaced_clusters_are_kept() {
        let mut stored = StoredSettings::default();
        for id in 0..30 {
            stored.change(stored.replacing(id, true));
        }
        stored.change(stored.replacing(29, false));
        assert!(stored.replaced_clusters().eq((14..29).rev()));
        assert!(stored.values().is_empty(), "a backup would take them along");
        REPLACED_CLUSTERS_MAX.assert_reached();
    }
}
