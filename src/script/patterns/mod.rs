//! `string.find`, `match`, `gmatch`, `gfind` and `gsub` for scripts. They do the same as Lua's own, which are C code that can't be stopped
//! and that overflows the stack if a pattern has too many items.

mod items;
mod matcher;
mod replace;
mod steps;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, MultiValue, Table, Value};

use self::matcher::{Captured, Matcher, is_plain};
use self::steps::{Fault, Steps};
use super::convert::located;
use quorate_base::limits::SCRIPT_MEMORY_BYTES_MAX;

/// A function that tells whether the current run has to stop. `Engine::watch` sets it for each run.
pub(crate) type Stop = Rc<RefCell<Box<dyn Fn() -> bool>>>;

/// Replaces the functions in the table `string`.
pub(crate) fn functions(lua: &Lua, string: &Table, stop: &Stop) -> mlua::Result<()> {
    for (name, with_positions) in [("find", true), ("match", false)] {
        let stop = Rc::clone(stop);
        let function = lua.create_function(move |lua, args| {
            let call = Call::by_script(lua, args);
            find(call, &stop, with_positions)
        })?;
        string.set(name, function)?;
    }
    let own = Rc::clone(stop);
    let replace = lua.create_function(move |lua, args| gsub(Call::by_gsub(lua, args), &own))?;
    let own = Rc::clone(stop);
    let search = lua.create_function(move |lua, args| search(lua, &own, args))?;
    let refuse = lua.create_function(|lua, kind: String| -> mlua::Result<()> {
        Err(located(lua, &format!("invalid replacement value (a {kind})")))
    })?;
    // Named as `prelude.lua`, whose lines are never taken for the position of an error.
    let written_in_lua = lua.load(include_str!("functions.lua")).set_name("=prelude");
    let (matches, gsub): (Function, Function) = written_in_lua.call((replace, search, refuse))?;
    string.set("gsub", gsub)?;
    let gmatch = lua.create_function(move |lua, args| {
        let mut call = Call::by_script(lua, args);
        matches.call::<Function>((call.string(1)?, call.string(2)?))
    })?;
    string.set("gmatch", &gmatch)?;
    string.set("gfind", gmatch)
}

/// The arguments of a call.
struct Call<'a> {
    lua: &'a Lua,
    args: MultiValue,
    /// The level on the stack of the function that the script has called.
    level: usize,
    /// The function's name in errors if Lua doesn't know by which name it was called.
    unnamed: &'static str,
}

impl<'a> Call<'a> {
    fn by_script(lua: &'a Lua, args: MultiValue) -> Call<'a> {
        Call {
            lua,
            args,
            level: 0,
            unnamed: "?",
        }
    }

    /// A call by the function `gsub` of `functions.lua`.
    fn by_gsub(lua: &'a Lua, args: MultiValue) -> Call<'a> {
        Call {
            lua,
            args,
            level: 1,
            unnamed: "gsub",
        }
    }
}

impl Call<'_> {
    /// Takes an argument. The first one is at 1. `None` if there are fewer.
    fn take(&mut self, at: usize) -> Option<Value> {
        self.args.get_mut(at - 1).map(std::mem::take)
    }

    fn string(&mut self, at: usize) -> mlua::Result<LuaString> {
        match self.take(at) {
            Some(Value::String(text)) => Ok(text),
            Some(number @ (Value::Integer(_) | Value::Number(_))) => self.lua.unpack(number),
            other => Err(self.wrong_type(at, "string", other.as_ref())),
        }
    }

    fn integer(&mut self, at: usize, default: i64) -> mlua::Result<i64> {
        let value = self.take(at).unwrap_or_default();
        if value.is_nil() {
            return Ok(default);
        }
        let Some(number) = self.lua.coerce_number(value.clone())? else {
            return Err(self.wrong_type(at, "number", Some(&value)));
        };
        // On x86-64, C converts a number that is too large to the smallest integer.
        Ok(match number as i64 {
            i64::MAX => i64::MIN,
            integer => integer,
        })
    }

    fn wrong_type(&self, at: usize, wanted: &str, found: Option<&Value>) -> Error {
        let found = match found.map_or("no value", Value::type_name) {
            "lightuserdata" | "error" => "userdata",
            other => other,
        };
        self.refuse(at, &format!("{wanted} expected, got {found}"))
    }

    /// The error for a wrong argument, with the name by which the script has called the function. In a call such as `text:find(pattern)`,
    /// the text doesn't count as an argument.
    fn refuse(&self, at: usize, why: &str) -> Error {
        let called = self.lua.inspect_stack(self.level, |debug| {
            let names = debug.names();
            Some((names.name?.into_owned(), names.name_what == Some("method")))
        });
        let called = called.flatten();
        let (name, is_method) = called.unwrap_or_else(|| (self.unnamed.to_owned(), false));
        let text = match at - usize::from(is_method) {
            0 => format!("calling '{name}' on bad self ({why})"),
            at => format!("bad argument #{at} to '{name}' ({why})"),
        };
        located(self.lua, &text)
    }
}

/// `string.find`, or `string.match`, which returns no positions.
fn find(mut call: Call<'_>, stop: &Stop, with_positions: bool) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.string(1)?, call.string(2)?);
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = start(call.integer(3, 1)?, text.len());
    let asked = !matches!(call.take(4), None | Some(Value::Nil | Value::Boolean(false)));
    let (lua, stop) = (call.lua, stop.borrow());
    let mut steps = Steps::new(&**stop);
    if with_positions && (asked || is_plain(&pattern)) {
        let found = steps.search(&text, &pattern, from);
        let found = found.map_err(|fault| error(lua, fault))?;
        return Ok(found.map_or_else(nothing, |at| positions(&(at..at + pattern.len()))));
    }
    let mut matcher = Matcher::new(&text, &pattern, true, steps);
    let Some(found) = matcher.find(from).map_err(|fault| error(lua, fault))? else {
        return Ok(nothing());
    };
    if with_positions {
        let count = matcher.captured;
        return add_captures(lua, &matcher, &found, count, positions(&found));
    }
    let count = matcher.captured.max(1);
    add_captures(lua, &matcher, &found, count, MultiValue::new())
}

/// The index for a position in a text, as `string.find` reads it: from 1 on, or from -1 backwards.
fn start(position: i64, len: usize) -> usize {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let position = if position < 0 {
        position + len + 1
    } else {
        position
    };
    usize::try_from(position.saturating_sub(1).clamp(0, len)).unwrap_or(0)
}

/// `string.gsub`. If the replacement is a table or a function, `functions.lua` has to replace the matches. Then it returns the text, 0, the
/// pattern, and how many matches to replace.
fn gsub(mut call: Call<'_>, stop: &Stop) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.string(1)?, call.string(2)?);
    let by = call.take(3);
    let most = call.integer(4, i64::from(i32::MAX))?;
    // C keeps only the lowest 32 bits.
    let most = usize::try_from(most as i32).unwrap_or(0);
    let by = match by {
        Some(Value::String(by)) => by,
        Some(number @ (Value::Integer(_) | Value::Number(_))) => call.lua.unpack(number)?,
        Some(Value::Table(_) | Value::Function(_)) => {
            let is_anchored = pattern.as_bytes().starts_with(b"^");
            let most = if is_anchored { most.min(1) } else { most };
            let rest = [Value::Integer(0), Value::String(pattern), integer(most)];
            return Ok([Value::String(text)].into_iter().chain(rest).collect());
        }
        _ => return Err(call.refuse(3, "string/function/table expected")),
    };
    let (text, pattern, by) = (text.as_bytes(), pattern.as_bytes(), by.as_bytes());
    let (lua, stop) = (call.lua, stop.borrow());
    let mut matcher = Matcher::new(&text, &pattern, true, Steps::new(&**stop));
    let free = SCRIPT_MEMORY_BYTES_MAX.saturating_sub(lua.used_memory());
    let replaced = replace::replace(&mut matcher, &by, most, free);
    let (new, count) = replaced.map_err(|fault| error(lua, fault))?;
    let new = Value::String(lua.create_string(new)?);
    Ok([new, integer(count)].into_iter().collect())
}

/// Finds the next match for `functions.lua`. Returns its positions and captures, or nothing. `by` is the replacement; `gmatch` has none.
fn search(
    lua: &Lua,
    stop: &Stop,
    (text, pattern, from, by): (LuaString, LuaString, usize, Value),
) -> mlua::Result<MultiValue> {
    let (text, pattern, stop) = (text.as_bytes(), pattern.as_bytes(), stop.borrow());
    let mut matcher = Matcher::new(&text, &pattern, !by.is_nil(), Steps::new(&**stop));
    let Some(found) = matcher.find(from).map_err(|fault| error(lua, fault))? else {
        return Ok(MultiValue::new());
    };
    // A table is indexed with the first capture. It doesn't matter if others are unfinished.
    let count = if by.is_table() { 1 } else { matcher.captured.max(1) };
    add_captures(lua, &matcher, &found, count, positions(&found))
}

fn nothing() -> MultiValue {
    [Value::Nil].into_iter().collect()
}

fn integer(number: usize) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// The positions of the first and the last byte.
fn positions(found: &Range<usize>) -> MultiValue {
    [found.start + 1, found.end].into_iter().map(integer).collect()
}

/// Appends the first `count` captures to `results`.
fn add_captures(
    lua: &Lua,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    count: usize,
    mut results: MultiValue,
) -> mlua::Result<MultiValue> {
    for index in 0..count {
        let captured = matcher.capture(index, found);
        results.push_back(match captured.map_err(|fault| error(lua, fault))? {
            Captured::Position(at) => integer(at),
            Captured::Text(text) => Value::String(lua.create_string(text)?),
        });
    }
    Ok(results)
}

fn error(lua: &Lua, fault: Fault) -> Error {
    match fault {
        Fault::Stopped => Error::runtime("stopped while matching a pattern"),
        Fault::TooLong => Error::MemoryError("not enough memory".to_owned()),
        Fault::Wrong(why) => located(lua, why),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use mlua::{Lua, Table};

    use super::{Stop, functions};

    fn lua(stop: bool) -> Lua {
        let lua = Lua::new();
        let string: Table = lua.globals().get("string").unwrap();
        let stop: Stop = Rc::new(RefCell::new(Box::new(move || stop)));
        functions(&lua, &string, &stop).unwrap();
        lua
    }

    #[test]
    fn functions_return_what_luas_own_do() {
        let lua = lua(false);
        // The results are those of Lua 5.1.5.
        for (call, wanted) in [
            ("('a.b'):find('.', 2, true)", "2 2"),
            ("('a.b'):find('(%a)$')", "3 3 b"),
            ("('abc'):find('c', 1e300)", "3 3"),
            ("('abc'):find('', 9)", "4 3"),
            ("('abc'):match('%a', -2)", "b"),
            ("('121'):rep(2):gsub(1, 0)", "020020 4"),
            ("('aa'):gsub('a', 'b', math.huge)", "aa 0"),
            ("('abc'):gsub('%a', {a = 1, b = false})", "1bc 3"),
            ("('abc'):gsub('^%a', string.upper)", "Abc 1"),
            ("('abc'):gsub('()', function(at) return at end)", "1a2b3c4 4"),
            ("(' '):rep(9999):gsub(' ', function() return '' end)", " 9999"),
            ("('^a^a'):gmatch('^(a)')()", "a"),
            (
                "pcall(function() return ('a'):find() end)",
                "#1 to 'find' (string expected, got no value)",
            ),
            (
                "pcall(function() local f = string.match f('a', {}) end)",
                "#2 to 'f' (string expected, got table)",
            ),
            (
                "pcall(function() local _ = ('a'):gsub('a') end)",
                "#2 to 'gsub' (string/function/table expected)",
            ),
            (
                "pcall(function() ('a'):gsub('a', function() return {} end) end)",
                "invalid replacement value (a table)",
            ),
            (
                "pcall(function() ('a'):gsub('a', function() error('x', 2) end) end)",
                "false x",
            ),
        ] {
            let code = format!(
                "local all = {{{call}}} for at, value in ipairs(all) do all[at] = tostring(value) end return table.concat(all, ' ')"
            );
            let result: String = lua.load(code).eval().unwrap();
            assert!(result.contains(wanted), "{call}: {result}");
        }
    }

    #[test]
    fn all_functions_can_be_stopped() {
        let lua = lua(true);
        for call in [
            "find(endless)",
            "match(endless)",
            "gmatch(endless)()",
            "gsub(endless, '')",
            "gsub(endless, {})",
        ] {
            let code = format!("local endless = '.-.-.-b' return ('a'):rep(100000):{call}");
            let ended: mlua::Result<()> = lua.load(code).exec();
            let why = ended.unwrap_err().to_string();
            assert!(why.contains("stopped while matching"), "{call}: {why}");
        }
    }
}
