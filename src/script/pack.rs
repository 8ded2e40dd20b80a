//! The library `cmsgpack` for scripts: MessagePack, encoded by `rmpv`, with the rules of lua-cmsgpack for tables and numbers.

use std::io::Cursor;

use mlua::{Error, Lua, LuaString, MultiValue, Table, Value};
use rmpv::Value as Packed;

use super::convert::{located, string_item, value_item};
use super::memory::{Room, converting};

/// Maximum nesting of tables. Deeper ones are packed as nil.
const DEPTH_MAX: usize = 16;

/// Creates the library's table.
pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let pack = lua.create_function(|lua, values: MultiValue| {
        let (mut bytes, room) = (Vec::new(), Room::of(lua));
        for value in &values {
            let packed = to_packed(value, 0, &room)?;
            rmpv::encode::write_value(&mut bytes, &packed).map_err(Error::external)?;
        }
        lua.create_string(bytes)
    })?;
    library.set("pack", pack)?;
    let unpack = lua.create_function(|lua, bytes: LuaString| unpack(lua, &bytes, None, 0))?;
    library.set("unpack", unpack)?;
    let one = lua.create_function(|lua, (bytes, offset): (LuaString, Option<i64>)| {
        self::unpack(lua, &bytes, Some(1), offset.unwrap_or(0))
    })?;
    library.set("unpack_one", one)?;
    let some = lua.create_function(|lua, (bytes, limit, offset): (LuaString, i64, Option<i64>)| {
        self::unpack(lua, &bytes, Some(limit), offset.unwrap_or(0))
    })?;
    library.set("unpack_limit", some)?;
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

/// Unpacks up to `limit` values, starting at byte `offset`. With a limit, the first result is the offset of the next value, or -1 at the
/// end.
fn unpack(lua: &Lua, bytes: &LuaString, limit: Option<i64>, offset: i64) -> mlua::Result<MultiValue> {
    let bytes = bytes.as_bytes();
    let wrong = |limit: i64| limit < 0 || offset < 0;
    if limit.is_some_and(wrong) {
        // Redis's message gives the length of the input as the limit.
        let why = format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            bytes.len()
        );
        return Err(located(lua, &why));
    }
    let start = usize::try_from(offset).ok().and_then(|start| bytes.get(start..));
    let Some(from) = start else {
        let why = format!("Start offset {offset} greater than input length {}.", bytes.len());
        return Err(located(lua, &why));
    };
    let mut rest = Cursor::new(from);
    let left = |rest: &Cursor<&[u8]>| from.len() - usize::try_from(rest.position()).unwrap_or(usize::MAX);
    let mut values = MultiValue::new();
    let most = limit
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX);
    while left(&rest) > 0 && values.len() < most {
        let packed = rmpv::decode::read_value(&mut rest);
        let packed = packed.map_err(|_| located(lua, "Missing bytes in input."))?;
        values.push_back(converting(lua, from.len(), || from_packed(lua, &packed))?);
    }
    if limit.is_some() {
        let next = match left(&rest) {
            0 => -1,
            left => i64::try_from(bytes.len() - left).unwrap_or(i64::MAX),
        };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

#[expect(clippy::cast_possible_truncation, reason = "checked to lose nothing")]
/// Packs a number as an integer if it is one, else as the shortest float that loses nothing.
fn of_number(number: f64) -> Packed {
    if number.fract() == 0.0 && number.abs() < 9.2e18 {
        return Packed::from(number as i64);
    }
    let short = number as f32;
    if f64::from(short).to_bits() == number.to_bits() {
        return Packed::F32(short);
    }
    Packed::F64(number)
}

fn to_packed(value: &Value, depth: usize, room: &Room) -> mlua::Result<Packed> {
    room.take(value.as_string().map_or(0, |text| text.as_bytes().len()))?;
    Ok(match value {
        Value::Boolean(yes) => Packed::Boolean(*yes),
        Value::Integer(number) => Packed::from(*number),
        Value::Number(number) => of_number(*number),
        Value::String(text) => match std::str::from_utf8(&text.as_bytes()) {
            Ok(text) => Packed::from(text),
            Err(_) => Packed::Binary(text.as_bytes().to_vec()),
        },
        Value::Table(_) if depth >= DEPTH_MAX => Packed::Nil,
        Value::Table(table) => of_table(table, depth, room)?,
        _ => Packed::Nil,
    })
}

/// Packs a table as an array if its keys are 1, 2, 3, …, else as a map.
fn of_table(table: &Table, depth: usize, room: &Room) -> mlua::Result<Packed> {
    let len = table.raw_len();
    if len == table.pairs::<Value, Value>().count() {
        let items = (1..=len).map(|at| to_packed(&table.raw_get::<Value>(at)?, depth + 1, room));
        return items.collect::<mlua::Result<_>>().map(Packed::Array);
    }
    let pairs = table.pairs::<Value, Value>().map(|pair| {
        let (key, value) = pair?;
        Ok((
            to_packed(&key, depth + 1, room)?,
            to_packed(&value, depth + 1, room)?,
        ))
    });
    pairs.collect::<mlua::Result<_>>().map(Packed::Map)
}

fn from_packed(lua: &Lua, packed: &Packed) -> mlua::Result<Value> {
    Ok(match packed {
        Packed::Nil | Packed::Ext(..) => Value::Nil,
        Packed::Boolean(yes) => Value::Boolean(*yes),
        Packed::Integer(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Packed::F32(number) => Value::Number(f64::from(*number)),
        Packed::F64(number) => Value::Number(*number),
        Packed::String(text) => Value::String(lua.create_string(text.as_bytes())?),
        Packed::Binary(bytes) => Value::String(lua.create_string(bytes)?),
        Packed::Array(items) => {
            let items = items.iter().map(|item| match item {
                Packed::String(text) => string_item(lua, text.as_bytes()),
                other => value_item(from_packed(lua, other)),
            });
            Value::Table(lua.create_sequence_from(items)?)
        }
        Packed::Map(pairs) => {
            let table = lua.create_table()?;
            for (key, value) in pairs {
                table.raw_set(from_packed(lua, key)?, from_packed(lua, value)?)?;
            }
            Value::Table(table)
        }
    })
}
