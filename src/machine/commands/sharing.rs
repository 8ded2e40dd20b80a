//! Which commits a command may share with commands that are independent of it: those of other clients, or its neighbours in a pipeline.
//!
//! There is one rule. A command may share a commit if its [`Sharing`] is at least what that kind of commit demands:
//!
//! | the commit | demands |
//! |---|---|
//! | its commands surely run at their shards | [`Sharing::AtShard`] |
//! | it may be computed outside the log, if it has a script | [`Sharing::Unnumbered`] |
//! | it is one step of a resumable connection, whose replies are recorded under one number | [`Sharing::Always`] |
//!
//! Whether sharing is worth it is for the callers to say: `txn/route.rs` for clients, and `gateway/burst/` for pipelines.

use super::ReplySize;
use super::{Across, Command, Spec, Tag};

/// Each level includes those before it. Nodes of neighbouring releases must cut a resumable connection into the same steps, so whether a
/// released command has [`Sharing::Always`] changes only with new rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sharing {
    /// It would lock whole shards, or needs the version of its own log entry.
    Never,
    /// Only its shard can run it, as `LOCK`, which gets its token there.
    AtShard,
    /// In a step it needs a request of its own, for example because it may block, or would be a condition of the other commands.
    Unnumbered,
    Always,
}

impl Spec {
    /// What [`Tag::Shares`] declares, or else what follows from the other facts.
    #[must_use]
    pub fn sharing(&self) -> Sharing {
        let declared = self.tags.iter().find_map(|tag| match tag {
            Tag::Shares(sharing) => Some(*sharing),
            _ => None,
        });
        declared.unwrap_or(match self.across {
            Across::AllKeys => Sharing::Never,
            _ if self.waiting().is_some() || self.is_check() => Sharing::Unnumbered,
            _ => Sharing::Always,
        })
    }
}

impl Command {
    #[must_use]
    pub fn sharing(&self) -> Sharing {
        match self {
            Command::Memcached(memcached) if memcached.uses_cas() => Sharing::Never,
            _ => self.spec().map_or(Sharing::Always, Spec::sharing),
        }
    }

    /// Whether it may be in one request with the independent commands of other clients. No limit of replies or memory may end that request
    /// early, since its number has one outcome for all of them.
    #[must_use]
    pub fn may_be_joined(&self) -> bool {
        self.sharing() == Sharing::Always
            && self.reply_size() == ReplySize::Short
            && !self.may_outgrow()
            && !self.amplifies()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{COMMANDS, parsed};

    #[test]
    fn the_level_follows_from_the_declaration() {
        for (text, expected) in [
            ("DBSIZE", Sharing::Never),
            ("SCAN 0", Sharing::Never),
            ("LOCK a me 100", Sharing::AtShard),
            ("BLPOP q 0", Sharing::Unnumbered),
            ("XACKCHECK s g c 1-1", Sharing::Unnumbered),
            ("MSET a 1 b 2", Sharing::Always),
            ("EVAL x 0", Sharing::Always),
        ] {
            assert_eq!(parsed(text).sharing(), expected, "{text}");
        }
    }

    #[test]
    fn steps_have_the_same_commands_as_in_release_0_3() {
        for spec in COMMANDS
            .iter()
            .filter(|spec| spec.since <= crate::Rules::RELEASE_0_3)
        {
            let was_apart = spec.waiting().is_some()
                || spec.is_check()
                || spec.group == "lock"
                || spec.name == "object"
                || matches!(spec.across, Across::AllKeys);
            assert_eq!(spec.sharing() < Sharing::Always, was_apart, "{}", spec.name);
        }
    }
}
