//! Jobs that share commits: their way through the scheduler, and what keeps them from starving.

pub(crate) mod attempt;
pub(crate) mod crowding;
pub(crate) mod forward;
mod reserving;
pub(crate) mod schedule;
pub(crate) mod timing;
