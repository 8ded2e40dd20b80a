//! Finds and parses data commands by their declarations.

mod databases;
pub(super) mod keys;
mod list;
pub(super) mod spec;

use std::sync::LazyLock;

use bytes::Bytes;

pub use self::databases::{Where, key_places, parse_in, parse_plain_in, with_keys};
pub use self::list::COMMANDS;
pub(super) use self::list::declared;
use self::spec::{Form, Spec};
use super::args::{Args, fits, subcommand, wrong_arity};
use super::call::Call;
use super::{Command, Touches};
use quorate_base::limits::KEY_BYTES_MAX;
use quorate_base::{LONG_KEY, Names, Reply};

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
    match spec.run {
        Form::Container(_, known) => subcommand(&mut Args::new(spec.name, args), known).map(drop),
        _ => Ok(()),
    }
}

/// Parses a data command after [`check_arity`].
///
/// # Errors
/// Redis's reply for wrong syntax, numbers out of range and so on.
pub fn parse(spec: &'static Spec, args: &[Bytes]) -> Result<Command, Reply> {
    let scripted = match spec.run {
        Form::Scripted(_, script) => script(spec.name, args),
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
    let command = match spec.run {
        Form::Own(parse) => parse(&mut rest)?,
        Form::Paged(run) => Command::Page(Call::new(spec, run, rest.all().to_vec())?),
        Form::Reordered(run, reorder) => {
            let mut args = rest.all().to_vec();
            reorder(&mut args);
            Command::Call(Call::new(spec, run, args)?)
        }
        Form::Called(run)
        | Form::Waits(run, _)
        | Form::Scripted(run, _)
        | Form::Container(run, _)
        | Form::Check(run, _)
        | Form::Guarded(run, _) => Command::Call(Call::new(spec, run, rest.all().to_vec())?),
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
