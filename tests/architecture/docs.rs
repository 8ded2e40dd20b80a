//! Checks that the files and folders which the docs name exist.

use std::collections::BTreeSet;
use std::fs;

use super::{Finding, files_below, report};

/// A word with such an ending names a file of the project.
const ENDINGS: [&str; 10] = ["rs", "py", "md", "sh", "mjs", "mts", "go", "java", "c", "script"];
/// What looks like a path of the project, but is the reader's or is made by a command.
const FOREIGN: [&str; 2] = ["config/database.php", "fuzz/.workspace/artifacts"];

/// The repository's files and folders, each with a slash in front.
fn entries(files: &[String]) -> BTreeSet<String> {
    let mut entries = BTreeSet::new();
    for file in files {
        let ends = file.match_indices('/').map(|(at, _)| at).chain([file.len()]);
        entries.extend(ends.map(|end| format!("/{}", &file[..end])));
    }
    entries
}

/// The entry that a link on this page leads to.
fn follow(page: &str, link: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    format!("/{}", parts.join("/"))
}

/// Whether a word in code font is meant as a path of the project: by its ending, or since it begins with a top-level folder or a crate.
fn is_path(word: &str, entries: &BTreeSet<String>) -> bool {
    let is_plain = word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let has_ending = word
        .rsplit_once('.')
        .is_some_and(|(name, ending)| !name.is_empty() && ENDINGS.contains(&ending));
    let is_ours = |(first, _)| {
        ["", "/src"]
            .iter()
            .any(|parent| entries.contains(&format!("{parent}/{first}")))
    };
    is_plain
        && !word.starts_with('/')
        && !FOREIGN.contains(&word)
        && (has_ending || word.split_once('/').is_some_and(is_ours))
}

/// The missing paths on a page, with their lines. A path in code font may leave out its first folders.
fn missing<'a>(page: &str, text: &'a str, entries: &BTreeSet<String>) -> Vec<(usize, &'a str)> {
    let (mut found, mut is_block) = (Vec::new(), false);
    for (number, line) in (1..).zip(text.lines()) {
        is_block ^= line.trim_start().starts_with("```");
        let links = line
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split([')', '#']).next());
        let links = links.filter(|link| !is_block && !link.is_empty() && !link.contains(':'));
        found.extend(
            links
                .filter(|link| !entries.contains(&follow(page, link)))
                .map(|link| (number, link)),
        );

        let code: Vec<&str> = if is_block {
            vec![line]
        } else {
            line.split('`').skip(1).step_by(2).collect()
        };
        let exists = |word: &str| {
            let tail = format!("/{}", word.trim_start_matches("./").trim_end_matches('/'));
            entries.contains(&follow(page, word)) || entries.iter().any(|entry| entry.ends_with(&tail))
        };
        let words = code.into_iter().flat_map(str::split_whitespace);
        found.extend(
            words
                .filter(|word| is_path(word, entries) && !exists(word))
                .map(|word| (number, word)),
        );
    }
    found
}

#[test]
fn every_path_in_the_docs_exists() {
    let files = files_below("");
    let entries = entries(&files);
    let mut findings = Vec::new();
    for page in files.iter().filter(|file| file.strip_suffix(".md").is_some()) {
        let text = fs::read_to_string(test_support::repository().join(page)).expect("a page is UTF-8");
        findings.extend(
            missing(page, &text, &entries)
                .into_iter()
                .map(|(line, path)| Finding {
                    path: page.clone(),
                    line,
                    rule: "docs",
                    what: format!("`{path}` doesn't exist: correct it, or add it to FOREIGN"),
                }),
        );
    }
    report(findings);
}

#[test]
fn wrong_links_and_paths_are_found() {
    let entries = entries(&["docs/a.md", "src/raft/log.rs", "tests/long"].map(String::from));
    let right = "[a](a.md#x), [b](../src/raft/), [c](#x), [d](https://example.com/e.md), `raft/log.rs`, `bash tests/long`, `a/b`, `*.rs`";
    assert_eq!(missing("docs/a.md", right, &entries), []);
    let wrong = "[a](src/raft/log.rs)\n`raft/vote.rs`, `raft/links/`\n```\n$ bash tests/short\n```";
    let expected = [
        (1, "src/raft/log.rs"),
        (2, "raft/vote.rs"),
        (2, "raft/links/"),
        (4, "tests/short"),
    ];
    assert_eq!(missing("docs/a.md", wrong, &entries), expected);
}
