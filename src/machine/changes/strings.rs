//! Changes of strings: `SET`, or `SETRANGE` for parts of a long one.

use std::ops::Range;

use super::{Output, text};
use crate::Rules;
use crate::values::Text;
use quorate_base::Millis;

/// Changed ranges with at most so many bytes between them become one command.
const GAP_BYTES_MAX: usize = 64;

pub(super) fn set(value: Text<'_>, expiry: Option<Millis>, out: &mut Output<'_>) {
    let expiry = expiry.into_iter().flat_map(|at| ["PXAT".into(), text(&at)]);
    out.command("SET", std::iter::once(value.to_bytes()).chain(expiry));
}

pub(super) fn change(
    (old, old_expiry): (Text<'_>, Option<Millis>),
    (new, expiry): (Text<'_>, Option<Millis>),
    out: &mut Output<'_>,
) {
    if matches!(new, Text::Chunks(_)) && old.len() <= new.len() {
        set_ranges(new, changed(old, new), out);
    } else if let Some(ranges) = changed_registers(old, new).filter(|_| out.rules >= Rules::LEAN_FEEDS) {
        set_ranges(new, ranges, out);
    } else if old != new {
        return set(new, expiry, out);
    }
    out.expiry(old_expiry, expiry);
}

fn set_ranges(value: Text<'_>, ranges: Vec<Range<usize>>, out: &mut Output<'_>) {
    for range in ranges {
        out.command(
            "SETRANGE",
            [text(&range.start), value.part(range).into_owned().into()],
        );
    }
}

/// The ranges to write if both are dense HyperLogLogs that differ. They include the header, where a Redis caches its own last count.
fn changed_registers(old: Text<'_>, new: Text<'_>) -> Option<Vec<Range<usize>>> {
    const HEADER: Range<usize> = 0..16;
    let is_dense = |text: Text<'_>| text.len() > HEADER.end && text.part(HEADER).starts_with(b"HYLL\0");
    let are_alike = old.len() == new.len() && is_dense(old) && is_dense(new);
    (are_alike && old != new).then(|| std::iter::once(HEADER).chain(changed(old, new)).collect())
}

/// The ranges to write. Appended zeros are left out, since `SETRANGE` pads with them.
fn changed(old: Text<'_>, new: Text<'_>) -> Vec<Range<usize>> {
    const BLOCK_BYTES: usize = 4096;
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    let blocks = match (old, new) {
        (Text::Chunks(old), Text::Chunks(new)) => new.changed_since(old),
        _ => (0..new.len())
            .step_by(BLOCK_BYTES)
            .map(|at| at..at + BLOCK_BYTES)
            .collect(),
    };
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let mut include = |at: usize| match ranges.last_mut() {
        Some(last) if at <= last.end + GAP_BYTES_MAX => last.end = at + 1,
        _ => ranges.push(at..at + 1),
    };
    for block in blocks {
        let (was, is) = (old.part(block.clone()), new.part(block.clone()));
        if was == is || (was.is_empty() && ZEROS.starts_with(&is)) {
            continue;
        }
        let (mut was, step) = (was.into_owned(), GAP_BYTES_MAX);
        was.resize(is.len(), 0);
        // All changes within a step end up in one range, so only the first and the last matter.
        let steps = block.step_by(step).zip(was.chunks(step).zip(is.chunks(step)));
        for (start, (was, is)) in steps.filter(|(_, (was, is))| was != is) {
            let mut unequal = (0..is.len()).filter(|&at| was[at] != is[at]);
            for at in [unequal.next(), unequal.next_back()].into_iter().flatten() {
                include(start + at);
            }
        }
    }
    if new.len() > old.len() {
        include(new.len() - 1);
    }
    ranges
}
