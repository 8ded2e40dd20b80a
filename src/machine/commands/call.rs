//! Commands that are held and logged as their name and arguments, and parsed when they run ([`Call`]). Only their
//! declarations define what they do.

use std::sync::LazyLock;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use super::args::Args;
use super::blocking::Waits;
use super::copy_buffer::Arguments;
use super::table::spec::{Access, Across, Form, Join, Role, Spec};
use super::transfer::Transfer;
use super::{Command, Done, table};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use quorate_base::database::split;
use quorate_base::{ErrorKind, Reply};

/// The function that executes a command of the table.
pub(crate) type Run = fn(&mut Overlay<'_>, &mut Args<'_>) -> Done;

/// Follows the name in the encoding of a command that replies as in RESP3.
const RESP3: &str = "/3";

#[derive(Debug, Clone)]
pub struct Call {
    spec: &'static Spec,
    run: Run,
    args: Vec<Bytes>,
    /// See [`Command::use_resp3`].
    pub(super) is_resp3: bool,
}

impl Call {
    /// # Errors
    /// The arguments are wrong: they name no keys. The reply is the command's own error.
    pub fn new(spec: &'static Spec, run: Run, args: Vec<Bytes>) -> Result<Call, Reply> {
        let call = Call {
            spec,
            run,
            args,
            is_resp3: false,
        };
        if call.keys().is_empty() {
            let nothing = Keyspace::default();
            let said = call.run(&mut Overlay::new(&nothing, 0, 0));
            return Err(said.unwrap_or_else(|error| error));
        }
        Ok(call)
    }

    /// The keys among the arguments; none if the arguments are wrong.
    #[must_use]
    pub fn keys(&self) -> SmallVec<&Bytes, 2> {
        self.spec.keys.among(&self.args)
    }

    /// The key with this name, as replies have it.
    #[must_use]
    pub(crate) fn key_named(&self, name: &[u8]) -> Option<&Bytes> {
        self.keys().into_iter().find(|key| split(key).1 == name)
    }

    /// Name and arguments.
    #[must_use]
    pub fn parts(&self) -> (&'static str, &[Bytes]) {
        (self.spec.name, &self.args)
    }

    /// Appends arguments that are no keys.
    pub(super) fn append(&mut self, args: impl IntoIterator<Item = Bytes>) {
        self.args.extend(args);
    }

    #[must_use]
    pub fn is_write(&self) -> bool {
        match self.spec.access {
            Access::Reads | Access::Looks => false,
            Access::Writes(..) => true,
            Access::WritesIf(writes, ..) => writes(&self.args),
        }
    }

    #[must_use]
    pub fn spec(&self) -> &'static Spec {
        self.spec
    }

    /// What its subcommand does, if it has one.
    pub(super) fn role(&self) -> Option<Role> {
        let word = self.args.first()?;
        Some(self.spec.subcommands().iter().find(|known| known.is(word))?.role)
    }

    /// What it pops or moves. `None` for other commands, and if the arguments are wrong.
    pub(super) fn transfer(&self) -> Option<Transfer<'_>> {
        let Across::Elements(describe) = self.spec.across else {
            return None;
        };
        describe(&self.args)
    }

    /// The parts of the command: each has one key, whose position comes with it. `None` if it can't be split.
    #[must_use]
    pub fn shares(&self) -> Option<(impl Iterator<Item = (usize, Command)>, Join)> {
        let Across::ByKey(split, join) = self.spec.across else {
            return None;
        };
        let shares = split(&self.args)?.into_iter();
        Some((
            shares.map(|(at, args)| (at, Command::Call(Call { args, ..*self }))),
            join,
        ))
    }

    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.args.iter().map(|arg| arg.len() + 8).sum()
    }

    /// Whether the command blocks with some arguments.
    #[must_use]
    pub fn may_wait(&self) -> bool {
        self.spec.waiting().is_some()
    }

    /// Whether the command blocks with these arguments, unless others of them are wrong.
    #[must_use]
    pub(crate) fn blocks(&self) -> bool {
        self.spec
            .waiting()
            .is_some_and(|waiting| waiting(&self.args).is_some())
    }

    /// What the command waits for if it finds nothing; `None` if it doesn't block or its arguments are wrong.
    #[must_use]
    pub fn waits(&self) -> Option<Waits> {
        static NOTHING: LazyLock<Keyspace> = LazyLock::new(Keyspace::default);
        let waits = self.spec.waiting().and_then(|waiting| waiting(&self.args))?;
        match self.run(&mut Overlay::new(&NOTHING, 0, 0)) {
            // Without keys there is no consumer group either, so this error says nothing about the arguments.
            Err(Reply::Error(text)) if ErrorKind::of(&text) == ErrorKind::NoGroup => Some(waits),
            found => found.is_ok().then_some(waits),
        }
    }

    fn args(&self) -> Args<'_> {
        let mut args = Args::new(self.spec.name, &self.args);
        args.is_resp3 = self.is_resp3;
        args
    }

    pub(super) fn run(&self, view: &mut Overlay<'_>) -> Done {
        (self.run)(view, &mut self.args())
    }

    /// Runs the command as in the first release, whose scans had other cursors.
    pub(super) fn run_like_first_release(&self, view: &mut Overlay<'_>) -> Done {
        if let Form::Guarded(_, guard) = self.spec.run {
            guard(view, self.spec.name, &self.args)?;
        }
        (self.run)(view, &mut self.args().with_long_cursors())
    }
}

impl PartialEq for Call {
    fn eq(&self, other: &Call) -> bool {
        self.spec.name == other.spec.name && self.args == other.args && self.is_resp3 == other.is_resp3
    }
}

impl Serialize for Call {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let marked = self.is_resp3.then(|| [self.spec.name, RESP3].concat());
        (marked.as_deref().unwrap_or(self.spec.name), &self.args).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Call {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (name, Arguments(args)) = <(String, Arguments)>::deserialize(deserializer)?;
        let unknown = || D::Error::custom(format!("unknown command {name:?}"));
        let plain = name.strip_suffix(RESP3);
        let spec = table::find(plain.unwrap_or(&name).as_bytes()).ok_or_else(unknown)?;
        let run = spec.function().ok_or_else(unknown)?;
        Ok(Call {
            spec,
            run,
            args,
            is_resp3: plain.is_some(),
        })
    }
}
