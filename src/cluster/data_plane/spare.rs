//! Keeps an empty keyspace for each thread that runs commands on values that were read. A new one costs more than a short script.

use std::cell::Cell;

use bytes::Bytes;

use quorate_machine::keyspace::Keyspace;

thread_local! {
    static SPARE: Cell<Option<Keyspace>> = const { Cell::new(None) };
}

pub(crate) fn take() -> Keyspace {
    SPARE.take().unwrap_or_default()
}

/// Gives back a keyspace that has no other keys than these.
pub(crate) fn give_back<'a>(keyspace: Keyspace, keys: impl Iterator<Item = &'a Bytes>) {
    SPARE.set(keyspace.emptied(keys));
}
