//! The limit of an interpreter's memory.
//!
//! Under a limit any allocation may fail, so mlua makes a protected call for each string and each element that it creates. That costs
//! several times as much as the value. So the limit is lifted for small conversions, while it is far away.

use mlua::Lua;

use crate::base::limits::SCRIPT_MEMORY_BYTES_MAX;

/// The largest input that is converted without the limit. Its Lua values take at most some megabytes.
const SMALL_BYTES: usize = 16 << 10;

/// The memory that a [brief](super::Budget::brief) run may add.
const BRIEF_BYTES: usize = 1 << 20;

/// Sets the usual limit.
pub fn limit(lua: &Lua) -> mlua::Result<()> {
    lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX).map(drop)
}

/// Sets the limit for a brief run.
pub fn limit_briefly(lua: &Lua) -> mlua::Result<()> {
    let limit = SCRIPT_MEMORY_BYTES_MAX.min(lua.used_memory() + BRIEF_BYTES);
    lua.set_memory_limit(limit).map(drop)
}

/// Runs `convert`, which creates the Lua values for an input of so many bytes. It must not run a script's code.
pub fn converting<T>(lua: &Lua, bytes: usize, convert: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
    if bytes > SMALL_BYTES || lua.used_memory() > SCRIPT_MEMORY_BYTES_MAX / 2 {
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
