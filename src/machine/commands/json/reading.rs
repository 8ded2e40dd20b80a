//! The commands that only read documents.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::super::args::{Args, subcommand, wrong_arity};
use super::replies::{self, Format};
use super::{Done, View, all, document, expected, no_key, no_path, no_path_or, optional_path};
use crate::commands::table::spec::Shares;
use crate::json::{Element, Indentation, Number, Parsed, Path, Type, Work, memory, quoted};
use quorate_base::Reply;

commands! {
    "json.get" "Returns a document, or values in it, as JSON text." {
        run: Called(get), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: ByProtocol, work: Paths { first: 1, step: 1 },
        examples: "flat: json $.o.km#; linear: json; linear: json $..n; linear: json ($.o.km#)",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 indent,string,=INDENT,? newline,string,=NEWLINE,? space,string,=SPACE,? format,string,=FORMAT,? \
            path,string,?,*",
    }
    "json.mget" "Atomically returns the values at a path in several documents." {
        run: Called(mget), arity: -3, keys: At(&[keys_from(1, -2, 1, "RO access")]), across: ByKey(mget_shares, Join::Concat),
        access: Reads, misses: EachKey, reply: AnySize, work: Paths { first: -1, step: 1 },
        examples: "flat: json json2 $.n; linear: (json:#) $",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0,* path,string",
    }
    "json.type" "Returns the types of values." {
        run: Called(kind), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: ByProtocol, work: ONE_PATH,
        examples: "flat: json $.a; linear: json $.o.*",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.strlen" "Returns the lengths of strings in bytes." {
        run: Called(str_len), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.s; linear: json $.rows.*.s",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.arrindex" "Returns the first index of a value in arrays." {
        run: Called(arr_index), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(super::walking),
        examples: "linear: json $.a N",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 path,string value,string range,block,?(start,integer stop,integer,?)",
    }
    "json.arrlen" "Returns the lengths of arrays." {
        run: Called(arr_len), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.a; linear: json $.rows.*.a",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.objkeys" "Returns the keys of objects." {
        run: Called(obj_keys), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(super::walking),
        examples: "linear: json $.o",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.objlen" "Returns the numbers of keys in objects." {
        run: Called(obj_len), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.o; linear: json $.rows.*",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.resp" "Returns values as nested replies." {
        run: Called(resp), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(super::walking),
        examples: "linear: json $.o",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string,?",
    }
    "json.debug" "MEMORY: returns the bytes that values take." {
        run: Container(debug, DEBUG), arity: -2, keys: At(&[key_at(2, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Paths { first: 1, step: 1 },
        examples: "linear: MEMORY json",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: AS_REDIS,
    }
}

subcommands! {
    DEBUG:
    "json.debug|memory" {
        arity: -3, role: Role::Reads, keys: &[key_at(2, "RO access")], version: "1.0.0", acl: &[Json], tags: &[],
        docs: "summary Returns the bytes that values of a document take.\n\
            arguments key,key,#0 path,string,?",
    }
    "json.debug|help" {
        arity: 2, role: Role::Help, keys: &[], version: "1.0.0", acl: &[Json], tags: &[], docs: "summary Lists the subcommands.",
    }
}

/// Appends the text of what a path selects: the first value if `is_legacy`, else an array of all. `false` if the first one is missing.
fn write_selected(
    root: Element<'_>,
    path: &Path,
    is_legacy: bool,
    out: &mut Vec<u8>,
    work: &mut Work,
) -> Result<bool, Reply> {
    let selected = path.select(root, work)?;
    let shown = &selected[..if is_legacy {
        selected.len().min(1)
    } else {
        selected.len()
    }];
    let bytes = shown.iter().map(|element| element.bytes() + 1).sum::<usize>() + 2;
    work.reply(bytes)?;
    out.reserve(bytes);
    out.extend((!is_legacy).then_some(b'['));
    for (at, element) in shown.iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        element.write(out);
    }
    out.extend((!is_legacy).then_some(b']'));
    Ok(!is_legacy || !shown.is_empty())
}

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [FORMAT STRING|EXPAND1|EXPAND] [path …]`
fn get(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, work) = (a.next()?, &mut Work::default());
    let (mut indentation, mut format, mut paths) = (Indentation::default(), Format::Text, Vec::new());
    while let Ok(word) = a.value() {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        match () {
            () if is("indent") => indentation.indent = a.next()?,
            () if is("newline") => indentation.newline = a.next()?,
            () if is("space") => indentation.space = a.next()?,
            // After a path, Redis ignores the option in RESP2.
            () if is("format") && !a.is_resp3 && !paths.is_empty() => _ = a.next()?,
            () if is("format") => format = Format::parse(a, "STRING")?,
            () if is("noescape") => {}
            () => {
                work.take(word.len())?;
                paths.push((&word[..], Path::parse(word)?));
            }
        }
    }
    if paths.is_empty() {
        paths.push((b".", Path::parse(b".")?));
    }
    let Some((_, root)) = document(view, key)? else {
        return Ok(Reply::Nil);
    };
    if format == Format::Text {
        let text = text_of(root, &paths, work)?;
        return indentation.of(text, work).map(Reply::bulk);
    }
    let expanded = paths.iter().map(|(_, path)| {
        let selected = path.select(root, work)?;
        let replies = selected
            .iter()
            .map(|element| format.reply(element, &indentation, work));
        replies.collect::<Result<_, _>>().map(Reply::Array)
    });
    expanded.collect::<Result<_, _>>().map(Reply::Array)
}

/// The results of several paths form an object, with the paths as its keys. One JSONPath among them makes all results arrays.
fn text_of(root: Element<'_>, paths: &[(&[u8], Path)], work: &mut Work) -> Result<Vec<u8>, Reply> {
    let is_legacy = paths.iter().all(|(_, path)| path.is_legacy);
    let (mut text, mut seen, are_several) = (Vec::new(), BTreeSet::new(), paths.len() > 1);
    for (given, path) in paths {
        if are_several {
            if !seen.insert(given) {
                continue;
            }
            text.push(if text.is_empty() { b'{' } else { b',' });
            text.extend(quoted(&String::from_utf8_lossy(given)));
            text.push(b':');
        }
        if !write_selected(root, path, is_legacy, &mut text, work)? {
            return Err(no_path());
        }
    }
    text.extend(are_several.then_some(b'}'));
    Ok(text)
}

/// `JSON.MGET key [key …] path`. Keys of other types count as absent.
fn mget(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let args = a.all();
    let (path, keys) = args.split_last().ok_or_else(|| wrong_arity(a.name()))?;
    let (path, reply) = (Path::parse(path)?, &mut Work::default());
    let mut results = Vec::with_capacity(keys.len());
    for key in keys {
        // Each key has steps of its own, as it has when the keys are on several shards.
        let (mut text, work) = (Vec::new(), &mut Work::default());
        let root = view.get(key).and_then(|(value, _)| Element::root(value));
        let is_found = root.map_or(Ok(false), |root| {
            write_selected(root, &path, path.is_legacy, &mut text, work)
        })?;
        reply.reply(text.len())?;
        results.push(is_found.then(|| Reply::bulk(text)));
    }
    Ok(all(results))
}

/// What a command replies where it has no result.
struct Lacking {
    /// For an absent key, with a JSONPath and with a legacy path.
    key: [fn() -> Reply; 2],
    /// For a legacy path that selects nothing.
    path: fn() -> Reply,
    /// For a legacy path whose first value has the wrong type.
    kind: fn() -> Reply,
}

fn nil() -> Reply {
    Reply::Nil
}

/// Replies with what `read` returns for each selected value, or for the first one of a legacy path.
fn read_each(
    view: View<'_, '_>,
    (key, path): (&[u8], Path),
    lacking: &Lacking,
    mut read: impl FnMut(&Element<'_>, &mut Work) -> Result<Option<Reply>, Reply>,
) -> Done {
    let Some((_, root)) = document(view, key)? else {
        return Ok(lacking.key[usize::from(path.is_legacy)]());
    };
    let work = &mut Work::default();
    let selected = path.select(root, work)?;
    let mut results = selected.iter().map(|element| read(element, work));
    if path.is_legacy {
        let first = results.next().transpose()?;
        return Ok(first.map_or_else(lacking.path, |result| result.unwrap_or_else(lacking.kind)));
    }
    results.collect::<Result<_, _>>().map(all)
}

/// Parses `key [path]`.
fn place<'a>(a: &mut Args<'a>) -> Result<(&'a [u8], Path), Reply> {
    Ok((a.next()?, optional_path(a)?))
}

fn kind(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let lacking = Lacking {
        key: [nil, nil],
        path: nil,
        kind: nil,
    };
    let reply = read_each(view, place(a)?, &lacking, |element, _| {
        Ok(Some(Reply::bulk(match element.kind() {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Number if matches!(element.number(), Some(Number::Float(_))) => "number",
            Type::Number => "integer",
            Type::String => "string",
            Type::Array => "array",
            Type::Object => "object",
        })))
    })?;
    Ok(if a.is_resp3 {
        Reply::Array(vec![reply])
    } else {
        reply
    })
}

fn str_len(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let lacking = Lacking {
        key: [no_key, nil],
        path: no_path,
        kind: || expected("string"),
    };
    read_each(view, place(a)?, &lacking, |element, _| {
        Ok(element.string().map(|string| Reply::count(string.len())))
    })
}

fn arr_len(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let lacking = Lacking {
        key: [no_key, nil],
        path: no_path,
        kind: || no_path_or("not an array"),
    };
    read_each(view, place(a)?, &lacking, |element, _| {
        Ok((element.kind() == Type::Array).then(|| Reply::count(element.len())))
    })
}

fn obj_len(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let lacking = Lacking {
        key: [|| no_path_or("not an object"), nil],
        path: nil,
        kind: || expected("object"),
    };
    read_each(view, place(a)?, &lacking, |element, _| {
        Ok((element.kind() == Type::Object).then(|| Reply::count(element.len())))
    })
}

fn obj_keys(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let lacking = Lacking {
        key: [no_key, nil],
        path: nil,
        kind: || no_path_or("not an object"),
    };
    read_each(view, place(a)?, &lacking, |element, work| {
        if element.kind() != Type::Object {
            return Ok(None);
        }
        let names = element
            .members()
            .map(|member| work.visit(&member).and_then(|()| replies::name(&member, work)));
        Ok(Some(Reply::Array(names.collect::<Result<_, _>>()?)))
    })
}

fn resp(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let lacking = Lacking {
        key: [nil, nil],
        path: no_path,
        kind: nil,
    };
    read_each(view, place(a)?, &lacking, |element, work| {
        replies::resp(element, work).map(Some)
    })
}

/// `JSON.ARRINDEX key path value [start [stop]]`. `stop` is exclusive, and 0 means the end.
fn arr_index(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (place, wanted) = (place(a)?, Parsed::of(a.next()?)?);
    let mut bound = || if a.remaining() > 0 { a.int() } else { Ok(0) };
    let (start, stop) = (bound()?, bound()?);
    if a.remaining() > 0 {
        return Err(wrong_arity(a.name()));
    }
    let lacking = Lacking {
        key: [no_path, no_path],
        path: no_path,
        kind: || expected("array"),
    };
    read_each(view, place, &lacking, |array, work| {
        if array.kind() != Type::Array {
            return Ok(None);
        }
        let len = array.len();
        let start = super::arrays::clamped(start, len);
        let stop = if stop == 0 {
            len
        } else {
            super::arrays::from_either_end(stop, len)
        };
        for (index, member) in (start..stop).zip(array.members_from(start)) {
            work.visit(&member)?;
            if member.equals(&wanted.root(), |a, b| a == b, work)? {
                return Ok(Some(Reply::count(index)));
            }
        }
        Ok(Some(Reply::Int(-1)))
    })
}

/// `JSON.DEBUG MEMORY key [path]`
fn debug(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    if subcommand(a, DEBUG)?.0 == "help" {
        let lines = [
            "MEMORY <key> [path] - the bytes that a value takes",
            "HELP                - this text",
        ];
        return Ok(Reply::Array(lines.map(Reply::bulk).into()));
    }
    let lacking = Lacking {
        key: [|| all(Vec::new()), || Reply::Int(0)],
        path: no_path,
        kind: nil,
    };
    read_each(view, place(a)?, &lacking, |element, _| {
        Ok(Some(Reply::count(memory(element.bytes()))))
    })
}

fn mget_shares(args: &[Bytes]) -> Option<Shares> {
    let (path, keys) = args.split_last()?;
    Some(
        keys.iter()
            .map(|key| vec![key.clone(), path.clone()])
            .enumerate()
            .collect(),
    )
}
