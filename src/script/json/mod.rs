//! The library `cjson` for scripts, compatible with lua-cjson 2.1.0 in Redis: results, settings and error messages.

mod decode;
mod encode;
mod settings;

use std::cell::RefCell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use super::convert::{bad_argument, expected, string_of};
use super::memory::converting;
pub(crate) use settings::Settings;

/// Maximum nesting, whatever depth a script sets. Encoder and decoder are recursive, so a deeper value could overflow the thread's stack.
const DEPTH_MAX: i32 = 1000;

/// Creates the library's table. Its functions use and change `settings`.
pub(crate) fn library(lua: &Lua, settings: &Rc<RefCell<Settings>>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let own = Rc::clone(settings);
    let encode = lua.create_function(move |lua, args: MultiValue| {
        let value = only(lua, "encode", &args)?;
        let text = encode::encode(lua, *own.borrow(), value)?;
        lua.create_string(text)
    })?;
    library.set("encode", encode)?;
    let own = Rc::clone(settings);
    let decode = lua.create_function(move |lua, args: MultiValue| {
        let value = only(lua, "decode", &args)?;
        let Some(text) = string_of(value) else {
            return Err(bad_argument(lua, "decode", 1, &expected("string", Some(value))));
        };
        converting(lua, text.len(), || decode::decode(lua, *own.borrow(), &text))
    })?;
    library.set("decode", decode)?;
    settings::functions(lua, &library, settings)?;
    let new = lua.create_function(|lua, ()| self::library(lua, &Rc::default()))?;
    library.set("new", new)?;
    library.set("null", Value::NULL)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    Ok(library)
}

/// The only argument of a function.
fn only<'a>(lua: &Lua, function: &str, args: &'a MultiValue) -> mlua::Result<&'a Value> {
    match (args.front(), args.len()) {
        (Some(value), 1) => Ok(value),
        _ => Err(bad_argument(lua, function, 1, "expected 1 argument")),
    }
}
