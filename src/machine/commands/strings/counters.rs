//! The commands on strings that hold numbers: `INCR`, `DECRBY`, `INCRBYFLOAT`.

use bytes::Bytes;

use super::current;
use crate::commands::args::{Args, parse_i64};
use crate::commands::float::{add, not_a_float, not_finite};
use crate::commands::{Command, Done};
use crate::overlay::Overlay;
use crate::values::Text;
use quorate_base::Reply;

commands! {
    "incr" "Increments the integer value of a key by one." {
        run: Own(|a| Ok(Command::IncrBy { key: a.key()?, by: 1 })), arity: 2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "incrby"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: number",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "incrby" "Increments the integer value of a key by a number." {
        run: Own(|a| Ok(Command::IncrBy { key: a.key()?, by: a.int()? })), arity: 3, keys: At(&[key_at(1, "RW access update")]),
        across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "incrby"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: number N",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "incrbyfloat" "Increments the floating point value of a key by a number." {
        run: Own(parse_incr_by_float), arity: 3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "incrbyfloat"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: number 0.5",
        since: Rules::FIRST, version: "2.6.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "decr" "Decrements the integer value of a key by one." {
        run: Own(|a| Ok(Command::IncrBy { key: a.key()?, by: -1 })), arity: 2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "incrby"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: number",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "decrby" "Decrements a number from the integer value of a key." {
        run: Own(parse_decr_by), arity: 3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "incrby"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: number N",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
}

fn parse_incr_by_float(args: &mut Args<'_>) -> Result<Command, Reply> {
    // Whether `by` is a number is checked when the command runs, because Redis first checks the type of the key's value.
    let (key, by) = (args.key()?, args.key()?);
    Ok(Command::IncrByFloat { key, by })
}

fn parse_decr_by(args: &mut Args<'_>) -> Result<Command, Reply> {
    let (key, by) = (args.key()?, args.int()?);
    let by = by
        .checked_neg()
        .ok_or_else(|| Reply::err("ERR decrement would overflow"))?;
    Ok(Command::IncrBy { key, by })
}

pub(crate) fn incr_by(view: &mut Overlay<'_>, key: &Bytes, by: i64) -> Done {
    let (text, expires) = current(view, key)?;
    let Some(old) = text.map_or(Some(0), |text| parse_i64(&text.whole())) else {
        return Ok(Reply::not_an_integer());
    };
    let Some(new) = old.checked_add(by) else {
        return Ok(Reply::err("ERR increment or decrement would overflow"));
    };
    view.put_str(key, new.to_string().as_bytes(), expires);
    Ok(Reply::Int(new))
}

pub(crate) fn incr_by_float(view: &mut Overlay<'_>, key: &Bytes, by: &Bytes) -> Done {
    let (text, expires) = current(view, key)?;
    let Some(sum) = add(&text.unwrap_or(Text::Slice(b"0")).whole(), by) else {
        return Ok(not_a_float());
    };
    if sum.is_empty() {
        return Ok(not_finite());
    }
    view.put_str(key, sum.as_bytes(), expires);
    Ok(Reply::bulk(sum))
}
