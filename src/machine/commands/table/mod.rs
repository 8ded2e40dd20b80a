//! The table of data commands: names, arity, key positions, parsers and functions. `docs/commands.md` is generated from it. The commands
//! themselves are in `list.rs`.

mod databases;
mod list;

use std::sync::LazyLock;

use bytes::Bytes;

pub use self::databases::{Where, key_places, parse_in, parse_plain_in, with_keys};
pub use self::list::COMMANDS;
use super::args::{Args, check_subcommand, fits, wrong_arity};
use super::blocking::Waiting;
use super::call::{Call, Run};
use super::{Command, Touches};
use quorate_base::LONG_KEY;
use quorate_base::limits::KEY_BYTES_MAX;
use quorate_base::{Names, Reply};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    Write,
    ReadOnly,
}

/// How to find keys whose positions are not fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Movable {
    /// The argument at this index (0 is the first after the name) says how many keys follow it.
    Counted(usize),
    /// The first argument says how many pairs of a key and a value follow it.
    CountedPairs,
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The first argument, and the one after `STORE`, as in `SORT`.
    Stored,
    /// The same for `GEORADIUS`, which also has `STOREDIST`.
    StoredNear,
}

/// One command, as described by `COMMAND INFO`.
#[derive(Debug)]
pub struct Spec {
    /// The group in Redis's documentation.
    pub group: &'static str,
    pub name: &'static str,
    /// Number of arguments including the name; a negative one is a minimum.
    pub arity: i64,
    pub flag: Flag,
    /// Positions of the first and the last key (negative: from the end), and the step between keys; zeros if there are none.
    pub keys: (i64, i64, i64),
    /// How to find keys that `keys` doesn't cover.
    pub movable: Option<Movable>,
    pub summary: &'static str,
    form: Form,
}

/// Makes a script of a command, from its name and arguments; `None` if it can run without one.
type Scripting = fn(&'static str, &[Bytes]) -> Option<Command>;

/// How a command is parsed and stored.
#[derive(Debug, Clone, Copy)]
enum Form {
    /// As a variant of [`Command`], which this function parses.
    Own(fn(&mut Args<'_>) -> Result<Command, Reply>),
    /// As a [`Call`], like all that follow.
    Called(Run),
    /// May block outside of MULTI and scripts.
    Waits((Run, Waiting)),
    /// Some arguments make it a script.
    Scripted((Run, Scripting)),
    /// The first argument is one of these subcommands.
    Container((Run, Subcommands)),
}

/// Names and arities. Like in Redis, an arity counts the command's name and the subcommand's.
pub type Subcommands = &'static [(&'static str, i64)];

impl Spec {
    pub(super) fn run(&self) -> Option<Run> {
        match self.form {
            Form::Own(_) => None,
            Form::Called(run)
            | Form::Waits((run, _))
            | Form::Scripted((run, _))
            | Form::Container((run, _)) => Some(run),
        }
    }

    /// The function that determines what the command waits for; `None` if it never blocks.
    #[must_use]
    pub fn waiting(&self) -> Option<Waiting> {
        match self.form {
            Form::Waits((_, waiting)) => Some(waiting),
            Form::Own(_) | Form::Called(_) | Form::Scripted(_) | Form::Container(_) => None,
        }
    }
}

/// Finds a data command by its name, in upper or lower case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    static BY_NAME: LazyLock<Names<Spec>> = LazyLock::new(|| Names::of(COMMANDS, |spec| spec.name));
    BY_NAME.find(name)
}

/// Checks the number of arguments after the name, and the subcommand. Inside MULTI only these errors abort the transaction.
///
/// # Errors
/// The reply for a wrong number of arguments or an unknown subcommand.
pub fn check_arity(spec: &Spec, args: &[Bytes]) -> Result<(), Reply> {
    if !fits(spec.arity, args.len() + 1) {
        return Err(wrong_arity(spec.name));
    }
    match spec.form {
        Form::Container((_, known)) => check_subcommand(spec.name, args, known),
        _ => Ok(()),
    }
}

/// Parses a data command after [`check_arity`].
///
/// # Errors
/// Redis's reply for wrong syntax, numbers out of range and so on.
pub fn parse(spec: &'static Spec, args: &[Bytes]) -> Result<Command, Reply> {
    let scripted = match spec.form {
        Form::Scripted((_, script)) => script(spec.name, args),
        _ => None,
    };
    match scripted {
        Some(script) => checked(script),
        None => parse_plain(spec, args),
    }
}

/// Like [`parse`], but never makes a script of the command. For commands that a script calls.
///
/// # Errors
/// Those of [`parse`].
pub fn parse_plain(spec: &'static Spec, args: &[Bytes]) -> Result<Command, Reply> {
    let mut rest = Args::new(spec.name, args);
    let command = match spec.form {
        Form::Own(parse) => parse(&mut rest)?,
        Form::Called(run) | Form::Waits((run, _)) | Form::Scripted((run, _)) | Form::Container((run, _)) => {
            let call = Call::new(spec, run, rest.all().to_vec())?;
            match spec.name {
                "hscan" | "sscan" | "zscan" => Command::Page(call),
                _ => Command::Call(call),
            }
        }
    };
    rest.end()?;
    checked(command)
}

fn checked(command: Command) -> Result<Command, Reply> {
    if let Touches::Keys(keys) = command.touches()
        && keys.iter().any(|key| key.len() > KEY_BYTES_MAX)
    {
        return Err(Reply::err(format!("{LONG_KEY} {KEY_BYTES_MAX} bytes")));
    }
    Ok(command)
}

/// The command's index in [`COMMANDS`].
#[must_use]
pub fn place(spec: &'static Spec) -> usize {
    (std::ptr::from_ref(spec).addr() - COMMANDS.as_ptr().addr()) / size_of::<Spec>()
}
