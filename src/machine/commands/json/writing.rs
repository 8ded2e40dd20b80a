//! The commands that set and remove values of any type.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::args::{Args, wrong_arity};
use super::{Done, View, document, edit_each, growth, optional_path, store};
use crate::commands::table::spec::Shares;
use crate::json::{Edits, Element, Last, Parsed, Path, Precision, Type, Work};
use crate::values::{Kind, Value, ValueRef};
use quorate_base::Reply;

commands! {
    "json.set" "Sets a JSON document, or values in it." {
        run: Called(set), arity: -4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Amplifies, Module("json.set"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: ONE_PATH,
        examples: "flat: json $.o.x# 1; linear: new $ DOCUMENT; linear: json $.o.* <json.get,json,.long>",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 path,string value,string condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX) type,string,=FPHA,?",
    }
    "json.mset" "Atomically sets values in several documents." {
        run: Called(mset), arity: -4, keys: At(&[keys_from(1, -1, 3, "RW update")]),
        across: ByKey(|args| Some(mset_shares(args)), Join::Ok),
        access: Writes(Amplifies, Module("json.mset"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: Paths { first: 1, step: 3 },
        examples: "flat: json $.n 1 json2 $.n 1; linear: (json:# $.n 1); linear: (json $.n -#)/10",
        since: Rules::JSON, version: "2.6.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments triple,block,*(key,key,#0 path,string value,string)",
    }
    "json.merge" "Applies a merge patch (RFC 7396) to values in a document." {
        run: Called(merge), arity: -4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Amplifies, Module("json.merge"), Verbatim), misses: NoKey, reply: ShortOrLimit,
        work: Computed(super::merging),
        examples: "flat: json $.o {\"x#\":1}; linear: json $ <json.get,json,.o>",
        since: Rules::JSON, version: "2.6.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string value,string",
    }
    "json.del" "Removes a document, or values in it." {
        run: Called(del), arity: -2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.del"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: ONE_PATH,
        examples: "flat: json $.o.km#; linear: json $.rows.*.n",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.forget" "Another name for JSON.DEL." {
        run: Called(del), arity: -2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.del"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: ONE_PATH,
        examples: "flat: json $.a[-1]; linear: json $.o.*",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.clear" "Empties objects and arrays, and sets numbers to 0." {
        run: Called(clear), arity: -2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.clear"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: ONE_PATH,
        examples: "flat: json $.n; linear: json $.rows.*",
        since: Rules::JSON, version: "2.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    /// `NX`
    OnlyNew,
    /// `XX`
    OnlyExisting,
    Merge,
}

/// The arguments `key path value`.
struct Write<'a> {
    key: &'a Bytes,
    path: Path,
    value: Parsed,
}

/// What a [`Write`] comes to.
enum Outcome {
    /// Its condition doesn't hold, or the parent of a new member is missing.
    Refused,
    /// A patch has changed nothing.
    Same,
    Changed(Value),
}

impl<'a> Write<'a> {
    fn parse(a: &mut Args<'a>) -> Result<Write<'a>, Reply> {
        let (key, path, value) = (a.next()?, Path::parse(a.next()?)?, Parsed::of(a.next()?)?);
        Ok(Write { key, path, value })
    }

    /// The path selects values of `old`. If the command has made a `newer` version already, their counterparts in that are changed.
    fn onto(
        &self,
        old: Option<ValueRef<'_>>,
        newer: Option<ValueRef<'_>>,
        mode: Mode,
    ) -> Result<Outcome, Reply> {
        let Some((old, root)) = old.and_then(|old| Some((old, Element::root(old)?))) else {
            return match mode {
                Mode::OnlyExisting => Ok(Outcome::Refused),
                _ if self.path.is_root() => Ok(Outcome::Changed(self.value.value())),
                _ => Err(Reply::err("ERR new objects must be created at the root")),
            };
        };
        let work = &mut Work::default();
        let targets = self.path.select(root, work)?;
        let changed = match (mode, targets.is_empty()) {
            (Mode::OnlyExisting, true) => return Ok(Outcome::Refused),
            (Mode::OnlyNew, false) if self.path.is_root() || self.path.last().is_some() => {
                return Ok(Outcome::Refused);
            }
            (Mode::OnlyNew, _) | (_, true) => return self.add(old, root, newer, work),
            (Mode::Set | Mode::OnlyExisting, false) if self.path.is_root() => Some(self.value.value()),
            (_, false) => {
                let edit = |target: &Element<'_>, edits: &mut Edits, work: &mut Work| {
                    self.value.fits(target.depth)?;
                    match mode {
                        Mode::Merge => edits.merge(target, &self.value.root(), work)?,
                        _ => edits.replace(target.range(), self.value.text.clone()),
                    }
                    Ok(Some(()))
                };
                let targets = carried(&targets, root, newer, work)?;
                Edits::of_each(newer.unwrap_or(old), &targets, work, edit)?.0
            }
        };
        Ok(changed.map_or(Outcome::Same, Outcome::Changed))
    }

    /// Adds the member that the path names to its object.
    fn add(
        &self,
        old: ValueRef<'_>,
        root: Element<'_>,
        newer: Option<ValueRef<'_>>,
        work: &mut Work,
    ) -> Result<Outcome, Reply> {
        let key = match self.path.last() {
            Some(Last::Key(key)) => key,
            Some(Last::Index) => return Err(Reply::err("ERR array index out of range")),
            None => {
                return Err(Reply::err(
                    "ERR wrong static path: a new value needs a path without wildcards, slices, lists and filters",
                ));
            }
        };
        let mut edits = Edits::default();
        let parent = self.path.parent(root, work)?;
        if let [parent] = carried(parent.as_slice(), root, newer, work)?[..]
            && parent.kind() == Type::Object
            && parent.get(key).is_none()
        {
            self.value.fits(parent.depth + 1)?;
            edits.append(
                &parent,
                &[key, b":", &self.value.text].concat(),
                parent.has_members(),
            );
        }
        Ok(edits
            .apply(newer.unwrap_or(old))?
            .map_or(Outcome::Refused, Outcome::Changed))
    }

    fn run(&self, view: View<'_, '_>, mode: Mode) -> Done {
        let (old, expires) = existing(view, self.key)?;
        let outcome = self.onto(old, None, mode)?;
        if let Outcome::Changed(new) = &outcome {
            view.claim(self.key, growth(old, Some(new)))?;
        }
        match outcome {
            Outcome::Refused => return Ok(Reply::Nil),
            Outcome::Same => {}
            // Another thread frees a large document that is replaced this way.
            Outcome::Changed(new) if old.is_none() || self.path.is_root() && mode != Mode::Merge => {
                view.put(self.key, new, expires);
            }
            Outcome::Changed(new) => store(view, self.key, Some(new))?,
        }
        Ok(Reply::ok())
    }
}

/// The counterparts of values in a newer version of their document, if there is one.
fn carried<'a, 'b>(
    values: &'b [Element<'a>],
    root: Element<'a>,
    newer: Option<ValueRef<'a>>,
    work: &mut Work,
) -> Result<Cow<'b, [Element<'a>]>, Reply> {
    let Some(newer) = newer.and_then(Element::root) else {
        return Ok(values.into());
    };
    values
        .iter()
        .filter_map(|value| value.counterpart(root, newer, work).transpose())
        .collect()
}

/// The document at a key and its expiry, which all commands keep.
fn existing<'a>(
    view: &'a crate::overlay::Overlay<'_>,
    key: &[u8],
) -> Result<(Option<ValueRef<'a>>, Option<u64>), Reply> {
    match view.get(key) {
        None => Ok((None, None)),
        Some((value, expires)) if value.kind() == Some(Kind::Json) => Ok((Some(value), expires)),
        Some(_) => Err(Reply::wrong_type()),
    }
}

/// Parses the argument after `FORMAT`.
fn check_format(a: &mut Args<'_>) -> Result<(), Reply> {
    match &a.next()?[..] {
        b"JSON" | b"STRING" => Ok(()),
        _ => Err(Reply::err("ERR wrong format: values must be JSON text")),
    }
}

/// `JSON.SET key path value [NX | XX] [FPHA type]`
fn set(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (mut write, mut mode) = (Write::parse(a)?, Mode::Set);
    let mut precision = None;
    while let Some(word) = a.word() {
        match word.as_str() {
            "NX" if mode == Mode::Set => mode = Mode::OnlyNew,
            "XX" if mode == Mode::Set => mode = Mode::OnlyExisting,
            "FORMAT" => check_format(a)?,
            "FPHA" => match &a.next()?.to_ascii_uppercase()[..] {
                b"BF16" => precision = Some(Precision::BF16),
                b"FP16" => precision = Some(Precision::F16),
                b"FP32" => precision = Some(Precision::F32),
                b"FP64" => precision = Some(Precision::F64),

                _ => return Err(Reply::err("ERR invalid FPHA type")),
            },
            _ => return Err(Reply::syntax()),
        }
    }
    if precision.is_some() {
        write.value = Parsed::rounded(&write.value.text, precision)?;
    }
    write.run(view, mode)
}

/// `JSON.MERGE key path patch`
fn merge(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let write = Write::parse(a)?;
    while let Some(word) = a.word() {
        match word.as_str() {
            "FORMAT" => check_format(a)?,
            _ => return Err(Reply::syntax()),
        }
    }
    write.run(view, Mode::Merge)
}

/// `JSON.MSET key path value [key path value …]`. All paths select from the documents as they were before. After an error, nothing is written.
fn mset(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    if !a.remaining().is_multiple_of(3) {
        return Err(wrong_arity(a.name()));
    }
    let mut grown = 0;
    let (mut written, mut order) = (BTreeMap::<&Bytes, (Value, _)>::new(), Vec::new());
    while a.remaining() > 0 {
        let write = Write::parse(a)?;
        let (old, expires) = existing(view, write.key)?;
        let newer = written.get(write.key).map(|(value, _)| value.view());
        if let Outcome::Changed(new) = write.onto(old, newer, Mode::Set)? {
            // Nothing is written yet, so there must be room for all documents so far.
            grown += growth(newer.or(old), Some(&new));
            view.check_room(grown)?;
            order.push(write.key);
            written.insert(write.key, (new, expires));
        }
    }
    if let Some(first) = order.first() {
        view.claim(first, grown)?;
    }
    for key in order {
        if let Some((value, expires)) = written.remove(key) {
            view.put(key, value, expires);
        }
    }
    Ok(Reply::ok())
}

/// `JSON.DEL key [path]`. As in Redis, it removes the key if it leaves an empty object or array.
fn del(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, path) = (a.next()?, optional_path(a)?);
    let Some((old, root)) = document(view, key)? else {
        return Ok(Reply::Int(0));
    };
    if path.is_root() {
        return Ok(Reply::count(view.remove(key).into()));
    }
    let mut edits = Edits::default();
    let count = edits.remove(path.select(root, &mut Work::default())?.into_vec());
    match edits.apply(old)? {
        Some(new) if Element::root(new.view()).is_some_and(|root| !root.has_members()) => {
            view.remove(key);
        }
        changed => store(view, key, changed)?,
    }
    Ok(Reply::count(count))
}

/// `JSON.CLEAR key [path]`: empties objects and arrays, and sets numbers to 0. Replies with how many it has changed.
fn clear(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, path) = (a.next()?, optional_path(a)?);
    if a.remaining() > 0 {
        return Err(wrong_arity(a.name()));
    }
    let cleared = edit_each(view, key, &path, |target, edits, _| {
        Ok(match target.number() {
            Some(number) => (number.float() != 0.0).then(|| edits.replace(target.range(), "0")),
            None => target.has_members().then(|| edits.replace(target.inside(), "")),
        })
    })?;
    Ok(Reply::count(cleared.into_iter().flatten().count()))
}

/// The paths of a repeated key stay together, since they must not see each other's changes.
fn mset_shares(args: &[Bytes]) -> Shares {
    let mut by_key = BTreeMap::new();
    for (at, triple) in args.chunks(3).enumerate() {
        let (_, share) = by_key.entry(&triple[0]).or_insert((at, Vec::new()));
        share.extend_from_slice(triple);
    }
    by_key.into_values().collect()
}
