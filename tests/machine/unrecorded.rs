//! The replies of reads that take locks reach neither logs nor snapshots.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::limits::REPLIES_BYTES_MAX;
use quorate_base::{Error, GroupId, Reply, codec};
use quorate_machine::{
    Body, Command, Condition, Decision, Prepare, Request, Response, Staged, Terms, Vote, scope_of,
};
use quorate_txn::{
    Answer, Commit, Coordinator, Effect, Execution, Job, Next, Number, Outcome, Part, Plan, Scratch, Tried,
    Txn, Used, Work,
};

use test_support::mutants::mutate;
use test_support::talk::*;

const MIB: usize = 1 << 20;
const SHARDS: [GroupId; 2] = [GroupId::Shard(0), GroupId::Shard(1)];
const WRITE: &str = "INCR 0n; INCR 1n";
const READ: &str = "MGET 0page 1page";

/// A key's shard is its first digit.
fn plan(commands: &[Command], conditions: &[Condition]) -> Option<Plan> {
    Plan::new(commands, conditions, 2, &|key| u16::from(key[0] - b'0'))
}

fn job(text: &str) -> Job {
    let request = Execution {
        commands: commands_of(text),
        ..Execution::default()
    };
    let mut job = Job::new(request, None);
    job.plan = plan(&job.request.commands, &[]);
    job
}

fn staged() -> Staged {
    Staged {
        attempt: attempt(1, 1),
        participants: SHARDS.to_vec(),
        deadline: FAR,
    }
}

fn vote_in(response: Response) -> Vote {
    let Response::Vote(vote) = response else {
        panic!("no vote")
    };
    vote
}

fn decision_in(effects: Vec<Effect>) -> Option<Decision> {
    effects.into_iter().find_map(|effect| match effect {
        Effect::Decide { decide, .. } => Some(decide.decision),
        _ => None,
    })
}

/// A batch that is staged and prepared. Its leader has heard no vote yet.
struct Prepared {
    jobs: Vec<Job>,
    commit: Commit,
    leader: Coordinator,
    /// Each shard's first vote, and the one that it has stored.
    votes: Vec<(Vote, Vote)>,
}

impl Prepared {
    fn new(texts: &[&str]) -> Prepared {
        mutate();
        let mut jobs: Vec<Job> = texts.iter().copied().map(job).collect();
        let commit = match &mut jobs[..] {
            [one] => Commit::of(&one.request, one.plan.as_mut().expect("a plan")),
            all => Commit::of_plans(all.iter_mut()),
        };
        let part = |(&shard, work): (&u16, &Work)| Part {
            shard: GroupId::Shard(shard),
            scope: scope_of(&work.commands, &[]),
            terms: work.terms.clone(),
            commands: work.commands.clone().into(),
        };
        let parts = commit.work.iter().map(part).collect();
        let begun = Txn {
            id: txn(1),
            below: 0,
            started: 0,
            deadline: FAR,
            parts,
            strict: false,
            members: Vec::new(),
        };
        let (mut leader, attempt) = (Coordinator::new(COORDINATOR, 1), attempt(1, 1));
        leader.begin(begun, 0);
        leader.staged(attempt, &staged(), 0);
        let vote = |(shard, work): (&u16, &Work)| {
            let mut talk = Talk::shard();
            talk.run(&format!("SETRANGE {shard}page {MIB} x"));
            let first = talk.ask(first_phase(Prepare {
                terms: work.terms.clone(),
                ..prepare_of(attempt, work.commands.clone(), &[])
            }));
            let stored = talk.ask(Request::anonymous(Body::Inquire {
                attempt,
                deadline: FAR,
            }));
            (vote_in(first), vote_in(stored))
        };
        let votes = commit.work.iter().map(vote).collect();
        Prepared {
            jobs,
            commit,
            leader,
            votes,
        }
    }

    fn hear(&mut self, shard: usize) -> Vec<Effect> {
        self.leader
            .vote(attempt(1, 1), SHARDS[shard], self.votes[shard].0.clone(), 0)
    }

    fn answer(&mut self) -> Answer {
        self.hear(0);
        let answer = self.hear(1).into_iter().find_map(|effect| match effect {
            Effect::Answer { answer, .. } => Some(answer),
            _ => None,
        });
        answer.expect("all have voted")
    }

    /// What each job does after the leader's answer.
    fn nexts(&mut self, is_overdue: bool) -> Vec<Next> {
        let Answer::Committed(parts) = self.answer() else {
            panic!("not committed")
        };
        let mut replies = (0..).zip(parts.into_iter().map(|(_, replies)| replies)).collect();
        let next = |(at, job): (usize, &mut Job)| {
            let own = job
                .plan
                .as_ref()
                .expect("a plan")
                .merge(&self.commit.take_share(at, &mut replies));
            job.after(Tried::Ended(Outcome::Replies(own)), is_overdue)
        };
        self.jobs.iter_mut().enumerate().map(next).collect()
    }

    fn decision_of_next_leader(&self) -> Option<Decision> {
        let mut next = Coordinator::new(COORDINATOR, 2);
        next.recover(&BTreeMap::new(), &BTreeMap::from([(txn(1), staged())]), 0);
        let [_, effects] = [0, 1].map(|n| next.inquired(attempt(1, 1), SHARDS[n], self.votes[n].1.clone()));
        decision_in(effects)
    }

    /// The bytes of the commit record and of the stored votes.
    fn stored_bytes(&self) -> usize {
        let record = self.leader.commit(txn(1)).expect("committed");
        codec::encode(&(record, &self.votes[0].1, &self.votes[1].1))
            .expect("encodable")
            .len()
    }
}

fn counted(n: i64) -> Next {
    Next::Answer(Ok(Outcome::Replies(vec![Reply::Int(n); 2])))
}

#[test]
fn reads_store_few_bytes_alone_and_beside_writes() {
    let page = Reply::Bulk(Bytes::from([&vec![0; MIB][..], b"x"].concat()));
    let pages = Next::Answer(Ok(Outcome::Replies(vec![Reply::Array(vec![page; 2])])));
    let mut batch = Prepared::new(&[WRITE, READ, WRITE, READ]);
    assert_eq!(batch.nexts(false), [counted(1), pages.clone(), counted(2), pages]);
    let mut alone = Prepared::new(&[READ]);
    alone.answer();
    for one in [batch, alone] {
        assert!(one.stored_bytes() <= 1000);
        assert_eq!(one.leader.commit(txn(1)), one.decision_of_next_leader());
    }
}

#[test]
fn a_read_runs_again_if_a_vote_is_lost_but_a_write_does_not() {
    let nexts = |is_overdue| {
        let mut batch = Prepared::new(&["GET 0n; GET 1n", WRITE]);
        batch.votes[1].0 = batch.votes[1].1.clone();
        batch.nexts(is_overdue)
    };
    assert_eq!(nexts(false), [Next::Again, counted(1)]);
    assert!(matches!(nexts(true)[0], Next::Answer(Err(Error::Unavailable(_)))));
}

#[test]
fn a_leader_that_has_to_inquire_records_the_same_as_the_next_one() {
    let mut batch = Prepared::new(&[READ, WRITE]);
    batch.hear(0);
    batch.leader.unreachable(attempt(1, 1));
    let effects = batch
        .leader
        .inquired(attempt(1, 1), SHARDS[1], batch.votes[1].1.clone());
    assert_eq!(decision_in(effects), batch.decision_of_next_leader());
}

#[test]
fn a_read_that_is_too_large_fails_by_itself() {
    let read = vec![READ; REPLIES_BYTES_MAX / MIB * 2 / 3].join(";");
    let mut batch = Prepared::new(&[&read, WRITE]);
    assert_eq!(batch.nexts(false), [Next::Again, counted(1)]);
    let mut alone = Prepared::new(&[&read]);
    assert!(matches!(alone.answer(), Answer::Failed(_, failed) if failed.reply.is_over_limit()));
    assert_eq!(alone.leader.commit(txn(1)), alone.decision_of_next_leader());
}

#[test]
fn a_forwarded_job_that_only_reads_gets_no_record_beside_one_that_writes() {
    let mut scratch = Scratch::new(0, false);
    let runs = [(1, WRITE, false), (2, READ, false), (3, READ, true)].map(|(seq, text, may_have_copies)| {
        let (mut job, effects) = (job(text), RefCell::default());
        job.number = Some(Number {
            id: txn(seq),
            below: 0,
            coordinator: COORDINATOR,
            may_have_copies,
        });
        let ran = scratch.run(&job.request.commands, false, 0, &effects, |command, view| {
            let reply = command.run(view);
            effects.borrow_mut().note(command, &reply, view);
            Some(reply)
        });
        (job, ran.expect("it has run"))
    });
    let jobs = runs.each_ref().map(|(job, ran)| (job, ran));
    let commit = Commit::of_run(
        &jobs,
        scratch.commit().0,
        &[],
        &Terms::default(),
        &Used::default(),
        plan,
    );
    let recorded: Vec<_> = commit
        .expect("a plan")
        .members
        .iter()
        .map(|member| member.id)
        .collect();
    assert_eq!(recorded, [txn(1), txn(3)]);
}
