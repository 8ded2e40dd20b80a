//! The log of one group during a replay: what has been applied, and what comes next.

use std::collections::VecDeque;

use bytes::Bytes;

use super::SKEW_MS;
use crate::base::{AttemptId, GroupId, Millis, Mutant, codec, date, mutant};
use crate::machine::{Batch, Body, Decision, Machine, Origin, Request, Response, Staged};

/// What has happened to an attempt.
#[derive(Debug, Clone)]
pub(super) enum Event {
    /// A shard has committed it. Has its deadline, or `Millis::MAX` if that isn't known any more.
    Committed(AttemptId, Millis),
    /// A coordinator has recorded its commit, with this deadline and these participants.
    Decided(AttemptId, Millis, Vec<GroupId>),
    Staged(Staged),
    /// After the moment, a coordinator is asked to record its commit, with these participants.
    Proposed(AttemptId, Vec<GroupId>),
}

impl Event {
    fn of(decision: &Decision) -> Option<Event> {
        let Decision::Commit {
            attempt,
            participants,
            deadline,
        } = decision
        else {
            return None;
        };
        Some(Event::Decided(
            *attempt,
            *deadline,
            participants.iter().map(|(group, _)| *group).collect(),
        ))
    }
}

#[derive(Debug)]
pub(super) struct Line {
    pub machine: Machine,
    /// The index of the next entry to apply.
    pub next: u64,
    /// The time of the last entry that was seen.
    last: Millis,
    /// A later time at which the log is known to have had no further entry.
    idle_until: Millis,
    /// The time of the state with which the replay began. `None`: it began with the log's first entry.
    pub begun: Option<Millis>,
    /// Whether the last entry is a digest, which leaders log some seconds after each change.
    ends_with_digest: bool,
    /// Entries after the moment, from `next` on. `None`: one of Raft itself.
    ahead: VecDeque<Option<Batch>>,
    /// Whether `ahead` has all that can matter.
    is_complete: bool,
    /// The last entry up to the moment that came before its turn.
    missed: u64,
    /// What has happened lately, with its time, since the state doesn't remember all of it.
    recent: VecDeque<(Millis, Event)>,
}

/// The time of an entry.
pub(super) fn time_of(payload: &[u8]) -> Result<Millis, String> {
    let (_, time): (Origin, Millis) = codec::decode_first(payload).map_err(|e| e.to_string())?;
    Ok(time)
}

impl Line {
    pub(crate) fn new(machine: Machine, next: u64) -> Line {
        Line {
            last: machine.time(),
            begun: (next > 1).then(|| machine.time()),
            machine,
            next,
            idle_until: 0,
            ends_with_digest: true,
            ahead: VecDeque::new(),
            is_complete: false,
            missed: 0,
            recent: VecDeque::new(),
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether the log is known for so long after the moment that no prepare of an earlier commit can follow.
    pub(crate) fn has_gone_on(&self) -> bool {
        self.is_complete || mutant::is(Mutant::LaterEntriesTrusted) && !self.ahead.is_empty()
    }

    /// The index of the next entry to take.
    fn wanted(&self) -> u64 {
        self.next + self.ahead.len() as u64
    }

    /// Takes the next entry, and applies it unless it came after the moment. Returns false if it isn't the next one or can't matter.
    pub(crate) fn take(&mut self, index: u64, payload: &Bytes, until: Millis) -> Result<bool, String> {
        if self.is_complete || index < self.wanted() {
            return Ok(false);
        }
        if index > self.wanted() {
            if !payload.is_empty() && time_of(payload)? <= until {
                self.missed = self.missed.max(index);
            }
            return Ok(false);
        }
        let batch: Option<Batch> = if payload.is_empty() {
            None
        } else {
            Some(codec::decode_shared(payload).map_err(|e| e.to_string())?)
        };
        let time = batch.as_ref().map_or(self.last, |batch| batch.time);
        self.last = self.last.max(time);
        if let Some(batch) = &batch {
            let is_digest = |request: &Request| matches!(request.body, Body::Digest);
            self.ends_with_digest = batch.requests.iter().any(is_digest);
        }
        if time > until.saturating_add(SKEW_MS) {
            self.is_complete = true;
            return Ok(false);
        }
        // Replicated time never goes back, so an entry after a later one is later, too.
        if self.ahead.is_empty() && time <= until {
            self.apply(batch)?;
        } else {
            self.ahead.push_back(batch);
        }
        Ok(true)
    }

    /// Applies the next entry after the moment. Returns false if there is none.
    pub(crate) fn go_on(&mut self) -> Result<bool, String> {
        match self.ahead.pop_front() {
            Some(batch) => self.apply(batch).map(|()| true),
            None => Ok(false),
        }
    }

    fn apply(&mut self, batch: Option<Batch>) -> Result<(), String> {
        let index = self.next;
        self.next += 1;
        let Some(batch) = batch else { return Ok(()) };
        batch.check_rules()?;
        let commits = batch.requests.iter().filter_map(|request| match &request.body {
            Body::Finish(finish) if finish.commit => Some(Event::Committed(finish.attempt, finish.deadline)),
            _ => None,
        });
        let mut events: Vec<Event> = commits.collect();
        let is_coordinator = self.machine.as_coordinator().is_some();
        let responses = self.machine.apply_heard(index, batch, is_coordinator);
        if is_coordinator {
            events.extend(responses.into_iter().filter_map(|(_, response)| match response {
                Response::Decision(decision) => Event::of(&decision),
                Response::Staged(staged) => Some(Event::Staged(staged)),
                _ => None,
            }));
        }
        let now = self.machine.time();
        self.recent.extend(events.into_iter().map(|event| (now, event)));
        while self.recent.front().is_some_and(|(at, _)| at + SKEW_MS < now) {
            self.recent.pop_front();
        }
        drop(self.machine.take_garbage());
        Ok(())
    }

    /// What has happened to the attempts that may be open in any group: lately, with its time, and what the state remembers of before.
    pub(crate) fn events(&self) -> Vec<(Millis, Event)> {
        let mut events: Vec<Event> = Vec::new();
        if let Some(shard) = self.machine.as_shard() {
            events.extend(
                shard
                    .kept()
                    .map(|(attempt, _)| Event::Committed(attempt, Millis::MAX)),
            );
        }
        if let Some(coordinator) = self.machine.as_coordinator() {
            let ahead = self.ahead.iter().flatten().flat_map(|batch| &batch.requests);
            let ahead = ahead.filter_map(|request| match &request.body {
                Body::Stage(stage) | Body::StageBatch(stage, _) => Some(Event::Staged(stage.staged.clone())),
                Body::Decide(decide) => match Event::of(&decide.decision)? {
                    Event::Decided(attempt, _, participants) => Some(Event::Proposed(attempt, participants)),
                    _ => None,
                },
                _ => None,
            });
            let staged = coordinator.staged().values().cloned().map(Event::Staged);
            events.extend(staged.chain(ahead));
            let decided = coordinator.unretired().values();
            events.extend(decided.filter_map(Event::of));
        }
        let remembered = events.into_iter().map(|event| (0, event));
        remembered.chain(self.recent.iter().cloned()).collect()
    }

    /// How many entries have to be applied until none is left that `is_needed`.
    pub(crate) fn needed(&self, is_needed: impl Fn(&Request) -> bool) -> usize {
        let last = self.ahead.iter().rposition(|batch| {
            let mut requests = batch.iter().flat_map(|batch| &batch.requests);
            requests.any(&is_needed)
        });
        last.map_or(0, |at| at + 1)
    }

    /// Takes the fact that the log had no entry after `index` at `time`. To be called after the entries.
    pub(crate) fn note_end(&mut self, index: u64, time: Millis) {
        if index < self.wanted() {
            self.idle_until = self.idle_until.max(time);
        }
    }

    /// Takes the fact that a replica was being archived at `time`, by a release that recorded no ends of logs.
    pub(crate) fn note_archived(&mut self, time: Millis) {
        if self.ends_with_digest {
            self.idle_until = self.idle_until.max(time);
        }
    }

    /// The last moment up to which the entries are known to be complete. Further ones may have had the same time as the last.
    pub(crate) fn reach(&self) -> Millis {
        if mutant::is(Mutant::EndedArchiveTrusted) && self.ends_with_digest {
            return Millis::MAX - 1;
        }
        self.last.max(self.idle_until).saturating_sub(1)
    }

    /// Checks that no entry up to the moment is missing.
    pub(crate) fn check(&self, group: GroupId, moment: Millis) -> Result<(), String> {
        let (wanted, reach) = (self.wanted(), date::text(self.reach()));
        if wanted <= 1 && self.missed == 0 {
            return Err(format!(
                "there is no archive of {group} for that time: add the archives of the nodes that had it, or choose a later time"
            ));
        }
        if self.missed >= wanted && self.next <= 1 {
            return Err(format!(
                "the archives of {group} begin later: choose a moment at least 20 seconds after the first start with an archive"
            ));
        }
        if self.missed >= wanted {
            return Err(format!(
                "the archives lack entries of {group} from {wanted} on, after {reach}. Name the archives of more nodes, or another moment"
            ));
        }
        if self.reach() < moment {
            return Err(format!(
                "the archives of {group} end at {reach}, and may lack what came next. Name the archives of more nodes, or choose that \
                 time or an earlier one"
            ));
        }
        Ok(())
    }
}
