//! Converts between replies and Lua values, and between errors and error replies, by the rules of Redis.

use bytes::Bytes;
use mlua::{Either, Error, IntoLua, Lua, MultiValue, Table, Value};

use super::memory::Room;
use quorate_base::Reply;
use quorate_base::float::{general, general_with};
use quorate_machine::commands::{Copies, parse_f64};

/// Maximum nesting of tables in a script's return value.
const DEPTH_MAX: usize = 128;
/// The digits of a number that Lua converts to a string.
const LUA_DIGITS: i32 = 14;

/// Converts a Lua value to a command argument. `None` if it is neither a string nor a number.
pub(crate) fn argument(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(general(*number).into()),
        _ => None,
    }
}

/// Converts a Lua value to a string as Lua's own functions do, which give numbers fewer digits than [`argument`].
pub(crate) fn string_of(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(_) => argument(value),
        other => number(other).map(|number| general_with(number, LUA_DIGITS).into()),
    }
}

/// As [`argument`], for all arguments of a command. Small ones share a buffer.
pub(crate) fn arguments(values: &MultiValue, copies: &mut Copies) -> Option<Vec<Bytes>> {
    let mut all = Vec::with_capacity(values.len());
    for value in values {
        all.push(match value {
            Value::String(text) => copies.of(&text.as_bytes()),
            Value::Integer(number) => copies.of(itoa::Buffer::new().format(*number).as_bytes()),
            other => argument(other)?,
        });
    }
    Some(all)
}

/// Converts a Lua value to a number, if it is one or a string with one.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::String(text) => {
            let text = text.to_string_lossy().to_ascii_lowercase();
            match text.trim().strip_prefix("0x") {
                Some(digits) => u64::from_str_radix(digits, 16).ok().map(|number| number as f64),
                None => text.trim().parse().ok(),
            }
        }
        #[expect(clippy::cast_precision_loss, reason = "Lua 5.1 has no integers")]
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// An error that scripts see as the table `{err = text}`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Raised(String);

/// An error as commands raise it. `text` is an error reply with its code, such as `ERR no such key`.
pub(crate) fn raise(text: impl Into<String>) -> Error {
    Error::external(Raised(text.into()))
}

/// An error as Lua's own functions raise it: the text begins with the position in the script.
pub(crate) fn located(lua: &Lua, why: &str) -> Error {
    let place = |level| {
        lua.inspect_stack(level, |debug| {
            let source = debug.source().short_src?.into_owned();
            Some((source, debug.current_line()?))
        })
    };
    let is_prelude = |(source, _): &(String, usize)| source == "prelude";
    let mut found = place(1).flatten();
    if found.as_ref().is_some_and(is_prelude) {
        // `prelude.lua` has called the function for the script.
        found = (2..).map_while(place).flatten().find(|place| !is_prelude(place));
    }
    let position = found.map_or_else(String::new, |(source, line)| format!("{source}:{line}: "));
    Error::runtime(position + why)
}

/// The error about a function's argument `place`, counted from 1.
pub(crate) fn bad_argument(lua: &Lua, function: &str, place: usize, why: &str) -> Error {
    located(lua, &format!("bad argument #{place} to '{function}' ({why})"))
}

/// The reason for [`bad_argument`] if the argument is missing or has another type.
pub(crate) fn expected(kind: &str, found: Option<&Value>) -> String {
    format!(
        "{kind} expected, got {}",
        found.map_or("no value", Value::type_name)
    )
}

/// Converts an error that a script has caught with `pcall` to the Lua value that the script sees.
pub(crate) fn thrown(lua: &Lua, value: Value) -> mlua::Result<Value> {
    let Value::Error(error) = &value else {
        return Ok(value);
    };
    let text = text_of(error);
    if is_raised(error) {
        return error_table(lua, text.as_bytes()).map(Value::Table);
    }
    let text = text.strip_prefix("ERR ").unwrap_or(&text);
    lua.create_string(text).map(Value::String)
}

fn is_raised(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } => is_raised(cause),
        other => other.downcast_ref::<Raised>().is_some(),
    }
}

/// Creates the table `{err = text}`.
pub(crate) fn error_table(lua: &Lua, text: &[u8]) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.set("err", lua.create_string(text)?)?;
    Ok(table)
}

/// Converts a command's reply to a Lua value.
pub(crate) fn from_reply(lua: &Lua, reply: &Reply, resp3: bool) -> mlua::Result<Value> {
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let under = |name: &str, value: Value| {
        let table = lua.create_table()?;
        table.set(name, value)?;
        mlua::Result::Ok(Value::Table(table))
    };
    let flat = |pairs: &[(Reply, Reply)]| {
        let items = pairs.iter().flat_map(|(key, value)| [key, value]);
        sequence(lua, items, resp3)
    };
    match reply {
        Reply::Simple(text) => under("ok", string(text.as_bytes())?),
        Reply::Error(text) => error_table(lua, text.as_bytes()).map(Value::Table),
        #[expect(clippy::cast_precision_loss, reason = "Lua 5.1 has no integers")]
        Reply::Int(number) => Ok(Value::Number(*number as f64)),
        Reply::Verbatim(bytes) if resp3 => verbatim(lua, b"txt", bytes),
        Reply::Formatted(format, bytes) if resp3 => verbatim(lua, format, bytes),
        Reply::BigNumber(text) if resp3 => under("big_number", string(text)?),
        Reply::Bool(yes) if resp3 => Ok(Value::Boolean(*yes)),
        Reply::Bool(yes) => Ok(Value::Number(f64::from(u8::from(*yes)))),
        Reply::Bulk(bytes)
        | Reply::Verbatim(bytes)
        | Reply::Formatted(_, bytes)
        | Reply::BigNumber(bytes) => string(bytes),
        Reply::Nil | Reply::NilArray if resp3 => Ok(Value::Nil),
        Reply::Nil | Reply::NilArray => Ok(Value::Boolean(false)),
        Reply::Number(text) if !resp3 => from_reply(lua, &Reply::Bulk(text.clone()), resp3),
        Reply::Number(text) => {
            let number = parse_f64(text).unwrap_or_default();
            from_reply(lua, &Reply::Double(number), resp3)
        }
        Reply::Double(number) if resp3 => under("double", Value::Number(*number)),
        Reply::Double(number) => string(general(*number).as_bytes()),
        Reply::Map(pairs) if resp3 => {
            let map = lua.create_table()?;
            for (key, value) in pairs {
                map.set(from_reply(lua, key, resp3)?, from_reply(lua, value, resp3)?)?;
            }
            under("map", Value::Table(map))
        }
        Reply::Set(items) if resp3 => {
            let set = lua.create_table()?;
            for item in items {
                set.set(from_reply(lua, item, resp3)?, true)?;
            }
            under("set", Value::Table(set))
        }
        Reply::Keyed(pairs) if resp3 => from_reply(lua, &Reply::Map(pairs.clone()), resp3),
        Reply::Pairs(pairs) | Reply::Keyed(pairs) if resp3 || matches!(reply, Reply::Keyed(_)) => {
            let pairs = pairs
                .iter()
                .map(|(key, value)| Reply::Array(vec![key.clone(), value.clone()]));
            let pairs: Vec<Reply> = pairs.collect();
            sequence(lua, pairs.iter(), resp3)
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => flat(pairs),
        Reply::Array(items) | Reply::Push(items) | Reply::Set(items) => sequence(lua, items.iter(), resp3),
    }
}

fn sequence<'a>(lua: &Lua, items: impl Iterator<Item = &'a Reply>, resp3: bool) -> mlua::Result<Value> {
    let items = items.map(|item| match item {
        Reply::Bulk(bytes) => string_item(lua, bytes),
        other => value_item(from_reply(lua, other, resp3)),
    });
    lua.create_sequence_from(items).map(Value::Table)
}

/// An item for [`Lua::create_sequence_from`]. Create each only when the iterator is asked for it, because Lua has space for only some 8,000
/// values that are in no table.
pub(crate) type Item<'a> = Either<&'a str, Converted>;

/// The result of a conversion. An error ends the creation of the array.
pub(crate) struct Converted(mlua::Result<Value>);

impl IntoLua for Converted {
    fn into_lua(self, _: &Lua) -> mlua::Result<Value> {
        self.0
    }
}

pub(crate) fn value_item<'a>(value: mlua::Result<Value>) -> Item<'a> {
    Either::Right(Converted(value))
}

/// mlua stores a `str` directly, and other strings by way of a reference, which costs several times as much.
pub(crate) fn string_item<'a>(lua: &Lua, bytes: &'a [u8]) -> Item<'a> {
    match str::from_utf8(bytes) {
        Ok(text) => Either::Left(text),
        Err(_) => value_item(lua.create_string(bytes).map(Value::String)),
    }
}

fn verbatim(lua: &Lua, format: &[u8], text: &[u8]) -> mlua::Result<Value> {
    let (inner, outer) = (lua.create_table()?, lua.create_table()?);
    inner.set("string", lua.create_string(text)?)?;
    inner.set("format", lua.create_string(format)?)?;
    outer.set("verbatim_string", inner)?;
    Ok(Value::Table(outer))
}

/// Converts a script's return value to a reply. With `resp3`, booleans stay booleans. `depth` is the nesting so far.
pub(crate) fn to_reply(value: &Value, resp3: bool, depth: usize, room: &Room<'_>) -> mlua::Result<Reply> {
    let reply = of_value(value, resp3, depth, room)?;
    room.take(match &reply {
        Reply::Array(_) | Reply::Map(_) | Reply::Set(_) => 0,
        single => single.weight() - Reply::Nil.weight(),
    })?;
    Ok(reply)
}

fn of_value(value: &Value, resp3: bool, depth: usize, room: &Room<'_>) -> mlua::Result<Reply> {
    if depth > DEPTH_MAX {
        return Ok(Reply::err("ERR reached lua stack limit"));
    }
    Ok(match value {
        Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Reply::Int(*number),
        #[expect(
            clippy::cast_possible_truncation,
            reason = "as in Redis: the fraction is cut off"
        )]
        Value::Number(number) => Reply::Int(*number as i64),
        Value::Boolean(yes) if resp3 => Reply::Bool(*yes),
        Value::Boolean(true) => Reply::Int(1),
        Value::Table(table) => of_table(table, resp3, depth, room)?,
        _ => Reply::Nil,
    })
}

/// Replaces line breaks, which simple strings and errors can't contain.
fn line(text: &[u8]) -> String {
    let clean = |byte: &u8| {
        if matches!(byte, b'\r' | b'\n') {
            b' '
        } else {
            *byte
        }
    };
    let text: Vec<u8> = text.iter().map(clean).collect();
    String::from_utf8_lossy(&text).into_owned()
}

fn of_table(table: &Table, resp3: bool, depth: usize, room: &Room<'_>) -> mlua::Result<Reply> {
    let inner = |value: &Value| to_reply(value, resp3, depth + 1, room);
    let field = |name: &str| table.raw_get::<Value>(name);
    if let Value::String(text) = field("err")? {
        return Ok(Reply::Error(line(&text.as_bytes())));
    }
    if let Value::String(text) = field("ok")? {
        return Ok(Reply::Simple(line(&text.as_bytes()).into()));
    }
    match field("double")? {
        Value::Number(number) => return Ok(Reply::Double(number)),
        #[expect(clippy::cast_precision_loss, reason = "a double was asked for")]
        Value::Integer(number) => return Ok(Reply::Double(number as f64)),
        _ => {}
    }
    if let Value::Table(map) = field("map")? {
        let mut pairs = Vec::new();
        for pair in map.pairs::<Value, Value>() {
            let (key, value) = pair?;
            pairs.push((inner(&key)?, inner(&value)?));
        }
        return Ok(Reply::Map(pairs));
    }
    if let Value::Table(set) = field("set")? {
        let members = set.pairs::<Value, Value>().map(|pair| inner(&pair?.0));
        return members.collect::<mlua::Result<_>>().map(Reply::Set);
    }
    if let Value::String(number) = field("big_number")? {
        return Ok(Reply::BigNumber(line(&number.as_bytes()).into()));
    }
    if let Value::Table(verbatim) = field("verbatim_string")?
        && let Value::String(text) = verbatim.raw_get::<Value>("string")?
        && let Value::String(format) = verbatim.raw_get::<Value>("format")?
    {
        let mut three = *b"   ";
        three
            .iter_mut()
            .zip(format.as_bytes().iter())
            .for_each(|(to, from)| *to = *from);
        return Ok(Reply::Formatted(three, Bytes::copy_from_slice(&text.as_bytes())));
    }
    let mut items = Vec::new();
    for at in 1.. {
        match table.raw_get::<Value>(at)? {
            Value::Nil => break,
            item => items.push(inner(&item)?),
        }
    }
    Ok(Reply::Array(items))
}

/// The beginning of the error reply for a value that a script has raised. [`failure`] adds the position.
pub(crate) fn raised(value: &Value) -> String {
    match value {
        Value::Table(table) => match table.raw_get::<Value>("err") {
            Ok(Value::String(text)) => text.to_string_lossy(),
            _ => "ERR unknown error".into(),
        },
        Value::Error(error) => text_of(error),
        Value::String(text) => format!("ERR {}", text.to_string_lossy()),
        other => format!("ERR {}", other.to_string().unwrap_or_default()),
    }
}

/// As [`raised`], for an error of the interpreter.
pub(crate) fn text_of(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => text_of(cause),
        // Without the Lua traceback, as in Redis.
        Error::RuntimeError(text) => {
            format!(
                "ERR {}",
                text.split("\nstack traceback:").next().unwrap_or_default()
            )
        }
        Error::MemoryError(_) => "ERR not enough memory".into(),
        other => match other.downcast_ref::<Raised>() {
            Some(Raised(text)) => text.clone(),
            None => format!("ERR {other}"),
        },
    }
}

/// Identifies the running script or function in error replies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScriptName<'a> {
    /// The SHA-1 of a script, or the name of a function.
    pub name: &'a str,
    /// `user_script` or `user_function`.
    pub source: &'static str,
    /// The code has only one line, so errors without a position are on line 1.
    pub only_line: bool,
}

/// The error reply of a script that has raised an error on line `at`.
pub(crate) fn failure(raised: &str, place: ScriptName<'_>, at: Option<usize>) -> Reply {
    let at = at.map_or_else(|| "?".to_owned(), |line: usize| line.to_string());
    let ScriptName { name, source, .. } = place;
    let text = format!("{raised} script: {name}, on @{source}:{at}.");
    Reply::Error(line(text.as_bytes()))
}
