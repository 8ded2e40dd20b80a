//! Pops whose elements return unless they are confirmed.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Reply, RequestId};
use quorate_machine::commands::{
    FeedCommand, LOAN_MS, Lend, Loan, LoanStep, STEP_LOAN_MS, parsed, step_loan_id,
};
use quorate_machine::rdb::file::{Dialect, FileWriter};
use quorate_machine::{Command, Effects, PartStart, Response, Rules};
use quorate_txn::Scratch;

use crate::machine::digest::thawed;
use crate::machine::slots::hand_over;
use test_support::feed::{ID, of_all_keys, request_for, running};
use test_support::talk::*;

const QUEUE: Bytes = Bytes::from_static(b"q");
const LOOK: &str = "LRANGE q 0 -1; ZRANGE z 0 -1 WITHSCORES; PEXPIRETIME q; PEXPIRETIME z";
const OF_ONE_KEY: [&str; 5] = ["LPOP q", "RPOP q 2", "LPOP q 9", "ZPOPMIN z", "ZPOPMAX z 9"];
const OF_SEVERAL: [&str; 6] = [
    "BRPOP none q 0",
    "LMPOP 2 none q LEFT COUNT 2",
    "BLMPOP 0 2 none q RIGHT COUNT 9",
    "BZPOPMAX none z 0",
    "ZMPOP 2 none z MAX COUNT 2",
    "BZMPOP 0 2 none z MIN COUNT 9",
];

fn filled() -> Talk {
    let mut talk = Talk::under(SHARD, Rules::NEWEST);
    talk.run("RPUSH q a b c; ZADD z -inf m 0.1 n 3 o; PEXPIREAT q 90000; PEXPIREAT z 80000");
    talk
}

fn lend(id: u64, text: &str) -> Command {
    let pop = parsed(text);
    let recorded = pop.popped_keys().to_vec();
    Command::Lend(Arc::new(Lend { pop, id, recorded }))
}

fn replies(talk: &mut Talk, commands: Vec<Command>) -> Vec<Reply> {
    match talk.ask(running(commands)) {
        Response::Replies(replies) => replies,
        other => panic!("{other:?}"),
    }
}

fn reply(talk: &mut Talk, command: Command) -> Reply {
    replies(talk, vec![command]).remove(0)
}

/// Does what the leader does when loans have not been confirmed in time.
fn reclaim(talk: &mut Talk) {
    talk.now += LOAN_MS;
    do_chores(talk);
    assert_eq!(talk.state().chores(talk.now + 2 * STEP_LOAN_MS).count(), 0);
}

fn do_chores(talk: &mut Talk) {
    let shard = talk.state();
    let chores = shard
        .chores(talk.now)
        .filter_map(|(_, chore)| shard.commands_for(&chore, talk.now));
    for commands in chores.collect::<Vec<_>>() {
        replies(talk, commands);
    }
}

/// Checks that `run` pops as the plain command does, and that all is as before once the loan is reclaimed.
fn check_return(pop: &str, run: impl Fn(&mut Talk, Command) -> Reply) {
    let (mut talk, mut plain) = (filled(), filled());
    let lent = run(&mut talk, lend(1, pop));
    assert_eq!(*Lend::open(&lent).0, reply(&mut plain, parsed(pop)), "{pop}");
    assert_eq!(talk.run(LOOK), plain.run(LOOK), "{pop}");
    assert_eq!(talk.state().keyspace().len(), plain.state().keyspace().len());
    assert_eq!(talk.state().chores(talk.now + LOAN_MS - 1).count(), 0);
    talk.machine = thawed(&talk.machine);
    reclaim(&mut talk);
    assert_eq!(talk.run(LOOK), filled().run(LOOK), "{pop}");
}

#[test]
fn unconfirmed_elements_return_with_their_order_scores_and_expiry() {
    for pop in OF_ONE_KEY.into_iter().chain(OF_SEVERAL) {
        check_return(pop, reply);
    }
}

#[test]
fn a_pop_over_shards_records_its_loan() {
    for pop in OF_SEVERAL {
        check_return(pop, |talk, lend| {
            let split = lend.split().expect("it has several keys");
            let (reply, moves) = split
                .moves(&replies(talk, split.looks.clone()))
                .expect("replies that fit");
            replies(talk, moves);
            reply
        });
        check_return(pop, |talk, lend| {
            let mut scratch = Scratch::of(talk.state().keyspace().clone(), talk.now, false);
            let effects = RefCell::new(Effects::default());
            let ran = scratch.run([&lend], false, 0, &effects, |command, view| {
                let reply = command.run(view);
                effects.borrow_mut().note(command, &reply, view);
                Some(reply)
            });
            replies(talk, scratch.commit().0);
            ran.expect("it has run").replies.remove(0)
        });
    }
}

#[test]
fn only_the_gateway_restores_the_elements_of_other_keys() {
    for text in OF_SEVERAL {
        let (mut talk, pop) = (filled(), parsed(text));
        let lend = Lend {
            pop: pop.clone(),
            id: 0,
            recorded: Vec::new(),
        };
        let lent = reply(&mut talk, Command::Lend(Arc::new(lend)));
        assert_eq!(talk.state().chores(FAR).count(), 0);
        let (own, expires) = Lend::open(&lent);
        let (key, loan) = Loan::of(&pop, own, expires).expect("something was popped");
        reply(&mut talk, LoanStep::Restore(loan).at(key));
        assert_eq!(talk.run(LOOK), filled().run(LOOK), "{text}");
    }
    assert_eq!(
        Loan::of(&parsed("BLMOVE q other LEFT LEFT 0"), &Reply::bulk("a"), None),
        None
    );
}

#[test]
fn a_loan_ends_once_and_leaves_the_others_in_order() {
    let mut talk = filled();
    talk.run("RPUSH q d");
    for id in 1..=4 {
        talk.now += 10;
        reply(&mut talk, lend(id, "LPOP q"));
    }
    for expected in [1, 0] {
        for step in [LoanStep::Confirm([3].into()), LoanStep::Return(4)] {
            assert_eq!(reply(&mut talk, step.at(&QUEUE)), Reply::Int(expected));
        }
    }
    reclaim(&mut talk);
    assert_eq!(
        reply(&mut talk, parsed("LRANGE q 0 -1")),
        Reply::Array(["a", "b", "d"].map(Reply::bulk).into())
    );
}

#[test]
fn nothing_returns_to_a_key_that_was_deleted_replaced_or_would_have_expired() {
    for (between, wait, kind) in [
        ("DEL q", 0, "none"),
        ("FLUSHDB", 0, "none"),
        ("FLUSHALL", 0, "none"),
        ("SWAPDB 0 1", 0, "none"),
        ("SWAPDB 1 2", 0, "list"),
        ("SET q text", 0, "string"),
        ("DEL z", 90_000, "none"),
    ] {
        let mut talk = filled();
        reply(&mut talk, lend(1, "LPOP q 9"));
        reply(&mut talk, parsed(between).within(&between.to_lowercase(), 0));
        talk.now += wait;
        reclaim(&mut talk);
        assert_eq!(
            reply(&mut talk, parsed("TYPE q")),
            Reply::Simple(kind.into()),
            "{between}"
        );
    }
}

#[test]
fn a_member_that_returns_keeps_a_newer_score() {
    let mut talk = filled();
    reply(&mut talk, lend(1, "ZPOPMAX z"));
    talk.run("ZADD z 200 o");
    reclaim(&mut talk);
    assert_eq!(reply(&mut talk, parsed("ZSCORE z o")), Reply::Double(200.0));
}

#[test]
fn only_a_committed_pop_has_a_loan_and_it_moves_with_its_slot() {
    let (mut from, mut to) = (filled(), Talk::under(SHARD, Rules::NEWEST));
    for (id, commits) in [(1, false), (2, true)] {
        from.ask(first_phase(prepare_of(
            attempt(id, 1),
            vec![lend(id, "RPOP q 9")],
            &[],
        )));
        from.ask(finish(attempt(id, 1), commits));
    }
    hand_over(1, &mut from, &mut to, &["q", "z"]);
    assert_eq!(from.state().keyspace().bytes(), 0);
    reclaim(&mut to);
    assert_eq!(to.run(LOOK), filled().run(LOOK));
}

#[test]
fn feeds_get_the_pop_and_the_return_but_no_ledger() {
    let mut talk = filled();
    talk.ask(request_for(FeedCommand::Create(of_all_keys(), None)));
    reply(&mut talk, lend(1, "LPOP q"));
    reclaim(&mut talk);
    let records = talk.state().captured(ID, 0).records;
    let databases: Vec<u16> = records
        .iter()
        .flat_map(|it| it.changes())
        .map(|it| it.database)
        .collect();
    assert_eq!(databases, [0, 0]);
}

/// The keys of a shard, as a file of this dialect has them.
fn in_file(talk: &mut Talk, dialect: Dialect) -> Vec<u8> {
    let copy = talk.copy();
    let (mut file, mut next) = (FileWriter::part(0), Some(PartStart::default()));
    while let Some(from) = next {
        let part = copy.part_for(from, dialect).expect("it can be encoded");
        file.add(&part.bytes);
        next = part.next;
    }
    file.take()
}

#[test]
fn a_backup_has_the_elements_of_overdue_loans_and_a_replica_gets_them_later() {
    for (fill, pops) in [
        ("RPUSH q a b c", ["BLPOP q 0", "LPOP q"]),
        ("RPUSH q a b c; PEXPIREAT q 900000", ["BRPOP q 0", "LPOP q 2"]),
        ("ZADD q 1 a 2 b 3.5 c", ["BZPOPMAX q 0", "ZPOPMIN q 2"]),
    ] {
        let mut talk = Talk::shard();
        talk.run(fill);
        let whole = in_file(&mut talk, Dialect::Backup);
        for (id, pop) in (1..).zip(pops) {
            reply(&mut talk, lend(id, pop));
        }
        let popped = in_file(&mut talk, Dialect::Redis);
        assert_eq!(
            in_file(&mut talk, Dialect::Backup),
            popped,
            "{fill}: they are on their way"
        );
        talk.now += LOAN_MS / 2;
        talk.ask(sweep());
        assert_eq!(in_file(&mut talk, Dialect::Backup), whole, "{fill}");
        assert_eq!(in_file(&mut talk, Dialect::Redis), popped, "{fill}");
    }
}

const STEP: RequestId = RequestId { session: 7, seq: 2 };

fn claim(talk: &mut Talk, id: u64) -> Reply {
    reply(talk, LoanStep::Claim([id].into()).at(&QUEUE))
}

/// Pops as a step does, and returns the commands that undo it: for a client that has left, and for one that has given up.
fn pop_in_step(talk: &mut Talk, is_recorded: bool) -> [Command; 2] {
    let (id, pop) = (step_loan_id(STEP), parsed("BLPOP q 0"));
    let popped = reply(
        talk,
        if is_recorded {
            lend(id, "BLPOP q 0")
        } else {
            pop.clone()
        },
    );
    let (own, expires) = Lend::open(&popped);
    let (_, loan) = Loan::of(&pop, own, expires).expect("something was popped");
    [false, true].map(|is_abandoned| {
        let loans = vec![loan.clone()];
        LoanStep::Undo {
            id,
            loans,
            is_abandoned,
        }
        .at(&QUEUE)
    })
}

#[test]
fn a_steps_element_returns_once_and_is_then_claimed_in_vain() {
    for is_recorded in [false, true] {
        for is_recalled_first in [false, true] {
            let mut talk = filled();
            let undos = pop_in_step(&mut talk, is_recorded);
            if is_recalled_first {
                talk.now += STEP_LOAN_MS;
                do_chores(&mut talk);
            }
            replies(&mut talk, undos.into());
            talk.now += STEP_LOAN_MS;
            do_chores(&mut talk);
            assert_eq!(talk.run(LOOK), filled().run(LOOK));
            assert_eq!(claim(&mut talk, step_loan_id(STEP)), Reply::Int(0));
        }
    }
}

#[test]
fn a_claimed_step_is_undone_only_when_its_client_gives_up() {
    for is_recorded in [false, true] {
        let mut talk = filled();
        let [left, abandoned] = pop_in_step(&mut talk, is_recorded);
        assert_eq!(claim(&mut talk, step_loan_id(STEP)), Reply::Int(1));
        assert_eq!(reply(&mut talk, left), Reply::Int(0));
        assert_eq!(reply(&mut talk, abandoned), Reply::Int(1));
        assert_eq!(talk.run(LOOK), filled().run(LOOK));
    }
}

#[test]
fn each_loan_has_its_own_time_which_a_claim_renews() {
    let mut talk = filled();
    for id in [step_loan_id(STEP), 1, 2] {
        reply(&mut talk, lend(id, "LPOP q"));
    }
    talk.now += LOAN_MS;
    assert_eq!(claim(&mut talk, 2), Reply::Int(1));
    for (wait, left) in [
        (0, &["b"][..]),
        (LOAN_MS, &["c", "b"][..]),
        (STEP_LOAN_MS, &["a", "c", "b"][..]),
    ] {
        talk.now += wait;
        do_chores(&mut talk);
        let left = Reply::Array(left.iter().map(|element| Reply::bulk(*element)).collect());
        assert_eq!(reply(&mut talk, parsed("LRANGE q 0 -1")), left);
    }
}

#[test]
fn marks_are_dropped_in_the_end() {
    let (mut talk, plain) = (filled(), filled());
    reply(&mut talk, lend(1, "LPOP q"));
    reclaim(&mut talk);
    assert!(talk.state().keyspace().bytes() > plain.state().keyspace().bytes());
    talk.now += 600_000;
    do_chores(&mut talk);
    assert_eq!(talk.state().chores(FAR).count(), 0);
}
