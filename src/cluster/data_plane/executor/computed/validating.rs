//! The values of a slow script are checked while it runs. They were read at different moments, so they may break an invariant, and the script may
//! loop for ever and never reach the commit that would find that out.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use quorate_machine::Condition;

/// What a run has read so far.
#[derive(Default)]
pub(crate) struct ReadSet {
    pub conditions: Mutex<Vec<Condition>>,
    /// Set if one of them has failed. The run ends then.
    pub is_outdated: AtomicBool,
}
