//! The form of a dead letter's commands: JSON, with base64 for what isn't text.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_base::limits::BULK_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::commit::{Kind, Message};

#[derive(Serialize, Deserialize)]
struct Command {
    command: Vec<Word>,
    database: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Word {
    Text(String),
    Binary { base64: String },
}

/// `None` if the result doesn't fit into one value.
pub(crate) fn encode(messages: &[Message]) -> Option<Bytes> {
    let word = |word: &Bytes| match str::from_utf8(word) {
        Ok(text) => Word::Text(text.into()),
        Err(_) => Word::Binary {
            base64: BASE64_STANDARD.encode(word),
        },
    };
    let mut json = b"[".to_vec();
    for message in messages.iter().filter(|message| message.kind == Kind::Command) {
        if json.len() > 1 {
            json.push(b',');
        }
        let command = Command {
            command: message.words.iter().map(word).collect(),
            database: message.database,
        };
        serde_json::to_writer(&mut json, &command).ok()?;
        if json.len() >= BULK_BYTES_MAX {
            return None;
        }
    }
    json.push(b']');
    Some(json.into())
}

pub(crate) fn decode(json: &[u8]) -> Option<Vec<Message>> {
    let word = |word| match word {
        Word::Text(text) => Some(text.into()),
        Word::Binary { base64 } => BASE64_STANDARD.decode(base64).ok().map(Bytes::from),
    };
    let message = |Command { command, database }| {
        let words: Vec<Bytes> = command.into_iter().map(word).collect::<Option<_>>()?;
        (!words.is_empty()).then_some(Message {
            kind: Kind::Command,
            database,
            words,
        })
    };
    let commands: Vec<Command> = serde_json::from_slice(json).ok()?;
    commands.into_iter().map(message).collect()
}
