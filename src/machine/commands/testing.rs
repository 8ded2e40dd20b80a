//! Helpers for tests that compare replies as text.

use super::parsed;
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use quorate_base::Reply;

/// The parts of a reply, joined by spaces.
pub(super) fn words(reply: &Reply) -> String {
    let joined = |all: Vec<String>| all.join(" ");
    match reply {
        Reply::Int(number) => number.to_string(),
        Reply::Bulk(bytes) | Reply::Number(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Simple(text) => text.to_string(),
        Reply::Error(text) => text.clone(),
        Reply::Nil => "nil".into(),
        Reply::Array(all) => joined(all.iter().map(words).collect()),
        Reply::Map(pairs) => joined(pairs.iter().flat_map(|(k, v)| [words(k), words(v)]).collect()),
        other => format!("{other:?}"),
    }
}

/// Runs commands one after another, and compares their replies.
pub(super) fn replies(lines: &[(&str, &str)]) {
    let keyspace = Keyspace::default();
    let mut view = Overlay::new(&keyspace, 1_000_000, 1);
    for (line, wanted) in lines {
        assert_eq!(words(&parsed(line).run(&mut view)), *wanted, "{line}");
    }
}
