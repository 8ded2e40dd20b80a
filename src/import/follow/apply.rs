//! Applies the changes of each master in their order. Each transaction has those that were made together, and moves the mark; so none is
//! lost or applied twice, whatever breaks.

use std::collections::BTreeSet;
use std::slice;

use bytes::Bytes;

use super::changes::{Change, Unit};
use super::hold::hold;
use super::translate::translated;
use super::{Follower, TICK};
use crate::client::{Error, Transaction};
use crate::import::begin;
use crate::import::job::{Existing, Failed, shown};
use crate::import::mark::{self, Mark, Masters, Progress};
use crate::import::replica::LOST;
use crate::import::source::SLOTS_MOVE;
use crate::import::target::{command, refusal};

/// Commands and bytes of one transaction, unless the old server has made a larger one.
const BATCH_COMMANDS: usize = 512;
const BATCH_BYTES: usize = 1 << 20;
/// Tries of a transaction while the cluster doesn't answer. Each takes as long as the client waits.
const TRIES: u32 = 20;

const MOVED: &str = "another import has gone on with this one";
/// The cluster can't delete just the keys of that master.
const EMPTIED: &str = "a master of the Redis Cluster was emptied";

/// What masters send to their replicas when slots move, key by key or as a whole.
const OF_MOVING_SLOTS: [&str; 4] = ["RESTORE-ASKING", "CLUSTER", "TRIMSLOTS", "SFLUSH"];

impl Follower<'_> {
    /// Applies some of the changes that are here. Returns false if there are none.
    pub(super) async fn advance(&mut self) -> Result<bool, Failed> {
        let (masters, mut units) = (self.feeds.len(), Vec::new());
        for (number, feed) in self.feeds.iter_mut().enumerate() {
            if feed.news.borrow().lost {
                return Err(Failed::Again(LOST));
            }
            let next = feed.units(BATCH_COMMANDS.div_ceil(masters), BATCH_BYTES / masters)?;
            units.extend(next.into_iter().map(|unit| (number, unit)));
        }
        if units.is_empty() {
            return Ok(false);
        }
        if self.apply(&units).await?.is_some() {
            for one in &units {
                if let Some(why) = self.apply(slice::from_ref(one)).await? {
                    let (number, unit) = one;
                    let named: Vec<String> = unit.changes.iter().map(named).collect();
                    self.job.leave_out(format!("{}: {why}", named.join(", ")))?;
                    self.feeds[*number].applied = (unit.end, unit.database);
                }
            }
        }
        // What changes nothing, such as PING, doesn't move the mark. The next import would read from there.
        for (feed, place) in self.feeds.iter().zip(&self.masters.each) {
            if let Progress::Changes { offset, .. } = place {
                feed.spool.forget(*offset)?;
            }
        }
        Ok(true)
    }

    /// Applies units of the masters with these numbers in one transaction. Returns why the cluster refuses it, in which case nothing has
    /// happened.
    async fn apply(&mut self, units: &[(usize, Unit)]) -> Result<Option<String>, Failed> {
        let changes = || units.iter().flat_map(|(_, unit)| &unit.changes);
        let deletes_all = changes().any(|change| change.is_any(&["FLUSHALL", "FLUSHDB"]));
        if self.feeds.len() > 1 && changes().any(|change| change.is_any(&OF_MOVING_SLOTS)) {
            return Err(Failed::Again(SLOTS_MOVE));
        } else if self.feeds.len() > 1 && deletes_all {
            return Err(Failed::Again(EMPTIED));
        } else if self.job.how.existing == Existing::Keep && changes().any(reaches_everything) {
            return Ok(Some(
                "it would also delete or move what was in the cluster before".into(),
            ));
        }
        for change in changes().filter(|change| change.is("FUNCTION")) {
            if let Some(why) = self.change_functions(change).await? {
                return Ok(Some(why));
            }
        }
        let mut applied: Vec<_> = self.feeds.iter().map(|feed| feed.applied).collect();
        for (number, unit) in units {
            applied[*number] = (unit.end, unit.database);
        }
        let databases: BTreeSet<u16> = changes().flat_map(Change::databases).collect();
        let room = self.make_room(&databases).await?;
        let databases = &self.masters.databases | &databases;
        let commands = self.commands(room.iter().chain(changes()), &databases);
        if !commands.is_empty() {
            let place = |&(offset, database)| Progress::Changes { offset, database };
            let masters = Masters {
                each: applied.iter().map(place).collect(),
                databases,
                may_drift: self.masters.may_drift || changes().any(Change::may_drift),
            };
            let mark = Mark {
                place: Progress::Masters(masters.clone()),
                lacks: self.job.lacks(),
                ..self.mark.clone()
            };
            if let Some(why) = self.transact(&commands, mark).await? {
                return Ok(Some(why));
            }
            self.masters = masters;
        }
        for (feed, applied) in self.feeds.iter_mut().zip(applied) {
            feed.applied = applied;
        }
        if self.mark.releasing {
            let now = self.job.now();
            for change in changes() {
                self.lapses.applied(change, now);
                self.changed.note(change);
            }
        }
        Ok(None)
    }

    /// The changes that empty databases which the source uses for the first time, as the user has chosen for the others.
    async fn make_room(&self, databases: &BTreeSet<u16>) -> Result<Vec<Change>, Failed> {
        let mut flushes = Vec::new();
        for &database in databases.difference(&self.masters.databases) {
            // Without the mark.
            let size = begin::size(self.job, database)
                .await?
                .saturating_sub(u64::from(database == 0));
            match self.job.how.existing {
                _ if size == 0 => {}
                Existing::Keep => {}
                Existing::Replace => flushes.push(Change {
                    database,
                    command: command(&["FLUSHDB"]),
                }),
                Existing::Refuse => {
                    return Err(Failed::told(format!(
                        "the old server has begun to use database {database}, in which the cluster has {size} keys. Go on with --replace to \
                         delete them, or with --merge to keep them"
                    )));
                }
            }
        }
        Ok(flushes)
    }

    /// The commands of a transaction, which ends in database 0, where the mark is. `imported` are the databases that the source uses.
    fn commands<'c>(
        &self,
        changes: impl Iterator<Item = &'c Change>,
        imported: &BTreeSet<u16>,
    ) -> Vec<Vec<Bytes>> {
        let select = |database: u16| command(&["SELECT", &database.to_string()]);
        let (mut all, mut selected) = (Vec::new(), 0);
        for change in changes.filter(|change| !change.is("FUNCTION") && !self.is_of_queue(change)) {
            if change.is("FLUSHALL") {
                // The cluster's other databases stay.
                for &database in imported {
                    all.extend([select(database), command(&["FLUSHDB"])]);
                    selected = database;
                }
                continue;
            }
            if change.is("SWAPDB") {
                // The mark must not go to the other database.
                all.extend([select(0), command(&["DEL", mark::NAME])]);
                selected = 0;
            }
            if change.database != selected {
                all.push(select(change.database));
                selected = change.database;
            }
            for mut words in translated(change) {
                if !self.mark.releasing {
                    hold(&mut words, self.mark.held);
                }
                all.push(words);
            }
        }
        if selected != 0 {
            all.push(select(0));
        }
        all
    }

    /// Whether a change edits a stream that was copied at the switch. It counts as a write, so the stream is copied again.
    fn is_of_queue(&self, change: &Change) -> bool {
        let is_copied = |(database, key): (u16, &Bytes)| self.queues.contains(&(database, key.clone()));
        !self.queues.is_empty() && !change.is("DEL") && change.keys().into_iter().any(is_copied)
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

    /// Executes commands and moves the mark, if it is where this import has left it. Returns why the cluster refuses a command, in which
    /// case nothing has happened.
    pub(super) async fn transact(
        &mut self,
        commands: &[Vec<Bytes>],
        mark: Mark,
    ) -> Result<Option<String>, Failed> {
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
    let key = change
        .keys()
        .first()
        .map(|&(_, key)| key)
        .or(change.command.get(1));
    let key = key.map_or(&b""[..], |key| &key[..]);
    format!("{} ({})", name.unwrap_or_default(), shown(change.database, key))
}

/// Whether a change deletes or moves more than the source has written.
fn reaches_everything(change: &Change) -> bool {
    let flushes = || {
        change
            .command
            .iter()
            .any(|word| word.eq_ignore_ascii_case(b"FLUSH"))
    };
    change.is_any(&["FLUSHALL", "FLUSHDB", "SWAPDB"]) || change.is("FUNCTION") && flushes()
}
