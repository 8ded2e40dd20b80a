//! The commands that change arrays in documents.

use bytes::Bytes;

use super::super::args::{Args, wrong_arity};
use super::replies::Format;
use super::{Done, View, edit_each, edited};
use crate::json::{Edits, Element, Indentation, Parsed, Path, Type, Work};
use quorate_base::Reply;

commands! {
    "json.arrappend" "Appends values to arrays." {
        run: Called(append), arity: -3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Amplifies, Module("json.arrappend"), Verbatim), misses: NoKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.a 1; linear: json $.a (#); linear: json $.rows.*.a 1",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 path,string value,string,*",
    }
    "json.arrinsert" "Inserts values into arrays." {
        run: Called(insert), arity: -5, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Amplifies, Module("json.arrinsert"), Verbatim), misses: NoKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.a -1 1; linear: json $.a 0 (#)",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 path,string index,integer value,string,*",
    }
    "json.arrpop" "Returns and removes one value of each array." {
        run: Called(pop), arity: -2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.arrpop"), Verbatim), misses: NoKey, reply: ByProtocol, work: Paths { first: 1, step: 1 },
        examples: "flat: json $.a; linear: json $.rows.*.a 0",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 format,string,=FORMAT,? place,block,?(path,string index,integer,?)",
    }
    "json.arrtrim" "Keeps only a range of each array." {
        run: Called(trim), arity: 5, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.arrtrim"), Verbatim), misses: NoKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.pair 0 0; linear: json $.a 1 N/2",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 path,string start,integer stop,integer",
    }
}

/// The position for an index that counts from the end if it is negative; 0 if it lies before the beginning.
pub(super) fn from_either_end(index: i64, len: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 {
        len.saturating_sub(distance)
    } else {
        distance
    }
}

/// As [`from_either_end`], and an index behind the end means the last member.
pub(super) fn clamped(index: i64, len: usize) -> usize {
    from_either_end(index, len).min(len.saturating_sub(1))
}

/// Lets `edit` change each selected array, whose length it gets, too.
fn edit_arrays(
    view: View<'_, '_>,
    key: &Bytes,
    path: &Path,
    mut edit: impl FnMut(&Element<'_>, usize, &mut Edits, &mut Work) -> Done,
) -> Done {
    let results = edit_each(view, key, path, |target, edits, work| {
        let is_array = target.kind() == Type::Array;
        is_array
            .then(|| edit(target, target.len(), edits, work))
            .transpose()
    })?;
    edited(results, path, "not an array")
}

/// Inserts the remaining arguments before `index`, or at the end.
fn insert_values(view: View<'_, '_>, key: &Bytes, path: &Path, index: Option<i64>, a: &mut Args<'_>) -> Done {
    let values = a
        .all()
        .iter()
        .map(|value| Parsed::of(value))
        .collect::<Result<Vec<_>, _>>()?;
    let texts: Vec<&[u8]> = values.iter().map(|value| &value.text[..]).collect();
    let text = texts.join(&b',');
    if values.is_empty() {
        return Err(wrong_arity(a.name()));
    }
    edit_arrays(view, key, path, |array, len, edits, work| {
        let position = index.map_or(len, |index| from_either_end(index, len));
        if index.is_some_and(|index| index.unsigned_abs() > len as u64) {
            return Err(Reply::err("ERR index out of bounds"));
        }
        work.take(values.len())?;
        values.iter().try_for_each(|value| value.fits(array.depth + 1))?;
        match array.nth(position).map(|next| next.range().start) {
            Some(start) => edits.replace(start..start, [&text[..], b","].concat()),
            None => edits.append(array, &text, len > 0),
        }
        Ok(Reply::count(len + values.len()))
    })
}

/// `JSON.ARRAPPEND key path value [value …]`
fn append(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, path) = (a.next()?, Path::parse(a.next()?)?);
    insert_values(view, key, &path, None, a)
}

/// `JSON.ARRINSERT key path index value [value …]`
fn insert(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, path, index) = (a.next()?, Path::parse(a.next()?)?, a.int()?);
    insert_values(view, key, &path, Some(index), a)
}

/// `JSON.ARRPOP key [FORMAT STRINGS|EXPAND1|EXPAND] [path [index]]`
fn pop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, mut path, mut format) = (a.next()?, a.value().ok(), Format::Text);
    if path.is_some_and(|word| word.eq_ignore_ascii_case(b"format")) && a.remaining() > 0 {
        format = Format::parse(a, "STRINGS")?;
        path = a.value().ok();
    }
    let path = Path::parse(path.map_or(b".", |path| path))?;
    let index = if a.remaining() > 0 { a.int()? } else { -1 };
    if path.is_legacy && format != Format::Text {
        return Err(Reply::err(
            "ERR Legacy paths are supported only with FORMAT STRINGS",
        ));
    }
    edit_arrays(view, key, &path, |array, len, edits, work| {
        let Some(popped) = array.nth(clamped(index, len)) else {
            return Ok(Reply::Nil);
        };
        edits.remove_run(&popped, &popped);
        format.reply(&popped, &Indentation::default(), work)
    })
}

/// `JSON.ARRTRIM key path start stop`: keeps the members from `start` to `stop`, both included.
fn trim(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, path, start, stop) = (a.next()?, Path::parse(a.next()?)?, a.int()?, a.int()?);
    edit_arrays(view, key, &path, |array, len, edits, _| {
        let (start, stop, inside) = (from_either_end(start, len), clamped(stop, len), array.inside());
        let Some((first, last)) = array.nth(start).zip(array.nth(stop)).filter(|_| start <= stop) else {
            edits.replace(inside, "");
            return Ok(Reply::Int(0));
        };
        edits.replace(inside.start..first.range().start, "");
        edits.replace(last.range().end..inside.end, "");
        Ok(Reply::count(stop + 1 - start))
    })
}
