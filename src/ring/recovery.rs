//! Decides which shard serves which slot after `quorate recover`. Pure.
//!
//! Each group may have lost the end of its log, and each another part of a move. So the map and the shards can disagree in any way: a slot's
//! keys may be on two shards, on one that the map doesn't name, or on none. The keys decide:
//!
//! | the slot's keys are | it goes to |
//! |---|---|
//! | anywhere, if the shard that the map names has lost no entry and not released the slot | that shard, which may have deleted the keys |
//! | served by some shards | the one with the highest version, since versions rise across moves |
//! | only in the copy of an unfinished move | the shard with that copy, even if it is incomplete |
//! | nowhere | the shard that the map names |
//!
//! The lost entries may have granted locks, whose fencing tokens are made of versions. So all shards go on above the highest version that
//! any of them can have reached in the time that the survivors' logs lack.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Millis, Mutant, mutant};
use quorate_machine::{Holdings, SlotRepair, SlotSet, version_bound};

/// By how much the clock of a lost leader may have been ahead of that of the repair.
const MARGIN_MS: Millis = 600_000;

/// For each shard, the index and the time of an entry at the end of a survivor's log.
pub type LastEntries = BTreeMap<u16, (u64, Millis)>;

/// What makes the map and the shards agree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The shard of each slot.
    pub owners: Vec<u16>,
    /// A step for each shard that has told its holdings.
    pub shards: BTreeMap<u16, SlotRepair>,
    /// Slots that were moving, and whose keys no shard has in full, or only one that had given them away. They may lack keys of any
    /// age, or have outdated ones.
    pub damaged: SlotSet,
}

/// What a repair begins with.
#[derive(Debug, Clone, Copy)]
pub struct RepairInput<'a> {
    /// The shard of each slot by the newest map, and how many moves have taken slots from each.
    pub owners: &'a [u16],
    pub given: &'a BTreeMap<u16, u64>,
    /// A shard that is missing here keeps the slots of which no other one has keys.
    pub held: &'a BTreeMap<u16, Holdings>,
    /// The shards of which a majority is left, so that they have lost no entry.
    pub whole: &'a BTreeSet<u16>,
    /// A shard that is missing here may lack entries of any age.
    pub last_entries: &'a LastEntries,
    pub now: Millis,
}

impl RepairInput<'_> {
    /// A version that no lost entry has exceeded.
    fn version(&self) -> u64 {
        let of_keys = self
            .held
            .values()
            .flat_map(|has| has.served.values().chain(has.arrived.values()));
        let last = |shard| self.last_entries.get(shard).copied().unwrap_or_default();
        // Keys don't tell of released locks. A lost move may have brought the versions of any shard to any other.
        let of_logs = self
            .held
            .iter()
            .map(|(shard, has)| last(shard).0 + has.state.ahead);
        let highest = of_keys.copied().chain(of_logs).max().unwrap_or(0);
        let cut = self.held.keys().filter(|shard| !self.whole.contains(shard));
        let bounds = cut.map(|shard| version_bound(highest, last(shard).1, self.now + MARGIN_MS));
        bounds
            .filter(|_| !mutant::is(Mutant::RepairForgetsLostGrants))
            .max()
            .unwrap_or(highest)
    }
}

/// Plans a repair with this id.
#[must_use]
pub fn repair(id: u64, found: RepairInput<'_>) -> Repair {
    let RepairInput {
        owners,
        given,
        held,
        whole,
        ..
    } = found;
    let version = found.version();
    let step = |shard: &u16| SlotRepair {
        id,
        given: given.get(shard).copied().unwrap_or(0),
        version,
        ..SlotRepair::default()
    };
    let mut repair = Repair {
        owners: Vec::with_capacity(owners.len()),
        shards: held.keys().map(|shard| (*shard, step(shard))).collect(),
        damaged: SlotSet::default(),
    };
    let served = newest_holders(held, owners, |has| &has.served);
    let arrived = newest_holders(held, owners, |has| &has.arrived);
    for (slot, &mapped) in (0..).zip(owners) {
        let is_sure = whole.contains(&mapped)
            && held
                .get(&mapped)
                .is_some_and(|has| !has.state.gone.contains(slot));
        let serves = is_sure.then_some(mapped).or(served.get(&slot).copied());
        let has_copy = arrived.get(&slot).copied().filter(|_| serves.is_none());
        let owner = serves.or(has_copy).unwrap_or(mapped);
        repair.owners.push(owner);
        if let Some(step) = repair.shards.get_mut(&owner) {
            let slots = if has_copy.is_some() {
                &mut step.adopts
            } else {
                &mut step.keeps
            };
            slots.insert(slot);
        }
        let goes_back = owner != mapped
            && held
                .get(&mapped)
                .is_some_and(|has| !has.state.gone.contains(slot));
        if goes_back || serves.is_none() && is_damaged(slot, owner, has_copy.is_some(), held) {
            repair.damaged.insert(slot);
        }
    }
    repair
}

/// For each slot with keys, the shard that has the newest of them. Of equal ones, that of the map.
#[must_use]
pub fn newest_holders(
    held: &BTreeMap<u16, Holdings>,
    owners: &[u16],
    versions: impl Fn(&Holdings) -> &BTreeMap<u16, u64>,
) -> BTreeMap<u16, u16> {
    if mutant::is(Mutant::RepairTrustsMap) {
        return BTreeMap::new();
    }
    let mut best = BTreeMap::new();
    for (&shard, has) in held {
        for (&slot, &version) in versions(has) {
            let rank = (version, owners.get(usize::from(slot)) == Some(&shard), shard);
            let known = best.entry(slot).or_insert(rank);
            *known = rank.max(*known);
        }
    }
    best.into_iter()
        .map(|(slot, (.., shard))| (slot, shard))
        .collect()
}

/// Whether a slot of which no shard serves keys may have had some that its new owner lacks.
fn is_damaged(slot: u16, owner: u16, has_copy: bool, held: &BTreeMap<u16, Holdings>) -> bool {
    let is_sealed = |has: &Holdings| {
        let arriving = has.state.arriving.as_ref();
        arriving.is_some_and(|arriving| arriving.sealed && arriving.slots.contains(slot))
    };
    let Some(ours) = held.get(&owner).filter(|_| !held.values().any(is_sealed)) else {
        return false;
    };
    // A shard has released the slot, and the owner's log ends before its last move.
    let was_sent = |has: &Holdings| {
        let released = has.state.released.as_ref();
        has.state.gone.contains(slot) && released.is_some_and(|released| released.id > ours.state.adopted)
    };
    has_copy || ours.state.gone.contains(slot) || held.values().any(was_sent)
}
