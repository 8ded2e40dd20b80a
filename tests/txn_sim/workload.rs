//! The operations that clients request. Each says what it reads first, and then derives its commands from what it read.

use bytes::Bytes;
use quorate_machine::Command;
use quorate_machine::commands::{ExpireWhen, Expiry, SetCommand, SetCondition, SetReply};

use super::keys::{Keys, Use};
use super::message::OpId;
use super::model::number;
use super::op::Op;
use test_support::rng::Rng;

/// The kinds of operations. Those that the history checkers judge share no keys with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Bank: reads accounts under a WATCH and writes new balances.
    Move,
    /// Bank: adds and subtracts without a condition.
    Shift,
    /// Bank: reads all balances under locks.
    Audit,
    /// Reads the bank's accounts and all pairs without locks, then checks that none has changed.
    Snapshot,
    /// Sets two keys on two shards to the same value.
    Pair,
    /// `DBSIZE`, under locks.
    Count,
    /// Appends to lists and reads them, on one shard or several.
    List,
    /// Sets one register or two.
    Write,
    /// Reads a register from the leader's memory.
    ReadRegister,
    /// Adds an element to the unique set, on one shard or two.
    Add,
    /// Asks under locks which of the latest elements exist.
    Members,
    /// Increments counters. Starts again if it was aborted.
    Incr,
    /// Reads counters under a WATCH and sets them to one more.
    Bump,
    /// Sets keys that expire, reads them under locks, or deletes one.
    Lease,
    /// Reads expiring keys under a WATCH and sets them again.
    Renew,
    /// Reads an expiring key from the leader's memory.
    ReadLease,
    /// `RENAME`, usually over shards: reads the keys, runs at the gateway, commits if nothing has changed. Several may be committed
    /// together.
    Rename,
    /// Sets and increments keys that may not hold a number, as a plain or a strict transaction.
    Fickle,
    /// Sets one of two keys and deletes the other.
    SwapTokens,
    /// Reads these two keys without locks, then checks that neither has changed.
    ReadTokens,
    /// Has the client's own number and is sent again through other gateways. The keys that each copy writes to depend
    /// on what it reads. Only some runs have such operations (`Profile::numbered`).
    Numbered,
    /// One command with the client's own number, which its shard records. Only runs in which slots move have such operations.
    Call,
    /// Takes, renews or releases a lock. Only some runs have such operations and the next (`Profile::locks`).
    Lock,
    /// Writes under a lock, with a token that may be out of date.
    Fenced,
}

/// How often each kind is chosen, relative to the others.
const WEIGHTS: [(Kind, u64); 20] = [
    (Kind::Move, 14),
    (Kind::Shift, 10),
    (Kind::Audit, 4),
    (Kind::Snapshot, 5),
    (Kind::Pair, 9),
    (Kind::Count, 4),
    (Kind::List, 14),
    (Kind::Write, 5),
    (Kind::ReadRegister, 5),
    (Kind::Add, 4),
    (Kind::Members, 2),
    (Kind::Incr, 6),
    (Kind::Bump, 5),
    (Kind::Lease, 8),
    (Kind::Renew, 4),
    (Kind::ReadLease, 5),
    (Kind::Rename, 4),
    (Kind::Fickle, 10),
    (Kind::SwapTokens, 4),
    (Kind::ReadTokens, 4),
];

/// Groups of kinds that compete for the same keys. A run prefers the kinds of one group; the last group is empty.
const FOCI: [&[Kind]; 7] = [
    &[Kind::List],
    &[Kind::Move, Kind::Shift, Kind::Audit, Kind::Snapshot],
    &[Kind::Write, Kind::ReadRegister, Kind::Incr, Kind::Bump],
    &[Kind::Lease, Kind::Renew, Kind::ReadLease],
    &[Kind::Fickle, Kind::Rename],
    &[Kind::SwapTokens, Kind::SwapTokens, Kind::ReadTokens],
    &[],
];
/// Per mille of operations that are chosen from the run's group.
const FOCUSED: u64 = 750;

/// Accounts on each shard.
pub const ACCOUNTS: u64 = 2;
/// Lists, registers, counters and so on in the whole cluster: few, so that operations compete for them.
pub const LISTS: u64 = 4;
pub const REGISTERS: u64 = 2;
pub const COUNTERS: u64 = 2;
const LEASES: u64 = 3;
pub const WANDERERS: u64 = 3;
pub const FICKLE: u64 = 3;
const TRAILS: u64 = 3;
pub const FIRST_MONEY: i64 = 1000;
/// The longest life of an expiring key, in milliseconds: about as long as a few messages take.
const LEASE_MS: u64 = 150;

impl Kind {
    /// Draws the kinds that a run prefers. An empty list means no preference.
    pub fn some_focus(rng: &mut Rng) -> &'static [Kind] {
        FOCI[rng.index(FOCI.len())]
    }

    pub fn some(focus: &[Kind], rng: &mut Rng) -> Kind {
        if !focus.is_empty() && rng.per_mille(FOCUSED) {
            return focus[rng.index(focus.len())];
        }
        let mut at = rng.below(WEIGHTS.iter().map(|(_, weight)| weight).sum());
        for (kind, weight) in WEIGHTS {
            if at < weight {
                return kind;
            }
            at -= weight;
        }
        Kind::Move
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::Move => "moves",
            Kind::Shift => "shifts",
            Kind::Audit => "audits",
            Kind::Snapshot => "snapshots",
            Kind::Pair => "pairs",
            Kind::Count => "counts",
            Kind::List => "lists",
            Kind::Write => "register writes",
            Kind::ReadRegister => "register reads",
            Kind::Add => "set adds",
            Kind::Members => "set reads",
            Kind::Incr => "increments",
            Kind::Bump => "bumps",
            Kind::Lease => "leases",
            Kind::Renew => "renewals",
            Kind::ReadLease => "lease reads",
            Kind::Rename => "renames",
            Kind::Fickle => "fickle",
            Kind::SwapTokens => "tosses",
            Kind::ReadTokens => "token reads",
            Kind::Numbered => "numbered operations",
            Kind::Call => "numbered commands",
            Kind::Lock => "lock commands",
            Kind::Fenced => "writes under a lock",
        }
    }

    pub fn is_optimistic(self) -> bool {
        self == Kind::Rename
    }

    /// Whether it reads several keys without locks and then checks that none has changed.
    pub fn is_snapshot(self) -> bool {
        matches!(self, Kind::Snapshot | Kind::ReadTokens)
    }

    /// Whether it only reads from the leader's memory, without a log entry.
    pub fn reads_memory_only(self) -> bool {
        matches!(self, Kind::ReadRegister | Kind::ReadLease)
    }

    /// Whether it increments a counter on every shard that it writes to.
    fn leaves_marks(self) -> bool {
        matches!(self, Kind::Move | Kind::Shift | Kind::Pair)
    }
}

/// All accounts.
pub fn accounts(keys: &Keys) -> Vec<Bytes> {
    let of_shard = |shard| (0..ACCOUNTS).map(move |n| keys.key(Use::Account, n, shard));
    (0..keys.shards()).flat_map(of_shard).collect()
}

/// The two keys of pair `n`, on two shards.
pub fn pair(keys: &Keys, n: u16) -> [Bytes; 2] {
    [n, (n + 1) % keys.shards()].map(|shard| keys.key(Use::Pair, u64::from(n), shard))
}

/// The two keys of which exactly one always exists, on two shards.
pub fn tokens(keys: &Keys) -> [Bytes; 2] {
    [0, 1].map(|n| keys.nth(Use::Token, n))
}

/// Commands that write the initial data.
pub fn first_commands(keys: &Keys) -> Vec<Command> {
    let money = |key| (key, Bytes::from(FIRST_MONEY.to_string()));
    let wanderers = (0..WANDERERS - 1).map(|n| (keys.nth(Use::Wanderer, n), Bytes::from(format!("w{n}"))));
    let token = [(keys.nth(Use::Token, 0), Bytes::from("t"))];
    let pairs = accounts(keys)
        .into_iter()
        .map(money)
        .chain(wanderers)
        .chain(token);
    pairs.map(|pair| Command::MSet { pairs: vec![pair] }).collect()
}

pub fn set(key: Bytes, value: OpId, expiry: Expiry) -> Command {
    Command::Set(SetCommand {
        key,
        value: Bytes::from(value.to_string()),
        condition: SetCondition::Always,
        expiry,
        reply: SetReply::Ok,
    })
}

/// Draws between `least` and `most` different keys of these.
fn some_keys(of: &[Bytes], least: usize, most: usize, rng: &mut Rng) -> Vec<Bytes> {
    let mut keys = Vec::new();
    while keys.len() < least || (keys.len() < most && rng.per_mille(400)) {
        let key = of[rng.index(of.len())].clone();
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

fn all(keys: &Keys, what: Use, count: u64) -> Vec<Bytes> {
    (0..count).map(|n| keys.nth(what, n)).collect()
}

impl Op {
    /// Draws the keys to read, and the commands as far as they do not depend on what is read.
    pub fn draw(&mut self, number: OpId, keys: &Keys, now: u64, rng: &mut Rng) {
        match self.kind {
            Kind::Move => {
                self.to_read = some_keys(&accounts(keys), 2, 3, rng);
                (self.watches, self.retries) = (true, 2);
            }
            Kind::Shift => self.draw_shift(keys, rng),
            Kind::Audit => self.commands = vec![Command::MGet { keys: accounts(keys) }],
            Kind::Snapshot => {
                self.to_read = accounts(keys);
                self.to_read
                    .extend((0..keys.shards()).flat_map(|n| pair(keys, n)));
            }
            Kind::Pair => {
                let n = u16::try_from(rng.below(u64::from(keys.shards()))).expect("a shard");
                let value = Bytes::from(number.to_string());
                let pairs = pair(keys, n).map(|key| (key, value.clone())).to_vec();
                self.commands = vec![Command::MSet { pairs }];
            }
            Kind::Count => self.commands = vec![Command::DbSize],
            Kind::List => self.draw_list(number, keys, rng),
            Kind::Write => {
                let registers = some_keys(&all(keys, Use::Register, REGISTERS), 1, 2, rng);
                self.commands = registers
                    .into_iter()
                    .map(|key| set(key, number, Expiry::Never))
                    .collect();
            }
            Kind::ReadRegister => self.to_read = vec![keys.nth(Use::Register, rng.below(REGISTERS))],
            Kind::Add => self.draw_add(number, keys, rng),
            Kind::Members => self.commands = vec![members(number, keys)],
            Kind::Incr => {
                let counters = all(keys, Use::Counter, COUNTERS);
                let counters = some_keys(&counters, 1, 2, rng);
                self.commands = counters
                    .into_iter()
                    .map(|key| Command::IncrBy { key, by: 1 })
                    .collect();
                self.retries = 2;
            }
            Kind::Bump => {
                self.to_read = some_keys(&all(keys, Use::Counter, COUNTERS), 1, 2, rng);
                (self.watches, self.retries) = (true, 3);
            }
            Kind::Lease => self.draw_lease(number, keys, now, rng),
            Kind::Renew => {
                self.to_read = some_keys(&all(keys, Use::Lease, LEASES), 1, 2, rng);
                (self.watches, self.retries) = (true, 2);
            }
            Kind::ReadLease => self.to_read = vec![keys.nth(Use::Lease, rng.below(LEASES))],
            Kind::Rename => {
                self.to_read = some_keys(&all(keys, Use::Wanderer, WANDERERS), 2, 3, rng);
                self.retries = 2;
                self.strict = rng.per_mille(400);
            }
            Kind::Fickle => self.draw_fickle(number, keys, rng),
            Kind::SwapTokens => {
                let [mut here, mut gone] = tokens(keys);
                if rng.per_mille(500) {
                    (here, gone) = (gone, here);
                }
                let set = set(here, number, Expiry::Never);
                self.commands = vec![set, Command::Del { keys: vec![gone] }];
            }
            Kind::ReadTokens => self.to_read = tokens(keys).to_vec(),
            Kind::Numbered | Kind::Call => self.draw_numbered(keys, rng),
            // See `World::draw_locks`.
            Kind::Lock | Kind::Fenced => {}
        }
    }

    fn draw_numbered(&mut self, keys: &Keys, rng: &mut Rng) {
        let key = keys.nth(Use::Trail, rng.below(TRAILS));
        if self.kind == Kind::Call {
            self.commands = vec![Command::IncrBy { key, by: 1 }];
        } else {
            self.to_read = vec![key];
            (self.watches, self.retries) = (true, 2);
        }
    }

    fn draw_shift(&mut self, keys: &Keys, rng: &mut Rng) {
        let accounts = some_keys(&accounts(keys), 2, 3, rng);
        let others = i64::try_from(accounts.len() - 1).expect("few");
        let amount = 1 + i64::try_from(rng.below(20)).expect("small");
        let mut by = -amount * others;
        for key in accounts {
            self.commands.push(Command::IncrBy { key, by });
            by = amount;
        }
    }

    fn draw_list(&mut self, number: OpId, keys: &Keys, rng: &mut Rng) {
        for place in 0..=rng.below(4) {
            let key = keys.nth(Use::List, rng.below(LISTS));
            self.commands.push(if rng.per_mille(550) {
                let value = Bytes::from(format!(
                    "{},",
                    number * 10 + usize::try_from(place).expect("small")
                ));
                Command::Append { key, value }
            } else {
                Command::Get { key }
            });
        }
    }

    fn draw_add(&mut self, number: OpId, keys: &Keys, rng: &mut Rng) {
        for key in &elements(number, keys)[..=rng.index(2)] {
            self.commands.push(Command::Set(SetCommand {
                key: key.clone(),
                value: Bytes::from_static(b"1"),
                condition: SetCondition::IfAbsent,
                expiry: Expiry::Never,
                reply: SetReply::Flag,
            }));
        }
    }

    fn draw_lease(&mut self, number: OpId, keys: &Keys, now: u64, rng: &mut Rng) {
        let leases = some_keys(&all(keys, Use::Lease, LEASES), 1, 2, rng);
        let ms = 1 + rng.below(LEASE_MS);
        let in_ms = Expiry::When(ExpireWhen::In(i64::try_from(ms).expect("small")));
        let at_ms = Expiry::When(ExpireWhen::At(i64::try_from(now + ms).expect("small")));
        match rng.below(8) {
            0..4 => self
                .commands
                .extend(leases.into_iter().map(|key| set(key, number, in_ms))),
            4 => self
                .commands
                .extend(leases.into_iter().map(|key| set(key, number, at_ms))),
            5 => self.commands.push(Command::Del { keys: leases }),
            6 => self.commands.push(Command::MGet { keys: leases }),
            _ => self
                .commands
                .extend(leases.into_iter().map(|key| set(key, number, Expiry::Never))),
        }
    }

    /// Derives the commands from what was read, and adds the marks that show that the operation ran once.
    pub fn conclude(&mut self, number: OpId, keys: &Keys, rng: &mut Rng) {
        let looks = || self.to_read.iter().map(|key| (key.clone(), &self.seen[key]));
        match self.kind {
            Kind::Move => self.commands = vec![self.transfer(rng)],
            Kind::Bump => {
                let more = |text: &Option<Bytes>| text.as_ref().map_or(0, |text| self::number(text)) + 1;
                let pairs = looks()
                    .map(|(key, look)| (key, Bytes::from(more(&look.value).to_string())))
                    .collect();
                self.commands = vec![Command::MSet { pairs }];
            }
            Kind::Renew => {
                let ms = 1 + i64::try_from(rng.below(LEASE_MS)).expect("small");
                let expiry = Expiry::When(ExpireWhen::In(ms));
                self.commands = looks().map(|(key, _)| set(key, number, expiry)).collect();
            }
            Kind::Numbered => {
                let steps = looks().map(|(_, look)| look.value.as_ref().map_or(0, |text| self::number(text)));
                let steps = steps.sum::<i64>().unsigned_abs();
                let mut touched = self.to_read.clone();
                // After every odd sum it also writes to a second key, which may be on another shard.
                touched.extend((steps % 2 == 1).then(|| keys.nth(Use::Trail, TRAILS + steps % 4)));
                touched.dedup();
                self.commands = touched
                    .into_iter()
                    .map(|key| Command::IncrBy { key, by: 1 })
                    .collect();
            }
            Kind::Rename => {
                let renames = if self.strict { 1 } else { 1 + rng.index(3) };
                let next = |at: usize| self.to_read[at % self.to_read.len()].clone();
                let rename = |at: usize| Command::Rename {
                    from: next(at),
                    to: next(at + 1),
                    only_new: false,
                };
                self.commands = (0..renames).map(rename).collect();
            }
            _ => {}
        }
        if self.kind.leaves_marks() {
            self.mark(number, keys);
        }
    }

    /// New balances for the accounts that were read. Sometimes the last account is only watched, not written.
    fn transfer(&self, rng: &mut Rng) -> Command {
        let amount = 1 + i64::try_from(rng.below(20)).expect("small");
        let writes = if rng.per_mille(300) { 2 } else { self.to_read.len() };
        let mut by = -amount * i64::try_from(writes - 1).expect("few");
        let mut pairs = Vec::new();
        for key in &self.to_read[..writes] {
            let balance = self.seen[key].value.as_ref().map_or(0, |text| number(text));
            pairs.push((key.clone(), Bytes::from((balance + by).to_string())));
            by = amount;
        }
        Command::MSet { pairs }
    }

    fn mark(&mut self, number: OpId, keys: &Keys) {
        let mut shards = Vec::new();
        for command in &self.commands {
            if let quorate_machine::Touches::Keys(touched) = command.touches() {
                shards.extend(touched.iter().map(|key| keys.shard_of(key)));
            }
        }
        shards.sort_unstable();
        shards.dedup();
        let n = u64::try_from(number).expect("small");
        for shard in shards {
            let key = keys.key(Use::Mark, n, shard);
            self.commands.push(Command::IncrBy { key, by: 1 });
        }
    }
}

/// The two elements that operation `number` may add, on two shards.
fn elements(number: OpId, keys: &Keys) -> [Bytes; 2] {
    let n = u64::try_from(number).expect("small");
    let shard = u16::try_from(n % u64::from(keys.shards())).expect("a shard");
    [shard, (shard + 1) % keys.shards()].map(|shard| keys.key(Use::Element, n, shard))
}

/// Asks for all elements that the latest operations may have added.
fn members(number: OpId, keys: &Keys) -> Command {
    let before = number.saturating_sub(12)..=number;
    Command::Exists {
        keys: before.flat_map(|n| elements(n, keys)).collect(),
    }
}
