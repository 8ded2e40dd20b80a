//! Who may `BEGIN`.
//!
//! Libraries don't know this command. One that reconnects, or takes another connection from its pool, sends the rest of the transaction to
//! a session that has never seen the `BEGIN`, and there each command commits by itself. A node can't tell that session from any other. So
//! the client has to declare, by `BEGIN PINNED`, that it never does that. A resumable connection is no exception: it outlives its node, but
//! it is one of a pool, and the application's connection to the proxy can break.
//!
//! The helpers of 0.4.0 pin their connections, but send a bare `BEGIN`. That is accepted:
//!
//! - from all clients until the upgrade is final. Nodes of 0.4.0 refuse `PINNED`, so programs need a time in which both forms work;
//! - from the Rust client and the packages of 0.4.0, which are known by their greetings. Later ones greet alike, since they have to reach
//!   nodes of 0.4.0. So the Rust client refuses `BEGIN` itself, and a package sends an empty `PART`, which those nodes ignore.

use bytes::Bytes;

use super::requests::Session;
use quorate_machine::Rules;

const UNPINNED: &str = "ERR BEGIN needs a pinned connection: a library that reconnects, or takes another connection from its pool, would \
                        commit half of the transaction. Send ROLLBACK now. Then use run_transaction of Quorate's package for your \
                        language, or send BEGIN PINNED on a connection that is neither shared nor reopened (docs/transactions.md)";

impl Session {
    /// Why a `BEGIN` with these arguments is refused, if they are the reason.
    pub(super) fn check_pinned(&self, args: &[Bytes]) -> Result<(), &'static str> {
        match args {
            [word] if word.eq_ignore_ascii_case(b"pinned") => Ok(()),
            [] if self.may_be_client_of_0_4 || !self.node.follows(Rules::RELEASE_0_5) => Ok(()),
            [] => Err(UNPINNED),
            _ => Err("ERR syntax error: the only argument of BEGIN is PINNED"),
        }
    }
}
