//! The cluster that an import writes to.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::base::protection::RESERVED_PREFIX;
use crate::client::{Client, Error, Frame, Request};

/// Tries of a transaction that was rolled back, which happens when a leader changes, and the pause between them.
const TRIES: usize = 20;
const PAUSE: Duration = Duration::from_millis(200);

/// Clients that write the keys of a database, unless there are more nodes. A node reads from a connection only between its rounds to the
/// disks, so with fewer the processors would wait. Each client has several connections, so only one database at a time has this many.
const WRITERS: usize = 18;
/// After this time without a batch, a database leaves its further writers to another one.
const WRITERS_KEPT: Duration = Duration::from_millis(500);

/// Clients of the cluster, for all databases.
pub struct Target {
    /// One for each node, of database 0.
    nodes: Vec<Client>,
    /// By database and number. They are made when they are first needed.
    clients: Mutex<BTreeMap<(u16, usize), Client>>,
    /// The database that has [`WRITERS`] clients, and when it last used one.
    busy: Mutex<Option<(u16, Instant)>>,
    turn: AtomicUsize,
}

impl Target {
    /// `nodes` share the work: each should have another node as its first address.
    #[must_use]
    pub fn new(nodes: &[Client]) -> Target {
        Target {
            nodes: nodes.iter().map(Client::for_import).collect(),
            clients: Mutex::default(),
            busy: Mutex::default(),
            turn: AtomicUsize::new(0),
        }
    }

    /// A client of a database, by the next node in turn.
    pub(super) async fn client(&self, database: u16) -> Result<Client, Error> {
        self.one_of(self.nodes.len(), database).await
    }

    /// As [`Target::client`], for one of many batches that are written at the same time.
    pub(super) async fn writer(&self, database: u16) -> Result<Client, Error> {
        self.one_of(self.writers(database), database).await
    }

    /// The number of clients that may write to a database now.
    fn writers(&self, database: u16) -> usize {
        let (mut busy, usual) = (self.busy.lock(), self.nodes.len());
        if busy.is_some_and(|(other, used)| other != database && used.elapsed() < WRITERS_KEPT) {
            return usual;
        }
        *busy = Some((database, Instant::now()));
        let stays = |(of, number): (u16, usize)| of == database || number < usual;
        self.clients.lock().retain(|&name, _| stays(name));
        usual.max(WRITERS)
    }

    async fn one_of(&self, clients: usize, database: u16) -> Result<Client, Error> {
        if self.nodes.is_empty() {
            return Err(Error::Invalid("the import has no node to write to".into()));
        }
        let number = self.turn.fetch_add(1, Ordering::Relaxed) % clients;
        if let Some(known) = self.clients.lock().get(&(database, number)) {
            return Ok(known.clone());
        }
        let new = self.nodes[number % self.nodes.len()].select(database).await?;
        Ok(self
            .clients
            .lock()
            .entry((database, number))
            .or_insert(new)
            .clone())
    }

    /// Executes commands as one transaction in a database, and returns a reply for each.
    pub(super) async fn execute(&self, database: u16, commands: &[Vec<Bytes>]) -> Result<Vec<Frame>, Error> {
        let mut tries = 0;
        loop {
            tries += 1;
            match self.client(database).await?.execute(commands).await {
                Err(Error::Aborted(_)) if tries < TRIES => sleep(PAUSE).await,
                outcome => return outcome,
            }
        }
    }

    /// Deletes the keys of a database that a flush spares. They describe the old data, as the position of a relay does.
    pub(super) async fn delete_reserved(&self, database: u16) -> Result<(), Error> {
        let client = self.client(database).await?;
        let keys: Vec<Bytes> = client
            .call(Request::read("KEYS").arg(format!("{RESERVED_PREFIX}*")))
            .await?;
        for some in keys.chunks(1000) {
            client.command(&[&["DEL".into()], some].concat(), true).await?;
        }
        Ok(())
    }

    /// The cluster's id in hexadecimal digits.
    pub(super) async fn cluster_id(&self) -> Result<String, Error> {
        let hello = Request::read("HELLO").arg("CLUSTER-ID");
        let text: String = self.client(0).await?.call(hello).await?;
        Ok(text.split(' ').next().unwrap_or_default().into())
    }

    /// The number of keys in a database.
    pub(super) async fn size(&self, database: u16) -> Result<u64, Error> {
        let reply = self.client(database).await?.command(&["DBSIZE"], false).await?;
        Ok(number(&reply)
            .and_then(|size| u64::try_from(size).ok())
            .unwrap_or(0))
    }
}

pub(super) fn number(reply: &Frame) -> Option<i64> {
    match reply {
        Frame::Number { data, .. } => Some(*data),
        _ => None,
    }
}

pub(super) fn bytes(reply: &Frame) -> Option<&Bytes> {
    match reply {
        Frame::BlobString { data, .. } => Some(data),
        _ => None,
    }
}

/// A command of these words.
pub(super) fn command<A: AsRef<[u8]>>(words: &[A]) -> Vec<Bytes> {
    words
        .iter()
        .map(|word| Bytes::copy_from_slice(word.as_ref()))
        .collect()
}

/// Why the cluster refuses a command for what it is. `None` for errors that say nothing about the command, such as full memory, or locks
/// that were held for too long.
pub(super) fn refusal(error: &Error) -> Option<String> {
    const OF_THE_CLUSTER: [&str; 7] = [
        "OOM ",
        "MISCONF",
        "NOPERM",
        "NOAUTH",
        "LOADING",
        "READONLY",
        "max number of clients",
    ];
    // How `EXEC` begins when it blames a command.
    const BLAMED: &str = "Transaction ";
    let why = match error {
        Error::Invalid(why) => why,
        Error::Aborted(why) if why.starts_with(BLAMED) => why,
        _ => return None,
    };
    let is_refused = !OF_THE_CLUSTER.iter().any(|code| why.contains(code));
    is_refused.then(|| why.clone())
}

/// Whether the cluster has fewer databases.
pub(super) fn no_such_database(error: &Error) -> bool {
    matches!(error, Error::Invalid(why) if why.contains("DB index"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_command_is_to_blame_for_counts_as_a_refusal() {
        let aborted = |why: &str| Error::Aborted(why.into());
        for refused in [
            aborted(
                "Transaction rolled back because of command 2 ('incr'): ERR value is not an integer or out of range",
            ),
            aborted("Transaction discarded because of previous errors."),
            Error::Invalid("DB index is out of range".into()),
        ] {
            assert!(refusal(&refused).is_some(), "{refused}");
        }
        for passing in [
            aborted("its keys stayed locked too long"),
            aborted("it took too long, or recovery had aborted it"),
            aborted("Transaction rolled back because of command 1 ('set'): OOM command not allowed"),
            Error::Retry("a shard has too much to do".into()),
            Error::OutOfMemory,
        ] {
            assert_eq!(refusal(&passing), None, "{passing}");
        }
    }
}
