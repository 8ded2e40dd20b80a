//! Builds the replies that tell operators about the cluster.

use std::fmt::Display;

use quorate_base::{Reply, Result};

/// What [`record`] takes.
pub(crate) type Fields = Vec<(&'static str, Reply)>;

/// A map with these fields, in their order.
pub(crate) fn record(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let pairs = fields.into_iter().map(|(name, value)| (Reply::bulk(name), value));
    Reply::Map(pairs.collect())
}

pub(crate) fn array<T>(all: impl IntoIterator<Item = T>, row: impl Fn(T) -> Reply) -> Reply {
    Reply::Array(all.into_iter().map(row).collect())
}

pub(crate) fn word(text: impl Display) -> Reply {
    Reply::bulk(text.to_string())
}

pub(crate) fn int(number: u64) -> Reply {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

pub(crate) fn failed(error: impl Display) -> Reply {
    Reply::err(error.to_string())
}

/// `OK`, or the error.
pub(crate) fn done(changed: Result<()>) -> Reply {
    changed.map_or_else(failed, |()| Reply::ok())
}
