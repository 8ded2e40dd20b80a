//! Changes of lists: pops and pushes at the left end, edits in the middle, and pops and pushes at the right end, in that order.
//!
//! Large lists are first compared by the numbers of their elements, which pushes, pops and `LSET` preserve. Otherwise a few alignments
//! are tried and the one with the shortest commands wins. `LREM` and `LINSERT` renumber only the elements towards the nearer end, so
//! usually just the two ends have to be aligned, which costs by the distance of the edits from them. Aligning whole lists takes O(n).

use std::ops::Range;

use bytes::Bytes;

use super::{Output, State, shared, text};
use crate::Rules;
use crate::values::list::{self, End};
use crate::values::{Item, ValueRef};

/// The most edits in the middle. What lies behind them is popped and pushed again.
const EDITS_MAX: usize = 1024;
/// The most `LREM` and `LINSERT` commands, since each takes O(n) to check and to execute.
const SEARCHES_MAX: usize = 64;
/// The most adjacent elements that are recognized as removed or inserted in the middle.
const WINDOW: usize = 16;
/// How many equal elements make an alignment certain. One is best where edits are close together, more where elements repeat.
const RUNS: [usize; 2] = [1, 8];
/// The most occurrences of one list's first element that are tried as the start in the other.
const STARTS_MAX: usize = 4;
/// How many unchanged elements are aligned together with an end of a list.
const MARGIN: usize = RUNS[1];
/// If aligning only the ends would pop and push more bytes than this again, the whole lists are aligned.
const RESENT_BYTES_MAX: usize = 16 << 10;

/// Elements are given by their indexes in the new list, except for the removed one.
#[derive(Debug, Clone, Copy)]
enum Edit {
    Set(usize),
    /// `LINSERT` of this element after its left neighbour.
    InsertAfter(usize),
    /// `LINSERT` of this element before the old list's element `pivot`.
    InsertBefore {
        new: usize,
        pivot: usize,
    },
    /// `LREM` of the old list's element `old`. `at` is where it was last removed.
    Remove {
        old: usize,
        count: isize,
        at: usize,
    },
}

impl Edit {
    /// The same edit in lists that have so many more elements at their left ends.
    fn behind(self, old_start: usize, new_start: usize) -> Edit {
        match self {
            Edit::Set(new) => Edit::Set(new_start + new),
            Edit::InsertAfter(new) => Edit::InsertAfter(new_start + new),
            Edit::InsertBefore { new, pivot } => Edit::InsertBefore {
                new: new_start + new,
                pivot: old_start + pivot,
            },
            Edit::Remove { old, count, at } => Edit::Remove {
                old: old_start + old,
                count,
                at: new_start + at,
            },
        }
    }
}

/// The edits turn the range `old` of the old list into the range `new` of the new one. Everything else is popped and pushed.
#[derive(Debug, Default)]
struct Plan {
    old: Range<usize>,
    new: Range<usize>,
    edits: Vec<Edit>,
}

pub(super) fn change(before: ValueRef<'_>, after: ValueRef<'_>, out: &mut Output<'_>) {
    let plan = by_numbers(before, after)
        .or_else(|| (out.rules >= Rules::LIST_ENDS_COMPARED).then(|| by_ends(before, after))?)
        .unwrap_or_else(|| aligned((before, 0..before.len()), (after, 0..after.len()), None).0);
    plan.emit(before, after, out);
}

/// The cheapest plan for these ranges of two lists, in indexes of the ranges, and the bytes that it may pop only to push them again. `only`
/// is as in [`Lists`].
fn aligned(
    before: (ValueRef<'_>, Range<usize>),
    after: (ValueRef<'_>, Range<usize>),
    only: Option<End>,
) -> (Plan, usize) {
    let [old, new] = [list::range(before.0, before.1), list::range(after.0, after.1)];
    let [old, new] = [&old, &new].map(|list| list.iter().map(|item| &**item).collect::<Vec<_>>());
    let plan = Lists {
        old: &old,
        new: &new,
        only,
    }
    .cheapest();
    let outside = |list: &[&[u8]], kept: &Range<usize>| {
        let items = list[..kept.start].iter().chain(&list[kept.end..]);
        items.map(|item| item.len() + 8).sum::<usize>()
    };
    let resent = outside(&old, &plan.old).min(outside(&new, &plan.new));
    (plan, resent)
}

/// The plan for large lists that have most of their elements in common, consecutively and under the same numbers.
fn by_ends(before: ValueRef<'_>, after: ValueRef<'_>) -> Option<Plan> {
    let overlap = list::overlap(before, after, after.len() / 2)?;
    let starts = std::iter::once(0).chain(overlap.unequal.iter().map(|offset| offset + 1));
    let ends = overlap.unequal.iter().copied().chain([overlap.len]);
    let (start, end) = starts.zip(ends).max_by_key(|(start, end)| end - start)?;
    if end - start < (after.len() / 2).max(2 * MARGIN) {
        return None;
    }
    let (head, head_resent) = aligned(
        (before, 0..overlap.before + start + MARGIN),
        (after, 0..overlap.after + start + MARGIN),
        Some(End::Left),
    );
    let (old_start, new_start) = (overlap.before + end - MARGIN, overlap.after + end - MARGIN);
    let (tail, tail_resent) = aligned(
        (before, old_start..before.len()),
        (after, new_start..after.len()),
        Some(End::Right),
    );
    let tail_edits = tail.edits.iter().map(|edit| edit.behind(old_start, new_start));
    (head_resent + tail_resent <= RESENT_BYTES_MAX).then(|| Plan {
        old: head.old.start..old_start + tail.old.end,
        new: head.new.start..new_start + tail.new.end,
        edits: head.edits.iter().copied().chain(tail_edits).collect(),
    })
}

/// The arguments of `LREM`, if all that has changed is that a large list has lost one element near an end, as queues do. Costs by the
/// distance from that end.
pub(crate) fn removal_near_end(before: State<'_>, after: State<'_>) -> Option<Vec<Bytes>> {
    let ((before, old_expiry), (after, expiry)) = before.zip(after)?;
    if before.large()?.len() != after.large()?.len() + 1 || old_expiry != expiry {
        return None;
    }
    let overlap = list::overlap(before, after, EDITS_MAX).filter(|it| it.len == after.len())?;
    let (end, count, depth) = match overlap.before {
        0 => (End::Right, -1, overlap.len - overlap.unequal.first()?),
        _ => (End::Left, 1, overlap.unequal.last()? + 1),
    };
    if depth > EDITS_MAX {
        return None;
    }
    let old: Vec<_> = list::iter(before, end).take(depth + 1).collect();
    let new: Vec<_> = list::iter(after, end).take(depth).collect();
    let at = old
        .iter()
        .zip(&new)
        .take_while(|(old, new)| ***old == ***new)
        .count();
    let is_first = old[..at].iter().all(|other| **other != *old[at]);
    let is_only_change = old[at + 1..]
        .iter()
        .zip(&new[at..])
        .all(|(old, new)| **old == **new);
    (is_first && is_only_change).then(|| vec![text(&count), shared(old[at])])
}

/// The plan for large lists in which no element has been removed or inserted in the middle.
fn by_numbers(before: ValueRef<'_>, after: ValueRef<'_>) -> Option<Plan> {
    let overlap = list::overlap(before, after, EDITS_MAX)?;
    let mut unequal = &overlap.unequal[..];
    if let Some(first) = unequal.first()
        && (unequal.len() > 1 || before.len() != after.len())
    {
        let window = |list, at: usize| list::range(list, at..ValueRef::len(list).min(at + WINDOW + 1));
        let (old, new) = (
            window(before, overlap.before + first),
            window(after, overlap.after + first),
        );
        let has = |items: &[Item<'_>], wanted: &[u8]| items.iter().any(|item| **item == *wanted);
        if has(&old, &new[0]) || has(&new, &old[0]) {
            return None;
        }
    }
    let mut kept = 0..overlap.len;
    while unequal.first() == Some(&kept.start) {
        (unequal, kept.start) = (&unequal[1..], kept.start + 1);
    }
    while unequal.last().is_some_and(|last| last + 1 == kept.end) {
        (unequal, kept.end) = (&unequal[..unequal.len() - 1], kept.end - 1);
    }
    (!kept.is_empty()).then(|| Plan {
        old: overlap.before + kept.start..overlap.before + kept.end,
        new: overlap.after + kept.start..overlap.after + kept.end,
        edits: unequal
            .iter()
            .map(|offset| Edit::Set(overlap.after + offset))
            .collect(),
    })
}

impl Plan {
    fn emit(&self, before: ValueRef<'_>, after: ValueRef<'_>, out: &mut Output<'_>) {
        let element = |list, at| list::get(list, at).map(Item::to_bytes).unwrap_or_default();
        let from = |end, count| {
            list::iter(after, end)
                .take(count)
                .collect::<Vec<_>>()
                .into_iter()
                .rev()
        };
        let pushed = |end, count| from(end, count).map(|item| [shared(item)]);
        let pop = |command, count: usize, out: &mut Output<'_>| {
            if count > 0 {
                out.command(command, [text(&count)]);
            }
        };
        if self.old.is_empty() {
            out.batches("RPUSH", list::iter(after, End::Left).map(|item| [shared(item)]));
            return pop("LPOP", before.len(), out);
        }
        if (self.old.start, self.new.start) == (1, 1) {
            out.command("LSET", [text(&0), element(after, 0)]);
        } else {
            pop("LPOP", self.old.start, out);
            out.batches("LPUSH", pushed(End::Left, self.new.start));
        }
        for edit in &self.edits {
            match *edit {
                Edit::Set(at) => out.command("LSET", [text(&at), element(after, at)]),
                Edit::InsertAfter(at) => {
                    out.command(
                        "LINSERT",
                        ["AFTER".into(), element(after, at - 1), element(after, at)],
                    );
                }
                Edit::InsertBefore { new, pivot } => {
                    out.command(
                        "LINSERT",
                        ["BEFORE".into(), element(before, pivot), element(after, new)],
                    );
                }
                Edit::Remove { old, count, .. } => out.command("LREM", [text(&count), element(before, old)]),
            }
        }
        match (before.len() - self.old.end, after.len() - self.new.end) {
            (1, 1) => out.command("LSET", [text(&self.new.end), element(after, self.new.end)]),
            (pops, pushes) => {
                pop("RPOP", pops, out);
                out.batches("RPUSH", pushed(End::Right, pushes));
            }
        }
    }
}

/// While edits are made from left to right, the list at the position `(i, j)` consists of `new[..j]` and `old[i..]`.
#[derive(Clone, Copy)]
struct Lists<'a> {
    old: &'a [&'a [u8]],
    new: &'a [&'a [u8]],
    /// Set if these are only one end of two lists, with [`MARGIN`] equal elements towards the rest. Plans must keep those, and can't search
    /// from the other end, since the rest may have the same element.
    only: Option<End>,
}

impl Lists<'_> {
    fn cheapest(self) -> Plan {
        let Lists { old, new, .. } = self;
        if old.is_empty() || new.is_empty() {
            return Plan::default();
        }
        let places = |list: &[&[u8]], wanted: &[u8]| -> Vec<usize> {
            (1..list.len())
                .filter(|&at| list[at] == wanted)
                .take(STARTS_MAX)
                .collect()
        };
        let suffix = old
            .iter()
            .rev()
            .zip(new.iter().rev())
            .take_while(|(a, b)| a == b)
            .count();
        let prefix = self.run(0, 0, usize::MAX);
        let mut starts = Vec::from_iter((prefix > 0).then_some((0, 0)));
        starts.extend(self.realign(0, 0, RUNS[1]));
        starts.extend(places(old, new[0]).into_iter().map(|i| (i, 0)));
        starts.extend(places(new, old[0]).into_iter().map(|j| (0, j)));
        starts.extend((suffix > 0).then_some((old.len() - suffix, new.len() - suffix)));
        let only_prefix = Plan {
            old: 0..prefix,
            new: 0..prefix,
            edits: Vec::new(),
        };
        let edited = starts
            .into_iter()
            .flat_map(|(i, j)| RUNS.map(|certain| self.plan(i, j, certain)));
        let plans = std::iter::once(only_prefix)
            .chain(edited)
            .chain([Plan::default()])
            .filter(|plan| self.keeps_the_rest(plan));
        plans.min_by_key(|plan| self.cost(plan)).unwrap_or_default()
    }

    /// Always true of the plan for the common prefix or of that for the common suffix.
    fn keeps_the_rest(self, plan: &Plan) -> bool {
        match self.only {
            None => true,
            Some(End::Left) => (plan.old.end, plan.new.end) == (self.old.len(), self.new.len()),
            Some(End::Right) => (plan.old.start, plan.new.start) == (0, 0) && !plan.old.is_empty(),
        }
    }

    /// About the size of a plan's commands.
    fn cost(self, plan: &Plan) -> usize {
        const COMMAND: usize = 16;
        let bytes = |items: &[&[u8]]| items.iter().map(|item| item.len() + 8).sum::<usize>();
        let end = |pops: usize, pushed: &[&[u8]]| match (pops, pushed.len()) {
            (1, 1) if !plan.old.is_empty() => COMMAND + bytes(pushed),
            (pops, pushes) => COMMAND * (pops.min(1) + pushes.min(1)) + bytes(pushed),
        };
        let edits = plan.edits.iter().map(|edit| match *edit {
            Edit::Set(new) => bytes(&[self.new[new]]),
            Edit::InsertAfter(new) => bytes(&self.new[new - 1..=new]),
            Edit::InsertBefore { new, pivot } => bytes(&[self.new[new], self.old[pivot]]),
            Edit::Remove { old, .. } => bytes(&[self.old[old]]),
        });
        end(plan.old.start, &self.new[..plan.new.start])
            + edits.map(|bytes| COMMAND + bytes).sum::<usize>()
            + end(self.old.len() - plan.old.end, &self.new[plan.new.end..])
    }

    /// The number of equal elements from a position on, up to `most`.
    fn run(self, i: usize, j: usize, most: usize) -> usize {
        let pairs = self.old[i..].iter().zip(&self.new[j..]);
        // Most elements are shared, so their bytes needn't be loaded.
        pairs
            .take(most)
            .take_while(|&(&a, &b)| std::ptr::eq(a, b) || a == b)
            .count()
    }

    /// The best position with equal elements that is near `(i, j)`, other than itself.
    fn realign(self, i: usize, j: usize, certain: usize) -> Option<(usize, usize)> {
        let mut best = None;
        for distance in 1..=WINDOW {
            if best.is_some_and(|(penalty, _)| penalty <= distance) {
                break;
            }
            let steps = (0..distance).flat_map(|less| [(distance, less), (less, distance)]);
            for (i, j) in steps
                .chain([(distance, distance)])
                .map(|(di, dj)| (i + di, j + dj))
            {
                if i >= self.old.len() || j >= self.new.len() || self.old[i] != self.new[j] {
                    continue;
                }
                let run = self.run(i, j, certain);
                let is_complete = (i + run, j + run) == (self.old.len(), self.new.len());
                let penalty = distance + if is_complete { 0 } else { certain - run };
                if best.is_none_or(|(least, _)| penalty < least) {
                    best = Some((penalty, (i, j)));
                }
            }
        }
        best.map(|(_, position)| position)
    }

    /// Begins at a position with equal elements, and edits as far as the lists can be aligned.
    fn plan(self, mut i: usize, mut j: usize, certain: usize) -> Plan {
        let mut plan = Plan {
            old: i..i,
            new: j..j,
            edits: Vec::new(),
        };
        let mut searches = 0;
        loop {
            let run = self.run(i, j, usize::MAX);
            (i, j) = (i + run, j + run);
            (plan.old.end, plan.new.end) = (i, j);
            let Some((next_i, next_j)) = self.realign(i, j, certain) else {
                return plan;
            };
            while (i, j) != (next_i, next_j) {
                let count = plan.edits.len();
                if count >= EDITS_MAX || searches >= SEARCHES_MAX {
                    return plan;
                }
                if i < next_i && j < next_j {
                    plan.edits
                        .extend((self.old[i] != self.new[j]).then_some(Edit::Set(j)));
                    (i, j) = (i + 1, j + 1);
                } else {
                    let is_removal = i < next_i;
                    let edit = if is_removal {
                        self.removal(i, j, &mut plan.edits)
                    } else {
                        self.insertion(i, j)
                    };
                    let Some(edit) = edit else { return plan };
                    plan.edits.push(edit);
                    searches += plan.edits.len() - count;
                    (i, j) = (i + usize::from(is_removal), j + usize::from(!is_removal));
                }
                (plan.old.end, plan.new.end) = (i, j);
            }
        }
    }

    /// The `LREM` that removes `old[i]`, if it is the first or the last of its kind. It replaces the last edit if it can include that.
    fn removal(self, i: usize, j: usize, edits: &mut Vec<Edit>) -> Option<Edit> {
        let element = self.old[i];
        // Among adjacent equal elements it makes no difference which one is removed.
        let is_first_from = |start: usize| {
            self.new[start..j]
                .iter()
                .skip_while(|it| **it != element)
                .all(|it| *it == element)
        };
        if let Some(&Edit::Remove {
            old,
            count: count @ 1..,
            at,
        }) = edits.last()
            && self.old[old] == element
            && self.new[at - 1] != element
            && is_first_from(at)
        {
            edits.pop();
            return Some(Edit::Remove {
                old,
                count: count + 1,
                at: j,
            });
        }
        let is_last = || {
            !self.old[i..]
                .iter()
                .skip_while(|it| **it == element)
                .any(|it| *it == element)
        };
        let count = if self.only != Some(End::Right) && is_first_from(0) {
            1
        } else {
            (self.only != Some(End::Left) && is_last()).then_some(-1)?
        };
        Some(Edit::Remove { old: i, count, at: j })
    }

    /// The `LINSERT` that inserts `new[j]`, if a neighbour is the first of its kind.
    fn insertion(self, i: usize, j: usize) -> Option<Edit> {
        if self.only == Some(End::Right) {
            return None;
        }
        let is_first = |at: usize| !self.new[..at].contains(&self.new[at]);
        // Among adjacent equal elements it makes no difference where it is inserted.
        let start = j - self.new[..j]
            .iter()
            .rev()
            .take_while(|it| **it == self.new[j])
            .count();
        if let Some(at) = [j, start].into_iter().find(|&at| at > 0 && is_first(at - 1)) {
            return Some(Edit::InsertAfter(at));
        }
        if start < j && is_first(start) {
            return Some(Edit::InsertAfter(start + 1));
        }
        (!self.new[..j].contains(&self.old[i])).then_some(Edit::InsertBefore { new: j, pivot: i })
    }
}
