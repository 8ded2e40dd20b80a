//! The members of a large sorted set in order of score and name, with fast access by rank. They are stored in sorted
//! runs of up to 512 entries, each with its length beside it. A member's rank is the sum of the lengths of the runs
//! before its own, plus its position there. A copy shares all runs, and a change copies one.
//!
//! Not a counted tree: no well-maintained crate has one with cheap copies, which snapshots need.

use std::ops::Range;
use std::sync::Arc;

use imbl::Vector;

use super::Blob;
use super::zset::Score;

const RUN_MAX: usize = 512;

pub(crate) type Entry = (Score, Blob);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Run {
    len: u32,
    entries: Arc<Vec<Entry>>,
}

impl Run {
    fn new(entries: Vec<Entry>) -> Run {
        Run {
            len: u32::try_from(entries.len()).unwrap_or(u32::MAX),
            entries: Arc::new(entries),
        }
    }

    fn len(&self) -> usize {
        self.len as usize
    }
}

/// Entries in order. No run is empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ranked {
    runs: Vector<Run>,
    len: usize,
}

/// Compares entries alone: where runs begin and end depends on past changes.
impl PartialEq for Ranked {
    fn eq(&self, other: &Ranked) -> bool {
        self.len == other.len && self.range(0..self.len).eq(other.range(0..other.len))
    }
}

impl Eq for Ranked {}

fn key(entry: &Entry) -> (Score, &[u8]) {
    (entry.0, &entry.1)
}

/// The number of entries in these runs.
fn total(runs: &[Run]) -> usize {
    runs.iter().map(Run::len).sum()
}

impl Ranked {
    /// From entries in any order.
    pub(crate) fn of(mut entries: Vec<Entry>) -> Ranked {
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1[..].cmp(&b.1[..])));
        let len = entries.len();
        let mut rest = entries.into_iter();
        let runs = (0..len.div_ceil(RUN_MAX)).map(|_| Run::new(rest.by_ref().take(RUN_MAX).collect()));
        Ranked {
            runs: runs.collect(),
            len,
        }
    }

    /// Number of entries before the first one for which `before` is false. It must be false for all later ones, too.
    pub(crate) fn partition_point(&self, before: impl Fn(&Entry) -> bool) -> usize {
        let (run, at) = self.place(before);
        self.ahead(run) + at
    }

    /// As [`Ranked::partition_point`], but slower, and for any `before`: the result doesn't depend on where runs end, which differs between
    /// replicas.
    pub(crate) fn bisect_ranks(&self, before: impl Fn(&Entry) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            let (run, at) = self.find(middle);
            if before(&self.runs[run].entries[at]) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(crate) fn has_one_score(&self) -> bool {
        let first = self.runs.front().and_then(|run| run.entries.first());
        let last = self.runs.back().and_then(|run| run.entries.last());
        first.map(|entry| entry.0) == last.map(|entry| entry.0)
    }

    /// The run and the position in it of the first entry for which `before` is false.
    fn place(&self, before: impl Fn(&Entry) -> bool) -> (usize, usize) {
        let (mut low, mut high) = (0, self.runs.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.runs[middle].entries.last().is_some_and(&before) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let at = self
            .runs
            .get(low)
            .map_or(0, |run| run.entries.partition_point(&before));
        (low, at)
    }

    /// Number of entries in the runs before this one, added up from the nearer end.
    fn ahead(&self, run: usize) -> usize {
        let is_late = run > self.runs.len() / 2;
        let mut wanted = if is_late { run..self.runs.len() } else { 0..run };
        let (mut runs, mut sum) = (self.runs.focus(), 0);
        while !wanted.is_empty() {
            let (place, leaf) = runs.chunk_at(wanted.start);
            sum += total(&leaf[wanted.start - place.start..wanted.end.min(place.end) - place.start]);
            wanted.start = place.end;
        }
        if is_late { self.len - sum } else { sum }
    }

    /// Adds an entry, which must be new.
    pub(crate) fn insert(&mut self, entry: Entry) {
        self.len += 1;
        let (run, at) = self.place(|other| key(other) < key(&entry));
        // An entry after all others is added to the last run.
        let (run, at) = match self.runs.len().checked_sub(1) {
            None => return self.runs.push_back(Run::new(vec![entry])),
            Some(last) if run > last => (last, self.runs[last].len()),
            Some(_) => (run, at),
        };
        let Some(found) = self.runs.get_mut(run) else {
            return;
        };
        let entries = Arc::make_mut(&mut found.entries);
        entries.insert(at, entry);
        found.len += 1;
        if entries.len() > RUN_MAX {
            // Appending splits off only the new entry, so that ascending inserts leave full runs behind.
            let cut = if at == RUN_MAX { at } else { RUN_MAX / 2 };
            let rest = entries.split_off(cut);
            found.len = u32::try_from(cut).unwrap_or(u32::MAX);
            self.runs.insert(run + 1, Run::new(rest));
        }
    }

    /// Removes an entry, which must be there.
    pub(crate) fn remove(&mut self, entry: &Entry) {
        let (run, at) = self.place(|other| key(other) < key(entry));
        let Some(found) = self.runs.get_mut(run) else {
            return;
        };
        quorate_base::test_assert!(found.entries[at] == *entry, "it is there");
        Arc::make_mut(&mut found.entries).remove(at);
        found.len -= 1;
        self.len -= 1;
        self.tidy(run);
    }

    /// Removes the entries at these ranks, which must lie within the set, and returns them.
    pub(crate) fn drain(&mut self, ranks: Range<usize>) -> Vec<Entry> {
        let mut gone = Vec::with_capacity(ranks.len());
        let (mut run, mut from) = self.find(ranks.start);
        while let Some(found) = self.runs.get_mut(run) {
            let count = (found.len() - from).min(ranks.len() - gone.len());
            gone.extend(Arc::make_mut(&mut found.entries).drain(from..from + count));
            found.len -= count as u32;
            if gone.len() == ranks.len() {
                self.tidy(run);
                break;
            }
            if from == 0 {
                self.runs.remove(run);
            } else {
                (run, from) = (run + 1, 0);
            }
        }
        self.len -= gone.len();
        gone
    }

    /// Removes a run if it is empty, or joins it with the next one if both are short.
    fn tidy(&mut self, run: usize) {
        let len = self.runs[run].len();
        if len == 0 {
            self.runs.remove(run);
        } else if len < RUN_MAX / 8
            && self
                .runs
                .get(run + 1)
                .is_some_and(|next| next.len() + len <= RUN_MAX / 2)
        {
            let next = self.runs.remove(run + 1);
            if let Some(found) = self.runs.get_mut(run) {
                found.len += next.len;
                Arc::make_mut(&mut found.entries).extend_from_slice(&next.entries);
            }
        }
    }

    /// The entries at these ranks, which must lie within the set.
    pub(crate) fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &Entry> {
        let (first, from) = self.find(range.start);
        let (last, to) = self.find(range.end.max(range.start));
        (first..=last).flat_map(move |run| {
            let entries = self.runs.get(run).map_or(&[][..], |run| &run.entries[..]);
            let from = if run == first { from } else { 0 };
            let to = if run == last { to } else { entries.len() };
            entries[from..to].iter()
        })
    }

    /// The run of a rank, and the position in it. Searches from the nearer end, leaf by leaf of the vector.
    fn find(&self, rank: usize) -> (usize, usize) {
        if rank >= self.len {
            return (self.runs.len(), 0);
        }
        let mut runs = self.runs.focus();
        // A run, and the number of entries before it.
        let (mut run, mut ahead) = if rank > self.len / 2 {
            (self.runs.len(), self.len)
        } else {
            (0, 0)
        };
        while ahead > rank {
            let (place, leaf) = runs.chunk_at(run - 1);
            (run, ahead) = (place.start, ahead - total(leaf));
        }
        loop {
            let (_, leaf) = runs.chunk_at(run);
            for one in leaf {
                if rank < ahead + one.len() {
                    return (run, rank - ahead);
                }
                (run, ahead) = (run + 1, ahead + one.len());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(n: u64) -> Entry {
        let score = Score::new((n % 97) as f64).expect("a number");
        (score, Blob::from(&n.to_le_bytes()[..]))
    }

    #[test]
    fn it_ranks_like_a_sorted_list_while_growing_and_shrinking() {
        let (mut ranked, mut model) = (Ranked::default(), Vec::new());
        let check = |ranked: &Ranked, model: &Vec<Entry>| {
            assert!(
                ranked
                    .runs
                    .iter()
                    .all(|run| run.len() == run.entries.len() && run.len > 0)
            );
            assert!(ranked.range(0..model.len()).eq(model.iter()));
            assert!(ranked.range(0..model.len()).rev().eq(model.iter().rev()));
            let (from, to) = (model.len() / 3, model.len() / 2);
            assert!(ranked.range(from..to).eq(&model[from..to]));
            for score in [0, 1, 50, 96, 97] {
                let score = Score::new(f64::from(score)).expect("a number");
                let place = model.partition_point(|entry| entry.0 < score);
                assert_eq!(ranked.partition_point(|entry| entry.0 < score), place);
            }
        };
        // A step that is coprime with the count visits each number once, out of order.
        let count = 20_000_u64;
        for n in (0..count).map(|i| i * 7919 % count) {
            let at = model.partition_point(|other| key(other) < key(&entry(n)));
            model.insert(at, entry(n));
            ranked.insert(entry(n));
        }
        check(&ranked, &model);
        for ranks in [0..1, 0..3000, 700..15_000, 19_000..20_000] {
            for mut ranked in [ranked.clone(), Ranked::of(model.clone())] {
                let mut model = model.clone();
                assert!(model.drain(ranks.clone()).eq(ranked.drain(ranks.clone())));
                check(&ranked, &model);
            }
        }
        let kept = ranked.clone();
        for n in (0..count).map(|i| i * 6007 % count).take(19_900) {
            let at = model.partition_point(|other| key(other) < key(&entry(n)));
            model.remove(at);
            ranked.remove(&entry(n));
        }
        check(&ranked, &model);
        assert_eq!(kept.range(0..20_000).count(), 20_000, "a copy does not change");
        assert!(
            ranked.runs.len() <= 3,
            "small runs are joined: {}",
            ranked.runs.len()
        );
    }
}
