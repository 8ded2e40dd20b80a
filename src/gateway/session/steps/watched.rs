//! Carries the versions of watched keys to the next node. Versions are replicated, so they mean the same at each node and at any later time.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::session::requests::Session;
use quorate_base::database::{name_of, split};
use quorate_base::{Mutant, codec, mutant};
use quorate_machine::Condition;

/// With more, or with more keys than a sixteenth of this, `EXEC` fails after a failover. The state travels with each reply until then.
const KEY_BYTES_MAX: usize = 64 << 10;

/// The conditions that `WATCH` makes. Clients keep this encoding through upgrades, so variants may only be appended.
#[derive(Serialize, Deserialize)]
enum Version {
    Key(u64),
    Absent { expired: u64, removed: u64 },
    Entries(u64),
}

fn kept(condition: &Condition) -> Option<(&Bytes, Version)> {
    match *condition {
        Condition::Key { ref key, version } => Some((key, Version::Key(version))),
        Condition::Absent {
            ref key,
            expired,
            removed,
        } => Some((key, Version::Absent { expired, removed })),
        Condition::Entries { ref key, digest } => Some((key, Version::Entries(digest))),
        _ => None,
    }
}

fn condition((key, version): (Bytes, Version)) -> Condition {
    match version {
        Version::Key(version) => Condition::Key { key, version },
        Version::Absent { expired, removed } => Condition::Absent {
            key,
            expired,
            removed,
        },
        Version::Entries(digest) => Condition::Entries { key, digest },
    }
}

impl Session {
    /// Empty if no key is watched, or if the next `EXEC` has to fail at another node.
    pub(super) fn watched_for_client(&self) -> Bytes {
        let fits = |all: &&[Condition]| (1..=KEY_BYTES_MAX / 16).contains(&all.len());
        let encoded = self
            .transaction
            .watched(KEY_BYTES_MAX)
            .filter(fits)
            .and_then(|conditions| {
                let all: Vec<_> = conditions.iter().map(kept).collect::<Option<_>>()?;
                codec::encode(&all).ok()
            });
        encoded.unwrap_or_default().into()
    }

    /// Continues a `WATCH`. If that isn't possible, the next `EXEC` fails as after a conflict.
    pub(super) fn watch_again(&mut self, kept: &[u8]) {
        let all: Vec<(Bytes, Version)> = codec::decode_whole(kept).unwrap_or_default();
        let fits = (1..=KEY_BYTES_MAX / 16).contains(&all.len()) && kept.len() <= 4 * KEY_BYTES_MAX;
        if fits && self.may_watch(&all) && !mutant::is(Mutant::WatchNotCarried) {
            self.transaction
                .watch_again(all.into_iter().map(condition).collect());
        } else {
            self.transaction.lose_watch();
        }
    }

    /// The client may have changed its state, and `EXEC` would tell it whether a key has a certain version.
    fn may_watch(&mut self, all: &[(Bytes, Version)]) -> bool {
        let mut databases: Vec<u16> = all.iter().map(|(key, _)| split(key).0).collect();
        databases.retain(|&database| database != self.state.database);
        databases.dedup();
        let selects = databases
            .iter()
            .map(|database| vec!["SELECT".into(), database.to_string().into()]);
        let watch = std::iter::once("WATCH".into()).chain(all.iter().map(|(key, _)| name_of(key)));
        let (doors, users, login) = (&self.shared.doors, self.node.users(), &mut self.state.login);
        selects
            .chain([watch.collect()])
            .all(|request: Vec<Bytes>| doors.check(users, login, &request).is_ok())
    }
}
