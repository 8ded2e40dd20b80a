//! Brings the logs of all groups to one moment: each goes on until it has what others depend on. Then decides how open transactions end.

use std::collections::{BTreeMap, BTreeSet};

use super::SKEW_MS;
use super::line::{Event, Line};
use crate::base::{AttemptId, GroupId, Millis, Mutant, date, mutant};
use crate::machine::{
    Batch, Body, Holdings, Origin, Released, Request, Response, Shard, SlotRepair, SlotSet, SlotStep,
};
use crate::ring::recovery::newest_holders;
use crate::txn::do_votes_commit;

/// What the groups depend on.
#[derive(Debug, Default)]
struct GroupDependencies {
    committed: BTreeSet<AttemptId>,
    /// When attempts were committed lately, by group.
    commits: BTreeMap<GroupId, BTreeMap<AttemptId, Millis>>,
    /// The deadlines of committed attempts, as far as they are known.
    deadlines: BTreeMap<AttemptId, Millis>,
    /// The participants of attempts that a coordinator has staged or decided.
    participants: BTreeMap<AttemptId, Vec<GroupId>>,
    /// The participants of attempts that are committed once all have prepared.
    staged: BTreeMap<AttemptId, Vec<GroupId>>,
    /// The last move that has brought slots to each shard.
    adopted: BTreeMap<u16, u64>,
    /// Slots that have left a shard, by the one that gets them.
    released: BTreeMap<u16, Vec<Released>>,
}

impl GroupDependencies {
    fn of(lines: &BTreeMap<GroupId, Line>) -> GroupDependencies {
        let mut known = GroupDependencies::default();
        for (group, line) in lines {
            let commits = known.commits.entry(*group).or_default();
            for (at, event) in line.events() {
                let (attempt, deadline) = match event {
                    Event::Committed(attempt, deadline) => (attempt, deadline),
                    Event::Decided(attempt, deadline, participants) => {
                        known.participants.insert(attempt, participants);
                        (attempt, deadline)
                    }
                    Event::Proposed(attempt, participants) => {
                        known.participants.insert(attempt, participants);
                        continue;
                    }
                    Event::Staged(staged) => {
                        known
                            .participants
                            .insert(staged.attempt, staged.participants.clone());
                        known.staged.insert(staged.attempt, staged.participants);
                        continue;
                    }
                };
                known.committed.insert(attempt);
                commits.insert(attempt, at);
                let earliest = known.deadlines.entry(attempt).or_insert(deadline);
                *earliest = deadline.min(*earliest);
            }
            if let (GroupId::Shard(number), Some(shard)) = (group, line.machine.as_shard()) {
                known.adopted.insert(*number, shard.slots().adopted);
                if let Some(released) = &shard.slots().released {
                    let to = known.released.entry(released.to).or_default();
                    to.push(released.clone());
                }
            }
        }
        known
    }

    /// How many entries a shard has to apply now, at least, because others depend on them.
    fn lacks(&self, number: u16, line: &Line, shard: &Shard) -> usize {
        let ahead = line.needed(|request| match &request.body {
            Body::Prepare(prepare) => {
                self.committed.contains(&prepare.attempt) && !shard.takes_part_in(prepare.attempt)
            }
            Body::Slots(step) => match **step {
                SlotStep::Release { id, to } => self.adopted.get(&to).is_some_and(|adopted| *adopted >= id),
                _ => false,
            },
            _ => false,
        });
        let waits = shard.parked() > 0 && self.committed.iter().any(|attempt| shard.is_waiting(*attempt));
        let lacks_slots = self.released.get(&number).into_iter().flatten().any(|released| {
            let arriving = shard.slots().arriving.as_ref();
            let has_them = arriving.is_some_and(|arriving| arriving.id == released.id && arriving.sealed);
            shard.slots().adopted < released.id && !has_them
        });
        ahead.max(usize::from(waits || lacks_slots))
    }

    /// Decides about the attempts that are still prepared somewhere: one is committed if that is so anywhere, or if all participants have
    /// prepared it, and a coordinator would commit it by their votes.
    fn decide(mut self, lines: &BTreeMap<GroupId, Line>) -> BTreeSet<AttemptId> {
        let vote = |attempt: AttemptId, group: &GroupId| {
            let shard = lines.get(group)?.machine.as_shard()?;
            Some((*group, shard.stored_vote(attempt)?.to_vec()))
        };
        let all_have = |(attempt, all): (&AttemptId, &Vec<GroupId>)| {
            let votes = all.iter().map(|group| vote(*attempt, group));
            do_votes_commit(votes.collect::<Option<_>>()?).then_some(*attempt)
        };
        self.committed.extend(self.staged.iter().filter_map(all_have));
        self.committed
    }

    /// Finds a shard that may lack its part of a transaction that was just committed, because its archives end.
    fn cut_off(&self, lines: &BTreeMap<GroupId, Line>) -> Option<GroupId> {
        let shards: Vec<GroupId> = lines
            .keys()
            .copied()
            .filter(|group| matches!(group, GroupId::Shard(_)))
            .collect();
        let lacks = |group: &&GroupId, attempt: &AttemptId, at: Millis| {
            let Some(line) = lines.get(*group) else {
                return true;
            };
            // A shard refuses prepares after their deadline, so any part that it has in the commit is in the entries that it has applied. It
            // may have forgotten that by now: another group can log the commit much later, after an outage or a jump of the clocks.
            let time = line.machine.time().max(line.reach().saturating_sub(SKEW_MS));
            let is_past = self
                .deadlines
                .get(attempt)
                .is_some_and(|deadline| time > *deadline);
            if is_past && !mutant::is(Mutant::ForgottenPartMissed) {
                return false;
            }
            // If the shard has gone on for longer, or if it was replayed only from a later state on, it has had its part, and may have
            // forgotten it. Entries after the moment prove nothing by themselves: by a clock that is ahead, a lost prepare is later still.
            let may_lack = !line.has_gone_on()
                && line.reach() <= at + SKEW_MS / 2
                && line.begun.is_none_or(|begun| begun <= at);
            let has_ended = self
                .commits
                .get(*group)
                .is_some_and(|commits| commits.contains_key(attempt));
            may_lack
                && !has_ended
                && !line
                    .machine
                    .as_shard()
                    .is_none_or(|shard| shard.takes_part_in(*attempt))
        };
        self.commits.values().flatten().find_map(|(attempt, at)| {
            // Without the coordinator's record, any shard may be a participant.
            let participants = self.participants.get(attempt).unwrap_or(&shards);
            participants
                .iter()
                .find(|group| lacks(group, attempt, *at))
                .copied()
        })
    }
}

fn ends_early(group: GroupId, lines: &BTreeMap<GroupId, Line>) -> String {
    let Some(line) = lines.get(&group) else {
        return format!("there is no archive of {group}");
    };
    let at = date::text(line.reach());
    format!(
        "the archives of {group} end at {at}, in the middle of a transaction or a move of slots: choose that time or an earlier one, by \
         as much as the nodes' clocks differed"
    )
}

/// All groups at one moment.
pub(super) struct Level {
    /// The attempts that are committed there.
    pub commits: BTreeSet<AttemptId>,
    /// Why transactions or moves of slots may be cut in two, in words.
    pub cuts: Vec<String>,
}

/// Brings all groups to one moment, as far as their logs go.
///
/// # Errors
/// This program can't apply an entry.
pub(super) fn level(lines: &mut BTreeMap<GroupId, Line>) -> Result<Level, String> {
    let mut short = BTreeSet::new();
    let known = loop {
        let known = GroupDependencies::of(lines);
        let mut is_level = true;
        for (group, line) in lines.iter_mut() {
            let (GroupId::Shard(number), Some(shard)) = (group, line.machine.as_shard()) else {
                continue;
            };
            for _ in 0..known.lacks(*number, line, shard) {
                if line.go_on()? {
                    is_level = false;
                } else {
                    short.insert(*group);
                }
            }
        }
        if is_level {
            break known;
        }
    };
    short.extend(known.cut_off(lines));
    short.extend(adopt(lines, &known.released));
    let commits = known.decide(lines);
    short.extend(drop_older_copies(lines));
    let cuts = short.into_iter().map(|group| ends_early(group, lines));
    Ok(Level {
        commits,
        cuts: cuts.collect(),
    })
}

/// Leaves each slot on one shard. Returns the shards that still had slots which others have got from them.
fn drop_older_copies(lines: &mut BTreeMap<GroupId, Line>) -> Vec<GroupId> {
    let held = lines
        .iter()
        .filter_map(|(group, line)| match (group, line.machine.as_shard()) {
            (GroupId::Shard(number), Some(shard)) => Some((*number, shard.holdings()())),
            _ => None,
        });
    let held: BTreeMap<u16, Holdings> = held.collect();
    let owners = newest_holders(&held, &[], |has| &has.served);
    let mut stale = Vec::new();
    for (shard, has) in held {
        let is_stale = |slot: &u16| owners.get(slot).is_some_and(|owner| *owner != shard);
        let gone: SlotSet = has.served.into_keys().filter(is_stale).collect();
        let group = GroupId::Shard(shard);
        if let Some(line) = lines.get_mut(&group).filter(|_| !gone.is_empty()) {
            let repair = SlotRepair {
                id: u64::MAX,
                keeps: SlotSet::all().subtract(&gone),
                ..SlotRepair::default()
            };
            take_step(line, SlotStep::Repair(repair));
            stale.push(group);
        }
    }
    stale
}

/// Lets each shard have the slots that others have released for it. Returns those that haven't got them.
fn adopt(lines: &mut BTreeMap<GroupId, Line>, all: &BTreeMap<u16, Vec<Released>>) -> Vec<GroupId> {
    let mut lacking = Vec::new();
    for (to, released) in all
        .iter()
        .flat_map(|(to, all)| all.iter().map(move |one| (to, one)))
    {
        let (
            group,
            Released {
                id, time, version, ..
            },
        ) = (GroupId::Shard(*to), released);
        let step = SlotStep::Adopt {
            id: *id,
            time: *time,
            version: *version,
        };
        if !lines.get_mut(&group).is_some_and(|line| take_step(line, step)) {
            lacking.push(group);
        }
    }
    lacking
}

/// Applies a step that the log doesn't have. Returns whether it is done, now or already.
fn take_step(line: &mut Line, step: SlotStep) -> bool {
    let batch = Batch {
        origin: Origin { node: 0, nonce: 0 },
        time: line.machine.time(),
        seed: 0,
        requests: vec![Request::anonymous(Body::Slots(Box::new(step)))],
    };
    let answers = line.machine.apply(line.next, batch);
    line.next += 1;
    matches!(&answers[..], [.., (_, Response::Done)])
}
