//! Finds out what has been edited in a node's config since its last start. That is newer than the users and settings that the cluster
//! stores, and replaces them. For all else, `ACL SETUSER` and `CONFIG SET` are newer.
//!
//! ```text
//!  the node's record of its last config ─ differs from its config ─▶ edits ─ not in the cluster's note ─▶ one log entry: values and note
//! ```
//!
//! - A config is compared only with the same node's earlier one. So during a rolling restart, a file that is still old undoes nothing.
//! - The cluster notes the edits that it has applied. So a node that restarts later with the same edit doesn't undo a command in between.
//! - The record is written after the log entry. After a crash between the two, the note keeps the edit from being applied twice.
//! - A node without a record has no edits: the file of a new or emptied node may be of any age.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};

use crate::control_plane::membership::remembered::{keep_config, last_config, with_store};
use quorate_base::{Mutant, mutant};
use quorate_storage::Store;

/// What a config says about users or settings, by names that can be edited one by one.
pub type ConfigValues = BTreeMap<String, String>;

/// The cluster's note: the value that the last edit has given to each name. `None`: it has removed the name.
#[derive(Debug, Default)]
pub struct ConfigEdits(BTreeMap<String, Option<String>>);

impl ConfigEdits {
    /// Reads a note. Before the first edit, it is empty.
    #[must_use]
    pub fn of(note: &[u8]) -> ConfigEdits {
        ConfigEdits(serde_json::from_slice(note).unwrap_or_default())
    }

    #[must_use]
    pub fn note(&self) -> String {
        serde_json::to_string(&self.0).expect("the keys are text")
    }

    /// Whether the last edit of a name has given it this value.
    #[must_use]
    pub fn has(&self, name: &str, value: Option<&String>) -> bool {
        self.0.get(name).is_some_and(|edit| edit.as_ref() == value)
    }

    /// Adds the differences between two configs of one node. Returns the names of those that no node has applied yet.
    pub fn add(&mut self, before: &ConfigValues, now: &ConfigValues) -> BTreeSet<String> {
        let is_edited = |name: &&String| before.get(*name) != now.get(*name);
        let is_new =
            |name: &&String| !self.has(name, now.get(*name)) || mutant::is(Mutant::ConfigEditRepeated);
        let names = before.keys().chain(now.keys());
        let edited: BTreeSet<String> = names.filter(is_edited).filter(is_new).cloned().collect();
        // Forgetting old removals bounds the note by the names that configs still have.
        self.0
            .retain(|name, value| value.is_some() || before.contains_key(name) || now.contains_key(name));
        self.0
            .extend(edited.iter().map(|name| (name.clone(), now.get(name).cloned())));
        edited
    }
}

/// What a node records for its next start. The users and the settings of a config are applied separately.
#[derive(Debug, Clone, Copy)]
pub enum RecordKind {
    Users,
    Settings,
    /// The logins of configured users that the cluster has replaced since the node's start.
    ReplacedLogins,
}

impl RecordKind {
    fn record(self) -> &'static str {
        match self {
            RecordKind::Users => "config-users",
            RecordKind::Settings => "config-settings",
            RecordKind::ReplacedLogins => "replaced-logins",
        }
    }
}

/// The config that this node has last applied, in its data directory.
#[derive(Default)]
pub struct ConfigRecord {
    /// Weak, because the directory has to be closed when the runtime ends, even if handles of the node are left.
    store: OnceLock<Weak<Store>>,
    writing: tokio::sync::Mutex<()>,
}

impl ConfigRecord {
    /// Called once, while the node starts.
    pub(crate) fn open(&self, store: Store) {
        let store = Arc::new(store);
        self.store.get_or_init(|| Arc::downgrade(&store));
        quorate_host::spawn(async move {
            let _store = store;
            std::future::pending::<()>().await;
        });
    }

    /// `None`: this is the node's first start with this directory, or the first since 0.4.0.
    pub async fn last(&self, kind: RecordKind) -> Option<ConfigValues> {
        let store = self.store.get()?.upgrade()?;
        let read = with_store(&store, move |store| last_config(store, kind.record())).await;
        read.unwrap_or_else(|e| {
            tracing::warn!("cannot read the record of the last config, so edits since the last start don't take effect: {e}");
            None
        })
    }

    /// A failure is only logged, since a full disk must not keep a node from serving.
    pub async fn keep(&self, kind: RecordKind, values: ConfigValues) {
        let _one_at_a_time = self.writing.lock().await;
        if let Some(store) = self.store.get().and_then(Weak::upgrade)
            && let Err(e) = with_store(&store, move |store| keep_config(store, kind.record(), &values)).await
        {
            tracing::warn!(
                "cannot persist the record of the config, so the next start may miss or repeat an edit: {e}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_edit_counts_once_and_so_does_its_reversal() {
        let values = |text: &str| -> ConfigValues {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(name, value)| (name.into(), value.into())).collect()
        };
        let mut note = String::new();
        for (before, now, expected) in [
            ("a=1 b=1 c=1", "a=2 c=1 d=1", "a b d"),
            ("a=1 b=1 c=1", "a=1 b=1 c=1", ""),
            ("a=1 b=1 c=1", "a=2 c=2 d=1", "c"),
            ("a=2 c=1 d=1", "a=1 b=1 c=1", "a b d"),
            ("e=1", "", "e"),
        ] {
            let mut edits = ConfigEdits::of(note.as_bytes());
            let edited = Vec::from_iter(edits.add(&values(before), &values(now)));
            assert_eq!(edited.join(" "), expected, "{before} to {now}");
            note = edits.note();
        }
        assert_eq!(note, r#"{"a":"1","b":"1","c":"2","e":null}"#);
    }
}
