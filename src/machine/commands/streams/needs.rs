//! How many blocked readers a stream can serve.

use crate::commands::Need;
use crate::values::stream::{Id, Stream};
use quorate_base::Millis;

/// The most consumers that are woken at once. Each may read many entries.
pub(crate) const CALLED_MAX: usize = 64;

impl Need {
    /// How many commands with this need could read from a stream, one after another.
    pub(crate) fn served_by_stream(&self, stream: Option<&Stream>, now: Millis) -> usize {
        match (self, stream) {
            (_, Some(stream)) if stream.feed().is_some_and(|feed| feed.progress.ended.is_some()) => {
                usize::MAX
            }
            (Need::Claimable { group, min_idle }, Some(stream)) => match stream.group(group) {
                Some(group) => {
                    let there = |id: &Id| stream.get(*id).is_some();
                    match stream.after(group.delivered).take(CALLED_MAX).count() {
                        0 => group.idle(*min_idle, now).filter(there).take(CALLED_MAX).count(),
                        new => new,
                    }
                }
                None => usize::MAX,
            },
            (Need::After(id), Some(stream)) if stream.after(*id).next().is_some() => usize::MAX,
            (Need::Undelivered(group), Some(stream)) => match stream.group(group) {
                Some(group) => stream.after(group.delivered).take(CALLED_MAX).count(),
                None => usize::MAX,
            },
            // If the group or the stream is missing, all commands that wait for it must run, to reply the error.
            (Need::Undelivered(_) | Need::Claimable { .. }, None) => usize::MAX,
            _ => 0,
        }
    }
}
