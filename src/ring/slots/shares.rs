//! How many slots each shard should have.

use crate::table::LOAD_BOUND_PERCENT;
use quorate_base::slot::SLOTS;

const ALL: usize = SLOTS as usize;

/// The slots that each of the `wanted` shards should have if they have `loads` now. Those from `first` on get their fair share. The others
/// keep what they have if possible; if `first` is 0, all get as many.
pub(super) fn shares(loads: &[usize], wanted: usize, first: usize) -> Vec<usize> {
    let (kept, unwanted) = loads.split_at(wanted.clamp(1, loads.len()));
    let mut shares = kept.to_vec();
    let count = shares.len();
    let first = first.min(count);
    fill(&mut shares, unwanted.iter().sum());
    let lack = shares[first..]
        .iter()
        .map(|load| (ALL / count).saturating_sub(*load));
    let lack = lack.sum();
    cut(&mut shares, lack);
    fill(&mut shares[first..], lack);
    let most = if first == 0 {
        ALL.div_ceil(count)
    } else {
        (ALL * LOAD_BOUND_PERCENT).div_ceil(count * 100)
    };
    let over = shares.iter().map(|load| load.saturating_sub(most)).sum();
    cut(&mut shares, over);
    fill(&mut shares, over);
    shares
}

/// Gives so many slots to the shards with the fewest.
fn fill(loads: &mut [usize], slots: usize) {
    let lack = |level: usize| -> usize { loads.iter().map(|load| level.saturating_sub(*load)).sum() };
    let level = highest(|level| lack(level) <= slots);
    let mut rest = slots.saturating_sub(lack(level));
    for load in loads.iter_mut().filter(|load| **load <= level) {
        *load = level + usize::from(rest > 0);
        rest = rest.saturating_sub(1);
    }
}

/// Takes so many slots from the shards with the most.
fn cut(loads: &mut [usize], slots: usize) {
    let over = |level: usize| -> usize { loads.iter().map(|load| load.saturating_sub(level)).sum() };
    let level = highest(|level| over(level) >= slots);
    let mut rest = over(level).saturating_sub(slots);
    for load in loads.iter_mut().filter(|load| **load > level) {
        *load = level + usize::from(rest > 0);
        rest = rest.saturating_sub(1);
    }
}

/// The highest number of slots for which this holds. It must hold for all smaller ones.
fn highest(holds: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, ALL + 1);
    while high - low > 1 {
        let middle = usize::midpoint(low, high);
        if holds(middle) {
            low = middle;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwanted_shards_give_all_to_those_with_the_fewest() {
        assert_eq!(shares(&[5000, 4000, 4384, 3000], 3, 3), [5462, 5461, 5461]);
        assert_eq!(shares(&[9000, 4000, 384, 3000], 3, 3), [6117, 5134, 5133]);
    }

    #[test]
    fn new_shards_get_their_share_from_those_with_the_most() {
        assert_eq!(shares(&[6117, 6117, 4150, 0], 4, 3), [4096; 4]);
        assert_eq!(
            shares(&[5000, 4000, 4000, 3384, 0], 5, 4),
            [3277, 3277, 3277, 3277, 3276]
        );
        assert_eq!(shares(&[ALL, 0], 2, 1), [ALL / 2; 2]);
    }

    #[test]
    fn nothing_moves_twice() {
        for loads in [
            [6000, 4000, 5384, 1000],
            [ALL, 0, 0, 0],
            [4096; 4],
            [0, 1, 2, ALL - 3],
        ] {
            for wanted in 1..=4 {
                for first in 0..=wanted {
                    let shares = shares(&loads, wanted, first);
                    assert_eq!(shares.iter().sum::<usize>(), ALL, "{loads:?} {wanted} {first}");
                    assert_eq!(super::shares(&shares, wanted, first), shares);
                }
            }
        }
    }
}
