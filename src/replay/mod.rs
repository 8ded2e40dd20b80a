//! Restores all keys as they were at an earlier moment, from the archives of the nodes (`storage/archive/`).
//!
//! ```text
//!  state of each group ─▶ its log entries up to the moment ─▶ a little more, until all logs fit together ─▶ open transactions end ─▶ copies
//! ```
//!
//! **Which moment.** The entries of a log have the time of the group's leader. Leaders' clocks differ, so one log may lack what another
//! depends on: a transaction that is committed on one shard and not yet prepared on the next one, or slots that have left a shard and not
//! yet arrived. Then the log that is behind goes on until it has that (`level.rs`).
//!
//! **Proof.** Each group has to show that its archives reach the moment: by an unbroken log up to a later entry, or by its leader's word that
//! the log had no further entry at a later time (`line.rs`). An archive that just ends proves nothing, since the group may have moved to
//! nodes that archive nothing.
//!
//! **Open transactions** end as the cluster would end them: one that is committed anywhere, or prepared by all participants with votes that
//! fit together, is committed, and any other one has never happened.

mod level;
mod line;
mod reading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

pub use reading::{Goal, archives, cluster_of, from_archives};

use self::level::Level;
use self::line::Line;
use crate::base::limits::CLOCK_OFF_MS;
use crate::base::{GroupId, Millis, NodeId};
use crate::machine::settings::StoredSettings;
use crate::machine::users::Users;
use crate::machine::{Coordinator, Machine, ShardCopy};

/// By how much the times in two logs may differ for the same moment: each leader's clock may be off, in either direction.
const SKEW_MS: Millis = 2 * CLOCK_OFF_MS.unsigned_abs();
/// Without a moment, the archives of a group may end so much earlier than those of others: nodes that fail at once don't write their last
/// second, and clocks differ.
const UNEVEN_MS: Millis = CLOCK_OFF_MS.unsigned_abs();
/// Without a moment, how far a replay goes back from the last one that all groups reach, until no transaction is cut in two. Each step
/// takes another replay, and the last one exceeds [`SKEW_MS`].
const STEPS_BACK_MS: [Millis; 7] = [0, 20, 80, 320, 1280, 5120, SKEW_MS + 1];
/// The group that has the cluster map, the users and the settings.
const HOME: GroupId = GroupId::Coordinator(0);

/// What the cluster had at one moment.
#[derive(Debug)]
pub struct Past {
    /// The moment up to which it has all writes.
    pub time: Millis,
    /// The time of the last log entry. Without a moment to replay to, it may be later.
    pub last: Millis,
    pub shards: BTreeMap<u16, ShardCopy>,
    pub users: Arc<Users>,
    pub settings: Arc<StoredSettings>,
    /// What [`Replay::finish_partly`] has let pass, in words.
    pub lacking: Vec<String>,
}

/// The groups while their logs are replayed.
#[derive(Debug)]
pub struct Replay {
    until: Millis,
    lines: BTreeMap<GroupId, Line>,
}

impl Replay {
    /// Replays what happened up to this time, and at it. `Millis::MAX`: everything.
    #[must_use]
    pub fn new(until: Millis) -> Replay {
        Replay {
            until,
            lines: BTreeMap::new(),
        }
    }

    /// Restores all that the archives have, or, if they end in the middle of a transaction, a moment shortly before their ends. `replay`
    /// takes in the archives for a moment.
    ///
    /// # Errors
    /// `replay` fails, or entries are missing.
    pub fn latest(mut replay: impl FnMut(Millis) -> Result<Replay, String>) -> Result<Past, String> {
        let all = replay(Millis::MAX)?;
        let whole = all.lacking().is_empty().then(|| all.whole_moment());
        let why = match all.finish() {
            Ok(past) => return Ok(past),
            Err(why) => why,
        };
        // By the clock of a leader that is behind, a commit may come before that moment, and its lost prepare on another shard after it.
        for moment in STEPS_BACK_MS.iter().filter_map(|back| whole?.checked_sub(*back)) {
            if let Ok(past) = replay(moment)?.finish() {
                return Ok(past);
            }
        }
        Err(format!("{why}. --partial takes what there is"))
    }

    /// Whether a state of this time can be the begin. What other groups depend on must come after it.
    fn may_begin_at(&self, time: Millis) -> bool {
        time.saturating_add(SKEW_MS) <= self.until
    }

    /// Begins a group with its state after the entry `index`. Without it, the group's log is needed from its first entry on.
    pub fn begin(&mut self, group: GroupId, index: u64, machine: Machine) {
        self.lines.insert(group, Line::new(machine, index + 1));
    }

    /// Takes an entry of a group's log, empty if it is one of Raft itself. Entries may come more than once. Returns whether it was the next
    /// one.
    ///
    /// # Errors
    /// This program can't apply it.
    pub fn take(&mut self, group: GroupId, index: u64, payload: &Bytes) -> Result<bool, String> {
        // The first entry of each log has its members.
        let first = || Line::new(Machine::at_start_of_log(group), 1);
        let line = self.lines.entry(group).or_insert_with(first);
        let taken = line.take(index, payload, self.until);
        taken.map_err(|why| format!("{group}, entry {index}: {why}"))
    }

    /// Whether all groups have got what can matter. Never true for a group that was idle afterwards.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.lines.is_empty() && self.lines.values().all(Line::is_complete)
    }

    /// Takes the fact that a group's log had no entry after `index` at `time`. To be called after the entries.
    pub fn note_end(&mut self, group: GroupId, index: u64, time: Millis) {
        if let Some(line) = self.lines.get_mut(&group) {
            line.note_end(index, time);
        }
    }

    /// Takes the time of the last entry that a node has archived with release 0.1.0, which recorded no ends of logs. Groups that stayed
    /// on that node count as idle until then. To be called after the entries.
    pub fn note_released_archive(&mut self, node: NodeId, time: Millis) {
        let Some(map) = self.home().and_then(Coordinator::map) else {
            return;
        };
        let leaves = |group| map.moves.get(group).is_some_and(|step| step.from == Some(node));
        let groups = map
            .groups
            .iter()
            .filter(|(group, voters)| voters.contains(&node) && !leaves(*group));
        for group in groups.map(|(group, _)| *group).collect::<Vec<_>>() {
            if let Some(line) = self.lines.get_mut(&group) {
                line.note_archived(time);
            }
        }
    }

    /// The groups that the cluster had at the moment, by its map or by their logs.
    fn groups(&self) -> BTreeSet<GroupId> {
        let map = self.home().and_then(Coordinator::map).into_iter();
        let formed = map.flat_map(|map| map.groups.keys().filter(|group| !map.fresh.contains(*group)));
        let begun = self.lines.iter().filter(|(_, line)| line.next > 1);
        let begun = begun.map(|(group, _)| group);
        formed.chain(begun).copied().chain([HOME]).collect()
    }

    /// The moments that the archives of the groups reach.
    fn reaches(&self) -> impl Iterator<Item = Millis> {
        let groups = self.groups().into_iter();
        groups.map(|group| self.lines.get(&group).map_or(0, Line::reach))
    }

    /// Why groups can't prove that they reach the moment, those that end first at the front.
    fn lacking(&self) -> Vec<String> {
        let moment = match self.until {
            Millis::MAX => self.reaches().max().unwrap_or(0).saturating_sub(UNEVEN_MS),
            until => until,
        };
        let why = |group: GroupId| match self.lines.get(&group) {
            Some(line) => line.check(group, moment).err().map(|why| (line.reach(), why)),
            None => Some((
                0,
                format!("there is no archive of {group}: add the archives of the nodes that had it"),
            )),
        };
        let mut lacking: Vec<(Millis, String)> = self.groups().into_iter().filter_map(why).collect();
        lacking.sort();
        lacking.into_iter().map(|(_, why)| why).collect()
    }

    /// The last moment up to which all groups have all their entries.
    fn whole_moment(&self) -> Millis {
        self.reaches().fold(self.until, Millis::min)
    }

    /// Ends the replay.
    ///
    /// # Errors
    /// Entries are missing, or may be.
    pub fn finish(self) -> Result<Past, String> {
        if let Some(why) = self.lacking().into_iter().next() {
            return Err(why);
        }
        let past = self.finish_partly()?;
        past.lacking.first().cloned().map_or(Ok(past), Err)
    }

    /// Ends the replay, even if the archives of some groups don't reach the moment: see [`Past::lacking`].
    ///
    /// # Errors
    /// This program can't apply an entry.
    pub fn finish_partly(mut self) -> Result<Past, String> {
        let (mut lacking, time) = (self.lacking(), self.whole_moment());
        // Nobody can tell which transactions such a state has, of which others may lack their parts.
        let early = self
            .lines
            .iter()
            .find(|(_, line)| line.begun.is_some_and(|begun| begun > time.saturating_add(1)));
        let early = early
            .map(|(group, _)| format!("the state of {group} is newer than the archives of other groups"));
        let Level { commits, cuts } = level::level(&mut self.lines)?;
        if lacking.is_empty() {
            lacking.extend(early.into_iter().chain(cuts));
        }
        let home = self
            .home()
            .map(|home| (Arc::clone(home.users()), Arc::clone(home.settings())));
        let (users, settings) = home.unwrap_or_default();
        let last = self.lines.values().map(|line| line.machine.time()).max();
        let mut shards = BTreeMap::new();
        for (group, line) in self.lines {
            let next = line.next;
            if let (GroupId::Shard(number), Machine::Shard(mut shard)) = (group, line.machine)
                && next > 1
            {
                shards.insert(number, shard.settle(next, &commits));
            }
        }
        Ok(Past {
            time,
            last: last.unwrap_or(0),
            shards,
            users,
            settings,
            lacking,
        })
    }

    fn home(&self) -> Option<&Coordinator> {
        self.lines.get(&HOME)?.machine.as_coordinator()
    }
}
