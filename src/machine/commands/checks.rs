//! Commands that are conditions of their whole transaction: `LOCKCHECK` and `XACKCHECK`.

use bytes::Bytes;

use super::Command;
use super::table::spec::Form;
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::request::Condition;
use quorate_base::Reply;

impl Command {
    /// For such a command: the condition for the whole transaction.
    #[must_use]
    pub fn requires(&self) -> Option<Condition> {
        let Form::Check(_, condition) = self.spec()?.run else {
            return None;
        };
        condition(self.args())
    }

    /// For `XACKCHECK`: the key, the group, the consumer and the id.
    #[must_use]
    pub fn acknowledges(&self) -> Option<&[Bytes]> {
        self.args()
            .get(..4)
            .filter(|_| matches!(self.requires(), Some(Condition::Pending { .. })))
    }

    /// For such a command: the error if its condition doesn't hold.
    #[must_use]
    pub fn unmet(&self) -> Reply {
        self.run(&mut Overlay::new(&Keyspace::default(), 0, 0))
    }
}
