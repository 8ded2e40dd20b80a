//! The changes of one master, on their way from its folder into the cluster.

use tokio::sync::watch;

use super::changes::{Changes, Unit};
use crate::import::job::Failed;
use crate::import::mark::Progress;
use crate::import::replica::News;
use crate::import::source::Position;
use crate::import::spool::Spool;

/// Bytes that are read from the spool at once.
const PART_BYTES: usize = 1 << 20;

pub(crate) struct Feed<'a> {
    pub spool: &'a Spool,
    pub news: watch::Receiver<News>,
    changes: Changes,
    /// All changes up to this offset are in the cluster. With the database that is selected there.
    pub applied: (u64, u16),
}

impl<'a> Feed<'a> {
    pub(crate) fn new(
        spool: &'a Spool,
        news: watch::Receiver<News>,
        place: &Progress,
    ) -> Result<Feed<'a>, Failed> {
        let &Progress::Changes { offset, database } = place else {
            return Err(Failed::told("the dump is not in the cluster yet"));
        };
        Ok(Feed {
            spool,
            news,
            changes: Changes::new(offset, database),
            applied: (offset, database),
        })
    }

    /// Whether all changes up to there are in the cluster. A server that has restarted counts in another history.
    pub(crate) fn has_reached(&self, goal: &Position) -> bool {
        let is_known = self
            .spool
            .received()
            .is_some_and(|(history, _)| goal.is_in(&history));
        is_known && goal.offset.is_some_and(|offset| self.applied.0 >= offset)
    }

    /// The next changes, until they have so many commands or bytes.
    pub(crate) fn units(&mut self, most_commands: usize, most_bytes: usize) -> Result<Vec<Unit>, Failed> {
        let (mut units, mut commands, mut bytes) = (Vec::new(), 0, 0);
        while commands < most_commands && bytes < most_bytes {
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
}
