//! Reads the ledger from the cluster, sends batches, and tells a failed command from an outage.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ErrorKind;
use quorate_client::{Client, Error as ClientError, Options, Request, Transaction};
use tokio::time::timeout;

use crate::Name;
use crate::batch::Batch;
use crate::commit::{Kind, Message};
use crate::error::{Error, Result};
use crate::ledger::Ledger;
use crate::queue::Outcome;

/// A little more than a node takes to give up a request. A batch gets another second for each MiB.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Errors that say nothing about the command that gets them.
const OF_THE_NODE: [&str; 3] = ["LOADING ", "NOAUTH ", "stopped: "];
/// A script can fail with a text of any length.
const REASON_CHARS: usize = 1000;

/// The options for a relay's client. The relay retries by itself, and has time limits that depend on a batch's size.
pub fn client_options() -> Options {
    Options {
        timeout: Duration::from_secs(120),
        conflict_tries: 1,
    }
}

/// An entry of the stream of dead letters: its id and its fields.
pub(crate) type Letter = (String, BTreeMap<String, Bytes>);

pub(crate) struct Cluster {
    client: Client,
    name: Name,
    /// Whether the databases that were used so far exist.
    databases: BTreeMap<u32, bool>,
}

pub(crate) fn silent() -> Error {
    Error::Temporary("the cluster doesn't answer. See `quorate status`".into())
}

async fn ask<T>(key: &str, call: impl Future<Output = std::result::Result<T, ClientError>>) -> Result<T> {
    match timeout(TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(ClientError::Invalid(why))) if !why.starts_with("LOADING") => Err(Error::Refused(format!(
            "the cluster refuses access to {key}: {why}. Check that key, and the permissions of the relay's user"
        ))),
        Ok(Err(e)) => Err(Error::Temporary(format!("cannot use the cluster: {e}"))),
        Err(_) => Err(silent()),
    }
}

impl Cluster {
    pub(crate) fn new(client: Client, name: &Name) -> Cluster {
        Cluster {
            client,
            name: name.clone(),
            databases: BTreeMap::from([(0, true)]),
        }
    }

    /// The value of the ledger's key.
    pub(crate) async fn stored(&self) -> Result<Option<Bytes>> {
        let key = self.name.ledger_key();
        ask(&key, self.client.get(&key)).await
    }

    pub(crate) async fn ledger(&self) -> Result<Option<Ledger>> {
        Ok(self.stored().await?.as_deref().and_then(Ledger::parse))
    }

    pub(crate) async fn dead_letters(&self) -> Result<u64> {
        let key = self.name.dead_letters_key();
        ask(&key, self.client.call(Request::read("XLEN").key(&key))).await
    }

    /// Stores or deletes the ledger, unless the key has changed.
    pub(crate) async fn replace(&self, expected: Option<&Bytes>, next: Option<&Ledger>) -> Result<()> {
        let key = &self.name.ledger_key();
        let body = |mut tx: Transaction| async move {
            if tx.get(key).await?.as_ref() != expected {
                return tx.abort("the position has changed meanwhile. Run this command again");
            }
            tx.strict();
            match next {
                Some(next) => tx.set(key, next.to_string()),
                None => tx.del(key),
            }
            tx.commit(())
        };
        ask(key, self.client.transaction(body)).await
    }

    /// The first dead letter in a range of `XRANGE`.
    pub(crate) async fn letter(&self, start: &str, end: &str) -> Result<Option<Letter>> {
        let key = self.name.dead_letters_key();
        let request = Request::read("XRANGE")
            .key(&key)
            .arg(start)
            .arg(end)
            .arg("COUNT")
            .arg(1);
        let mut letters: Vec<Letter> = ask(&key, self.client.call(request)).await?;
        Ok(letters.pop())
    }

    /// Runs the commands of a dead letter and deletes it, in one transaction. `Moved` says that the letter is gone.
    pub(crate) async fn send_letter(&self, id: &str, commands: &[Message]) -> Outcome {
        let key = &self.name.dead_letters_key();
        let body = |mut tx: Transaction| async move {
            let found: Vec<Letter> = tx.read(Request::read("XRANGE").key(key).arg(id).arg(id)).await?;
            if found.is_empty() {
                return tx.commit(Outcome::Moved(None));
            }
            queue(&mut tx, commands.iter());
            tx.command(["XDEL", key, id]);
            tx.commit(Outcome::Applied)
        };
        self.client
            .transaction(body)
            .await
            .unwrap_or_else(|e| outcome_of(&e))
    }

    pub(crate) async fn apply(&mut self, batch: &Batch) -> Outcome {
        let limit = TIMEOUT + Duration::from_secs((batch.size >> 20) as u64);
        let applied = timeout(limit, async {
            match self.find_databases(batch).await {
                Ok(()) => self.transact(batch).await,
                Err(e) => Outcome::Unsure(e.to_string()),
            }
        });
        applied
            .await
            .unwrap_or_else(|_| Outcome::Unsure("it doesn't answer. See `quorate status`".into()))
    }

    async fn find_databases(&mut self, batch: &Batch) -> std::result::Result<(), ClientError> {
        for command in batch
            .commands
            .iter()
            .filter(|command| command.kind != Kind::Command)
        {
            let database = command.database;
            if self.databases.contains_key(&database) {
                continue;
            }
            let exists = match self.client.select(database.try_into().unwrap_or(u16::MAX)).await {
                Ok(_) => true,
                Err(ClientError::Invalid(why)) if why.contains("out of range") => {
                    tracing::warn!(
                        "the cluster has no database {database}, so rules and receipts for it have no effect. See the view quorate.rules"
                    );
                    false
                }
                Err(e) => return Err(e),
            };
            self.databases.insert(database, exists);
        }
        Ok(())
    }

    async fn transact(&self, batch: &Batch) -> Outcome {
        let (key, found) = (&self.name.ledger_key(), &RefCell::new(None));
        let body = |mut tx: Transaction| async move {
            let stored = tx.get(key).await?.as_deref().and_then(Ledger::parse);
            let follows = batch.follows(stored.as_ref());
            found.replace(Some(stored));
            if !follows {
                return tx.abort("the ledger has changed");
            }
            // A database that doesn't exist has no stale keys, and nobody waits in it.
            let matters =
                |command: &&Message| command.kind == Kind::Command || self.databases[&command.database];
            queue(&mut tx, batch.commands.iter().filter(matters));
            // Last, so that no command can overwrite the ledger. With XX, this works in a full memory, so that deletions go on.
            tx.command(["SET", key, &batch.next.to_string(), "XX"]);
            tx.commit(())
        };
        match (self.client.transaction(body).await, found.take()) {
            (Ok(()), _) => Outcome::Applied,
            // No command was sent, so none is to blame.
            (Err(e), None) => Outcome::Unsure(e.to_string()),
            (Err(_), Some(stored)) if !batch.follows(stored.as_ref()) => Outcome::Moved(stored),
            (Err(e), Some(_)) => outcome_of(&e),
        }
    }
}

/// Adds commands that take effect together or not at all. The connection is in database 0 after them, as its pool expects.
fn queue<'a>(tx: &mut Transaction, commands: impl Iterator<Item = &'a Message>) {
    tx.strict();
    let mut selected = 0;
    for command in commands {
        select(tx, &mut selected, command.database);
        tx.command(&command.words);
    }
    select(tx, &mut selected, 0);
}

fn select(tx: &mut Transaction, selected: &mut u32, database: u32) {
    if std::mem::replace(selected, database) != database {
        tx.command(["SELECT", &database.to_string()]);
    }
}

/// What the error of a commit means. `Aborted` also stands for conflicts, and may quote an error that passes.
fn outcome_of(error: &ClientError) -> Outcome {
    match error {
        ClientError::Invalid(line) => outcome_of_reply(None, line),
        ClientError::Aborted(why) => {
            let failed = why.strip_prefix("Transaction rolled back because of command ");
            if let Some((command, line)) = failed.and_then(|rest| rest.split_once("('")?.1.split_once("'): "))
            {
                outcome_of_reply(Some(command), line)
            } else if let Some(line) = why.strip_prefix("Transaction discarded because of: ") {
                outcome_of_reply(None, line)
            } else {
                Outcome::Aborted(error.to_string())
            }
        }
        _ if *error == ClientError::OutOfMemory || error.is_disk_full() => Outcome::Full(error.to_string()),
        _ => Outcome::Unsure(error.to_string()),
    }
}

fn outcome_of_reply(command: Option<&str>, line: &str) -> Outcome {
    let mut why: String = line.chars().take(REASON_CHARS).collect();
    why.extend(command.map(|name| format!(" (command '{name}')")));
    // A script chooses its own error. One that says TRYAGAIN would hold up all later commits for ever.
    let is_script = command.is_some_and(|name| name.starts_with("eval") || name.starts_with("fcall"));
    match ErrorKind::of(line) {
        _ if is_script && !line.starts_with("OOM command not allowed") => Outcome::Failed(why),
        ErrorKind::OutOfMemory | ErrorKind::DiskFull => Outcome::Full(why),
        ErrorKind::Temporary | ErrorKind::Unknown => Outcome::Unsure(why),
        _ if OF_THE_NODE
            .iter()
            .any(|start| line.trim_start_matches("ERR ").starts_with(start)) =>
        {
            Outcome::Unsure(why)
        }
        _ => Outcome::Failed(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_error_of_a_command_makes_a_dead_letter() {
        let aborted = |why: &str| ClientError::Aborted(why.into());
        let of = |name: &str, why: &str| {
            aborted(&format!(
                "Transaction rolled back because of command 2 ('{name}'): {why}"
            ))
        };
        for (error, expected) in [
            (of("lpush", "WRONGTYPE x"), "Failed"),
            (of("eval", "TRYAGAIN later"), "Failed"),
            (ClientError::Invalid("unknown command 'OOM x'".into()), "Failed"),
            (of("eval", &ClientError::OutOfMemory.to_string()), "Full"),
            (aborted("Transaction discarded because of: OOM x"), "Full"),
            (ClientError::disk_full("x"), "Full"),
            (aborted("its keys kept changing"), "Aborted"),
            (
                aborted("Transaction discarded because of: CLUSTERDOWN x"),
                "Unsure",
            ),
            (ClientError::Invalid("LOADING x".into()), "Unsure"),
            (ClientError::Invalid("stopped: x".into()), "Unsure"),
        ] {
            let outcome = format!("{:?}", outcome_of(&error));
            assert!(outcome.starts_with(expected), "{error}: {outcome}");
        }
    }
}
