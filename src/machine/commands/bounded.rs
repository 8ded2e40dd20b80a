//! Stops a command while its result grows, as soon as that is too large for a reply or for the room. `shard/replies.rs` and the final
//! claim would refuse it as well, but only after all of it was allocated.

use crate::Rules;
use crate::overlay::Overlay;
use crate::overlay::room::size_of_new;
use crate::values::Kind;
use quorate_base::Reply;
use quorate_base::limits::REPLIES_BYTES_MAX;

/// The room is checked in steps of this size, because a check may look at all buffered writes.
const STEP_BYTES: usize = 256 << 10;

/// Fails if a reply can't have this weight. The command must not have changed a value.
pub(super) fn check(rules: Rules, weight: usize) -> Result<(), Reply> {
    if weight > REPLIES_BYTES_MAX && rules >= Rules::LARGE_REPLIES_STOP {
        return Err(Reply::too_large(REPLIES_BYTES_MAX));
    }
    Ok(())
}

fn collect<T>(
    rules: Rules,
    parts: impl Iterator<Item = T>,
    weigh: impl Fn(&T) -> usize,
) -> Result<Vec<T>, Reply> {
    let expected = parts.size_hint().0.min(REPLIES_BYTES_MAX / size_of::<T>());
    let (mut all, mut weight) = (Vec::with_capacity(expected), 0);
    for part in parts {
        weight += weigh(&part);
        check(rules, weight)?;
        all.push(part);
    }
    Ok(all)
}

/// Collects the elements of a reply.
pub(super) fn replies(rules: Rules, all: impl Iterator<Item = Reply>) -> Result<Vec<Reply>, Reply> {
    collect(rules, all, Reply::weight)
}

/// Collects the pairs of a reply.
pub(super) fn pairs(
    rules: Rules,
    all: impl Iterator<Item = (Reply, Reply)>,
) -> Result<Vec<(Reply, Reply)>, Reply> {
    collect(rules, all, |(name, value)| name.weight() + value.weight())
}

/// What is done with a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Out {
    Reply,
    Store(Kind),
    Count,
}

/// The size of a result so far.
#[derive(Debug)]
pub(super) struct Growth {
    out: Out,
    bytes: usize,
}

impl Growth {
    pub(super) fn new(out: Out) -> Growth {
        Growth { out, bytes: 0 }
    }

    /// Counts an element of this length. A stored result still has to be claimed in the end.
    pub(super) fn count(&mut self, view: &Overlay<'_>, len: usize) -> Result<(), Reply> {
        match self.out {
            Out::Reply => {
                self.bytes += Reply::Nil.weight() + len;
                check(view.rules(), self.bytes)?;
            }
            Out::Store(kind) => {
                let steps = self.bytes / STEP_BYTES;
                self.bytes += size_of_new(kind, std::iter::once(len));
                if self.bytes / STEP_BYTES > steps {
                    view.check_room(self.bytes)?;
                }
            }
            Out::Count => {}
        }
        Ok(())
    }
}
