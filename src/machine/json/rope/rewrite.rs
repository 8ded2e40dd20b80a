//! Builds a rope from a text, or from another rope and edits. The new one shares all parts that no edit touches.

use std::sync::{Arc, OnceLock};

use super::{CHILDREN_MAX, Content, Node, PIECE_BYTES, Rope, Summary};
use crate::json::edits::{Edit, spliced};
use crate::json::keys::Keys;
use crate::json::scan::{Mark, key_hashes, marks};

/// Removals leave short pieces behind. A rope with so many times the pieces that it needs is built anew.
const SPARSE: usize = 4;

impl Rope {
    /// `text` must be canonical.
    pub(in crate::json) fn of(text: &[u8]) -> Rope {
        let mut parts = Vec::new();
        cut(text, 0, &mut parts);
        Rope::above(parts)
    }

    /// The edits must be in order and not overlap, and leave a canonical text.
    pub(in crate::json) fn edited(&self, edits: &[Edit]) -> Rope {
        let mut rewrite = Rewrite {
            edits,
            depth: 0,
            has_keys: edits.iter().any(|edit| edit.text.contains(&b':')),
            keys: Vec::new(),
        };
        let mut parts = Vec::new();
        rewrite.part(self, 0, &mut parts);
        let rope = Rope::above(parts);
        if rope.summary.pieces as usize > SPARSE * (rope.weight() / PIECE_BYTES + 2) {
            return Rope::of(&rope.text());
        }
        rope
    }

    /// The root for these parts, of which there is at least one.
    fn above(mut parts: Vec<Rope>) -> Rope {
        while parts.len() > 1 {
            group(std::mem::take(&mut parts), None, &mut parts);
        }
        let mut root = parts.swap_remove(0);
        while let [only] = root.children() {
            root = only.clone();
        }
        root
    }

    fn new(summary: Summary, content: Content, keys: Option<&Keys>) -> Rope {
        let keys = keys.cloned().map_or_else(OnceLock::new, OnceLock::from);
        let node = Arc::new(Node { content, keys });
        Rope { summary, node }
    }
}

/// Divides a text that begins at this depth into pieces of about equal length.
fn cut(text: &[u8], mut depth: u8, out: &mut Vec<Rope>) {
    let mut add = |piece: &[u8]| {
        if !piece.is_empty() {
            let summary = Summary::of(piece, depth);
            depth = summary.last;
            out.push(Rope::new(summary, Content::Piece(piece.into()), None));
        }
    };
    let wanted = text.len().div_ceil(text.len().div_ceil(PIECE_BYTES).max(1));
    let searched = if text.len() > PIECE_BYTES { text } else { &[] };
    let ends = marks(searched).filter_map(|(at, mark)| match mark {
        Mark::Open => Some(at + 1),
        Mark::Close | Mark::Comma => Some(at),
        Mark::Key(_) => None,
    });
    let (mut start, mut previous) = (0, 0);
    for end in ends.chain([text.len()]) {
        if end - start > PIECE_BYTES {
            add(&text[start..previous]);
            start = previous;
        }
        if end - start >= wanted || end == text.len() {
            add(&text[start..end]);
            start = end;
        }
        previous = end;
    }
}

/// Puts parts under as few parents as they need. A single parent gets `keys`.
fn group(parts: Vec<Rope>, keys: Option<&Keys>, out: &mut Vec<Rope>) {
    let parents = parts.len().div_ceil(CHILDREN_MAX);
    let mut parts = parts.into_iter();
    for left in (1..=parents).rev() {
        let count = parts.len().div_ceil(left);
        let children: Box<[Rope]> = parts.by_ref().take(count).collect();
        let summary = children.iter().map(|child| child.summary).reduce(Summary::then);
        let keys = keys.filter(|_| parents == 1);
        out.extend(summary.map(|summary| Rope::new(summary, Content::Children(children), keys)));
    }
}

/// Walks over a rope from left to right.
struct Rewrite<'a> {
    /// Those that end at the current position or later.
    edits: &'a [Edit],
    /// The depth at the end of what was written.
    depth: u8,
    /// Whether the edits may add keys. If so, `keys` collects those of all rewritten pieces.
    has_keys: bool,
    keys: Vec<u64>,
}

impl Rewrite<'_> {
    /// Adds what replaces the part that begins at `base`.
    fn part(&mut self, old: &Rope, base: usize, out: &mut Vec<Rope>) {
        let end = base + old.weight();
        let Some(first) = self.edits.first().filter(|edit| edit.range.start < end) else {
            self.depth = old.summary.last;
            return out.push(old.clone());
        };
        if first.range.start < base && first.range.end > end {
            return;
        }
        let known = self.keys.len();
        if let Content::Piece(text) = &old.node.content {
            let text = spliced(text, base, &mut self.edits);
            if self.has_keys {
                key_hashes(&text, self.depth, &mut self.keys);
            }
            cut(&text, self.depth, out);
            self.depth = out.last().map_or(self.depth, |piece| piece.summary.last);
            return;
        }
        let mut children = Vec::with_capacity(old.children().len() + 1);
        for (range, child) in old.placed(base) {
            self.part(child, range.start, &mut children);
        }
        let keys = old.node.keys.get().inspect(|keys| keys.add(&self.keys[known..]));
        group(children, keys.filter(|keys| !keys.is_crowded()), out);
    }
}
