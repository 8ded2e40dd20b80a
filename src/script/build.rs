//! Corrects Lua 5.1 with [`PATCHES`].
//!
//! mlua builds Lua as usual, and this builds the patched files again. The linker reads a crate before its dependencies, so it has no need
//! for the stock objects. `patch_tests.rs` checks that. Building all of Lua here would need mlua-sys's feature `external`,
//! which conflicts with `vendored` in a program that uses mlua itself.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// For each file: texts that it has once, and their replacements.
const PATCHES: &[(&str, &[(&str, &str)])] = &[
    // Hash all bytes of a string, as Redis does. With fewer than 32, long strings that differ only in an id collide, and creating them
    // takes quadratic time.
    ("lstring.c", &[("size_t step = (l>>5)+1;", "size_t step = 1;")]),
    // The size of a range for `unpack` may not fit into an int (CVE-2025-46817). Lua refuses the size 0.
    (
        "lbaselib.c",
        &[(
            "n = e - i + 1;",
            "n = (long long)e - i < LUAI_MAXCSTACK ? e - i + 1 : 0;",
        )],
    ),
    // The lowest int must not pass for an index of a table's array (CVE-2025-46817).
    (
        "ltable.c",
        &[("cast(unsigned int, key-1) <", "cast(unsigned int, key) - 1u <")],
    ),
    // Keep the name of a chunk on the stack while it is parsed, so that it isn't collected (CVE-2025-49844).
    (
        "lparser.c",
        &[
            (
                "lexstate.buff = buff;",
                "lexstate.buff = buff; setsvalue2s(L, L->top, luaS_new(L, name)); incr_top(L);",
            ),
            ("z, luaS_new(L, name));", "z, rawtsvalue(L->top - 1));"),
            ("return funcstate.f;", "L->top -= 1; return funcstate.f;"),
        ],
    ),
    // Twice the length of a long bracket must fit into an int (CVE-2025-46819). The memory limit ends such a script earlier.
    (
        "llex.c",
        &[(
            "count++;",
            "if (++count > MAX_INT / 4) luaX_lexerror(ls, \"long bracket has too many '='\", 0);",
        )],
    ),
    // No hook runs inside `string.rep`, and the memory limit doesn't end repetitions of nothing.
    ("lstrlib.c", &[("while (n-- > 0)", "for (; l > 0 && n > 0; n--)")]),
    // Nor does one run inside `table.insert`, which visits every index from the position on.
    (
        "ltablib.c",
        &[(
            "if (pos > e) e = pos;",
            "luaL_argcheck(L, pos >= -65536, 2, \"position must be at least -65536\"); if (pos > e) e = pos;",
        )],
    ),
];

/// The file by which the sources are found.
const FILE: &str = "lstring.c";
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
    let mut build = cc::Build::new();
    for (file, edits) in PATCHES {
        fs::write(out.join(file), patched(&source.with_file_name(file), edits)?)?;
        build.file(out.join(file));
    }
    build
        // Lua's checks assume that signed integers wrap around.
        .flag_if_supported("-fwrapv")
        .includes(source.parent())
        .opt_level(2)
        .warnings(false)
        // Nothing has asked for its symbols yet when the linker reads it.
        .link_lib_modifier("+whole-archive")
        .try_compile("quorate_lua_patches")?;
    Ok(())
}

fn patched(source: &Path, edits: &[(&str, &str)]) -> Result<String> {
    let mut text = fs::read_to_string(source)?;
    for &(stock, replacement) in edits {
        if text.matches(stock).count() != 1 {
            let source = source.display();
            return Err(format!("expected `{stock}` once in {source}: adapt src/script/build.rs").into());
        }
        text = text.replace(stock, replacement);
    }
    Ok(text)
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
