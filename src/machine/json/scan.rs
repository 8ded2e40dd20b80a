//! Finds the structure in canonical text. A text here may be any part of a document that begins and ends outside of keys and scalars.

use super::keys;

/// The position behind the string that begins at `start`.
pub(super) fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while let Some(found) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        at += found;
        if text[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
    text.len()
}

/// The length of the value with which `text` begins; `None` if it is an object or array that ends later.
pub(super) fn value_len(text: &[u8]) -> Option<usize> {
    match text.first()? {
        b'"' => Some(string_end(text, 0)),
        b'[' | b'{' => Some(Search::new(Goal::End, 1).through(&text[1..], 1)? + 1),
        _ => {
            let ends = |byte: &u8| matches!(byte, b',' | b']' | b'}');
            Some(text.iter().position(ends).unwrap_or(text.len()))
        }
    }
}

/// What gives a text its structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark<'a> {
    Open,
    Close,
    Comma,
    /// With its quotes. A colon follows it.
    Key(&'a [u8]),
}

/// The marks of a text, with their positions.
pub(super) fn marks(text: &[u8]) -> impl Iterator<Item = (usize, Mark<'_>)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let start = at;
            at += 1;
            let mark = match text.get(start)? {
                b'[' | b'{' => Mark::Open,
                b']' | b'}' => Mark::Close,
                b',' => Mark::Comma,
                b'"' => {
                    at = string_end(text, start);
                    if text.get(at) != Some(&b':') {
                        continue;
                    }
                    Mark::Key(&text[start..at])
                }
                _ => continue,
            };
            return Some((start, mark));
        }
    })
}

/// The hashes of all keys in a text that begins at this depth.
pub(super) fn key_hashes(text: &[u8], mut depth: u8, hashes: &mut Vec<u64>) {
    for (_, mark) in marks(text) {
        match mark {
            Mark::Open => depth += 1,
            Mark::Close => depth -= 1,
            Mark::Key(key) => hashes.push(keys::hash(key, depth)),
            Mark::Comma => {}
        }
    }
}

/// Where a [`Search`] stops, unless the object or array ends before.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal<'a> {
    End,
    /// The comma with this number, counted from 1.
    Comma(usize),
    /// The first comma at this position or later.
    CommaFrom(usize),
    /// This key, in quotes.
    Key(&'a [u8]),
}

/// A search among the members of one object or array.
#[derive(Debug)]
pub(super) struct Search<'a> {
    pub(super) goal: Goal<'a>,
    /// The depth of the members: the number of objects and arrays around them.
    pub(super) level: u8,
    /// The depth that the search has reached.
    pub(super) depth: u8,
    /// The commas between members that it has passed.
    pub(super) commas: usize,
}

impl<'a> Search<'a> {
    /// Begins behind the opening bracket.
    pub(super) fn new(goal: Goal<'a>, level: u8) -> Search<'a> {
        Search {
            goal,
            level,
            depth: level,
            commas: 0,
        }
    }

    /// Goes on with the text at position `base`. Returns the position of the goal or of the closing bracket, if one of them is there.
    pub(super) fn through(&mut self, text: &[u8], base: usize) -> Option<usize> {
        for (at, mark) in marks(text) {
            let stops = match (mark, self.goal) {
                (Mark::Open, _) => {
                    self.depth += 1;
                    false
                }
                (Mark::Close, _) => {
                    self.depth -= 1;
                    self.depth < self.level
                }
                _ if self.depth > self.level => false,
                (Mark::Comma, Goal::Comma(number)) if self.commas + 1 == number => true,
                (Mark::Comma, Goal::CommaFrom(from)) if base + at >= from => true,
                (Mark::Comma, _) => {
                    self.commas += 1;
                    false
                }
                (Mark::Key(key), goal) => matches!(goal, Goal::Key(wanted) if key == wanted),
            };
            if stops {
                return Some(base + at);
            }
        }
        None
    }
}
