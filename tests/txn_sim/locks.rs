//! Locks with fencing tokens. Clients take and renew them with leases that often end before their next step, as if they had been paused,
//! and then write with tokens that they got long ago. No write may happen under a token that isn't the lock's current one.

use bytes::Bytes;
use quorate_base::{Millis, Reply};
use quorate_machine::commands::{Expiry, find, parse};
use quorate_machine::{Command, Condition};

use super::checks::check;
use super::keys::Use;
use super::message::OpId;
use super::op::Op;
use super::workload::{Kind, set};
use super::world::World;

const LOCKS: u64 = 2;
const OWNERS: u64 = 3;
/// The longest lease, in milliseconds: some are over before the next message arrives.
const LEASE_MS: u64 = 400;
/// A client writes with one of so many tokens that clients have got last.
const TOKENS_KEPT: usize = 6;

fn command(name: &str, args: &[Bytes]) -> Command {
    let spec = find(name.as_bytes()).expect("a command");
    parse(spec, args).expect("its arguments")
}

/// The lock and the token that an operation has got, according to these replies.
fn granted(op: &Op, replies: &[Reply]) -> Option<(Bytes, u64)> {
    let (Some(Command::Call(call)), Some(Reply::Int(token))) = (op.commands.first(), replies.first()) else {
        return None;
    };
    match call.parts() {
        ("lock" | "lockrenew", [key, ..]) => Some((key.clone(), u64::try_from(*token).ok()?)),
        _ => None,
    }
}

impl World {
    /// Draws the commands of an operation on locks. Others have drawn theirs.
    pub fn draw_locks(&mut self, op: &mut Op) {
        match op.kind {
            Kind::Lock => self.draw_lock(op),
            Kind::Fenced => self.draw_fenced(op),
            _ => {}
        }
    }

    fn draw_lock(&mut self, op: &mut Op) {
        let key = self.keys.nth(Use::Lock, self.rng.below(LOCKS));
        let next = (self.keys.shard_of(&key) + 1) % self.keys.shards();
        let owner = Bytes::from(format!("o{}", self.rng.below(OWNERS)));
        let ms = Bytes::from((1 + self.rng.below(LEASE_MS)).to_string());
        op.commands.push(match self.rng.below(8) {
            0..5 => command("lock", &[key, owner, ms]),
            5 | 6 => command("lockrenew", &[key, owner, ms]),
            _ => command("unlock", &[key, owner]),
        });
        if self.rng.per_mille(300) {
            // On another shard, so that the lock is taken by a transaction in two phases.
            let number = u64::try_from(self.ops.len()).expect("few");
            let key = self.keys.key(Use::Mark, number, next);
            op.commands.push(Command::IncrBy { key, by: 1 });
        }
    }

    fn draw_fenced(&mut self, op: &mut Op) {
        let told = self.ops.iter().rev();
        let told = told.filter_map(|op| granted(op, op.told.as_deref()?));
        let told: Vec<(Bytes, u64)> = told.take(TOKENS_KEPT).collect();
        let (key, token) = if told.is_empty() {
            (self.keys.nth(Use::Lock, 0), 1)
        } else {
            told[self.rng.index(told.len())].clone()
        };
        let held = self.model.now(&key).is_some_and(|cell| cell.token == token);
        self.stats.add(if held { "valid tokens" } else { "stale tokens" });
        let shard = self.keys.shard_of(&key);
        op.commands
            .push(command("lockcheck", &[key, Bytes::from(token.to_string())]));
        let next = (shard + 1) % self.keys.shards();
        let shards = if self.rng.per_mille(500) {
            vec![next]
        } else {
            vec![shard, next]
        };
        for shard in shards {
            let key = self.keys.key(Use::Fenced, 0, shard);
            op.commands.push(set(key, self.ops.len(), Expiry::Never));
        }
    }

    /// An operation is executed: the locks that it requires must be held with its tokens.
    pub fn check_locks(&self, op: OpId, times: &[Millis]) {
        for required in self.ops[op].commands.iter().filter_map(Command::requires) {
            let Condition::Held { key, token } = required else {
                continue;
            };
            let cell = self.model.at(&key, times);
            check(cell.is_some_and(|cell| cell.token == token), "locks", || {
                format!("op {op} is executed with token {token} of {key:?}, which is {cell:?}")
            });
        }
    }

    /// A log has answered the operation for the first time. The model learns the token that it has got.
    pub fn note_token(&mut self, op: OpId, replies: &[Reply]) {
        if let Some((key, token)) = granted(&self.ops[op], replies) {
            self.model.granted(&key, token);
        }
    }
}
