//! Tests the rules of `mod.rs`: each must report planted violations, and accept similar code that is allowed.

use crate::architecture::{
    FILE_LINES_MAX, FUNCTION_LINES_MAX, Finding, Source, file_lengths, function_lengths, modules, purity,
    ratchet, unfinished,
};

fn file(path: &str, text: &str) -> Source {
    Source {
        path: path.to_owned(),
        text: text.to_owned(),
    }
}

/// `line: what` of each finding.
fn told(findings: &[Finding]) -> Vec<String> {
    findings
        .iter()
        .map(|finding| format!("{}: {}", finding.line, finding.what))
        .collect()
}

#[track_caller]
fn finds(findings: &[Finding], line: usize, word: &str) {
    let hit = matches!(findings, [one] if one.line == line && one.what.contains(word));
    assert!(
        hit,
        "wanted one finding at line {line} about {word}, got {:#?}",
        told(findings)
    );
}

#[track_caller]
fn passes(findings: &[Finding]) {
    assert!(
        findings.is_empty(),
        "allowed code was reported: {:#?}",
        told(findings)
    );
}

/// A layer whose modules are `low`, `middle` and `high`.
const ORDERED: &[(&str, &[&str])] = &[("raft", &["low", "middle", "high"])];

#[test]
fn methods_of_node_outside_its_module_are_found() {
    let check = |path, text| modules::node_methods(&file(path, text));
    for text in ["impl Node {}", "impl Situation for crate::node::Node {}"] {
        finds(
            &check("src/cluster/control_plane/status/x.rs", text),
            1,
            "`impl Node`",
        );
        passes(&check("src/cluster/node/x.rs", text));
        passes(&check("src/ring/x.rs", text));
    }
    let similar = "impl NodeRow { fn f(x: impl Copy) -> Node { Node {} } }";
    passes(&check("src/cluster/control_plane/status/x.rs", similar));
}

#[test]
fn an_import_from_a_later_module_of_the_layer_is_found() {
    for (path, text, word) in [
        ("low/x.rs", "use crate::middle::X;", "`raft::middle`"),
        ("low/mod.rs", "use super::high::X;", "`raft::high`"),
        ("low.rs", "use super::{low::y, middle::z};", "`raft::middle`"),
        ("middle/x.rs", "fn f() -> crate::high::X { g() }", "`raft::high`"),
        (
            "middle/x.rs",
            "mod tests { use super::super::super::high::X; }",
            "`raft::high`",
        ),
        ("high/x.rs", "use crate::Group;", "names no module"),
        ("high/x.rs", "use super::super::*;", "names no module"),
        ("other.rs", "", "is no module of `raft`"),
    ] {
        let planted = file(&format!("src/raft/{path}"), text);
        finds(&modules::imports(&planted, ORDERED), 1, word);
    }
    for (path, text) in [
        (
            "raft/lib.rs",
            "mod low; pub use high::Group; use self::middle::X;",
        ),
        (
            "raft/high/x.rs",
            "use crate::{low::X, middle}; use super::y; use super::super::low;",
        ),
        (
            "raft/low/x/y.rs",
            "pub(crate) struct X(pub (crate::low::Y, u8)); use quorate_base::X;",
        ),
        ("cluster/x.rs", "use crate::Node;"),
    ] {
        passes(&modules::imports(&file(&format!("src/{path}"), text), ORDERED));
    }
}

#[test]
fn io_clocks_and_randomness_are_found_in_pure_modules_only() {
    for (text, word) in [
        ("use tokio::sync::mpsc;", "tokio"),
        ("use std::{fmt, net::IpAddr};", "std::net"),
        ("use std::time::{Duration, SystemTime};", "SystemTime"),
        ("let t = std::time::Instant::now();", "Instant::now"),
        ("let t = Instant::now();", "Instant::now"),
        ("let x: u64 = rand::random();", "rand"),
        ("let x = thread_rng();", "thread_rng"),
        ("let x = std::fs::read(p);", "std::fs"),
        ("use std::{fs::{self, File as F}};", "std::fs"),
        ("use std::collections::{BTreeMap, HashMap};", "HashMap"),
        ("let x = collect::<HashSet<u8>>();", "HashSet"),
    ] {
        for layer in ["base", "machine", "txn", "ring"] {
            let planted = [file(&format!("src/{layer}/x.rs"), text)];
            let found = purity(&planted, &[]);
            assert!(
                found.iter().any(|one| one.what.contains(word)),
                "{layer}: `{text}` was not reported for {word}"
            );
        }
        passes(&purity(&[file("src/raft/x.rs", text)], &[]));
    }
    let pure = "use std::{collections::BTreeMap, time::Duration}; /// tokio, rand::random\nfn operand(x: Instant) {}";
    passes(&purity(&[file("src/machine/x.rs", pure)], &[]));
}

#[test]
fn an_exception_from_purity_passes_and_must_be_needed() {
    let allowed = [("src/base/map.rs", "HashMap")];
    passes(&purity(
        &[file("src/base/map.rs", "use std::collections::HashMap;")],
        &allowed,
    ));
    finds(
        &purity(
            &[file(
                "src/base/map.rs",
                "use std::collections::HashSet; type A = HashMap<u8, u8>;",
            )],
            &allowed,
        ),
        1,
        "HashSet",
    );
    finds(
        &purity(
            &[file("src/base/map.rs", "use std::collections::BTreeMap;")],
            &allowed,
        ),
        1,
        "remove the entry",
    );
    finds(
        &purity(&[file("src/base/other.rs", "")], &allowed),
        1,
        "remove the entry",
    );
}

#[test]
fn a_file_may_exceed_the_limit_only_by_a_needed_exception() {
    let long = [file("src/raft/log.rs", &"\n".repeat(FILE_LINES_MAX + 1))];
    let short = [file("src/raft/log.rs", &"\n".repeat(FILE_LINES_MAX))];
    let check = |sources: &[Source], exceptions: &[(&str, usize)]| {
        ratchet(
            &file_lengths(sources),
            "lines",
            FILE_LINES_MAX,
            exceptions,
            "LONG_FILES",
        )
    };
    passes(&check(&short, &[]));
    let tested = format!("{}#[cfg(test)]\nmod tests {{\n\n}}\n", short[0].text);
    passes(&check(&[file("src/raft/log.rs", &tested)], &[]));
    finds(&check(&long, &[]), 1, "has 501 lines, over 500");
    passes(&check(&long, &[("src/raft/log.rs", 501)]));
    finds(
        &check(&long, &[("src/raft/log.rs", 500)]),
        1,
        "over its 500 in LONG_FILES",
    );
    finds(
        &check(&short, &[("src/raft/log.rs", 501)]),
        1,
        "remove it from LONG_FILES",
    );
    finds(
        &check(&short, &[("src/gone.rs", 900)]),
        1,
        "remove it from LONG_FILES",
    );
}

#[test]
fn long_functions_are_found_and_measured_by_their_own_braces() {
    let of_length = |lines: usize| format!("const C: u8 = 1;\nfn long(\n) {{{}}}\n", "\n".repeat(lines - 2));
    let check = |text: &str, exceptions: &[(&str, usize)]| {
        let lengths = function_lengths(&[file("src/raft/log.rs", text)]);
        ratchet(
            &lengths,
            "lines",
            FUNCTION_LINES_MAX,
            exceptions,
            "LONG_FUNCTIONS",
        )
    };
    passes(&check(&of_length(70), &[]));
    finds(
        &check(&of_length(71), &[]),
        2,
        "src/raft/log.rs::long has 71 lines, over 70",
    );
    passes(&check(&of_length(71), &[("src/raft/log.rs::long", 71)]));
    finds(
        &check(
            &of_length(71),
            &[("src/raft/log.rs::short", 71), ("src/raft/log.rs::long", 71)],
        ),
        1,
        "::short has 0",
    );
    finds(
        &check(&of_length(72), &[("src/raft/log.rs::long", 71)]),
        2,
        "over its 71",
    );

    let twice = format!("{}{}fn long() {{}}", of_length(70), of_length(71));
    finds(&check(&twice, &[]), 73, "::long has 71 lines");

    let tricky = "fn a<'b>(f: fn(u8) -> [u8; 2]) -> &'b str\nwhere u8: Copy {\n let c = ('{', '\\'', '\\u{7b}', b'{');\n \
                  \"} \\\" {\"; r##\"}\"# {\"##; /* } /* { */ */ // }\n 'x: loop { break 'x }\n fn inner() {\n }\n}\n\
                  trait T { fn none(&self) -> [u8; 3]; fn more(&self) -> A<'_, { 1 }> {\n} }\nmacro_rules! m { ($n:ident) => { fn $n() {} } }";
    let lengths = function_lengths(&[file("f", tricky)]);
    let told: Vec<_> = lengths
        .iter()
        .map(|(key, (line, length))| (key.as_str(), *line, *length))
        .collect();
    assert_eq!(
        told,
        [
            ("f::a", 1, 8),
            ("f::inner", 6, 2),
            ("f::more", 9, 2),
            ("f::n", 11, 1)
        ]
    );
}

#[test]
fn unfinished_code_is_found_outside_tests() {
    for text in [
        concat!("\nfn f() { to", "do!() }"), // in two pieces, so that searches for unfinished code skip this file
        concat!("\nunimple", "mented!(\"x\")"),
        concat!("\ndb", "g!(x);"),
        "\na\n.unwrap();",
        "\nx.map(Option::unwrap)",
    ] {
        let found = unfinished(&[file("src/base/x.rs", text)]);
        finds(&found, text.find("\n.").map_or(2, |_| 3), "outside #[cfg(test)]");
    }
    for text in [
        "#[cfg(not(test))] fn f() { x.unwrap() }",
        "#[cfg(any(test, feature = \"x\"))] fn f() { x.unwrap() }",
        "#[cfg(test)] use a::{b, c}; fn f() { x.unwrap() }",
        "#[cfg(test)] mod tests { mod deep {} } fn f() { x.unwrap() }",
        "#[cfg(test)] #[path = \"t.rs\"] mod tests; fn f() { x.unwrap() }",
        "mod a { #![cfg(test)] } fn f() { x.unwrap() }",
        "struct S { #[cfg(test)] a: u8, b: [u8; f().unwrap()] }",
        "#[cfg(test)] const A: [u8; 1] = { [1] }; fn f() { x.unwrap() }",
    ] {
        finds(&unfinished(&[file("src/base/x.rs", text)]), 1, "`unwrap` outside");
    }
}

#[test]
fn tests_may_unwrap_and_similar_names_are_not_reported() {
    for text in [
        concat!(
            "#[cfg(test)] mod tests { #[test] fn t() { x.unwrap(); db",
            "g!(1); to",
            "do!() } }"
        ),
        "#[cfg(all(test, not_windows))] pub(crate) const fn f<A, B>(x: u8) -> u8 { x.unwrap() }",
        "#[cfg(test)] const A: u8 = { 1 } + x.unwrap();",
        "#![allow(x)] #![cfg(test)] fn f() {} fn g() { x.unwrap() }",
        "mod a { #![cfg(test)] fn f() {} fn g() { x.unwrap() } }",
        "fn f() { x.unwrap_or(1); x.unwrap_or_else(g); let todo = 1; unwrap(x); } // x.unwrap()",
        concat!(
            "/// let y = x.unwrap();\nfn f() { \"x.unwrap() to",
            "do!()\"; '\"'; \"x.unwrap()\"; }"
        ),
    ] {
        passes(&unfinished(&[file("src/base/x.rs", text)]));
    }
    let body = "fn helper() { x.unwrap() }";
    for (parent, child) in [
        ("src/lib.rs", "src/tests.rs"),
        ("src/txn/mod.rs", "src/txn/tests.rs"),
        ("src/txn/a.rs", "src/txn/a/tests/b.rs"),
    ] {
        passes(&unfinished(&[
            file(parent, "#[cfg(test)]\nmod tests;\n"),
            file(child, body),
        ]));
        finds(
            &unfinished(&[file(parent, "mod tests;\n"), file(child, body)]),
            1,
            "`unwrap` outside",
        );
    }
}
