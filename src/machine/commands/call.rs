//! Commands that are held and logged as their name and arguments, and parsed when they run ([`Call`]). Only the command
//! table defines what they do.

use std::sync::LazyLock;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use super::args::{Args, parse_i64};
use super::blocking::Waits;
use super::copies::Arguments;
use super::table::{self, Flag, Movable, Spec};
use super::{Command, Done};
use super::{geo, hashes, json, sort, streams, strings};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use quorate_base::Reply;
use quorate_base::database::split;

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
    pub fn keys(&self) -> SmallVec<[&Bytes; 2]> {
        self.spec.keys_in(&self.args)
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

    #[must_use]
    pub fn is_write(&self) -> bool {
        self.spec.flag == Flag::Write
            && match self.spec.movable {
                Some(Movable::Stored) => sort::writes(&self.args),
                Some(Movable::StoredNear) => geo::writes(&self.args),
                _ => self.spec.name != "hgetex" || !hashes::expiring::only_gets(&self.args),
            }
    }

    /// The parts of a command with so many keys: each has one key, whose position comes with it. `None` if it can't be split.
    #[must_use]
    pub fn shares(&self, keys: usize) -> Option<impl Iterator<Item = (usize, Command)>> {
        let of_streams = || {
            (0..keys)
                .map(|at| Some((at, streams::share(self.spec, &self.args, at)?)))
                .collect()
        };
        let shares = json::shares(self.spec.name, &self.args).or_else(of_streams)?;
        Some(
            shares
                .into_iter()
                .map(|(at, args)| (at, Command::Call(Call { args, ..*self }))),
        )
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
            Err(Reply::Error(text)) if text.starts_with("NOGROUP") => Some(waits),
            found => found.is_ok().then_some(waits),
        }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.spec.group == "json"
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
        streams::guard(view, self.spec.name, &self.args)?;
        (self.run)(view, &mut self.args().with_long_cursors())
    }
}

impl Spec {
    /// The keys among the arguments after the name; none if the arguments are wrong.
    pub(super) fn keys_in<'a>(&self, args: &'a [Bytes]) -> SmallVec<[&'a Bytes; 2]> {
        let mut keys = SmallVec::new();
        let (first, last, step) = self.keys;
        if first > 0 {
            let place = |at: i64| usize::try_from(at).unwrap_or(usize::MAX);
            let end = if last < 0 {
                i64::try_from(args.len()).unwrap_or(i64::MAX) + 1 + last
            } else {
                last
            };
            let end = place(end).min(args.len());
            keys.extend(
                (place(first - 1)..end)
                    .step_by(place(step).max(1))
                    .map(|at| &args[at]),
            );
        }
        match self.movable {
            Some(Movable::Streams) => return streams::keys(args),
            Some(Movable::Stored) => return sort::keys(args),
            Some(Movable::StoredNear) => return geo::keys(args),
            Some(Movable::CountedPairs) => return strings::msetex::keys(args),
            Some(Movable::Counted(_)) | None => {}
        }
        if let Some(Movable::Counted(at)) = self.movable {
            let count = args.get(at).and_then(|count| parse_i64(count));
            let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
            match args.get(at + 1..).and_then(|rest| rest.get(..count)) {
                Some(counted) if count > 0 => keys.extend(counted),
                _ => keys.clear(),
            }
        }
        keys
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
        let run = spec.run().ok_or_else(unknown)?;
        Ok(Call {
            spec,
            run,
            args,
            is_resp3: plain.is_some(),
        })
    }
}
