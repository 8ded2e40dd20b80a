//! One Raft group, as a log that never fails: the leader's state, and in some runs a second replica to compare it with.

use bytes::Bytes;
use quorate_base::codec::CodecError;
use quorate_base::{GroupId, Millis};
use quorate_machine::keyspace::Object;
use quorate_machine::{
    Batch, Body, Digest, Machine, Origin, Refusal, Request, Response, Rules, Thaw, Ticket, Vote,
};

use super::checks::check;
use super::follower::Follower;
use super::message::{Decider, Message, Waiter};
use super::world::World;

pub struct Log {
    pub group: GroupId,
    /// The leader's state.
    pub machine: Machine,
    index: u64,
    /// Requests for the next entry.
    pending: Vec<(Request, Waiter)>,
    /// How far the leader's clock is ahead of the slowest one.
    ahead: Millis,
    pub follower: Option<Follower>,
}

impl Log {
    /// `is_old`: the group begins under old rules, as one does whose cluster was never finalized.
    pub fn new(group: GroupId, followed: bool, is_old: bool) -> Log {
        let machine = || {
            if is_old {
                return Machine::under(group, Rules::REDIS_8);
            }
            Machine::new(group)
        };
        Log {
            group,
            machine: machine(),
            index: 0,
            pending: Vec::new(),
            ahead: 0,
            follower: followed.then(|| Follower::new(machine())),
        }
    }

    pub fn shard(&self) -> &quorate_machine::Shard {
        self.machine.as_shard().expect("a shard's log")
    }

    pub fn coordinator(&self) -> &quorate_machine::Coordinator {
        self.machine.as_coordinator().expect("a coordinator's log")
    }

    /// Adds a request to the next entry.
    pub fn enqueue(&mut self, request: Request, waiter: Waiter) {
        self.pending.push((request, waiter));
    }

    /// Applies an entry of steps that concern no client. It passes no time and draws no random number, so the run goes on as without it.
    pub fn slip_in(&mut self, steps: Vec<Body>) -> Vec<Response> {
        self.index += 1;
        let batch = Batch {
            origin: Origin {
                node: 1,
                nonce: self.index,
            },
            time: self.machine.time(),
            seed: 0,
            requests: steps.into_iter().map(Request::anonymous).collect(),
        };
        if let Some(follower) = &mut self.follower {
            follower.receive(&batch);
        }
        let answers = self.machine.apply(self.index, batch);
        answers.into_iter().map(|(_, response)| response).collect()
    }

    /// The index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The time on the leader's clock.
    pub fn clock(&self, now: Millis) -> Millis {
        now + self.ahead
    }

    /// Checks that those of the keys whose values have changed have higher versions.
    fn check_versions(&self, before: &[(Bytes, Object)]) {
        for (key, old) in before {
            let Some(new) = self.shard().keyspace().get(key) else {
                continue;
            };
            let is_same = (new.value(), new.expires()) == (old.value(), old.expires());
            check(is_same || new.version() > old.version(), "versions", || {
                format!("{key:?} of {} was {old:?}, and is {new:?}", self.group)
            });
        }
    }
}

/// The state as a replica restores it from a snapshot that arrives in pieces of this size.
pub fn thawed(machine: &Machine, piece: usize) -> Machine {
    let mut thaw = Thaw::default();
    let taken = machine.freeze().sections(|section| {
        for part in section.chunks(piece) {
            thaw.take(part).expect("a piece of a snapshot is taken");
        }
        Ok::<(), CodecError>(())
    });
    taken.expect("a snapshot is encoded");
    thaw.finish().expect("a snapshot ends with its last piece")
}

/// The checksum of the whole state, and the running digest.
pub fn digest(machine: &Machine) -> (u32, Digest) {
    if let Some(shard) = machine.as_shard() {
        let keyspace = shard.keyspace();
        check(keyspace.digest() == keyspace.digest_by_walk(), "digests", || {
            "the running digest differs from one computed from all keys".into()
        });
    }
    let running = machine.running_digest();
    (
        machine.digest().expect("a state is encoded"),
        running.expect("a state is encoded"),
    )
}

impl World {
    pub fn log(&mut self, group: GroupId) -> &mut Log {
        match group {
            GroupId::Shard(n) => &mut self.shards[usize::from(n)],
            GroupId::Coordinator(n) => &mut self.coordinators[usize::from(n)],
        }
    }

    pub fn groups(&self) -> Vec<GroupId> {
        let logs = self.shards.iter().chain(&self.coordinators);
        logs.map(|log| log.group).collect()
    }

    /// Adds a request to a group's next entry, and often logs that entry at once.
    pub fn propose(&mut self, group: GroupId, request: Request, waiter: Waiter) {
        self.log(group).enqueue(request, waiter);
        if self.healing || self.rng.per_mille(750) {
            self.flush(group);
        }
    }

    /// Logs and applies all waiting requests as one entry.
    pub fn flush(&mut self, group: GroupId) {
        let (now, seed, behind) = (self.now, self.rng.next(), self.rng.per_mille(500));
        let log = self.log(group);
        if log.pending.is_empty() {
            return;
        }
        log.index += 1;
        let index = log.index;
        let (requests, waiters): (Vec<_>, Vec<_>) = std::mem::take(&mut log.pending).into_iter().unzip();
        // A leader uses at least the time of the last entry that it has applied. Entries that it has proposed but not
        // applied may have a later time, so an entry can have an earlier time than the one before.
        let clock = log.clock(now);
        let batch = Batch {
            origin: Origin {
                node: 1,
                nonce: index,
            },
            time: if behind {
                clock
            } else {
                clock.max(log.machine.time())
            },
            seed,
            requests,
        };
        if let Some(follower) = &mut log.follower {
            follower.receive(&batch);
        }
        if let GroupId::Shard(n) = group {
            let time = &mut self.model.times[usize::from(n)];
            *time = (*time).max(batch.time);
        }
        self.note(|| format!("{group} #{index} {batch:?}"));
        for (at, waiter) in (0..).zip(waiters) {
            self.waiters.insert((group, Ticket { index, at }), waiter);
        }
        let locked = self.locked_keys(group);
        let answers = self.log(group).machine.apply(index, batch);
        self.log(group).check_versions(&locked);
        if let GroupId::Shard(n) = group {
            self.check_leased_reads(usize::from(n), seed);
        }
        for (ticket, response) in answers {
            let waiter = self.waiters.remove(&(group, ticket));
            check(waiter.is_some(), "tickets", || {
                format!("{group} answers {ticket:?}, which is not waiting, with {response:?}")
            });
            self.note(|| format!("{group} answers {ticket:?} {waiter:?}: {response:?}"));
            self.respond(group, waiter.unwrap_or(Waiter::Nobody), response);
        }
        self.check_group(group);
        self.check_versions_rise(group);
    }

    /// The keys that a commit may write next, with their values and versions.
    fn locked_keys(&self, group: GroupId) -> Vec<(Bytes, Object)> {
        let GroupId::Shard(n) = group else {
            return Vec::new();
        };
        let shard = self.shards[usize::from(n)].shard();
        let keys = self.model.cells(usize::from(n)).keys();
        keys.filter(|key| shard.locks().owner(key).is_some())
            .filter_map(|key| Some((key.clone(), shard.keyspace().get(key)?.to_object())))
            .collect()
    }

    fn respond(&mut self, group: GroupId, waiter: Waiter, response: Response) {
        let message = match (waiter, response) {
            (Waiter::Nobody, _) => return,
            (Waiter::Step, response) => return self.stepped(group, &response),
            (Waiter::Op(op), response) => {
                self.ran(op, &response);
                Message::Response { op, response }
            }
            (Waiter::Vote { term, attempt, shard }, Response::Vote(vote)) => {
                self.voted(shard, attempt, &vote);
                Message::Vote {
                    term,
                    attempt,
                    shard,
                    vote,
                }
            }
            (Waiter::Stage { term, attempt }, Response::Staged(staged)) => {
                if staged.attempt == attempt {
                    self.staged(&staged);
                }
                Message::Staged {
                    term,
                    attempt,
                    staged,
                }
            }
            (Waiter::Stage { term, attempt }, Response::Decision(decision)) => {
                self.recorded(attempt.txn, &decision);
                let txn = attempt.txn;
                Message::Decided { term, txn, decision }
            }
            (Waiter::Inquiry { term, attempt, shard }, Response::Vote(vote)) => {
                if let Vote::No(_) = vote {
                    self.ruled_out(shard, attempt);
                }
                Message::Inquired {
                    term,
                    attempt,
                    shard,
                    vote,
                }
            }
            (Waiter::Decide { by, txn, .. }, Response::Staged(staged)) => match by {
                Decider::Leader(term) => Message::Undecided { term, txn, staged },
                Decider::Gateway(op) => Message::Response {
                    op,
                    response: Response::Staged(staged),
                },
                Decider::Participant(..) => match self.current(group) {
                    Some(term) => Message::Undecided { term, txn, staged },
                    None => return,
                },
            },
            // A late copy of a gateway's question.
            (
                Waiter::Decide {
                    by: Decider::Gateway(op),
                    ..
                },
                response @ Response::Refused(Refusal::Finished),
            ) => Message::Response { op, response },
            (Waiter::Told { term, shard, finish }, Response::Done) => Message::Told { term, shard, finish },
            (Waiter::Retire { term, txn }, Response::Done) => {
                self.retired(txn);
                Message::Retired { term, txn }
            }
            (Waiter::Decide { by, txn, told }, Response::Decision(decision)) => {
                self.recorded(txn, &decision);
                if told {
                    self.stats.add("recorded as told");
                    self.retired(txn);
                }
                match by {
                    Decider::Leader(term) => Message::Decided { term, txn, decision },
                    Decider::Gateway(op) => Message::Response {
                        op,
                        response: Response::Decision(decision),
                    },
                    Decider::Participant(shard, prepared) => Message::Verdict {
                        shard,
                        prepared,
                        decision,
                    },
                }
            }
            (waiter, response) => {
                check(false, "answers", || {
                    format!("{group} answers {waiter:?} with {response:?}")
                });
                return;
            }
        };
        self.send(message);
    }

    pub fn flush_all(&mut self) {
        for group in self.groups() {
            self.flush(group);
        }
    }

    /// Like the product's housekeeping: logs an entry if a request's deadline has passed or a key has expired.
    pub fn let_time_pass(&mut self) {
        for n in 0..self.shards.len() {
            let log = &self.shards[n];
            let (shard, now) = (log.shard(), log.clock(self.now));
            let expired = shard
                .keyspace()
                .expiring(now)
                .any(|(_, key)| shard.locks().owner(&key).is_none());
            if expired || shard.has_overdue(now) {
                let group = log.group;
                self.propose(group, Request::anonymous(Body::Sweep), Waiter::Nobody);
            }
        }
    }

    fn some_group(&mut self) -> GroupId {
        let groups = self.groups();
        groups[self.rng.index(groups.len())]
    }

    /// Lets a group follow the newest rules, as after an upgrade. The others may not do so yet.
    pub fn upgrade_some_group(&mut self) {
        let group = self.some_group();
        if self.log(group).machine.rules() < Rules::NEWEST {
            self.stats.add("groups upgraded");
            self.propose(
                group,
                Request::anonymous(Body::Rules(Rules::NEWEST)),
                Waiter::Nobody,
            );
        }
    }

    /// Restarts a group's leader from its own snapshot.
    pub fn restart_some_group(&mut self) {
        let group = self.some_group();
        let (piece, ahead) = (1 + self.rng.index(700), self.some_skew());
        let log = self.log(group);
        log.ahead = ahead;
        let before = digest(&log.machine);
        log.machine = thawed(&log.machine, piece);
        check(before == digest(&log.machine), "snapshots", || {
            format!("{group} has another state after restarting from its snapshot")
        });
        self.stats.add("restarts");
        self.note(|| format!("{group} restarts from its snapshot"));
    }

    /// Makes another replica the leader, with another clock. Requests that were not logged are lost.
    pub fn change_some_leader(&mut self) {
        let group = self.some_group();
        let ahead = self.some_skew();
        let log = self.log(group);
        log.ahead = ahead;
        log.pending.clear();
        if let Some(follower) = &mut log.follower {
            follower.catch_up(0);
            check(
                digest(&follower.machine) == digest(&log.machine),
                "replicas",
                || format!("the replicas of {group} differ"),
            );
            std::mem::swap(&mut follower.machine, &mut log.machine);
            self.stats.add("replicas compared");
        }
        self.stats.add("leaders changed");
        self.note(|| format!("{group} has another leader, {ahead} ms ahead"));
    }
}
