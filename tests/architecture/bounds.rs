//! Each bound of a node's tables, queues and counters is declared in `src/base/bounds.rs`, so that simulations make it tiny and have to
//! reach it (P26). Nothing tells such a bound from other limits, so all others are listed here, by what they limit.

use std::collections::BTreeSet;
use std::fs;

use quorate_base::bounds::{ALL, ReachedBy};

use super::rust_tokens::{closing, test_spans, text, tokens};
use super::{Finding, report, sources, top_level_module, without_test_files};

const LAYERS: &str = "base host storage machine txn raft cluster gateway";
/// They only have the formats of single requests and values.
const SKIPPED: &[&str] = &[
    "src/base/resp/",
    "src/gateway/memcached/",
    "src/machine/changes/",
    "src/machine/commands/",
    "src/machine/json/",
    "src/machine/rdb/",
    "src/machine/values/",
];
/// A constant of one of these types counts as a limit if its name has one of these words, and is no time.
const TYPES: &str = "usize u64 u32 u16 u8";
const WORDS: &str = "MAX KEPT LIMIT CAPACITY REMEMBERED";
/// A literal from this value on counts as a limit if it is a capacity, or is compared with a length.
const LITERAL_MIN: u64 = 100;

/// Limits that are no bounds, as a file in `src/` and its constants. An entry that is not needed fails the test.
const OTHER_LIMITS: &[(&str, &str)] = &[
    // The size of one request, value, name, reply or message.
    ("base/codec.rs", "OWN_BYTES_MAX"),
    ("base/limits.rs", "BULK_BYTES_MAX DUMPED_BYTES_MAX IMPORTED_BYTES_MAX JSON_BYTES_MAX JSON_DEPTH_MAX JSON_STEPS_MAX JSON_PATH_BYTES_MAX
         JSON_FILTER_DEPTH_MAX JSON_PATTERN_BYTES_MAX KEY_BYTES_MAX COMMAND_ARGS_MAX COMMAND_NAMES_MAX COMMAND_BYTES_MAX
         INLINE_BYTES_MAX MEMCACHED_GETS_BYTES_MAX MEMCACHED_LINE_BYTES_MAX MEMCACHED_KEY_BYTES_MAX TXN_BYTES_MAX TXN_MEMORY_BYTES_MAX
         WATCHED_KEYS_MAX WATCHED_BYTES_MAX WORK_BYTES_MAX REPLIES_BYTES_MAX SCAN_PAGE_BYTES_MAX BATCH_BYTES_MAX ENTRY_BYTES_MAX
         FRAME_BYTES_MAX APPEND_BYTES_MAX SCRIPT_MEMORY_BYTES_MAX FEED_PREFIXES_MAX FEED_PREFIX_BYTES_MAX NOTED_CHANNEL_BYTES_MAX
         CLIENT_NAME_BYTES_MAX ERROR_KIND_BYTES_MAX DEBUG_DIGEST_KEYS_MAX DRAFT_KEYS_MAX"),
    ("base/protection.rs", "WORDS_MAX BYTES_MAX"),
    ("gateway/session/steps/greeting.rs", "ADDRESS_BYTES_MAX"),
    ("gateway/session/steps/receipts.rs", "ENTRIES_MAX BYTES_MAX"),
    ("gateway/session/steps/scripts.rs", "NOTED_MAX"),
    ("gateway/session/steps/watched.rs", "KEY_BYTES_MAX"),
    ("cluster/data_plane/executor/batches/attempt.rs", "VOTE_BYTES_MAX"),
    ("cluster/data_plane/profiles.rs", "NAME_BYTES_MAX"),
    ("gateway/session/login.rs", "STRANGERS_BYTES_MAX"),
    ("gateway/session/replica.rs", "HOST_BYTES_MAX"),
    ("host/tls/verification/chain.rs", "LENGTH_MAX"),
    ("raft/links/affiliation.rs", "NODES_MAX"),
    ("raft/links/greeting.rs", "HELLO_BYTES_MAX"),
    ("raft/links/network.rs", "HEADER_BYTES_MAX"),
    ("raft/links/newcomers.rs", "REQUEST_BYTES_MAX ANSWER_BYTES_MAX"),
    // The work of one step. The rest follows in the next, or takes a slower path.
    ("base/limits.rs", "BURST_BYTES_MAX CHORE_ENTRIES_MAX EVICT_SAMPLE_KEYS_MAX EXPLAINED_MAX"),
    ("cluster/data_plane/executor/batches/forward.rs", "JOB_BYTES_MAX"),
    ("cluster/data_plane/executor/batches/crowding.rs", "SCRIPTS_MAX DEBT_MAX"),
    ("cluster/data_plane/executor/computed/run.rs", "INSTRUCTIONS_MAX BATCH_INSTRUCTIONS_MAX IN_PLACE_INSTRUCTIONS_MAX"),
    ("cluster/data_plane/executor/shards/bundles.rs", "REQUEST_BYTES_MAX BYTES_MAX"),
    ("cluster/data_plane/executor/shards/joined_write.rs", "BYTES_MAX"),
    ("cluster/data_plane/executor/turns.rs", "KEYS_MAX"),
    ("cluster/data_plane/executor/computed/task.rs", "BUFFER_TRANSACTIONS_MAX"),
    ("cluster/control_plane/placement/slots/contents.rs", "BYTES_MAX"),
    ("gateway/burst/run.rs", "SCRIPTS_MAX NUMBERED_MAX STEPS_MAX"),
    ("gateway/server/threads.rs", "PASS_TASKS_MAX"),
    ("gateway/session/read_ahead.rs", "BYTES_MAX"),
    ("gateway/session/steps/cut.rs", "REQUESTS_MAX BYTES_MAX SCRIPTS_MAX"),
    ("machine/keyspace/sampling.rs", "SPARED_IN_A_ROW_MAX"),
    ("machine/keyspace/warming.rs", "KEYS_MAX"),
    ("machine/read/committed.rs", "GROWTH_BYTES_MAX WRITES_MAX"),
    ("raft/lease/received.rs", "DECODED_BYTES_MAX"),
    ("raft/links/commit_index.rs", "STEP_ENTRIES_MAX"),
    ("raft/links/link/connection.rs", "256"),
    ("txn/route.rs", "MERGED_BYTES_MAX"),
    ("txn/scheduler/lingering.rs", "JOBS_MAX"),
    ("txn/scheduler/mod.rs", "READS_OF_ALL_MAX"),
    // How often one thing is tried or waited for.
    ("base/backoff.rs", "SKIPPED_MAX"),
    ("cluster/data_plane/executor/watching.rs", "UNUSED_MAX"),
    ("cluster/health/peers.rs", "MISSES_MAX TRIPS_MAX"),
    ("cluster/rpc/search.rs", "HINTS_MAX"),
    ("cluster/control_plane/start/rules.rs", "WAITS_MAX"),
    ("raft/linger.rs", "LONE_INPUTS_MAX"),
    ("cluster/control_plane/placement/slots/mover.rs", "COPIES_MAX"),
    ("gateway/session/steps/run.rs", "ABORTS_MAX"),
    ("machine/browsing.rs", "DRAWS_MAX"),
    ("raft/halting/gate.rs", "DEATHS_MAX"),
    ("raft/links/detours.rs", "RELAYS_MAX"),
    ("txn/sequencer/precedence.rs", "LOOKS_MAX RENEWALS_MAX"),
    ("txn/execution.rs", "YIELDS_MAX"),
    ("txn/scheduler/job.rs", "SKIPS_MAX CHECKS_MAX"),
    // How much of one thing is shown to people.
    ("base/limits.rs", "LISTED_ROWS_MAX LISTED_WAITS_MAX LISTED_KEY_BYTES_MAX SLOWLOG_ARGS_MAX SLOWLOG_ARG_BYTES_MAX SENT_MAX"),
    ("cluster/findings/words.rs", "NAMES_MAX"),
    ("cluster/control_plane/activity/changes.rs", "TEXT_BYTES_MAX"),
    ("cluster/control_plane/activity/clients.rs", "SHOWN_MAX"),
    ("cluster/control_plane/activity/events.rs", "NAMES_MAX"),
    ("cluster/control_plane/activity/keys.rs", "SHOWN_MAX"),
    ("cluster/control_plane/activity/walk.rs", "LARGEST_MAX PREFIXES_MAX NAME_BYTES_MAX DEPTH_MAX"),
    ("gateway/connections/measuring.rs", "NAME_BYTES_MAX"),
    ("gateway/access/refusals.rs", "NAME_BYTES_MAX"),
    ("gateway/observe/audit/mod.rs", "CHARS_MAX"),
    ("gateway/observe/breakdown.rs", "PARTS_MAX NAMED_MAX"),
("cluster/data_plane/sketch.rs", "KEYS_OF_ONE_MAX KEY_BYTES_MAX"),
("gateway/observe/hot_keys.rs", "SHOWN_MAX"),
    ("gateway/server/admin/console.rs", "SLOW_MAX SLOW_WORDS_MAX"),
    ("raft/halting/contents.rs", "COMMANDS_MAX KEYS_MAX KEY_BYTES_MAX"),
    // The layout of data in memory.
    ("base/codec.rs", "SCRATCH_BYTES_MAX"),
    ("base/measures.rs", "BOUNDS_MAX"),
    ("gateway/connections/output.rs", "KEPT_BYTES FRESH_BYTES_MAX"),
    ("gateway/observe/history.rs", "MICROS_MAX"),
    ("gateway/observe/stats.rs", "NANOS_MAX"),
    ("gateway/session/input.rs", "REQUESTS_KEPT"),
    ("machine/keyspace/access.rs", "HITS_MAX"),
    ("machine/keyspace/page.rs", "AT_MAX"),
    ("machine/keyspace/slots.rs", "PAGE_KEYS_MAX"),
    ("raft/links/framing.rs", "COPIED_BYTES_MAX"),
    // The range or default of a setting, or a share of a setting, a bound or the machine.
    ("base/database.rs", "DATABASES_MAX"),
    ("base/limits.rs", "SHARDS_MAX COORDINATORS_MAX LINK_CONNECTIONS_MAX CONNECTIONS_MAX DISK_RESERVE_BYTES_MAX MEMORY_RESERVE_BYTES_MAX"),
    ("cluster/data_plane/memory/evictor.rs", "HEADROOM_BYTES_MAX"),
    ("cluster/data_plane/memory/room.rs", "SHARES_MAX"),
    ("cluster/control_plane/local_replicas/housekeeping.rs", "KEPT_SHARE"),
    ("host/files.rs", "OPEN_MAX"),
    ("host/secret.rs", "SECRETS_MAX"),
    ("raft/stalled_calls.rs", "SNAPSHOT_PARTS_MAX"),
    ("raft/upkeep.rs", "KEPT_FOR_FOLLOWERS"),
];

/// The constants and literals that look like limits, with their lines.
fn limits_in(source: &str) -> Vec<(&str, usize)> {
    let code = tokens(source);
    let tests = test_spans(&code);
    let is_in = |list: &str, word: &str| list.split(' ').any(|other| other == word);
    let is_large = |word: &str| word.replace('_', "").parse().is_ok_and(|n: u64| n >= LITERAL_MIN);
    let mut found = Vec::new();
    for (at, token) in code.iter().enumerate() {
        let limit = match [0, 1, 2, 3, 4, 5].map(|ahead| text(&code, at + ahead)) {
            ["const", name, ":", kind, ..] if is_in(TYPES, kind) => {
                let has = |words| name.split('_').any(|word| is_in(words, word));
                (has(WORDS) && !has("MS")).then_some(name)
            }
            ["channel" | "sync_channel" | "truncate", "(", n, ..]
            | ["Semaphore", "::", "new", "(", n, _]
            | ["len", "(", ")", ">" | "<" | "=", "=", n]
            | ["len", "(", ")", ">" | "<", n, _] => is_large(n).then_some(n),
            _ => None,
        };
        if !tests.iter().any(|(first, last)| (*first..=*last).contains(&at)) {
            found.extend(limit.map(|limit| (limit, token.line)));
        }
    }
    found
}

#[test]
fn each_limit_is_a_declared_bound_or_is_listed_as_something_else() {
    let listed = OTHER_LIMITS.iter();
    let listed = listed.flat_map(|(file, names)| {
        names
            .split_whitespace()
            .map(move |name| (format!("src/{file}"), name))
    });
    let listed: BTreeSet<(String, &str)> = listed.collect();
    let (sources, mut unneeded, mut found) = (sources(), listed.clone(), Vec::new());
    for source in without_test_files(&sources) {
        let is_of_node = LAYERS
            .split(' ')
            .any(|layer| layer == top_level_module(&source.path));
        if !is_of_node || SKIPPED.iter().any(|folder| source.path.starts_with(folder)) {
            continue;
        }
        for (name, line) in limits_in(&source.text) {
            let key = (source.path.clone(), name);
            unneeded.remove(&key);
            if !listed.contains(&key) {
                let what = format!(
                    "if {name} bounds a table, queue or counter, declare it in src/base/bounds.rs. Otherwise add it to OTHER_LIMITS in \
                     tests/architecture/bounds.rs"
                );
                found.push(Finding {
                    path: key.0,
                    line,
                    rule: "bounds",
                    what,
                });
            }
        }
    }
    found.extend(unneeded.into_iter().map(|(path, name)| Finding {
        path,
        line: 1,
        rule: "bounds",
        what: format!("there is no limit {name}: remove it from OTHER_LIMITS"),
    }));
    report(found);
}

/// Whether the source has a function `test` that asserts that it has reached `bound`.
fn asserts(source: &str, test: &str, bound: &str) -> bool {
    let code = tokens(source);
    let words = |at: usize| [0, 1, 2].map(|ahead| text(&code, at + ahead));
    let start = (0..code.len()).find(|&at| words(at) == ["fn", test, "("]);
    let body = start.and_then(|start| (start..code.len()).find(|&at| text(&code, at) == "{"));
    body.is_some_and(|open| {
        (open..closing(&code, open)).any(|at| words(at) == [bound, ".", "assert_reached"])
    })
}

#[test]
fn a_test_that_a_bound_names_exists_and_asserts_that_it_is_reached() {
    let mut texts: Vec<String> = sources().into_iter().map(|source| source.text).collect();
    let folder = test_support::repository().join("tests/machine");
    for entry in fs::read_dir(folder).expect("tests/ is readable") {
        let path = entry.expect("tests/ is readable").path();
        if path.is_file() {
            texts.push(fs::read_to_string(path).expect("a source file is UTF-8"));
        }
    }
    for bound in ALL {
        if let ReachedBy::Test(test) = bound.reached_by {
            let is_reached = texts
                .iter()
                .any(|text| text.contains(test) && asserts(text, test, bound.name));
            assert!(is_reached, "no test {test} calls {}.assert_reached()", bound.name);
        }
    }
}

#[test]
fn planted_limits_and_tests_without_an_assertion_are_found() {
    for (code, count) in [
        ("const ROWS_MAX: usize = 8;", 1),
        ("pub(crate) const ROWS_KEPT: u32 = 8;", 1),
        (
            "const PAUSE_MAX: Duration = SECOND; const WAIT_MS_MAX: u64 = 8; const HEADER_BYTES: usize = 8;",
            0,
        ),
        ("mpsc::channel(1_000); Semaphore::new(500); rows.truncate(100)", 3),
        ("mpsc::channel(1); mpsc::channel(ROWS_MAX.get())", 0),
        (
            "if rows.len() > 1024 || rows.len() >= 1024 || rows.len() > 1 {}",
            2,
        ),
        ("#[cfg(test)] mod tests { const ROWS_MAX: usize = 8; }", 0),
    ] {
        assert_eq!(limits_in(code).len(), count, "{code}");
    }
    let code = "fn one() { ROWS_MAX.get(); } fn other() { ROWS_MAX.assert_reached(); }";
    assert_eq!(
        ["one", "other", "none"].map(|test| asserts(code, test, "ROWS_MAX")),
        [false, true, false]
    );
}
