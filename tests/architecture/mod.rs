//! Enforces what the compiler doesn't of `src/ARCHITECTURE.md`: the order of modules within a layer, the purity of the lower layers, and
//! the limits on the size of files and functions. Reads `src/**/*.rs` as tokens, without comments, strings and character literals, and
//! reports each violation as `file:line: [rule] what is wrong: what to do`.
//!
//! Names are not resolved, so a path behind `use std as s`, a macro that builds names, or a `#[path]` module is not
//! noticed. `clippy.toml` bans clocks, random numbers and unbounded channels by their resolved names.
//! `architecture/planted.rs` tests that each rule finds violations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;

use rust_tokens::{functions, paths, test_modules, test_spans, text, tokens};

mod bounds;
mod docs;
mod error_texts;
mod file_io;
mod modules;
mod planted;
mod rust_tokens;
mod suites;

/// Layers without I/O, clocks and randomness.
const PURE: &[&str] = &["base", "machine", "txn", "ring", "script"];
/// Names that pure modules may not use, each with an alternative.
const IMPURE: &[(&str, &str)] = &[
    ("tokio", "return an effect and let cluster/ perform it"),
    ("tokio_util", "return an effect and let cluster/ perform it"),
    ("tokio_stream", "return an effect and let cluster/ perform it"),
    (
        "std::net",
        "only raft/ and higher layers may use sockets; pass ids or bytes",
    ),
    ("std::fs", "only storage/ may access the disk; pass bytes"),
    ("SystemTime", "time arrives in the entry or event"),
    ("Instant::now", "time arrives in the entry or event"),
    ("rand", "the leader stamps a seed into the entry"),
    ("thread_rng", "the leader stamps a seed into the entry"),
    (
        "HashMap",
        "its order is random: use BTreeMap, or a map with a fixed seed listed in IMPURE_ALLOWED",
    ),
    (
        "HashSet",
        "its order is random: use BTreeSet, or a set with a fixed seed listed in IMPURE_ALLOWED",
    ),
    ("RandomState", "hash seeds are fixed"),
];
/// Exceptions from [`IMPURE`], as `(file, word)`, each with its reason. An entry that is not needed fails the test.
const IMPURE_ALLOWED: &[(&str, &str)] = &[
    // Its hash has no seed, and it is encoded in the order of its keys.
    ("src/machine/key_table.rs", "HashMap"),
    ("src/machine/key_table.rs", "HashSet"),
    // It runs only during the build.
    ("src/script/build.rs", "std::fs"),
];

/// Without tests.
const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;
/// Files that may be longer, as `("src/raft/log.rs", 612)`. The list may only shrink: lower the numbers or remove entries.
const LONG_FILES: &[(&str, usize)] = &[];
/// Functions that may be longer, as `("src/raft/log.rs::append", 84)`. If a file has several functions of that name,
/// the longest counts. The list may only shrink.
const LONG_FUNCTIONS: &[(&str, usize)] = &[];

#[test]
fn modules_of_a_layer_import_only_earlier_ones() {
    let sources = sources();
    report(
        sources
            .iter()
            .flat_map(|source| modules::imports(source, modules::MODULES))
            .collect(),
    );
}

#[test]
fn node_has_methods_only_in_its_own_module() {
    report(sources().iter().flat_map(modules::node_methods).collect());
}

#[test]
fn pure_modules_use_no_io_clocks_or_randomness() {
    report(purity(&sources(), IMPURE_ALLOWED));
}

#[test]
fn files_and_functions_stay_short() {
    let sources = sources();
    report(ratchet(
        &file_lengths(&sources),
        "lines",
        FILE_LINES_MAX,
        LONG_FILES,
        "LONG_FILES",
    ));
    report(ratchet(
        &function_lengths(&sources),
        "lines",
        FUNCTION_LINES_MAX,
        LONG_FUNCTIONS,
        "LONG_FUNCTIONS",
    ));
}

#[test]
fn unfinished_code_and_unwrap_occur_only_in_tests() {
    report(unfinished(&sources()));
}

/// `cargo install --git` refuses a repository in which it finds several packages with programs. It skips hidden directories.
#[test]
fn cargo_finds_only_this_workspace_in_the_repository() {
    let root = test_support::repository();
    let (mut found, mut folders) = (Vec::new(), vec![root.to_path_buf()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the repository is readable") {
            let entry = entry.expect("the repository is readable");
            let name = entry.file_name().to_string_lossy().into_owned();
            if name == "Cargo.toml" {
                found.push(entry.path());
            } else if entry.path().is_dir()
                && !["target", "src"].contains(&name.as_str())
                && !name.starts_with('.')
            {
                folders.push(entry.path());
            }
        }
    }
    assert_eq!(found, [root.join("Cargo.toml")]);
}

/// Cargo gives a program only one of the compatible versions of a crate, so an exact pin here can conflict with the program's own needs.
#[test]
fn programs_that_depend_on_quorate_inherit_no_pins_but_those_of_openraft() {
    let output = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .current_dir(test_support::repository())
        .output();
    let metadata: serde_json::Value =
        serde_json::from_slice(&output.expect("cargo runs").stdout).expect("it prints JSON");
    let packages = metadata["packages"].as_array().expect("a list").iter();
    let pinned: BTreeSet<&str> = packages
        .flat_map(|package| package["dependencies"].as_array().expect("a list"))
        .filter(|it| it["kind"] != "dev" && it["req"].as_str().is_some_and(|req| req.starts_with('=')))
        .filter_map(|it| it["name"].as_str()?.split('-').next())
        .collect();
    assert_eq!(pinned, BTreeSet::from(["openraft", "quorate"]));
}

struct Source {
    /// Relative to the crate's root, with forward slashes: `src/raft/log.rs`.
    path: String,
    text: String,
}

struct Finding {
    path: String,
    line: usize,
    rule: &'static str,
    what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: [{}] {}", self.path, self.line, self.rule, self.what)
    }
}

fn report(mut findings: Vec<Finding>) {
    findings.sort_by(|a, b| (&a.path, a.line).cmp(&(&b.path, b.line)));
    let lines: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert!(
        lines.is_empty(),
        "{} violation(s) of the architecture:\n{}\n",
        lines.len(),
        lines.join("\n")
    );
}

/// The files below a folder of the repository, relative to its root. Leaves out what builds and runs have made.
fn files_below(folder: &str) -> Vec<String> {
    const MADE: [&str; 5] = [".git", "target", "node_modules", "quorate-data", "corpus"];
    let root = test_support::repository();
    let (mut found, mut folders) = (Vec::new(), vec![root.join(folder)]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the repository is readable") {
            let path = entry.expect("the repository is readable").path();
            if !path.is_dir() {
                let name = path.strip_prefix(root).expect("found below the root");
                found.push(name.to_string_lossy().replace('\\', "/"));
            } else if !MADE.iter().any(|made| path.ends_with(made)) && !path.join("pyvenv.cfg").exists() {
                folders.push(path);
            }
        }
    }
    found.sort();
    found
}

fn rust_files_below(folder: &str) -> Vec<Source> {
    let source = |path: String| Source {
        text: fs::read_to_string(test_support::repository().join(&path)).expect("a source file is UTF-8"),
        path,
    };
    let paths = files_below(folder).into_iter();
    paths
        .filter(|path| path.strip_suffix(".rs").is_some())
        .map(source)
        .collect()
}

fn sources() -> Vec<Source> {
    let found = rust_files_below("src");
    assert!(
        found.iter().any(|source| source.path == "src/lib.rs"),
        "the scan must find src/lib.rs"
    );
    found
}

/// The top-level module that a file belongs to: `raft` for `src/raft/log.rs`, `cli` for `src/main.rs`.
fn top_level_module(path: &str) -> &str {
    let inside = path.strip_prefix("src/").unwrap_or(path);
    let top = inside.split('/').next().unwrap_or(inside);
    if top == "main.rs" {
        "cli"
    } else {
        top.strip_suffix(".rs").unwrap_or(top)
    }
}

/// The path of the module in a file: `[raft, log]` for `src/raft/log.rs`, `[raft]` for `src/raft/mod.rs`.
fn module(path: &str) -> Vec<&str> {
    let inside = path.strip_prefix("src/").unwrap_or(path);
    let mut parts: Vec<&str> = inside.strip_suffix(".rs").unwrap_or(inside).split('/').collect();
    if matches!(parts.last(), Some(&("mod" | "main" | "lib"))) {
        parts.pop();
    }
    parts
}

fn look_up<T: Copy>(table: &[(&str, T)], name: &str) -> Option<T> {
    table
        .iter()
        .find(|(key, _)| *key == name)
        .map(|(_, value)| *value)
}

/// Finds I/O, clocks and randomness in pure modules, also in test code inside `src/`.
fn purity(sources: &[Source], allowed: &[(&str, &str)]) -> Vec<Finding> {
    let (mut found, mut used) = (Vec::new(), BTreeSet::new());
    for source in sources
        .iter()
        .filter(|source| PURE.contains(&top_level_module(&source.path)))
    {
        for path in paths(&tokens(&source.text), &module(&source.path)) {
            let whole = format!("::{}::", path.text());
            for (word, advice) in IMPURE
                .iter()
                .filter(|(word, _)| whole.contains(&format!("::{word}::")))
            {
                if allowed.contains(&(source.path.as_str(), word)) {
                    used.insert((source.path.as_str(), *word));
                    continue;
                }
                let what = format!(
                    "the pure module `{}` may not name `{word}`: {advice}",
                    top_level_module(&source.path)
                );
                found.push(Finding {
                    path: source.path.clone(),
                    line: path.line,
                    rule: "purity",
                    what,
                });
            }
        }
    }
    for (path, word) in allowed.iter().filter(|entry| !used.contains(*entry)) {
        let what = format!("does not name `{word}`: remove the entry from IMPURE_ALLOWED");
        found.push(Finding {
            path: (*path).to_owned(),
            line: 1,
            rule: "purity",
            what,
        });
    }
    found
}

/// First line, and the number of lines or files, by file, `file::function` or folder.
type Lengths = BTreeMap<String, (usize, usize)>;

/// The lengths of files without their tests.
fn file_lengths(sources: &[Source]) -> Lengths {
    let length = |source: &Source| {
        let tokens = tokens(&source.text);
        let spans = test_spans(&tokens).into_iter();
        let lines_of_tests: BTreeSet<usize> = spans
            .flat_map(|(first, last)| tokens[first].line..=tokens[last].line)
            .collect();
        (
            source.path.clone(),
            (1, source.text.lines().count() - lines_of_tests.len()),
        )
    };
    without_test_files(sources).into_iter().map(length).collect()
}

fn function_lengths(sources: &[Source]) -> Lengths {
    let mut lengths = Lengths::new();
    for source in sources {
        for (name, line, length) in functions(&tokens(&source.text)) {
            let longest = lengths
                .entry(format!("{}::{name}", source.path))
                .or_insert((line, length));
            if length > longest.1 {
                *longest = (line, length);
            }
        }
    }
    lengths
}

/// Finds what has more `units` than `limit` or than its exception, and exceptions that are not needed.
fn ratchet(
    lengths: &Lengths,
    units: &str,
    limit: usize,
    exceptions: &[(&str, usize)],
    list: &str,
) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut push = |key: &str, line: usize, what: String| {
        let path = key.split("::").next().unwrap_or(key).to_owned();
        found.push(Finding {
            path,
            line,
            rule: "length",
            what: format!("{key} {what}"),
        });
    };
    for (key, (line, length)) in lengths {
        match look_up(exceptions, key) {
            None if *length > limit => {
                push(
                    key,
                    *line,
                    format!("has {length} {units}, over {limit}: split it"),
                );
            }
            Some(most) if *length > most => {
                push(
                    key,
                    *line,
                    format!(
                        "has {length} {units}, over its {most} in {list}: split it; the list only shrinks"
                    ),
                );
            }
            _ => {}
        }
    }
    for (key, _) in exceptions {
        let (line, length) = lengths.get(*key).copied().unwrap_or((1, 0));
        if length <= limit {
            push(
                key,
                line,
                format!("has {length} {units} and needs no exception: remove it from {list}"),
            );
        }
    }
    found
}

/// The sources that are not compiled only for tests.
fn without_test_files(sources: &[Source]) -> Vec<&Source> {
    let tests: Vec<Vec<&str>> = sources
        .iter()
        .flat_map(|source| test_modules(&tokens(&source.text), &module(&source.path)))
        .collect();
    let is_test = |source: &Source| tests.iter().any(|test| module(&source.path).starts_with(test));
    sources.iter().filter(|source| !is_test(source)).collect()
}

/// Finds `todo!`, `unimplemented!`, `dbg!` and `unwrap` outside code that is compiled only for tests.
fn unfinished(sources: &[Source]) -> Vec<Finding> {
    let mut found = Vec::new();
    for source in without_test_files(sources) {
        let tokens = tokens(&source.text);
        let spans = test_spans(&tokens);
        let inside_test = |at: usize| spans.iter().any(|(first, last)| (*first..=*last).contains(&at));
        for (at, token) in tokens.iter().enumerate() {
            let (before, after) = (text(&tokens, at.wrapping_sub(1)), text(&tokens, at + 1));
            let advice = match token.text {
                "todo" | "unimplemented" if after == "!" => "finish it, or return an error",
                "dbg" if after == "!" => "remove it, or log through tracing",
                "unwrap" if matches!(before, "." | "::") => {
                    "return an error, or `expect` with why it cannot be"
                }
                _ => continue,
            };
            if !inside_test(at) {
                let what = format!("`{}` outside #[cfg(test)]: {advice}", token.text);
                found.push(Finding {
                    path: source.path.clone(),
                    line: token.line,
                    rule: "unfinished",
                    what,
                });
            }
        }
    }
    found
}
