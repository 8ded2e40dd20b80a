//! Assertions for tests only.
//!
//! The profile `extended` builds most crates without debug assertions, because these include the standard library's checks of its own unsafe
//! code, which take a third of the time. So `debug_assert!` would be missing from the simulations, and `clippy.toml` forbids it.

/// `assert!` in the builds that contain [mutants](crate::mutant), and nothing in others.
#[macro_export]
macro_rules! test_assert {
    ($($arguments:tt)*) => {
        if $crate::failpoint::ALLOWED {
            assert!($($arguments)*);
        }
    };
}
