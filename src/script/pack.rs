//! The library `cmsgpack` for scripts: MessagePack, encoded by `rmp` and decoded by `rmpv`, with the rules of lua-cmsgpack for tables and numbers.

use mlua::{Error, Lua, LuaString, MultiValue, Table, Value};
use rmp::encode::{self, ByteBuf};
use rmpv::ValueRef as Packed;

use super::convert::{located, string_item, value_item};
use super::memory::{Room, converting};

/// Maximum nesting of tables. Deeper ones are packed as nil.
const DEPTH_MAX: usize = 16;

/// Creates the library's table.
pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let all = lua.create_function(|lua, values: MultiValue| {
        let (mut bytes, room) = (ByteBuf::new(), Room::of(lua));
        for value in &values {
            pack(value, 0, &room, &mut bytes)?;
        }
        lua.create_string(bytes.as_slice())
    })?;
    library.set("pack", all)?;
    let unpack = lua.create_function(|lua, bytes: LuaString| unpack(lua, &bytes, None, 0))?;
    library.set("unpack", unpack)?;
    let one = lua.create_function(|lua, (bytes, offset): (LuaString, Option<i64>)| {
        self::unpack(lua, &bytes, Some(1), offset.unwrap_or(0))
    })?;
    library.set("unpack_one", one)?;
    let some = lua.create_function(|lua, (bytes, limit, offset): (LuaString, i64, Option<i64>)| {
        let offset = offset.unwrap_or(0);
        // In lua-cmsgpack, two zeros stand for all values.
        self::unpack(lua, &bytes, (limit != 0 || offset != 0).then_some(limit), offset)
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
    let mut rest = from;
    let mut values = MultiValue::new();
    let most = limit
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX);
    while !rest.is_empty() && values.len() < most {
        let packed = rmpv::decode::read_value_ref(&mut rest);
        let packed = packed.map_err(|_| located(lua, "Missing bytes in input."))?;
        values.push_back(converting(lua, from.len(), || from_packed(lua, &packed))?);
    }
    if limit.is_some() {
        let next = match rest.len() {
            0 => -1,
            left => i64::try_from(bytes.len() - left).unwrap_or(i64::MAX),
        };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

/// Packs a number as an integer if it is one, else as the shortest float that loses nothing.
fn pack_number(number: f64, out: &mut ByteBuf) -> mlua::Result<()> {
    let short = number as f32;
    let written = if number.fract() == 0.0 && number.abs() < 9.2e18 {
        encode::write_sint(out, number as i64).map(drop)
    } else if f64::from(short).to_bits() == number.to_bits() {
        encode::write_f32(out, short)
    } else {
        encode::write_f64(out, number)
    };
    written.map_err(Error::external)
}

fn pack(value: &Value, depth: usize, room: &Room<'_>, out: &mut ByteBuf) -> mlua::Result<()> {
    room.take(value.as_string().map_or(0, |text| text.as_bytes().len()))?;
    match value {
        Value::Boolean(yes) => encode::write_bool(out, *yes).map_err(Error::external),
        Value::Integer(number) => encode::write_sint(out, *number)
            .map(drop)
            .map_err(Error::external),
        Value::Number(number) => pack_number(*number, out),
        // Also if it isn't UTF-8, since Redis can't unpack MessagePack's binary type.
        Value::String(text) => {
            let text = text.as_bytes();
            encode::write_str_len(out, text.len() as u32).map_err(Error::external)?;
            out.as_mut_vec().extend_from_slice(&text);
            Ok(())
        }
        Value::Table(table) if depth < DEPTH_MAX => pack_table(table, depth + 1, room, out),
        _ => encode::write_nil(out).map_err(Error::external),
    }
}

/// Packs a table as an array if its keys are 1, 2, 3, …, else as a map. Lua's length can't tell that of a table with holes.
fn pack_table(table: &Table, depth: usize, room: &Room<'_>, out: &mut ByteBuf) -> mlua::Result<()> {
    let (mut len, mut highest) = (0_u32, Some(0));
    table.for_each(|key: Value, _: Value| {
        let index = key.as_integer().filter(|&index| index > 0);
        (len, highest) = (
            len + 1,
            highest.zip(index).map(|(highest, index)| index.max(highest)),
        );
        Ok(())
    })?;
    if highest == Some(len.into()) {
        encode::write_array_len(out, len).map_err(Error::external)?;
        return (1..=len).try_for_each(|at| pack(&table.raw_get(at)?, depth, room, out));
    }
    encode::write_map_len(out, len).map_err(Error::external)?;
    table.for_each(|key: Value, value: Value| {
        pack(&key, depth, room, out)?;
        pack(&value, depth, room, out)
    })
}

fn from_packed(lua: &Lua, packed: &Packed<'_>) -> mlua::Result<Value> {
    Ok(match packed {
        Packed::Nil => Value::Nil,
        Packed::Ext(..) => return Err(located(lua, "Bad data format in input.")),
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
