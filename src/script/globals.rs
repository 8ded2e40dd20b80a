//! Creates the global table `redis` for scripts, for functions, and for libraries while they are being loaded. It has everything that
//! doesn't depend on the current run; `prelude.lua` adds `redis.call` and `redis.pcall`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Function, Lua, MultiValue, Table, Value};

use super::calls::knows;
use super::convert::{argument, error_table, number, raise, string_of};
use super::sha1_hex;
use quorate_base::REDIS_VERSION;
use quorate_machine::commands::Guard;

/// What the client of the current run may do, for `redis.acl_check_cmd`. `None`: everything.
pub(crate) type Rights = Rc<RefCell<Option<Guard>>>;

/// The three variants of the table.
pub(crate) struct Tables {
    /// For libraries while they are being loaded.
    pub loading: Table,
    pub functions: Table,
    pub scripts: Table,
}

impl Tables {
    pub(crate) fn new(lua: &Lua, rights: &Rights, resp3: &Rc<Cell<bool>>) -> mlua::Result<Tables> {
        let (loading, functions, scripts) = (lua.create_table()?, lua.create_table()?, lua.create_table()?);
        for table in [&loading, &functions, &scripts] {
            for_all(lua, table)?;
        }
        for table in [&functions, &scripts] {
            while_running(lua, table)?;
            table.set("acl_check_cmd", checking(lua, rights)?)?;
            table.set("setresp", set_resp(lua, Rc::clone(resp3))?)?;
        }
        // Without effect: effects are always replicated, never the script itself, and there is no debugger.
        scripts.set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
        scripts.set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
        scripts.set("debug", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
        Ok(Tables {
            loading,
            functions,
            scripts,
        })
    }
}

/// `redis.setresp(version)`.
fn set_resp(lua: &Lua, resp3: Rc<Cell<bool>>) -> mlua::Result<Function> {
    lua.create_function(move |_, args: MultiValue| {
        if args.len() != 1 {
            return Err(raise("ERR redis.setresp() requires one argument."));
        }
        resp3.set(match args.front().and_then(argument).as_deref() {
            Some(b"2") => false,
            Some(b"3") => true,
            _ => return Err(raise("ERR RESP version must be 2 or 3.")),
        });
        Ok(())
    })
}

/// Adds logging and the version of Redis, which all variants have.
fn for_all(lua: &Lua, redis: &Table) -> mlua::Result<()> {
    let log = lua.create_function(|_, args: MultiValue| {
        if args.len() < 2 {
            return Err(raise("ERR redis.log() requires two arguments or more."));
        }
        let level = args.front().and_then(number);
        let level = level.ok_or_else(|| raise("ERR First argument must be a number (log level)."))?;
        if !(0.0..4.0).contains(&level) {
            return Err(raise("ERR Invalid debug level."));
        }
        let parts = args.iter().skip(1).filter_map(string_of);
        let parts: Vec<String> = parts
            .map(|part| String::from_utf8_lossy(&part).into_owned())
            .collect();
        tracing::debug!(level, "script log: {}", parts.join(" "));
        Ok(())
    })?;
    redis.set("log", log)?;
    for (level, name) in (0..).zip(["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"]) {
        redis.set(name, level)?;
    }
    redis.set("REDIS_VERSION", REDIS_VERSION)?;
    redis.set("REDIS_VERSION_NUM", 0x0007_0400)
}

/// Adds the functions that scripts and functions have, but libraries don't have while they are being loaded.
fn while_running(lua: &Lua, redis: &Table) -> mlua::Result<()> {
    let text = |args: &MultiValue| match (args.len(), args.front()) {
        (1, Some(Value::String(text))) => Some(text.as_bytes().to_vec()),
        _ => None,
    };
    let wrong = |lua: &Lua| error_table(lua, b"ERR wrong number or type of arguments");
    let status = move |lua: &Lua, args: MultiValue| {
        let Some(text) = text(&args) else {
            return wrong(lua);
        };
        let table = lua.create_table()?;
        table.set("ok", lua.create_string(text)?)?;
        Ok(table)
    };
    redis.set("status_reply", lua.create_function(status)?)?;
    let error = move |lua: &Lua, args: MultiValue| match text(&args) {
        Some(text) => error_table(lua, &with_code(&text)),
        None => wrong(lua),
    };
    redis.set("error_reply", lua.create_function(error)?)?;
    let sha = lua.create_function(|_, args: MultiValue| match (args.len(), args.front()) {
        (1, Some(value)) => Ok(sha1_hex(&string_of(value).unwrap_or_default())),
        _ => Err(raise("ERR wrong number of arguments")),
    })?;
    redis.set("sha1hex", sha)?;
    let replicate = lua.create_function(|_, args: MultiValue| {
        if args.len() != 1 {
            return Err(raise("ERR redis.set_repl() requires two arguments."));
        }
        // The flags are checked but have no effect: all writes are replicated.
        let flags = args.front().and_then(number).unwrap_or_default();
        if !(0.0..4.0).contains(&flags) {
            return Err(raise(
                "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
            ));
        }
        Ok(())
    })?;
    redis.set("set_repl", replicate)?;
    for (name, value) in [
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ] {
        redis.set(name, value)?;
    }
    Ok(())
}

/// `redis.acl_check_cmd(command, …)`: whether the client may run a command.
fn checking(lua: &Lua, rights: &Rights) -> mlua::Result<Function> {
    let rights = Rc::clone(rights);
    lua.create_function(move |_, args: MultiValue| {
        let request: Option<Vec<Bytes>> = args.iter().map(argument).collect();
        let request = request
            .ok_or_else(|| raise("ERR Lua redis lib command arguments must be strings or integers"))?;
        let name = request.first();
        let name =
            name.ok_or_else(|| raise("ERR Please specify at least one argument for this redis lib call"))?;
        if !knows(name) {
            return Err(raise("ERR Invalid command passed to redis.acl_check_cmd()"));
        }
        let guard = rights.borrow();
        Ok(guard.as_ref().is_none_or(|guard| guard.allows(&request)))
    })
}

/// Normalizes the text of `redis.error_reply` as Redis does: removes a leading `-` and trailing line breaks, and puts `ERR` before a text
/// without a space.
fn with_code(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
    let text = &text[..end.map_or(0, |end| end + 1)];
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    [code, text].concat()
}
