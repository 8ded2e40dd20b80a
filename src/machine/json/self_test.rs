//! A known-answer test of the crates that decide the results of JSON commands.
//!
//! Each replica parses documents and matches patterns by itself, so all nodes must get the same texts, errors and counts of steps.
//! `Cargo.lock` ensures that, but `cargo install` ignores it without `--locked`. Exact pins would cover this case, and would conflict with
//! the dependencies of programs that use `quorate::testing`. So a node compares a sample of results with those of the locked versions
//! before it joins others. A difference that the sample misses still shows in the replicas' digests.
//!
//! If an update of one of these crates changes a hash here, the update needs new [`Rules`](crate::Rules).

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::path::pattern::Patterns;
use super::{Parsed, Precision, Work};
use quorate_base::Reply;
use quorate_base::limits::JSON_DEPTH_MAX;

const HASH_OF_TEXTS: u64 = 4_350_046_244_472_966_974;
const HASH_OF_PATTERNS: u64 = 8_209_809_236_537_832_482;

/// Separated by spaces: the edges of numbers and escapes, and then each kind of syntax error.
const TEXTS: &str = r#"[0,-0,-0.0,1.0,1E2,1e15,1e16,1e21,1e-5,1e-7,5e-324,1e-999,1.7976931348623157e308,9007199254740993.0]
    [18446744073709551615,18446744073709551616,-9223372036854775808,-9223372036854775809,0.1000000000000000055511151231257827]
    {"\u0000\u001f\u007f\u00e9\u2028":"\"\\\/\b\f\n\r\t\ud83d\ude00"}
    1e999 01 1. - nul NaN [ [1,] [1:2] { {1:2} {"a"} {"a":1,} {"a":1] " "\x" "\ud83d" "\ude00" "\u12" []x"#;

/// Separated by spaces. The sizes of the compiled classes tell versions of Unicode apart.
const PATTERNS: &str = r"\w+ \p{Assigned} ^\d{2,4}$ (?i)straße|σ \bab?\b (a|ab|abc)*?c [^\s&&[:alpha:]] (?s-u:a) (?<n>.) (?=a) (?<=a) \1 a{,2} [";

/// # Errors
/// This build would compute other results than a locked build. The text says what to do.
pub fn self_test() -> Result<(), String> {
    compare("serde_json or ryu", hash_of_texts(), HASH_OF_TEXTS)?;
    compare(
        "regex-syntax or regex-automata",
        hash_of_patterns(),
        HASH_OF_PATTERNS,
    )
}

fn compare(crates: &str, found: u64, known: u64) -> Result<(), String> {
    if found == known {
        return Ok(());
    }
    Err(format!(
        "this program was built with a version of {crates} that changes the results of JSON commands, so its replicas would differ from \
         those of other nodes. Build it again with `--locked`"
    ))
}

fn hash_of_texts() -> u64 {
    let nested = [JSON_DEPTH_MAX, JSON_DEPTH_MAX + 1].map(|depth| "[".repeat(depth) + &"]".repeat(depth));
    let numbers = (0..=u8::MAX).map(|n| format!("[{}e{}]", xxh3_64(&[n]), i32::from(n % 80) - 60));
    let mut hash = Xxh3::new();
    for text in TEXTS
        .split_whitespace()
        .map(String::from)
        .chain(nested)
        .chain(numbers)
    {
        for precision in [None, Some(Precision::F32)] {
            match Parsed::rounded(text.as_bytes(), precision) {
                Ok(parsed) => hash.update(&parsed.text),
                Err(Reply::Error(why)) => hash.update(why.as_bytes()),
                Err(_) => hash.update(b"another reply"),
            }
        }
    }
    hash.digest()
}

fn hash_of_patterns() -> u64 {
    let (mut patterns, mut hash) = (Patterns::default(), Xxh3::new());
    for pattern in PATTERNS.split_whitespace() {
        for text in ["", "ab abc", "STRAẞE", "ς", "١٢٣"] {
            let mut work = Work::default();
            let found = patterns.find(pattern.as_bytes(), text.as_bytes(), &mut work);
            hash.update(&[found.map_or(2, u8::from)]);
            hash.update(&(work.steps as u64).to_le_bytes());
        }
    }
    hash.digest()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_locked_versions_give_the_known_answers() {
        assert_eq!(
            [hash_of_texts(), hash_of_patterns()],
            [HASH_OF_TEXTS, HASH_OF_PATTERNS]
        );
        assert_eq!(self_test(), Ok(()));
    }
}
