//! Splits a list of commands by shard, and merges the shards' replies into one reply per command.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_base::limits::WORK_BYTES_MAX;
use quorate_base::{Error, Mutant, Reply, Result, mutant};
use quorate_machine::commands::{Call, Join, PageJoin, choose_random_key};
use quorate_machine::{Command, Condition, Options, Terms, Touches, unrecorded};

/// One shard's part of a plan.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Work {
    pub commands: Vec<Command>,
    pub terms: Terms,
}

impl Work {
    /// Checks that a transaction with these parts fits into a log entry.
    ///
    /// # Errors
    /// More than [`WORK_BYTES_MAX`].
    pub fn check_size<'a>(shares: impl Iterator<Item = &'a Work>) -> Result<()> {
        let commands = |work: &Work| work.commands.iter().map(Command::weight).sum::<usize>();
        let bytes: usize = shares.map(|work| commands(work) + work.terms.weight()).sum();
        if bytes > WORK_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "a transaction may have {WORK_BYTES_MAX} bytes at the most; with what it watches and read before, this one has {bytes}"
            )));
        }
        Ok(())
    }

    /// Whether it uses all keys of the shard, or depends on them.
    fn is_whole(&self) -> bool {
        let is_whole = |command: &Command| !matches!(command.touches(), Touches::Keys(_));
        let was_read = |condition: &Condition| matches!(condition, Condition::Whole { .. });
        self.commands.iter().any(is_whole) || self.terms.conditions.iter().any(was_read)
    }

    /// The condition that [`Plan::note_given`] has added, if any.
    #[must_use]
    pub fn given(&self) -> Option<Condition> {
        let is_given = |condition: &&Condition| matches!(condition, Condition::Given(_));
        self.terms.conditions.iter().find(is_given).cloned()
    }
}

/// How to build one command's reply. `(u16, usize)` is a shard and an index into its replies.
///
/// Records contain it (`layout.rs`), so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Gather {
    One(u16, usize),
    /// The sum of all counts.
    Sum(Vec<(u16, usize)>),
    /// `OK` if all replies are, else the first error.
    Ok(Vec<(u16, usize)>),
    /// All arrays joined.
    Concat(Vec<(u16, usize)>),
    /// The entries found for each key, in the order of the keys; nil if there are none.
    Keyed(Vec<(u16, usize)>),
    /// A random key, chosen among one from each shard.
    Drawn(Vec<(u16, usize)>),
    /// A page of `SCAN` from several shards.
    Page(Box<PageJoin>, Vec<(u16, usize)>),
    /// Array elements, each put at its index of the whole array.
    Scatter {
        len: usize,
        from: Vec<(u16, usize, Vec<usize>)>,
    },
}

impl Gather {
    /// The shards and indexes of the replies that it needs.
    pub(crate) fn places(&self) -> impl Iterator<Item = (u16, usize)> {
        let (one, plain, scattered): (_, &[_], &[_]) = match self {
            Gather::One(shard, at) => (Some((*shard, *at)), &[], &[]),
            Gather::Sum(from)
            | Gather::Ok(from)
            | Gather::Concat(from)
            | Gather::Drawn(from)
            | Gather::Page(_, from)
            | Gather::Keyed(from) => (None, from, &[]),
            Gather::Scatter { from, .. } => (None, &[], from),
        };
        one.into_iter()
            .chain(plain.iter().copied())
            .chain(scattered.iter().map(|&(shard, at, _)| (shard, at)))
    }
}

/// Commands split by shard.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub work: BTreeMap<u16, Work>,
    pub gather: Vec<Gather>,
    /// See [`Plan::add_layout`].
    pub has_layout: bool,
}

impl Plan {
    /// Splits `commands`. `None` if one of them needs data of several shards at once (`RENAME`, `COPY`,
    /// `MSETNX`) or is a script: those run as an [`super::Optimistic`] transaction.
    ///
    /// Whoever has read all keys has a [`Condition::Whole`] for each shard, in the order of the shards.
    #[must_use]
    pub fn new(
        commands: &[Command],
        conditions: &[Condition],
        shards: u16,
        shard_of: &dyn Fn(&[u8]) -> u16,
    ) -> Option<Plan> {
        let mut plan = Plan::default();
        plan.gather.reserve_exact(commands.len());
        for command in commands {
            let gather = plan.add(command, commands.len() == 1, shards, shard_of)?;
            plan.gather.push(gather);
        }
        let mut whole = 0..;
        for condition in conditions {
            let shard = match condition {
                Condition::Whole { .. } => whole.next(),
                other => other.key().map(|key| shard_of(key)),
            };
            if let Some(shard) = shard {
                plan.add_condition(shard, condition.clone());
            }
        }
        if let Some(time) = conditions.iter().find_map(Condition::at) {
            for work in plan.work.values_mut() {
                work.terms.conditions.push(Condition::At(time));
            }
        }
        Some(plan)
    }

    /// Gives each shard these options.
    pub fn add_options(&mut self, options: &Options) {
        for work in self.work.values_mut() {
            work.terms.options.extend(options.iter().cloned());
        }
    }

    /// Whether the commands can be split wherever their slots are.
    #[must_use]
    pub fn survives_moves(commands: &[Command]) -> bool {
        commands.iter().all(|command| {
            matches!(command.touches(), Touches::Keys(keys) if keys.len() < 2)
                || Plan::default()
                    .add(command, commands.len() == 1, 1, &quorate_base::slot::slot_of)
                    .is_some()
        })
    }

    fn add(
        &mut self,
        command: &Command,
        alone: bool,
        shards: u16,
        shard_of: &dyn Fn(&[u8]) -> u16,
    ) -> Option<Gather> {
        if matches!(command, Command::Eval(_)) {
            return None;
        }
        if let Command::Scan(scan) = command.plain()
            && let Some((on, join)) = scan.shards()
        {
            let parts = on.iter().map(|&shard| {
                let mut part = command.clone();
                *part.plain_mut() = Command::Scan(Box::new(scan.on(shard)));
                (shard, self.push(shard, part))
            });
            let parts = parts.collect();
            return Some(Gather::Page(Box::new(join), parts));
        }
        match command.touches() {
            Touches::Shard(shard) => Some(Gather::One(shard, self.push(shard, command.clone()))),
            Touches::Everything => {
                let all = (0..shards)
                    .map(|shard| (shard, self.push(shard, command.clone())))
                    .collect();
                Some(match command.plain() {
                    Command::Keys { .. } => Gather::Concat(all),
                    Command::RandomKey => Gather::Drawn(all),
                    Command::Flush | Command::Arrange(_) => Gather::Ok(all),
                    _ => Gather::Sum(all),
                })
            }
            Touches::Keys(keys) => {
                let mut shards = keys.iter().map(|key| shard_of(key));
                if let Some(shard) = shards.next().filter(|&first| shards.all(|other| other == first)) {
                    return Some(Gather::One(shard, self.push(shard, command.clone())));
                }
                let mut by_shard: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
                for (at, key) in keys.iter().enumerate() {
                    by_shard.entry(shard_of(key)).or_default().push(at);
                }
                self.split(command, alone, by_shard)
            }
        }
    }

    /// Notes how many moves have taken slots from each shard of which all keys are used. A shard from which more were taken answers
    /// `Moved`, since the plan lacks the shards that have its slots now. No condition means 0, so that clusters whose slots have never
    /// moved need none.
    pub fn note_given(&mut self, given: impl Fn(u16) -> u64) {
        for (&shard, work) in &mut self.work {
            let given = given(shard);
            if given > 0 && work.is_whole() {
                work.terms.conditions.push(Condition::Given(given));
            }
        }
    }

    /// Confines the commands on all keys to these shards. The plan must have no other commands.
    pub fn keep_to(&mut self, shards: &[u16]) {
        self.work.retain(|shard, _| shards.contains(shard));
        for gather in &mut self.gather {
            if let Gather::Sum(from) | Gather::Concat(from) | Gather::Drawn(from) = gather {
                from.retain(|(shard, _)| shards.contains(shard));
            }
        }
    }

    fn add_condition(&mut self, shard: u16, condition: Condition) {
        if mutant::is(Mutant::PlanDropsLoneConditions) && !self.work.contains_key(&shard) {
            return;
        }
        if mutant::is(Mutant::LocksBindOneShard)
            && matches!(condition, Condition::Held { .. })
            && self.work.keys().any(|other| *other != shard)
        {
            return;
        }
        self.work
            .entry(shard)
            .or_default()
            .terms
            .conditions
            .push(condition);
    }

    fn split(
        &mut self,
        command: &Command,
        alone: bool,
        by_shard: BTreeMap<u16, Vec<usize>>,
    ) -> Option<Gather> {
        let pick =
            |keys: &[Bytes], places: &[usize]| places.iter().map(|&at| keys[at].clone()).collect::<Vec<_>>();
        if let Command::Call(call) = command {
            // If parts of a command must succeed or fail together, it can be split only when it is alone in
            // its transaction: then an error in one part undoes the others.
            let apart = alone || !command.is_all_or_nothing();
            return if apart {
                self.split_call(call, by_shard)
            } else {
                None
            };
        }
        let mut parts = Vec::new();
        for (shard, places) in by_shard {
            let share = match command {
                Command::MGet { keys } => Command::MGet {
                    keys: pick(keys, &places),
                },
                Command::Del { keys } => Command::Del {
                    keys: pick(keys, &places),
                },
                Command::Exists { keys } => Command::Exists {
                    keys: pick(keys, &places),
                },
                Command::Touch { keys } => Command::Touch {
                    keys: pick(keys, &places),
                },
                Command::MSet { pairs } => Command::MSet {
                    pairs: places.iter().map(|&at| pairs[at].clone()).collect(),
                },
                Command::Memcached(memcached) => Command::Memcached(Box::new(memcached.share(&places)?)),
                _ => return None,
            };
            parts.push((shard, self.push(shard, share), places));
        }
        let whole =
            |parts: Vec<(u16, usize, Vec<usize>)>| parts.into_iter().map(|(s, i, _)| (s, i)).collect();
        Some(match command {
            Command::MGet { keys } => Gather::Scatter {
                len: keys.len(),
                from: parts,
            },
            Command::Memcached(memcached) => Gather::Scatter {
                len: memcached.keys().len(),
                from: parts,
            },
            Command::MSet { .. } => Gather::Ok(whole(parts)),
            _ => Gather::Sum(whole(parts)),
        })
    }

    /// Makes one part per key, so that the error reported is the first in the order of the keys.
    fn split_call(&mut self, call: &Call, by_shard: BTreeMap<u16, Vec<usize>>) -> Option<Gather> {
        let places = by_shard
            .into_iter()
            .flat_map(|(shard, places)| places.into_iter().map(move |at| (at, shard)));
        let shards: BTreeMap<usize, u16> = places.collect();
        let (shares, join) = call.shares()?;
        let shares = shares.map(|(at, share)| (shards[&at], self.push(shards[&at], share)));
        let gather = match join {
            Join::Concat => Gather::Concat,
            Join::Ok => Gather::Ok,
            Join::Keyed => Gather::Keyed,
        };
        Some(gather(shares.collect()))
    }

    fn push(&mut self, shard: u16, command: Command) -> usize {
        let work = self.work.entry(shard).or_default();
        work.commands.push(command);
        work.commands.len() - 1
    }

    /// Index of the command whose reply includes reply `place` of `shard`.
    #[must_use]
    pub fn command_at(&self, shard: u16, place: usize) -> Option<usize> {
        self.gather
            .iter()
            .position(|gather| gather.places().any(|one| one == (shard, place)))
    }

    /// Whether these are the numbers of replies that the plan leads to. Those to a numbered request may be from an earlier copy, which was
    /// planned when its keys were on other shards.
    #[must_use]
    pub fn fits(&self, replies: &BTreeMap<u16, Vec<Reply>>) -> bool {
        let mut counts: BTreeMap<u16, usize> = BTreeMap::new();
        for (shard, _) in self.gather.iter().flat_map(Gather::places) {
            *counts.entry(shard).or_default() += 1;
        }
        let replied = replies.iter().filter(|(_, replies)| !replies.is_empty());
        let replied = replied.map(|(&shard, replies)| (shard, replies.len()));
        replied.eq(counts)
    }

    /// Merges the shards' replies into one reply per command.
    #[must_use]
    pub fn merge(&self, replies: &BTreeMap<u16, Vec<Reply>>) -> Vec<Reply> {
        // Merging could hide that a part of a read is lost.
        if replies.values().flatten().any(unrecorded::is_placeholder) {
            return vec![unrecorded::placeholder(); self.gather.len()];
        }
        let at = |&(shard, i): &(u16, usize)| {
            let reply = replies.get(&shard).and_then(|list| list.get(i));
            reply
                .cloned()
                .unwrap_or_else(|| Reply::err("ERR a shard's reply is missing"))
        };
        self.gather.iter().map(|gather| merge_one(gather, &at)).collect()
    }
}

fn merge_one(gather: &Gather, at: &dyn Fn(&(u16, usize)) -> Reply) -> Reply {
    match gather {
        Gather::One(shard, i) => at(&(*shard, *i)),
        Gather::Sum(from) => {
            let mut sum = 0;
            for reply in from.iter().map(at) {
                match reply {
                    Reply::Int(n) => sum += n,
                    other => return other,
                }
            }
            Reply::Int(sum)
        }
        Gather::Ok(from) => from
            .iter()
            .map(at)
            .find(Reply::is_error)
            .unwrap_or_else(Reply::ok),
        Gather::Drawn(from) => choose_random_key(from.iter().map(at).collect()),
        Gather::Page(pages, from) => pages.join(from.iter().map(at).collect()),
        Gather::Concat(from) => {
            let mut all = Vec::new();
            for reply in from.iter().map(at) {
                match reply {
                    Reply::Array(items) => all.extend(items),
                    other => return other,
                }
            }
            Reply::Array(all)
        }
        Gather::Keyed(from) => {
            let mut all = Vec::new();
            for reply in from.iter().map(at) {
                match reply {
                    Reply::Keyed(found) => all.extend(found),
                    Reply::NilArray => {}
                    other => return other,
                }
            }
            if all.is_empty() {
                Reply::NilArray
            } else {
                Reply::Keyed(all)
            }
        }
        Gather::Scatter { len, from } => {
            let mut all = vec![Reply::Nil; *len];
            for (shard, i, places) in from {
                match at(&(*shard, *i)) {
                    Reply::Array(items) => places
                        .iter()
                        .zip(items)
                        .for_each(|(&place, item)| all[place] = item),
                    other => return other,
                }
            }
            Reply::Array(all)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::commands::parsed;

    /// A script that has read all keys must not commit if any of them has changed.
    #[test]
    fn each_shard_gets_its_condition_that_no_key_has_changed() {
        let whole = |version| Condition::Whole { version };
        let watched = Condition::Key {
            key: "a".into(),
            version: 3,
        };
        let conditions = [watched.clone(), whole(5), whole(7)];
        let plan = Plan::new(&[parsed("SET a 1")], &conditions, 2, &|_| 1);
        let mut plan = plan.expect("one shard has the key");
        plan.note_given(u64::from);
        let of = |shard: u16| &plan.work[&shard].terms.conditions[..];
        assert_eq!(of(0), [whole(5)]);
        assert_eq!(of(1), [watched, whole(7), Condition::Given(1)]);
    }

    #[test]
    fn commands_on_all_keys_can_be_confined_to_some_shards() {
        let reply = |text: &str, shards: &[u16], of_shard: fn(u16) -> Reply| {
            let plan = Plan::new(&[parsed(text)], &[], 4, &|_| 0);
            let mut plan = plan.expect("each shard has a part");
            plan.keep_to(shards);
            assert!(plan.work.keys().eq(shards), "{text}");
            let replies = shards.iter().map(|&shard| (shard, vec![of_shard(shard)]));
            plan.merge(&replies.collect())
        };
        let size = |shard: u16| Reply::Int(1 << shard);
        assert_eq!(reply("DBSIZE", &[1, 3], size), [Reply::Int(10)]);
        assert_eq!(reply("DBSIZE", &[], size), [Reply::Int(0)]);
        let names = |shard: u16| Reply::Array(vec![Reply::Int(shard.into())]);
        let both = Reply::Array(vec![Reply::Int(0), Reply::Int(2)]);
        assert_eq!(reply("KEYS *", &[0, 2], names), [both]);
        let drawn = |shard: u16| {
            let key = Reply::bulk(shard.to_string());
            Reply::Array(vec![Reply::Int(1), Reply::Int(0), key])
        };
        assert_eq!(reply("RANDOMKEY", &[2], drawn), [Reply::bulk("2")]);
        assert_eq!(reply("RANDOMKEY", &[], drawn), [Reply::Nil]);
    }
}
