//! A step of a burst that commits several items at once. That keeps their order, since all of them take effect, or none, or only the
//! first ones. Those without a reply have had no effect, and are left to the next steps.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::exec::execute;
use super::run::{Running, STEPS_MAX};
use super::{Item, only};
use quorate_base::{Error, Mutant, Reply, mutant};
use quorate_cluster::{ClientsNumber, Execution, Outcome, Sending, Transaction};
use quorate_machine::commands::Sharing;
use quorate_machine::{Command, Touches};

impl Running<'_> {
    /// The indexes of the next items, if there are `EXEC`s or `PUBLISH`es among them and they should share a commit.
    pub(super) fn next_mixed(&mut self) -> Option<Vec<usize>> {
        // A leading `PUBLISH` needs no quorum, or with Redis replicas that of one shard. In a shared commit it would depend on others.
        if self.at < self.unmixed_until
            || !self.may_join
            || self.order.has_failed()
            || matches!(self.items[self.at], Item::Publish(_))
        {
            return None;
        }
        let places: Vec<usize> = (self.at..self.items.len())
            .filter(|&at| !matches!(self.items[at], Item::Ready(_)))
            .take_while(|&at| self.can_mix(&self.items[at]))
            .collect();
        if self.gains_by_commit(&places) {
            return Some(places);
        }
        self.unmixed_until = places.last()? + 1;
        None
    }

    fn can_mix(&self, item: &Item) -> bool {
        // Another item may make the whole commit run outside the log, so commands that only a shard can run, as `LOCK`, stay out.
        let joins = |command: &Command| self.can_join(command, Sharing::Unnumbered);
        match item {
            Item::Run(command) => joins(command),
            Item::Exec(exec) => !exec.commands.is_empty() && exec.commands.iter().all(joins),
            Item::Publish(_) => true,
            _ => false,
        }
    }

    fn gains_by_commit(&self, places: &[usize]) -> bool {
        let is_plain = |at: &usize| matches!(self.items[*at], Item::Run(_));
        let steps = places.chunk_by(|a, b| is_plain(a) && is_plain(b)).count();
        let items = || places.iter().map(|&at| &self.items[at]);
        let execs = items().filter(|item| matches!(item, Item::Exec(_))).count();
        let commands = || items().flat_map(Item::commands);
        // A few steps are as fast as one commit. Reads alone never share one: they need no log entry, and the read path would miss the
        // failure of a strict transaction among them.
        if steps <= STEPS_MAX && execs < 2 || !commands().any(Command::is_write) {
            return false;
        }
        let (ring, mut shards) = (self.node.ring(), BTreeSet::new());
        for command in commands() {
            if let Touches::Keys(keys) = command.touches() {
                shards.extend(keys.into_iter().map(|key| ring.shard_of(key)));
            }
        }
        !shards.is_empty() && self.node.planner().can_transact(&shards)
    }

    /// Runs the items at these places atomically, or the first of them if they are slow. A single one must be a data command or a message.
    pub(super) async fn run_as_transaction(&mut self, places: &[usize]) {
        let request = self.request_for(places);
        let count = request.commands.len();
        let is_mixed = !request.transactions.is_empty();
        let of_first = self.items[places[0]].commands().len();
        let replies = match execute(self.node, self.context, request, self.wrote).await {
            Ok(Outcome::Replies(replies)) if (of_first..=count).contains(&replies.len()) => replies,
            // After an unknown outcome all items get the error, since running them one by one could run them twice.
            Err(error) if places.len() == 1 || !error.is_definite() => {
                let reply = self.order.reply_to(&error, None);
                for &at in places {
                    self.answer(at, reply.clone(), None);
                }
                return;
            }
            outcome if places.len() == 1 => vec![only(outcome)],
            // From here on nothing has run, so later steps retry the items. Commands that need no memory, as `DEL`, must still succeed.
            Err(Error::OutOfMemory) if !self.is_full => {
                self.is_full = true;
                return;
            }
            // A strict transaction has failed, and rolled back its neighbours too. Run separately, it fails alone.
            Ok(Outcome::Failed(..)) if is_mixed => {
                self.unmixed_until = places[places.len() - 1] + 1;
                return;
            }
            _ => {
                self.may_join = false;
                return;
            }
        };
        self.hand_out(places, replies);
    }

    /// Runs all items as one request with a client's number. If one is refused, none runs: the number would stand for only a part of them.
    pub(super) async fn run_once(&mut self, number: ClientsNumber) {
        let places: Vec<usize> = (self.at..self.items.len())
            .filter(|&at| !matches!(self.items[at], Item::Ready(_) | Item::Refused(_)))
            .collect();
        let has_refused = self.items.iter().any(|item| matches!(item, Item::Refused(_)));
        // Messages that nobody would get have no effect, so they need no record: a later copy may still deliver them, once.
        let is_unheard =
            |&at: &usize| matches!(&self.items[at], Item::Publish(message) if self.node.is_unheard(message));
        let is_first = number.sending == Sending::First && self.order.error.is_none() && !has_refused;
        if is_first && places.iter().all(is_unheard) {
            return self.hand_out(&places, vec![Reply::Int(0); places.len()]);
        }
        let apart = || Error::Invalid("the commands can't run together".into());
        // Not marked as a pipeline: that may run only its first commands, and a retry under the same number couldn't tell how many.
        let request = Execution {
            is_step: true,
            commands: self.request_for(&places).commands,
            ..Execution::under(Some(number).filter(|_| !mutant::is(Mutant::StepsUnnumbered)))
        };
        let count = request.commands.len();
        let outcome = match self.order.error.clone() {
            // This node has refused a command that another node may accept. Running the rest would use up the number of the whole.
            Some(error) => Err(error),
            None if has_refused => Err(apart()),
            None => execute(self.node, self.context, request, self.wrote).await,
        };
        let error = match outcome {
            Ok(Outcome::Replies(replies)) if replies.len() == count => {
                return self.hand_out(&places, replies);
            }
            Ok(_) if count == 1 => return self.hand_out(&places, vec![only(outcome)]),
            Ok(_) => apart(),
            Err(error) => error,
        };
        let reply = self.order.reply_to(&error, None);
        for at in places {
            self.answer(at, reply.clone(), None);
        }
    }

    /// Answers the items at these places, as far as there are replies to their commands.
    fn hand_out(&mut self, places: &[usize], replies: Vec<Reply>) {
        let mut replies = replies.into_iter();
        for &at in places {
            let reply = match &mut self.items[at] {
                Item::Exec(exec) => (replies.len() >= exec.commands.len()).then(|| exec.reply(&mut replies)),
                _ => replies.next(),
            };
            let Some(reply) = reply else { break };
            self.answer(at, reply, None);
        }
    }

    fn request_for(&self, places: &[usize]) -> Execution {
        let items = || places.iter().map(|&at| &self.items[at]);
        let is_mixed = places.len() > 1 && items().any(Item::is_exec_or_message);
        let mut request = Execution {
            commands: Vec::with_capacity(places.len()),
            is_pipeline: places.len() > 1,
            ..Execution::default()
        };
        for item in items() {
            let start = request.commands.len();
            request.commands.extend_from_slice(item.commands());
            match item {
                Item::OnShards(_, shards) => request.shards = Some(shards.clone()),
                Item::Publish(message) => request.commands.push(Command::Publish {
                    key: first_key(items().flat_map(Item::commands)),
                    messages: vec![(**message).clone()],
                }),
                _ => {}
            }
            if is_mixed {
                request.transactions.push(Transaction {
                    commands: start..request.commands.len(),
                    is_strict: matches!(item, Item::Exec(exec) if exec.is_strict)
                        || matches!(item.commands(), [one] if one.is_all_or_nothing()),
                });
            }
        }
        request
    }
}

/// The key for a [`Command::Publish`] beside these commands, so that it needs no further shard. Messages without commands all have the empty
/// key, so one shard orders them.
pub(crate) fn first_key<'a>(mut commands: impl Iterator<Item = &'a Command>) -> Bytes {
    let key = commands.find_map(|command| match command.touches() {
        Touches::Keys(keys) => keys.first().copied().cloned(),
        Touches::Everything | Touches::Shard(_) => None,
    });
    key.unwrap_or_default()
}
