//! Latencies and failures of commands by family: the groups of Redis's documentation, such as `string`. There are few of them, so that
//! metrics can have a histogram for each.

use std::time::Duration;

use quorate_base::measures::{Buckets, Count, nanos};

/// The commands of one group.
#[derive(Debug)]
pub(crate) struct Family {
    pub name: &'static str,
    /// How long clients have waited for each command. The number of these times is that of the calls.
    pub times: Buckets,
    /// Calls that were answered with an error.
    pub failed: Count,
}

#[derive(Debug, Default)]
pub(crate) struct Families {
    /// For each command, the position of its family in `all`.
    of: Vec<usize>,
    all: Vec<Family>,
}

impl Families {
    /// `groups`: the group of each command.
    pub(crate) fn new(groups: impl Iterator<Item = &'static str>) -> Families {
        let mut families = Families::default();
        for name in groups {
            let known = families.all.iter().position(|family| family.name == name);
            families.of.push(known.unwrap_or(families.all.len()));
            if known.is_none() {
                families.all.push(Family {
                    name,
                    times: Buckets::default(),
                    failed: Count::default(),
                });
            }
        }
        families
    }

    /// Counts `calls` of the command at this place, each of which took `took`.
    pub(crate) fn add(&self, place: usize, calls: u64, failed: u64, took: Duration) {
        let family = self.of.get(place).and_then(|&at| self.all.get(at));
        if let Some(family) = family {
            family.times.add(nanos(took), calls);
            family.failed.add(failed);
        }
    }

    pub(crate) fn each(&self) -> impl Iterator<Item = &Family> {
        self.all.iter()
    }

    pub(crate) fn reset(&self) {
        for family in &self.all {
            family.times.reset();
            family.failed.reset();
        }
    }
}
