//! The server decides by the variant of an error, never by its text. Types aren't resolved, so a text is recognized by the usual names of
//! its variable, by `to_string()`, or by a pattern such as `Reply::Error(name)` in the same function.

use std::collections::BTreeSet;

use super::rust_tokens::{Token, test_spans, text, tokens};
use super::{Finding, report, sources, top_level_module, without_test_files};

const LAYERS: &[&str] = &["txn", "raft", "cluster", "gateway"];
const NAMES: &[&str] = &["why", "error", "reason"];
/// Variants that contain the text of an error.
const VARIANTS: &str = "Error Retry DiskFull Aborted Invalid Unavailable Unknown Stopped NoRoom NotDone";
/// Methods that look into a text.
const LOOKS: &str = "starts_with ends_with contains strip_prefix strip_suffix find split split_once";

/// Files in `src/`, each with how many of its lines may look into a text.
const ALLOWED: &[(&str, usize)] = &[
    // Decodes `Failure::NoRoom`, beside where it is encoded.
    ("cluster/rpc/messages.rs", 1),
    // Chooses the advice for a text that has come through the admin API.
    ("cluster/findings/words.rs", 1),
    // Chooses between two of memcached's wordings.
    ("gateway/memcached/text/meta.rs", 1),
];

/// Whether the tokens from `at` on look into the text before them, or compare it with a literal or a constant.
fn looks(code: &[Token<'_>], at: usize) -> bool {
    match [0, 1, 2].map(|ahead| text(code, at + ahead)) {
        [".", "as_str" | "as_bytes", "("] => looks(code, at + 4),
        [".", method, "("] => LOOKS.split(' ').any(|name| name == method),
        // A literal is no token, so a sign follows.
        ["=" | "!", "=", other] => other != "*" && !other.contains(char::is_lowercase),
        _ => false,
    }
}

/// The lines outside tests that look into the text of an error.
fn looking_lines(source: &str) -> BTreeSet<usize> {
    let code = tokens(source);
    let tests = test_spans(&code);
    let (mut found, mut bound) = (BTreeSet::new(), BTreeSet::new());
    for (at, token) in code.iter().enumerate() {
        let end = match [0, 1, 2, 3].map(|ahead| text(&code, at + ahead)) {
            ["fn", ..] => {
                bound.clear();
                continue;
            }
            [variant, "(", name, ")"] if VARIANTS.split(' ').any(|known| known == variant) && name != ")" => {
                bound.insert(name);
                continue;
            }
            ["to_string", "(", ")", _] => at + 3,
            [name, ..] if NAMES.contains(&name) || bound.contains(name) => at + 1,
            _ => continue,
        };
        if looks(&code, end) && !tests.iter().any(|(first, last)| (*first..=*last).contains(&at)) {
            found.insert(token.line);
        }
    }
    found
}

#[test]
fn no_decision_depends_on_the_text_of_an_error() {
    let (sources, mut found) = (sources(), Vec::new());
    for source in without_test_files(&sources) {
        if !LAYERS.contains(&top_level_module(&source.path)) {
            continue;
        }
        let lines = looking_lines(&source.text);
        let allowed = super::look_up(ALLOWED, source.path.trim_start_matches("src/")).unwrap_or(0);
        if lines.len() != allowed {
            found.push(Finding {
                path: source.path.clone(),
                line: lines.first().copied().unwrap_or(1),
                rule: "error-texts",
                what: format!(
                    "the lines {lines:?} look into the text of an error, and ALLOWED expects {allowed}: match on a variant of `Error`, \
                     or on `Reply::error_kind`"
                ),
            });
        }
    }
    report(found);
}

#[test]
fn planted_looks_into_error_texts_are_found() {
    for (code, count) in [
        (r#"if why.starts_with("OOM") {}"#, 1),
        (r#"if e.to_string().contains("full") {}"#, 1),
        (
            r#"matches!(reply, Reply::Error(line) if line.as_str() == "ERR x")"#,
            1,
        ),
        ("Failure::NoRoom(said) if said != NOT_FINAL => {}", 1),
        ("if *error == Error::OutOfMemory {}", 0),
        (
            "fn a() { Reply::Error(line) } fn b() { line.starts_with(prefix) }",
            0,
        ),
        (r#"#[cfg(test)] fn a() { why.contains("x") }"#, 0),
    ] {
        assert_eq!(looking_lines(code).len(), count, "{code}");
    }
}
