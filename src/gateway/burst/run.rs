//! Divides a burst into steps, and runs them one after another.

use std::collections::BTreeSet;

use futures::future::join_all;

use super::first_page::is_first_page;
use super::order::{Order, after_failure};
use super::{Item, discarded, note_writes, only, reached};
use quorate_base::Reply;
use quorate_base::bounds::BURST_COMMANDS_MAX;
use quorate_base::limits::{LARGE_BYTES, PIPELINE_REPLIES_BYTES};
use quorate_cluster::{Context, Execution, Node};
use quorate_machine::Command;
use quorate_machine::commands::Sharing;
use quorate_ring::Ring;

/// Most scripts of one client that run together.
const SCRIPTS_MAX: usize = 100;
/// Most commands with numbers that run together.
const NUMBERED_MAX: usize = 256;
/// Most steps that run one after another where they could be one transaction. That takes about as long as two steps.
pub(super) const STEPS_MAX: usize = 2;

/// A burst while it runs. The items that have run are [`Item::Ready`].
pub(super) struct Running<'a> {
    pub node: &'a Node,
    pub context: &'a Context,
    pub items: &'a mut [Item],
    /// The first item without a reply.
    pub at: usize,
    pub order: &'a mut Order,
    /// The shards that may have been written to.
    pub wrote: &'a mut BTreeSet<u16>,
    /// The size of the replies so far.
    pub bytes: usize,
    /// Most reads of the next step on several shards.
    pub reads_max: usize,
    /// False once a transaction of several items was refused. They run apart then, so that the error concerns only the one that causes it.
    pub may_join: bool,
    /// The `EXEC`s and `PUBLISH`es before this index don't share a commit with other items.
    pub unmixed_until: usize,
    /// Set once a transaction was refused because memory is full. Only commands that need none join the next ones.
    pub is_full: bool,
}

/// Runs the items, removes them, and returns their replies in order. If the replies are large, some items are left, to be run when these
/// are sent. Adds the shards that may have been written to `wrote`.
pub(crate) async fn run(
    node: &Node,
    context: &Context,
    items: &mut Vec<Item>,
    order: &mut Order,
    wrote: &mut BTreeSet<u16>,
) -> Vec<Reply> {
    let is_mixed = items.iter().any(Item::is_exec_or_message);
    let mut running = Running {
        unmixed_until: if is_mixed { 0 } else { items.len() },
        node,
        context,
        items,
        at: 0,
        order,
        wrote,
        bytes: 0,
        reads_max: BURST_COMMANDS_MAX.get(),
        may_join: true,
        is_full: false,
    };
    // Stops when the replies are large, to bound memory, but not before the first item has one, so that the caller makes progress.
    while running.advance() && (running.bytes < PIPELINE_REPLIES_BYTES || running.at == 0) {
        running.step().await;
    }
    let done = running.at;
    let reply = |item| match item {
        Item::Ready(reply) | Item::Refused(reply) => reply,
        _ => Reply::err("ERR stopped: a reply is missing"),
    };
    items.drain(..done).map(reply).collect()
}

impl Running<'_> {
    /// Goes to the next item that has to run. Returns false if there is none.
    fn advance(&mut self) -> bool {
        loop {
            match self.items.get(self.at) {
                None => return false,
                Some(Item::Ready(_)) => {}
                // The failure counts only from here on, so that the writes before it still run.
                Some(Item::Refused(_)) => self.order.fail(None),
                Some(_) => {
                    if !(self.order.has_failed() && self.refuse_writes()) {
                        return true;
                    }
                    continue;
                }
            }
            self.at += 1;
        }
    }

    /// Refuses the writes that follow a failure. Returns whether there were any.
    fn refuse_writes(&mut self) -> bool {
        let (ring, mut any) = (self.node.ring(), false);
        for item in &mut self.items[self.at..] {
            let writes = item.commands().iter().any(Command::is_write);
            let reply = match item {
                Item::Run(command)
                    if writes && self.order.refuses(self.node.planner().shard_of(command, &ring)) =>
                {
                    after_failure()
                }
                Item::Exec(_) if writes => discarded(&after_failure()),
                Item::Publish(_) => after_failure(),
                _ => continue,
            };
            (*item, any) = (Item::Ready(reply), true);
        }
        any
    }

    /// Runs the next item, and those that can run with it. The rarer futures are boxed, since this one is part of each connection's memory.
    async fn step(&mut self) {
        // After a failure only reads are left, and the number must not count as committed.
        if let Some(number) = self.order.number.take().filter(|_| !self.order.has_failed()) {
            return Box::pin(self.run_once(number)).await;
        }
        if let Some(places) = self.next_mixed() {
            return Box::pin(self.run_as_transaction(&places)).await;
        }
        match &mut self.items[self.at] {
            Item::Exec(exec) => {
                let exec = std::mem::take(&mut **exec);
                let reply = Box::pin(exec.run(
                    self.node,
                    self.context,
                    Execution::default(),
                    self.order,
                    self.wrote,
                ))
                .await;
                self.order.note(&reply);
                self.answer(self.at, reply, None);
            }
            // Redis replicas get only what is in the shards' logs, so the messages have to be committed.
            Item::Publish(_) if self.node.replicates_messages() => {
                let is_message = |item: &&Item| matches!(item, Item::Publish(_));
                let messages = self.items[self.at..].iter().take_while(is_message).count();
                let count = if self.may_join { messages } else { 1 };
                let places: Vec<usize> = (self.at..).take(count).collect();
                Box::pin(self.run_as_transaction(&places)).await;
            }
            Item::Publish(message) => {
                let subscribers = Box::pin(self.node.publish((**message).clone())).await;
                self.answer(self.at, reached(subscribers), None);
            }
            Item::Numbered(..) => Box::pin(self.run_numbered()).await,
            Item::Run(Command::Eval(_)) if self.may_join => {
                let is_script = |item: &&Item| matches!(item, Item::Run(Command::Eval(_)));
                let scripts = self.items[self.at..].iter().take(SCRIPTS_MAX);
                let places: Vec<usize> = (self.at..).take(scripts.take_while(is_script).count()).collect();
                Box::pin(self.run_as_transaction(&places)).await;
            }
            Item::Run(command) if is_first_page(command) => {
                let command = command.clone();
                Box::pin(self.run_first_page(command)).await;
            }
            _ => {
                let mut next = self.next_on_shards(&self.node.ring());
                let first = self.first_step(&next);
                let joined = self.to_join(&next, first);
                if next.is_empty() {
                    Box::pin(self.run_as_transaction(&[self.at])).await;
                } else if joined > 0 {
                    let places: Vec<usize> = next[..joined].iter().map(|one| one.at).collect();
                    Box::pin(self.run_as_transaction(&places)).await;
                } else {
                    next.truncate(first);
                    self.run_on_shards(&next).await;
                }
            }
        }
    }

    /// The next commands, as far as each needs only one shard.
    fn next_on_shards(&self, ring: &Ring) -> OnShards {
        let mut next = OnShards::new();
        for (at, item) in self.items.iter().enumerate().skip(self.at) {
            let command = match item {
                Item::Ready(_) => continue,
                Item::Run(command) if !is_first_page(command) => command,
                _ => break,
            };
            let Some(shard) = self.node.planner().shard_of(command, ring) else {
                break;
            };
            let is_write = command.is_write();
            next.push(OnShard { at, shard, is_write });
        }
        next
    }

    /// How many of these commands can be sent at once without losing their order: a run on one shard, which executes them in order, or a
    /// run of reads, which `shards.rs` validates. Writes to different shards could take effect in any order.
    fn first_step(&self, commands: &[OnShard]) -> usize {
        if !self.order.is_total() || commands.len() < 2 {
            return commands.len();
        }
        let on_one = commands.iter().take_while(|one| one.shard == commands[0].shard);
        let reads = commands
            .iter()
            .take(self.reads_max)
            .take_while(|one| !one.is_write);
        on_one.count().max(reads.count())
    }

    /// How many of these commands to run as one transaction; 0 if they take few steps. The first step has `first` of them.
    fn to_join(&self, commands: &[OnShard], first: usize) -> usize {
        if first == commands.len() || !self.may_join {
            return 0;
        }
        let can_join = |one: &&OnShard| matches!(&self.items[one.at], Item::Run(command) if self.can_join(command, Sharing::AtShard));
        let commands = &commands[..commands.iter().take_while(can_join).count()];
        let mut rest = commands;
        for _ in 0..STEPS_MAX {
            rest = &rest[self.first_step(rest)..];
        }
        if rest.is_empty() || commands.iter().all(|one| !one.is_write) {
            return 0;
        }
        // A shard without a leader would hold up the commands before its own, and keep their keys locked.
        let mut shards = BTreeSet::new();
        shards.extend(commands.iter().map(|one| one.shard));
        if self.node.planner().can_transact(&shards) {
            commands.len()
        } else {
            0
        }
    }

    /// Whether a command may share a transaction that requires this level of [`Sharing`], and costs about as much there as by itself.
    pub(super) fn can_join(&self, command: &Command, demands: Sharing) -> bool {
        command.sharing() >= demands && command.weight() <= LARGE_BYTES && !(self.is_full && command.grows())
    }

    /// Runs the next numbered commands at the same time, in no particular order: each is a request of its own, which the scheduler may
    /// commit together with others.
    async fn run_numbered(&mut self) {
        let mut runs = Vec::new();
        for item in self.items[self.at..].iter_mut().take(NUMBERED_MAX) {
            match std::mem::replace(item, Item::Ready(Reply::Nil)) {
                Item::Numbered(command, number) => {
                    note_writes(self.node, std::slice::from_ref(&command), self.wrote);
                    runs.push(self.node.execute(
                        self.context,
                        Execution {
                            commands: vec![command],
                            ..Execution::under(Some(number))
                        },
                    ));
                }
                other => {
                    *item = other;
                    break;
                }
            }
        }
        for (item, outcome) in self.items[self.at..].iter_mut().zip(join_all(runs).await) {
            let reply = only(outcome);
            self.bytes += reply.weight();
            *item = Item::Ready(reply);
        }
    }

    /// Gives an item its reply. `shard` is as for [`Order::fail`].
    pub(crate) fn answer(&mut self, at: usize, reply: Reply, shard: Option<u16>) {
        if reply.is_over_limit() {
            self.order.fail(shard);
        }
        self.bytes += reply.weight();
        self.items[at] = Item::Ready(reply);
    }
}

/// A command that needs only one shard.
pub(super) struct OnShard {
    /// Its place among the items.
    pub at: usize,
    pub shard: u16,
    pub is_write: bool,
}

type OnShards = smallvec::SmallVec<OnShard, 1>;
