//! What clients have asked and were told, and the checks of that against the final values.
//!
//! | check | what has to hold |
//! |---|---|
//! | outcomes | all copies of a job have the same replies; a job that was refused has no effect, and one that is said to be committed has |
//! | strict serializability | in some order that agrees with real time, a model gives the same replies and final values, and watches hold |
//! | conflicts | a job gets a conflict only if its watched key was written |
//! | failures | a strict job fails only because of its own writes, or of committed ones |
//! | feed | each transaction that has written is exactly one entry, behind those of its pipeline and of the jobs that it depends on |
//! | messages | the message of each job with an effect is published once, in the order of the writes to each key; no other is |
//!
//! A client sends its next job after the answer to the one before, so real time includes the order of a connection.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::{AttemptId, Error, GroupId, Reply, Result};
use quorate_machine::{ChannelMessage, RankedMessages, in_commit_order};
use quorate_txn::{Number, Outcome, Transaction};

use super::super::checks::check;
use super::feed::{Written, written};
use super::ops::{Op, Values, length_in};

const SERIAL: &str = "strict serializability";
/// The mark of the first job. Marks are letters, so that values are legible.
const FIRST_MARK: u8 = b'A';

/// Whether an answer holds for all copies of a job. Other definite errors only say that one copy had no effect.
pub fn is_final(result: &Result<Outcome>) -> bool {
    matches!(
        result,
        Ok(_) | Err(Error::Aborted(_) | Error::RolledBack(_) | Error::Invalid(_))
    )
}

#[derive(Debug)]
struct Record {
    mark: u8,
    ops: Rc<[Op]>,
    transactions: Vec<Transaction>,
    /// A key, and its length when it was watched.
    watched: Option<(usize, usize)>,
    number: Option<Number>,
    began: u64,
    /// The number of copies that have not ended with a definite error.
    copies: u32,
    /// Whether the client was told that it is committed, after an unknown outcome.
    is_confirmed: bool,
    /// The first final answer, and when it was given.
    answer: Option<(Result<Outcome>, u64)>,
}

/// The messages of commits, in the order in which the product publishes them (`src/cluster/data_plane/pubsub/mod.rs`).
#[derive(Default)]
pub struct Messages {
    /// What came with the votes of each attempt. `None`: it is published.
    voted: BTreeMap<AttemptId, Option<BTreeMap<GroupId, RankedMessages>>>,
    marks: Vec<u8>,
}

impl Messages {
    pub fn vote(&mut self, attempt: AttemptId, shard: GroupId, messages: RankedMessages) {
        if !messages.is_empty()
            && let Some(voted) = self.voted.entry(attempt).or_insert(Some(BTreeMap::new()))
        {
            voted.insert(shard, messages);
        }
    }

    /// To be called before a participant commits. The first one finds the messages published.
    pub fn commit(&mut self, attempt: AttemptId) {
        let voted = self.voted.get_mut(&attempt).and_then(Option::take);
        self.publish(in_commit_order(voted.unwrap_or_default().into_values()));
    }

    pub fn publish(&mut self, messages: Vec<ChannelMessage>) {
        self.marks
            .extend(messages.into_iter().map(|message| message.text[0]));
    }
}

#[derive(Default)]
pub struct History {
    records: Vec<Record>,
    pub messages: Messages,
}

impl History {
    pub fn next_mark(&self) -> u8 {
        FIRST_MARK + self.records.len() as u8
    }

    /// Adds the job with the next mark.
    pub fn begin(
        &mut self,
        ops: Rc<[Op]>,
        transactions: Vec<Transaction>,
        watched: Option<(usize, usize)>,
        number: Option<Number>,
        began: u64,
    ) {
        let mark = self.next_mark();
        self.records.push(Record {
            mark,
            ops,
            transactions,
            watched,
            number,
            began,
            copies: 0,
            is_confirmed: false,
            answer: None,
        });
    }

    pub fn add_copy(&mut self, mark: u8) -> u32 {
        let record = &mut self.records[usize::from(mark - FIRST_MARK)];
        record.copies += 1;
        record.copies
    }

    pub fn confirm(&mut self, mark: u8) {
        self.records[usize::from(mark - FIRST_MARK)].is_confirmed = true;
    }

    pub fn answer(&mut self, mark: u8, result: Result<Outcome>, now: u64) {
        let at = usize::from(mark - FIRST_MARK);
        // Once a client has declared a number finished, its record may be forgotten, and errors mean nothing.
        let finishes =
            |own: Number, later: Number| later.id.session == own.id.session && later.below > own.id.seq;
        let mut later = self.records[at..].iter().filter_map(|record| record.number);
        let is_finished = self.records[at]
            .number
            .is_some_and(|own| later.any(|later| finishes(own, later)));
        let record = &mut self.records[at];
        let has_replies = |result: &Result<Outcome>| matches!(result, Ok(Outcome::Replies(_)));
        match &record.answer {
            _ if is_finished && !has_replies(&result) => {}
            _ if !is_final(&result) => {
                record.copies -= u32::from(result.is_err_and(|error| error.is_definite()));
            }
            Some((first, _)) => check(
                *first == result || !has_replies(first) && !has_replies(&result),
                "outcomes",
                || format!("{record:?} is also answered {result:?}"),
            ),
            None => record.answer = Some((result, now)),
        }
    }

    /// `feed` has the entries of the feed, if there is one.
    pub fn judge(&self, values: &Values, feed: Option<&[Written]>) {
        for record in &self.records {
            let has_written = record.has_written(values);
            let is_refused = record.copies == 0 || record.answer.is_some() && record.replies().is_none();
            check(!(is_refused && has_written), "outcomes", || {
                format!("{record:?} has written to {values:?}")
            });
            // A pipeline may end after its first transaction.
            let only_reads = !record.writes_in(&record.transactions[0]);
            check(
                !record.is_confirmed || has_written || only_reads,
                "outcomes",
                || format!("{record:?} has not written to {values:?}"),
            );
            self.check_cause(record, values);
        }
        let mut model = vec![Vec::new(); values.len()];
        let order = self.serial_order(values).into_iter();
        let jobs: Vec<_> = order
            .map(|record| (record, record.replay(&mut model, values)))
            .collect();
        check(model == *values, SERIAL, || {
            format!("the values are {values:?} instead of {model:?}")
        });
        self.check_messages(values);
        if let Some(feed) = feed {
            check_feed(feed, &jobs, values);
        }
    }

    /// Checks that a conflict, or the failure of a probe, has a write as its cause.
    fn check_cause(&self, record: &Record, values: &Values) {
        let Some((Ok(outcome), answered)) = &record.answer else {
            return;
        };
        let had_begun = |mark: &u8| self.records[usize::from(mark - FIRST_MARK)].began < *answered;
        let was_longer = |(n, length): (usize, usize)| values[n].get(length).is_some_and(had_begun);
        let why = || format!("{record:?} has no cause in {values:?}");
        if *outcome == Outcome::Conflict {
            check(record.watched.is_some_and(was_longer), "conflicts", why);
        } else if let Outcome::Failed(at, _) = *outcome
            && let Op::Probe(n) = record.ops[at]
        {
            let is_strict = |one: &Transaction| one.is_strict && one.commands.contains(&at);
            let has_value = was_longer((n, 0)) || record.ops[..at].contains(&Op::Append(n));
            check(
                has_value && record.transactions.iter().any(is_strict),
                "failures",
                why,
            );
        }
    }

    fn check_messages(&self, values: &Values) {
        let marks = &self.messages.marks;
        for record in &self.records {
            let is_due =
                record.has_written(values) && record.ops.iter().any(|op| matches!(op, Op::Publish(_)));
            let (first, last) = span_of(record.mark, marks).unwrap_or_default();
            check(last - first == usize::from(is_due), "messages", || {
                format!("{marks:?} are published for {record:?}")
            });
        }
        for value in values {
            let places = value.iter().filter_map(|&mark| span_of(mark, marks));
            check(places.is_sorted(), "messages", || {
                format!("{marks:?} are published for the writes {value:?}")
            });
        }
    }

    /// The jobs that have run, in an order in which each follows those that it has seen or that had ended before it began.
    fn serial_order(&self, values: &Values) -> Vec<&Record> {
        let has_run = |record: &&Record| record.outcome().is_some() || record.has_written(values);
        let mut left: Vec<_> = self
            .records
            .iter()
            .filter(has_run)
            .map(|record| (record, record.spans(values)))
            .collect();
        let precedes = |(one, its): &(&Record, Vec<Span>), (other, others): &(&Record, Vec<Span>)| {
            let had_ended =
                one.outcome().is_some() && one.answer.as_ref().is_some_and(|(_, at)| *at < other.began);
            one.mark != other.mark && (had_ended || is_before(its, others))
        };
        let mut order = Vec::new();
        while !left.is_empty() {
            let next = left
                .iter()
                .position(|one| !left.iter().any(|other| precedes(other, one)));
            check(next.is_some(), SERIAL, || {
                format!("no order leads to {values:?}: {left:?}")
            });
            order.push(left.remove(next.unwrap_or(0)).0);
        }
        order
    }
}

/// The lengths of a key before and after a job.
#[derive(Debug)]
struct Span {
    key: usize,
    from: usize,
    to: usize,
}

/// Whether one job has used a key before another one, and at least one of them has written it.
fn is_before(one: &[Span], other: &[Span]) -> bool {
    let precedes = |a: &Span, b: &Span| a.key == b.key && a.to <= b.from && a.from < b.to;
    one.iter().any(|a| other.iter().any(|b| precedes(a, b)))
}

/// Compares the entries of a feed with what the transactions of each job have written. The jobs are in a serial order.
fn check_feed(feed: &[Written], jobs: &[(&Record, Vec<Written>)], values: &Values) {
    let (mut earlier, mut count) = (Vec::<(Vec<Span>, usize)>::new(), 0);
    for (record, entries) in jobs.iter().filter(|(_, entries)| !entries.is_empty()) {
        let at = feed.windows(entries.len()).position(|some| some == &entries[..]);
        check(at.is_some(), "feed", || {
            format!("{feed:?} lacks the entries {entries:?} of {record:?}")
        });
        let (spans, at) = (record.spans(values), at.unwrap_or(0));
        let overtakes = earlier
            .iter()
            .any(|(its, place)| at < *place && is_before(its, &spans));
        check(!overtakes, "feed", || {
            format!("{record:?} is too early in {feed:?}")
        });
        earlier.push((spans, at));
        count += entries.len();
    }
    check(feed.len() == count, "feed", || {
        format!("{count} transactions have written, but the entries are {feed:?}")
    });
}

/// Where the first of these marks is, and where the last one ends.
fn span_of(mark: u8, marks: &[u8]) -> Option<(usize, usize)> {
    let is_it = |other: &u8| *other == mark;
    Some((marks.iter().position(is_it)?, marks.iter().rposition(is_it)? + 1))
}

impl Record {
    fn has_written(&self, values: &Values) -> bool {
        values.iter().any(|value| value.contains(&self.mark))
    }

    fn writes_in(&self, transaction: &Transaction) -> bool {
        self.ops[transaction.commands.clone()]
            .iter()
            .any(|op| op.writes())
    }

    /// The outcome, if it tells on which values the commands have run.
    fn outcome(&self) -> Option<&Outcome> {
        match self.answer.as_ref()?.0.as_ref().ok()? {
            Outcome::Conflict => None,
            Outcome::Failed(at, _) if matches!(self.ops[*at], Op::Probe(_)) => None,
            outcome => Some(outcome),
        }
    }

    fn replies(&self) -> Option<&[Reply]> {
        match self.outcome()? {
            Outcome::Replies(replies) => Some(replies),
            _ => None,
        }
    }

    /// The parts of the keys' histories that the job has written, and the points at which it has read the others.
    fn spans(&self, values: &Values) -> Vec<Span> {
        let mut seen: Vec<(usize, usize)> = self.watched.into_iter().collect();
        if let (Some(Outcome::Failed(_, reply)), Op::Fickle(n)) = (self.outcome(), self.ops[0]) {
            seen.push((n, length_in(reply).saturating_sub(1)));
        }
        for (op, reply) in self.ops.iter().zip(self.replies().unwrap_or_default()) {
            if let Op::Get(n) | Op::Look(n) = *op {
                seen.push((n, length_in(reply)));
            }
        }
        let span = |key: usize| {
            let read = || {
                seen.iter()
                    .find(|(n, _)| *n == key)
                    .map(|&(_, length)| (length, length))
            };
            span_of(self.mark, &values[key])
                .or_else(read)
                .map(|(from, to)| Span { key, from, to })
        };
        (0..values.len()).filter_map(span).collect()
    }

    /// Runs the job on the model, and compares the outcome with the one that the client was told. Returns what each transaction has written.
    fn replay(&self, model: &mut Values, values: &Values) -> Vec<Written> {
        let holds = self.watched.is_none_or(|(n, length)| model[n].len() == length);
        check(holds, SERIAL, || {
            format!("{self:?} has run on {model:?} despite its watch")
        });
        let marks_in = |all: &Values| all.iter().flatten().filter(|mark| **mark == self.mark).count();
        let (mut replies, mut failed, mut entries) = (Vec::new(), None, Vec::new());
        for transaction in &self.transactions {
            let (first, keys) = (transaction.commands.start, model.len());
            // Only the final values tell where a pipeline with an unknown outcome was cut short.
            let may_end = first > 0 && (transaction.is_strict || matches!(self.ops[first], Op::Find(_)));
            if may_end && marks_in(model) == marks_in(values) {
                break;
            }
            let (before, ops) = (model.clone(), self.ops[transaction.commands.clone()].iter());
            replies.extend(ops.filter_map(|op| op.run(keys, &mut |op| Some(self.call(op, model)))));
            if transaction.is_strict && replies[first].is_error() {
                (*model, failed) = (before, Some((first, replies[first].clone())));
                break;
            }
            entries.extend(self.writes_in(transaction).then(|| written(&before, model)));
        }
        let expected = Outcome::of(replies, failed);
        check(
            self.outcome().is_none_or(|told| *told == expected),
            SERIAL,
            || format!("{self:?} should have had {expected:?}, and left {model:?}"),
        );
        entries
    }

    /// Runs a command that is no script on the model.
    fn call(&self, op: Op, model: &mut Values) -> Reply {
        match op {
            Op::Append(n) => {
                model[n].push(self.mark);
                Reply::Int(model[n].len().try_into().expect("a length"))
            }
            Op::Get(n) if model[n].is_empty() => Reply::Nil,
            Op::Get(n) => Reply::Bulk(model[n].clone().into()),
            Op::Probe(n) if model[n].is_empty() => Reply::Int(0),
            Op::Probe(_) => Reply::wrong_type(),
            _ => Reply::ok(),
        }
    }
}
