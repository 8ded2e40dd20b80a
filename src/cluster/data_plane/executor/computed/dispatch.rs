//! Decides where a command of a computed job runs, if large values among its keys are at other nodes (`data_plane/remote/`).
//!
//! | its large values are | it runs |
//! |---|---|
//! | all here | here |
//! | all at one other node | there, and the small values go along |
//! | at several nodes, and it can be split, as `LMOVE` and `DEL` can | in parts, each where its keys are |
//! | at several nodes otherwise | where the largest are, on copies of the others |
//!
//! All ways have the same result, so the choice affects only speed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::slice;

use bytes::Bytes;

use crate::data_plane::recent::{Recent, kept_copy_bytes_max};
use crate::data_plane::remote::references::{Answer, TOO_LARGE, note_moved, operand};
use crate::rpc::remote::RemoteRequest;
use quorate_base::bounds::COPIED_VALUE_BYTES_MAX;
use quorate_base::limits::REPLIES_BYTES_MAX;
use quorate_base::{NodeId, Reply};
use quorate_machine::overlay::Overlay;
use quorate_machine::values::Remote;
use quorate_machine::{Command, KeyContent, Touches};
use quorate_script::Left;
use quorate_txn::Plan;

/// After this many round trips for a key, a run copies even a huge value. On a slow network, it would otherwise reach its time limit.
const TRIPS: usize = 1000;

/// Sends a request to a node, and waits for the answer.
pub(super) type Ask<'a> = &'a dyn Fn(NodeId, RemoteRequest) -> Result<Answer, Left>;

pub(super) struct Dispatch<'a> {
    pub ask: Ask<'a>,
    /// Takes memory for a copy of this value, and may wait for that. Returns false if there is none.
    pub make_room: &'a dyn Fn(&Remote) -> bool,
    /// For each key, what this run has spent on commands that went to another node, in bytes.
    pub spent: &'a RefCell<BTreeMap<Bytes, usize>>,
    /// Has the same for the batches before it.
    pub recent: &'a Recent,
}

/// The bytes of values at each node. `None` is this one.
type Places = BTreeMap<Option<NodeId>, usize>;

fn remote_at<'a>(view: &'a Overlay<'_>, key: &[u8]) -> Option<&'a Remote> {
    view.get(key)?.0.remote()
}

fn place_of(view: &Overlay<'_>, key: &[u8]) -> Option<NodeId> {
    Some(remote_at(view, key)?.node)
}

/// The value that a command has put under another key, as it is in `view` and as it is `written`.
fn moved_by<'a>(
    command: &Command,
    view: &'a Overlay<'_>,
    written: &'a [(Bytes, KeyContent)],
) -> Option<(&'a Remote, &'a Remote)> {
    let (from, to) = match command.plain() {
        Command::Rename { from, to, .. } | Command::Move { from, to } => (from, to),
        Command::Copy(copy) => (&copy.from, &copy.to),
        _ => return None,
    };
    let (_, content) = written.iter().find(|(key, _)| key == to && key != from)?;
    remote_at(view, from).zip(content.as_ref()?.0.view().remote())
}

/// Whether the machine has free memory for a copy, and for the message that brings it.
fn fits(view: &Overlay<'_>, weight: usize) -> bool {
    2 * weight as u64 <= view.room.hard
}

/// Where these keys have large values. If those here are small together, their bytes are returned apart.
fn places(view: &Overlay<'_>, keys: &[&Bytes]) -> (Places, usize) {
    let mut places = Places::new();
    for key in keys {
        let weight = view.get(key).map_or(0, |(value, _)| value.weight());
        *places.entry(place_of(view, key)).or_default() += weight;
    }
    let is_small =
        |place: &Option<NodeId>, bytes: &mut usize| place.is_none() && *bytes <= COPIED_VALUE_BYTES_MAX.get();
    let small = places.extract_if(.., is_small).map(|(_, bytes)| bytes).sum();
    (places, small)
}

impl Dispatch<'_> {
    pub(super) fn run(&self, command: &Command, view: &mut Overlay<'_>) -> Result<Reply, Left> {
        let Touches::Keys(keys) = command.touches() else {
            return Ok(command.run(view));
        };
        let (large, small) = places(view, &keys);
        if large.len() > 1
            && let Some(reply) = self.run_in_parts(command, view)?
        {
            return Ok(reply);
        }
        let here = large.get(&None).copied().unwrap_or(small);
        for key in &keys {
            if self.is_cheaper_to_copy(view, key, here) {
                self.copy(key, view)?;
            }
        }
        let largest = places(view, &keys).0.into_iter().max_by_key(|(_, bytes)| *bytes);
        let target = largest.and_then(|(place, _)| place);
        for key in &keys {
            if place_of(view, key) != target {
                self.copy(key, view)?;
            }
        }
        match target {
            Some(node) => self.run_at(node, command, &keys, view),
            None => Ok(command.run(view)),
        }
    }

    /// Counts a round trip for a remote key, with so many bytes that may go `along`. Once the earlier ones have cost as much as a copy, the
    /// run had better go on with one. So it takes at most about twice as long as if it had chosen the better way from the start.
    fn is_cheaper_to_copy(&self, view: &Overlay<'_>, key: &Bytes, along: usize) -> bool {
        let Some(weight) = remote_at(view, key).map(|remote| remote.outline.weight) else {
            return false;
        };
        // A round trip costs about as much as a quarter of the largest value that is copied at once.
        let trip = COPIED_VALUE_BYTES_MAX.get() / 4;
        let mut spent = self.spent.borrow_mut();
        let earlier = || {
            if weight <= kept_copy_bytes_max() {
                self.recent.spent_on(key)
            } else {
                0
            }
        };
        let spent = spent.entry(key.clone()).or_insert_with(earlier);
        let is_cheaper =
            weight <= REPLIES_BYTES_MAX && fits(view, weight) && *spent > weight.min(TRIPS * trip);
        // If the copy doesn't last, the next one has to be earned again.
        *spent = if is_cheaper { 0 } else { *spent + trip + along };
        is_cheaper
    }

    /// Gets the whole value of a key, if it is remote.
    pub(super) fn copy(&self, key: &Bytes, view: &mut Overlay<'_>) -> Result<(), Left> {
        let Some(remote) = remote_at(view, key) else {
            return Ok(());
        };
        if !fits(view, remote.outline.weight) {
            return Err(Left::Memory(None));
        }
        if !(self.make_room)(remote) {
            return Err(Left::Unread);
        }
        match (self.ask)(remote.node, RemoteRequest::Copy(remote.id))? {
            Answer::Copied(value) => {
                view.resolve(key, value);
                Ok(())
            }
            other => Err(failure(&other)),
        }
    }

    fn run_at(
        &self,
        node: NodeId,
        command: &Command,
        keys: &[&Bytes],
        view: &mut Overlay<'_>,
    ) -> Result<Reply, Left> {
        let content = |&key: &&Bytes| {
            let held = view.get(key);
            (
                key.clone(),
                held.map(|(value, expires)| (operand(value.to_value()), expires)),
            )
        };
        let request = RemoteRequest::Run {
            command: command.clone(),
            circumstances: view.circumstances(),
            values: keys.iter().map(content).collect(),
        };
        match (self.ask)(node, request)? {
            Answer::Ran(reply, aftermath, written) => {
                if let Some((from, to)) = moved_by(command, view, &written)
                    && (reply == Reply::Int(1) || reply == Reply::ok())
                {
                    note_moved(from, to);
                }
                view.adopt(aftermath, written);
                Ok(reply)
            }
            other => Err(failure(&other)),
        }
    }

    /// Splits a command as it is split over shards. `None` if it can't be, and then nothing has run.
    fn run_in_parts(&self, command: &Command, view: &mut Overlay<'_>) -> Result<Option<Reply>, Left> {
        if let Some(split) = command.split() {
            // The client hasn't asked for these reads, so a miss is no event.
            let records = view.records();
            view.record(false);
            let seen = self.run_each(&split.looks, view);
            view.record(records);
            let Some((reply, mut moves)) = split.moves(&seen?) else {
                return Ok(None);
            };
            // The run's effects get the loan from the reply, as for a pop that isn't split.
            moves.retain(|one| !matches!(one, Command::Loan { .. }));
            // As in Redis, the event of a push comes before that of its pop.
            moves.sort_by_key(|one| !one.spec().is_some_and(|spec| spec.name.ends_with("push")));
            self.run_each(&moves, view)?;
            return Ok(Some(reply));
        }
        // A part of such a command would have to be undone if another one fails.
        if command.is_all_or_nothing() {
            return Ok(None);
        }
        let numbers = RefCell::new(BTreeMap::new());
        let number_of = |key: &[u8]| {
            let mut numbers = numbers.borrow_mut();
            let next = numbers.len() as u16;
            *numbers.entry(place_of(view, key)).or_insert(next)
        };
        let Some(plan) = Plan::new(slice::from_ref(command), &[], 0, &number_of) else {
            return Ok(None);
        };
        let mut replies = BTreeMap::new();
        for (&number, work) in &plan.work {
            replies.insert(number, self.run_each(&work.commands, view)?);
        }
        Ok(plan.merge(&replies).pop())
    }

    fn run_each(&self, commands: &[Command], view: &mut Overlay<'_>) -> Result<Vec<Reply>, Left> {
        commands.iter().map(|command| self.run(command, view)).collect()
    }
}

fn failure(answer: &Answer) -> Left {
    match answer {
        Answer::TooLarge => Left::Limit(TOO_LARGE),
        _ => Left::Unread,
    }
}
