//! Turns commits into the commands of one transaction of the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::commit::{Commit, Kind, Message};
use crate::ledger::{Id, Ledger};
use crate::wal::Timestamp;
use crate::{Name, letter};

const RECEIPT_SECONDS: &str = "60";

/// A transaction that applies its commands and stores `next`, provided that `expected` is stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct Batch {
    expected: Ledger,
    pub next: Ledger,
    /// Whole commands, each with the kind of the message that has caused it.
    pub commands: Vec<Message>,
    /// How many commits and chunks of the queue it stands for.
    pub count: usize,
    pub size: usize,
    /// The commits that it applies or makes dead letters, each with the time of its first row.
    pub applied: BTreeMap<Id, Timestamp>,
    /// Those of them that have failed.
    pub dead: Vec<Id>,
    /// Failed commits that don't fit into a dead letter, with the reasons. They stay in the outbox, as skipped.
    pub to_skip: Vec<(Id, String)>,
}

impl Batch {
    pub(crate) fn new(expected: Ledger) -> Batch {
        Batch {
            next: expected.clone(),
            expected,
            ..Batch::default()
        }
    }

    /// Whether it may be applied to a cluster with this ledger. Of two batches with the same commit, only one ever may.
    pub(crate) fn follows(&self, stored: Option<&Ledger>) -> bool {
        stored == Some(&self.expected) || mutant!(Unconditional)
    }

    /// Whether it needn't be sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.applied.is_empty()
    }

    pub(crate) fn add(&mut self, commit: &Commit, is_skipped: bool, name: &Name) {
        self.count += 1;
        // A commit can be in the queue twice: from the slot, and from a search of the outbox.
        let is_repeated = self.expected.has(commit.id) || self.applied.contains_key(&commit.id);
        let Some((lsn, time)) = commit.rows.filter(|_| !is_repeated || mutant!(NoSkipping)) else {
            return;
        };
        self.size += commit.size;
        for message in &commit.messages {
            match message.kind {
                Kind::Command | Kind::Receipt if is_skipped => {}
                Kind::Command if commit.failure.is_some() => {}
                Kind::Command => self.commands.push(message.clone()),
                Kind::Receipt => self.add_receipt(message, commit.failure.as_deref()),
                _ if commit.failure.is_some() && mutant!(FailureKeepsCache) => {}
                // The rows have changed, whatever becomes of the commands.
                Kind::Invalidation | Kind::OrderedInvalidation => self.add_deletion(message),
            }
        }
        if commit.is_chunk || is_skipped && !mutant!(SkippedIsApplied) {
            return;
        }
        if let Some(reason) = &commit.failure {
            let is_whole = !commit.is_partial || mutant!(PartialLetters);
            let Some(commands) = is_whole.then(|| letter::encode(&commit.messages)).flatten() else {
                return self.to_skip.push((commit.id, reason.clone()));
            };
            let (key, lsn, xid) = (
                name.dead_letters_key(),
                lsn.to_string(),
                commit.id.xid.to_string(),
            );
            let words = [
                "XADD", &key, "*", "lsn", &lsn, "xid", &xid, "reason", reason, "commands",
            ];
            let words = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes()));
            self.push(Kind::Command, 0, words.chain([commands]).collect());
            self.dead.push(commit.id);
        }
        self.applied.insert(commit.id, time);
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
