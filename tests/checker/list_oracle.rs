//! Compares the transaction checker with a brute-force search over all orders, on random histories of a few transactions.

use std::collections::BTreeMap;

use test_support::checker::list_append::{Cycle, Kind, Op, Outcome, Txn, check};

use crate::checker::rounds;
use crate::checker::stores::{Isolation, Shape, transactions};
use test_support::rng::Rng;

type Lists = BTreeMap<u64, Vec<u64>>;

/// Whether any order explains the history: of all committed transactions and any subset of the unknown ones.
fn any_order(history: &[Txn]) -> bool {
    let mut left: Vec<usize> = (0..history.len())
        .filter(|txn| !matches!(history[*txn].outcome, Outcome::Aborted { .. }))
        .collect();
    try_all(history, &mut left, &Lists::new())
}

/// Whether its pipeline lets `txn` take effect before those in `left`.
fn has_its_turn(history: &[Txn], txn: &Txn, left: &[usize]) -> bool {
    let writes = txn.ops.iter().any(|op| element(op).is_some());
    let mut earlier = std::iter::successors(txn.follows, |earlier| history[*earlier].follows);
    earlier.all(|earlier| match history[earlier].outcome {
        Outcome::Aborted { .. } => !writes,
        _ if !left.contains(&earlier) => true,
        Outcome::Committed { at } => !writes && (at > end(txn) || txn.outcome == Outcome::Unknown),
        Outcome::Unknown => !writes,
    })
}

fn end(txn: &Txn) -> u64 {
    match txn.outcome {
        Outcome::Committed { at } | Outcome::Aborted { at } => at,
        Outcome::Unknown => u64::MAX,
    }
}

fn try_all(history: &[Txn], left: &mut Vec<usize>, lists: &Lists) -> bool {
    if left.iter().all(|txn| history[*txn].outcome == Outcome::Unknown) {
        return true;
    }
    for index in 0..left.len() {
        let txn = &history[left[index]];
        if left.iter().any(|other| end(&history[*other]) < txn.invoked) || !has_its_turn(history, txn, left) {
            continue;
        }
        if let Some(after) = run(txn, lists) {
            let taken = left.remove(index);
            let found = try_all(history, left, &after);
            left.insert(index, taken);
            if found {
                return true;
            }
        }
    }
    false
}

fn run(txn: &Txn, lists: &Lists) -> Option<Lists> {
    let mut lists = lists.clone();
    for op in &txn.ops {
        match op {
            Op::Append { key, element } => lists.entry(*key).or_default().push(*element),
            Op::Read { list: None, .. } => {}
            Op::Read {
                key,
                list: Some(list),
            } => {
                if lists.get(key).map_or(&[][..], Vec::as_slice) != list {
                    return None;
                }
            }
        }
    }
    Some(lists)
}

/// Changes one detail of a history, as a faulty store or a faulty recorder might.
fn corrupt(rng: &mut Rng, history: &mut [Txn]) {
    let at = rng.index(history.len());
    let foreign: Vec<u64> = history
        .iter()
        .flat_map(|txn| &txn.ops)
        .filter_map(element)
        .collect();
    let txn = &mut history[at];
    match rng.below(8) {
        0 => {
            txn.outcome = Outcome::Aborted { at: txn.invoked + 5 };
            return;
        }
        1 => {
            txn.outcome = Outcome::Unknown;
            return;
        }
        2 => {
            let shift = rng.below(60);
            txn.invoked += shift;
            if let Outcome::Committed { at } | Outcome::Aborted { at } = &mut txn.outcome {
                *at += shift;
            }
            return;
        }
        _ => {}
    }
    let lists = txn.ops.iter_mut().filter_map(|op| match op {
        Op::Read { list: Some(list), .. } => Some(list),
        _ => None,
    });
    let mut lists: Vec<&mut Vec<u64>> = lists.collect();
    if lists.is_empty() {
        return;
    }
    let which = rng.index(lists.len());
    let list = &mut *lists[which];
    match rng.below(6) {
        0 if list.len() > 1 => {
            let (one, other) = (rng.index(list.len()), rng.index(list.len()));
            list.swap(one, other);
        }
        1 if !list.is_empty() => {
            list.remove(rng.index(list.len()));
        }
        2 => list.truncate(list.len().saturating_sub(1)),
        3 => list.clear(),
        4 if !foreign.is_empty() => list.push(foreign[rng.index(foreign.len())]),
        _ => {
            if let Some(first) = list.first().copied() {
                list.push(first);
            }
        }
    }
}

fn element(op: &Op) -> Option<u64> {
    match op {
        Op::Append { element, .. } => Some(*element),
        Op::Read { .. } => None,
    }
}

fn tiny(rng: &mut Rng, isolation: Isolation) -> Shape {
    Shape {
        txns: 2 + rng.index(4),
        clients: 1 + rng.index(4),
        keys: 1 + rng.below(3),
        ops_max: 4,
        unknown: 250 * rng.below(2),
        aborted: 100,
        list_max: 100,
        isolation,
    }
}

const ISOLATIONS: [Isolation; 4] = [
    Isolation::Strict,
    Isolation::Serializable,
    Isolation::Snapshot,
    Isolation::None,
];

#[test]
#[ignore = "extended suite"]
fn the_transaction_checker_agrees_with_trying_all_orders() {
    let mut kinds: BTreeMap<Kind, u64> = BTreeMap::new();
    let (mut accepted, mut rejected) = (0_u64, 0_u64);
    for seed in 0..rounds(200_000) {
        let rng = &mut Rng::new(seed);
        let isolation = ISOLATIONS[rng.index(4)];
        let shape = tiny(rng, isolation);
        let mut history = transactions(rng, shape);
        if isolation == Isolation::Strict {
            let found = check(&history);
            assert!(
                found.is_ok(),
                "seed {seed}: rejected a valid history: {found:#?} {history:#?}"
            );
        }
        if rng.per_mille(600) {
            corrupt(rng, &mut history);
        }
        if rng.per_mille(250) {
            for (number, txn) in history.iter_mut().enumerate().skip(1) {
                txn.follows = rng.per_mille(500).then(|| rng.index(number));
            }
        }
        let wanted = any_order(&history);
        match check(&history) {
            Ok(_) => {
                assert!(
                    wanted,
                    "seed {seed}, {isolation:?}: no order explains {history:#?}"
                );
                accepted += 1;
            }
            Err(found) => {
                assert!(!wanted, "seed {seed}, {isolation:?}: {found} in {history:#?}");
                rejected += 1;
                for anomaly in &found.anomalies {
                    *kinds.entry(anomaly.kind).or_default() += 1;
                }
            }
        }
    }
    println!("{accepted} accepted, {rejected} rejected: {kinds:#?}");
    assert!(
        accepted > rejected / 4 && rejected > accepted / 4,
        "{accepted} {rejected}"
    );
    for kind in every_kind() {
        assert!(kinds.contains_key(&kind), "no random history shows {kind}");
    }
}

fn every_kind() -> Vec<Kind> {
    let mut kinds = vec![
        Kind::Internal,
        Kind::DuplicateElement,
        Kind::UnwrittenElement,
        Kind::IncompatibleOrders,
        Kind::AbortedRead,
        Kind::IntermediateRead,
        Kind::LostAppend,
        Kind::Gap,
        Kind::Overtaking,
    ];
    for cycle in [Cycle::G0, Cycle::G1c, Cycle::GSingle, Cycle::G2] {
        kinds.extend([true, false].map(|real_time| Kind::Cycle { cycle, real_time }));
    }
    // `corrupt` never invents elements.
    kinds.retain(|kind| *kind != Kind::UnwrittenElement);
    kinds
}
