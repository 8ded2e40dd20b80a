//! No thread that serves clients, peers or probes may wait for a disk. So in a node's layers, a call that does must be among the arguments
//! of one of [`HAND_OVER`], or in one of the functions in [`MAY_WAIT`].

use std::collections::BTreeSet;

use super::rust_tokens::{Token, closing, functions, test_spans, text, tokens};
use super::{Finding, Source, report, sources, top_level_module, without_test_files};

const LAYERS: &[&str] = &["host", "raft", "cluster", "gateway"];
/// Functions that run their argument in another thread.
const HAND_OVER: &[&str] = &["blocking", "background", "with_store"];
/// How calls begin that wait for a disk. Methods with common names are recognized by the usual name of their receiver.
const WAITS: &str = "fs:: File:: OpenOptions:: tempfile:: read_to_string( .is_file() .is_dir() .canonicalize() path.exists() \
    Directory::open Store::open open_store( Journal::open Journal::open_with Snapshots::open ProgressFile::open PositionsFile::open Archive::start \
    Identity::load Identity::find identity.save( store.keep( store.record( .has_journal( .has_watermark( disk.set_aside( \
    journal.read( journal.space() disk.space() .keep_start_reserve( .keep_state( snapshots.create( snapshots.tidy( claim.read( claim.verify( \
    snapshot::write( snapshot::copy( thaw( Gates::open gates.take( .write_note( .renew() file::load file::save Configured::read Security::load \
    last_map(store last_map(& last_users( last_settings( keep_map( keep_users( keep_settings( known_nonce( Pending::load Pending::clear \
    last_config( keep_config( last_outdated( keep_outdated( last_phase( keep_phase( last_seeds( keep_seeds( last_addresses( keep_addresses( .refuse_copy( .mark_as_copy( keep_inherited( .settle_in( open_or_begin_anew( \
    check_records( check_watermark( open_snapshots( read_directory( intact_store( former_clusters( \
    inspection.faults( data_obstacles( journal.verify( archive.measure( check_files(";

/// Files in `src/`, with their functions that may wait, or `*` for all.
const MAY_WAIT: &[(&str, &str)] = &[
    // Their callers are checked instead, by `WAITS`.
    ("cluster/control_plane/membership/remembered.rs", "*"),
    ("cluster/control_plane/start/damage.rs", "intact_store"),
    ("cluster/control_plane/start/env.rs", "real"),
    ("cluster/control_plane/start/next.rs", "data_obstacles"),
    (
        "cluster/control_plane/start/opened.rs",
        "open_or_begin_anew open_snapshots check_records check_watermark read_directory",
    ),
    ("cluster/control_plane/start/volumes.rs", "former_clusters"),
    ("gateway/access/configured.rs", "read"),
    ("gateway/access/file.rs", "load save"),
    ("host/tls/material.rs", "read"),
    ("raft/halting/mod.rs", "open take"),
    ("raft/state/snapshot.rs", "write copy thaw"),
    // It has a thread of its own.
    ("gateway/server/checks.rs", "*"),
    // They read /proc and /sys, which are in memory.
    ("gateway/observe/process.rs", "*"),
    ("host/cgroups.rs", "*"),
    ("host/memory.rs", "*"),
    ("host/net.rs", "backlog"),
    // They run before the node serves anybody.
    (
        "cluster/control_plane/membership/newcomer.rs",
        "join_within come_back look_for_cluster",
    ),
    ("cluster/control_plane/start/salvage.rs", "*"),
    ("gateway/server/node.rs", "run"),
    ("gateway/server/ports.rs", "listen"),
    ("gateway/server/security.rs", "between_nodes"),
    // It writes only when the node ends.
    ("raft/halting/gate.rs", "drop"),
];

/// The lines with calls that wait in the caller's thread.
fn waiting_lines(code: &[Token<'_>]) -> BTreeSet<usize> {
    let patterns: Vec<_> = WAITS.split_whitespace().map(tokens).collect();
    let firsts: BTreeSet<_> = patterns.iter().map(|pattern| pattern[0].text).collect();
    let (tests, mut found, mut at) = (test_spans(code), BTreeSet::new(), 0);
    while at < code.len() {
        let is_here = |pattern: &Vec<Token<'_>>| {
            (at..)
                .zip(pattern)
                .all(|(at, token)| text(code, at) == token.text)
        };
        if let Some(&(_, last)) = tests.iter().find(|(first, _)| *first == at) {
            at = last;
        } else if HAND_OVER.contains(&text(code, at)) && text(code, at + 1) == "(" {
            at = closing(code, at + 1);
        } else if text(code, at) == "fn" {
            at += 1;
        } else if firsts.contains(code[at].text) && patterns.iter().any(is_here) {
            found.insert(code[at].line);
        }
        at += 1;
    }
    found
}

fn violations(source: &Source) -> Vec<Finding> {
    let allowed = super::look_up(MAY_WAIT, source.path.trim_start_matches("src/")).unwrap_or_default();
    if allowed == "*" || !LAYERS.contains(&top_level_module(&source.path)) {
        return Vec::new();
    }
    let code = tokens(&source.text);
    let mut lines = waiting_lines(&code);
    for (name, first, length) in functions(&code) {
        if allowed.split(' ').any(|allowed| allowed == name) {
            lines.retain(|line| !(first..first + length).contains(line));
        }
    }
    let finding = |line| Finding {
        path: source.path.clone(),
        line,
        rule: "file I/O",
        what: "a stalled disk would block this thread: make the call inside `blocking(…)`".into(),
    };
    lines.into_iter().map(finding).collect()
}

#[test]
fn serving_threads_never_wait_for_a_disk() {
    report(
        without_test_files(&sources())
            .into_iter()
            .flat_map(violations)
            .collect(),
    );
}

#[test]
fn file_io_is_found_unless_it_is_handed_over() {
    let code = "async fn f() {
        std::fs::read(path);
        blocking(move || store.keep(name, value)).await;
        self.store.keep(name, value);
    }";
    assert_eq!(waiting_lines(&tokens(code)), [2, 4].into());
}
