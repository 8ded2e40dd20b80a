//! The rules that a simulation can switch off.

use std::cell::Cell;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    NoSkipping,
    Unconditional,
    UnsureIsFailed,
    GapIgnored,
    RestoreIgnored,
    HorizonIgnored,
    ForgetsPresent,
    NoExceptions,
    RunningIgnored,
    OneEra,
    DeletesUnnoted,
    ConfirmsUnnoted,
    OldCommitsLast,
    SearchOvertakes,
    VisibilityIgnored,
    PageEndsCommit,
    BlamesFirst,
    SkippedIsApplied,
    PartialLetters,
    FailureKeepsCache,
    CommandsInChunks,
    InvalidationOvertakes,
}

thread_local! {
    pub(crate) static MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
}
