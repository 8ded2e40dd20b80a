//! The commands on JSON documents, with the replies of Redis 8.8. `json/` has the documents and paths.
//!
//! For a JSONPath, a command replies with a result for each selected value, and with nil for those of the wrong type. For a legacy path it
//! replies with a single result, or with an error if there is none.

pub(super) mod arrays;
pub(super) mod reading;
mod replies;
pub(super) mod scalars;
pub(super) mod writing;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::args::Args;
use super::{Call, Done, View};
use crate::json::{Edits, Element, Path, Work};
use crate::overlay::Overlay;
use crate::values::{Kind, Value, ValueRef};
use quorate_base::Reply;

/// The commands whose replies in RESP3 differ by more than their encoding.
pub(super) const BY_PROTOCOL: &[&str] = &[
    "json.arrpop",
    "json.get",
    "json.numincrby",
    "json.nummultby",
    "json.numpowby",
    "json.type",
];

/// The arguments of `JSON.MGET` or `JSON.MSET` for each key alone, by its position.
pub(super) fn shares(name: &str, args: &[Bytes]) -> Option<BTreeMap<usize, Vec<Bytes>>> {
    match (name, args) {
        ("json.mget", [keys @ .., path]) => Some(
            keys.iter()
                .map(|key| vec![key.clone(), path.clone()])
                .enumerate()
                .collect(),
        ),
        // The paths of a repeated key stay together, since they must not see each other's changes.
        ("json.mset", _) => {
            let mut by_key = BTreeMap::new();
            for (at, triple) in args.chunks(3).enumerate() {
                by_key
                    .entry(&triple[0])
                    .or_insert((at, Vec::new()))
                    .1
                    .extend_from_slice(triple);
            }
            Some(by_key.into_values().collect())
        }
        _ => None,
    }
}

/// The bytes of JSON that take about as long to parse as a key takes to be written.
pub(crate) const ITEM_BYTES: usize = 256;

/// See [`Command::items`](super::Command::items). How long a path with several results takes is unknown before it has run.
pub(crate) fn items(call: &Call) -> usize {
    let (name, args) = call.parts();
    let (first, step) = match name {
        "json.get" | "json.arrpop" | "json.debug" => (1, 1),
        "json.mget" => (args.len().saturating_sub(1), 1),
        "json.mset" => (1, 3),
        _ => (1, usize::MAX),
    };
    if args
        .iter()
        .skip(first)
        .step_by(step)
        .any(|path| Path::may_be_wide(path))
    {
        return usize::MAX;
    }
    args.len() + call.weight() / ITEM_BYTES
}

fn no_key() -> Reply {
    Reply::err("ERR could not perform this operation on a key that doesn't exist")
}

fn no_path() -> Reply {
    Reply::err("ERR Path does not exist")
}

/// The error for a legacy path that selects nothing of the right type.
fn no_path_or(what: &str) -> Reply {
    Reply::err(format!("ERR Path does not exist or {what}"))
}

fn expected(kind: &str) -> Reply {
    Reply::err(format!("WRONGTYPE wrong type of path value - expected {kind}"))
}

/// The next argument as a path. If there is none, the legacy root.
fn optional_path(a: &mut Args<'_>) -> Result<Path, Reply> {
    Path::parse(a.value().map_or(b".", |path| path))
}

/// The document at a key, and its root.
fn document<'a>(view: &'a Overlay<'_>, key: &[u8]) -> Result<Option<(ValueRef<'a>, Element<'a>)>, Reply> {
    let value = view.collection(key, Kind::Json)?;
    Ok(value.and_then(|value| Some((value, Element::root(value)?))))
}

/// Stores the new version of a document that exists, if there is one.
fn store(view: View<'_, '_>, key: &Bytes, changed: Option<Value>) -> Result<(), Reply> {
    let Some(new) = changed else { return Ok(()) };
    let replace = |value: &mut Value| (drop(std::mem::replace(value, new)), true);
    view.edit(key, Kind::Json, replace).map(drop)
}

/// Lets `edit` change each value that the path selects. It returns `None` for those of the wrong type.
fn edit_each<R>(
    view: View<'_, '_>,
    key: &Bytes,
    path: &Path,
    edit: impl FnMut(&Element<'_>, &mut Edits, &mut Work) -> Result<Option<R>, Reply>,
) -> Result<Vec<Option<R>>, Reply> {
    let work = &mut Work::default();
    let (value, root) = document(view, key)?.ok_or_else(no_key)?;
    let (changed, results) = Edits::of_each(value, &path.select(root, work)?, work, edit)?;
    store(view, key, changed)?;
    Ok(results)
}

/// The reply of a command that has changed values. `lacking` ends the error if a legacy path has selected none of the right type.
fn edited(results: Vec<Option<Reply>>, path: &Path, lacking: &str) -> Done {
    if path.is_legacy {
        return results
            .into_iter()
            .flatten()
            .last()
            .ok_or_else(|| no_path_or(lacking));
    }
    Ok(all(results))
}

fn all(results: Vec<Option<Reply>>) -> Reply {
    Reply::Array(
        results
            .into_iter()
            .map(|result| result.unwrap_or(Reply::Nil))
            .collect(),
    )
}
