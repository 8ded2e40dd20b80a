//! Keeps elections out of tests that cause none.
//!
//! With the shipped timeouts, a node that waits half a second for a processor loses its groups. That is common beside compilers and other
//! clusters, and fails tests that count log entries, expect a certain leader, or see each message. So a test's clusters have long election
//! timeouts, unless the test has called [`allow_elections`].

use std::cell::Cell;

use quorate_config::Config;

thread_local! {
    static ARE_ALLOWED: Cell<bool> = const { Cell::new(false) };
}

/// Gives the clusters that this test starts from now on the shipped election timeouts. It is for tests that stop nodes or cut links.
pub fn allow_elections() {
    ARE_ALLOWED.set(true);
}

pub(crate) fn are_allowed() -> bool {
    ARE_ALLOWED.get()
}

/// Makes the election timeouts as long as the config allows, unless the calling test has allowed elections.
pub fn adjust(config: &mut Config) {
    if !are_allowed() {
        let timeouts = &mut config.timeouts;
        timeouts.election_max_ms = timeouts.txn_ms.min(5000);
        timeouts.election_min_ms = timeouts.election_max_ms * 4 / 5;
    }
}
