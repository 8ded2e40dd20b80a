//! Turns commits into the commands of one transaction of the cluster.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde_json::{Value, json};

use crate::Name;
use crate::commit::{Commit, Kind, Message};
use crate::position::Position;

const RECEIPT_SECONDS: &str = "60";
/// Commands up to this size are whole in a dead letter. JSON can take six times as much, which still fits into one argument.
const LETTER_BYTES_MAX: usize = 10 << 20;
/// What is kept of larger ones: so many commands, arguments of each, and bytes of each argument.
const CUT_TO: usize = 64;

/// A transaction that applies its commands and stores `next`, provided that `expected` is stored.
#[derive(Debug, Clone)]
pub(crate) struct Batch {
    expected: Position,
    pub next: Position,
    /// Whole commands, each with the kind of the message that has caused it.
    pub commands: Vec<Message>,
    /// How many commits and chunks it has.
    pub count: usize,
    pub size: usize,
}

impl Batch {
    pub(crate) fn new(expected: Position, timeline: u32) -> Batch {
        Batch {
            expected,
            next: Position { timeline, ..expected },
            commands: Vec::new(),
            count: 0,
            size: 0,
        }
    }

    /// Whether it may be applied to a cluster with this position. Of two batches with the same commit, only one ever may.
    pub(crate) fn follows(&self, stored: Option<Position>) -> bool {
        stored == Some(self.expected) || mutant!(Unconditional)
    }

    pub(crate) fn add(&mut self, commit: &Commit, name: &Name) {
        self.count += 1;
        self.size += commit.size;
        if !(commit.is_chunk() && mutant!(ChunksUncounted)) {
            (self.next.lsn, self.next.ahead) = commit.progress;
        }
        self.next.time = self.next.time.max(commit.header.time);
        for message in &commit.messages {
            match message.kind {
                Kind::Command if commit.failure.is_some() => {}
                Kind::Command => self.commands.push(message.clone()),
                Kind::Receipt => self.add_receipt(message, commit.failure.as_deref()),
                _ if commit.failure.is_some() && mutant!(FailureKeepsCache) => {}
                // The rows have changed, whether the commands fail or not.
                Kind::Invalidation | Kind::OrderedInvalidation => self.add_deletion(message),
            }
        }
        if let Some(reason) = &commit.failure {
            self.push(Kind::Command, 0, dead_letter(commit, reason, name));
        }
    }

    fn push(&mut self, kind: Kind, database: u32, words: Vec<Bytes>) {
        self.commands.push(Message {
            kind,
            database,
            words,
        });
    }

    fn add_deletion(&mut self, message: &Message) {
        let key = message.words[0].clone();
        match self.commands.last_mut() {
            Some(last) if last.kind == Kind::Invalidation && last.database == message.database => {
                last.words.push(key);
            }
            _ => self.push(Kind::Invalidation, message.database, vec!["DEL".into(), key]),
        }
    }

    fn add_receipt(&mut self, message: &Message, failure: Option<&str>) {
        let key = || message.words[0].clone();
        let text = failure.map_or("applied".into(), |why| format!("failed: {why}"));
        // After DEL, the others can't fail for the key's type.
        for words in [
            vec!["DEL".into(), key()],
            vec!["RPUSH".into(), key(), text.into()],
            vec!["EXPIRE".into(), key(), RECEIPT_SECONDS.into()],
        ] {
            self.push(Kind::Receipt, message.database, words);
        }
    }
}

fn dead_letter(commit: &Commit, reason: &str, name: &Name) -> Vec<Bytes> {
    let commands = || {
        commit
            .messages
            .iter()
            .filter(|message| message.kind == Kind::Command)
    };
    let is_cut = commit.is_oversized || commands().map(Message::size).sum::<usize>() > LETTER_BYTES_MAX;
    let most = if is_cut { CUT_TO } else { usize::MAX };
    let word = |word: &Bytes| {
        let kept = &word[..word.len().min(most)];
        str::from_utf8(kept).map_or_else(|_| json!({"base64": BASE64_STANDARD.encode(kept)}), Value::from)
    };
    let command = |message: &Message| {
        let words: Value = message.words.iter().take(most).map(word).collect();
        json!({"database": message.database, "command": words})
    };
    let fields = [
        ("lsn", commit.header.lsn.to_string()),
        ("xid", commit.header.xid.to_string()),
        ("reason", reason.into()),
        (
            "commands",
            commands().take(most).map(command).collect::<Value>().to_string(),
        ),
    ];
    let mut words: Vec<Bytes> = vec!["XADD".into(), name.dead_letters_key().into(), "*".into()];
    for (field, value) in fields.into_iter().chain(is_cut.then(|| ("cut", "1".into()))) {
        words.extend([field.into(), value.into()]);
    }
    words
}
