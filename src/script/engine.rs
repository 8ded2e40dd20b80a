//! The Lua interpreter. Each thread that runs scripts has one and reuses it, with the compiled scripts; brief runs have another.
//! `prelude.lua` gives each run a fresh environment.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mlua::{
    Error, Function, HookTriggers, LightUserData, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState,
};

use super::calls::Calls;
use super::convert::{
    ScriptName, failure, from_reply, raise, raised, string_item, text_of, thrown, to_reply,
};
use super::globals::{Rights, Tables};
use super::memory::{self, Room, converting};
use super::random::{self, Random};
use super::stopping::{end, look};
use super::{Budget, Left, Ran, RunContext, bits, json, pack, patterns, shebang, structs};
use quorate_base::Reply;
use quorate_base::bounds::SCRIPTS_COMPILED_MAX;
use quorate_machine::commands::Eval;
use quorate_machine::overlay::Overlay;

/// Lua instructions between two checks whether the script has to stop. One of them may create and hash a long string.
const LOOK_EVERY: u32 = 1000;
/// What the steps of a pattern or a conversion between two checks count for.
const PATTERN_INSTRUCTIONS: u32 = 10_000;
/// The same for a [brief](Budget::brief) run.
const LOOK_OFTEN: u32 = 100;

/// If the interpreter uses more bytes than this after a run, garbage is collected at once.
const COLLECT_BYTES: usize = 8 << 20;

/// Maximum number of stack frames that are searched for the position of an error.
const FRAMES_MAX: usize = 16;

/// Functions of Lua's base library that scripts may use unchanged. `prelude.lua` adds wrappers of some others.
const BASE: &[&str] = &[
    "assert",
    "collectgarbage",
    "error",
    "gcinfo",
    "getmetatable",
    "ipairs",
    "next",
    "pairs",
    "rawequal",
    "rawget",
    "select",
    "setmetatable",
    "tonumber",
    "tostring",
    "type",
    "unpack",
    "_VERSION",
];

pub(crate) struct Engine {
    pub lua: Lua,
    /// `script` of `prelude.lua`: runs a script in its environment, and catches its error.
    script: Function,
    /// `library` of `prelude.lua`: creates the environment of a library.
    pub library: Function,
    /// `run` of `prelude.lua`: calls a function and catches its error.
    guard: Function,
    /// The line of the last error that [`Engine::guarded`] has caught.
    line: Rc<Cell<Option<usize>>>,
    /// Whether the script of the current run has caught an error.
    has_caught: Rc<Cell<bool>>,
    /// The settings of `cjson`, reset before each run.
    json: Rc<RefCell<json::Settings>>,
    random: Rc<Cell<Random>>,
    rights: Rights,
    /// Whether the script has chosen RESP3 replies with `redis.setresp`.
    resp3: Rc<Cell<bool>>,
    /// Tells the pattern functions and [`look`] whether the run has to stop.
    stop: patterns::Stop,
    /// Compiled scripts and libraries with their versions. The key is a script's SHA-1, or `library <name>`.
    compiled: RefCell<BTreeMap<String, (u64, Function)>>,
}

thread_local! {
    static ENGINE: RefCell<Option<Rc<Engine>>> = const { RefCell::new(None) };
    /// The interpreter for [brief](Budget::brief) runs.
    static BRIEF: RefCell<Option<Rc<Engine>>> = const { RefCell::new(None) };
}

/// As the first argument of `redis.call`, it makes that `redis.pcall`. Only `prelude.lua` has it. A second function would have to be created
/// for each run, which costs as much as a short script.
const PROTECTED: LightUserData = LightUserData(std::ptr::without_provenance_mut(1));

/// The result of [`Engine::guarded`]: the returned value, or the beginning of an error reply.
pub(crate) type Ended = Result<Value, String>;

impl Engine {
    fn new(is_brief: bool) -> mlua::Result<Engine> {
        let lua = Lua::new_with(
            StdLib::TABLE | StdLib::STRING | StdLib::MATH,
            LuaOptions::default(),
        )?;
        memory::limit(&lua)?;
        let (globals, shared) = (lua.globals(), base(&lua)?);
        let (json, random) = (Rc::default(), Rc::new(Cell::new(Random::at(0))));
        let libraries = libraries(&lua, &json, &random)?;
        if is_brief {
            lua.set_app_data(memory::Brief);
            let brief = lua.load(include_str!("brief.lua")).set_name("=prelude");
            brief.call::<()>((&libraries, globals.get::<Table>("coroutine")?))?;
        }
        let stop: patterns::Stop = Rc::new(RefCell::new(Box::new(|| false)));
        lua.set_app_data(Rc::clone(&stop));
        let look = lua.create_function(|lua, ()| look(lua))?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let has_caught = Rc::<Cell<bool>>::default();
        let caught = Rc::clone(&has_caught);
        let thrown = lua.create_function(move |lua, value| {
            caught.set(true);
            thrown(lua, value)
        })?;
        let place = lua.create_function(|lua, ()| {
            Ok(innermost(lua).map_or_else(String::new, |(source, line)| format!("{source}:{line}: ")))
        })?;
        let line = Rc::<Cell<Option<usize>>>::default();
        let noted = Rc::clone(&line);
        let note = lua.create_function(move |lua, ()| {
            noted.set(innermost(lua).map(|(_, line)| line));
            Ok(())
        })?;
        let (rights, resp3) = (Rights::default(), Rc::default());
        let redis = Tables::new(&lua, &rights, &resp3)?;
        let (script, library, guard) = prelude.call((
            shared,
            libraries,
            thrown,
            place,
            note,
            look,
            redis.scripts,
            redis.functions,
            redis.loading,
            PROTECTED,
        ))?;
        // After the prelude, which keeps Lua's own functions.
        patterns::functions(&lua, &globals.get("string")?, &stop)?;
        Ok(Engine {
            lua,
            script,
            library,
            guard,
            line,
            has_caught,
            json,
            random,
            rights,
            resp3,
            stop,
            compiled: RefCell::default(),
        })
    }

    /// The current thread's interpreter. Creates it at the first call.
    pub(crate) fn of_this_thread() -> Result<Rc<Engine>, Reply> {
        Engine::for_run(false)
    }

    fn for_run(is_brief: bool) -> Result<Rc<Engine>, Reply> {
        let own = if is_brief { &BRIEF } else { &ENGINE };
        own.with_borrow_mut(|engine| {
            if let Some(engine) = engine {
                return Ok(Rc::clone(engine));
            }
            let new = Engine::new(is_brief).map_err(|e| Reply::err(format!("ERR no interpreter: {e}")))?;
            Ok(Rc::clone(engine.insert(Rc::new(new))))
        })
    }

    /// Returns the compiled code for this name and version, and compiles `body` if it isn't cached.
    ///
    /// # Errors
    /// Lua's message if `body` can't be compiled.
    pub(crate) fn cached(
        &self,
        name: &str,
        version: u64,
        body: &[u8],
        source: &str,
    ) -> Result<Function, String> {
        let mut compiled = self.compiled.borrow_mut();
        match compiled.get(name) {
            Some((known, function)) if *known == version => return Ok(function.clone()),
            _ if SCRIPTS_COMPILED_MAX.is_reached(compiled.len()) => compiled.clear(),
            _ => drop(compiled.remove(name)),
        }
        let function = self.compile(body, source);
        let function = function.or_else(|why| {
            // Cached code and garbage may have filled the memory: free both and try again.
            compiled.clear();
            let again = self.lua.gc_collect().and_then(|()| self.load_chunk(body, source));
            again.map_err(|_| why)
        })?;
        compiled.insert(name.to_owned(), (version, function.clone()));
        Ok(function)
    }

    /// Compiles a script or a library without caching it.
    ///
    /// # Errors
    /// As for [`Engine::cached`].
    pub(crate) fn compile(&self, body: &[u8], source: &str) -> Result<Function, String> {
        self.load_chunk(body, source).map_err(|error| match error {
            Error::SyntaxError { message, .. } => message,
            other => other.to_string(),
        })
    }

    fn load_chunk(&self, body: &[u8], source: &str) -> mlua::Result<Function> {
        let chunk = self.lua.load(shebang::source(body));
        let chunk = chunk.set_name(format!("={source}"));
        chunk.set_mode(mlua::chunk::ChunkMode::Text).into_function()
    }

    /// Installs a hook that stops the script soon after `stop` is set or `budget` is spent. A script can't escape by catching the error.
    pub(crate) fn watch(&self, stop: &Arc<AtomicBool>, budget: &Budget) -> mlua::Result<()> {
        let mut every = LOOK_EVERY;
        if budget.is_brief() {
            memory::limit_briefly(&self.lua)?;
            every = LOOK_OFTEN;
        }
        let (stop, budget) = (Arc::clone(stop), budget.clone());
        let is_over = move |instructions: u32| {
            budget.spend(instructions.into());
            stop.load(Ordering::Relaxed) || budget.is_spent()
        };
        let in_pattern = is_over.clone();
        *self.stop.borrow_mut() = Box::new(move || in_pattern(PATTERN_INSTRUCTIONS));
        let seldom = HookTriggers::new().every_nth_instruction(every);
        self.lua.set_global_hook(seldom, move |lua, _| {
            if is_over(every) {
                end(lua)
            } else {
                memory::collect_if_scarce(lua).map(|()| VmState::Continue)
            }
        })
    }

    /// Removes the hook of [`Engine::watch`] after a run, and collects garbage if there is much.
    pub(crate) fn unwatch(&self) -> mlua::Result<()> {
        self.lua.remove_global_hook();
        memory::limit(&self.lua)?;
        if self.lua.used_memory() > COLLECT_BYTES {
            self.lua.gc_collect()?;
        }
        Ok(())
    }

    /// Calls a function with KEYS and ARGV, if given, and catches its error.
    pub(crate) fn guarded(
        &self,
        function: &Function,
        args: (Option<Table>, Option<Table>),
    ) -> mlua::Result<Ended> {
        self.guard.call((function, args.0, args.1)).map(ended)
    }

    /// Creates a Lua array of strings.
    pub(crate) fn strings(&self, items: &[Bytes]) -> mlua::Result<Table> {
        let bytes = items.iter().map(|item| item.len() + 1).sum();
        let items = items.iter().map(|item| string_item(&self.lua, item));
        converting(&self.lua, bytes, || self.lua.create_sequence_from(items))
    }

    /// Creates `redis.call` for `calls` and passes it to `run`. It works only until `run` returns.
    pub(crate) fn with_calls<T>(
        &self,
        calls: &RefCell<Calls<'_, '_>>,
        run: impl FnOnce(Function) -> mlua::Result<T>,
    ) -> mlua::Result<T> {
        self.lua.scope(|scope| {
            let call = |lua: &Lua, mut args: MultiValue| {
                let is_protected = args.front() == Some(&Value::LightUserData(PROTECTED));
                if is_protected {
                    args.pop_front();
                }
                let resp3 = self.resp3.get();
                let reply = calls.borrow_mut().call(&args, resp3);
                match reply {
                    Reply::Error(text) if !is_protected => Err(raise(text)),
                    reply => converting(lua, reply.weight(), || from_reply(lua, &reply, resp3)),
                }
            };
            let call = converting(&self.lua, 0, || scope.create_function(call))?;
            self.resp3.set(false);
            let around = calls.borrow().around;
            self.json.take();
            self.random.set(around.random.get());
            *self.rights.borrow_mut() = calls.borrow().guard();
            let ran = run(call);
            self.rights.take();
            around.random.set(self.random.get());
            ran
        })
    }

    fn run_script(&self, function: &Function, eval: &Eval, call: Function) -> mlua::Result<Ended> {
        let (keys, args) = (self.strings(&eval.names())?, self.strings(&eval.args)?);
        self.script.call((function, call, keys, args)).map(ended)
    }
}

fn ended((fine, value): (bool, Value)) -> Ended {
    if fine { Ok(value) } else { Err(raised(&value)) }
}

/// The functions of [`BASE`], by name.
fn base(lua: &Lua) -> mlua::Result<Table> {
    let base = lua.create_table()?;
    for name in BASE {
        base.set(*name, lua.globals().get::<Value>(*name)?)?;
    }
    Ok(base)
}

/// The libraries of scripts, by name.
fn libraries(
    lua: &Lua,
    json: &Rc<RefCell<json::Settings>>,
    random: &Rc<Cell<Random>>,
) -> mlua::Result<Table> {
    let libraries = lua.create_table()?;
    for name in ["table", "string", "math"] {
        libraries.set(name, lua.globals().get::<Value>(name)?)?;
    }
    random::functions(lua, &libraries.get("math")?, random)?;
    libraries.set("cjson", json::library(lua, json)?)?;
    libraries.set("cmsgpack", pack::library(lua)?)?;
    libraries.set("bit", bits::library(lua)?)?;
    libraries.set("struct", structs::library(lua)?)?;
    Ok(libraries)
}

/// Source and current line of the innermost Lua function outside `prelude.lua`.
fn innermost(lua: &Lua) -> Option<(String, usize)> {
    (1..FRAMES_MAX).find_map(|level| {
        let frame = lua.inspect_stack(level, |debug| {
            let source = debug.source().short_src?;
            let is_users = source != "prelude";
            debug
                .current_line()
                .filter(|_| is_users)
                .map(|line| (source.into_owned(), line))
        });
        frame.flatten()
    })
}

/// Checks that a script can be compiled.
///
/// # Errors
/// The reply for a script with a wrong shebang line or a syntax error.
pub fn check(body: &[u8]) -> Result<(), Reply> {
    shebang::flags(body)?;
    let compiled = Engine::of_this_thread()?.compile(body, SCRIPT);
    compiled.map(drop).map_err(uncompiled)
}

fn uncompiled(why: impl std::fmt::Display) -> Reply {
    Reply::err(format!("ERR Error compiling script (new function): {why}"))
}

const SCRIPT: &str = "user_script";

/// Runs the script of an `EVAL` or `EVALSHA`; see [`run`](super::run).
pub(crate) fn run_script(eval: &Eval, view: &mut Overlay<'_>, around: &RunContext<'_>) -> Result<Ran, Reply> {
    let body = eval.body.clone().unwrap_or_default();
    let calls = RefCell::new(Calls::new(view, around, eval, shebang::flags(&body)?.as_ref())?);
    let engine = Engine::for_run(around.budget.is_brief())?;
    let function = engine.cached(&eval.sha, 0, &body, SCRIPT).map_err(uncompiled)?;
    let place = ScriptName {
        name: &eval.sha,
        source: SCRIPT,
        only_line: !body.contains(&b'\n'),
    };
    let run = |call| engine.run_script(&function, eval, call);
    Ok(engine.run(calls, around, place, run))
}

impl Engine {
    /// Executes `run`, which gets `redis.call` from [`Engine::with_calls`], and converts its result. Stops it if [`RunContext::stop`] is set.
    pub(crate) fn run(
        &self,
        calls: RefCell<Calls<'_, '_>>,
        around: &RunContext<'_>,
        place: ScriptName<'_>,
        run: impl FnOnce(Function) -> mlua::Result<Ended>,
    ) -> Ran {
        self.line.set(None);
        self.has_caught.set(false);
        let result = self.watch(&around.stop, &around.budget).and_then(|()| {
            self.with_calls(&calls, |call| match run(call)? {
                // It creates only the names of the fields that it looks for.
                Ok(value) => converting(&self.lua, 0, || {
                    to_reply(&value, self.resp3.get(), 0, &Room::of(&self.lua)).map(Ok)
                }),
                Err(raised) => Ok(Err(raised)),
            })
        });
        let result = self.unwatch().and(result);
        let mut calls = calls.into_inner();
        let has_failed = self.has_caught.get() || !matches!(result, Ok(Ok(_)));
        let is_slow = around.budget.is_spent() || around.budget.is_brief() && has_failed;
        if let Some(left) = calls.left.or(is_slow.then_some(Left::Slow)) {
            return Ran::Left(left);
        }
        let raised = match result {
            Ok(Ok(reply)) => return calls.end(reply),
            Ok(Err(raised)) => raised,
            Err(error) => text_of(&error),
        };
        if raised.contains("not enough memory") {
            calls.undo("a script has needed more memory than it may have");
        }
        let line = self.line.get().or(place.only_line.then_some(1));
        calls.end(failure(&raised, place, line))
    }
}
