//! JSON documents. A document is stored as its text in one canonical form: no whitespace, no repeated key in an object, the fewest escapes,
//! and the shortest digits for each number. So it takes about as much memory as its text, reading it is a copy, and every change is a
//! replacement of byte ranges.
//!
//! ```text
//!  argument ─parse─▶ canonical text ─┬─ short ─▶ Value::Json(Short)     one allocation, which each change rewrites
//!                                    └─ long ──▶ Large::Json(Rope)      a persistent tree of pieces; a change costs O(log n)
//!
//!  Path ─select─▶ Elements (ranges of the text) ─command─▶ Edits ─apply─▶ the next value
//! ```
//!
//! Replies, digests and the work that a command is charged depend only on the text, never on how a rope is divided. Snapshots contain the
//! text. Replicas must agree on the canonical form and on what a pattern matches, so a node tests the crates that decide these
//! (`self_test.rs`).
//!
//! The commands are in `commands/json`, the changes for feeds in `changes/json.rs`, and RedisJSON's dumps in `rdb/json.rs`.

mod edits;
mod element;
mod indent;
mod keys;
mod number;
mod parse;
mod path;
mod precision;
mod rope;
mod scan;
mod self_test;
#[cfg(test)]
mod tests;
mod work;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::values::{Blob, Large, Value, ValueRef, allocated};
pub(crate) use edits::Edits;
pub(crate) use element::{Element, Type};
pub(crate) use indent::Indentation;
pub(crate) use number::{Number, Operation};
pub(crate) use parse::{Parsed, quoted};
pub(crate) use path::{Last, Path};
pub(crate) use precision::Precision;
pub use rope::Rope;
pub use self_test::self_test;
pub(crate) use work::{Work, too_deep};

/// Longer documents are ropes. The two forms have different digests, so this is part of the rules.
const SHORT_BYTES_MAX: usize = 2 << 10;

/// The canonical text of a short document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Blob")]
pub struct Short(pub(crate) Blob);

impl TryFrom<Blob> for Short {
    type Error = &'static str;

    fn try_from(text: Blob) -> Result<Short, &'static str> {
        parse::stored(&text).map(|text| Short(Blob::from(&text[..])))
    }
}

/// The value for a canonical text.
pub(crate) fn value_of(text: &[u8]) -> Value {
    if text.len() <= SHORT_BYTES_MAX {
        Value::Json(Short(Blob::from(text)))
    } else {
        Value::Large(Arc::new(Large::Json(Rope::of(text))))
    }
}

/// The memory that a document with so many bytes of text takes. A rope's tree and filters add about a quarter.
pub(crate) fn memory(bytes: usize) -> usize {
    let own = allocated(Blob::HEADER_BYTES + bytes);
    if bytes <= SHORT_BYTES_MAX {
        own
    } else {
        own + size_of::<Large>() + bytes / 4
    }
}

/// The text of a document; `None` for values of other types.
#[must_use]
pub fn text(value: ValueRef<'_>) -> Option<Vec<u8>> {
    Some(Element::root(value)?.text().into_owned())
}

/// The text of a document with the members of each object in the order of their keys, for comparisons with servers that reorder them.
#[must_use]
pub fn sorted_text(value: ValueRef<'_>) -> Option<Vec<u8>> {
    fn write(element: Element<'_>, out: &mut Vec<u8>) {
        let (open, close) = match element.kind() {
            Type::Object => (b'{', b'}'),
            Type::Array => (b'[', b']'),
            _ => return element.write(out),
        };
        let mut members: Vec<Element<'_>> = element.members().collect();
        members.sort_by_key(Element::key);
        out.push(open);
        for (at, member) in members.into_iter().enumerate() {
            out.extend((at > 0).then_some(b','));
            out.extend_from_slice(member.key());
            out.extend((open == b'{').then_some(b':'));
            write(member, out);
        }
        out.push(close);
    }
    let mut out = Vec::new();
    write(Element::root(value)?, &mut out);
    Some(out)
}
