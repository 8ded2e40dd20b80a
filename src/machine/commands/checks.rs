//! Commands that are conditions of their whole transaction: `LOCKCHECK` and `XACKCHECK`.

use bytes::Bytes;

use super::strings::lock;
use super::{Command, streams};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::request::Condition;
use quorate_base::Reply;

/// Their names.
pub const CHECKS: &[&str] = &["lockcheck", "xackcheck"];

impl Command {
    /// For one of [`CHECKS`]: the condition for the whole transaction.
    #[must_use]
    pub fn requires(&self) -> Option<Condition> {
        let Command::Call(call) = self else { return None };
        match call.parts() {
            ("lockcheck", [key, token]) => Some(lock::required(key, token)),
            ("xackcheck", [key, rest @ ..]) => Some(streams::required_by_ack(key, rest)),
            _ => None,
        }
    }

    /// For `XACKCHECK`: the key, the group, the consumer and the id.
    #[must_use]
    pub fn acknowledges(&self) -> Option<&[Bytes]> {
        let Command::Call(call) = self else { return None };
        let (name, args) = call.parts();
        args.get(..4).filter(|_| name == "xackcheck")
    }

    /// For one of [`CHECKS`]: the error if its condition doesn't hold.
    #[must_use]
    pub fn unmet(&self) -> Reply {
        self.run(&mut Overlay::new(&Keyspace::default(), 0, 0))
    }
}
