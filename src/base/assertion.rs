//! Assertions for tests only.
//!
//! Most crates are built without debug assertions, because these include the standard library's checks of its own unsafe code, which slow
//! the simulations down. So a `debug_assert!` would never run, and `clippy.toml` forbids it.

/// `assert!` in the builds that contain [mutants](crate::mutant), and nothing in others.
#[macro_export]
macro_rules! test_assert {
    ($($arguments:tt)*) => {
        if $crate::failpoint::ALLOWED {
            assert!($($arguments)*);
        }
    };
}
