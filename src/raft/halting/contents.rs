//! Tells an operator what a log entry contains: names of commands and keys, but no values.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};

use super::{EntryId, entry_id};
use crate::log_store::LogStore;
use quorate_base::{GroupId, codec, database};
use quorate_host::elsewhere;
use quorate_machine::{Batch, Command, Request, Touches};
use quorate_storage::Journal;

/// The first 16 commands are listed, and beyond those the first of each name.
const COMMANDS_MAX: usize = 16;
const KEYS_MAX: usize = 4;
const KEY_BYTES_MAX: usize = 128;

/// The commands of an entry. There are none if it has only the cluster's own requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub count: u64,
    pub names: BTreeSet<String>,
    /// Some of the commands, each with its first keys.
    pub commands: Vec<String>,
}

impl Contents {
    fn of(payload: &Bytes) -> io::Result<Contents> {
        let batch: Batch = codec::decode_shared(payload).map_err(io::Error::other)?;
        let mut contents = Contents::default();
        for command in batch.requests.iter().flat_map(Request::commands) {
            let name = command.spec().map_or("internal", |spec| spec.name).to_uppercase();
            contents.count += 1;
            if contents.names.insert(name.clone()) || contents.commands.len() < COMMANDS_MAX {
                contents.commands.push(with_keys(name, command));
            }
        }
        Ok(contents)
    }
}

fn with_keys(name: String, command: &Command) -> String {
    let mut words = vec![name];
    if let Touches::Keys(keys) = command.touches() {
        for key in keys.iter().take(KEYS_MAX) {
            let shown = database::shown(&key[..key.len().min(KEY_BYTES_MAX)]);
            words.push(shown.escape_debug().to_string());
        }
        if keys.len() > KEYS_MAX {
            words.push(format!("and {} more keys", keys.len() - KEYS_MAX));
        }
    }
    words.join(" ")
}

/// Reads an entry from this node's log.
///
/// # Errors
/// The log lacks it, or it can't be read.
pub async fn contents(group: GroupId, entry: EntryId, journal: &Journal) -> io::Result<Contents> {
    let mut log = LogStore::new(group.number(), journal.clone(), Arc::default());
    let found = log.try_get_log_entries(entry.index..=entry.index).await?.pop();
    let found = found.filter(|found| entry_id(found.log_id) == entry);
    let Some(EntryPayload::Normal(payload)) = found.map(|found| found.payload) else {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "this node's log lacks it",
        ));
    };
    // In a task of its own, because this entry may cause a panic here too.
    let reading = quorate_host::spawn(elsewhere(async move { Contents::of(&payload.0) }));
    reading.await.map_err(io::Error::other)?
}
