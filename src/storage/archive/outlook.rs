//! Estimates from an archive's files how much more disk space it will take.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::DAY_MS;
use super::files::files_in;
use super::writer::{SPARE_DAYS, room_in};
use quorate_base::Millis;

/// A younger archive counts as this old, so that its first minutes aren't taken for the whole day.
const YOUNGEST_MS: Millis = 60 * 60 * 1000;

/// The space of an archive, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outlook {
    /// What its disk has free, without the part that the archive leaves alone.
    pub free: u64,
    /// Its net growth in the next day, if writes go on as in the last one.
    pub growth_per_day: u64,
    /// Its growth until it deletes as much as it writes.
    pub growth_left: u64,
}

/// The outlook of the archive in a node's folder, which keeps `days`.
pub(super) fn of(folder: &Path, now: Millis, days: u64) -> io::Result<Outlook> {
    let found = files_in(folder)?;
    let logs = || found.logs.iter().chain(found.ends.values());
    // A file has entries until the next one begins.
    let begins = || logs().map(|log| log.begin);
    let since = begins().filter(|begin| begin + DAY_MS <= now).max();
    let since = since.or(begins().min()).unwrap_or(now);
    let recent: u64 = logs().filter(|log| log.begin >= since).map(|log| log.bytes).sum();
    let daily_logs =
        u128::from(recent) * u128::from(DAY_MS) / u128::from(now.saturating_sub(since).max(YOUNGEST_MS));
    let mut size: u64 = logs().map(|log| log.bytes).sum();
    let (mut states, mut newest) = (found.states, BTreeMap::new());
    states.sort_by_key(|state| state.time);
    for state in states {
        let bytes = match state.path.metadata() {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            found => found?.len(),
        };
        size += bytes;
        // Without a recent state, the group is no longer here.
        if state.time + SPARE_DAYS * DAY_MS > now {
            newest.insert(state.group, bytes);
        }
    }
    let daily = u64::try_from(daily_logs)
        .unwrap_or(u64::MAX)
        .saturating_add(newest.values().sum());
    let growth_left = daily.saturating_mul(days + SPARE_DAYS).saturating_sub(size);
    Ok(Outlook {
        free: room_in(folder)?,
        growth_per_day: daily.min(growth_left),
        growth_left,
    })
}

#[cfg(test)]
mod tests {
    use super::super::{LogFile, StateFile};
    use super::*;

    const NOW: Millis = 20_000 * DAY_MS;

    /// The growth of an archive of 3 days that has got these bytes of log in each hour, the newest first, and a state of 100 bytes daily.
    fn growth(hours: &[u64]) -> (u64, u64) {
        let dir = tempfile::tempdir().expect("a directory");
        let write =
            |path: &Path, bytes: u64| std::fs::write(path, vec![0; bytes as usize]).expect("there is room");
        for (age, &bytes) in (1..).zip(hours) {
            let begin = NOW - age * YOUNGEST_MS;
            write(&LogFile::new(dir.path(), begin).path, bytes);
            if age % 24 == 1 {
                write(&StateFile::new(dir.path(), 1, age, begin).path, 100);
            }
        }
        let outlook = of(dir.path(), NOW, 3).expect("it can be read");
        (outlook.growth_per_day, outlook.growth_left)
    }

    #[test]
    fn an_archive_grows_until_it_deletes_as_much_as_it_writes() {
        assert_eq!(growth(&[]), (0, 0));
        assert_eq!(growth(&[10; 2]), (340, 5 * 340 - 120));
        assert_eq!(growth(&[10; 48]), (340, 3 * 340));
        assert_eq!(growth(&[10; 120]), (0, 0));
        let busier = [&[20; 24][..], &[10; 96]].concat();
        assert_eq!(growth(&busier), (580, 4 * 240));
        let quieter = [&[1; 24][..], &[10; 96]].concat();
        assert_eq!(growth(&quieter), (0, 0));
    }
}
