//! An acknowledgement as the condition of a transaction, on one shard and as the vote of a participant.

use quorate_base::Reply;
use quorate_machine::{Command, Condition, No, Response};

use crate::machine::digest::thawed;
use test_support::mutants::mutate;
use test_support::talk::*;

const WORK: &str = "INCR done; XACKCHECK q g ann 1 DELIVERIES 1";

fn required() -> Vec<Condition> {
    commands_of(WORK).iter().filter_map(Command::requires).collect()
}

fn delivered() -> Talk {
    let mut talk = Talk::shard();
    talk.run("XADD q 1 f v; XGROUP CREATE q g 0; XREADGROUP GROUP g ann STREAMS q >");
    talk
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
fn each_mutant_of_queues_is_found() {
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Queues, &["queues::a_consumer"]);
}

#[test]
fn a_consumer_whose_entry_was_claimed_writes_nothing() {
    mutate();
    let mut talk = delivered();
    talk.run("XCLAIM q g bob 0 1");
    assert_eq!(talk.ask(run_if(WORK, &required())), Response::Conflict);
    let vote = talk.ask(first_phase(prepare_if(attempt(1, 1), WORK, &required())));
    assert_eq!(vote, no(No::Condition));
    assert_eq!(talk.get("done"), None);
}

#[test]
fn a_consumer_keeps_its_entry_from_the_prepare_to_the_commit() {
    mutate();
    let mut talk = delivered();
    talk.run(
        "XADD q 2 f v; XREADGROUP GROUP g bob STREAMS q >; XACK q g 2; XREADGROUP GROUP g eve STREAMS q >",
    );
    let vote = talk.ask(first_phase(prepare_if(attempt(1, 1), WORK, &required())));
    assert_eq!(vote, yes(&[Reply::Int(1), Reply::ok()]));
    let claim = talk.parks(run("XCLAIM q g bob 0 1"));
    talk.machine = thawed(&talk.machine);
    let answers = talk.entry(vec![finish(attempt(1, 1), true)]);
    assert!(answers.contains(&(claim, Response::Replies(vec![Reply::Array(Vec::new())]))));
    assert_eq!(talk.get("done").as_deref(), Some("1"));
}
