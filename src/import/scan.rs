//! Reads a source key by key, where replicas are forbidden. The keys are those of no single moment, and later changes are not seen.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame as Reply;

use super::compare::{self, Counts};
use super::job::{Failed, Job, Unit, shown};
use super::mark::{self, Mark, Progress};
use super::source::{Old, Source, Walk};
use super::store::Writes;
use super::target::command;
use super::{begin, lineage};

/// The cursors of the old process would skip keys.
const RESTARTED: &str = "the old server has restarted";

pub(crate) async fn run(source: &mut Source, job: &Job<'_>) -> Result<(), Failed> {
    job.show.say(
        "reading key by key. Changes that clients make at the old server meanwhile may be missing here: let them stop writing there first",
    );
    Box::pin(lineage::meet(source, None, job)).await?;
    let from = processes(source).await?;
    // Not later, since a key that expires may be gone there a moment before it is here.
    let sizes = source.sizes().await?;
    let mut walk = Walk::new(source).await?;
    let databases = walk.databases();
    let first = Progress::Scan {
        master: 0,
        database: 0,
        cursor: "0".into(),
    };
    let mut mark = begin::at(job, &databases, Mark::new(from, first)).await?;
    if source.lineage.is_some() && !mark.is_native() {
        mark.lineage = source.lineage;
        mark.write(&job.target).await?;
    }
    walk.go_to(&mark.place);
    for master in &mut source.masters {
        libraries(job, &mut master.old).await?;
    }
    job.show.step("importing", walk.whole, Unit::Keys);
    let mut seen = 0;
    while let Some(keys) = walk.page(source).await? {
        seen += keys.len() as u64;
        copy(keys, source, job).await?;
        job.show.done(seen);
        if let Some(place) = walk.place() {
            (mark.place, mark.lacks) = (place, job.lacks());
            mark.write(&job.target).await?;
        }
    }
    source.look_again().await?;
    if processes(source).await? != mark.from {
        return Err(Failed::Again(RESTARTED));
    }
    compare::with_source(source, job).await?;
    let counts = Counts::take(sizes, databases, source, job).await?;
    counts.check(job)?;
    begin::end(job).await?;
    counts.tell(job);
    Ok(())
}

/// Tells the processes of this source from all others, also from later ones at the same addresses.
async fn processes(source: &mut Source) -> Result<String, Failed> {
    let mut all = Vec::new();
    for master in &mut source.masters {
        let run = master.old.run().await?;
        all.push(format!(
            "the server {} with the run id {run}",
            master.server.address()
        ));
    }
    Ok(all.join(", "))
}

async fn libraries(job: &Job<'_>, old: &mut Old) -> Result<(), Failed> {
    let replies = old.ask(&[command(&["FUNCTION", "DUMP"])]).await?;
    match replies.first() {
        Some(Reply::BulkString(payload)) => super::libraries::restore(job, payload).await,
        // Servers before Redis 7 have no functions.
        Some(Reply::Error(why)) if !why.contains("unknown command") => {
            job.leave_out(format!("libraries of functions: {why}"))
        }
        _ => Ok(()),
    }
}

/// Reads keys from the source and writes them to the cluster. Those that the source no longer has are deleted.
pub(crate) async fn copy(
    keys: impl IntoIterator<Item = (u16, Bytes)>,
    source: &mut Source,
    job: &Job<'_>,
) -> Result<(), Failed> {
    let mut writes = Writes::new(job, 0);
    let mut place = 0;
    for batch in source.batches(keys) {
        let old = &mut source.masters[batch.master].old;
        let mut deletions = Vec::new();
        for entry in old.entries(batch.database, &batch.keys, || job.now()).await? {
            place += 1;
            match &entry.payload {
                Ok(payload) if payload.is_empty() => {
                    if !mark::is_it(batch.database, &entry.key) {
                        deletions.push(command(&[&b"DEL"[..], &entry.key]));
                    }
                }
                Ok(_) => writes.add((place, batch.database), entry).await?,
                Err(why) => job.leave_out(format!("{}: {why}", shown(batch.database, &entry.key)))?,
            }
        }
        if !deletions.is_empty() {
            job.target.execute(batch.database, &deletions).await?;
        }
    }
    writes.finish().await
}
