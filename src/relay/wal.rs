//! PostgreSQL's coordinates: positions in the WAL, times, and which transactions have ended.

use std::fmt;
use std::str::FromStr;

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

    fn from_str(text: &str) -> Result<Lsn, Self::Err> {
        let (high, low) = text.split_once('/').unwrap_or_default();
        let half = |text| u32::from_str_radix(text, 16).map(u64::from);
        Ok(Lsn(half(high)? << 32 | half(low)?))
    }
}

/// PostgreSQL's clock: microseconds since 2000.
pub(crate) type Timestamp = i64;

/// A commit record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Header {
    /// Where it begins.
    pub lsn: Lsn,
    pub time: Timestamp,
    /// The low half of the transaction's id.
    pub xid: u32,
}

/// Which transactions PostgreSQL's sessions see as ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Snapshot {
    pub xmax: u64,
    /// In ascending order.
    pub running: Vec<u64>,
}

impl Snapshot {
    /// Ids wrap around, but PostgreSQL keeps those that a slot needs within 2^31 of the newest.
    pub(crate) fn shows(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.xmax as u32).cast_signed() < 0
            && !self.running.iter().any(|running| *running as u32 == xid)
    }
}

/// `xmin:xmax:xid,xid`
impl FromStr for Snapshot {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Snapshot, Self::Err> {
        let mut parts = text.split(':').skip(1);
        let (xmax, running) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        Ok(Snapshot {
            xmax: xmax.parse()?,
            running: running
                .split_terminator(',')
                .map(str::parse)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let xmin = self.running.first().unwrap_or(&self.xmax);
        let running: Vec<String> = self.running.iter().map(u64::to_string).collect();
        write!(f, "{xmin}:{}:{}", self.xmax, running.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visibility_survives_the_wraparound_of_ids() {
        let text = "4294967295:4294967301:4294967295,4294967299";
        let snapshot: Snapshot = text.parse().unwrap();
        assert_eq!(
            [u32::MAX - 1, u32::MAX, 3, 4, 5].map(|xid| snapshot.shows(xid)),
            [true, false, false, true, false]
        );
        assert_eq!(snapshot.to_string(), text);
    }
}
