//! The settings of `cjson` and the functions that change them, such as `cjson.encode_max_depth(20)`. Each function returns the current
//! value; without an argument it changes nothing.

use std::cell::RefCell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use crate::convert::{argument, bad_argument, expected, number};

/// The settings of one run of a script, or of one `cjson.new()`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    /// True: sparse arrays become objects. False: they raise an error.
    pub sparse_convert: bool,
    /// An array is sparse if its largest index is greater than `sparse_safe` and than `sparse_ratio` times its number of items. With a
    /// ratio of 0, no array is sparse.
    pub sparse_ratio: i32,
    pub sparse_safe: i32,
    pub encode_depth: i32,
    pub decode_depth: i32,
    /// Significant digits of encoded numbers.
    pub precision: i32,
    /// Without effect: there is no buffer. Scripts can read the value that they have set.
    keep_buffer: bool,
    pub encode_invalid: Invalid,
    /// Whether `decode` accepts NaN, infinities, hexadecimal numbers and leading zeros.
    pub decode_invalid: bool,
}

/// How `encode` treats NaN and infinities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Invalid {
    /// It raises an error.
    Refused,
    /// It writes them as `nan` and `inf`, which isn't JSON.
    Written,
    /// It writes `null`.
    Null,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            keep_buffer: true,
            encode_invalid: Invalid::Refused,
            decode_invalid: true,
        }
    }
}

/// The arguments of one call.
struct Args<'a> {
    lua: &'a Lua,
    function: &'static str,
    given: &'a MultiValue,
}

impl Args<'_> {
    fn get(&self, at: usize) -> Option<&Value> {
        self.given.get(at).filter(|value| !value.is_nil())
    }

    /// Sets `setting` to the argument at index `at`, if there is one. It must be from `least` to `most`.
    fn integer(&self, at: usize, setting: &mut i32, least: i32, most: i32) -> mlua::Result<()> {
        let Some(value) = self.get(at) else { return Ok(()) };
        let Some(wanted) = number(value) else {
            let why = expected("number", Some(value));
            return Err(bad_argument(self.lua, self.function, at + 1, &why));
        };
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the fraction is cut off, as in Lua"
        )]
        let wanted = wanted as i64;
        match i32::try_from(wanted) {
            Ok(wanted) if (least..=most).contains(&wanted) => *setting = wanted,
            _ => {
                // As in lua-cjson, the message always names the first argument.
                let why = format!("expected integer between {least} and {most}");
                return Err(bad_argument(self.lua, self.function, 1, &why));
            }
        }
        Ok(())
    }

    /// The index in `options` of the first argument. `false` means 0 and `true` means 1. `None`: there is no argument.
    fn option(&self, options: &[&str]) -> mlua::Result<Option<usize>> {
        let Some(value) = self.get(0) else { return Ok(None) };
        if let Value::Boolean(on) = value {
            return Ok(Some(usize::from(*on)));
        }
        let refused = |why: &str| bad_argument(self.lua, self.function, 1, why);
        let Some(name) = argument(value) else {
            return Err(refused(&expected("string", Some(value))));
        };
        let place = options
            .iter()
            .position(|option| option.as_bytes() == name.as_ref());
        let unknown = || refused(&format!("invalid option '{}'", String::from_utf8_lossy(&name)));
        place.map(Some).ok_or_else(unknown)
    }

    /// Sets `setting` to the first argument: `on`, `off`, or a boolean.
    fn truth(&self, setting: &mut bool) -> mlua::Result<()> {
        if let Some(place) = self.option(&["off", "on"])? {
            *setting = place == 1;
        }
        Ok(())
    }
}

/// Adds the functions to the library, one for each setting.
pub(crate) fn functions(lua: &Lua, library: &Table, settings: &Rc<RefCell<Settings>>) -> mlua::Result<()> {
    type Set = fn(&Args<'_>, &mut Settings, &Lua) -> mlua::Result<MultiValue>;
    let add = |name: &'static str, most: usize, set: Set| {
        let settings = Rc::clone(settings);
        let function = lua.create_function(move |lua, args: MultiValue| {
            if args.len() > most {
                return Err(bad_argument(lua, name, most + 1, "found too many arguments"));
            }
            let args = Args {
                lua,
                function: name,
                given: &args,
            };
            set(&args, &mut settings.borrow_mut(), lua)
        })?;
        library.set(name, function)
    };
    add("encode_sparse_array", 3, |args, now, _| {
        args.truth(&mut now.sparse_convert)?;
        args.integer(1, &mut now.sparse_ratio, 0, i32::MAX)?;
        args.integer(2, &mut now.sparse_safe, 0, i32::MAX)?;
        let numbers = [now.sparse_ratio, now.sparse_safe].map(|n| Value::Integer(n.into()));
        Ok([Value::Boolean(now.sparse_convert)]
            .into_iter()
            .chain(numbers)
            .collect())
    })?;
    add("encode_max_depth", 1, |args, now, _| {
        args.integer(0, &mut now.encode_depth, 1, i32::MAX)?;
        Ok(one(Value::Integer(now.encode_depth.into())))
    })?;
    add("decode_max_depth", 1, |args, now, _| {
        args.integer(0, &mut now.decode_depth, 1, i32::MAX)?;
        Ok(one(Value::Integer(now.decode_depth.into())))
    })?;
    add("encode_number_precision", 1, |args, now, _| {
        args.integer(0, &mut now.precision, 1, 14)?;
        Ok(one(Value::Integer(now.precision.into())))
    })?;
    add("encode_keep_buffer", 1, |args, now, _| {
        args.truth(&mut now.keep_buffer)?;
        Ok(one(Value::Boolean(now.keep_buffer)))
    })?;
    add("encode_invalid_numbers", 1, |args, now, lua| {
        if let Some(place) = args.option(&["off", "on", "null"])? {
            now.encode_invalid = [Invalid::Refused, Invalid::Written, Invalid::Null][place];
        }
        Ok(one(match now.encode_invalid {
            Invalid::Null => Value::String(lua.create_string("null")?),
            other => Value::Boolean(other == Invalid::Written),
        }))
    })?;
    add("decode_invalid_numbers", 1, |args, now, _| {
        args.truth(&mut now.decode_invalid)?;
        Ok(one(Value::Boolean(now.decode_invalid)))
    })
}

fn one(value: Value) -> MultiValue {
    std::iter::once(value).collect()
}
