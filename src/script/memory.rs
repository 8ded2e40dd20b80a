//! The limits of an interpreter's memory, and of what is made of its values.
//!
//! Under a limit any allocation may fail, so mlua makes a protected call for each string and each element that it creates. That costs
//! several times as much as the value. So the limit is lifted for small conversions while at least half of the memory is free.

use std::cell::Cell;

use mlua::{Error, Lua};

use super::stopping::Progress;
use quorate_base::limits::SCRIPT_MEMORY_BYTES_MAX;

/// The largest input that is converted without the limit. Its Lua values take at most some megabytes.
const SMALL_BYTES: usize = 16 << 10;

/// The memory that a [brief](super::Budget::brief) run may add.
const BRIEF_BYTES: usize = 256 << 10;

/// Marks an interpreter for brief runs.
pub(crate) struct Brief;

/// The most bytes that may be made of one Lua value, such as its JSON. The interpreter's limit doesn't cover them.
pub(crate) fn output_max(lua: &Lua) -> usize {
    match lua.app_data_ref::<Brief>() {
        Some(_) => BRIEF_BYTES,
        None => SCRIPT_MEMORY_BYTES_MAX,
    }
}

/// Counts what is made of a Lua value. A small one may stand for very much, since a table may contain the same table several times.
pub(crate) struct Room<'a> {
    lua: &'a Lua,
    left: Cell<usize>,
    progress: Progress,
}

impl<'a> Room<'a> {
    /// Has space for each value that the interpreter can hold without such repetitions.
    pub(crate) fn of(lua: &'a Lua) -> Room<'a> {
        Room {
            lua,
            left: Cell::new(2 * output_max(lua)),
            progress: Progress::default(),
        }
    }

    /// Counts one item with so many bytes of text. Also fails if the run has to stop.
    pub(crate) fn take(&self, bytes: usize) -> mlua::Result<()> {
        self.progress.step(self.lua)?;
        let left = self.left.get().checked_sub(32 + bytes);
        self.left
            .set(left.ok_or_else(|| Error::MemoryError("not enough memory".into()))?);
        Ok(())
    }
}

/// Sets the usual limit.
pub(crate) fn limit(lua: &Lua) -> mlua::Result<()> {
    lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX).map(drop)
}

/// Sets the limit for a brief run.
pub(crate) fn limit_briefly(lua: &Lua) -> mlua::Result<()> {
    let limit = SCRIPT_MEMORY_BYTES_MAX.min(lua.used_memory() + BRIEF_BYTES);
    lua.set_memory_limit(limit).map(drop)
}

/// The memory in use after the last collection by [`collect_if_scarce`].
struct Live(usize);

/// Collects all garbage whenever a quarter of the free memory has been used. Lua 5.1 waits until its memory has doubled, and doesn't collect
/// when an allocation fails.
pub(crate) fn collect_if_scarce(lua: &Lua) -> mlua::Result<()> {
    let used = lua.used_memory();
    if used < SCRIPT_MEMORY_BYTES_MAX / 4 {
        return Ok(());
    }
    let live = lua.app_data_ref::<Live>().map(|live| live.0);
    // If Lua has collected since, what is live isn't known.
    if !live.is_some_and(|live| (live..(3 * live + SCRIPT_MEMORY_BYTES_MAX) / 4).contains(&used)) {
        lua.gc_collect()?;
        lua.set_app_data(Live(lua.used_memory()));
    }
    Ok(())
}

/// Runs `convert`, which creates the Lua values for an input of so many bytes. It must not run a script's code.
pub(crate) fn converting<T>(
    lua: &Lua,
    bytes: usize,
    convert: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    if bytes > SMALL_BYTES || lua.used_memory() > SCRIPT_MEMORY_BYTES_MAX / 2 {
        collect_if_scarce(lua)?;
        return convert();
    }
    let before = lua.set_memory_limit(0)?;
    let converted = convert();
    lua.set_memory_limit(before)?;
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_small_conversions_do_not_get_past_the_limit() {
        let lua = Lua::new();
        limit(&lua).expect("a limit can be set");
        let kept = lua.create_table_with_capacity(1 << 14, 0).expect("a table");
        let keep = |n: usize| {
            let text = format!("{n:08}").repeat(SMALL_BYTES / 8);
            converting(&lua, text.len(), || kept.raw_set(n, lua.create_string(&text)?))
        };
        let refused = (1..1 << 14).find_map(|n| keep(n).err());
        assert!(
            matches!(refused, Some(mlua::Error::MemoryError(_))),
            "{refused:?}"
        );
        assert!(lua.used_memory() <= SCRIPT_MEMORY_BYTES_MAX);
    }
}
