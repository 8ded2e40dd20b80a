//! Notes in the mark up to which moment the cluster has all changes of the source. The nodes show its age as the standby's lag.
//!
//! The import asks the masters where their histories end. Once it has applied that much, it has all changes from before the question. So
//! the moment advances while the source is idle, and stands still when the import or the source is gone.

use super::Follower;
use crate::base::Millis;
use crate::cluster::Followed;
use crate::import::job::Failed;
use crate::import::mark::Mark;
use crate::import::source::{Position, Source};

/// Questions that are remembered while the import is behind.
const PENDING_MAX: usize = 64;

/// When the masters were asked, oldest first, and the ends that the import has yet to reach.
pub(super) type Pending = Vec<(Millis, Vec<Position>)>;

pub(crate) fn followed(source: &Source, complete_at: Option<Millis>) -> Followed {
    Followed {
        source: source.masters[0].server.address(),
        complete_at,
    }
}

impl Follower<'_> {
    /// Takes the masters' answers to a question at this time. `None`: some gave none.
    pub(super) async fn note_ends(
        &mut self,
        asked: Millis,
        ends: Option<Vec<Position>>,
    ) -> Result<(), Failed> {
        if self.pending.len() >= PENDING_MAX {
            // The lag then looks longer than it is, never shorter.
            self.pending.remove(PENDING_MAX / 2);
        }
        self.pending.extend(ends.map(|ends| (asked, ends)));
        let is_reached = |ends: &[Position]| {
            self.feeds
                .iter()
                .zip(ends)
                .all(|(feed, end)| feed.has_reached(end))
        };
        let Some(newest) = self.pending.iter().rposition(|(_, ends)| is_reached(ends)) else {
            return Ok(());
        };
        let at = self.pending[newest].0;
        self.pending.drain(..=newest);
        self.note_complete(at).await
    }

    /// Stores that the cluster has all changes from before this time.
    pub(super) async fn note_complete(&mut self, at: Millis) -> Result<(), Failed> {
        let mark = Mark {
            followed: Some(followed(self.source, Some(at))),
            ..self.mark.clone()
        };
        // A cluster that refuses this, as with full memory, shows a growing lag. That is no reason to give up the import.
        if let Some(why) = self.transact(&[], mark).await? {
            self.job.show.state(&format!("cannot store the lag: {why}"));
        }
        Ok(())
    }
}
