//! Writes to standard output and standard error. Unlike `println!`, this doesn't panic when the reader has gone, as after `| head -1`.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

/// How a subcommand ends.
pub type Exit = Result<ExitCode, Failure>;

/// What ends a subcommand early. `main` prints it. Other errors become one with exit code 1.
#[derive(Debug)]
pub struct Failure {
    pub code: u8,
    pub why: String,
}

impl From<String> for Failure {
    fn from(why: String) -> Failure {
        Failure { code: 1, why }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        error.to_string().into()
    }
}

/// A wrong argument or file: exit code 2.
pub fn wrong(why: impl Display) -> Failure {
    let why = why.to_string();
    Failure { code: 2, why }
}

/// Prints a subcommand's result. Returns `code`, or 1 if the text can't be written.
pub fn finish(text: &str, code: u8) -> ExitCode {
    ExitCode::from(if print(text) { code } else { 1 })
}

/// Prints text as it is. Returns false, after an error message, if it can't be written, for example because the disk is full. That a
/// reader wants no more is no failure.
#[must_use]
pub fn print(text: &str) -> bool {
    print_more(text).unwrap_or(true)
}

/// As [`print`], for output that has no end: returns `None` when the reader has gone.
#[must_use]
pub fn print_more(text: &str) -> Option<bool> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Some(true),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => None,
        Err(e) => {
            error(format_args!("cannot write the output: {e}"));
            Some(false)
        }
    }
}

/// Prints a message for people, after the program's name.
pub fn error(text: impl Display) {
    // Nobody is left to hear of a failure.
    let _ = writeln!(io::stderr(), "quorate: {text}");
}
