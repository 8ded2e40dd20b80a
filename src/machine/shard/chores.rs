//! What a shard's leader does for queues: it adds delayed entries that are due, moves dead letters, and reclaims loans
//! (`cluster/control_plane/chores.rs`).
//!
//! Each chore is a strict transaction of ordinary commands that name their keys. So locks, `WATCH`, leases, blocked readers and moves of
//! slots treat it like a client's, and one that runs twice or on an old state does no harm.
//!
//! Delayed entries don't appear by time alone, as expired fields disappear. A reader could then see one while a prepared transaction holds
//! an entry with a smaller id, and would skip that.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Shard;
use crate::Rules;
use crate::commands::{Command, LoanStep, find, loans, parse_plain};
use crate::values::stream::{self, DEAD_LETTERS, Stream};
use quorate_base::Millis;
use quorate_base::database::{key_in, name_of, split};
use quorate_base::limits::{CHORE_BYTES, CHORE_ENTRIES_MAX};

/// Something to do for a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chore {
    pub key: Bytes,
    pub kind: ChoreKind,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChoreKind {
    DelayedEntries,
    /// Those of this group.
    DeadLetters(Bytes),
    Loans,
}

fn command(name: &str, args: &[Bytes]) -> Option<Command> {
    parse_plain(find(name.as_bytes())?, args).ok()
}

impl Shard {
    fn stream_at(&self, key: &[u8], now: Millis) -> Option<&Stream> {
        stream::of(self.keyspace.get(key).filter(|it| !it.expired(now))?.value())
    }

    /// The chores that are due at or before `until`, each with its time.
    pub fn chores(&self, until: Millis) -> impl Iterator<Item = (Millis, Chore)> {
        let streams = self.keyspace.with_chores(until);
        let streams = streams.filter_map(|(_, key)| Some((self.stream_at(&key, self.time())?, key)));
        let of_streams = streams.flat_map(move |(stream, key)| {
            let due = stream
                .next_due()
                .filter(|at| *at <= until)
                .map(|at| (at, ChoreKind::DelayedEntries));
            let groups = stream.groups().filter(|(_, group)| group.has_dead());
            let dead = groups.map(|(name, _)| (0, ChoreKind::DeadLetters(Bytes::copy_from_slice(name))));
            due.into_iter().chain(dead).map(move |(at, kind)| {
                (
                    at,
                    Chore {
                        key: key.clone(),
                        kind,
                    },
                )
            })
        });
        let loans = self.keyspace.with_due_loans(until);
        loans
            .map(|(at, key)| {
                (
                    at,
                    Chore {
                        key,
                        kind: ChoreKind::Loans,
                    },
                )
            })
            .chain(of_streams)
    }

    /// The loans of a key that its chore may return at this time.
    #[must_use]
    pub fn overdue_loans(&self, key: &Bytes, now: Millis) -> BTreeSet<u64> {
        let ledger = self.keyspace.get(&loans::ledger_of(key));
        ledger.map_or_else(BTreeSet::new, |ledger| loans::lent_ids(ledger.value(), now))
    }

    /// The commands of a strict transaction that does a chore, or a part of it. `None` if nothing is left to do.
    #[must_use]
    pub fn commands_for(&self, Chore { key, kind }: &Chore, now: Millis) -> Option<Vec<Command>> {
        let name = match kind {
            ChoreKind::DelayedEntries => return Some(vec![command("xpromote", std::slice::from_ref(key))?]),
            ChoreKind::Loans if self.keyspace.rules < Rules::CLAIMED_LOANS => {
                return Some(vec![LoanStep::Reclaim.at(key)]);
            }
            ChoreKind::Loans => return Some(vec![LoanStep::Recall(now).at(key)]),
            ChoreKind::DeadLetters(group) => group,
        };
        let stream = self.stream_at(key, self.time())?;
        let group = stream.group(name)?;
        let to = key_in(
            split(key).0,
            &Bytes::copy_from_slice(&group.dead_letters.as_ref()?.stream),
        );
        let (mut commands, mut bytes) = (Vec::new(), 0);
        for id in group.dead().take(CHORE_ENTRIES_MAX) {
            let times = Bytes::from(group.pending_of(id)?.times.to_string());
            let mut letter = vec![to.clone(), "*".into()];
            // An entry that was deleted meanwhile has only the fields that say where it was.
            letter.extend(
                stream
                    .get(id)
                    .into_iter()
                    .flat_map(|fields| fields.items().map(Bytes::copy_from_slice)),
            );
            let id = Bytes::from(id.to_string());
            letter.extend(["dead-stream".into(), name_of(key), "dead-id".into(), id.clone()]);
            letter.extend([
                "dead-group".into(),
                name.clone(),
                "dead-deliveries".into(),
                times.clone(),
            ]);
            let add = command("xadd", &letter)?;
            bytes += add.weight();
            if bytes > CHORE_BYTES && !commands.is_empty() {
                break;
            }
            let held = [
                key.clone(),
                name.clone(),
                DEAD_LETTERS.into(),
                id,
                "DELIVERIES".into(),
                times,
            ];
            commands.extend([command("xackcheck", &held)?, add]);
        }
        (!commands.is_empty()).then_some(commands)
    }
}
