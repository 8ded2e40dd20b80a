//! Compares `docs/limits.md` with the constants in `src/base/limits.rs` and `bounds.rs`. Each constant that a row names must be there with
//! its value, and each large number in a row must be the value of a constant that the row names.

use std::collections::{BTreeMap, BTreeSet};

use quorate::base::{bounds, limits};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/limits.md");
/// Smaller numbers aren't checked.
const LARGE: u64 = 1000;
/// The number of keys in the longest `DEL` and the longest `MSET`.
const KEYS: [u64; 2] = [
    limits::COMMAND_ARGS_MAX as u64 - 1,
    (limits::COMMAND_ARGS_MAX as u64 - 1) / 2,
];

macro_rules! named {
    ($($name:ident)*) => {
        BTreeMap::from([$((stringify!($name), limits::$name as u64)),*])
    };
}

#[allow(clippy::cast_lossless, clippy::unnecessary_cast)] // The constants are of several types.
fn constants() -> BTreeMap<&'static str, u64> {
    named! {
        BULK_BYTES_MAX COMMAND_ARGS_MAX COMMAND_BYTES_MAX COMMAND_NAMES_MAX CONNECTIONS_MAX DEBUG_DIGEST_KEYS_MAX DUMPED_BYTES_MAX
        CONNECTIONS_RESERVED CONNECTIONS_SCREENED
        FUNCTIONS_RESTORE_MS_MAX FUNCTION_LOAD_MS_MAX INLINE_BYTES_MAX KEY_BYTES_MAX LARGE_BYTES MEMCACHED_GETS_BYTES_MAX
        MEMCACHED_KEY_BYTES_MAX MEMCACHED_LINE_BYTES_MAX REPLIES_BYTES_MAX SCAN_PAGE_BYTES_MAX SCRIPT_MEMORY_BYTES_MAX SCRIPT_MS_MAX
        TXN_BYTES_MAX TXN_COMMAND_BYTES TXN_MEMORY_BYTES_MAX TXN_WAIT_MS_MAX WATCHED_BYTES_MAX WATCHED_KEYS_MAX WORK_BYTES_MAX
        CLIENT_NAME_BYTES_MAX LISTENED_COST MEMORY_RESERVE_BYTES_MAX MEMORY_RESERVE_BYTES_MIN IMPORTED_BYTES_MAX FEED_PREFIXES_MAX
        FEED_PREFIX_BYTES_MAX FEED_ENTRY_BYTES BACKLOG_BYTES JSON_BYTES_MAX JSON_DEPTH_MAX JSON_STEPS_MAX JSON_PATH_BYTES_MAX
        JSON_FILTER_DEPTH_MAX JSON_PATTERN_BYTES_MAX TURN_WAIT_MS DRAFT_KEYS_MAX
    }
}

/// The mistakes in a row of the page.
fn faults(row: &str, constants: &BTreeMap<&str, u64>) -> Vec<String> {
    let words = row.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let words: BTreeSet<&str> = words.collect();
    let numbers: BTreeSet<u64> = words.iter().filter_map(|word| word.parse().ok()).collect();
    // Errors of memcached look like constants.
    let is_name = |word: &&&str| {
        word.contains('_') && !word.contains(|c: char| c.is_ascii_lowercase()) && !word.ends_with("_ERROR")
    };
    let (mut faults, mut known) = (Vec::new(), BTreeSet::from(KEYS));
    for name in words.iter().filter(is_name) {
        match constants.get(name) {
            None => faults.push(format!("{name} is unknown: add it to `constants` in this test")),
            Some(value) if !numbers.contains(value) => faults.push(format!("{name} is {value}")),
            Some(value) => drop(known.insert(*value)),
        }
    }
    // A row that refers to other code has numbers that this test doesn't know.
    let elsewhere = row.contains("`src/");
    let strange = numbers
        .difference(&known)
        .filter(|number| **number >= LARGE && !elsewhere);
    faults
        .extend(strange.map(|number| format!("{number} is not the value of a constant that the row names")));
    faults
}

#[test]
fn the_limits_page_has_the_values_of_the_constants() {
    let page = std::fs::read_to_string(PAGE).expect("docs/limits.md");
    let mut constants = constants();
    let limits: Vec<&str> = constants.keys().copied().collect();
    constants.extend(bounds::ALL.iter().map(|bound| (bound.name, bound.get_u64())));
    let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| ")).collect();
    let faults: Vec<String> = rows.iter().flat_map(|row| faults(row, &constants)).collect();
    assert!(faults.is_empty(), "{faults:#?}");
    for name in limits {
        let named = rows.iter().any(|row| row.contains(&format!("`{name}`")));
        assert!(named, "the page doesn't name {name}");
    }
}

#[test]
fn a_wrong_number_is_found_in_any_column() {
    let constants = BTreeMap::from([("SOME_MAX", 5000)]);
    let faults = |row| faults(row, &constants).len();
    assert_eq!(
        faults("| some | 5000 (`SOME_MAX`) | `ERR 5000 at the most` | |"),
        0
    );
    assert_eq!(
        faults("| some | 5000 (`SOME_MAX`) | `ERR 6000 at the most` | |"),
        1
    );
    assert_eq!(
        faults("| some | 6000 (`SOME_MAX`) | `ERR 6000 at the most` | |"),
        2
    );
    assert_eq!(faults("| some | 5000 (`OTHER_MAX`) | | |"), 2);
}
