//! Runs data commands that arrived together: one request for each shard, all at the same time. The commands of a shard stay in order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use smallvec::SmallVec;

use crate::base::{Reply, RequestId, Result};
use crate::cluster::{Execution, Node, Outcome};
use crate::gateway::connections::tracking_options::ToRemember;
use crate::gateway::observe::stats::Place;
use crate::machine::{Command, Touches};

/// Most scripts of one client that run together.
const SCRIPTS_MAX: usize = 100;

/// Most commands with numbers that run together.
const NUMBERED_MAX: usize = 256;

/// A client's number for a request, and the smallest number whose reply the client may still ask for.
pub type Number = (RequestId, u64);

/// A command to run, or a reply that is known already, such as a parse error.
#[derive(Debug)]
pub enum Item {
    Run(Command),
    /// A command that is executed only once, however often the client sends it.
    Numbered(Command, Number),
    /// A command on all keys that reads only these shards.
    OnShards(Command, Vec<u16>),
    Ready(Reply),
}

/// Data commands that were received together and haven't run yet.
#[derive(Default)]
pub struct Burst {
    pub items: Vec<Item>,
    /// Where each command is counted, or `None` if it was refused.
    pub places: SmallVec<[Option<Place>; 16]>,
    /// The first request that has to run, for the slow log.
    pub first: Vec<Bytes>,
    /// What the client may cache of the replies.
    pub remember: ToRemember,
    /// The most commands that may be added, so that memory is reserved once.
    expected: usize,
    /// Whether `first` has to run. Replies that are known already, as those to `SELECT`, take no time.
    runs: bool,
}

impl Burst {
    /// A burst for at most this many requests. It allocates only when the first command is added, which those inside `MULTI` never are.
    pub fn for_requests(expected: usize) -> Burst {
        Burst {
            expected,
            ..Burst::default()
        }
    }

    pub fn push(&mut self, item: Item, place: Option<Place>, request: Vec<Bytes>) {
        if self.items.is_empty() {
            self.items.reserve_exact(self.expected);
            self.runs = false;
        }
        if !self.runs {
            self.runs = !matches!(item, Item::Ready(_));
            self.first = request;
        }
        self.items.push(item);
        self.places.push(place);
    }
}

/// Adds the shards that the commands may write to.
pub fn note_writes(node: &Node, commands: &[Command], wrote: &mut BTreeSet<u16>) {
    let ring = node.ring();
    for command in commands.iter().filter(|command| command.is_write()) {
        match command.touches() {
            Touches::Keys(keys) => wrote.extend(keys.into_iter().map(|key| ring.shard_of(key))),
            Touches::Shard(shard) => drop(wrote.insert(shard)),
            Touches::Everything => wrote.extend(0..ring.shards()),
        }
    }
}

/// Runs the items and returns their replies in order. Adds the shards that may have been written to `wrote`.
pub async fn run(node: &Node, mut items: Vec<Item>, mut wrote: Option<&mut BTreeSet<u16>>) -> Vec<Reply> {
    // Once for all commands. Those whose keys have moved meanwhile are planned anew.
    let ring = node.ring();
    // The usual case: most clients send one command at a time.
    if items.len() == 1 {
        return match items.pop() {
            Some(Item::Run(command)) => match node.shard_of(&command, &ring) {
                Some(shard) => {
                    note_shard(shard, [&command], &mut wrote);
                    execute_on(node, shard, vec![command]).await
                }
                None => execute(node, vec![command], &mut wrote).await,
            },
            Some(Item::Numbered(command, number)) => {
                execute_numbered(node, vec![(command, number)], &mut wrote).await
            }
            Some(Item::OnShards(command, shards)) => vec![execute_on_shards(node, command, shards).await],
            Some(Item::Ready(reply)) => vec![reply],
            None => Vec::new(),
        };
    }
    let mut replies: Vec<Option<Reply>> = Vec::with_capacity(items.len());
    let mut by_shard: BTreeMap<u16, Vec<(usize, Command)>> = BTreeMap::new();
    let mut items = items.into_iter().peekable();
    while let Some(item) = items.next() {
        let at = replies.len();
        replies.push(None);
        match item {
            Item::Run(script @ Command::Eval(_)) => {
                run_shards(node, std::mem::take(&mut by_shard), &mut replies, &mut wrote).await;
                replies.pop();
                let mut scripts = vec![script];
                while scripts.len() < SCRIPTS_MAX
                    && let Some(Item::Run(script)) =
                        items.next_if(|item| matches!(item, Item::Run(Command::Eval(_))))
                {
                    scripts.push(script);
                }
                let ran = execute_scripts(node, scripts, &mut wrote).await;
                replies.extend(ran.into_iter().map(Some));
            }
            Item::Numbered(command, number) => {
                run_shards(node, std::mem::take(&mut by_shard), &mut replies, &mut wrote).await;
                replies.pop();
                let numbered = with_next(&mut items, (command, number));
                let ran = execute_numbered(node, numbered, &mut wrote).await;
                replies.extend(ran.into_iter().map(Some));
            }
            Item::OnShards(command, shards) => {
                run_shards(node, std::mem::take(&mut by_shard), &mut replies, &mut wrote).await;
                replies[at] = Some(execute_on_shards(node, command, shards).await);
            }
            Item::Ready(reply) => replies[at] = Some(reply),
            Item::Run(command) => match node.shard_of(&command, &ring) {
                Some(shard) => by_shard.entry(shard).or_default().push((at, command)),
                None => {
                    run_shards(node, std::mem::take(&mut by_shard), &mut replies, &mut wrote).await;
                    replies[at] = one(execute(node, vec![command], &mut wrote).await);
                }
            },
        }
    }
    run_shards(node, by_shard, &mut replies, &mut wrote).await;
    replies
        .into_iter()
        .map(|reply| reply.unwrap_or_else(lost))
        .collect()
}

/// The numbered commands that come next, after `first`.
fn with_next(
    items: &mut std::iter::Peekable<std::vec::IntoIter<Item>>,
    first: (Command, Number),
) -> Vec<(Command, Number)> {
    let mut numbered = vec![first];
    while numbered.len() < NUMBERED_MAX
        && let Some(Item::Numbered(command, number)) =
            items.next_if(|item| matches!(item, Item::Numbered(..)))
    {
        numbered.push((command, number));
    }
    numbered
}

/// Runs numbered commands at the same time, in no particular order: each is a request of its own, since the cluster records their replies
/// one by one.
async fn execute_numbered(
    node: &Node,
    numbered: Vec<(Command, Number)>,
    wrote: &mut Option<&mut BTreeSet<u16>>,
) -> Vec<Reply> {
    if let Some(wrote) = wrote {
        for (command, _) in &numbered {
            note_writes(node, std::slice::from_ref(command), wrote);
        }
    }
    let runs = numbered
        .into_iter()
        .map(|(command, number)| Box::pin(node.execute_numbered(command, number)));
    join_all(runs).await.into_iter().map(only).collect()
}

async fn execute_on_shards(node: &Node, command: Command, shards: Vec<u16>) -> Reply {
    let request = Execution {
        commands: vec![command],
        shards: Some(shards),
        ..Execution::default()
    };
    only(Box::pin(node.execute(request)).await)
}

/// The reply to the only command of a request.
#[must_use]
pub fn only(outcome: Result<Outcome>) -> Reply {
    match outcome {
        Ok(Outcome::Replies(replies)) => replies.into_iter().next().unwrap_or(Reply::Nil),
        Ok(Outcome::Conflict) => Reply::Nil,
        Ok(Outcome::Failed(_, reply)) => reply,
        Err(error) => Reply::err(error.to_string()),
    }
}

/// Runs scripts that arrived together as one transaction, which costs hardly more than one of them. If that fails, they run one by one, so
/// that an error concerns only its own script.
async fn execute_scripts(
    node: &Node,
    scripts: Vec<Command>,
    wrote: &mut Option<&mut BTreeSet<u16>>,
) -> Vec<Reply> {
    if scripts.len() > 1 {
        if let Some(wrote) = wrote {
            note_writes(node, &scripts, wrote);
        }
        let together = Execution {
            commands: scripts.clone(),
            ..Execution::default()
        };
        match node.execute(together).await {
            Ok(Outcome::Replies(replies)) => return replies,
            Err(error) if !error.is_definite() => return vec![Reply::err(error.to_string()); scripts.len()],
            _ => {}
        }
    }
    let mut replies = Vec::with_capacity(scripts.len());
    for script in scripts {
        replies.extend(execute(node, vec![script], wrote).await);
    }
    replies
}

fn one(replies: Vec<Reply>) -> Option<Reply> {
    replies.into_iter().next()
}

fn lost() -> Reply {
    Reply::err("ERR stopped: a reply is missing")
}

fn note_shard<'a>(
    shard: u16,
    commands: impl IntoIterator<Item = &'a Command>,
    wrote: &mut Option<&mut BTreeSet<u16>>,
) {
    if let Some(wrote) = wrote
        && commands.into_iter().any(Command::is_write)
    {
        wrote.insert(shard);
    }
}

async fn run_shards(
    node: &Node,
    by_shard: BTreeMap<u16, Vec<(usize, Command)>>,
    out: &mut [Option<Reply>],
    wrote: &mut Option<&mut BTreeSet<u16>>,
) {
    for (&shard, run) in &by_shard {
        note_shard(shard, run.iter().map(|(_, command)| command), wrote);
    }
    let runs = by_shard.into_iter().map(|(shard, run)| async move {
        let (places, commands): (Vec<_>, Vec<_>) = run.into_iter().unzip();
        (places, execute_on(node, shard, commands).await)
    });
    for (places, replies) in join_all(runs).await {
        for (at, reply) in places.into_iter().zip(replies) {
            out[at] = Some(reply);
        }
    }
}

/// Runs commands of one shard. If the request fails, each command gets its error.
async fn execute_on(node: &Node, shard: u16, commands: Vec<Command>) -> Vec<Reply> {
    let count = commands.len();
    match node.execute_on(shard, commands).await {
        Ok(replies) => replies,
        Err(error) => vec![Reply::err(error.to_string()); count],
    }
}

/// Like [`execute_on`], for commands that may touch several shards.
async fn execute(node: &Node, commands: Vec<Command>, wrote: &mut Option<&mut BTreeSet<u16>>) -> Vec<Reply> {
    if let Some(wrote) = wrote {
        note_writes(node, &commands, wrote);
    }
    let count = commands.len();
    match node
        .execute(Execution {
            commands,
            ..Execution::default()
        })
        .await
    {
        Ok(Outcome::Replies(replies)) => replies,
        Ok(Outcome::Failed(_, reply)) => vec![reply; count],
        Ok(Outcome::Conflict) => vec![Reply::err("ERR stopped: a conflict without a condition"); count],
        Err(error) => vec![Reply::err(error.to_string()); count],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::commands::parsed;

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
