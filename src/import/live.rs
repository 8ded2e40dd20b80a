//! Imports from a source that runs: as a replica of each master, or key by key where they forbid that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

use super::census::{self, Census};
use super::compare::{self, Counts};
use super::follow::{Follower, HELD_MS, SHIFT};
use super::job::{Existing, Failed, Follow, Job};
use super::mark::{Mark, Masters, Progress};
use super::replica::{self, News};
use super::source::{Master, Server, Source};
use super::spool::Spool;
use super::{begin, lineage, scan, store};

const OTHER_SERVER: &str = "the interrupted import was of another server, or this one has restarted since";
const OTHER_DATA: &str = "the interrupted import in the cluster was begun by an earlier release, with other slots, or with another --dir";

/// Imports all databases of what runs at an address, and then follows its changes if the user wants so. `master` chooses among those of a
/// Sentinel.
///
/// # Errors
/// The import is not complete. What it has written stays, and the next one goes on from there if it can.
pub async fn from_server(server: &Server, master: Option<&str>, job: &Job<'_>) -> Result<(), Failed> {
    loop {
        let mut source = job.unless_stopped(Box::pin(Source::find(server, master))).await?;
        if let Some(description) = source.description() {
            job.show.say(&description);
        }
        match Box::pin(from_source(&mut source, job)).await {
            // Not during the switch, which the user must be able to call off.
            Err(Failed::Again(why)) if job.how.existing == Existing::Replace && !job.is_asked(1) => {
                job.show.say(&format!("{why}: beginning again"));
                begin::discard(job).await?;
            }
            outcome => return outcome,
        }
    }
}

async fn from_source(source: &mut Source, job: &Job<'_>) -> Result<(), Failed> {
    if job.how.follow != Follow::No {
        job.unless_stopped(Box::pin(source.begin_to_follow())).await?;
    }
    if !job.how.scans {
        match Box::pin(as_replica(source, job)).await {
            Err(Failed::NoReplicas(why)) if job.how.follow == Follow::No => {
                job.show
                    .say(&format!("the old server accepts no replica ({why})"));
            }
            outcome => return outcome,
        }
    }
    job.unless_stopped(Box::pin(scan::run(source, job))).await
}

async fn as_replica(source: &mut Source, job: &Job<'_>) -> Result<(), Failed> {
    let spools = Spool::open_all(&job.how.folder, source.masters.len())?;
    let spools: Vec<Arc<Spool>> = spools.into_iter().map(Arc::new).collect();
    let mut receivers = JoinSet::new();
    let (is_new, before) = (spools[0].received().is_none(), Mark::read(&job.target).await?);
    let outcome = async {
        let copy = async {
            Box::pin(lineage::meet(source, before.as_ref().filter(|_| !is_new), job)).await?;
            let further = goes_on(source, &spools, job).await?;
            let news = receive(source, &spools, further, &mut receivers, job).await?;
            Ok((write(source, &spools, further, job).await?, news))
        };
        let ((mark, censuses), news) = job.unless_stopped(Box::pin(copy)).await?;
        if job.how.follow == Follow::No {
            return job
                .unless_stopped(Box::pin(end(source, &spools, &censuses, job)))
                .await;
        }
        let spools = spools.iter().map(Arc::as_ref).zip(news);
        Follower::new(job, source, spools, mark).await?.run().await
    };
    let outcome = Box::pin(outcome).await;
    // Waits until the tasks have ended and no longer use the folder.
    receivers.shutdown().await;
    // The next run would take the dumps of a refused import for those of the one in the cluster.
    let is_refused =
        is_new && before.is_some() && Mark::read(&job.target).await.is_ok_and(|now| now == before);
    if outcome.is_ok() || is_refused {
        for spool in spools.into_iter().rev().filter_map(Arc::into_inner) {
            spool.remove()?;
        }
    }
    outcome
}

/// Whether an interrupted import has left what these masters have sent.
///
/// # Errors
/// It has left what others have sent.
async fn goes_on(source: &mut Source, spools: &[Arc<Spool>], job: &Job<'_>) -> Result<bool, Failed> {
    if spools[0].received().is_none() || Mark::read(&job.target).await?.is_none() {
        return Ok(false);
    }
    for (master, spool) in spools.iter().enumerate() {
        let position = source.end_of(master).await?;
        if !spool
            .received()
            .is_some_and(|(history, _)| position.continues(&history))
        {
            return Err(Failed::Again(OTHER_SERVER));
        }
    }
    Ok(true)
}

/// Takes the dumps of all masters at the same time, unless the import goes `further`. If it follows, `receivers` get a task for the
/// changes of each master, and their news are returned.
async fn receive(
    source: &mut Source,
    spools: &[Arc<Spool>],
    further: bool,
    receivers: &mut JoinSet<()>,
    job: &Job<'_>,
) -> Result<Vec<watch::Receiver<News>>, Failed> {
    let follows = job.how.follow != Follow::No;
    if further && !follows {
        return Ok(Vec::new());
    }
    if !further && !source.is_quorate() {
        spare_disks(source).await?;
    }
    job.show.state("waiting for the old server");
    let (bytes, receivers) = (Cell::new(0), Mutex::new(receivers));
    let received = |part: usize| {
        bytes.set(bytes.get() + part);
        job.show.state(&format!("receiving: {} MiB", bytes.get() >> 20));
    };
    // Otherwise it would record its changes for some minutes.
    let only_dump = !follows && source.is_quorate();
    let receive = async |(master, spool): (&Master, &Arc<Spool>)| {
        let link = if further {
            replica::go_on(&master.server, spool).await?
        } else {
            replica::start(&master.server, spool, only_dump, &received).await?
        };
        let (news, heard) = watch::channel(News {
            received: spool.received().map_or(0, |(_, offset)| offset),
            ..News::default()
        });
        // Otherwise the connection ends here, and with it what the server would send.
        if follows {
            let follow = replica::follow(master.server.clone(), Arc::clone(spool), link, news);
            receivers.lock().spawn(follow);
        }
        Ok::<_, Failed>(heard)
    };
    let news = try_join_all(source.masters.iter().zip(spools).map(&receive)).await?;
    if !further && !source.is_quorate() {
        // The dumps are of different moments, so a key that has moved meanwhile may be in none of them.
        source.look_again().await?;
    }
    Ok(news)
}

/// Refuses to make a master write a dump that it would load at its next start, when its data has long changed.
async fn spare_disks(source: &mut Source) -> Result<(), Failed> {
    for master in &mut source.masters {
        if master.old.would_keep_dump().await? {
            return Err(Failed::told(format!(
                "the old server {} saves no data, but would keep the dump for this import on its disk and load it at its next start. Send \
                 it CONFIG SET repl-diskless-sync yes, or import with --scan",
                master.server.address()
            )));
        }
    }
    Ok(())
}

/// The number of keys in each database, over all dumps.
fn keys_of(censuses: &[Census]) -> BTreeMap<u16, u64> {
    let mut all = BTreeMap::new();
    for (&database, keys) in censuses.iter().flat_map(|census| &census.keys) {
        *all.entry(database).or_default() += keys;
    }
    all
}

/// Finds out how far the import is, or begins it.
async fn begin(source: &Source, censuses: &[Census], further: bool, job: &Job<'_>) -> Result<Mark, Failed> {
    let each = source.masters.iter().zip(censuses);
    let each: Vec<_> = each
        .map(|(master, census)| (&master.slots, &census.from))
        .collect();
    let bytes: u64 = censuses.iter().map(|census| census.bytes).sum();
    let sum = xxh3_64(format!("{each:?}").as_bytes());
    let from = format!("a server that has sent {bytes} bytes with the checksum {sum:016x}");
    if further
        && Mark::read(&job.target)
            .await?
            .is_none_or(|found| found.from != from)
    {
        return Err(Failed::Again(OTHER_DATA));
    }
    let databases: Vec<u16> = keys_of(censuses).into_keys().collect();
    let first = Progress::Dump {
        position: 0,
        database: 0,
    };
    let masters = Masters {
        each: vec![first; censuses.len()],
        databases: databases.iter().copied().collect(),
        may_drift: censuses.iter().any(|census| census.facts.has_expiring_fields),
    };
    let follows = job.how.follow != Follow::No;
    let new = Mark {
        held: match (follows, source.is_quorate()) {
            (false, _) => 0,
            (true, false) => job.now() + HELD_MS,
            (true, true) => SHIFT,
        },
        lacks_queues: follows && source.is_quorate() && !source.is_native(),
        lineage: source.lineage,
        followed: follows.then(|| super::follow::followed(source, None)),
        ..Mark::new(from, Progress::Masters(masters))
    };
    let mark = begin::at(job, &databases, new).await?;
    if mark.releasing {
        Err(Failed::Again("the interrupted import was about to end"))
    } else if follows && mark.held == 0 {
        Err(Failed::Again(
            "the interrupted import didn't follow the old server",
        ))
    } else if !follows && mark.held != 0 {
        Err(Failed::told(
            "the interrupted import was to follow the old server's changes: add --follow or --until-caught-up",
        ))
    } else {
        // With `--merge` the cluster has data of its own, whose clients go on.
        if follows && job.how.existing != Existing::Keep {
            begin::refuse_writes(job).await?;
        }
        Ok(mark)
    }
}

/// The place of one master in that of a mark.
fn place_of(place: &mut Progress, master: usize) -> Option<&mut Progress> {
    match place {
        Progress::Masters(masters) => masters.each.get_mut(master),
        _ => None,
    }
}

/// Checks all dumps, and writes them into the cluster.
async fn write(
    source: &Source,
    spools: &[Arc<Spool>],
    further: bool,
    job: &Job<'_>,
) -> Result<(Mark, Vec<Census>), Failed> {
    let mut censuses = Vec::new();
    for (master, spool) in source.masters.iter().zip(spools) {
        censuses.push(match census::take(&spool.dump(), &master.slots, job).await {
            // It was found to be right when the import began.
            Err(Failed::Told(_)) if further => Err(Failed::Again(OTHER_DATA)),
            census => census,
        });
    }
    // Only now, so that the user hears what each dump has that can't be taken.
    let censuses: Vec<Census> = censuses.into_iter().collect::<Result<_, _>>()?;
    let mut mark = begin(source, &censuses, further, job).await?;
    for (number, (spool, census)) in spools.iter().zip(&censuses).enumerate() {
        store::dump(&spool.dump(), census, job, &mut mark, |place| {
            place_of(place, number)
        })
        .await?;
        if let Some(place @ Progress::Dump { .. }) = place_of(&mut mark.place, number) {
            *place = Progress::Changes {
                offset: spool.begin(),
                database: census.facts.selected,
            };
            mark.lacks = job.lacks();
            mark.write(&job.target).await?;
        }
    }
    Ok((mark, censuses))
}

/// Whether all masters say that nothing has happened since their dumps.
async fn is_unchanged(source: &mut Source, spools: &[Arc<Spool>]) -> bool {
    for (master, spool) in source.masters.iter_mut().zip(spools) {
        let (Ok(now), Some((history, _))) = (master.old.position().await, spool.received()) else {
            return false;
        };
        if !now.is_in(&history) || now.offset != Some(spool.begin()) {
            return false;
        }
    }
    // Its offset doesn't count changes unless it has replicas, and then only a little later.
    !source.is_quorate()
}

/// Ends an import that doesn't follow. It is compared with the source itself, unless that has changed since its dumps.
async fn end(
    source: &mut Source,
    spools: &[Arc<Spool>],
    censuses: &[Census],
    job: &Job<'_>,
) -> Result<(), Failed> {
    let keys = keys_of(censuses);
    if is_unchanged(source, spools).await {
        let compared = async {
            compare::with_source(source, job).await?;
            let counts = Counts::take(source.sizes().await?, keys.keys().copied(), source, job).await?;
            counts.check(job).map(|()| counts)
        };
        let compared = compared.await;
        if is_unchanged(source, spools).await {
            let counts = compared?;
            begin::end(job).await?;
            counts.tell(job);
            return Ok(());
        }
    }
    job.show.say(
        "the old server may have changed since its dump, so the cluster is compared with the dump. It lacks later changes: --follow takes \
         them over",
    );
    let paths: Vec<_> = spools.iter().map(|spool| spool.dump()).collect();
    let files = paths.iter().zip(censuses);
    let files: Vec<_> = files
        .map(|(path, census)| (path.as_path(), census.bytes, 0))
        .collect();
    compare::with_files(&files, keys.values().sum(), job).await?;
    begin::end(job).await?;
    compare::sizes(job, keys.into_iter().collect(), "in the file").await?;
    Ok(())
}
