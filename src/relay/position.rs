//! Positions in the WAL, and whether a slot continues at the one that the cluster has stored.

use std::fmt;
use std::str::FromStr;

use crate::error::{Error, Result};

/// An offset in the WAL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

impl FromStr for Lsn {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> std::result::Result<Lsn, Self::Err> {
        let (high, low) = text.split_once('/').unwrap_or_default();
        let half = |text| u32::from_str_radix(text, 16).map(u64::from);
        Ok(Lsn(half(high)? << 32 | half(low)?))
    }
}

/// PostgreSQL's clock: microseconds since 2000.
pub(crate) type Timestamp = i64;

/// What the cluster has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub system: u64,
    pub timeline: u32,
    /// All commits whose records begin before this are applied, and no others.
    pub lsn: Lsn,
    /// No applied commit is newer. This exposes a PostgreSQL that was reset to a copy of its disk, and has used the same LSNs again.
    pub time: Timestamp,
    /// How many invalidations of the commit at `lsn` have gone ahead. Without it, a restore between two chunks would go unnoticed.
    pub ahead: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {} {}",
            self.system, self.timeline, self.lsn, self.time, self.ahead
        )
    }
}

impl Position {
    pub(crate) fn parse(text: &[u8]) -> Option<Position> {
        let mut words = str::from_utf8(text).ok()?.split(' ');
        Some(Position {
            system: words.next()?.parse().ok()?,
            timeline: words.next()?.parse().ok()?,
            lsn: words.next()?.parse().ok()?,
            time: words.next()?.parse().ok()?,
            ahead: words.next()?.parse().ok()?,
        })
    }

    pub(crate) fn progress(&self) -> (Lsn, u64) {
        (self.lsn, self.ahead)
    }

    pub(crate) fn diverged(&self) -> Error {
        Error::Gap(format!(
            "the cluster has applied WAL up to {} of timeline {}, which is not in PostgreSQL's history: PostgreSQL was \
             restored, or has failed over to a standby that was behind",
            self.lsn, self.timeline
        ))
    }
}

/// The WAL that a PostgreSQL server has.
pub(crate) struct History {
    pub system: u64,
    pub timeline: u32,
    /// Where this timeline and its ancestors end.
    pub ends: Vec<(u32, Lsn)>,
}

impl History {
    pub(crate) fn at(&self, lsn: Lsn, time: Timestamp) -> Position {
        Position {
            system: self.system,
            timeline: self.timeline,
            lsn,
            time,
            ahead: 0,
        }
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
            return Err(stored.diverged());
        }
        if confirmed > stored.lsn && !mutant!(GapIgnored) {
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
            timeline: 3,
            ends: vec![(1, Lsn(0x20)), (3, Lsn(1 << 32))],
        };
        let check = |text: &str| history.check(Lsn(0x10), Position::parse(text.as_bytes()));
        for good in ["7 1 0/10 5 0", "7 1 0/20 5 0", "7 3 1/0 5 0"] {
            assert_eq!(check(good).expect(good).to_string(), good);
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
