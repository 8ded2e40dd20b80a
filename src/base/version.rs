//! Lets tests pretend that a node runs another release, so that they can upgrade a cluster. For each release ahead it speaks one more wire
//! version and knows one more version of the rules (`machine/rules.rs`), and for the release before one less. Those ahead change nothing.

use std::sync::OnceLock;

static AHEAD: OnceLock<fn() -> i32> = OnceLock::new();

/// Makes all nodes of this process pretend to be the next release. To be called before they start.
pub fn pretend_to_be_next() {
    pretend(|| 1);
}

/// From now on, `ahead` tells by how many releases the node that calls it is ahead. Only the first call in a process counts.
pub fn pretend(ahead: fn() -> i32) {
    AHEAD.get_or_init(|| ahead);
}

/// The number that a wire version or a version of the rules has in the release that this node pretends to be.
#[must_use]
pub fn pretended(version: u32) -> u32 {
    version.saturating_add_signed(AHEAD.get().map_or(0, |ahead| ahead()))
}
