//! Reads the position from the cluster, sends batches, and tells a failed command from an outage.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_base::ErrorKind;
use quorate_client::{Client, Error as ClientError, Options, Request, Transaction};
use tokio::time::timeout;

use crate::Name;
use crate::batch::Batch;
use crate::commit::Kind;
use crate::error::{Error, Result};
use crate::position::Position;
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

    pub(crate) async fn position(&self) -> Result<Option<Position>> {
        let key = self.name.position_key();
        let unreadable = || {
            Error::Fatal(format!(
                "the position in {key} is unreadable. Find out what has overwritten it, delete it, and run `quorate relay resume`"
            ))
        };
        let value = ask(&key, self.client.get(&key)).await?;
        value
            .map(|value| Position::parse(&value).ok_or_else(unreadable))
            .transpose()
    }

    pub(crate) async fn dead_letters(&self) -> Result<u64> {
        let key = self.name.dead_letters_key();
        ask(&key, self.client.call(Request::read("XLEN").key(&key))).await
    }

    /// Stores or deletes the position, unless it has changed.
    pub(crate) async fn replace(&self, expected: Option<Position>, next: Option<Position>) -> Result<()> {
        let key = &self.name.position_key();
        let body = |mut tx: Transaction| async move {
            if tx.get(key).await?.as_deref().and_then(Position::parse) != expected {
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
        let (key, found) = (&self.name.position_key(), &Cell::new(None));
        let body = |mut tx: Transaction| async move {
            let stored = tx.get(key).await?.as_deref().and_then(Position::parse);
            found.set(Some(stored));
            if !batch.follows(stored) {
                return tx.abort("the position has moved");
            }
            tx.strict();
            let mut selected = 0;
            for command in &batch.commands {
                // A database that doesn't exist has no stale keys, and nobody waits in it.
                if command.kind == Kind::Command || self.databases[&command.database] {
                    select(&mut tx, &mut selected, command.database);
                    tx.command(&command.words);
                }
            }
            // Last, so that no command can overwrite the position, and the connection returns to the pool in database 0.
            select(&mut tx, &mut selected, 0);
            // With XX, this works in a full memory, so that deletions go on and PostgreSQL can free its WAL.
            tx.command(["SET", key, &batch.next.to_string(), "XX"]);
            tx.commit(())
        };
        match (self.client.transaction(body).await, found.get()) {
            (Ok(()), _) => Outcome::Applied,
            // No command was sent, so none is to blame.
            (Err(e), None) => Outcome::Unsure(e.to_string()),
            (Err(_), Some(stored)) if !batch.follows(stored) => Outcome::Moved(stored),
            (Err(e), Some(_)) => outcome_of(&e),
        }
    }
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
                Outcome::Unsure(error.to_string())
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
            (aborted("its keys kept changing"), "Unsure"),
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
