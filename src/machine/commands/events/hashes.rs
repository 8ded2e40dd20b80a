//! The keyspace events of commands on the expiry of a hash's fields. `hexpired` is not here: the fields are gone before a command runs.

use bytes::Bytes;

use super::{Collector, is};
use crate::commands::hashes::expiring::{DELETED, sets_times};
use crate::notices::Touched;
use crate::overlay::Overlay;
use crate::values::hash;
use quorate_base::Reply;
use quorate_base::events::Events;

/// Whether any of the fields after `FIELDS numfields` exists. `step` is 2 if each has a value behind it.
fn any_exists(args: &[Bytes], step: usize, view: &Overlay<'_>) -> bool {
    let Some((value, _)) = args.first().and_then(|key| view.get(key)) else {
        return false;
    };
    let fields = args
        .iter()
        .skip(1)
        .skip_while(|arg| !arg.eq_ignore_ascii_case(b"fields"));
    let mut fields = fields.skip(2).step_by(step);
    fields.any(|field| hash::get(value, field).is_some())
}

impl Collector {
    /// Adds the events of such a command, which has run on `view`. Returns whether this is one.
    pub(super) fn hashes(
        &mut self,
        name: &str,
        args: &[Bytes],
        reply: &Reply,
        view: &Overlay<'_>,
        touched: &[Touched],
    ) -> bool {
        // A time that is not in the future deletes the fields.
        let timed = |deleted: bool| if deleted { "hdel" } else { "hexpire" };
        let events = match name {
            "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => {
                let deleted = matches!(reply, Reply::Array(all) if all.contains(&Reply::Int(DELETED)));
                [Some(timed(deleted)), None]
            }
            "hgetex" if is(args.get(1), "persist") => [Some("hpersist"), None],
            "hgetex" => [Some(timed(!any_exists(args, 1, view))), None],
            "hsetex" if sets_times(name, args) => [Some("hset"), Some(timed(!any_exists(args, 2, view)))],
            "hsetex" => [Some("hset"), None],
            "hpersist" => [Some("hpersist"), None],
            "hgetdel" => [Some("hdel"), None],
            _ => return false,
        };
        for touched in touched {
            self.appears(touched);
            for event in events.into_iter().flatten() {
                self.add(Events::HASH, event, &touched.key);
            }
            self.goes(touched);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::parsed;
    use crate::keyspace::Keyspace;
    use crate::overlay::Overlay;

    #[test]
    fn events_are_those_of_redis() {
        let mut keyspace = Keyspace::default();
        let steps = [
            ("HSETEX h PX 50 FIELDS 2 a 1 b 2", "new hset hexpire"),
            ("HSETEX h FNX FIELDS 1 a 1", ""),
            ("HPERSIST h FIELDS 1 a", "hpersist"),
            ("HPERSIST h FIELDS 1 a", ""),
            ("HGETEX h PERSIST FIELDS 2 a b", "hpersist"),
            ("HGETEX h FIELDS 1 a", ""),
            ("HGETEX h EX 5 FIELDS 2 a none", "hexpire"),
            ("HTTL h FIELDS 1 a", ""),
            ("HEXPIRE h 7 NX FIELDS 2 a b", "hexpire"),
            ("HEXPIRE h 0 LT FIELDS 1 a", "hdel"),
            ("HSETEX h KEEPTTL FIELDS 1 c 1", "hset"),
            ("HSETEX h PXAT 1 FIELDS 1 c 1", "hset hdel"),
            ("HGETDEL h FIELDS 2 a b", "hdel del"),
            ("HSETEX h FIELDS 1 a 1", "new hset"),
            ("HGETEX h EX 0 FIELDS 1 a", "hdel del"),
            ("HGETEX h EX 0 FIELDS 1 a", ""),
        ];
        for (command, expected) in steps {
            let mut view = Overlay::direct(&mut keyspace, 1, 1000, 1);
            view.record(true);
            parsed(command).run(&mut view);
            let events: Vec<&str> = view.take_notices().iter().map(|notice| notice.event).collect();
            assert_eq!(events.join(" "), expected, "{command}");
        }
    }
}
