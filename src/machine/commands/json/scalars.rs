//! The commands that change numbers, booleans and strings in documents.

use super::super::args::Args;
use super::{Done, View, all, edit_each, edited, expected, replies};
use crate::json::{Number, Operation, Parsed, Path};
use quorate_base::Reply;

commands! {
    "json.toggle" "Negates booleans." {
        run: Called(toggle), arity: 3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.toggle"), Verbatim), misses: NoKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.t; linear: json $.rows.*.t",
        since: Rules::JSON, version: "2.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string",
    }
    "json.numincrby" "Adds to numbers." {
        run: Called(|view, a| calculate(view, a, Operation::Add)), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.numincrby"), Verbatim), misses: NoKey, reply: ByProtocol, work: ONE_PATH,
        examples: "flat: json $.n 1; linear: json $.o.* 1; linear: json $.a[*] N",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string value,double",
    }
    "json.nummultby" "Multiplies numbers." {
        run: Called(|view, a| calculate(view, a, Operation::Multiply)),
        arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.nummultby"), Verbatim), misses: NoKey, reply: ByProtocol, work: ONE_PATH,
        examples: "flat: json $.n -1; linear: json $.o.* 2",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string value,double",
    }
    "json.numpowby" "Raises numbers to a power." {
        run: Called(|view, a| calculate(view, a, Operation::Power)), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Module("json.numpowby"), Verbatim), misses: NoKey, reply: ByProtocol, work: ONE_PATH,
        examples: "flat: json $.n 0.5; linear: json $.o.* 2",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[], docs: "arguments key,key,#0 path,string value,double",
    }
    "json.strappend" "Appends to strings." {
        run: Called(str_append), arity: -3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Amplifies, Module("json.strappend"), Verbatim), misses: NoKey, reply: AnySize, work: ONE_PATH,
        examples: "flat: json $.s \"y\"; linear: json $.rows.*.s <json.get,json,.long>",
        since: Rules::JSON, version: "1.0.0", group: "json", acl: &[Json], tags: &[],
        docs: "arguments key,key,#0 path,string,? value,string",
    }
}

/// In RESP2 the reply is JSON text. In RESP3 it is an array of numbers, also for a legacy path.
fn calculate(view: View<'_, '_>, a: &mut Args<'_>, operation: Operation) -> Done {
    let (key, path) = (a.next()?, Path::parse(a.next()?)?);
    // As in Redis, a wrong operand is an error only if the path selects a number.
    let operand = Parsed::of(a.next()?).and_then(|operand| {
        let number = operand.root().number();
        number.ok_or_else(|| Reply::err("ERR bad input number"))
    });
    let results = edit_each(view, key, &path, |target, edits, _| {
        let Some(old) = target.number() else {
            return Ok(None);
        };
        let new = old.with(operation, operand.clone()?)?;
        edits.replace(target.range(), new.text());
        Ok(Some(new))
    })?;
    let each = |reply: fn(Number) -> Reply| results.iter().map(|result| result.map(reply)).collect();
    if a.is_resp3 {
        return Ok(all(each(replies::number)));
    }
    if path.is_legacy {
        return edited(
            each(|number| Reply::bulk(number.text())),
            &path,
            "does not contains a number",
        );
    }
    let texts = results
        .iter()
        .map(|result| result.map_or(b"null".to_vec(), Number::text));
    Ok(Reply::bulk(
        [b"[", &texts.collect::<Vec<_>>().join(&b',')[..], b"]"].concat(),
    ))
}

fn toggle(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, path) = (a.next()?, Path::parse(a.next()?)?);
    let results = edit_each(view, key, &path, |target, edits, _| {
        Ok(target.boolean().map(|old| {
            let text = if old { "false" } else { "true" };
            edits.replace(target.range(), text);
            if path.is_legacy {
                Reply::bulk(text)
            } else {
                Reply::Int((!old).into())
            }
        }))
    })?;
    edited(results, &path, "not a bool")
}

/// `JSON.STRAPPEND key [path] string`
fn str_append(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.next()?;
    let path = Path::parse(if a.remaining() > 1 { a.next()? } else { b"." })?;
    let suffix = Parsed::of(a.next()?).and_then(|suffix| {
        let len = suffix.root().string().ok_or_else(|| expected("string"))?.len();
        Ok((suffix.text.slice(suffix.root().inside()), len))
    });
    let results = edit_each(view, key, &path, |target, edits, _| {
        let Some(old) = target.string() else {
            return Ok(None);
        };
        let ((text, len), end) = (suffix.clone()?, target.inside().end);
        edits.replace(end..end, text);
        Ok(Some(Reply::count(old.len() + len)))
    })?;
    edited(results, &path, "not a string")
}
