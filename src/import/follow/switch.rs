//! Prepares the switch and completes it, and checks the cluster against the source on the way.
//!
//! Keys are compared while clients still write. A key for which no change arrives between two moments at which the import has caught up was
//! the same on both sides all that time, so a difference in it is real. The other keys are compared at the switch, when nobody writes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::changes::Change;
use super::hold::Release;
use super::{Follower, TICK, TIMEOUT};
use crate::import::compare::{Choice, Counts, Difference, SAMPLE, Sample};
use crate::import::job::{Check, Existing, Failed, Follow, Unit};
use crate::import::mark::Mark;
use crate::import::source::Walk;
use crate::import::{begin, scan};

/// For so long no client may have written before the last comparison begins.
const QUIET: Duration = Duration::from_millis(250);

const STILL_WRITTEN: &str = "clients still write to the old server";

/// What has changed since the comparison began.
#[derive(Default)]
pub(crate) struct Changed {
    /// `None`: nothing is compared.
    choice: Option<Choice>,
    /// Chosen keys that were changed.
    keys: BTreeSet<(u16, Bytes)>,
    /// The number of `keys` from which on no more are noted.
    most: Option<usize>,
    /// Whether a whole database was changed.
    has_all: bool,
    /// Changes that clients must have made. A server deletes by itself what has expired, and Sentinels publish all the time.
    writes: u64,
}

impl Changed {
    pub(crate) fn note(&mut self, change: &Change) {
        self.writes += u64::from(!change.is_any(&["DEL", "UNLINK", "HDEL", "PUBLISH", "SPUBLISH"]));
        self.has_all |= change.is_any(&["FLUSHALL", "FLUSHDB", "SWAPDB"]);
        if change.may_drift() {
            (self.choice, self.most) = (Some(Choice::ALL), None);
        }
        let has_room = self.most.is_none_or(|most| self.keys.len() < most);
        if let Some(choice) = self.choice.filter(|_| has_room) {
            let chosen = change.keys().into_iter().filter(|(_, key)| choice.has(key));
            self.keys
                .extend(chosen.map(|(database, key)| (database, Bytes::copy_from_slice(key))));
        }
    }
}

/// Keys that may be wrong although all changes were applied. All keys are then compared, and those of them that differ are copied again.
#[derive(Clone, Copy)]
struct Suspects {
    /// Fields may have expired here before a change for their hash came, and floats in documents may differ.
    drifting: bool,
    /// With `--merge`, a change that creates a key at the source may have found one of the cluster's own.
    all: bool,
    /// Streams lack their delayed entries and settings for dead letters. They are found without a comparison.
    queues: bool,
}

impl Suspects {
    fn any(self) -> bool {
        self.drifting || self.all
    }

    fn include(self, difference: &Difference) -> bool {
        self.all || self.drifting && difference.may_drift || self.queues && difference.is_queue
    }
}

impl Follower<'_> {
    fn suspects(&self) -> Suspects {
        Suspects {
            drifting: self.masters.may_drift,
            all: self.job.how.existing == Existing::Keep,
            queues: self.mark.lacks_queues,
        }
    }

    /// Gives the keys their true expiry, and compares them.
    pub(super) async fn prepare(&mut self) -> Result<(), Failed> {
        // An import that fails before this can go on.
        self.catch_up().await?;
        self.confirm().await?;
        Box::pin(self.renew_version()).await?;
        let mark = Mark {
            releasing: true,
            ..self.mark.clone()
        };
        if let Some(why) = self.transact(&[], mark).await? {
            return Err(Failed::Told(why));
        }
        self.job.show.say("giving the keys their true expiry");
        let mut release = Release::new(self.mark.held);
        while !release.page(self.job, self.source, &mut self.lapses).await? {
            // A Quorate stops its writes to tell where its history ends. Its changes name expiries, and move none to another key.
            if self.source.is_quorate() {
                self.keep_up().await?;
            } else {
                self.catch_up().await?;
            }
        }
        self.compare().await
    }

    async fn compare(&mut self) -> Result<(), Failed> {
        let job = self.job;
        let mut walk = Walk::new(self.source).await?;
        let suspects = self.suspects();
        let Some(choice) = suspects
            .any()
            .then_some(Choice::ALL)
            .or(Choice::of(walk.whole, job))
        else {
            return Ok(());
        };
        self.catch_up().await?;
        (self.changed.choice, self.changed.has_all) = (Some(choice), false);
        let mut sample = Sample::new(choice);
        job.show.step("comparing", walk.whole, Unit::Keys);
        while sample.compare_page(&mut walk, self.source, job).await? {
            self.keep_up().await?;
        }
        self.catch_up().await?;
        let suspects = self.suspects();
        let (changed, late) = (&mut self.changed, &mut self.lapses.late);
        sample.excuse(|difference| {
            let name = &difference.name;
            if suspects.include(difference) {
                late.insert(name.clone());
            } else if changed.has_all {
                changed.keys.insert(name.clone());
            }
            late.contains(name) || changed.keys.contains(name)
        });
        // Clients wait while the changed keys are compared.
        changed.most = (job.how.check != Check::All && !suspects.any()).then_some(SAMPLE as usize);
        sample.tell(walk.whole, job)
    }

    /// Takes over the last changes, and ends the import once it has found both sides equal while nobody wrote.
    pub(super) async fn finish(&mut self) -> Result<(), Failed> {
        let (job, begun) = (self.job, Instant::now());
        let mut has_told = false;
        let counts = loop {
            if let Some(counts) = Box::pin(self.compare_last()).await? {
                break counts;
            }
            if job.how.follow == Follow::UntilCaughtUp && (begun.elapsed() >= TIMEOUT || job.is_asked(1)) {
                return Err(Failed::Again(STILL_WRITTEN));
            }
            if !std::mem::replace(&mut has_told, true) {
                let text = format!("{STILL_WRITTEN}. The import ends when they have stopped");
                job.show.say(&text);
            }
        };
        begin::end(job).await?;
        counts.tell(job);
        Ok(())
    }

    /// Compares the keys that have changed, and the numbers of all. `None` if clients write meanwhile.
    async fn compare_last(&mut self) -> Result<Option<Counts>, Failed> {
        let job = self.job;
        self.catch_up().await?;
        let writes = self.changed.writes;
        self.follow_for(QUIET).await?;
        let sizes = self.source.sizes().await;
        self.catch_up().await?;
        if self.changed.writes != writes {
            return Ok(None);
        }
        let keys = std::mem::take(&mut self.changed.keys);
        let mut sample = Sample::new(Choice::ALL);
        sample
            .compare_keys(keys.iter().cloned(), self.source, job)
            .await?;
        let (suspects, late) = (self.suspects(), &mut self.lapses.late);
        // In the native form, a queue is copied only if it may be wrong for the same reasons as any other key.
        if suspects.queues || suspects.all || !late.is_empty() {
            let queues = self.source.queues().await?.into_iter();
            self.queues
                .extend(queues.filter(|name| suspects.queues || suspects.all || late.contains(name)));
        }
        late.extend(self.queues.iter().cloned());
        sample.excuse(|difference| {
            if suspects.include(difference) {
                late.insert(difference.name.clone());
            }
            late.contains(&difference.name)
        });
        let copied = late.len();
        scan::copy(late.iter().cloned(), self.source, job).await?;
        self.catch_up().await?;
        let written = self.masters.databases.clone();
        let counts = Counts::take(sizes?, written, self.source, job).await?;
        self.confirm().await?;
        self.catch_up().await?;
        if self.changed.writes != writes {
            self.changed.keys.extend(keys);
            return Ok(None);
        }
        if copied > 0 {
            job.show.say(&format!(
                "copied {copied} keys again that the changes alone may have left wrong"
            ));
        }
        if !keys.is_empty() {
            sample.excuse(|difference| self.changed.keys.contains(&difference.name));
            sample.tell(keys.len() as u64, job)?;
        }
        counts.check(job)?;
        Ok(Some(counts))
    }

    /// Waits until all masters have confirmed that they have the slots with which the import began.
    async fn confirm(&mut self) -> Result<(), Failed> {
        let begun = Instant::now();
        while let Err(why) = self.look_again().await? {
            if begun.elapsed() >= TIMEOUT {
                return Err(self.unsure(&why).await);
            }
            self.job.show.state(&why);
            self.follow_for(TICK).await?;
        }
        Ok(())
    }
}
