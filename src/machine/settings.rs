//! The settings that `CONFIG SET` has changed, and the time of the last backup. Like the users, they are part of the replicated state of the
//! first coordinator's group.
//!
//! The state stores names and values as text and doesn't interpret them (`config/settings/` does). Nodes of different releases know
//! different settings, and their replicas must agree nevertheless.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use quorate_base::Millis;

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

impl StoredSettings {
    /// Grows with each change. 0: nothing was ever stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The values by name, as `CONFIG GET` shows them.
    #[must_use]
    pub fn values(&self) -> &BTreeMap<String, String> {
        &self.values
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
