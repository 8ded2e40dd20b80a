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

/// A time that is not in the future deletes the fields.
pub(crate) fn of_hexpire(_: &[Bytes], reply: &Reply, _: &Overlay<'_>) -> &'static [&'static str] {
    match reply {
        Reply::Array(all) if all.contains(&Reply::Int(DELETED)) => &["hdel"],
        _ => &["hexpire"],
    }
}

pub(crate) fn of_hgetex(args: &[Bytes], _: &Reply, view: &Overlay<'_>) -> &'static [&'static str] {
    if is(args.get(1), "persist") {
        &["hpersist"]
    } else if any_exists(args, 1, view) {
        &["hexpire"]
    } else {
        &["hdel"]
    }
}

pub(crate) fn of_hsetex(args: &[Bytes], _: &Reply, view: &Overlay<'_>) -> &'static [&'static str] {
    if !sets_times(args) {
        &["hset"]
    } else if any_exists(args, 2, view) {
        &["hset", "hexpire"]
    } else {
        &["hset", "hdel"]
    }
}

impl Collector {
    pub(super) fn fields(&mut self, events: &[&'static str], touched: &[Touched]) {
        for touched in touched {
            self.appears(touched);
            for event in events {
                self.add(Events::HASH, event, &touched.key);
            }
            self.goes(touched);
        }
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
