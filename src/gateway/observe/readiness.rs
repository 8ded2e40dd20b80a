//! What keeps a node from being ready, for people.

use quorate_cluster::Readiness;

/// Formats in one line what keeps a node from being ready.
pub(crate) fn in_words(readiness: &Readiness) -> String {
    let all = readiness.to_string();
    let all: Vec<&str> = all.lines().collect();
    if all.is_empty() {
        return "ready".into();
    }
    all.join("; ")
}
