//! `quorate server --clock-offset-file`: a clock that is wrong on purpose, for tests that run real processes. Works only in builds with
//! failpoints.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use quorate::host::{Clock, system_clock};

/// How often the file is read.
const LOOK: Duration = Duration::from_millis(50);

/// The system clock plus the milliseconds that `file` contains. The file is read again all the time, so a test must replace it
/// atomically, by a rename.
///
/// # Errors
/// The build has no failpoints, or the file can't be read or contains no number.
pub fn with_offset(file: &Path) -> Result<Clock, String> {
    if !crate::has_failpoints() {
        return Err("only test builds (with failpoints) support this option".into());
    }
    let offset = Arc::new(AtomicI64::new(read(file)?));
    let (clock, shared, file) = (system_clock(), Arc::clone(&offset), file.to_path_buf());
    std::thread::Builder::new()
        .name("clock-offset".into())
        .spawn(move || follow(&file, &shared))
        .map_err(|e| e.to_string())?;
    Ok(Arc::new(move || {
        clock().saturating_add_signed(offset.load(Ordering::Relaxed))
    }))
}

fn read(file: &Path) -> Result<i64, String> {
    let named = |why: String| format!("{}: {why}", file.display());
    let text = std::fs::read_to_string(file).map_err(|e| named(e.to_string()))?;
    text.trim()
        .parse()
        .map_err(|e| named(format!("{:?}: {e}", text.trim())))
}

/// Follows the file until the process ends. If it becomes unreadable, logs one error and keeps the last offset.
fn follow(file: &Path, offset: &AtomicI64) {
    let mut told = false;
    loop {
        std::thread::sleep(LOOK);
        match read(file) {
            Ok(now) => {
                told = false;
                let before = offset.swap(now, Ordering::Relaxed);
                if before != now {
                    tracing::warn!("the clock's offset changes from {before} to {now} ms");
                }
            }
            Err(why) if !told => {
                told = true;
                tracing::error!("--clock-offset-file: {why}");
            }
            Err(_) => {}
        }
    }
}
