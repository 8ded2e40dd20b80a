//! Failpoints: named places at which a test can make a node die or stall, through the variable `FAILPOINTS`.
//!
//! Cargo can't switch a feature by profile, and `cargo run` must have the features of `cargo test` to share its build. So the crate `fail`
//! may be enabled in a release build, too, and this module keeps its code out of there.

/// Whether this build may contain failpoints. These are the builds that contain [mutants](crate::mutant).
pub const ALLOWED: bool = cfg!(any(feature = "mutants", debug_assertions));

/// `fail::fail_point!`, where failpoints are [`ALLOWED`]. The calling crate must depend on `fail`.
#[macro_export]
macro_rules! fail_point {
    ($($arguments:tt)*) => {
        if $crate::failpoint::ALLOWED {
            ::fail::fail_point!($($arguments)*);
        }
    };
}
