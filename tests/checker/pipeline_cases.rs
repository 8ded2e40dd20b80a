//! The transaction checker on small histories with pipelines: each anomaly beside similar valid histories.

use crate::checker::list_cases::{a, aborted, during, illegal, legal, r, txn, unknown};
use test_support::checker::list_append::{Kind, Txn, check};

/// A history of these pipelines.
fn pipelines(all: &[&[Txn]]) -> Vec<Txn> {
    let mut history = Vec::new();
    for pipeline in all {
        for (place, txn) in pipeline.iter().enumerate() {
            let follows = (place > 0).then(|| history.len() - 1);
            history.push(Txn {
                follows,
                ..txn.clone()
            });
        }
    }
    history
}

#[test]
fn writes_take_effect_in_the_order_of_their_pipeline() {
    let writes = [txn(&[a(1, 1)]), txn(&[a(2, 2)])];
    let first_only = [txn(&[r(1, &[1]), r(2, &[])])];
    let second_only = [txn(&[r(1, &[]), r(2, &[2])])];
    let summary = check(&pipelines(&[&writes, &first_only]));
    assert_eq!(summary.map(|summary| summary.pipelined), Ok(1));
    legal(&pipelines(&[&writes[..1], &writes[1..], &second_only]));
    illegal(
        &pipelines(&[&writes, &second_only]),
        Kind::Overtaking,
        &[0, 1, 2],
        &[
            "overtaking in a pipeline",
            "T0 was sent before T1 in one pipeline, so T1 comes after T0.",
        ],
    );
}

#[test]
fn reads_take_effect_in_the_order_of_their_pipeline() {
    let write = [txn(&[a(1, 1), a(2, 2)])];
    let (new, old) = (txn(&[r(1, &[1])]), txn(&[r(2, &[])]));
    legal(&pipelines(&[&write, &[old.clone(), new.clone()]]));
    illegal(
        &pipelines(&[&write, &[new, old]]),
        Kind::Overtaking,
        &[0, 1, 2],
        &[],
    );
}

#[test]
fn a_read_does_not_overtake_a_write_of_another_key() {
    let one = [txn(&[a(1, 1)]), txn(&[r(2, &[])])];
    legal(&pipelines(&[&one, &[txn(&[a(2, 2)]), txn(&[r(1, &[1])])]]));
    illegal(
        &pipelines(&[&one, &[txn(&[a(2, 2)]), txn(&[r(1, &[])])]]),
        Kind::Overtaking,
        &[0, 1, 2, 3],
        &[],
    );
}

#[test]
fn a_write_does_not_overtake_a_read() {
    let pipeline = [txn(&[r(1, &[1])]), txn(&[a(2, 2)])];
    legal(&pipelines(&[&pipeline, &[txn(&[r(2, &[]), a(1, 1)])]]));
    illegal(
        &pipelines(&[&pipeline, &[txn(&[r(2, &[2]), a(1, 1)])]]),
        Kind::Overtaking,
        &[0, 1, 2],
        &[],
    );
}

#[test]
fn the_order_holds_across_a_read_that_failed() {
    let pipeline = |list| [txn(&[a(1, 1)]), aborted(&[r(2, &[])]), txn(&[r(1, list)])];
    legal(&pipelines(&[&pipeline(&[1])]));
    illegal(&pipelines(&[&pipeline(&[])]), Kind::Overtaking, &[0, 2], &[]);
}

#[test]
fn only_reads_take_effect_after_a_failure() {
    for failed in [aborted(&[a(1, 1)]), aborted(&[r(1, &[])])] {
        let then = |last| pipelines(&[&[failed.clone(), txn(&[r(3, &[])]), last]]);
        legal(&then(aborted(&[a(2, 2)])));
        legal(&then(unknown(0, &[a(2, 2)])));
        illegal(
            &then(txn(&[a(2, 2)])),
            Kind::Gap,
            &[0, 2],
            &["T2 wrote, although T0 was sent before it in one pipeline and had no effect."],
        );
        let mut seen = then(unknown(0, &[a(2, 2)]));
        seen.push(txn(&[r(2, &[2])]));
        illegal(&seen, Kind::Gap, &[0, 2], &[]);
    }
}

#[test]
fn a_broken_connection_leaves_a_prefix() {
    let lost = [unknown(0, &[a(1, 1)]), unknown(0, &[a(2, 2)])];
    let left = |first, second| pipelines(&[&lost, &[during(200, 300, &[r(1, first), r(2, second)])]]);
    legal(&left(&[], &[]));
    legal(&left(&[1], &[]));
    legal(&left(&[1], &[2]));
    illegal(
        &left(&[], &[2]),
        Kind::Overtaking,
        &[0, 1, 2],
        &["that is in no list at all"],
    );
}

#[test]
fn a_committed_write_proves_an_unknown_one_before_it() {
    let pipeline = [unknown(0, &[a(1, 1)]), txn(&[a(2, 2)])];
    let then = |invoked| pipelines(&[&pipeline, &[during(invoked, 300, &[r(1, &[])])]]);
    assert_eq!(check(&then(50)).map(|summary| summary.unknown_seen), Ok(1));
    illegal(&then(200), Kind::Overtaking, &[0, 1, 2], &[]);
}

#[test]
fn a_read_need_not_see_a_write_whose_outcome_was_unknown() {
    let then = |write| pipelines(&[&[write, txn(&[r(1, &[])])], &[during(400, 500, &[r(1, &[1])])]]);
    legal(&then(unknown(0, &[a(1, 1)])));
    // The client has asked for the outcome later.
    legal(&then(during(0, 300, &[a(1, 1)])));
    illegal(&then(txn(&[a(1, 1)])), Kind::Overtaking, &[0, 1], &[]);
}
