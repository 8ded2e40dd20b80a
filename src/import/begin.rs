//! Makes room in the cluster for an import, or finds out where an interrupted one goes on; and ends it.

use super::job::{Existing, Failed, Job};
use super::lineage;
use super::mark::{self, Mark, Progress};
use super::target::no_such_database;
use crate::client::Error;

/// Returns how far the import is. `new` is the mark of one that hasn't begun.
pub(crate) async fn at(job: &Job<'_>, databases: &[u16], new: Mark) -> Result<Mark, Failed> {
    if let Some(found) = Mark::read(&job.target).await? {
        if found.from == new.from {
            job.show.say("an import was interrupted: going on with it");
            if found.lacks {
                job.leave_out("what the interrupted import has listed".into())?;
            }
            return Ok(found);
        }
        if found.held != 0 && job.how.existing != Existing::Replace {
            return Err(Failed::told(format!(
                "the cluster has a part of another import, of {}, whose keys don't have their true expiry yet. Go on with that one, with its \
                 --dir, or add --replace to delete what is there",
                found.from
            )));
        }
        if job.how.existing == Existing::Refuse {
            return Err(Failed::told(format!(
                "the cluster has a part of another import, of {}. Go on with that one, or add --replace to delete what is there, or --merge \
                 to keep it",
                found.from
            )));
        }
        discard(job).await?;
    }
    make_room(job, databases).await?;
    new.write(&job.target).await?;
    Ok(new)
}

/// The number of keys in a database that the import needs.
pub(crate) async fn size(job: &Job<'_>, database: u16) -> Result<u64, Failed> {
    match job.target.size(database).await {
        Err(error) if no_such_database(&error) => Err(Failed::told(format!(
            "the cluster has no database {database}. Raise `databases` in its config file, and restart the nodes one by one"
        ))),
        size => Ok(size?),
    }
}

async fn make_room(job: &Job<'_>, databases: &[u16]) -> Result<(), Failed> {
    let mut full = Vec::new();
    for &database in databases {
        let size = size(job, database).await?;
        match job.how.existing {
            _ if size == 0 => {}
            Existing::Refuse => full.push(format!("database {database} has {size} keys")),
            Existing::Replace => {
                let client = job.target.client(database).await?;
                client.command(&["FLUSHDB"], true).await?;
                job.target.delete_reserved(database).await?;
            }
            Existing::Keep => {}
        }
    }
    if full.is_empty() {
        return Ok(());
    }
    Err(Failed::told(format!(
        "the cluster isn't empty: {}. Add --replace to delete them first, or --merge to keep those that the import doesn't have",
        full.join(", ")
    )))
}

/// Gives up an interrupted import. With `--replace`, empties the databases that it has written to, since the next one may not have them.
pub(crate) async fn discard(job: &Job<'_>) -> Result<(), Failed> {
    if job.how.existing == Existing::Replace
        && let Some(Progress::Masters(masters)) = Mark::read(&job.target).await?.map(|mark| mark.place)
    {
        // The mark is in database 0, and goes last.
        let databases: Vec<u16> = masters.databases.into_iter().rev().collect();
        make_room(job, &databases).await?;
    }
    // A standby stays one, since another import follows.
    remove_mark(job, false).await
}

/// Has the cluster refuse the writes of its clients until the import ends. They would mix with the changes of the source.
pub(crate) async fn refuse_writes(job: &Job<'_>) -> Result<(), Failed> {
    match set_standby("YES", job).await {
        Err(Error::Invalid(why)) if why.starts_with("NOPERM") => Err(Failed::told(format!(
            "cannot have the cluster refuse writes while it follows: {why}. Give the user +quorate|backup"
        ))),
        Err(Error::Invalid(why)) => {
            job.show.say(&format!(
                "warning: the cluster takes writes while it follows. To have it refuse them, finalize its upgrade to 0.5.0, and restart \
                 the import. It says: {why}"
            ));
            Ok(())
        }
        set => Ok(set?),
    }
}

async fn set_standby(answer: &str, job: &Job<'_>) -> Result<(), Error> {
    let words = ["QUORATE", "BACKUP", "STANDBY", answer];
    job.target.client(0).await?.command(&words, false).await.map(drop)
}

/// Marks the import as complete.
pub(crate) async fn end(job: &Job<'_>) -> Result<(), Failed> {
    remove_mark(job, true).await
}

/// The mark goes last, so that an interrupted end can be repeated. Clients write only when tokens have risen.
async fn remove_mark(job: &Job<'_>, takes_writes: bool) -> Result<(), Failed> {
    if let Some(found) = Mark::read(&job.target).await? {
        Box::pin(lineage::take_over(&found, job)).await?;
    }
    if takes_writes {
        match set_standby("NO", job).await {
            // A node of 0.4.0, or a user without the right. If the cluster is a standby nevertheless, it refuses the `DEL`.
            Ok(()) | Err(Error::Invalid(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    job.target.client(0).await?.del(&[mark::NAME]).await?;
    Ok(())
}
