//! The contents of log entries: batches of requests, and the responses to them. `format/` has their encoding.

mod condition;
mod terms;

use std::sync::Arc;

use bytes::Bytes;

pub use self::condition::Condition;
pub(crate) use self::terms::Placed;
pub use self::terms::{Options, RequestOption, Terms};
use super::feed::FeedStep;
use super::keyspace::object::KEY_COST;
use super::map::{MapChange, MapRefusal};
use super::members::Member;
use super::sessions::{Record, SessionEnd};
use super::settings::SettingsChange;
use super::slots::SlotStep;
use super::users::UsersChange;
use super::{ClusterState, Command, Failed, FunctionChange, Room, Rules, Scope, Touches};
use crate::Yield;
use quorate_base::{AttemptId, GroupId, Millis, NodeId, Reply, RequestId, RetryReason, TxnId};

/// Identifies a request by its position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// Index of the log entry.
    pub index: u64,
    /// Position in the entry, from 0.
    pub at: u32,
}

/// Identifies a proposal, so that the node that made it finds the callers who wait for responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub node: NodeId,
    pub nonce: u64,
}

/// One log entry: a batch of requests, with the leader's time and a random seed.
#[derive(Debug, Clone, PartialEq)]
pub struct Batch {
    pub origin: Origin,
    pub time: Millis,
    pub seed: u64,
    pub requests: Vec<Request>,
}

/// A request to a group.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    /// Set if the request may be sent again. Then it is executed at most once.
    pub id: Option<RequestId>,
    /// All requests of the session with smaller numbers are finished.
    pub below: u64,
    /// A request that waits for a lock is refused after this replicated time.
    pub deadline: Millis,
    pub body: Body,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Body {
    /// Shard: if all conditions hold, run the commands in order and atomically.
    Run {
        commands: Vec<Command>,
        terms: Terms,
        mode: Mode,
    },
    /// Shard: first phase of a transaction over several shards.
    Prepare(Box<Prepare>),
    /// Shard: second phase.
    Finish(Finish),
    /// Shard: tell whether this attempt has prepared. If it hasn't, refuse it from now on.
    Inquire { attempt: AttemptId, deadline: Millis },
    /// Shard: forget the votes of these committed attempts. Their coordinator's log has the decisions, so no inquiry can follow.
    Forget(Vec<AttemptId>),

    /// Coordinator: record that an attempt commits as soon as all its participants have prepared it.
    Stage(Box<Stage>),
    /// Coordinator: as [`Body::Stage`], for a transaction that commits these numbered requests. It is aborted unless all of them are new.
    StageBatch(Box<Stage>, Vec<Member>),
    /// Coordinator: record a decision, unless there is one.
    Decide(Box<Decide>),
    /// Coordinator: all participants have acknowledged.
    Retire(TxnId),

    /// Shard: memory is full. Refuse later commands of this entry that may need more.
    Full,
    /// Shard: later commands of this entry may let the shard grow by so much `from` this size (`shard/room.rs`).
    Room { room: Room, from: u64 },
    /// Shard: remove these keys to free memory, unless their versions have changed or they are locked.
    Evict(Vec<(Bytes, u64)>),
    /// Shard: a replica has answered reads of these keys (`keyspace/access.rs`). Changes nothing of the replicated state.
    Used(Vec<(Bytes, u32)>),
    /// Shard: a step of moving slots from one shard to another.
    Slots(Box<SlotStep>),
    /// Shard: a step that concerns the changes which it captures for feeds.
    Feeds(Box<FeedStep>),
    /// First shard: change the libraries of functions.
    Functions(Box<FunctionChange>),

    /// First coordinator: change the cluster map.
    Map(Box<MapChange>),
    /// First coordinator: change the users. The response is [`Response::Conflict`] if there are newer ones than those that are changed.
    Users(Box<UsersChange>),
    /// First coordinator: change the stored settings.
    Settings(Box<SettingsChange>),
    /// First coordinator, after `quorate recover`: take each part of this state that is newer than its own.
    Recovered(Box<ClusterState>),

    /// Shard: remove keys that have expired by the entry's time. Any group: advance replicated time.
    Sweep,
    /// Any group: tell the outcome of the request or transaction with the request's id. If there is none, refuse it from now on. The
    /// answer is `Refused(Finished)` if the outcome may have been forgotten.
    Withdraw,
    /// Any group: drop the replies of a session that its client has closed.
    EndSession(SessionEnd),
    /// Any group: change nothing, but let each replica record the digest of its state after this entry.
    Digest,
    /// Any group: apply all later entries by these rules, unless newer rules hold already.
    Rules(Rules),
}

/// How the commands of a [`Body::Run`] depend on each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// They are independent requests of a pipeline. If their replies are large, only the first ones are executed and answered.
    Each,
    /// They are a strict transaction: if one fails, none has an effect.
    Strict,
    /// They are a plain transaction: a failed command replies with its error, and the others are executed. But if memory is full and one of
    /// them needs more, none is.
    Together,
}

/// When a transaction's first attempt started. In a conflict about locks, the older transaction (the smaller value) may wait, and the
/// younger one has to try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age(pub Millis, pub TxnId);

/// Asks a shard to prepare its part of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Prepare {
    pub attempt: AttemptId,
    pub age: Age,
    pub coordinator: GroupId,
    /// After this replicated time, participants don't vote yes and the coordinator doesn't commit.
    pub deadline: Millis,
    /// All keys that commands and conditions read or write.
    pub scope: Scope,
    pub terms: Terms,
    pub commands: Arc<[Command]>,
    /// Vote no if a command fails.
    pub strict: bool,
}

/// A prepared transaction without a decision, for recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prepared {
    pub attempt: AttemptId,
    pub coordinator: GroupId,
    pub deadline: Millis,
    /// The replicated time when it was prepared.
    pub since: Millis,
}

/// Commits or aborts an attempt at a participant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Finish {
    pub attempt: AttemptId,
    pub commit: bool,
    /// The attempt's deadline. The participant remembers the outcome until then.
    pub deadline: Millis,
}

/// Asks a coordinator group to record a decision.
#[derive(Debug, Clone, PartialEq)]
pub struct Decide {
    pub txn: TxnId,
    pub deadline: Millis,
    pub decision: Decision,
    /// For an abort: an attempt that a participant has refused for good. That rules out all earlier attempts of the same term, too.
    pub refused: Option<AttemptId>,
    /// For a commit: all participants have acknowledged it already.
    pub acknowledged: bool,
}

/// An attempt that is committed as soon as all its participants have prepared it, even before any node knows that (parallel commit). It
/// may be aborted only after a participant has refused it.
#[derive(Debug, Clone, PartialEq)]
pub struct Staged {
    pub attempt: AttemptId,
    pub participants: Vec<GroupId>,
    pub deadline: Millis,
}

/// Asks a coordinator group to stage an attempt.
#[derive(Debug, Clone, PartialEq)]
pub struct Stage {
    pub staged: Staged,
    /// An attempt that a participant has refused for good, as in [`Decide`]. The new attempt may replace it.
    pub refused: Option<AttemptId>,
}

impl Stage {
    /// The request that stages the attempt of a transaction with these members.
    #[must_use]
    pub fn into_body(self: Box<Self>, members: Vec<Member>) -> Body {
        if members.is_empty() {
            return Body::Stage(self);
        }
        Body::StageBatch(self, members)
    }
}

/// The outcome of a transaction. The first one recorded is final.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    Commit {
        attempt: AttemptId,
        /// The participants, and what their commands have replied.
        participants: Vec<(GroupId, Vec<Reply>)>,
        deadline: Millis,
    },
    Abort,
}

impl Record for Decision {
    fn weight(&self) -> usize {
        match self {
            Decision::Commit { participants, .. } => {
                let replies = participants.iter().flat_map(|(_, replies)| replies);
                replies.map(Reply::weight).sum()
            }
            Decision::Abort => 0,
        }
    }
}

/// A participant's answer to a prepare or an inquiry.
#[derive(Debug, Clone, PartialEq)]
pub enum Vote {
    /// Prepared, with the replies of the commands.
    Yes(Vec<Reply>),
    No(No),
}

/// Why a participant can't commit an attempt.
#[derive(Debug, Clone, PartialEq)]
pub enum No {
    /// A condition doesn't hold. Another attempt would fail as well.
    Condition,
    /// An older transaction holds a lock. Another attempt may succeed.
    Locked,
    /// The deadline has passed, or the attempt was refused or finished before.
    Late,
    /// Too many transactions are prepared or parked.
    Full,
    /// A command of a strict transaction failed. Another attempt would fail as well.
    Failed(Failed),
    /// As [`Refusal::Again`].
    Again(RetryReason),
}

/// Why a request was not executed. It had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// It waited for a lock until its deadline.
    Deadline,
    /// A limit of the group was reached.
    Full,
    /// The session has declared its number finished, so this is a late duplicate.
    Finished,
    /// The request is for another kind of group.
    Misdirected,
    /// Its gateway has to plan it again.
    Again(RetryReason),
    /// Coordinator: a staged batch has a request with this number. Ask again when that is decided.
    Claimed,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Replies(Vec<Reply>),
    /// A condition of [`Body::Run`] didn't hold, or a change was about older data.
    Conflict,
    /// A command of a strict [`Body::Run`] failed, or the replies to a transaction would be too large, so no command had an effect.
    Failed(Failed),
    Vote(Vote),
    Done,
    Decision(Decision),
    /// Coordinator: there is no decision, and this attempt is staged.
    Staged(Staged),
    Refused(Refusal),
    /// The change of the cluster map has no effect.
    MapRefused(MapRefusal),
}

impl Response {
    /// Approximate size of its replies in bytes.
    pub(crate) fn replies_weight(&self) -> usize {
        match self {
            Response::Replies(replies) => replies.iter().map(Reply::weight).sum(),
            _ => 0,
        }
    }
}

/// Bytes of memory that a command may add: its arguments, and the overhead of its keys.
fn growth(command: &Command) -> u64 {
    let keys = match command.touches() {
        Touches::Keys(keys) => keys.into_iter().map(|key| key.len() as u64 + KEY_COST).sum(),
        Touches::Everything | Touches::Shard(_) => 0,
    };
    command.weight() as u64 + keys
}

impl Batch {
    /// Checks that this program knows the rules that the entry introduces.
    ///
    /// # Errors
    /// Unknown rules. The text says what to do.
    pub fn check_rules(&self) -> Result<(), String> {
        let unknown = self.requests.iter().find_map(|request| match request.body {
            Body::Rules(rules) if !rules.are_known() => Some(rules),
            _ => None,
        });
        unknown.map_or(Ok(()), |rules| Err(rules.unknown()))
    }
}

impl Request {
    /// A request without an id: it may be executed again, or its body identifies it.
    #[must_use]
    pub fn anonymous(body: Body) -> Request {
        Request {
            id: None,
            below: 0,
            deadline: Millis::MAX,
            body,
        }
    }

    /// Copies keys and arguments out of the buffer that they were decoded from, so that storing the request doesn't keep the whole
    /// buffer in memory.
    pub fn detach(&mut self) {
        let commands = match &mut self.body {
            Body::Run { commands, .. } => &mut commands[..],
            Body::Prepare(prepare) => {
                prepare.scope = prepare.scope.detached();
                Arc::make_mut(&mut prepare.commands)
            }
            _ => return,
        };
        commands.iter_mut().for_each(Command::detach);
    }

    /// Whether the replica that proposed the request may apply it as it is, instead of decoding it from the log entry. True if the state
    /// keeps no slice of its arguments: a slice would keep the whole buffer that was read from the client.
    #[must_use]
    pub fn leaves_nothing(&self) -> bool {
        let copied = |command: &Command| matches!(command, Command::Set(_));
        match &self.body {
            Body::Run { commands, terms, .. } => {
                // A parked request keeps its terms, and `detach` doesn't copy them. A joined write is never parked.
                (terms.is_empty() || self.is_joined()) && commands.iter().all(copied)
            }
            Body::Prepare(prepare) => prepare.commands.iter().all(|it| copied(it) || it.is_effect()),
            Body::Finish(_) | Body::Forget(_) | Body::Room { .. } => true,
            _ => false,
        }
    }

    /// True for follow-up requests that no client is blocked on. The proposer may delay them to share a log entry, unless other requests
    /// wait for a lock that they free.
    #[must_use]
    pub fn is_follow_up(&self) -> bool {
        match &self.body {
            Body::Finish(_) | Body::Retire(_) | Body::Forget(_) | Body::Used(_) | Body::EndSession(_) => true,
            Body::Decide(decide) => decide.acknowledged,
            Body::Feeds(step) => matches!(**step, FeedStep::Trim { .. }),
            _ => false,
        }
    }

    /// The time that the leader shall give the request's log entry, if any. A [`Condition::At`] goes before a shared time, since it holds
    /// only at exactly its time.
    #[must_use]
    pub fn at(&self) -> Option<Millis> {
        let Terms { conditions, options } = self.terms()?;
        let awaited = options.shared_time().filter(|shared| shared.is_awaited);
        let required = conditions.iter().find_map(Condition::at);
        required.or(awaited.map(|shared| shared.time))
    }

    /// The terms of a request that runs or prepares commands.
    #[must_use]
    pub fn terms(&self) -> Option<&Terms> {
        match &self.body {
            Body::Run { terms, .. } => Some(terms),
            Body::Prepare(prepare) => Some(&prepare.terms),
            _ => None,
        }
    }

    /// The commands that the request runs or prepares.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        match &self.body {
            Body::Run { commands, .. } => commands,
            Body::Prepare(prepare) => &prepare.commands,
            _ => &[],
        }
    }

    /// Whether the request may add data.
    #[must_use]
    pub fn grows(&self) -> bool {
        self.commands().iter().any(Command::grows)
    }

    /// Whether it has [`Yield::Joined`].
    #[must_use]
    pub fn is_joined(&self) -> bool {
        matches!(&self.body, Body::Run { terms, .. } if Yield::Joined.is_in(&terms.options))
    }

    /// Whether its entry needs a [`Body::Room`]: for its own commands, or for parked ones that it may wake.
    #[must_use]
    pub fn needs_room(&self) -> bool {
        matches!(self.body, Body::Finish(_)) || self.commands().iter().any(Command::amplifies)
    }

    /// Upper estimate of the bytes that the request adds to keys and values, without those that its commands claim when they run. Keys
    /// that arrive from another shard are only copies, so they neither wait for evictions nor cause refusals.
    #[must_use]
    pub fn growth(&self) -> u64 {
        let growing = self.commands().iter().filter(|command| command.grows());
        growing.map(growth).sum()
    }

    /// Approximate size in a log entry, in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        let commands = |commands: &[Command]| commands.iter().map(Command::weight).sum::<usize>();
        64 + match &self.body {
            Body::Run {
                commands: list,
                terms,
                ..
            } => commands(list) + terms.weight(),
            Body::Prepare(prepare) => 2 * (commands(&prepare.commands) + prepare.terms.weight()),
            Body::Decide(decide) => 256 + decide.decision.weight(),
            Body::Stage(_) => 256,
            Body::StageBatch(_, members) => {
                256 + members.iter().map(|one| 32 + 16 * one.share.len()).sum::<usize>()
            }
            Body::Forget(attempts) => attempts.len() * 32,
            Body::Evict(keys) => keys.iter().map(|(key, _)| key.len() + 16).sum(),
            Body::Used(keys) => keys.iter().map(|(key, _)| key.len() + 8).sum(),
            Body::Functions(change) => change.weight(),
            Body::Map(_) | Body::Settings(_) | Body::Feeds(_) => 4096,
            Body::Recovered(state) => 4096 + state.users.weight(),
            Body::Users(change) => change.weight(),
            Body::Slots(step) => step.weight(),
            Body::Digest
            | Body::Finish(_)
            | Body::Sweep
            | Body::Retire(_)
            | Body::Withdraw
            | Body::EndSession(_)
            | Body::Room { .. }
            | Body::Full
            | Body::Rules(_)
            | Body::Inquire { .. } => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;

    #[test]
    fn only_commands_that_set_strings_leave_nothing_in_the_state() {
        let run = |commands, conditions: Vec<Condition>| {
            Request::anonymous(Body::Run {
                commands,
                terms: conditions.into(),
                mode: Mode::Each,
            })
        };
        let set = || parsed("SET a b EX 5");
        assert!(run(vec![set(), parsed("SETNX a b")], Vec::new()).leaves_nothing());
        assert!(!run(vec![set(), parsed("RPUSH a b")], Vec::new()).leaves_nothing());
        let whole = Condition::Whole { version: 1 };
        assert!(!run(vec![set()], vec![whole]).leaves_nothing());
        assert!(!Request::anonymous(Body::Sweep).leaves_nothing());
    }
}
