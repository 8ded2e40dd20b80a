//! What a node keeps of each client connection, whatever its protocol, and the limits for all of them: their number, their work, output
//! buffers, pauses. May import `catalogue`.

pub(crate) mod admission;
pub(crate) mod alarms;
pub(crate) mod buffers;
pub(crate) mod clients;
mod filters;
pub(crate) mod following;
pub(crate) mod hang_up;
pub(crate) mod large;
pub(crate) mod limits;
pub(crate) mod loans;
mod logins;
pub(crate) mod measuring;
pub(crate) mod output;
pub(crate) mod pause;
mod proxied;
pub(crate) mod reserve;
pub(crate) mod signal;
mod totals;
pub(crate) mod tracking_options;
