//! Runs Lua 5.1 scripts (`EVAL`) and functions (`FCALL`) as Redis does. A script runs on one node, on values that were read before
//! ([`Overlay`]) and those that [`Outside`] gets for it on the way. Its writes stay in the overlay until `cluster::execute` commits them, if
//! no value that was read has changed.
//!
//! Invariant: a run depends only on the script, the values, the times that it is given and a seed. Scripts have no access to a clock or to
//! another source of randomness.

#![warn(unreachable_pub)]

mod bits;
mod budget;
mod calls;
mod convert;
mod engine;
mod globals;
mod json;
mod library;
mod memory;
mod pack;
mod patch_tests;
mod patterns;
mod random;
mod rollback;
mod shebang;
mod stopping;
mod structs;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use sha1::{Digest, Sha1};

pub use budget::Budget;
pub use engine::check;
pub use library::load;
pub use random::Random;
pub use shebang::{declares_no_writes, library_name};

use quorate_base::limits::LONG_WORK_ITEMS;
use quorate_base::{Micros, Reply};
use quorate_machine::commands::{Eval, choose_random_key};
use quorate_machine::key_table::KeySet;
use quorate_machine::overlay::Overlay;
use quorate_machine::{ChannelMessage, Command, Effects, KeyContent, Libraries, Room, Touches};

/// The name of a script: its SHA-1 in hex.
#[must_use]
pub fn sha1_hex(body: &[u8]) -> String {
    let digits = Sha1::digest(body)
        .into_iter()
        .flat_map(|byte| [byte >> 4, byte & 15]);
    let mut hex = String::with_capacity(40);
    hex.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
    hex
}

/// What a script needs from the node while it runs.
pub trait Outside {
    /// The values of a command's keys that the overlay doesn't have yet. `None`: they can't be read now.
    fn values(&self, command: &Command, keys: &[Bytes]) -> Option<Vec<KeyContent>>;

    /// Runs a command whose values are in `view`. Some of them may be references to values at other nodes.
    ///
    /// # Errors
    /// Such a value can't be used now.
    fn run(&self, command: &Command, view: &mut Overlay<'_>) -> Result<Reply, Left> {
        Ok(command.run(view))
    }

    /// Replaces such a reference by its value.
    ///
    /// # Errors
    /// As for [`Outside::run`].
    fn resolve(&self, _key: &Bytes, _view: &mut Overlay<'_>) -> Result<(), Left> {
        Ok(())
    }

    /// The reply to `TIME`. It stays the same while a script runs.
    fn time(&self) -> Micros;

    /// The shard of each slot in the cluster's first ring, which gives the order of `SCAN`.
    fn first_shards(&self) -> Arc<[u16]>;

    /// How many subscribers a message would reach.
    fn subscribers(&self, message: &ChannelMessage) -> u64;

    /// The reply to a command about the server, such as `INFO`. `request` begins with its name in lower case.
    fn ask_server(&self, request: Vec<Bytes>) -> Reply;
}

/// The context that all scripts of one transaction share.
pub struct RunContext<'a> {
    pub outside: &'a dyn Outside,
    /// The keys whose values are in the overlay. `None`: it has those of all shards.
    pub known: &'a RefCell<Option<KeySet>>,
    /// Set to stop the script: it was killed or took too long.
    pub stop: Arc<AtomicBool>,
    /// Ends a run that takes too long to hold up others.
    pub budget: Budget,
    /// The number of databases.
    pub databases: u16,
    /// The libraries with the functions that `FCALL` can call.
    pub libraries: Arc<Libraries>,
    /// State of `math.random`. Each script continues the sequence of the one before.
    pub random: Cell<Random>,
    /// What the commands have done.
    pub effects: RefCell<Effects>,
    /// Whether Redis would refuse the transaction if memory were full.
    pub needs_memory: Cell<bool>,
    /// The memory that its commands may claim.
    pub room: Room,
}

impl RunContext<'_> {
    /// Gets the values that a command needs and that `view` doesn't have yet.
    fn prepare(&self, command: &Command, view: &mut Overlay<'_>) -> Result<(), Left> {
        let keys = match command.touches() {
            Touches::Keys(keys) => keys,
            _ if self.known.borrow().is_some() => return Err(Left::NeedsAll),
            Touches::Everything | Touches::Shard(_) => return Ok(()),
        };
        self.need(command, keys.iter().copied(), view)?;
        if !command.finds_keys() {
            return Ok(());
        }
        // Its further keys follow from its elements, and are no arguments that could go to another node with it.
        keys.iter().try_for_each(|key| self.outside.resolve(key, view))?;
        let too_long = Left::Limit("the keys that the patterns of SORT name are too many or too long");
        let found = command.found_keys(view).ok_or(too_long)?;
        self.need(command, found.iter(), view)?;
        found.iter().try_for_each(|key| self.outside.resolve(key, view))
    }

    fn need<'k>(
        &self,
        command: &Command,
        keys: impl Iterator<Item = &'k Bytes>,
        view: &mut Overlay<'_>,
    ) -> Result<(), Left> {
        let mut known = self.known.borrow_mut();
        let Some(known) = known.as_mut() else {
            return Ok(());
        };
        let keys: Vec<Bytes> = keys.filter(|key| !known.contains(*key)).cloned().collect();
        if keys.is_empty() {
            return Ok(());
        }
        let held = self.outside.values(command, &keys).ok_or(Left::Unread)?;
        for (key, held) in keys.into_iter().zip(held) {
            view.hold(&key, held);
            known.insert(key);
        }
        Ok(())
    }
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq)]
pub enum Ran {
    Replied(Reply),
    /// The script can't go on in this run, whose writes must be discarded.
    Left(Left),
}

/// Why a script has left its run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Left {
    /// It has used up its [`Budget`], or was stopped.
    Slow,
    /// [`Outside`] could not get a value.
    Unread,
    /// It has called a command on the whole key space, and [`RunContext::known`] isn't `None`.
    NeedsAll,
    /// It has met a limit that Redis doesn't have, and must not go on. Tells which.
    Limit(&'static str),
    /// Its results don't fit into [`RunContext::room`]. Has [`Overlay::deferred`].
    Memory(Option<u64>),
    /// Its writes have to be dropped, but not those that were in the buffer before it. That takes a run with
    /// [`Overlay::keeps_savepoints`].
    NeedsSavepoint,
}

/// Runs a script or a function on `view`, which has the values of all [`RunContext::known`] keys and takes the writes.
#[must_use]
pub fn run(eval: &Eval, view: &mut Overlay<'_>, around: &RunContext<'_>) -> Ran {
    let ran = match &eval.function {
        Some(name) => library::call(name, eval, view, around),
        None => engine::run_script(eval, view, around),
    };
    ran.unwrap_or_else(Ran::Replied)
}

/// Runs a command of a transaction other than `EVAL` and its variants.
#[must_use]
pub fn run_command(command: &Command, view: &mut Overlay<'_>, around: &RunContext<'_>) -> Ran {
    around.needs_memory.update(|needs| needs || command.grows());
    perform(command, view, around)
}

fn perform(command: &Command, view: &mut Overlay<'_>, around: &RunContext<'_>) -> Ran {
    around.budget.spend(budget::COMMAND);
    // The interpreter looks only after thousands of instructions, which may be hundreds of slow commands.
    if around.budget.is_spent() || around.stop.load(Ordering::Relaxed) {
        return Ran::Left(Left::Slow);
    }
    if let Err(left) = around.prepare(command, view) {
        return Ran::Left(left);
    }
    // The node that has a remote value estimates the work on it.
    if around.budget.is_brief() && view.work_of(command) > LONG_WORK_ITEMS && !view.has_remote_value(command)
    {
        return Ran::Left(Left::Slow);
    }
    view.room = around.room;
    if !around.needs_memory.get() {
        view.room.soft = u64::MAX;
    }
    let mut command = Cow::Borrowed(command);
    if matches!(command.plain(), Command::Scan(_))
        && let Command::Scan(scan) = command.to_mut().plain_mut()
    {
        scan.cover(around.outside.first_shards());
    }
    let reply = match around.outside.run(&command, view) {
        Ok(reply) => reply,
        Err(left) => return Ran::Left(left),
    };
    if view.is_out_of_room() {
        return Ran::Left(Left::Memory(view.deferred()));
    }
    around.effects.borrow_mut().note(&command, &reply, view);
    let reply = match command.plain() {
        Command::RandomKey => choose_random_key(vec![reply]),
        _ => reply,
    };
    Ran::Replied(reply)
}
