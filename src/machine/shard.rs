//! The replicated state of a shard: keys, locks, prepared transactions, parked requests and the reply table.
//!
//! ```text
//!  Run ──────┬─ a key is locked ──▶ parked until it is unlocked ──▶ (again)
//!            └─ free ──▶ run the commands, reply
//!  Prepare ──┬─ locked by an older transaction ──▶ No
//!            ├─ locked by younger ones ──▶ parked until they are decided ──▶ (again)
//!            └─ free ──▶ check conditions, run commands into a buffer ──▶ store it as an intent, lock the keys, Yes
//!  Finish ───▶ apply the intent (commit) or drop it (abort), unlock the keys, remember the attempt until its deadline
//! ```
//!
//! Wait-die (Rosenkrantz, Stearns, Lewis, 1978): a prepare waits only for younger transactions, so waits cannot form a cycle. A `Run`
//! holds no locks while it waits, so it may wait for any.
//!
//! `run`, `replies` and `strict` execute commands; `first_phase`, `second_phase`, `shared_time` and `stamps` transactions. `eviction` also removes expired
//! keys. `ready_keys` is for blocking commands, `listing` for `TXN`. `slots`, `departing` and `recovery` move and repair slots,
//! `members` records the jobs of a batch, `feeds` serves change feeds, and `watching` is for `WATCH` of absent keys.

pub(crate) mod chores;
pub(crate) mod departing;
pub(crate) mod eviction;
mod feeds;
pub(crate) mod finished;
mod first_phase;
mod head;
pub(crate) mod listing;
mod members;
pub(crate) mod parked;
pub(crate) mod ready_keys;
mod recorded;
pub(crate) mod recovery;
pub(crate) mod removals;
pub(crate) mod replies;
mod room;
pub(crate) mod run;
mod script_time;
pub(crate) mod second_phase;
pub(crate) mod shared_time;
mod slots;
pub(crate) mod stamps;
pub(crate) mod strict;
pub(crate) mod warming;
mod watching;
pub(crate) mod yielding;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::head::Head;
use self::parked::Parked;
pub(crate) use self::recorded::Answered;
use self::warming::warm;
use super::Command;
use super::functions::Libraries;
use super::keyspace::Keyspace;
use super::keyspace::tally::Tally;
use super::locks::{Locks, Scope, scope_of};
use super::request::{Age, Batch, Body, Condition, No, Prepared, Refusal, Request, Response, Ticket, Vote};
use super::rules::Rules;
use super::sessions::NumberState;
use super::slots::SlotState;
use super::writes::Writes;
use crate::Yield;
use quorate_base::bounds::PARKED_MAX;
use quorate_base::{AttemptId, GroupId, Micros, Millis, Mutant, Reply, RequestId, mutant};

/// A prepared transaction: its buffered writes, its scope, which is locked, and its vote.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Intent {
    pub(super) age: Age,
    pub(super) coordinator: GroupId,
    pub(super) deadline: Millis,
    pub(super) since: Millis,
    /// Index of the log entry that has prepared it.
    pub(super) at: u64,
    pub(super) scope: Scope,
    pub(super) writes: Writes,
    pub(super) replies: Vec<Reply>,
    /// Whether feeds take long to describe the writes. Only chooses the thread of the commit.
    #[serde(skip)]
    pub(super) is_long_for_feeds: bool,
    /// Whether this replica has heard of the commit (`read/committed.rs`).
    #[serde(skip)]
    pub(super) is_committed: bool,
}

/// What the reply table knows about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// It wasn't received, or was forgotten.
    Unknown,
    Waits,
    Executed,
    /// It had no effect, and never will have one.
    Refused,
}

#[derive(Debug, Clone, Default)]
pub struct Shard {
    pub(super) keyspace: Keyspace,
    pub(super) head: Head,
    /// Used only in the first shard.
    pub(super) libraries: Libraries,
    slots: SlotState,
    /// Whether requests may be for slots that the shard doesn't serve. Follows from `slots`.
    is_partial: bool,
    /// See `script_time.rs`.
    script_time: Micros,
    /// Keeps them when the reply table forgets them, until they are taken as garbage.
    large_replies: Vec<Arc<Response>>,
}

/// The log entry that is being applied, and the responses so far.
pub(super) struct Applying {
    pub(super) index: u64,
    /// The version of what the entry writes: its index, plus [`SlotState::ahead`].
    pub(super) version: u64,
    /// Replicated time at the start of the entry.
    time: Millis,
    pub(super) seed: u64,
    /// Memory is full, so commands that may need more are refused.
    pub(super) full: bool,
    budget: Option<room::Budget>,
    /// See [`super::Machine::apply_heard`].
    heard: bool,
    pub(super) out: Vec<(Ticket, Response)>,
}

impl Applying {
    /// To be called before the commands of a request run. With one seed, the `SPOP`s of different clients would all draw the same number.
    fn renew_seed(&mut self, rules: Rules) {
        if rules >= Rules::SEED_PER_REQUEST {
            self.seed = xxh3_64(&self.seed.to_le_bytes());
        }
    }
}

impl Shard {
    #[must_use]
    pub fn from_parts(keyspace: Keyspace, head: Head, libraries: Libraries, slots: SlotState) -> Shard {
        Shard {
            is_partial: slots.are_partial(),
            script_time: script_time::end_of(head.time),
            large_replies: Vec::new(),
            keyspace,
            head,
            libraries,
            slots,
        }
    }

    #[must_use]
    pub fn parts(&self) -> (&Keyspace, &Head) {
        (&self.keyspace, &self.head)
    }

    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    #[must_use]
    pub fn tally(&self) -> &Arc<Tally> {
        &self.keyspace.tally
    }

    #[must_use]
    pub fn locks(&self) -> &Locks {
        &self.head.locks
    }

    #[must_use]
    pub fn time(&self) -> Millis {
        self.head.time
    }

    /// The version of the last log entry that has changed any key.
    #[must_use]
    pub fn last_write(&self) -> u64 {
        self.head.last_write
    }

    #[must_use]
    pub fn parked(&self) -> usize {
        self.head.parked.len()
    }

    /// Whether feeds or tracking clients are told of its changes.
    #[must_use]
    pub fn is_followed(&self) -> bool {
        !self.keyspace.queues.is_empty() || self.keyspace.interest.tracked.is_wanted()
    }

    /// The prepared transactions that wait for their decision.
    pub fn prepared(&self) -> impl Iterator<Item = Prepared> + '_ {
        self.head.prepared.iter().map(|(&attempt, intent)| Prepared {
            attempt,
            coordinator: intent.coordinator,
            deadline: intent.deadline,
            since: intent.since,
        })
    }

    /// Whether the attempt is prepared or committed here, as long as that is remembered.
    #[must_use]
    pub fn takes_part_in(&self, attempt: AttemptId) -> bool {
        self.stored_vote(attempt).is_some()
    }

    /// Whether the attempt waits for locks before it can be prepared here.
    #[must_use]
    pub fn is_waiting(&self, attempt: AttemptId) -> bool {
        self.head.parked.of_attempt(attempt).is_some()
    }

    /// Whether a parked request is past its deadline by this clock, or slots have been closed for too long. The request is refused, and the
    /// slots are opened, when the next log entry advances replicated time. Feeds wait for that even if no client does.
    #[must_use]
    pub fn has_overdue(&self, now: Millis) -> bool {
        let closed = self.slots.closed.as_ref();
        self.head.parked.overdue(now).is_some() || closed.is_some_and(|closed| closed.is_overdue(now))
    }

    /// What the reply table knows about a request.
    #[must_use]
    pub fn fate(&self, id: RequestId) -> Fate {
        match self.head.sessions.get(id) {
            None => Fate::Unknown,
            Some(Answered::Parked(_)) => Fate::Waits,
            Some(Answered::Done(response)) if matches!(**response, Response::Replies(_)) => Fate::Executed,
            // Remembered, so that no copy of the request is executed later.
            Some(Answered::Done(_)) => Fate::Refused,
        }
    }

    pub(super) fn apply(&mut self, index: u64, batch: Batch, heard: bool) -> Vec<(Ticket, Response)> {
        self.head.time = self.time_at(batch.time);
        self.keyspace.access.apply(self.head.time);
        self.keyspace.open.time = self.head.time;
        let mut applying = Applying {
            index,
            version: index + self.slots.ahead,
            time: self.head.time,
            seed: batch.seed,
            full: false,
            budget: None,
            heard,
            out: Vec::with_capacity(if heard { batch.requests.len() } else { 0 }),
        };
        if self.is_partial {
            self.open_overdue();
        }
        self.forget_finished();
        self.head.sessions.pass_time(self.head.time, self.keyspace.rules);
        self.refuse_overdue(&mut applying);
        warm(&self.keyspace, &self.head.prepared, &batch.requests);
        for (at, request) in (0..).zip(batch.requests) {
            self.request(Ticket { index, at }, request, &mut applying);
        }
        applying.out
    }

    /// Replicated time at a log entry whose leader's clock shows `clock`. It never goes back.
    fn time_at(&self, clock: Millis) -> Millis {
        if mutant::is(Mutant::ReplicatedTimeGoesBack) {
            return clock;
        }
        self.head.time.max(clock)
    }

    fn request(&mut self, ticket: Ticket, request: Request, applying: &mut Applying) {
        if self.is_forgotten(&request) {
            return applying.out.push((ticket, Response::Refused(Refusal::Finished)));
        }
        if self.answer_by_number(ticket, &request, applying) {
            return;
        }
        self.keyspace.interest.tracked.by(request.id);
        let response = match &request.body {
            Body::Run {
                commands,
                terms,
                mode,
            } => match self.in_the_way_of(commands, &terms.conditions) {
                Some(scope) if !Yield::Joined.is_in(&terms.options) => self.park(ticket, request, scope),
                locked => {
                    let response = match locked {
                        Some(_) => Response::Failed(Yield::apart()),
                        None => self.run(commands, terms, *mode, applying),
                    };
                    let answer = applying.heard.then(|| response.clone());
                    self.keep(request.id, commands, response);
                    answer
                }
            },
            Body::Prepare(_) => self.prepare(ticket, request, applying),
            Body::Finish(finish) => {
                self.finish(*finish, applying);
                Some(Response::Done)
            }
            Body::Inquire { attempt, deadline } => Some(self.inquire(*attempt, *deadline, applying)),
            Body::Sweep | Body::Digest | Body::Evict(_) | Body::Room { .. } | Body::Full | Body::Used(_) => {
                self.keep_house(&request.body, applying);
                Some(Response::Done)
            }
            // The number is new here, so the request wasn't executed. The remembered refusal keeps a late copy from running.
            Body::Withdraw => {
                let response = Response::Refused(Refusal::Deadline);
                self.remember(request.id, &response);
                Some(response)
            }
            Body::EndSession(end) => {
                self.head.sessions.end(*end, self.head.time);
                Some(Response::Done)
            }
            Body::Rules(rules) => Some(self.follow(*rules, applying.version)),
            Body::Functions(change) => Some(self.change_functions(change, request.id, applying.index)),
            Body::Slots(_) => self.move_slots(request, applying),
            Body::Feeds(step) => Some(self.step_feeds(step)),
            Body::Forget(attempts) => {
                self.forget_kept(attempts);
                Some(Response::Done)
            }
            Body::Decide(_)
            | Body::Stage(_)
            | Body::StageBatch(..)
            | Body::Retire(_)
            | Body::Map(_)
            | Body::Users(_)
            | Body::Settings(_)
            | Body::Recovered(_) => Some(Response::Refused(Refusal::Misdirected)),
        };
        applying.out.extend(response.map(|response| (ticket, response)));
    }

    fn follow(&mut self, rules: Rules, version: u64) -> Response {
        if self.keyspace.rules < Rules::REMOVALS_BY_HASH
            && rules >= Rules::REMOVALS_BY_HASH
            && self.head.last_write > 0
        {
            // Keys are in other buckets from now on.
            self.head.removals.note_buckets(true, [], version);
            self.head.note_write(version);
        }
        self.head
            .sessions
            .follow(self.keyspace.rules, rules, self.head.time);
        self.keyspace.follow(rules)
    }

    /// Answers a request whose number forbids to execute it: it is a copy of an earlier one, its session has finished the number, or the
    /// session has too many replies. Returns whether that is so. Copies of a parked request are answered together with it.
    fn answer_by_number(&mut self, ticket: Ticket, request: &Request, applying: &mut Applying) -> bool {
        if mutant::is(Mutant::ReplyTableNeverConsulted) {
            return false;
        }
        let Some(id) = request.id else { return false };
        let (now, rules) = (self.head.time, self.keyspace.rules);
        let response = match self.head.sessions.look_up(id, request.below, now, rules) {
            NumberState::New => return false,
            NumberState::Seen(Answered::Done(response)) => Response::clone(response),
            NumberState::Seen(&Answered::Parked(first)) => {
                self.head.parked.join(first, ticket);
                if matches!(request.body, Body::Withdraw) && self.keyspace.rules >= Rules::PARKED_WITHDRAWN {
                    self.end_wait(first, Refusal::Deadline, applying);
                }
                return true;
            }
            NumberState::Finished => Response::Refused(Refusal::Finished),
            NumberState::Full => Response::Refused(Refusal::Full),
        };
        applying.out.push((ticket, response));
        true
    }

    /// The scope of the commands and conditions, if any part of it is locked.
    fn in_the_way_of(&self, commands: &[Command], conditions: &[Condition]) -> Option<Scope> {
        if mutant::is(Mutant::RunsIgnoreLocks) {
            return None;
        }
        if self.head.locks.is_free() {
            return None;
        }
        let scope = scope_of(commands, conditions);
        // Parked requests must not share the keys' bytes, see `Request::detach`.
        (!self.head.locks.in_the_way(&scope).is_empty()).then(|| scope.detached())
    }

    fn park(&mut self, ticket: Ticket, request: Request, scope: Scope) -> Option<Response> {
        if PARKED_MAX.is_reached(self.head.parked.len()) {
            // Remembered, so that no copy of the request is executed later.
            let response = Response::Refused(self.give_up(&request, Refusal::Full));
            self.remember(request.id, &response);
            return Some(response);
        }
        if let Some(id) = request.id {
            self.head.sessions.record(id, Answered::Parked(ticket));
        }
        self.head.locks.wait(&scope, ticket);
        self.head.parked.insert(ticket, request, scope, None);
        self.keyspace.tally.waits.add(1);
        None
    }

    pub(super) fn unpark(&mut self, ticket: Ticket) -> Option<Parked> {
        let parked = self.head.parked.remove(ticket)?;
        self.head.locks.stop_waiting(&parked.scope, ticket);
        Some(parked)
    }

    fn refuse_overdue(&mut self, applying: &mut Applying) {
        while let Some(ticket) = self.head.parked.overdue(self.head.time) {
            let parked = self.head.parked.get(ticket);
            let why = parked.map_or(Refusal::Deadline, |it| {
                self.give_up(&it.request, Refusal::Deadline)
            });
            self.end_wait(ticket, why, applying);
        }
    }

    /// Refuses a parked request and its copies.
    fn end_wait(&mut self, ticket: Ticket, why: Refusal, applying: &mut Applying) {
        let Some(parked) = self.unpark(ticket) else { return };
        let response = match parked.attempt {
            Some(_) => Response::Vote(Vote::No(No::Late)),
            None => Response::Refused(why),
        };
        // Remembered, so that no copy of the request is executed later.
        self.remember(parked.request.id, &response);
        parked.answer(ticket, &response, &mut applying.out);
    }

    pub(super) fn write(&mut self, writes: Writes, version: u64) {
        self.write_as(writes, version, version);
        self.keyspace.end_transaction(None, None);
    }

    /// Gives the keys `version`, which may be lower than that of the log entry, `now`.
    fn write_as(&mut self, writes: Writes, version: u64, now: u64) {
        if !writes.is_empty() {
            self.head.note_write(now);
            self.head.removals.note(&writes, now, self.keyspace.rules);
            writes.apply(&mut self.keyspace, version);
        }
    }

    /// Executes the parked requests that waited for unlocked keys, in order of arrival. Those that meet another lock stay parked.
    pub(super) fn wake(&mut self, woken: &BTreeSet<Ticket>, applying: &mut Applying) {
        if mutant::is(Mutant::FreedLocksWakeNobody) {
            return;
        }
        for &ticket in woken {
            let Some(parked) = self.head.parked.get(ticket) else {
                continue;
            };
            let response = match &parked.request.body {
                Body::Prepare(prepare) => {
                    let prepare = prepare.clone();
                    match self.waits(&prepare) {
                        // The locks may have other owners by now, so wait-die is decided again.
                        Some(true) => continue,
                        Some(false) => self.refuse(&prepare, No::Locked),
                        None => self.vote(&prepare, applying),
                    }
                }
                Body::Run {
                    commands,
                    terms,
                    mode,
                } if self.head.locks.in_the_way(&parked.scope).is_empty() => {
                    let (commands, terms, mode) = (commands.clone(), terms.clone(), *mode);
                    let id = parked.request.id;
                    self.keyspace.interest.tracked.by(id);
                    let response = self.run(&commands, &terms, mode, applying);
                    self.keep(id, &commands, response.clone());
                    response
                }
                _ => continue,
            };
            if let Some(parked) = self.unpark(ticket) {
                parked.answer(ticket, &response, &mut applying.out);
            }
        }
    }
}
