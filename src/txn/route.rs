//! Decides how a request is executed ([`classify`]), and where the outcome of a numbered one is recorded.
//!
//! # The shortcut
//!
//! All copies of a numbered request have to meet at one group. A command on one slot finds its record at that slot's shard. Other requests
//! meet at the coordinator that their number names, because their slots may be on several shards by the time of a retry.
//!
//! That would cost two-phase commit even on one shard. So a copy that is known to be the [first](crate::Sending::First) takes a *shortcut*:
//! it commits in one log entry, and is recorded with the slot of its [record key](crate::Optimistic::record_key). Each later copy *closes*
//! the shortcut before it goes to the coordinator: it asks the shard that has that slot now for the record, or else has the number refused
//! there. The shard's log orders the two, and record and refusal move with the slot. So either the later copy finds the record, or the
//! first one can only commit by the coordinator, too.

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Execution, Optimistic, Plan, Sending};
use quorate_base::{GroupId, RequestId};
use quorate_machine::commands::Sharing;
use quorate_machine::{Command, Condition, SessionOwner, Touches};

/// Larger transactions are not merged with others.
const MERGED_BYTES_MAX: usize = 64 << 10;

/// How a request is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The first `count` commands are independent, and need only this shard. They are one read or one write there, without a plan.
    Each { shard: u16, count: usize },
    /// One read on each shard of the plan, if it has any.
    Read,
    /// Reads of several shards as of one moment. If their keys keep changing, [`with_locks`] chooses another route.
    Snapshot,
    /// One entry in the log of the only shard.
    Write,
    /// Two-phase commit, as a transaction of its own.
    Commit,
    /// A job of the scheduler, whose commands run at their shards in one transaction with those of other jobs.
    ///
    /// For 64 clients that pipeline 16 `SET`s, [`Route::Commit`] gives about 0.7 times the throughput, and [`Route::Compute`] 0.6 times.
    Merge,
    /// A job of the scheduler that runs outside the log, on values that were read before. The result is committed if they haven't changed.
    Compute { is_alone: bool },
}

/// The gateway's view of the cluster. It may be stale: it affects only how fast a request is, never its result.
pub trait Situation {
    /// Whether the shards of these keys have leaders. A request that waits for one would hold up those that run with it.
    fn are_led(&self, keys: &[&Bytes]) -> bool;

    /// The request's commands by shard, by the newest map. `None` if they can't be split.
    fn plan(&self, request: &Execution) -> Option<Plan>;
    /// The shard that can run the command alone, by the newest map.
    fn shard_of(&self, command: &Command) -> Option<u16>;
}

/// Chooses the route of a request. `plan` is `None` if the commands can't be split by shard, as for a script.
#[must_use]
pub fn classify(request: &Execution, plan: Option<&Plan>, situation: &impl Situation) -> Route {
    let Some(plan) = plan else {
        return Route::Compute {
            is_alone: !may_share(request, Batch::Computed, situation),
        };
    };
    let shards = plan.work.len();
    if shards == 0 || request.only_reads() {
        // `SCAN` promises no snapshot, so its page needs no second round of validation.
        let is_page = matches!(&request.commands[..], [one] if matches!(one.plain(), Command::Scan(_)));
        return match shards {
            _ if shards < 2 || is_page => Route::Read,
            _ => Route::Snapshot,
        };
    }
    // Without keys, the shard might not have the slot at which a later copy looks.
    let has_keys = || Optimistic::keys(&request.commands).is_some_and(|keys| !keys.is_empty());
    if shards == 1 && (!request.needs_shortcut() || request.sending == Sending::First && has_keys()) {
        return Route::Write;
    }
    if may_share(request, Batch::Planned, situation) {
        return Route::Merge;
    }
    Route::Commit
}

/// The route of independent commands whose keys may have moved. Only the leading ones on one shard are sent, which keeps their order. The
/// caller gets the others back, and splits them again.
pub(crate) fn first_on_one_shard(request: &Execution, situation: &impl Situation) -> Route {
    let shards = || {
        request
            .commands
            .iter()
            .map_while(|command| situation.shard_of(command))
    };
    let shard = shards().next().unwrap_or_default();
    let count = shards().take_while(|other| *other == shard).count();
    Route::Each { shard, count }
}

/// The route of a read of several shards whose keys keep changing. Locks are exclusive, so reads of the same keys share a transaction
/// instead of queueing for them.
#[must_use]
pub fn with_locks(request: &Execution, situation: &impl Situation) -> Route {
    if may_share(request, Batch::LockingReads, situation) {
        return Route::Merge;
    }
    Route::Commit
}

/// A kind of commit that the requests of several clients share.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Batch {
    Computed,
    Planned,
    LockingReads,
}

/// Whether a request may be in such a batch.
fn may_share(request: &Execution, batch: Batch, situation: &impl Situation) -> bool {
    let Execution {
        commands,
        conditions,
        id,
        ..
    } = request;
    let allows = |command: &Command| match batch {
        // The job runs outside the log whether it shares or not, so `Sharing::AtShard` is no reason to keep it out of the batch.
        Batch::Computed => command.sharing() >= Sharing::AtShard,
        Batch::Planned => command.sharing() >= Sharing::Unnumbered,
        // Reads of all keys have batches of their own.
        Batch::LockingReads => {
            command.sharing() >= Sharing::AtShard || matches!(command.touches(), Touches::Everything)
        }
    };
    let is_small = || commands.iter().map(Command::weight).sum::<usize>() <= MERGED_BYTES_MAX;
    if !commands.iter().all(allows) || batch != Batch::Computed && !is_small() {
        return false;
    }
    if batch == Batch::LockingReads {
        // A read with conditions may be validating a batch that holds the same keys in the scheduler, and would queue behind it.
        return id.is_none() && conditions.is_empty();
    }
    let watched: Option<SmallVec<&Bytes, 16>> = conditions.iter().map(Condition::key).collect();
    let Some(mut keys) = watched else { return false };
    for command in commands {
        if let Touches::Keys(more) = command.touches() {
            keys.extend(more);
        }
    }
    // A condition that can never hold would fail the whole batch, and a shard without a leader would stall it.
    !request.never_holds() && situation.are_led(&keys)
}

/// The coordinator for a client's number, among the first `count`. It depends on nothing else, so all copies of a request meet there.
#[must_use]
pub fn coordinator_among(id: RequestId, count: u16) -> GroupId {
    let (count, seq) = (u128::from(count.max(1)), u128::from(id.seq));
    // With a sum, numbers that differ by a multiple of the count have the same coordinator, whatever the low bits of the session are.
    let mixed = if SessionOwner::is_in(id.session) {
        id.session % count + seq
    } else {
        id.session ^ seq
    };
    GroupId::Coordinator(u16::try_from(mixed % count).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Job, Next, Tried};
    use quorate_base::{Error, RequestId, RetryReason};
    use quorate_machine::commands::parsed;

    /// A key's shard is its first digit. Shard 9 has no leader.
    struct Usual;

    impl Situation for Usual {
        fn are_led(&self, keys: &[&Bytes]) -> bool {
            keys.iter().all(|key| key[0] != b'9')
        }

        fn plan(&self, request: &Execution) -> Option<Plan> {
            Plan::new(&request.commands, &request.conditions, 10, &|key| {
                u16::from(key[0] - b'0')
            })
        }

        fn shard_of(&self, command: &Command) -> Option<u16> {
            let keys = Optimistic::keys(std::slice::from_ref(command))?;
            let is_on_one = keys.iter().all(|key| key[0] == keys[0][0]);
            is_on_one.then(|| u16::from(keys[0][0] - b'0'))
        }
    }

    fn route(lines: &str, change: impl Fn(&mut Execution)) -> Route {
        let mut request = Execution {
            commands: lines.split("; ").map(parsed).collect(),
            ..Execution::default()
        };
        change(&mut request);
        classify(&request, Usual.plan(&request).as_ref(), &Usual)
    }

    #[test]
    fn the_route_follows_from_the_shards_and_the_commands() {
        for (lines, expected) in [
            ("MGET 1a 1b", Route::Read),
            ("MGET 1a 2b", Route::Snapshot),
            ("RENAME 1a 1b", Route::Write),
            ("MSET 1a x 2b x", Route::Merge),
            ("MSET 1a x 9b x", Route::Commit),
            ("FLUSHALL", Route::Commit),
            ("RENAME 1a 2b", Route::Compute { is_alone: false }),
            ("EVAL x 1 1a", Route::Compute { is_alone: false }),
            ("EVAL x 1 9a", Route::Compute { is_alone: true }),
            ("EVAL x 1 1a; DBSIZE", Route::Compute { is_alone: true }),
        ] {
            assert_eq!(route(lines, |_| {}), expected, "{lines}");
        }
    }

    #[test]
    fn after_a_move_only_the_first_commands_on_one_shard_are_sent_again() {
        for (lines, shard, count) in [
            ("SET 2a x; GET 2b; SET 1a x; GET 2a", 2, 2),
            ("GET 1a; MGET 1a 2a; GET 1a", 1, 1),
            ("MGET 1a 2a; GET 1a", 0, 0),
        ] {
            let commands: Vec<_> = lines.split("; ").map(parsed).collect();
            let before = Route::Each {
                shard: 5,
                count: commands.len(),
            };
            let mut job = Job::each(commands, 5);
            assert_eq!(job.classify(&Usual), before);
            let moved = Tried::Error(Error::Again(RetryReason::Moved));
            assert_eq!(job.after(moved, false), Next::Retry(RetryReason::Moved));
            assert_eq!(job.classify(&Usual), Route::Each { shard, count }, "{lines}");
        }
    }

    #[test]
    fn requests_with_numbers_or_conditions_share_commits_too() {
        let numbered = |request: &mut Execution| request.id = Some((RequestId { session: 1, seq: 1 }, 1));
        let watching = |request: &mut Execution| {
            let key = "1a".into();
            request.conditions.push(Condition::Key { key, version: 1 });
        };
        assert_eq!(route("SET 1a x", numbered), Route::Write);
        assert_eq!(route("MSET 1a x 1b x", numbered), Route::Merge);
        for (sending, expected) in [(Sending::First, Route::Write), (Sending::Repeat, Route::Merge)] {
            let marked = |request: &mut Execution| {
                numbered(request);
                request.sending = sending;
            };
            assert_eq!(route("MSET 1a x 1b x", marked), expected);
            assert_eq!(route("MSET 1a x 2b x", marked), Route::Merge);
        }
        assert_eq!(route("SET 2a x", watching), Route::Merge);
        assert_eq!(route("EVAL x 1 1a", numbered), Route::Compute { is_alone: false });
    }
}
