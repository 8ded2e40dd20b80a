//! Edits near the ends of a long list, while a feed has to describe them.

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_machine::feed::FeedStep;
use quorate_machine::{Body, Request, Rules};

use test_support::feed::{ID, command_in, of_all_keys, running};
use test_support::rng::Rng;
use test_support::talk::*;

/// A shard with a feed, whose list `k` has these elements.
fn with_list(rules: Rules, elements: impl Iterator<Item = String>) -> Talk {
    let mut talk = Talk::under(GroupId::Shard(0), rules);
    talk.run(&format!("RPUSH k {}", elements.collect::<Vec<_>>().join(" ")));
    let start = FeedStep::Start(of_all_keys().filter);
    talk.ask(Request::anonymous(Body::Feeds(Box::new(start))));
    talk
}

/// Runs a transaction, and returns the commands that the feed gets.
fn changes_of(talk: &mut Talk, text: &str) -> Vec<Vec<Bytes>> {
    let from = talk.state().captured(ID, u64::MAX).end.expect("a feed");
    talk.run(text);
    let records = talk.state().captured(ID, from).records;
    let changes = records.iter().flat_map(|record| record.changes()).map(|change| {
        let words = change.name.iter().chain(&change.args).cloned();
        [change.command.to_string().into()]
            .into_iter()
            .chain(words)
            .collect()
    });
    changes.collect()
}

fn shown(changes: &[Vec<Bytes>]) -> String {
    let line = |words: &Vec<Bytes>| String::from_utf8_lossy(&words.join(&b' ')).into_owned();
    changes.iter().map(line).collect::<Vec<_>>().join("; ")
}

#[test]
fn an_edit_near_an_end_is_no_long_work_and_is_sent_as_it_is() {
    let list = |rules| with_list(rules, (0..10_000).map(|n| format!("e{n}")));
    let is_long = |talk: &Talk, text| talk.machine.work_of(&batch(0, 0, vec![run(text)])).is_none();
    let (mut talk, released) = (list(Rules::NEWEST), list(Rules::RELEASE_0_3));
    for text in [
        "LREM k 1 e20",
        "LREM k -1 e9980",
        "LINSERT k AFTER e30 new",
        "LREM k 1 e40; LREM k 1 e50",
        "LREM k 1 e60; RPUSH k e60",
        "LPUSH k e9970; LREM k -1 e9970",
        "LREM k 1 e70; LREM k -1 e9960",
    ] {
        assert!(!is_long(&talk, text) && is_long(&released, text), "{text}");
        assert_eq!(shown(&changes_of(&mut talk, text)), text);
    }
    for text in ["LINSERT k AFTER e5000 middle", "LINSERT k AFTER e8000 far"] {
        assert!(is_long(&talk, text), "{text}");
        assert_eq!(shown(&changes_of(&mut talk, text)), text);
    }
}

/// Only the middle of the list can tell that `LINSERT` would find the right pivot.
#[test]
fn the_middle_of_a_list_is_left_out_only_under_the_new_rules() {
    for (rules, expected) in [
        (Rules::NEWEST, "RPOP k 2; RPUSH k new e2998 e2999"),
        (Rules::RELEASE_0_3, "LINSERT k AFTER e2997 new"),
    ] {
        let mut talk = with_list(rules, (0..3000).map(|n| format!("e{n}")));
        let changes = changes_of(&mut talk, "LINSERT k AFTER e2997 new");
        assert_eq!(shown(&changes), expected);
    }
}

#[test]
fn a_copy_follows_edits_of_a_long_list_whose_elements_repeat() {
    const EDITS: &[&str] = &[
        "LREM k 1 #",
        "LREM k -1 #",
        "LREM k 3 #",
        "LREM k -2 #",
        "LINSERT k BEFORE # #",
        "LINSERT k AFTER # #",
        "LPUSH k # #",
        "RPUSH k # #",
        "LPOP k",
        "RPOP k",
        "LSET k 4 #",
        "LSET k -6 #",
        "RPOPLPUSH k k",
    ];
    for seed in 0..24 {
        let (mut rng, distinct) = (Rng::new(seed), [2, 5, 30, 400][seed as usize % 4]);
        let element = |rng: &mut Rng| format!("element{}", rng.below(distinct));
        let elements: Vec<String> = (0..600).map(|_| element(&mut rng)).collect();
        let [mut talk, mut copy] = [(); 2].map(|()| with_list(Rules::NEWEST, elements.iter().cloned()));
        for _ in 0..60 {
            let count = 1 + rng.below(3);
            let mut text = (0..count)
                .map(|_| EDITS[rng.index(EDITS.len())])
                .collect::<Vec<_>>()
                .join("; ");
            while text.contains('#') {
                text = text.replacen('#', &element(&mut rng), 1);
            }
            let changes = changes_of(&mut talk, &text);
            copy.ask(running(
                changes.iter().map(|words| command_in(0, words)).collect(),
            ));
            let is_equal = copy.run("LRANGE k 0 -1") == talk.run("LRANGE k 0 -1");
            assert!(is_equal, "seed {seed}: {text}: {}", shown(&changes));
        }
    }
}
