//! The groups, as logs that never fail, and the network that leads to them.

use std::cell::RefMut;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::{AttemptId, GroupId, Millis};
use quorate_machine::{
    Batch, Body, Machine, Origin, Read, ReadOutcome, Refusal, Request, Response, Seen, Shard, Ticket, Vote,
};

use super::super::log::thawed;
use super::ops::{Values, key, shard_of, text_in};
use super::tasks::Slot;
use super::{ANSWER_MS, SHARDS, World};

/// The longest time for which a message is held back.
pub const DELAY_MS: Millis = 150;

/// The index of a group among all.
pub fn place_of(group: GroupId) -> usize {
    match group {
        GroupId::Shard(n) => n.into(),
        GroupId::Coordinator(n) => (SHARDS + n).into(),
    }
}

pub struct Group {
    pub id: GroupId,
    pub machine: Machine,
    /// Until then it has no leader, and what is sent to it is lost.
    pub silent_until: Millis,
    index: u64,
    /// Where the answers go, and for a prepare its attempt.
    waiting: BTreeMap<Ticket, (Slot<Response>, Option<AttemptId>)>,
}

impl Group {
    pub fn new(group: GroupId) -> Group {
        Group {
            id: group,
            machine: Machine::new(group),
            silent_until: 0,
            index: 0,
            waiting: BTreeMap::new(),
        }
    }

    pub fn restart(&mut self) {
        self.machine = thawed(&self.machine, usize::MAX);
    }

    pub fn has_prepared(&self) -> bool {
        self.machine
            .as_shard()
            .is_some_and(|shard| shard.prepared().next().is_some())
    }

    pub fn is_idle(&self) -> bool {
        match &self.machine {
            Machine::Shard(shard) => !self.has_prepared() && shard.parked() == 0,
            Machine::Coordinator(log) => log.staged().is_empty() && log.unretired().is_empty(),
        }
    }
}

impl World {
    pub fn group(&self, group: GroupId) -> RefMut<'_, Group> {
        self.groups[place_of(group)].borrow_mut()
    }

    pub fn is_led(&self, group: GroupId) -> bool {
        self.group(group).silent_until <= self.now()
    }

    /// Sends a message, which may be lost or delayed.
    pub fn send(self: &Rc<Self>, arrive: impl FnOnce(&Rc<World>) + 'static) {
        if self.fault(self.profile.drop) {
            return self.count("messages lost");
        }
        let time = self.below(if self.fault(self.profile.delay) {
            DELAY_MS
        } else {
            3
        });
        self.spawn(&self.outside, async move |world| {
            world.tasks.sleep(time).await;
            arrive(&world);
        });
    }

    pub fn reply<T: 'static>(self: &Rc<Self>, slot: Slot<T>, answer: T) {
        self.send(move |world| world.tasks.fill(&slot, answer));
    }

    /// Sends a request to a group's log. It may arrive twice.
    pub fn propose(self: &Rc<Self>, group: GroupId, request: &Request, slot: &Slot<Response>) {
        for _ in 0..=u8::from(self.fault(self.profile.double)) {
            let (request, slot) = (request.clone(), slot.clone());
            self.send(move |world| world.apply(group, request, slot));
        }
    }

    /// Repeats a request until the log gives an answer that `is_final`. Returns `None` if there is none in time.
    pub async fn ask(
        self: &Rc<Self>,
        group: GroupId,
        request: Request,
        until: Millis,
        is_final: impl Fn(&Response) -> bool,
    ) -> Option<Response> {
        let slot = self.tasks.slot();
        loop {
            self.propose(group, &request, &slot);
            match self.tasks.wait(&slot, ANSWER_MS).await {
                Some(Response::Refused(Refusal::Claimed)) => self.count("claims met"),
                Some(response) if is_final(&response) => return Some(response),
                _ => {}
            }
            self.tasks.sleep(8).await;
            if self.now() > until {
                return None;
            }
        }
    }

    pub fn apply(self: &Rc<Self>, id: GroupId, request: Request, slot: Slot<Response>) {
        if !self.is_led(id) {
            return;
        }
        self.note(|| format!("{id} applies {request:?}"));
        let (mut group, mut history) = (self.group(id), self.history.borrow_mut());
        group.index += 1;
        let (index, mut prepares) = (group.index, None);
        match &request.body {
            Body::Prepare(prepare) => prepares = Some(prepare.attempt),
            Body::Finish(finish) if finish.commit => history.messages.commit(finish.attempt),
            _ => {}
        }
        group.waiting.insert(Ticket { index, at: 0 }, (slot, prepares));
        if let Some(interest) = group.machine.interest() {
            interest.notices.begin_entry(true, 0);
        }
        let batch = Batch {
            origin: Origin {
                node: 1,
                nonce: index,
            },
            time: self.now(),
            seed: index,
            requests: vec![request],
        };
        for (ticket, response) in group.machine.apply(index, batch) {
            self.note(|| format!("{id} answers {response:?}"));
            let (slot, prepares) = group.waiting.remove(&ticket).expect("a request has one answer");
            if let (Some(attempt), Response::Vote(Vote::Yes(_))) = (prepares, &response) {
                let interest = group.machine.interest().expect("only shards vote");
                history
                    .messages
                    .vote(attempt, id, interest.notices.of_vote(attempt));
            }
            self.reply(slot, response);
        }
        if let Some(interest) = group.machine.interest() {
            history.messages.publish(interest.notices.take().0);
        }
    }

    /// Reads from a shard's leader, which waits for the transactions that are prepared. Returns `None` if that takes too long.
    pub async fn read(self: &Rc<Self>, shard: u16, read: &Read) -> Option<Seen> {
        let (shard, until) = (GroupId::Shard(shard), self.now() + 2 * ANSWER_MS);
        self.tasks
            .sleep(if self.fault(self.profile.drop) {
                ANSWER_MS
            } else {
                self.below(2)
            })
            .await;
        let asked = self.group(shard).index;
        while self.now() < until {
            let outcome = self.group(shard).machine.read(read, self.now(), asked);
            if let (ReadOutcome::Ready(seen), true) = (outcome, self.is_led(shard)) {
                self.tasks.sleep(self.below(2)).await;
                return Some(seen);
            }
            self.tasks.sleep(3).await;
        }
        None
    }

    /// Reads at once from a replica of a shard, which doesn't wait for prepared transactions.
    pub fn peek(&self, shard: u16, read: &Read) -> Seen {
        match self
            .group(GroupId::Shard(shard))
            .machine
            .read(read, self.now(), 0)
        {
            ReadOutcome::Ready(seen) => seen,
            other => unreachable!("a read of a replica ends with {other:?}"),
        }
    }

    pub fn values(&self) -> Values {
        let value = |n| {
            let group = self.group(GroupId::Shard(shard_of(&key(n))));
            value_at(group.machine.as_shard().expect("a shard's log"), n)
        };
        (0..self.profile.keys as usize).map(value).collect()
    }
}

/// The value of the key with this number. Empty if the shard doesn't have it.
pub fn value_at(shard: &Shard, n: usize) -> Vec<u8> {
    let stored = shard.keyspace().get(&key(n));
    stored.map_or_else(Vec::new, |it| text_in(&it.value().to_value()).to_vec())
}
