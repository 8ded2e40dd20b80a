//! Makes Lua hash all bytes of a string, as Redis's Lua does. Stock Lua 5.1 hashes fewer than 32 of them, so long strings that differ
//! only in an id collide. Since Lua interns every string, creating them takes quadratic time.
//!
//! mlua builds Lua as usual, and this builds `lstring.c` again with one line changed. The linker reads a crate before its dependencies, so
//! it has no need for the stock object. `hash_tests.rs` checks that. Building all of Lua here would need mlua-sys's feature `external`,
//! which conflicts with `vendored` in a program that uses mlua itself.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const FILE: &str = "lstring.c";
const STOCK: &str = "size_t step = (l>>5)+1;";
const PATCHED: &str = "size_t step = 1;";

/// Set in the processes of a dry run. Names the file in which they note the path of [`FILE`].
const NOTE: &str = "QUORATE_LUA_DRY_RUN";
/// The argument for the first process of a dry run.
const START: &str = "--start-dry-run";
/// A dry run compiles nothing, so any target will do. For this one, `cc` looks for no SDK.
const DRY_TARGET: &str = "x86_64-unknown-linux-gnu";

fn main() -> Result<()> {
    if let Some(note) = env::var_os(NOTE) {
        return dry_run(Path::new(&note));
    }
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set: build with cargo")?);
    let source = find_source(&out)?;
    let text = fs::read_to_string(&source)?;
    if text.matches(STOCK).count() != 1 {
        let source = source.display();
        return Err(format!("expected `{STOCK}` once in {source}: adapt src/script/build.rs").into());
    }
    fs::write(out.join(FILE), text.replace(STOCK, PATCHED))?;
    cc::Build::new()
        .file(out.join(FILE))
        .includes(source.parent())
        .opt_level(2)
        .warnings(false)
        // Nothing has asked for its symbols yet when the linker reads it.
        .link_lib_modifier("+whole-archive")
        .try_compile("quorate_lstring")?;
    Ok(())
}

/// lua-src tells only the C compiler where its sources are, so it gets a dry run with this program as its compiler. That takes a child
/// process, because changing our own environment is unsafe.
fn find_source(out: &Path) -> Result<PathBuf> {
    let (this, note) = (env::current_exe()?, out.join("source-path"));
    fs::write(&note, "")?;
    let run = Command::new(&this)
        .arg(START)
        .env(NOTE, &note)
        .env(format!("CC_{DRY_TARGET}"), &this)
        // `cc` would run the compiler through sccache.
        .env_remove("RUSTC_WRAPPER")
        .output()?;
    // The run always fails in the end, since it has no objects to archive.
    let source = fs::read_to_string(&note)?;
    if source.is_empty() {
        eprintln!("{}", String::from_utf8_lossy(&run.stderr));
        return Err(format!("lua-src did not try to compile {FILE}: adapt src/script/build.rs").into());
    }
    Ok(source.into())
}

/// Starts lua-src's build, or acts as its compiler.
fn dry_run(note: &Path) -> Result<()> {
    if env::args().any(|arg| arg == START) {
        lua_src::Build::new()
            .target(DRY_TARGET)
            .host(DRY_TARGET)
            .try_build(lua_src::Lua51)?;
    } else if let Some(source) = env::args().find(|arg| Path::new(arg).ends_with(FILE)) {
        fs::write(note, source)?;
    }
    Ok(())
}
