//! The text of a long document as a persistent tree of pieces.
//!
//! A piece ends only before a comma or a closing bracket, or behind an opening one. So a scalar and its key are always in one piece. Each
//! part of the tree has a [`Summary`] of its structure, which lets a search skip it: finding a member, counting members and replacing a
//! range each take O(log n), and the scan of a piece or two.

mod rewrite;

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize, Serializer};

use super::keys::{self, Keys};
use super::parse;
use super::scan::{Goal, Mark, Search, key_hashes, marks};
use crate::values::Blob;

/// Longer pieces consist of a single scalar with its key. Unit tests use short ones, so that small documents make deep trees.
const PIECE_BYTES: usize = if cfg!(test) { 48 } else { 1 << 10 };
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 32 };
/// Larger parts have no filter of their keys, because building it would take too long.
const FILTERED_BYTES_MAX: usize = 2 << 20;
/// The digest is the polynomial of the bytes at this point, modulo 2⁶⁴, so it doesn't depend on how the text is divided.
const POINT: u64 = 0x9e37_79b9_7f4a_7c15;

/// A text, or a part of one.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "Blob")]
pub struct Rope {
    summary: Summary,
    node: Arc<Node>,
}

#[derive(Debug)]
struct Node {
    content: Content,
    /// Built by the first lookup that can use it.
    keys: OnceLock<Keys>,
}

#[derive(Debug)]
enum Content {
    Piece(Box<[u8]>),
    Children(Box<[Rope]>),
}

#[derive(Debug, Clone, Copy)]
struct Summary {
    bytes: u32,
    pieces: u32,
    /// The number of commas at the lowest depth.
    commas: u32,
    /// The depth at the beginning, the lowest one, and that at the end.
    first: u8,
    lowest: u8,
    last: u8,
    digest: u64,
    /// [`POINT`] to the power of `bytes`.
    power: u64,
}

fn digest_after(digest: u64, text: &[u8]) -> u64 {
    let step = |digest: u64, byte: &u8| digest.wrapping_mul(POINT).wrapping_add((*byte).into());
    // The processor works on several groups at once.
    let (groups, rest) = text.as_chunks::<8>();
    let digest = groups.iter().fold(digest, |digest, group| {
        let shifted = digest.wrapping_mul(const { POINT.wrapping_pow(8) });
        shifted.wrapping_add(group.iter().fold(0, step))
    });
    rest.iter().fold(digest, step)
}

impl Summary {
    fn of(text: &[u8], first: u8) -> Summary {
        let (mut depth, mut lowest, mut commas) = (first, first, 0);
        for (_, mark) in marks(text) {
            match mark {
                Mark::Open => depth += 1,
                Mark::Close => depth -= 1,
                Mark::Comma => commas += u32::from(depth == lowest),
                Mark::Key(_) => {}
            }
            if depth < lowest {
                (lowest, commas) = (depth, 0);
            }
        }
        Summary {
            bytes: text.len() as u32,
            pieces: 1,
            commas,
            first,
            lowest,
            last: depth,
            digest: digest_after(0, text),
            power: POINT.wrapping_pow(text.len() as u32),
        }
    }

    fn then(self, next: Summary) -> Summary {
        let lowest = self.lowest.min(next.lowest);
        let commas = |part: Summary| if part.lowest == lowest { part.commas } else { 0 };
        Summary {
            bytes: self.bytes + next.bytes,
            pieces: self.pieces + next.pieces,
            commas: commas(self) + commas(next),
            first: self.first,
            lowest,
            last: next.last,
            digest: self.digest.wrapping_mul(next.power).wrapping_add(next.digest),
            power: self.power.wrapping_mul(next.power),
        }
    }
}

impl Rope {
    /// The number of bytes.
    pub(crate) fn weight(&self) -> usize {
        self.summary.bytes as usize
    }

    /// A document is one element.
    #[expect(clippy::unused_self, reason = "all large values have this method")]
    pub(crate) fn len(&self) -> usize {
        1
    }

    pub(crate) fn digest(&self) -> u64 {
        self.summary.digest
    }

    pub(crate) fn digest_by_walk(&self) -> u64 {
        let mut digest = 0;
        self.each_piece(&mut |piece, _| digest = digest_after(digest, piece));
        digest
    }

    fn children(&self) -> &[Rope] {
        match &self.node.content {
            Content::Piece(_) => &[],
            Content::Children(children) => children,
        }
    }

    /// The children with their ranges, if this part begins at `base`.
    fn placed(&self, base: usize) -> impl Iterator<Item = (Range<usize>, &Rope)> {
        self.children().iter().scan(base, |end, child| {
            *end += child.weight();
            Some((*end - child.weight()..*end, child))
        })
    }

    /// Calls `visit` with each piece and the depth at its beginning.
    fn each_piece(&self, visit: &mut dyn FnMut(&[u8], u8)) {
        match &self.node.content {
            Content::Piece(text) => visit(text, self.summary.first),
            Content::Children(children) => children.iter().for_each(|child| child.each_piece(visit)),
        }
    }

    /// This part and the parts below it that contain a position, each with that position in it.
    fn around(&self, at: usize) -> impl Iterator<Item = (&Rope, usize)> {
        std::iter::successors(Some((self, at)), |(part, at)| {
            let (range, child) = part.placed(0).find(|(range, _)| range.end > *at)?;
            Some((child, at - range.start))
        })
    }

    /// The text from a position to the end of its piece.
    pub(super) fn piece(&self, at: usize) -> &[u8] {
        match self.around(at).last().map(|(part, at)| (&part.node.content, at)) {
            Some((Content::Piece(text), at)) => text.get(at..).unwrap_or_default(),
            _ => &[],
        }
    }

    /// The length of the longest part that begins at `at` here and is shared with `other`, where it begins at `other_at`.
    pub(super) fn shared(&self, at: usize, other: &Rope, other_at: usize) -> usize {
        let begins = |(_, at): &(&Rope, usize)| *at == 0;
        let others: Vec<_> = other.around(other_at).filter(begins).collect();
        let is_shared = |(part, _): &(&Rope, usize)| {
            let mut others = others.iter();
            others.any(|(other, _)| Arc::ptr_eq(&part.node, &other.node))
        };
        let found = self.around(at).filter(begins).find(is_shared);
        found.map_or(0, |(part, _)| part.weight())
    }

    pub(super) fn write(&self, range: Range<usize>, out: &mut Vec<u8>) {
        out.reserve(range.len());
        let mut at = range.start;
        while at < range.end {
            let piece = self.piece(at);
            out.extend_from_slice(&piece[..piece.len().min(range.end - at)]);
            at += piece.len();
        }
    }

    pub(super) fn text(&self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.weight());
        self.each_piece(&mut |piece, _| text.extend_from_slice(piece));
        text
    }

    /// As [`Search::through`], from position `from` on. This part begins at `base`.
    pub(super) fn search(&self, base: usize, from: usize, search: &mut Search<'_>) -> Option<usize> {
        if base >= from && !self.may_stop(base, search) {
            search.depth = self.summary.last;
            if self.summary.lowest == search.level {
                search.commas += self.summary.commas as usize;
            }
            return None;
        }
        if let Content::Piece(text) = &self.node.content {
            let start = from.max(base);
            return search.through(&text[start - base..], start);
        }
        let mut rest = self.placed(base).filter(|(range, _)| range.end > from);
        rest.find_map(|(range, child)| child.search(range.start, from, search))
    }

    fn may_stop(&self, base: usize, search: &Search<'_>) -> bool {
        if self.summary.lowest != search.level {
            return self.summary.lowest < search.level;
        }
        match search.goal {
            Goal::End => false,
            Goal::Comma(number) => search.commas + self.summary.commas as usize >= number,
            Goal::CommaFrom(from) => self.summary.commas > 0 && base + self.weight() > from,
            Goal::Key(_) if self.weight() > FILTERED_BYTES_MAX && !self.children().is_empty() => true,
            Goal::Key(key) => self.keys().may_have(keys::hash(key, search.level)),
        }
    }

    fn keys(&self) -> &Keys {
        self.node.keys.get_or_init(|| {
            let mut hashes = Vec::new();
            self.each_piece(&mut |piece, depth| key_hashes(piece, depth, &mut hashes));
            Keys::of(hashes)
        })
    }
}

impl PartialEq for Rope {
    fn eq(&self, other: &Rope) -> bool {
        Arc::ptr_eq(&self.node, &other.node) || self.digest() == other.digest() && self.text() == other.text()
    }
}

impl Eq for Rope {}

impl Serialize for Rope {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.text())
    }
}

impl TryFrom<Blob> for Rope {
    type Error = &'static str;

    fn try_from(text: Blob) -> Result<Rope, &'static str> {
        parse::stored(&text).map(|text| Rope::of(&text))
    }
}
