//! A request of a client as one transaction ([`Execution`]), and its result ([`Outcome`]).

use std::ops::Range;

use serde::{Deserialize, Serialize};

use quorate_base::slot::slot_of;
use quorate_base::{Micros, Mutant, Reply, RequestId, mutant};
use quorate_machine::{Command, Condition, Touches};

/// With the pauses between them, so many tries take some tenths of a second. The client that goes first may be on a node that hangs.
const YIELDS_MAX: u32 = 10;

/// Commands to run as one transaction, if the conditions hold.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Execution {
    pub commands: Vec<Command>,
    pub conditions: Vec<Condition>,
    /// The client's own number for the request, and the watermark below which all of its numbers are finished.
    pub id: Option<(RequestId, u64)>,
    pub sending: Sending,
    /// A burst of a resumable connection. Unlike other numbered requests, it may have blocked, and its commands run apart if it is refused.
    pub is_step: bool,
    /// True for `EXEC`. A retry of it may have other commands and watch other keys.
    pub exec: bool,
    /// If a command fails, none has an effect.
    pub strict: bool,
    /// Its connection has a turn on the watched keys.
    pub has_turn: bool,
    /// How many transactions in a row its connection has lost. `None` if turns wouldn't help it, because it is too slow for them.
    pub losses: Option<u8>,
    /// The latest time that a script has seen whose effects are among the commands.
    pub script_time: Option<Micros>,
    /// The shards that commands on all keys read. `None`: all.
    pub shards: Option<Vec<u16>>,
    /// The commands are independent, and only run together because that is faster. It isn't if their replies are large, since a
    /// transaction over shards logs them: then the request is refused. If they are slow, only the first ones run and have replies.
    pub is_pipeline: bool,
    /// The transactions of a pipeline that has `MULTI`s; they cover all commands. If it is empty, each command is one. If a strict one
    /// fails, the outcome is `Failed`, or has only the replies to those before it.
    pub transactions: Vec<Transaction>,
}

/// What a client says about the other copies of a numbered request. It decides where the outcome can be recorded (`route.rs`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sending {
    /// There may be any, even with other keys.
    #[default]
    Unmarked,
    /// There is none so far. If the client sends one, that is a `Repeat`, and the answer to this one no longer counts.
    First,
    /// The same commands may have been sent as `First`.
    Repeat,
}

/// A client's number for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientsNumber {
    pub id: RequestId,
    /// All smaller numbers of the session are finished.
    pub below: u64,
    pub sending: Sending,
}

/// The commands of a request that its client means to be atomic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    pub commands: Range<usize>,
    pub is_strict: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// One reply for each command.
    Replies(Vec<Reply>),
    /// A condition did not hold, so nothing was executed.
    Conflict,
    /// The command at this index of a strict request failed, so nothing was executed.
    Failed(usize, Reply),
}

impl Outcome {
    /// The outcome of commands that have run. `failed` is the command that has made a strict request fail, with its index.
    #[must_use]
    pub fn of(replies: Vec<Reply>, failed: Option<(usize, Reply)>) -> Outcome {
        match failed {
            Some((at, reply)) => Outcome::Failed(at, reply),
            None => Outcome::Replies(replies),
        }
    }
}

impl Execution {
    /// A request with this number, and nothing else yet.
    #[must_use]
    pub fn under(number: Option<ClientsNumber>) -> Execution {
        Execution {
            id: number.map(|number| (number.id, number.below)),
            sending: number.map(|number| number.sending).unwrap_or_default(),
            ..Execution::default()
        }
    }

    /// Its transactions, in order.
    pub fn each_transaction(&self) -> impl Iterator<Item = Transaction> {
        let count = self.commands.len();
        let whole = (!self.is_pipeline).then(|| Transaction {
            commands: 0..count,
            is_strict: self.is_all_or_nothing(),
        });
        let single = if self.is_pipeline && self.transactions.is_empty() {
            count
        } else {
            0
        };
        let single = (0..single).map(|at| Transaction {
            commands: at..at + 1,
            is_strict: false,
        });
        whole
            .into_iter()
            .chain(single)
            .chain(self.transactions.iter().cloned())
    }

    /// Whether the request needs no log entry. One that records replies under a number does, even if it writes nothing: otherwise an earlier
    /// copy could write later.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        let records =
            |command: &Command| self.id.is_some() && matches!(command, Command::RecordedReplies { .. });
        !self
            .commands
            .iter()
            .any(|command| command.is_write() || records(command))
    }

    /// True if the outcome is recorded by the coordinator that the client's number selects, even if only one
    /// shard takes part. A retry of a single command finds its record on the same shard again. But a retried
    /// script or `EXEC` may touch other keys, so only its number leads to the record.
    #[must_use]
    pub fn is_recorded_by_number(&self) -> bool {
        if mutant::is(Mutant::RecordsFollowKeys) {
            return false;
        }
        let computed = self
            .commands
            .iter()
            .any(|command| matches!(command, Command::RecordedReplies { .. }));
        self.id.is_some() && (self.exec || computed)
    }

    /// Whether the commands use keys of several slots. These may be on one shard now, and on two when the request is sent again. So the
    /// outcome of such a request is recorded by number, too.
    #[must_use]
    pub fn spans_slots(&self) -> bool {
        let mut first = None;
        self.commands.iter().any(|command| match command.touches() {
            Touches::Keys(keys) => keys.into_iter().any(|key| {
                let slot = slot_of(key);
                *first.get_or_insert(slot) != slot
            }),
            Touches::Everything | Touches::Shard(_) => true,
        })
    }

    /// Whether only the shortcut can spare it a coordinator (`route.rs`). This must depend on the request alone: otherwise a retry through
    /// another node could look for the record in the wrong group, and run a second time.
    #[must_use]
    pub fn needs_shortcut(&self) -> bool {
        self.is_recorded_by_number() || self.id.is_some() && self.spans_slots()
    }

    /// Whether one of its conditions can never hold, as after a resumable connection has lost its watches. An earlier copy may have
    /// committed, which its coordinator knows.
    #[must_use]
    pub fn never_holds(&self) -> bool {
        self.conditions
            .iter()
            .any(|one| matches!(one, Condition::Pending { delivery: None, .. }))
    }

    /// Commands in `MULTI`, or with a number from `QUORATE ONCE` or `CALL`, don't block.
    #[must_use]
    pub fn never_waits(&self) -> bool {
        self.exec || self.id.is_some() && !self.is_step
    }

    /// Whether this is the command of a blocked client.
    #[must_use]
    pub fn is_blocking(&self) -> bool {
        !self.never_waits() && matches!(&self.commands[..], [only] if only.plain().waits().is_some())
    }

    /// Whether the request still lets blocked clients go first after so many tries.
    #[must_use]
    pub fn yields_after(&self, tries: u32) -> bool {
        tries < YIELDS_MAX && !self.is_blocking()
    }

    /// True if an error on one shard must prevent the writes on the others.
    #[must_use]
    pub fn is_all_or_nothing(&self) -> bool {
        self.strict || matches!(&self.commands[..], [one] if one.is_all_or_nothing())
    }
}
