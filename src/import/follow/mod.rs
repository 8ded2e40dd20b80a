//! Follows the changes of all masters of a source, until the switch.

mod apply;
mod changes;
mod feed;
mod hold;
mod lag;
mod lapses;
mod switch;
mod translate;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_all;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::job::{Failed, Follow, Job};
use super::lineage::{self, VERSION_ASKED};
use super::mark::{Mark, Masters, Progress};
use super::replica::{LOST, News};
use super::source::Source;
use super::spool::Spool;
use crate::client::Client;
use feed::Feed;
pub(crate) use hold::{HELD_MS, Release, SHIFT, held_until, scanned};
pub(crate) use lag::followed;
use lapses::Lapses;
use switch::Changed;

/// How often to look how far the import is behind, and pause before something is tried again.
const TICK: Duration = Duration::from_secs(1);
/// How long to wait for a master whose changes are needed. A failover takes 15 to 30 s with Redis's defaults.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) struct Follower<'a> {
    job: &'a Job<'a>,
    source: &'a mut Source,
    /// One for each master.
    feeds: Vec<Feed<'a>>,
    client: Client,
    /// The mark as it is in the cluster, and its place.
    mark: Mark,
    masters: Masters,
    lapses: Lapses,
    changed: Changed,
    pending: lag::Pending,
    /// The streams that were copied at the switch for their delayed entries or dead letters. Later changes may be in them already.
    queues: BTreeSet<(u16, Bytes)>,
}

impl<'a> Follower<'a> {
    /// Goes on at the mark, which is at a place in the changes of each master.
    pub(crate) async fn new(
        job: &'a Job<'_>,
        source: &'a mut Source,
        spools: impl Iterator<Item = (&'a Spool, watch::Receiver<News>)>,
        mark: Mark,
    ) -> Result<Follower<'a>, Failed> {
        let Progress::Masters(masters) = mark.place.clone() else {
            return Err(Failed::told("this import was begun in another way"));
        };
        let feeds = spools.zip(&masters.each);
        let feeds = feeds.map(|((spool, news), place)| Feed::new(spool, news, place));
        Ok(Follower {
            job,
            source,
            feeds: feeds.collect::<Result<_, _>>()?,
            // One of its own: a refused transaction may leave a connection in another database.
            client: job.target.client(0).await?.select(0).await?,
            mark,
            masters,
            lapses: Lapses::default(),
            changed: Changed::default(),
            pending: Vec::new(),
            queues: BTreeSet::new(),
        })
    }

    /// Catches up, follows further if the user wants so, and completes the import.
    pub(crate) async fn run(&mut self) -> Result<(), Failed> {
        let job = self.job;
        Box::pin(self.store_version()).await?;
        let began = job.now();
        job.unless_stopped(Box::pin(self.catch_up())).await?;
        if job.how.follow == Follow::UntilStopped {
            Box::pin(self.note_complete(began)).await?;
            job.show
                .say("caught up, and following the changes. Ctrl-C prepares the switch");
            self.stay(1).await?;
        }
        Box::pin(self.prepare()).await?;
        if job.how.follow == Follow::UntilStopped {
            job.show
                .say("ready for the switch. Stop all writes to the old server, then press Ctrl-C again");
            self.stay(2).await?;
        }
        Box::pin(self.finish()).await
    }

    /// Applies all changes that the masters have made so far.
    async fn catch_up(&mut self) -> Result<(), Failed> {
        for number in 0..self.feeds.len() {
            let mut since = Instant::now();
            loop {
                let before = self.feeds[number].applied;
                let why = match self.reach(number).await? {
                    Ok(()) => break,
                    Err(why) => why,
                };
                if self.feeds[number].applied != before {
                    since = Instant::now();
                } else if since.elapsed() >= TIMEOUT {
                    return Err(self.unsure(&why).await);
                }
                self.job.show.state(&why);
                self.look_again().await?.unwrap_or_default();
            }
        }
        Ok(())
    }

    /// Asks a master where its history ends, and applies changes up to there. The inner error says why that isn't possible at the moment.
    async fn reach(&mut self, number: usize) -> Result<Result<(), String>, Failed> {
        let goal = match self.source.end_of(number).await {
            Ok(goal) => goal,
            Err(e)
                if e.kind() == ErrorKind::PermissionDenied
                    || e.kind() == ErrorKind::ConnectionRefused && !self.source.fails_over() =>
            {
                return Err(self.unsure(&e.to_string()).await);
            }
            Err(e) => {
                self.follow_for(TICK).await?;
                return Ok(Err(e.to_string()));
            }
        };
        let mut moved = Instant::now();
        while !self.feeds[number].has_reached(&goal) {
            let before = self.feeds[number].applied.0;
            if !self.advance().await? {
                self.wait(TICK).await?;
            }
            let applied = self.feeds[number].applied.0;
            if applied != before {
                moved = Instant::now();
            } else if moved.elapsed() >= TICK {
                let broken = self.feeds[number].news.borrow().broken.clone();
                return Ok(Err(
                    broken.unwrap_or("the old server doesn't send its last changes".into())
                ));
            }
            self.tell(goal.offset.unwrap_or(0).saturating_sub(applied));
        }
        Ok(Ok(()))
    }

    /// Applies the changes that are here, and returns the error for a source that can't tell whether they are all.
    async fn unsure(&mut self, why: &str) -> Failed {
        self.keep_up().await.err().unwrap_or(Failed::told(format!(
            "{why}. The cluster has the changes that were received, but later ones may be missing"
        )))
    }

    /// As [`Source::look_again`]. The inner error may pass.
    async fn look_again(&mut self) -> Result<Result<(), String>, Failed> {
        match self.source.look_again().await {
            Err(Failed::Told(why)) => Ok(Err(why)),
            looked => looked.map(Ok),
        }
    }

    /// Applies the changes that are here by now. A busy server always sends more.
    async fn keep_up(&mut self) -> Result<(), Failed> {
        let goals: Vec<u64> = self
            .feeds
            .iter()
            .map(|feed| feed.news.borrow().received)
            .collect();
        let is_behind = |feeds: &[Feed<'_>]| {
            feeds
                .iter()
                .zip(&goals)
                .any(|(feed, &goal)| feed.applied.0 < goal)
        };
        while is_behind(&self.feeds) && self.advance().await? {}
        Ok(())
    }

    /// Applies changes as they come, for a while.
    async fn follow_for(&mut self, time: Duration) -> Result<(), Failed> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            if !self.advance().await? {
                self.wait(end.saturating_duration_since(Instant::now())).await?;
            }
        }
        Ok(())
    }

    /// Applies changes as they come, until the user has asked for an end so often.
    async fn stay(&mut self, times: u32) -> Result<(), Failed> {
        let job = self.job;
        let (mut looked, mut asked) = (Instant::now(), Instant::now());
        while !job.is_asked(times) {
            if !self.advance().await? {
                tokio::select! {
                    waited = self.wait(TICK) => waited?,
                    () = job.asked(times) => {}
                }
            }
            if looked.elapsed() >= TICK {
                // A master that is away only shows in the state, since it may come back.
                if self.look_again().await?.is_ok() && asked.elapsed() >= VERSION_ASKED {
                    Box::pin(self.renew_version()).await?;
                    asked = Instant::now();
                }
                let (now, mut behind, mut ends) = (job.now(), 0, Vec::new());
                for (master, feed) in self.feeds.iter().enumerate() {
                    let end = self.source.near_end_of(master).await.ok();
                    let offset = end.as_ref().and_then(|end| end.offset);
                    behind += offset.unwrap_or(0).saturating_sub(feed.applied.0);
                    ends.push(end);
                }
                self.tell(behind);
                Box::pin(self.note_ends(now, ends.into_iter().collect())).await?;
                looked = Instant::now();
            }
        }
        Ok(())
    }

    /// Asks a Quorate for its version, and stores that in the mark.
    async fn renew_version(&mut self) -> Result<(), Failed> {
        if let Some(known) = &mut self.source.lineage {
            lineage::warn_of_own_state(&mut self.source.masters[0].old, self.job).await;
            known.version = lineage::version(&mut self.source.masters[0].old, self.job).await;
        }
        self.store_version().await
    }

    /// Without a new version, the mark keeps the earlier one.
    async fn store_version(&mut self) -> Result<(), Failed> {
        let lineage = self.source.lineage.filter(|lineage| lineage.version.is_some());
        if lineage.is_none() || lineage == self.mark.lineage {
            return Ok(());
        }
        let mark = Mark {
            lineage,
            ..self.mark.clone()
        };
        let refused = self.transact(&[], mark).await?;
        refused.map_or(Ok(()), |why| Err(Failed::Told(why)))
    }

    fn tell(&self, behind: u64) {
        let broken = self
            .feeds
            .iter()
            .find_map(|feed| feed.news.borrow().broken.clone());
        self.job.show.state(&match broken {
            Some(why) => format!("{behind} bytes behind; no connection: {why}"),
            None => format!("{behind} bytes behind"),
        });
    }

    /// Waits for more changes, but no longer than this.
    async fn wait(&mut self, most: Duration) -> Result<(), Failed> {
        let news = self.feeds.iter_mut().map(|feed| Box::pin(feed.news.changed()));
        match timeout(most, select_all(news)).await {
            Ok((Err(_), ..)) => Err(Failed::Again(LOST)),
            _ => Ok(()),
        }
    }
}
