//! Decides when shards split, merge or hand over slots, and says why. Pure: equal inputs give equal results.
//!
//! ```text
//!  a view of shards and nodes ─▶ Planner::look: concerns that have lasted ─▶ View::remedy, with the load of each slot ─▶ action
//! ```
//!
//! Each further shard costs throughput, so a cluster has as few as it needs.
//!
//! **The number doesn't oscillate.** A merge leaves shards with at most a third of the size and two fifths of the work at which they would
//! split, and goes by the highest need in the whole quiet time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::relief::{Load, Measure, overloaded, relief};
use quorate_base::limits::SHARDS_MAX;
use quorate_base::{Millis, Mutant, NodeId, mutant};
use quorate_machine::map::MapChange;

/// Looks within [`Policy::after_ms`]. By default, that is one in five seconds.
pub const LOOKS: u64 = 180;
/// The looks for which new nodes wait for their shards, so that those which are started together cause only one split.
const NEW_NODES_LOOKS: u64 = 2;
/// The looks for which a leader has to be a bottleneck. That leaves half of a minute for the slots to move. A need that lasts as long also
/// ends the quiet time, or a nightly job would split the shards after each merge.
const BUSY_LOOKS: u64 = 4;
/// A node is saturated from this percentage on, and has capacity to spare up to that one.
const SATURATED: u8 = 85;
const SPARE: u8 = 60;
/// Work is in percent of one thread.
const THREAD: u64 = 100;
/// A group's log is handled by one thread at a time, and the sessions that feed it by about one more.
const GROUP_WORK_MAX: u64 = 2 * THREAD;
const MERGED_WORK_MAX: u64 = 40;
/// A thread does at least 5,000 writes a second. Work beyond that has other causes, such as reads, which more shards wouldn't help.
const THREAD_WRITES_MIN: u64 = 5000 * 60;
/// Groups are never deleted, so splits stop at about so many shards on each node.
const SHARDS_PER_NODE_MAX: usize = 32;

/// What operators have chosen.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// Whether the number of shards may change.
    pub is_auto: bool,
    /// Whether overloaded shards hand over slots.
    pub relieves: bool,
    /// For how long a shard has to be large, busy or overloaded.
    pub after_ms: Millis,
    pub bytes_max: u64,
    /// For how long fewer shards must have been enough. 0: they never merge.
    pub quiet_ms: Millis,
}

/// What a node has, and uses. It travels between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub threads: u64,
    /// The share of the time in which they have worked.
    pub percent: u8,
    /// The memory of its machine or container.
    pub memory: Option<u64>,
    /// Always `None`. Wire version 20 has this field.
    pub unused: Option<u64>,
}

impl Capacity {
    fn work(&self) -> u64 {
        self.threads * u64::from(self.percent)
    }
}

#[derive(Debug, Clone)]
pub struct Shard {
    pub load: Load,
    pub leader: NodeId,
    pub replicas: Vec<NodeId>,
}

/// A cluster in which all nodes are up and nothing moves.
#[derive(Debug, Clone)]
pub struct View {
    pub policy: Policy,
    pub replication: usize,
    pub nodes: BTreeMap<NodeId, Capacity>,
    /// See [`useful_nodes`](crate::zones::useful_nodes).
    pub useful_nodes: usize,
    /// Those in use, by number.
    pub shards: Vec<Shard>,
}

/// A reason to act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    Nodes,
    Overloaded(u16, Measure),
    Large(u16),
    Busy(u16),
    /// The number of shards that would have been enough.
    Quiet(u16),
}

impl Concern {
    /// The shard whose slots [`View::remedy`] has to know.
    #[must_use]
    pub fn shard(self) -> Option<u16> {
        match self {
            Concern::Overloaded(shard, _) | Concern::Large(shard) | Concern::Busy(shard) => Some(shard),
            Concern::Nodes | Concern::Quiet(_) => None,
        }
    }
}

impl fmt::Display for Concern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Concern::Nodes => write!(f, "the nodes can't get fair shares"),
            Concern::Overloaded(shard, measure) => {
                write!(f, "shard-{shard} has far more {measure} than others")
            }
            Concern::Large(shard) => write!(f, "shard-{shard} is too large"),
            Concern::Busy(shard) => write!(f, "the leader of shard-{shard} is a bottleneck"),
            Concern::Quiet(_) => write!(f, "the cluster has been quiet"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    pub change: MapChange,
    /// What happens and why, for operators.
    pub text: String,
}

/// The fewest shards, from `least` on, with which each node has a replica, and none has over a quarter more than the mean.
#[must_use]
pub fn fair_number(least: u16, nodes: usize, replication: usize) -> u16 {
    let is_fair = |shards: &u16| {
        let replicas = usize::from(*shards) * replication;
        replicas >= nodes && replicas.div_ceil(nodes.max(1)) * nodes * 4 <= replicas * 5
    };
    (least.max(1)..SHARDS_MAX).find(is_fair).unwrap_or(SHARDS_MAX)
}

/// The most work that so many writes a minute explain.
fn work_of(writes: u64) -> u64 {
    writes * THREAD / THREAD_WRITES_MIN
}

impl View {
    fn count(&self) -> u16 {
        self.shards.len() as u16
    }

    fn loads(&self) -> Vec<Load> {
        self.shards.iter().map(|shard| shard.load).collect()
    }

    fn writes(&self, counts: impl Fn(&Shard) -> bool) -> u64 {
        let counted = self.shards.iter().filter(|shard| counts(shard));
        counted.map(|shard| shard.load.writes).sum()
    }

    fn fair(&self, least: u64) -> u16 {
        fair_number(
            u16::try_from(least).unwrap_or(SHARDS_MAX),
            self.useful_nodes,
            self.replication,
        )
    }

    fn most(&self) -> u64 {
        let most = SHARDS_PER_NODE_MAX * self.nodes.len() / self.replication.max(1);
        most.min(SHARDS_MAX.into()) as u64
    }

    /// A snapshot may take as much memory again as its shard, so small machines need small shards.
    fn bytes_max(&self) -> u64 {
        let quarters = self.nodes.values().filter_map(|node| Some(node.memory? / 4));
        quarters.fold(self.policy.bytes_max, u64::min).max(1)
    }

    /// Whether a shard's writes are limited by its leader, while a second shard would find threads to run on.
    fn is_bottleneck(&self, shard: &Shard) -> bool {
        let Some(leader) = self.nodes.get(&shard.leader) else {
            return false;
        };
        let writes = shard.load.writes;
        let has_spare =
            self.nodes.values().any(|node| node.percent <= SPARE) || mutant::is(Mutant::SplitWithoutCapacity);
        // With a shard for each node, moving leaders does as much as a split.
        let fills_node = leader.percent >= SATURATED
            && work_of(writes) >= THREAD
            && writes * 3 >= self.writes(|other| other.leader == shard.leader) * 2
            && self.shards.len() < self.nodes.len();
        let held = self.writes(|other| other.replicas.contains(&shard.leader));
        let work = (leader.work() * writes / held.max(1)).min(work_of(writes));
        has_spare && (fills_node || work >= GROUP_WORK_MAX)
    }

    /// All concerns but [`Concern::Quiet`].
    fn concerns(&self) -> Vec<Concern> {
        let uneven = if self.policy.relieves {
            overloaded(&self.loads())
        } else {
            Vec::new()
        };
        let mut all: Vec<Concern> = uneven
            .iter()
            .map(|&(shard, by)| Concern::Overloaded(shard, by))
            .collect();
        if !self.policy.is_auto {
            return all;
        }
        if self.fair(self.count().into()) > self.count() {
            all.push(Concern::Nodes);
        }
        if u64::from(self.count()) < self.most() {
            for (number, shard) in (0..).zip(&self.shards) {
                if shard.load.bytes > self.bytes_max() {
                    all.push(Concern::Large(number));
                }
                // Otherwise the shards that exist have room for its writes.
                if !uneven.contains(&(number, Measure::Writes)) && self.is_bottleneck(shard) {
                    all.push(Concern::Busy(number));
                }
            }
        }
        all
    }

    /// The number of shards that would be far from a split.
    fn need(&self) -> u16 {
        let bytes: u64 = self.shards.iter().map(|shard| shard.load.bytes).sum();
        let work: u64 = self.nodes.values().map(Capacity::work).sum();
        let work = work.min(work_of(self.writes(|_| true)));
        let margin = if mutant::is(Mutant::MergeWithoutMargin) {
            1
        } else {
            3
        };
        self.fair(
            (bytes * margin)
                .div_ceil(self.bytes_max())
                .max(work.div_ceil(MERGED_WORK_MAX)),
        )
    }

    /// What to do about a concern. `slots` has the loads of the slots of [`Concern::shard`]. The caller has to check that it
    /// [fits](crate::planner::rehearse).
    ///
    /// # Errors
    /// Why nothing is done, for operators.
    pub fn remedy(&self, concern: Concern, slots: Vec<(u16, Load)>) -> Result<Action, &'static str> {
        let count = self.count();
        let (least, figures) = match concern {
            Concern::Overloaded(from, measure) => {
                let (to, slots) = relief(&self.loads(), from, measure, slots)
                    .ok_or("its slots would overload another shard")?;
                return Ok(Action {
                    text: format!("move {} slots to shard-{to}: {concern}", slots.len()),
                    change: MapChange::GiveSlots { from, to, slots },
                });
            }
            Concern::Nodes => (
                u64::from(count),
                format!("{} nodes, {} replicas", self.useful_nodes, self.replication),
            ),
            Concern::Large(_) => (
                self.number_by_size(&slots)?,
                format!("over {} MiB", self.bytes_max() >> 20),
            ),
            Concern::Busy(_) => {
                let writes = slots.iter().map(|(_, load)| load.writes);
                let (hottest, all) = (writes.clone().max().unwrap_or(0), writes.sum::<u64>());
                if hottest * 5 >= all * 3 && !mutant::is(Mutant::HotKeySplits) {
                    return Err("most of its writes go to one key or hash tag");
                }
                // A shard for each node at once, since each further split would take as long again.
                let more = u64::from(count + count.div_ceil(2));
                let each = Some(self.nodes.len() as u64).filter(|nodes| *nodes > count.into());
                (
                    each.unwrap_or(more).min(self.most()),
                    format!("{} writes a second", all / 60),
                )
            }
            Concern::Quiet(need) => (
                u64::from(need),
                format!("shard-merge-after is {} s", self.policy.quiet_ms / 1000),
            ),
        };
        let wanted = self.fair(least);
        let verb = if wanted < count { "merge" } else { "split" };
        Ok(Action {
            change: MapChange::Shards(wanted),
            text: format!("{verb} from {count} to {wanted}: {concern} ({figures})"),
        })
    }

    /// The number of shards that would be two thirds full. `slots` are those of one that is too large.
    fn number_by_size(&self, slots: &[(u16, Load)]) -> Result<u64, &'static str> {
        let limit = self.bytes_max();
        let divisible: u64 = slots.iter().map(|(_, load)| load.bytes.min(limit / 2)).sum();
        if divisible <= limit {
            return Err("much of its data is in one key or hash tag");
        }
        // The excess of other shards may be in huge keys.
        let within: u64 = self.shards.iter().map(|shard| shard.load.bytes.min(limit)).sum();
        let wanted = ((within + divisible - limit) * 3)
            .div_ceil(limit * 2)
            .min(self.most());
        if wanted <= u64::from(self.count()) {
            return Err("the other shards have room for its data");
        }
        Ok(wanted)
    }
}

/// Remembers for how long concerns have lasted. Only time that it has watched counts, so a new one never acts early.
#[derive(Debug, Default)]
pub struct Planner {
    since: BTreeMap<Concern, Millis>,
    /// Concerns that were due, and have lasted since. Nothing could be done about them, as about a hot key.
    lasting: BTreeSet<Concern>,
    /// The time of the last look, unless it was interrupted since.
    looked: Option<Millis>,
    /// The numbers of shards and nodes then.
    shape: (usize, usize),
    /// The needs at the last looks, with their times. The newest comes first.
    needs: VecDeque<(Millis, u16)>,
    /// For how long fewer shards would have been enough, and the highest need in that time.
    quiet: (Millis, u16),
}

impl Planner {
    /// To be called instead of [`Planner::look`] when there is no view, and after an action. The quiet time only pauses.
    pub fn interrupt(&mut self) {
        self.since.clear();
        self.lasting.clear();
        self.looked = None;
    }

    /// Returns the concerns that have lasted long enough, the most urgent first. Their times begin again. `now` is monotonic.
    pub fn look(&mut self, now: Millis, view: &View) -> Vec<Concern> {
        let shape = (view.shards.len(), view.nodes.len());
        if shape != self.shape {
            *self = Planner {
                shape,
                ..Planner::default()
            };
        }
        let (before, mut due) = (std::mem::take(&mut self.since), Vec::new());
        let concerns = view.concerns();
        self.lasting.retain(|concern| concerns.contains(concern));
        for concern in concerns {
            let since = before.get(&concern).copied().unwrap_or(now);
            let looks = match concern {
                Concern::Nodes => NEW_NODES_LOOKS,
                // Each try walks over all keys of the shard.
                Concern::Busy(_) if !self.lasting.contains(&concern) => BUSY_LOOKS,
                _ => LOOKS,
            };
            if now - since >= view.policy.after_ms * looks / LOOKS {
                due.push(concern);
                self.lasting.insert(concern);
            } else {
                self.since.insert(concern, since);
            }
        }
        due.extend(self.watch_quiet(now, view));
        due.sort_unstable();
        due
    }

    fn watch_quiet(&mut self, now: Millis, view: &View) -> Option<Concern> {
        let (passed, need) = (now - self.looked.replace(now).unwrap_or(now), view.need());
        self.needs
            .retain(|(at, _)| now - at <= view.policy.after_ms * BUSY_LOOKS / LOOKS);
        self.needs.push_front((now, need));
        let lasting = self.needs.iter().map(|(_, need)| *need).min().unwrap_or(need);
        if lasting >= view.count() && mutant::is(Mutant::QuietTimesAddUp) {
            return None;
        }
        let (time, highest) = std::mem::take(&mut self.quiet);
        if lasting >= view.count() || !view.policy.is_auto || view.policy.quiet_ms == 0 {
            return None;
        }
        if time + passed >= view.policy.quiet_ms && need < view.count() {
            return Some(Concern::Quiet(highest.max(need)));
        }
        self.quiet = (time + passed, highest.max(lasting));
        None
    }
}
