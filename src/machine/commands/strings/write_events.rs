//! Writes of the commands that came after Redis 7.0. They record their keyspace events themselves, since these also depend on whether the
//! key had an expiry.

use bytes::Bytes;

use crate::notices::{Before, Notice};
use crate::overlay::Overlay;
use quorate_base::Millis;
use quorate_base::events::Events;

/// An event of a write.
pub(crate) type WriteEvent = (Events, &'static str);

/// Sets the key to a value with its expiry, or removes it. The events are those of a key that exists afterwards; for one that doesn't, the
/// only event is `del`.
pub(crate) fn write(
    view: &mut Overlay<'_>,
    key: &Bytes,
    value: Option<(&[u8], Option<Millis>)>,
    events: &[WriteEvent],
) {
    tell(view, key, events, |view| match value {
        Some((bytes, expires)) => view.put_str(key, bytes, expires),
        None => drop(view.remove(key)),
    });
}

/// As [`write()`], for any `write` of the key.
pub(crate) fn tell(
    view: &mut Overlay<'_>,
    key: &Bytes,
    events: &[WriteEvent],
    write: impl FnOnce(&mut Overlay<'_>),
) {
    let before = view.records().then(|| view.before(key));
    write(view);
    let Some(before) = before else { return };
    let mut all: Vec<WriteEvent> = Vec::new();
    if before == Before::Expired {
        all.push((Events::EXPIRED, "expired"));
    }
    if view.before(key) == Before::There {
        all.extend((before != Before::There).then_some((Events::NEW, "new")));
        all.extend(events);
    } else if before == Before::There {
        all.push((Events::GENERIC, "del"));
    }
    let notices = all.into_iter().map(|(class, event)| Notice {
        class,
        event,
        // Copied, because a slice would keep the request's whole buffer in memory.
        key: Bytes::copy_from_slice(key),
    });
    view.say(notices.collect());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::keyspace::Keyspace;

    #[test]
    fn events_tell_what_has_become_of_the_key() {
        let keyspace = Keyspace::default();
        let mut view = Overlay::new(&keyspace, 1_000_000, 1);
        view.record(true);
        let lines = [
            ("INCREX n EX 10 ENX", "new incrby expire"),
            ("INCREX n EX 20 ENX", "incrby"),
            ("INCREX n BYFLOAT 1 PERSIST", "incrbyfloat persist"),
            ("INCREX n PERSIST", "incrby"),
            ("INCREX n UBOUND 0", ""),
            ("MSETEX 2 n 1 m 2 PX 5", "expire set new expire set"),
            ("MSETEX 1 m 2 PXAT 5", "del"),
            ("DELIFEQ n 0", ""),
            ("DELIFEQ n 1", "del"),
            ("DELEX n", ""),
            ("DIGEST n", "keymiss"),
        ];
        for (line, wanted) in lines {
            parsed(line).run(&mut view);
            let events: Vec<&str> = view.take_notices().iter().map(|notice| notice.event).collect();
            assert_eq!(events.join(" "), wanted, "{line}");
        }
    }
}
