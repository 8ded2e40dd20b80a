//! Runs a *burst*, the data commands that have arrived together on a connection, in *steps*, so that they take effect in their order.
//!
//! ```text
//!  commands on one shard ───────▶ one request                                      ┐
//!  reads on several shards ─────▶ all shards at once; again where keys have changed ┴ `shards.rs`
//!  more than two such steps ────▶ one transaction; if it is refused, step by step
//!  writes among EXECs, PUBLISH ─▶ the same; both in `joined.rs`
//!  other scripts, numbered commands and commands over shards: each kind by itself
//! ```
//!
//! A step begins when the one before it has ended. Connections that expect no order between slots send to all shards at once. `order.rs`
//! has what happens after a failure.

mod exec;
mod first_page;
mod joined;
mod order;
mod run;
mod shards;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use smallvec::SmallVec;

pub(crate) use self::exec::{Exec, discarded, reached, rolled_back};
pub(crate) use self::joined::first_key;
pub(crate) use self::order::{Order, Rest, after_failure, is_failure};
pub(crate) use self::run::run;
use crate::connections::tracking_options::ToRemember;
use crate::observe::audit::Pending;
use crate::observe::stats::StatsSlot;
use quorate_base::{Reply, Result};
use quorate_cluster::{ClientsNumber, Context, Node, Outcome};
use quorate_machine::{ChannelMessage, Command, Touches};

/// A command to run, or a reply that is known already, such as a parse error.
#[derive(Debug)]
pub(crate) enum Item {
    Run(Command),
    /// A command that is executed only once, however often the client sends it.
    Numbered(Command, ClientsNumber),
    /// A command on all keys that reads only these shards.
    OnShards(Command, Vec<u16>),
    /// A transaction without conditions or a number.
    Exec(Box<Exec>),
    Publish(Box<ChannelMessage>),
    Ready(Reply),
    /// The error for a command that Redis would have run. The writes behind it may rely on it, so they are refused (`order.rs`).
    Refused(Reply),
}

impl Item {
    /// A reply that is known already. With `is_failure`, the writes behind it are refused.
    pub(crate) fn known(reply: Reply, is_failure: bool) -> Item {
        if is_failure {
            Item::Refused(reply)
        } else {
            Item::Ready(reply)
        }
    }

    fn commands(&self) -> &[Command] {
        match self {
            Item::Run(command) | Item::Numbered(command, _) | Item::OnShards(command, _) => {
                std::slice::from_ref(command)
            }
            Item::Exec(exec) => &exec.commands,
            Item::Publish(_) | Item::Ready(_) | Item::Refused(_) => &[],
        }
    }

    fn is_exec_or_message(&self) -> bool {
        matches!(self, Item::Exec(_) | Item::Publish(_))
    }
}

/// Data commands that were received together and haven't run yet.
#[derive(Default)]
pub(crate) struct Burst {
    pub items: Vec<Item>,
    /// Where each command is counted, or `None` if it was refused or is counted elsewhere.
    pub places: SmallVec<Option<StatsSlot>, 16>,
    /// For each `EXEC` among `places`, where its commands are counted.
    pub queued: VecDeque<Vec<Option<StatsSlot>>>,
    pub audited: Pending,
    /// The first request that has to run, for the slow log.
    pub first: Vec<Bytes>,
    /// What the client may cache of the replies.
    pub remember: ToRemember,
    /// The most commands that may be added, so that memory is reserved once.
    expected: usize,
    /// Whether `first` is a command that runs. One with a known reply, as `SELECT`, takes no time, so the next request replaces it.
    runs: bool,
}

impl Burst {
    /// A burst for at most this many requests. It allocates only when the first command is added, which those of a lone `MULTI` never are.
    pub(crate) fn for_requests(expected: usize) -> Burst {
        Burst {
            expected,
            ..Burst::default()
        }
    }

    pub(crate) fn push(&mut self, item: Item, place: Option<StatsSlot>, request: Vec<Bytes>) {
        if self.items.is_empty() {
            self.items.reserve_exact(self.expected);
            self.runs = false;
        }
        if !self.runs {
            self.runs = !matches!(item, Item::Ready(_) | Item::Refused(_));
            self.first = request;
        }
        self.items.push(item);
        self.places.push(place);
    }
}

/// Adds the shards that the commands may write to.
pub(crate) fn note_writes(node: &Node, commands: &[Command], wrote: &mut BTreeSet<u16>) {
    let ring = node.ring();
    for command in commands.iter().filter(|command| command.is_write()) {
        if wrote.len() == usize::from(ring.shards()) && wrote.last() < Some(&ring.shards()) {
            return;
        }
        match command.touches() {
            Touches::Keys(keys) => wrote.extend(keys.into_iter().map(|key| ring.shard_of(key))),
            Touches::Shard(shard) => drop(wrote.insert(shard)),
            Touches::Everything => wrote.extend(0..ring.shards()),
        }
    }
}

/// Runs commands that the gateway needs for itself. Those of different shards run in no particular order.
pub(crate) async fn run_all(node: &Node, items: Vec<Item>) -> Vec<Reply> {
    run_all_for(node, &Context::default(), items).await
}

/// As [`run_all`], for writes that are dropped if their client gives up.
pub(crate) async fn run_all_for(node: &Node, context: &Context, mut items: Vec<Item>) -> Vec<Reply> {
    let (mut order, mut replies) = (Order::by_shard(), Vec::new());
    while !items.is_empty() {
        replies.extend(run(node, context, &mut items, &mut order, &mut BTreeSet::new()).await);
    }
    replies
}

/// The reply to the only command of a request.
#[must_use]
pub(crate) fn only(outcome: Result<Outcome>) -> Reply {
    match outcome {
        Ok(Outcome::Replies(replies)) => replies.into_iter().next().unwrap_or(Reply::Nil),
        Ok(Outcome::Conflict) => Reply::Nil,
        Ok(Outcome::Failed(_, reply)) => reply,
        Err(error) => Reply::err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::commands::parsed;

    #[test]
    fn the_slow_log_gets_the_first_command_that_runs() {
        let request = |text: &str| -> Vec<Bytes> {
            let words = text.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        let mut burst = Burst::for_requests(3);
        burst.push(Item::Ready(Reply::ok()), None, request("SELECT 1"));
        assert_eq!(burst.first, request("SELECT 1"));
        for text in ["GET a", "GET b"] {
            burst.push(Item::Run(parsed(text)), None, request(text));
        }
        assert_eq!(burst.first, request("GET a"));
        burst.items.clear();
        burst.push(Item::Ready(Reply::ok()), None, request("SELECT 2"));
        assert_eq!(burst.first, request("SELECT 2"));
    }
}
