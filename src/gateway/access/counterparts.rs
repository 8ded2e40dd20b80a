//! The Redis commands that Quorate's own commands mirror. An ACL that was written for Redis can't name ours, so a user who may not run the
//! one must not get at the same data, or have the same effect, by the other.

use std::sync::LazyLock;

use bytes::Bytes;

use super::allowed::Allowed;
use crate::catalogue::facts::{self, Fact};
use crate::catalogue::table;
use quorate_machine::gateway_commands::Effect;

/// Which requests need the right to the counterpart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needed {
    Always,
    /// Those that change something. The others only report.
    ForChanges,
    /// Those of users whose rules begin with `+@all`. Monitoring, backups and the Rust client have users of their own, which begin with
    /// `-@all` and are given just our command.
    AfterAll,
}

/// Our command, its counterpart, and when that is needed.
const COUNTERPARTS: &[(&str, &str, Needed)] = &[
    ("feed|create", "sync", Needed::AfterAll),
    ("mrestore", "restore", Needed::AfterAll),
    ("quorate|backup", "sync", Needed::AfterAll),
    ("quorate|bigkeys", "scan", Needed::Always),
    ("quorate|cancel", "cluster|setslot", Needed::Always),
    ("quorate|clients", "client|list", Needed::Always),
    ("quorate|digest", "debug", Needed::Always),
    ("quorate|events", "info", Needed::AfterAll),
    ("quorate|halted", "info", Needed::AfterAll),
    ("quorate|hotkeys", "slowlog|get", Needed::Always),
    ("quorate|keep", "cluster|forget", Needed::Always),
    ("quorate|leaders", "cluster|shards", Needed::AfterAll),
    ("quorate|nodes", "cluster|nodes", Needed::AfterAll),
    ("quorate|plan", "cluster|nodes", Needed::AfterAll),
    ("quorate|remove", "cluster|forget", Needed::Always),
    ("quorate|replicas", "cluster|nodes", Needed::AfterAll),
    ("quorate|replicas", "cluster|replicate", Needed::ForChanges),
    ("quorate|retry", "debug", Needed::Always),
    ("quorate|routes", "cluster|slots", Needed::AfterAll),
    ("quorate|settings", "config|get", Needed::Always),
    ("quorate|settings", "config|set", Needed::ForChanges),
    ("quorate|shards", "cluster|shards", Needed::AfterAll),
    ("quorate|shards", "cluster|setslot", Needed::ForChanges),
    ("quorate|skip", "debug", Needed::Always),
    ("quorate|slowlog", "slowlog|get", Needed::Always),
    ("quorate|status", "info", Needed::AfterAll),
    ("quorate|upgrade", "info", Needed::AfterAll),
    ("quorate|upgrade", "config|set", Needed::ForChanges),
    ("standbydump", "dump", Needed::AfterAll),
    ("standbyedit", "restore", Needed::AfterAll),
    ("txn|info", "client|list", Needed::AfterAll),
    ("txn|list", "client|list", Needed::AfterAll),
    ("txn|resolve", "client|kill", Needed::AfterAll),
];

/// The commands that a user needs as well, if the rules `granting` have let it send this request, which calls `entry`.
pub(super) fn needed_for(
    entry: &Fact,
    request: &[Bytes],
    granting: &Allowed,
) -> impl Iterator<Item = &'static Fact> {
    static BY_PLACE: LazyLock<Vec<Vec<(&Fact, Needed)>>> = LazyLock::new(|| {
        let fact = |name: &str| facts::find(name.as_bytes()).expect("a test looks up all names");
        let mut all = vec![Vec::new(); facts::all().len()];
        for &(own, counterpart, needed) in COUNTERPARTS {
            all[fact(own).place].push((fact(counterpart), needed));
        }
        all
    });
    let is_needed = move |(counterpart, needed): &(&'static Fact, Needed)| {
        let applies = match needed {
            Needed::Always => true,
            Needed::ForChanges => table::effect(request) == Effect::ChangesServer,
            Needed::AfterAll => granting.begins_with_all(),
        };
        applies.then_some(*counterpart)
    };
    BY_PLACE[entry.place].iter().filter_map(is_needed)
}

#[cfg(test)]
mod tests {
    use super::super::check::Denied;
    use super::super::tests::{user, words};
    use super::*;

    #[test]
    fn each_subcommand_of_quorate_has_a_counterpart_or_concerns_only_its_connection() {
        let of_connection = ["quorate|call", "quorate|once", "quorate|pipeline"];
        for fact in facts::all()
            .iter()
            .filter(|fact| fact.name.starts_with("quorate|"))
        {
            let has_one = COUNTERPARTS.iter().any(|(own, ..)| *own == fact.name);
            assert_ne!(has_one, of_connection.contains(&fact.name), "{}", fact.name);
        }
    }

    /// A user with `+@all -slowlog -config` read other users' values by `QUORATE SLOWLOG`, and reset settings by `QUORATE SETTINGS`.
    #[test]
    fn what_is_denied_in_redis_is_denied_under_our_names() {
        for (own, counterpart, _) in COUNTERPARTS {
            let request = words(&format!("{} word", own.replace('|', " ")));
            let denied = user(&format!("~* +@all -{counterpart}")).check(&request);
            assert_eq!(denied, Err(Denied::Command(counterpart)), "{own}");
            assert_eq!(user("~* +@all -get").check(&request), Ok(()), "{own}");
        }
    }

    #[test]
    fn reports_need_no_right_to_change_and_can_be_granted_alone() {
        for (rules, request, is_allowed) in [
            ("+@all -config|set", "QUORATE SETTINGS", true),
            ("+@all -cluster|setslot", "QUORATE SHARDS OF k", true),
            ("+quorate|status", "QUORATE STATUS", true),
            ("+quorate|backup", "QUORATE BACKUP BEGIN", true),
            ("+@connection", "QUORATE ROUTES", true),
            ("+quorate", "QUORATE SHARDS SET 2", false),
            ("+@admin -slowlog", "QUORATE SLOWLOG", false),
            ("+quorate|slowlog (+slowlog|get)", "QUORATE SLOWLOG", true),
        ] {
            assert_eq!(
                user(rules).check(&words(request)).is_ok(),
                is_allowed,
                "{rules}: {request}"
            );
        }
    }
}
