//! The commands on JSON documents, with the replies of Redis 8.8. `json/` has the documents and paths.
//!
//! For a JSONPath, a command replies with a result for each selected value, and with nil for those of the wrong type. For a legacy path it
//! replies with a single result, or with an error if there is none.

pub(super) mod arrays;
pub(super) mod reading;
mod replies;
pub(super) mod scalars;
pub(super) mod writing;

use bytes::Bytes;

use super::args::Args;
use super::{Command, Done, View};
use crate::json::{Edits, Element, Path, Work};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::values::{Kind, Value, ValueRef};
use quorate_base::Reply;
use quorate_base::limits::LONG_WORK_ITEMS;

/// The bytes of JSON that take about as long to parse as a key takes to be written.
pub(crate) const ITEM_BYTES: usize = 128;
/// The same for bytes among which a path selects many values, and for those that are only skipped or copied.
const SELECTED_ITEM_BYTES: usize = 16;
const SKIPPED_ITEM_BYTES: usize = 4 << 10;

/// The items for the paths of a command, in documents of so many `bytes`. A path with a single result skips most of a document. One with
/// several may visit all of it, and one that reaches values many times may take any time.
pub(super) fn work(command: &Command, first: isize, step: usize, bytes: usize) -> usize {
    let args = command.args();
    let first = usize::try_from(first).unwrap_or(args.len().saturating_add_signed(first));
    let of_path = |path: &Bytes| match (Path::may_be_wide(path), Path::may_multiply(path)) {
        (false, _) => bytes / SKIPPED_ITEM_BYTES,
        (true, false) => (bytes / SELECTED_ITEM_BYTES).saturating_mul(1 + command.weight() / ITEM_BYTES),
        (true, true) => usize::MAX,
    };
    let paths = args.iter().skip(first).step_by(step).map(of_path);
    paths.fold(bytes / SKIPPED_ITEM_BYTES, usize::saturating_add)
}

/// The items of a command with one path that visits all members of what it selects.
fn walking(command: &Command, keyspace: &Keyspace) -> usize {
    let value = command.values(keyspace).next();
    let selecting = work(command, 1, usize::MAX, value.map_or(0, ValueRef::weight));
    let text = command.args().get(1).map_or(&b"."[..], |path| &path[..]);
    if selecting > LONG_WORK_ITEMS || Path::may_be_wide(text) {
        return selecting;
    }
    let (Some(root), Ok(path)) = (value.and_then(Element::root), Path::parse(text)) else {
        return selecting;
    };
    let selected = path.select(root, &mut Work::default());
    let bytes = selected.map_or(0, |all| all.first().map_or(0, Element::bytes));
    selecting + bytes / SELECTED_ITEM_BYTES
}

/// The items of `JSON.MERGE`, which looks up each member of its patch.
fn merging(command: &Command, keyspace: &Keyspace) -> usize {
    const PATCH_ITEM_BYTES: usize = 4;
    let bytes = command.values(keyspace).next().map_or(0, ValueRef::weight);
    work(command, 1, usize::MAX, bytes).saturating_add(command.weight() / PATCH_ITEM_BYTES)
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

/// The bytes to claim for a new version of a document. A path may have put the same value in many places.
fn growth(old: Option<ValueRef<'_>>, new: Option<&Value>) -> usize {
    new.map_or(0, Value::weight)
        .saturating_sub(old.map_or(0, ValueRef::weight))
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
    view.claim(key, growth(Some(value), changed.as_ref()))?;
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
