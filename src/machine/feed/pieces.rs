//! Divides the changes of a large record, so that no page for the merger and no section of a snapshot is much larger than
//! [`FEED_PAGE_BYTES`].
//!
//! ```text
//!  Whole(changes)  ─▶  Piece, Piece, …, Piece, Whole(no changes)      consecutive records of one queue
//! ```

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::Change;
use super::change::WORD_BYTES;
use quorate_base::limits::FEED_PAGE_BYTES;

/// Some changes of the next record that is no piece.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub(super) changes: Vec<Change>,
    continues: Continues,
}

/// What the piece before has left unfinished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Continues {
    #[default]
    Nothing,
    Change,
    Argument,
}

#[derive(Default)]
struct Divider {
    full: Vec<Piece>,
    open: Piece,
    bytes: usize,
}

impl Divider {
    fn begin(&mut self, continues: Continues) {
        self.full.push(std::mem::take(&mut self.open));
        (self.open.continues, self.bytes) = (continues, 0);
    }

    fn add(&mut self, mut change: Change) {
        if self.bytes >= FEED_PAGE_BYTES {
            self.begin(Continues::Nothing);
        }
        let args = std::mem::take(&mut change.args);
        self.bytes += change.weight();
        for mut rest in args {
            let mut continues = Continues::Change;
            while continues == Continues::Change || !rest.is_empty() {
                if self.bytes >= FEED_PAGE_BYTES {
                    let args = std::mem::take(&mut change.args);
                    self.open.changes.push(Change {
                        args,
                        ..change.clone()
                    });
                    self.begin(continues);
                }
                // An argument that is cut fills its piece, so its rest begins the next one.
                let part = rest.split_to(rest.len().min(FEED_PAGE_BYTES - self.bytes));
                self.bytes += part.len() + WORD_BYTES;
                change.args.push(part);
                continues = Continues::Argument;
            }
        }
        self.open.changes.push(change);
    }
}

impl Piece {
    /// Copies no argument.
    pub(super) fn all_of(changes: Vec<Change>) -> Vec<Piece> {
        let mut divider = Divider::default();
        for change in changes {
            divider.add(change);
        }
        divider.begin(Continues::Nothing);
        divider.full
    }

    /// Adds its changes to those of the pieces before.
    pub fn join(&self, all: &mut Vec<Change>) {
        let mut changes = self.changes.iter();
        if self.continues != Continues::Nothing
            && let Some((last, first)) = all.last_mut().zip(changes.next())
        {
            let mut args = first.args.iter();
            if self.continues == Continues::Argument
                && let Some((begun, rest)) = last.args.last_mut().zip(args.next())
            {
                let mut whole = BytesMut::from(std::mem::take(begun));
                whole.extend_from_slice(rest);
                *begun = whole.freeze();
            }
            last.args.extend(args.cloned());
        }
        all.extend(changes.cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_small_and_join_to_the_same_changes() {
        let change = |sizes: &[usize]| {
            let args = sizes.iter().zip(0..).map(|(&size, byte)| vec![byte; size].into());
            Change::of_key(&"key".into(), "RPUSH", args.collect())
        };
        for first in (FEED_PAGE_BYTES - 500..FEED_PAGE_BYTES).step_by(20) {
            let changes = vec![
                change(&[first, 0]),
                change(&[]),
                change(&[3 * FEED_PAGE_BYTES, 0, 7]),
            ];
            let mut joined = Vec::new();
            for piece in Piece::all_of(changes.clone()) {
                assert!(piece.changes.iter().map(Change::weight).sum::<usize>() < FEED_PAGE_BYTES + 1024);
                piece.join(&mut joined);
            }
            assert!(joined == changes, "after an argument of {first} bytes");
        }
    }
}
