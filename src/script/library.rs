//! Loads libraries (`FUNCTION LOAD`) and calls their functions (`FCALL`). Loading a library runs its code, which can hardly do anything but
//! register functions. Each call runs the code again, so calls can't share data through the library's variables.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mlua::{MultiValue, Table, Value};

use super::calls::Calls;
use super::convert::{ScriptName, argument, raise, text_of};
use super::engine::{Ended, Engine};
use super::{Budget, Ran, RunContext, shebang};
use quorate_base::Reply;
use quorate_base::bounds::FUNCTIONS_BYTES_MAX;
use quorate_machine::commands::Eval;
use quorate_machine::overlay::Overlay;
use quorate_machine::{Function, FunctionFlag, Library};

const SOURCE: &str = "user_function";

/// The functions that a library has registered so far, each with its Lua function.
#[derive(Default)]
struct Registered {
    functions: Vec<(Function, mlua::Function)>,
    /// The library's code has ended: further registrations are errors.
    closed: bool,
    bytes: usize,
}

/// Runs a library's code to find out which functions it registers.
///
/// # Errors
/// The error reply that Redis gives, or a timeout if `stop` was set meanwhile.
pub fn load(code: &Bytes, stop: &Arc<AtomicBool>) -> Result<Library, Reply> {
    let name = shebang::library_name(code)?;
    let engine = Engine::of_this_thread()?;
    let chunk = engine.compile(code, SOURCE);
    let chunk = chunk.map_err(|why| Reply::err(format!("ERR Error compiling function: {why}")))?;
    let registered = RefCell::default();
    let ended = engine
        .watch(stop, &Budget::unlimited())
        .and_then(|()| engine.load(&chunk, None, &registered, |_| Ok(Ok(Value::Nil))));
    let ended = engine.unwatch().and(ended);
    let failed = match ended {
        _ if stop.load(Ordering::Relaxed) => Some("ERR FUNCTION LOAD timeout".to_owned()),
        Ok(ended) => ended.err(),
        Err(error) => Some(text_of(&error)),
    };
    if let Some(why) = failed {
        return Err(Reply::err(format!("ERR Error registering functions: {why}")));
    }
    let registered = registered.into_inner().functions;
    let mut functions: Vec<Function> = registered.into_iter().map(|(function, _)| function).collect();
    if functions.is_empty() {
        return Err(Reply::err("ERR No functions registered"));
    }
    functions.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Library {
        name,
        code: code.clone(),
        functions,
    })
}

/// Calls the function `name`; see [`run`](super::run).
pub(crate) fn call(
    name: &[u8],
    eval: &Eval,
    view: &mut Overlay<'_>,
    around: &RunContext<'_>,
) -> Result<Ran, Reply> {
    let found = around.libraries.function(name);
    let (library, function) = found.ok_or_else(|| Reply::err("ERR Function not found"))?;
    if let Some(why) = eval.refuse {
        return Err(Reply::err(why));
    }
    let calls = RefCell::new(Calls::new(view, around, eval, Some(&function.flags))?);
    let engine = Engine::of_this_thread()?;
    // Can't collide with a script's SHA-1, which contains no space.
    let (cache_key, version) = (format!("library {}", library.name), around.libraries.version());
    let chunk = engine.cached(&cache_key, version, &library.code, SOURCE);
    let chunk = chunk.map_err(|why| Reply::err(format!("ERR Error compiling function: {why}")))?;
    let place = ScriptName {
        name: &function.name,
        source: SOURCE,
        only_line: false,
    };
    let run = |call| {
        let registered = RefCell::default();
        engine.load(&chunk, Some(call), &registered, |engine| {
            let (keys, args) = (engine.strings(&eval.names())?, engine.strings(&eval.args)?);
            let registered = registered.borrow();
            let mut all = registered.functions.iter();
            let callback = all.find(|(other, _)| other.name == function.name);
            let callback = callback.map(|(_, callback)| callback.clone());
            let callback = callback.ok_or_else(|| raise("ERR Function not found"))?;
            drop(registered);
            engine.guarded(&callback, (Some(keys), Some(args)))
        })
    };
    Ok(engine.run(calls, around, place, run))
}

impl Engine {
    /// Runs a library's code. If it succeeds, runs `then`, during which the registered functions can be called.
    fn load(
        &self,
        chunk: &mlua::Function,
        call: Option<mlua::Function>,
        registered: &RefCell<Registered>,
        then: impl FnOnce(&Engine) -> mlua::Result<Ended>,
    ) -> mlua::Result<Ended> {
        self.lua.scope(|scope| {
            let register =
                scope.create_function(|_, args: MultiValue| registered.borrow_mut().register(&args))?;
            let (environment, begin): (Table, mlua::Function) = self.library.call((call, register))?;
            chunk.set_environment(environment)?;
            let ended = self.guarded(chunk, (None, None))?;
            if ended.is_err() {
                return Ok(ended);
            }
            registered.borrow_mut().closed = true;
            begin.call::<()>(())?;
            then(self)
        })
    }
}

impl Registered {
    /// `redis.register_function(name, callback)`, or with one table of named arguments.
    fn register(&mut self, args: &MultiValue) -> mlua::Result<()> {
        if self.closed {
            return Err(raise(
                "ERR redis.register_function can only be called on FUNCTION LOAD command",
            ));
        }
        let args: Vec<&Value> = args.iter().collect();
        let (function, callback) = match args.as_slice() {
            [one] => named(one)?,
            [name, callback] => positional(name, callback)?,
            _ => return Err(raise("ERR wrong number of arguments to redis.register_function")),
        };
        super::shebang::check_name(&function.name).map_err(|why| raise(format!("ERR {why}")))?;
        if self
            .functions
            .iter()
            .any(|(other, _)| other.name == function.name)
        {
            return Err(raise("ERR Function already exists in the library"));
        }
        self.bytes += 64 + function.name.len() + function.description.as_ref().map_or(0, Bytes::len);
        if FUNCTIONS_BYTES_MAX.is_exceeded(self.bytes) {
            return Err(raise("ERR a library registers too much"));
        }
        self.functions.push((function, callback));
        Ok(())
    }
}

fn text(value: &Value) -> Option<String> {
    argument(value).map(|text| String::from_utf8_lossy(&text).into_owned())
}

/// Parses the arguments `name, callback`.
fn positional(name: &Value, callback: &Value) -> mlua::Result<(Function, mlua::Function)> {
    let name =
        text(name).ok_or_else(|| raise("ERR first argument to redis.register_function must be a string"))?;
    let Value::Function(callback) = callback else {
        return Err(raise(
            "ERR second argument to redis.register_function must be a function",
        ));
    };
    let function = Function {
        name,
        description: None,
        flags: BTreeSet::new(),
    };
    Ok((function, callback.clone()))
}

/// Parses a table of named arguments.
fn named(args: &Value) -> mlua::Result<(Function, mlua::Function)> {
    let Value::Table(args) = args else {
        return Err(raise(
            "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing \
             named arguments).",
        ));
    };
    let (mut name, mut description, mut callback, mut flags) = (None, None, None, BTreeSet::new());
    for pair in args.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let wrong = |what: &str| raise(format!("ERR {what}"));
        let key = text(&key)
            .ok_or_else(|| wrong("named argument key given to redis.register_function is not a string"))?;
        match key.to_ascii_lowercase().as_str() {
            "function_name" => {
                name = Some(text(&value).ok_or_else(|| {
                    wrong("function_name argument given to redis.register_function must be a string")
                })?);
            }
            "description" => {
                description = Some(argument(&value).ok_or_else(|| {
                    wrong("description argument given to redis.register_function must be a string")
                })?);
            }
            "callback" => match value {
                Value::Function(function) => callback = Some(function),
                _ => {
                    return Err(wrong(
                        "callback argument given to redis.register_function must be a function",
                    ));
                }
            },
            "flags" => match value {
                Value::Table(list) => flags = read_flags(&list)?,
                _ => {
                    return Err(wrong(
                        "flags argument to redis.register_function must be a table representing function flags",
                    ));
                }
            },
            _ => return Err(wrong("unknown argument given to redis.register_function")),
        }
    }
    let name = name.ok_or_else(|| raise("ERR redis.register_function must get a function name argument"))?;
    let callback =
        callback.ok_or_else(|| raise("ERR redis.register_function must get a callback argument"))?;
    let function = Function {
        name,
        description,
        flags,
    };
    Ok((function, callback))
}

fn read_flags(list: &Table) -> mlua::Result<BTreeSet<FunctionFlag>> {
    let mut flags = BTreeSet::new();
    for value in list.sequence_values::<Value>() {
        let name = text(&value?).unwrap_or_default();
        let mut all = FunctionFlag::ALL.into_iter();
        let flag = all.find(|flag| flag.name().eq_ignore_ascii_case(&name));
        flags.insert(flag.ok_or_else(|| raise("ERR unknown flag given"))?);
    }
    Ok(flags)
}
