//! Paths into documents: JSONPath in the dialect of Redis 8.8, and the legacy syntax, which is the same without the leading `$`.
//!
//! The crates for JSONPath follow RFC 9535, from which this dialect differs, and they need a tree of `serde_json` values, which takes
//! many times the memory of the text.

mod parser;
pub(super) mod pattern;
mod select;

use super::Parsed;
use quorate_base::Reply;

#[derive(Debug)]
pub(crate) struct Path {
    /// Commands reply with one result for a legacy path, and with all results otherwise.
    pub(crate) is_legacy: bool,
    steps: Vec<Step>,
}

/// Selects values, from each of those that the step before it has selected.
#[derive(Debug)]
enum Step {
    /// `.a`, `["a","b"]`. The keys are in quotes.
    Keys(Vec<Vec<u8>>),
    /// `[0,-1]`
    Indexes(Vec<i64>),
    /// `[start:end:step]`
    Slice(i64, i64, usize),
    /// `*`
    All,
    /// `..`: the value itself and all values inside of it. Another step always follows.
    Descendants,
    /// `[?(@.a > 1)]`
    Filter(Filter),
}

#[derive(Debug)]
enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Exists(Term),
    Compare(Term, Comparison, Term),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}

#[derive(Debug)]
enum Term {
    /// A path from `@`.
    Current(Vec<Step>),
    /// A path from `$`.
    Root(Vec<Step>),
    Literal(Parsed),
}

/// The last step of a path that names at most one value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Last<'a> {
    /// In quotes.
    Key(&'a [u8]),
    Index,
}

impl Path {
    /// # Errors
    /// It has a syntax error, or exceeds a limit.
    pub(crate) fn parse(text: &[u8]) -> Result<Path, Reply> {
        let is_legacy = !matches!(text, b"$" | [b'$', b'.' | b'[', ..]);
        let steps = match text {
            b"$" | b"." => Vec::new(),
            _ => parser::steps(text, is_legacy)?,
        };
        Ok(Path { is_legacy, steps })
    }

    /// Whether a path may have a wildcard, a descent, a slice, a list or a filter. It isn't parsed for that.
    pub(crate) fn may_be_wide(text: &[u8]) -> bool {
        let is_wide = |pair: &[u8]| matches!(pair, b".." | [_, b'*' | b'?' | b':' | b',']);
        text.starts_with(b"*") || text.windows(2).any(is_wide)
    }

    /// Whether a path may take long even in a small document: it may reach values many times, or has a regular expression.
    pub(crate) fn may_multiply(text: &[u8]) -> bool {
        let repeats = text
            .windows(2)
            .filter(|pair| matches!(*pair, b".." | [_, b',' | b'?']));
        let mut filter = text.iter().skip_while(|byte| **byte != b'?');
        repeats.count() > 1 || filter.any(|byte| b"$*:~".contains(byte))
    }

    pub(crate) fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// `None` for the root, and for paths that may select several values.
    pub(crate) fn last(&self) -> Option<Last<'_>> {
        self.steps.iter().try_fold(None, |_, step| match step {
            Step::Keys(keys) if keys.len() == 1 => Some(Some(Last::Key(&keys[0]))),
            Step::Indexes(indexes) if indexes.len() == 1 => Some(Some(Last::Index)),
            _ => None,
        })?
    }
}
