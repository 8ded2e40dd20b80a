//! What clients have asked and were told, and the checks of that against the final values.
//!
//! | check | what has to hold |
//! |---|---|
//! | outcomes | all copies of a job have the same replies; a job that was refused has no effect, and one that is said to be committed has |
//! | strict serializability | in some order that agrees with real time, a model gives the same replies and final values, and watches hold |
//! | conflicts | a job gets a conflict only if its watched key was written |
//! | messages | the message of each job with an effect is published once, in the order of the writes to each key; no other is |
//!
//! A client sends its next job after the answer to the one before, so real time includes the order of a connection.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::{AttemptId, Error, GroupId, Reply, Result};
use quorate_machine::ChannelMessage;
use quorate_txn::{Number, Outcome};

use super::super::checks::check;
use super::ops::{Op, Values, length_in};

const SERIAL: &str = "strict serializability";
/// The mark of the first job. Marks are letters, so that values are legible.
const FIRST_MARK: u8 = b'A';

/// Whether an answer holds for all copies of a job. Other definite errors only say that one copy had no effect.
pub fn is_final(result: &Result<Outcome>) -> bool {
    matches!(result, Ok(_) | Err(Error::Aborted(_) | Error::Invalid(_)))
}

#[derive(Debug)]
struct Record {
    mark: u8,
    ops: Rc<[Op]>,
    is_strict: bool,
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

/// The messages of commits, in the order in which the product publishes them (`src/cluster/pubsub/mod.rs`).
#[derive(Default)]
pub struct Messages {
    /// What came with the votes of each attempt. `None`: it is published.
    voted: BTreeMap<AttemptId, Option<BTreeMap<GroupId, Vec<ChannelMessage>>>>,
    marks: Vec<u8>,
}

impl Messages {
    pub fn vote(&mut self, attempt: AttemptId, shard: GroupId, messages: Vec<ChannelMessage>) {
        if !messages.is_empty()
            && let Some(voted) = self.voted.entry(attempt).or_insert(Some(BTreeMap::new()))
        {
            voted.insert(shard, messages);
        }
    }

    /// To be called before a participant commits. The first one finds the messages published, by the order of their shards.
    pub fn commit(&mut self, attempt: AttemptId) {
        let voted = self.voted.get_mut(&attempt).and_then(Option::take);
        voted
            .into_iter()
            .flat_map(BTreeMap::into_values)
            .for_each(|messages| self.publish(messages));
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
    /// Adds a job, and returns its mark.
    pub fn begin(
        &mut self,
        ops: Rc<[Op]>,
        is_strict: bool,
        watched: Option<(usize, usize)>,
        number: Option<Number>,
        began: u64,
    ) -> u8 {
        let mark = FIRST_MARK + self.records.len() as u8;
        self.records.push(Record {
            mark,
            ops,
            is_strict,
            watched,
            number,
            began,
            copies: 0,
            is_confirmed: false,
            answer: None,
        });
        mark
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

    pub fn judge(&self, values: &Values) {
        for record in &self.records {
            let has_written = record.has_written(values);
            let is_refused = record.copies == 0 || record.answer.is_some() && record.replies().is_none();
            check(!(is_refused && has_written), "outcomes", || {
                format!("{record:?} has written to {values:?}")
            });
            let only_reads = record.ops.iter().all(|op| matches!(op, Op::Get(_) | Op::Look(_)));
            check(
                !record.is_confirmed || has_written || only_reads,
                "outcomes",
                || format!("{record:?} has not written to {values:?}"),
            );
            if let Some((Ok(Outcome::Conflict), answered)) = record.answer {
                let writer = record.watched.and_then(|(n, length)| values[n].get(length));
                let had_begun = |mark: &u8| self.records[usize::from(mark - FIRST_MARK)].began < answered;
                check(writer.is_some_and(had_begun), "conflicts", || {
                    format!("{record:?} had none in {values:?}")
                });
            }
        }
        let mut model = vec![Vec::new(); values.len()];
        for record in self.serial_order(values) {
            record.replay(&mut model);
        }
        check(model == *values, SERIAL, || {
            format!("the values are {values:?} instead of {model:?}")
        });
        self.check_messages(values);
    }

    fn check_messages(&self, values: &Values) {
        let marks = &self.messages.marks;
        for record in &self.records {
            let is_due = record.has_written(values) && matches!(record.ops.last(), Some(Op::Publish(_)));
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
            let is_before = |a: &Span| {
                others
                    .iter()
                    .any(|b| a.key == b.key && a.to <= b.from && a.from < b.to)
            };
            let had_ended =
                one.outcome().is_some() && one.answer.as_ref().is_some_and(|(_, at)| *at < other.began);
            one.mark != other.mark && (had_ended || its.iter().any(is_before))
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

/// Where the first of these marks is, and where the last one ends.
fn span_of(mark: u8, marks: &[u8]) -> Option<(usize, usize)> {
    let is_it = |other: &u8| *other == mark;
    Some((marks.iter().position(is_it)?, marks.iter().rposition(is_it)? + 1))
}

impl Record {
    fn has_written(&self, values: &Values) -> bool {
        values.iter().any(|value| value.contains(&self.mark))
    }

    /// The outcome, if the client was told that the commands have run.
    fn outcome(&self) -> Option<&Outcome> {
        let outcome = self.answer.as_ref()?.0.as_ref().ok()?;
        (*outcome != Outcome::Conflict).then_some(outcome)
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

    /// Runs the job on the model, and compares the outcome with the one that the client was told.
    fn replay(&self, model: &mut Values) {
        let holds = self.watched.is_none_or(|(n, length)| model[n].len() == length);
        check(holds, SERIAL, || {
            format!("{self:?} has run on {model:?} despite its watch")
        });
        let (before, keys) = (model.clone(), model.len());
        let mut call = |op| {
            Some(match op {
                Op::Append(n) => {
                    model[n].push(self.mark);
                    Reply::Int(model[n].len().try_into().ok()?)
                }
                Op::Get(n) if model[n].is_empty() => Reply::Nil,
                Op::Get(n) => Reply::Bulk(model[n].clone().into()),
                _ => Reply::ok(),
            })
        };
        let replies: Vec<Reply> = self.ops.iter().filter_map(|op| op.run(keys, &mut call)).collect();
        let failed = (self.is_strict && replies[0].is_error()).then(|| (0, replies[0].clone()));
        if failed.is_some() {
            model.clone_from(&before);
        }
        let expected = Outcome::of(replies, failed);
        check(
            self.outcome().is_none_or(|told| *told == expected),
            SERIAL,
            || format!("{self:?} should have had {expected:?} after {before:?}"),
        );
    }
}
