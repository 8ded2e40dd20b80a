//! Ends a run that has to stop, also during work in which Lua calls no hook.

use std::cell::Cell;

use mlua::{Error, HookTriggers, Lua, VmState};

use super::patterns::Stop;

/// Converted values between two checks whether to stop.
const LOOK_EVERY: usize = 10_000;

/// Raises an error in whatever runs, in any coroutine. From then on the hook runs at every instruction, so that code which catches the
/// error gets the next one at once.
pub(crate) fn end(lua: &Lua) -> mlua::Result<VmState> {
    let always = HookTriggers::new().every_nth_instruction(1);
    lua.set_global_hook(always, |lua, _| end(lua))?;
    Err(Error::runtime(STOPPED))
}

const STOPPED: &str = "Script killed by user with SCRIPT KILL, or at the end of its time";

/// Raises an error if the interpreter's [`Stop`] says that the run has to stop.
pub(crate) fn look(lua: &Lua) -> mlua::Result<()> {
    let is_over = lua.app_data_ref::<Stop>().is_some_and(|stop| stop.borrow()());
    if is_over { end(lua).map(drop) } else { Ok(()) }
}

/// Counts the values of a conversion, and calls [`look`] at times.
#[derive(Default)]
pub(crate) struct Progress(Cell<usize>);

impl Progress {
    pub(crate) fn step(&self, lua: &Lua) -> mlua::Result<()> {
        self.0.update(|count| (count + 1) % LOOK_EVERY);
        if self.0.get() == 0 { look(lua) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use mlua::{Function, Lua, Table, Value};

    use super::{STOPPED, Stop};
    use crate::convert::to_reply;
    use crate::memory::Room;
    use crate::{json, pack};

    fn assert_stops(convert: impl FnOnce(&Lua, Value) -> mlua::Result<()>) {
        let lua = Lua::new();
        let stop: Stop = Rc::new(RefCell::new(Box::new(|| true)));
        lua.set_app_data(stop);
        let code = lua.load("local a = {} for i = 1, 40 do a = {a, a} end return a");
        let error = convert(&lua, code.eval().unwrap()).unwrap_err();
        assert!(error.to_string().contains(STOPPED), "{error}");
    }

    #[test]
    fn conversions_of_repeated_tables_can_be_stopped() {
        let call =
            |library: Table, name: &str, value: Value| library.get::<Function>(name)?.call::<()>(value);
        assert_stops(|lua, value| call(json::library(lua, &Rc::default())?, "encode", value));
        assert_stops(|lua, value| call(pack::library(lua)?, "pack", value));
        assert_stops(|lua, value| to_reply(&value, false, 0, &Room::of(lua)).map(drop));
    }

    #[test]
    fn the_reply_for_a_table_that_contains_itself_can_be_stopped() {
        assert_stops(|lua, _| {
            let value: Value = lua.load("local a = {} a[1] = a a[2] = a return a").eval()?;
            to_reply(&value, false, 0, &Room::of(lua)).map(drop)
        });
    }
}
