//! The change of a key as Redis commands, found by comparing its states before and after.
//!
//! The commands depend only on what a snapshot stores of the two states, so all replicas compute the same ones. Structure that the states
//! share is skipped, which makes a comparison cost about as much as the change. All times are absolute.
//!
//! A collection never becomes empty between two commands, since it would lose its expiry. One that can't be edited into the new value is
//! deleted and created again.

mod groups;
mod json;
mod lists;
mod members;
mod native;
mod streams;
mod strings;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub(crate) use self::lists::removal_near_end;
pub(crate) use self::native::beyond_redis;
use crate::Rules;
use crate::values::{Item, Kind, Value, ValueRef};
use quorate_base::Millis;

/// The most elements in one command. A field with its value, or a member with its score, is one element.
const ELEMENTS_MAX: usize = 1024;

/// A value and its expiry.
pub type State<'a> = Option<(ValueRef<'a>, Option<Millis>)>;

/// Calls `emit(command, arguments)` for each Redis command that turns the key from `before` into `after`. `command` is upper case
/// (`HSET`), and `arguments` are those behind the key. For `XGROUP`, `command` includes the subcommand (`XGROUP CREATE`), which the key
/// follows.
pub fn between(
    before: State<'_>,
    after: State<'_>,
    rules: Rules,
    emit: &mut dyn FnMut(&'static str, Vec<Bytes>),
) {
    let out = &mut Output { emit, rules };
    if let Some((old, old_expiry)) = before {
        if let Some((new, expiry)) = after
            && old.kind() == new.kind()
        {
            if let (Some(old), Some(new)) = (old.as_str(), new.as_str()) {
                return strings::change((old, old_expiry), (new, expiry), out);
            }
            if edit(Some(old), new, out).is_ok() {
                return out.expiry(old_expiry, expiry);
            }
        }
        out.command("DEL", []);
    }
    let Some((new, expiry)) = after else { return };
    if let Some(text) = new.as_str() {
        return strings::set(text, expiry, out);
    }
    let created = edit(None, new, out);
    quorate_base::test_assert!(created.is_ok(), "every collection can be created");
    out.expiry(None, expiry);
}

/// A collection must be deleted and created again. Nothing was emitted.
#[derive(Debug)]
struct Replaced;

/// Emits the commands that turn a collection into another of the same type, or create that.
fn edit(before: Option<ValueRef<'_>>, after: ValueRef<'_>, out: &mut Output<'_>) -> Result<(), Replaced> {
    let Some(kind) = after.kind() else {
        return Err(Replaced);
    };
    let empty;
    let old = match before {
        Some(old) => old,
        None => {
            empty = Value::empty(kind);
            empty.view()
        }
    };
    match kind {
        Kind::List => {
            lists::change(old, after, out);
            Ok(())
        }
        Kind::Set => members::set(old, after, out),
        Kind::Zset => members::zset(old, after, out),
        Kind::Hash => members::hash(old, after, out),
        Kind::Stream => streams::change(old, after, before.is_some(), out),
        Kind::Json => json::change(before, after, out),
    }
}

/// Receives the commands.
struct Output<'a> {
    emit: &'a mut dyn FnMut(&'static str, Vec<Bytes>),
    rules: Rules,
}

impl Output<'_> {
    fn command(&mut self, name: &'static str, arguments: impl IntoIterator<Item = Bytes>) {
        (self.emit)(name, arguments.into_iter().collect());
    }

    /// Emits as many commands as these elements need, each of which has `N` arguments.
    fn batches<const N: usize>(
        &mut self,
        name: &'static str,
        elements: impl IntoIterator<Item = [Bytes; N]>,
    ) {
        let mut elements = elements.into_iter().peekable();
        while elements.peek().is_some() {
            self.command(name, elements.by_ref().take(ELEMENTS_MAX).flatten());
        }
    }

    fn expiry(&mut self, before: Option<Millis>, after: Option<Millis>) {
        match after {
            _ if before == after => {}
            Some(at) => self.command("PEXPIREAT", [text(&at)]),
            None => self.command("PERSIST", []),
        }
    }
}

fn text(value: &impl ToString) -> Bytes {
    value.to_string().into()
}

/// Shares all but short elements with their collection, so that describing it costs by their number and not by their size.
fn shared(item: Item<'_>) -> Bytes {
    match item {
        Item::Blob(blob) if blob.len() > 64 => Bytes::from_owner(blob.clone()),
        short => copy(&short),
    }
}

fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
