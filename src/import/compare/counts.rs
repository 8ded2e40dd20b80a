//! Compares the numbers of keys. That finds missing keys outside of a sample, and keys that only the cluster has.

use std::collections::BTreeMap;

use crate::import::job::{Check, Existing, Failed, Job};
use crate::import::source::{Size, Source};

/// For each database, the keys of the source and their number in the cluster.
pub(crate) struct Counts(BTreeMap<u16, (Size, u64)>);

impl Counts {
    /// Counts while the import's mark is in the cluster. `before` are the source's sizes at a moment whose changes are all in the cluster;
    /// since then, it may only have deleted keys. `written` are the databases that the import has written to.
    pub(crate) async fn take(
        before: BTreeMap<u16, Size>,
        written: impl IntoIterator<Item = u16>,
        source: &mut Source,
        job: &Job<'_>,
    ) -> Result<Counts, Failed> {
        let mut counts: BTreeMap<_, _> = written
            .into_iter()
            .map(|database| (database, Default::default()))
            .collect();
        counts.extend(before.into_iter().map(|(database, size)| (database, (size, 0))));
        for (&database, (_, here)) in &mut counts {
            *here = job
                .target
                .size(database)
                .await?
                .saturating_sub(u64::from(database == 0));
        }
        let after = source.sizes().await?;
        for (database, (there, _)) in &mut counts {
            there.lasting = after.get(database).map_or(0, |size| size.lasting);
        }
        Ok(Counts(counts))
    }

    /// # Errors
    /// The cluster has more keys or fewer than it can have.
    pub(crate) fn check(&self, job: &Job<'_>) -> Result<(), Failed> {
        // A change that was left out may have made a key, or deleted one.
        if job.how.check == Check::None || job.lacks() {
            return Ok(());
        }
        for (database, (there, here)) in &self.0 {
            if *here < there.lasting || *here > there.keys && job.how.existing != Existing::Keep {
                return Err(Failed::told(format!(
                    "database {database} has {here} keys in the cluster, but {} at the old server, of which {} never expire. If clients \
                     write to either side, or the cluster evicts keys, that may be why",
                    there.keys, there.lasting
                )));
            }
        }
        Ok(())
    }

    /// Says how many keys the databases have, and why the old server may have more.
    pub(crate) fn tell(&self, job: &Job<'_>) {
        for (database, (Size { keys, .. }, here)) in &self.0 {
            let text = format!("database {database}: {here} keys in the cluster, {keys} at the old server");
            job.show.say(&text);
        }
        let mut counts = self.0.values();
        if counts.any(|(there, here)| (there.lasting..there.keys).contains(here)) {
            job.show.say(
                "the old server can have more keys than the cluster, since it also counts expired keys that it hasn't deleted yet. While its \
                 clients are paused, it deletes none",
            );
        }
    }
}
