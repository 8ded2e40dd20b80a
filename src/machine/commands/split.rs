//! Splits commands that move or pop a few elements (`LMOVE`, `SMOVE`, `BLPOP` …) when their keys are on several shards:
//! into reads that find the elements, and commands on single keys that then move them. So the cost depends on the
//! number of elements moved, not on the size of the collections. Other commands over several shards read the whole collections.

use std::sync::Arc;

use bytes::Bytes;

use super::transfer::{Side, Transfer};
use super::{Command, Lend, table};
use quorate_base::Reply;
use quorate_base::database::name_of;

/// A command that was split into reads and changes.
#[derive(Debug, Clone, PartialEq)]
pub struct SplitCommand {
    /// Commands that must be run first, all at one moment. [`SplitCommand::moves`] needs their replies.
    pub looks: Vec<Command>,
    kind: Kind,
    keys: Vec<Bytes>,
    /// If the pop is lent, the looks end with the expiry of each key.
    lend: Option<Arc<Lend>>,
}

/// See [`Transfer`].
#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    Move { out: Side, into: Side },
    MoveMember(Bytes),
    Pop { from: Side, reply: Shape },
}

/// How the popped elements follow the key in the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// One element, not in an array.
    One,
    /// An array of all elements; members with scores are arrays of two.
    Many,
}

/// The reply of a command, and the commands on single keys that perform it.
pub(crate) type Moves = (Reply, Vec<Command>);

fn command(name: &str, args: &[&[u8]]) -> Option<Command> {
    let spec = table::find(name.as_bytes())?;
    let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
    table::parse(spec, &args).ok()
}

impl Command {
    /// Splits the command. `None` if it has to run on the whole collections.
    #[must_use]
    pub fn split(&self) -> Option<SplitCommand> {
        if let Command::Lend(lend) = self {
            let mut split = lend.pop.split()?;
            for key in &split.keys {
                split.looks.push(command("pexpiretime", &[key])?);
            }
            split.lend = Some(Arc::clone(lend));
            return Some(split);
        }
        let Command::Call(call) = self else { return None };
        // The command itself replies the error for an invalid timeout.
        if call.may_wait() && call.waits().is_none() {
            return None;
        }
        SplitCommand::of(call.transfer()?)
    }
}

impl SplitCommand {
    fn of(transfer: Transfer<'_>) -> Option<SplitCommand> {
        let (kind, keys, looks) = match transfer {
            Transfer::Pop { keys, side, count } => return Self::of_pop(keys, side, count),
            Transfer::Move { from, to, out, into } => {
                let end: &[u8] = if out == Side::Left { b"0" } else { b"-1" };
                let looks = vec![command("lindex", &[from, end])?, command("llen", &[to])?];
                (Kind::Move { out, into }, [from, to], looks)
            }
            Transfer::MoveMember { from, to, member } => {
                let looks = vec![
                    command("sismember", &[from, member])?,
                    command("sismember", &[to, member])?,
                    command("exists", &[from])?,
                ];
                (Kind::MoveMember(member.clone()), [from, to], looks)
            }
        };
        let keys = keys.map(Bytes::clone).into();
        Some(SplitCommand {
            looks,
            kind,
            keys,
            lend: None,
        })
    }

    fn of_pop(keys: &[Bytes], from: Side, count: Option<usize>) -> Option<SplitCommand> {
        let (count, reply) = count.map_or((1, Shape::One), |count| (count, Shape::Many));
        let last = (count - 1).to_string();
        let first = format!("-{count}");
        let look = |key: &Bytes| match from {
            Side::Left => command("lrange", &[key, b"0", last.as_bytes()]),
            Side::Right => command("lrange", &[key, first.as_bytes(), b"-1"]),
            Side::Lowest => command("zrange", &[key, b"0", last.as_bytes(), b"withscores"]),
            Side::Highest => command("zrevrange", &[key, b"0", last.as_bytes(), b"withscores"]),
        };
        Some(SplitCommand {
            looks: keys.iter().map(look).collect::<Option<_>>()?,
            kind: Kind::Pop { from, reply },
            keys: keys.to_vec(),
            lend: None,
        })
    }

    /// Pops from the first key that has elements. A key of another type before it is an error.
    fn pops(&self, seen: &[Reply], from: Side, shape: Shape) -> Option<Moves> {
        let expiries = seen.get(self.keys.len()..)?;
        for (at, (key, seen)) in self.keys.iter().zip(seen).enumerate() {
            let mut popped = match seen {
                Reply::Array(items) if items.is_empty() => continue,
                Reply::Pairs(pairs) if pairs.is_empty() => continue,
                Reply::Error(_) => return Some((seen.clone(), Vec::new())),
                Reply::Array(items) => items.clone(),
                Reply::Pairs(pairs) => pairs
                    .iter()
                    .map(|(member, score)| Reply::Array(vec![member.clone(), score.clone()]))
                    .collect(),
                _ => return None,
            };
            let count = popped.len().to_string();
            if from == Side::Right {
                popped.reverse();
            }
            let mut reply = vec![Reply::Bulk(name_of(key))];
            match shape {
                Shape::Many => reply.push(Reply::Array(popped)),
                Shape::One => match popped.pop()? {
                    Reply::Array(pair) => reply.extend(pair),
                    element => reply.push(element),
                },
            }
            let pop = command(from.pop(), &[key, count.as_bytes()])?;
            let expires = match expiries.get(at) {
                Some(Reply::Int(time)) => u64::try_from(*time).ok(),
                _ => None,
            };
            let reply = Lend::wrap(Reply::Array(reply), expires);
            let record = self.lend.as_ref().and_then(|lend| lend.record(&reply));
            return Some((reply, std::iter::once(pop).chain(record).collect()));
        }
        Some((Reply::NilArray, Vec::new()))
    }

    /// The first key of the command.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.keys[0]
    }

    /// Determines reply and changes from the replies to [`SplitCommand::looks`]. `None` if those are not as expected.
    #[must_use]
    pub fn moves(&self, seen: &[Reply]) -> Option<Moves> {
        if let Kind::Pop { from, reply } = self.kind {
            return self.pops(seen, from, reply);
        }
        let [from, to] = self.keys.as_slice() else {
            return None;
        };
        match (&self.kind, seen) {
            (Kind::Move { .. }, [Reply::Nil, _]) => Some((Reply::Nil, Vec::new())),
            (Kind::Move { .. }, [error @ Reply::Error(_), _] | [_, error @ Reply::Error(_)]) => {
                Some((error.clone(), Vec::new()))
            }
            (Kind::Move { out, into }, [Reply::Bulk(element), _]) => {
                let both = vec![
                    command(out.pop(), &[from])?,
                    command(into.push(), &[to, element])?,
                ];
                Some((Reply::Bulk(element.clone()), both))
            }
            // If the source doesn't exist, Redis ignores the destination, whatever its type.
            (Kind::MoveMember(_), [_, _, Reply::Int(0)]) => Some((Reply::Int(0), Vec::new())),
            (Kind::MoveMember(_), [error @ Reply::Error(_), _, _] | [_, error @ Reply::Error(_), _]) => {
                Some((error.clone(), Vec::new()))
            }
            (Kind::MoveMember(member), [Reply::Int(there), Reply::Int(already), _]) => {
                let mut moves = Vec::new();
                if *there == 1 {
                    moves.push(command("srem", &[from, member])?);
                }
                if *there == 1 && *already == 0 {
                    moves.push(command("sadd", &[to, member])?);
                }
                Some((Reply::Int(*there), moves))
            }
            _ => None,
        }
    }
}
