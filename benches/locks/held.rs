//! A module for the crate `lock_api`, which `benches/profiling/locks.py` adds to a copy of it. At each tick of the process's processor time, the thread
//! that runs writes a line to standard error, with the address and the type of each mutex that it holds. Needs 64-bit Linux.

extern crate std;

use core::cell::Cell;
use core::sync::atomic::{Ordering, compiler_fence};
use std::io::{Cursor, Write};

const SIGPROF: i32 = 27;
const ITIMER_PROF: i32 = 2;
const TICK_MICROS: i64 = 1000;

struct HeldLock {
    address: Cell<usize>,
    name: Cell<&'static str>,
}

std::thread_local! {
    static HELD: [HeldLock; 8] = const { [const { HeldLock { address: Cell::new(0), name: Cell::new("") } }; 8] };
}

extern "C" {
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
    fn setitimer(which: i32, new: &[i64; 4], old: *mut [i64; 4]) -> i32;
    fn write(file: i32, bytes: *const u8, count: usize) -> isize;
}

/// Notes that this thread holds the mutex at `to` instead of that at `from`. 0 stands for none.
pub(crate) fn note(from: usize, to: usize, name: &'static str) {
    HELD.with(|all| {
        if let Some(held) = all.iter().find(|held| held.address.get() == from) {
            held.name.set(name);
            compiler_fence(Ordering::SeqCst);
            held.address.set(to);
        }
    });
}

extern "C" fn sample(_: i32) {
    // A signal handler must not allocate. The names are cut so that the line fits.
    let mut line = Cursor::new([0; 4096]);
    HELD.with(|all| {
        write!(line, "held")?;
        for held in all.iter().filter(|held| held.address.get() != 0) {
            write!(line, "\t{:x} {:.400}", held.address.get(), held.name.get())?;
        }
        writeln!(line)
    })
    .expect("the line fits");
    unsafe { write(2, line.get_ref().as_ptr(), line.position() as usize) };
}

extern "C" fn start() {
    if std::env::var_os("SAMPLE_LOCKS").is_some() && std::env::args().any(|arg| arg == "server") {
        unsafe {
            signal(SIGPROF, sample);
            setitimer(ITIMER_PROF, &[0, TICK_MICROS, 0, TICK_MICROS], core::ptr::null_mut());
        }
    }
}

#[used]
#[link_section = ".init_array"]
static START: extern "C" fn() = start;
