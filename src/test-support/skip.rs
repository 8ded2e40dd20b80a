//! Tests that need something which the machine lacks.

use std::io::Write;

/// Reports that the running test checks nothing, and why. With `QUORATE_TEST_NO_SKIPS`, which CI sets, the test fails instead.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    assert!(
        std::env::var_os("QUORATE_TEST_NO_SKIPS").is_none(),
        "{test} cannot run: {reason}"
    );
    // Unlike `eprintln!`, this isn't hidden when the test passes.
    writeln!(std::io::stderr(), "SKIPPED {test}: {reason}").expect("stderr is open");
}
