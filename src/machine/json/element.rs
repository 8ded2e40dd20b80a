//! A value inside of a document, as a range of its text.

use std::borrow::Cow;
use std::ops::Range;

use super::rope::Rope;
use super::scan::{Goal, Search, string_end, value_len};
use super::{Number, Work};
use crate::values::{Large, ValueRef};
use quorate_base::Reply;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Type {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

#[derive(Debug, Clone, Copy)]
enum Body<'a> {
    /// The element's own text.
    Flat(&'a [u8]),
    /// The document, if the element is an object or array that spans several pieces.
    Rope(&'a Rope),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Element<'a> {
    body: Body<'a>,
    /// With its quotes. Empty unless it is a member of an object.
    key: &'a [u8],
    start: u32,
    end: u32,
    kind: Type,
    /// The number of objects and arrays around it.
    pub(crate) depth: u8,
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

impl<'a> Element<'a> {
    /// The whole document; `None` for values of other types.
    pub(crate) fn root(value: ValueRef<'a>) -> Option<Element<'a>> {
        match value.large() {
            Some(Large::Json(rope)) => {
                let (first, len) = (rope.piece(0), rope.weight());
                let body = if first.len() == len {
                    Body::Flat(first)
                } else {
                    Body::Rope(rope)
                };
                Some(Element::new(body, first, 0..len, 0))
            }
            _ => value.short_json().map(Element::of),
        }
    }

    /// A document with this canonical text.
    pub(super) fn of(text: &'a [u8]) -> Element<'a> {
        Element::new(Body::Flat(text), text, 0..text.len(), 0)
    }

    fn new(body: Body<'a>, text: &[u8], range: Range<usize>, depth: u8) -> Element<'a> {
        let kind = match text.first() {
            Some(b'{') => Type::Object,
            Some(b'[') => Type::Array,
            Some(b'"') => Type::String,
            Some(b't' | b'f') => Type::Boolean,
            Some(b'n') | None => Type::Null,
            Some(_) => Type::Number,
        };
        Element {
            body,
            key: &[],
            start: range.start as u32,
            end: range.end as u32,
            kind,
            depth,
            is_first: true,
            is_last: true,
        }
    }

    pub(crate) fn kind(&self) -> Type {
        self.kind
    }

    pub(crate) fn has_members(&self) -> bool {
        matches!(self.kind, Type::Array | Type::Object) && self.bytes() > 2
    }

    /// The positions of its text in the document.
    pub(crate) fn range(&self) -> Range<usize> {
        self.start as usize..self.end as usize
    }

    /// The positions between its brackets or quotes.
    pub(crate) fn inside(&self) -> Range<usize> {
        self.start as usize + 1..self.end as usize - 1
    }

    /// The position of its key, or of itself if it has none.
    pub(crate) fn member_start(&self) -> usize {
        self.start as usize - self.key.len() - usize::from(!self.key.is_empty())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.range().len()
    }

    /// Its key in quotes. Empty unless it is a member of an object.
    pub(crate) fn key(&self) -> &'a [u8] {
        self.key
    }

    /// Its key without quotes and escapes.
    pub(crate) fn name(&self) -> Cow<'a, [u8]> {
        unquoted(self.key)
    }

    pub(crate) fn text(&self) -> Cow<'a, [u8]> {
        if let Body::Flat(text) = self.body {
            return text.into();
        }
        let mut text = Vec::new();
        self.write(&mut text);
        text.into()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self.body {
            Body::Flat(text) => out.extend_from_slice(text),
            Body::Rope(rope) => rope.write(self.range(), out),
        }
    }

    pub(crate) fn string(&self) -> Option<Cow<'a, [u8]>> {
        (self.kind == Type::String).then(|| unquoted(self.piece(self.start as usize)))
    }

    pub(crate) fn number(&self) -> Option<Number> {
        (self.kind == Type::Number).then(|| Number::of(&self.text()))?
    }

    pub(crate) fn boolean(&self) -> Option<bool> {
        (self.kind == Type::Boolean).then(|| *self.text() == *b"true")
    }

    /// Text from a position in this element on, at least to the end of the next scalar or bracket.
    fn piece(&self, at: usize) -> &'a [u8] {
        match self.body {
            Body::Flat(text) => &text[at - self.start as usize..],
            Body::Rope(rope) => rope.piece(at),
        }
    }

    /// Searches in the object or array at `start`, which has this depth. Returns where the search has stopped, and the commas before that.
    fn search_at(&self, start: usize, depth: u8, goal: Goal<'_>) -> (usize, usize) {
        let mut search = Search::new(goal, depth + 1);
        let found = match self.body {
            Body::Flat(_) => search.through(self.piece(start + 1), start + 1),
            Body::Rope(rope) => rope.search(0, start + 1, &mut search),
        };
        quorate_base::test_assert!(found.is_some(), "all brackets are closed");
        (found.unwrap_or(self.inside().end), search.commas)
    }

    fn search(&self, goal: Goal<'_>) -> (usize, usize) {
        self.search_at(self.start as usize, self.depth, goal)
    }

    /// The value that begins at a position in this element, and has this depth.
    pub(super) fn at(&self, start: usize, depth: u8) -> Element<'a> {
        self.beginning_with(self.piece(start), start, depth)
    }

    fn beginning_with(&self, piece: &'a [u8], start: usize, depth: u8) -> Element<'a> {
        match value_len(piece) {
            Some(len) => Element::new(Body::Flat(&piece[..len]), piece, start..start + len, depth),
            None => {
                let (close, _) = self.search_at(start, depth, Goal::End);
                Element::new(self.body, piece, start..close + 1, depth)
            }
        }
    }

    /// The member that begins at this position, unless that is behind the last one.
    fn member_at(&self, at: usize) -> Option<Element<'a>> {
        let inside = self.inside();
        if !inside.contains(&at) {
            return None;
        }
        let piece = self.piece(at);
        let (key, skipped) = match self.kind {
            Type::Object => {
                let end = string_end(piece, 0);
                (&piece[..end], end + 1)
            }
            _ => (&piece[..0], 0),
        };
        let value = self.beginning_with(&piece[skipped..], at + skipped, self.depth + 1);
        Some(Element {
            key,
            is_first: at == inside.start,
            is_last: value.range().end == inside.end,
            ..value
        })
    }

    /// The members of an object or array, in order. Scalars have none.
    pub(crate) fn members(self) -> impl Iterator<Item = Element<'a>> {
        self.members_from(0)
    }

    /// The members from this index on.
    pub(crate) fn members_from(self, index: usize) -> impl Iterator<Item = Element<'a>> {
        let mut at = match index {
            _ if !self.has_members() => None,
            0 => Some(self.inside().start),
            _ => Some(self.search(Goal::Comma(index)).0 + 1),
        };
        std::iter::from_fn(move || {
            let member = self.member_at(at?)?;
            at = Some(member.range().end + 1);
            Some(member)
        })
    }

    /// The member that follows one of its members.
    pub(crate) fn after(&self, member: &Element<'_>) -> Option<Element<'a>> {
        self.member_at(member.range().end + 1)
    }

    pub(crate) fn nth(&self, index: usize) -> Option<Element<'a>> {
        self.members_from(index).next()
    }

    /// The member of an object with this key, which is in quotes.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Element<'a>> {
        (self.kind == Type::Object).then(|| self.member_at(self.search(Goal::Key(key)).0))?
    }

    /// The number of members.
    pub(crate) fn len(&self) -> usize {
        if self.has_members() {
            self.search(Goal::End).1 + 1
        } else {
            0
        }
    }

    /// The index of the member that contains a position, or that ends there.
    pub(crate) fn index_at(&self, position: usize) -> usize {
        self.search(Goal::CommaFrom(position)).1
    }

    /// The value that the same keys and indexes lead to in another version of its document.
    pub(crate) fn counterpart<'b>(
        &self,
        mut root: Element<'a>,
        mut other: Element<'b>,
        work: &mut Work,
    ) -> Result<Option<Element<'b>>, Reply> {
        for _ in 0..self.depth {
            work.visit(&root)?;
            work.visit(&other)?;
            let index = root.index_at(self.range().start);
            let Some(member) = root.nth(index).filter(|_| root.kind == other.kind) else {
                return Ok(None);
            };
            let found = if root.kind == Type::Object {
                other.get(member.key)
            } else {
                other.nth(index)
            };
            let Some(found) = found else { return Ok(None) };
            (root, other) = (member, found);
        }
        Ok(Some(other))
    }

    /// How many bytes from position `at` on equal those of `other` from `other_at` on, up to the end of either element. Takes no time
    /// for parts that their documents share.
    pub(crate) fn common(&self, at: usize, other: &Element<'_>, other_at: usize) -> usize {
        let most = (self.range().end - at).min(other.range().end - other_at);
        let mut len = 0;
        while len < most {
            if let (Body::Rope(rope), Body::Rope(other)) = (self.body, other.body)
                && let shared @ 1.. = rope.shared(at + len, other, other_at + len)
            {
                len += shared;
                continue;
            }
            let (one, other) = (self.piece(at + len), other.piece(other_at + len));
            let bytes = one.len().min(other.len());
            if one.as_ptr() != other.as_ptr() && one[..bytes] != other[..bytes] {
                len += one.iter().zip(other).take_while(|(a, b)| a == b).count();
                break;
            }
            len += bytes;
        }
        len.min(most)
    }

    /// Whether two values are equal. The order of keys doesn't matter, and `same` compares numbers.
    pub(crate) fn equals(
        &self,
        other: &Element<'_>,
        same: fn(Number, Number) -> bool,
        work: &mut Work,
    ) -> Result<bool, Reply> {
        if self.kind != other.kind {
            return Ok(false);
        }
        work.visit(self)?;
        work.visit(other)?;
        match self.kind {
            Type::Number => Ok(self.number().zip(other.number()).is_some_and(|(a, b)| same(a, b))),
            Type::Array | Type::Object if self.len() != other.len() => Ok(false),
            Type::Array | Type::Object => {
                for (member, beside) in self.members().zip(other.members()) {
                    work.visit(&member)?;
                    work.visit(&beside)?;
                    let twin = if member.key == beside.key {
                        Some(beside)
                    } else {
                        work.visit(other)?;
                        other.get(member.key)
                    };
                    if !twin.map_or(Ok(false), |twin| member.equals(&twin, same, work))? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            _ => Ok(self.text() == other.text()),
        }
    }
}

fn unquoted(text: &[u8]) -> Cow<'_, [u8]> {
    let inside = text.get(1..text.len().saturating_sub(1)).unwrap_or_default();
    let unescaped = || serde_json::from_slice::<String>(text).ok();
    match inside.contains(&b'\\').then(unescaped).flatten() {
        Some(string) => string.into_bytes().into(),
        None => inside.into(),
    }
}
