//! The position that version 0.3 stores in the cluster, and whether a slot continues there.

use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use crate::wal::{Lsn, Timestamp};

/// What the cluster has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub system: u64,
    pub timeline: u32,
    /// All commits whose records begin before this are applied, and no others.
    pub lsn: Lsn,
    /// No applied commit is newer.
    pub time: Timestamp,
}

impl Position {
    pub(crate) fn parse(text: &[u8]) -> Option<Position> {
        let mut words = str::from_utf8(text).ok()?.split(' ');
        Some(Position {
            system: words.next()?.parse().ok()?,
            timeline: words.next()?.parse().ok()?,
            lsn: words.next()?.parse().ok()?,
            time: words.next()?.parse().ok()?,
        })
    }
}

/// The WAL that a PostgreSQL server has.
pub(crate) struct History {
    pub system: u64,
    /// Where its timeline and its ancestors end.
    pub ends: Vec<(u32, Lsn)>,
}

impl History {
    /// Needs a connection for replication.
    pub(crate) async fn read(postgres: &mut Connection) -> Result<History> {
        let row = postgres.query("IDENTIFY_SYSTEM").await?;
        let timeline = row.get(1)?;
        let mut ends = vec![(timeline, row.get(2)?)];
        if timeline > 1 {
            let file = postgres.query(&format!("TIMELINE_HISTORY {timeline}")).await?;
            // The other lines are empty or comments.
            ends.extend(
                String::from_utf8_lossy(&file.bytes(1))
                    .lines()
                    .filter_map(|line| {
                        let mut words = line.split_whitespace();
                        Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
                    }),
            );
        }
        Ok(History {
            system: row.get(0)?,
            ends,
        })
    }

    pub(crate) fn end_of(&self, timeline: u32) -> Option<Lsn> {
        self.ends
            .iter()
            .find(|(id, _)| *id == timeline)
            .map(|(_, end)| *end)
    }

    /// Checks that `confirmed <= stored <= end of the WAL`. All three only grow, so if they were read in this order, another relay's
    /// progress causes no false alarm.
    pub(crate) fn check(&self, confirmed: Lsn, stored: Option<Position>) -> Result<Position> {
        let Some(stored) = stored else {
            return Err(Error::Gap(
                "there is a gap: the cluster has no position for this relay, \
                 so it was emptied or restored, or is the wrong one"
                    .into(),
            ));
        };
        if stored.system != self.system {
            return Err(Error::Gap(format!(
                "the cluster's position is from another PostgreSQL system ({}, not {}). Check the URL, and give each \
                 database its own --name",
                stored.system, self.system
            )));
        }
        if self.end_of(stored.timeline) < Some(stored.lsn) {
            return Err(Error::Gap(format!(
                "the cluster has applied WAL up to {} of timeline {}, which is not in PostgreSQL's history: PostgreSQL was \
                 restored, or has failed over to a standby that was behind",
                stored.lsn, stored.timeline
            )));
        }
        if confirmed > stored.lsn {
            return Err(Error::Gap(format!(
                "there is a gap: the cluster has the commits up to {}, but the slot continues at {confirmed}. The cluster \
                 was restored, or something else has advanced the slot",
                stored.lsn
            )));
        }
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_must_lie_between_the_slot_and_the_end_of_its_timeline() {
        let history = History {
            system: 7,
            ends: vec![(1, Lsn(0x20)), (3, Lsn(1 << 32))],
        };
        let check = |text: &str| history.check(Lsn(0x10), Position::parse(text.as_bytes()));
        for good in ["7 1 0/10 5 0", "7 1 0/20 5 0", "7 3 1/0 5 0"] {
            assert_eq!(check(good).ok(), Position::parse(good.as_bytes()));
        }
        for (bad, why) in [
            ("7 1 0/F 5 0", "gap"),
            ("7 1 0/21 5 0", "history"),
            ("7 2 0/10 5 0", "history"),
            ("7 3 1/1 5 0", "history"),
            ("8 1 0/10 5 0", "another"),
            ("7 1 10 5 0", "no position"),
        ] {
            assert!(check(bad).expect_err(bad).to_string().contains(why), "{bad}");
        }
    }
}
