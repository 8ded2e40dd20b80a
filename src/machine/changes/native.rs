//! The part of a change that no Redis command can repeat. Only standbys get it, after the key's other changes. `commands/standby.rs` runs
//! these commands.

use bytes::Bytes;

use super::{Output, copy, text};
use crate::Rules;
use crate::values::stream::{self, Id, Producers, Stream};
use crate::values::{Marks, ValueRef};

impl Output<'_> {
    fn native(&mut self, what: &'static str, arguments: impl IntoIterator<Item = Bytes>) {
        self.command("STANDBYEDIT", std::iter::once(Bytes::from(what)).chain(arguments));
    }
}

fn numbers(id: Id) -> [Bytes; 2] {
    [text(&id.ms), text(&id.seq)]
}

/// As [`between`](super::between), for what that leaves out. `before` is `None` if that has created the key, or deleted it on the way.
pub(crate) fn beyond_redis(
    name: &[u8],
    before: Option<ValueRef<'_>>,
    after: ValueRef<'_>,
    rules: Rules,
    emit: &mut dyn FnMut(&'static str, Vec<Bytes>),
) {
    let out = &mut Output { emit, rules };
    if let Some(new) = stream::of(after) {
        let empty = Stream::default();
        let old = before.and_then(stream::of).unwrap_or(&empty);
        queue(name, old, new, out);
        return producers(old, new, out);
    }
    let marks = Marks::of(after);
    // A new text has dropped the marks.
    let is_rewritten = || before.and_then(ValueRef::as_str) != after.as_str();
    if marks != before.map(Marks::of).unwrap_or_default() || marks != Marks::default() && is_rewritten() {
        out.native("MARKS", [text(&marks.token), text(&marks.memcached)]);
    }
}

fn queue(name: &[u8], old: &Stream, new: &Stream, out: &mut Output<'_>) {
    for (place, _, fields) in old.delayed_differences(new) {
        let fields = fields.into_iter().flat_map(|fields| fields.items().map(copy));
        out.native("DELAYED", numbers(*place).into_iter().chain(fields));
    }
    for (group, was, is) in old.group_differences(new) {
        let Some(is) = is else { continue };
        if was.and_then(|was| was.dead_letters.as_ref()) == is.dead_letters.as_ref() {
            continue;
        }
        // `RENAME` can make a stream its own destination, which `XDEADLETTER` refuses.
        match is.dead_letters.as_ref().filter(|dead| dead.stream[..] != *name) {
            Some(dead) => {
                let (to, most) = (copy(&dead.stream), text(&dead.deliveries_max));
                out.native("HOLD", []);
                out.command(
                    "XDEADLETTER",
                    [copy(group), "TO".into(), to, "MAXDELIVERIES".into(), most],
                );
            }
            None => out.command("XDEADLETTER", [copy(group), "OFF".into()]),
        }
    }
}

fn producers(old: &Stream, new: &Stream, out: &mut Output<'_>) {
    if old.producers().is_none() && new.producers().is_none() {
        return;
    }
    let none = Producers::default();
    let (old, new) = (old.producers().unwrap_or(&none), new.producers().unwrap_or(&none));
    let head = |it: &Producers| [it.memory().seconds, it.memory().messages, it.added, it.duplicates];
    if head(old) != head(new) {
        out.native("PRODUCERS", head(new).map(|number| text(&number)));
    }
    // Other limits have dropped all messages.
    let old = if old.memory() == new.memory() { old } else { &none };
    for (producer, message, entry) in old.differences(new) {
        let entry = entry.into_iter().flat_map(numbers);
        out.native(
            "MESSAGE",
            [copy(&producer), copy(&message)].into_iter().chain(entry),
        );
    }
}
