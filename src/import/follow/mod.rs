//! Applies the old server's changes in their order. Each transaction has those that were made together, and moves the mark; so none is
//! lost or applied twice, whatever breaks.

use std::io;
use std::slice;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::changes::{Change, Changes, Unit};
use super::hold::{Release, hold};
use super::job::{Existing, Failed, Follow, Job, shown};
use super::mark::{self, Mark, Place};
use super::old::{Old, Server};
use super::replica::{LOST, News};
use super::spool::Spool;
use super::target::{command, refusal};
use crate::base::Error;
use crate::client::{Client, Transaction};

/// Commands and bytes of one transaction, unless the old server has made a larger one.
const BATCH_COMMANDS: usize = 512;
const BATCH_BYTES: usize = 1 << 20;
/// Bytes that are read from the spool at once.
const PART_BYTES: usize = 1 << 20;
/// How often to look how far the import is behind, and pause before a transaction is tried again.
const TICK: Duration = Duration::from_secs(1);
/// Tries of a transaction while the cluster doesn't answer. Each takes as long as the client waits.
const TRIES: u32 = 20;

const MOVED: &str = "another import has gone on with this one";

pub struct Follower<'a> {
    job: &'a Job<'a>,
    spool: &'a Spool,
    news: watch::Receiver<News>,
    pub old: Old,
    changes: Changes,
    client: Client,
    /// The mark as it is in the cluster.
    mark: Mark,
    /// All changes up to this offset are in the cluster.
    applied: u64,
    /// Whether keys are kept alive; see `hold`.
    holds: bool,
}

impl<'a> Follower<'a> {
    /// Goes on at the mark, which is at a place in the changes.
    pub async fn new(
        job: &'a Job<'_>,
        spool: &'a Spool,
        server: &Server,
        (mark, news): (Mark, watch::Receiver<News>),
    ) -> Result<Follower<'a>, Failed> {
        let Place::Changes { offset, database } = mark.place else {
            return Err(Failed::told("the dump is not in the cluster yet"));
        };
        Ok(Follower {
            job,
            spool,
            news,
            old: Old::new(server),
            changes: Changes::new(offset, database),
            // One of its own: a refused transaction may leave a connection in another database.
            client: job.target.client(0).await?.select(0).await?,
            holds: true,
            mark,
            applied: offset,
        })
    }

    /// Catches up, follows further if the user wants so, and prepares the switch: keys get their true expiry.
    pub async fn run(&mut self) -> Result<(), Failed> {
        let job = self.job;
        job.unless_stopped(Box::pin(self.catch_up())).await?;
        if job.how.follow == Follow::UntilStopped {
            job.show
                .say("caught up, and following the changes. Ctrl-C prepares the switch");
            self.stay(1).await?;
        }
        self.release().await
    }

    /// Takes over the last changes, when the user says that there will be no more.
    pub async fn finish(&mut self) -> Result<(), Failed> {
        if self.job.how.follow == Follow::UntilStopped {
            self.job
                .show
                .say("ready for the switch. Stop all writes to the old server, then press Ctrl-C again");
            self.stay(2).await?;
        }
        self.catch_up().await
    }

    /// Applies all changes that the old server has made so far.
    pub async fn catch_up(&mut self) -> Result<(), Failed> {
        let (goal, answers) = match self.old.offset().await {
            Ok(offset) => (offset, true),
            // The server runs, and may have changes that it hasn't sent yet.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Err(e.into()),
            Err(e) => {
                self.job
                    .show
                    .say(&format!("{e}. The changes that it had sent are imported"));
                (self.news.borrow().received, false)
            }
        };
        while self.applied < goal {
            if !self.advance().await? {
                if !answers {
                    // What is left is an incomplete command.
                    break;
                }
                self.wait().await?;
            }
            self.tell(goal);
        }
        Ok(())
    }

    /// Gives the keys their true expiry.
    async fn release(&mut self) -> Result<(), Failed> {
        let mark = Mark {
            releasing: true,
            ..self.mark.clone()
        };
        self.transact(&[], mark).await?;
        self.holds = false;
        self.job.show.say("giving the keys their true expiry");
        let mut release = Release::new(self.mark.held);
        while !release.page(self.job, &mut self.old).await? {
            // Applies only the changes that are here by now, since a busy server always sends more.
            self.catch_up().await?;
        }
        Ok(())
    }

    /// Applies changes as they come, until the user has asked for an end so often.
    async fn stay(&mut self, times: u32) -> Result<(), Failed> {
        let job = self.job;
        let mut looked = Instant::now();
        while !job.is_asked(times) {
            if !self.advance().await? {
                tokio::select! {
                    waited = self.wait() => waited?,
                    () = job.asked(times) => {}
                }
            }
            if looked.elapsed() >= TICK {
                if let Ok(offset) = self.old.offset().await {
                    self.tell(offset);
                }
                looked = Instant::now();
            }
        }
        Ok(())
    }

    fn tell(&self, end: u64) {
        let broken = self.news.borrow().broken.clone();
        let behind = end.saturating_sub(self.applied);
        self.job.show.state(&match broken {
            Some(why) => format!("{behind} bytes behind; no connection: {why}"),
            None => format!("{behind} bytes behind"),
        });
    }

    /// Waits for more changes, but no longer than a second.
    async fn wait(&mut self) -> Result<(), Failed> {
        let waited = tokio::time::timeout(TICK, self.news.changed()).await;
        if self.news.borrow().lost || matches!(waited, Ok(Err(_))) {
            return Err(Failed::Again(LOST));
        }
        Ok(())
    }

    /// Applies some of the changes that are here. Returns false if there are none.
    pub async fn advance(&mut self) -> Result<bool, Failed> {
        let units = self.units()?;
        if units.is_empty() {
            return Ok(false);
        }
        if self.apply(&units).await?.is_some() {
            for unit in &units {
                if let Some(why) = self.apply(slice::from_ref(unit)).await? {
                    let named: Vec<String> = unit.changes.iter().map(named).collect();
                    self.job.leave_out(format!("{}: {why}", named.join(", ")))?;
                    self.applied = unit.end;
                }
            }
        }
        // What changes nothing, such as PING, doesn't move the mark. The next import would read from there.
        if let Place::Changes { offset, .. } = self.mark.place {
            self.spool.forget(offset)?;
        }
        Ok(true)
    }

    /// The next changes, as many as one transaction may have.
    fn units(&mut self) -> Result<Vec<Unit>, Failed> {
        let (mut units, mut commands, mut bytes) = (Vec::new(), 0, 0);
        while commands < BATCH_COMMANDS && bytes < BATCH_BYTES {
            let unit = self.changes.unit();
            match unit
                .map_err(|e| Failed::told(format!("the old server sends what can't be imported: {e}")))?
            {
                Some(unit) => {
                    // Also those without changes, of which a quiet server sends many.
                    commands += unit.changes.len().max(1);
                    bytes += unit.bytes();
                    units.push(unit);
                }
                None => {
                    let part = self.spool.read(self.changes.taken(), PART_BYTES)?;
                    if part.is_empty() {
                        break;
                    }
                    self.changes.take(&part);
                }
            }
        }
        Ok(units)
    }

    /// Applies units in one transaction. Returns why the cluster refuses it, in which case nothing has happened.
    async fn apply(&mut self, units: &[Unit]) -> Result<Option<String>, Failed> {
        let Some(last) = units.last() else {
            return Ok(None);
        };
        let changes = || units.iter().flat_map(|unit| &unit.changes);
        let deletes_all = |change: &Change| change.is("FLUSHALL") || change.is("FLUSHDB");
        if self.job.how.existing == Existing::Keep && changes().any(deletes_all) {
            return Ok(Some(
                "it would also delete keys that were in the cluster before".into(),
            ));
        }
        for change in changes().filter(|change| change.is("FUNCTION")) {
            if let Some(why) = self.change_functions(change).await? {
                return Ok(Some(why));
            }
        }
        let commands = self.commands(changes());
        if !commands.is_empty() {
            let place = Place::Changes {
                offset: last.end,
                database: last.database,
            };
            let mark = Mark {
                place,
                ..self.mark.clone()
            };
            if let Some(why) = self.transact(&commands, mark).await? {
                return Ok(Some(why));
            }
        }
        self.applied = last.end;
        Ok(None)
    }

    /// Functions can't be changed in a transaction that may be rolled back. Their changes may happen twice.
    async fn change_functions(&self, change: &Change) -> Result<Option<String>, Failed> {
        let mut words = change.command.clone();
        let sub = words
            .get(1)
            .map(|sub| sub.to_ascii_uppercase())
            .unwrap_or_default();
        match sub.as_slice() {
            b"LOAD" if words.len() == 3 => words.insert(2, Bytes::from_static(b"REPLACE")),
            b"RESTORE" if words.len() == 3 => words.push(Bytes::from_static(b"REPLACE")),
            _ => {}
        }
        match self.client.command(&words, true).await {
            Ok(_) => Ok(None),
            Err(error) => match refusal(&error) {
                Some(_) if sub == b"DELETE" => Ok(None),
                Some(why) => Ok(Some(why)),
                None => Err(error.into()),
            },
        }
    }

    /// The commands of a transaction, which ends in database 0, where the mark is.
    fn commands<'c>(&self, changes: impl Iterator<Item = &'c Change>) -> Vec<Vec<Bytes>> {
        let select = |database: u16| command(&["SELECT", &database.to_string()]);
        let (mut all, mut selected) = (Vec::new(), 0);
        for change in changes.filter(|change| !change.is("FUNCTION")) {
            if change.is("SWAPDB") {
                // The mark must not go to the other database.
                all.extend([select(0), command(&["DEL", mark::NAME])]);
                selected = 0;
            }
            if change.database != selected {
                all.push(select(change.database));
                selected = change.database;
            }
            let mut words = change.command.clone();
            if self.holds {
                hold(&mut words, self.mark.held);
            }
            all.push(words);
        }
        if selected != 0 {
            all.push(select(0));
        }
        all
    }

    /// Executes commands and moves the mark, if it is where this import has left it. Returns why the cluster refuses a command, in which
    /// case nothing has happened.
    async fn transact(&mut self, commands: &[Vec<Bytes>], mark: Mark) -> Result<Option<String>, Failed> {
        let texts = (self.mark.text(), mark.text());
        let (before, after) = (texts.0.as_str(), texts.1.as_str());
        let run = |mut tx: Transaction| async move {
            let found = tx.get(mark::NAME).await?;
            if found.as_deref() == Some(after.as_bytes()) {
                // An earlier try whose outcome was unknown has committed.
                return tx.commit(());
            }
            if found.as_deref() != Some(before.as_bytes()) {
                return tx.abort(MOVED);
            }
            tx.strict();
            for command in commands {
                tx.command(command);
            }
            tx.set(mark::NAME, after);
            tx.commit(())
        };
        let mut tries = 0;
        loop {
            tries += 1;
            let error = match self.client.transaction(run).await {
                Ok(()) => break,
                Err(error) => error,
            };
            if matches!(&error, Error::Aborted(why) if why == MOVED) {
                return Err(Failed::told(MOVED));
            }
            match refusal(&error) {
                Some(why) => {
                    self.client = self.client.select(0).await?;
                    return Ok(Some(why));
                }
                None if tries < TRIES && may_pass(&error) => tokio::time::sleep(TICK).await,
                None => return Err(error.into()),
            }
        }
        self.mark = mark;
        Ok(None)
    }
}

/// Whether the transaction may succeed soon. If it has already, the mark tells.
fn may_pass(error: &Error) -> bool {
    let passes = matches!(
        error,
        Error::Retry(_) | Error::Unavailable(_) | Error::Unknown { .. } | Error::Aborted(_)
    );
    passes && !error.is_disk_full()
}

/// A change as the user sees it: the command's name, and the key.
fn named(change: &Change) -> String {
    let name = change
        .command
        .first()
        .map(|name| String::from_utf8_lossy(name).into_owned());
    let key = change.command.get(1).map_or(&b""[..], |key| &key[..]);
    format!("{} ({})", name.unwrap_or_default(), shown(change.database, key))
}
