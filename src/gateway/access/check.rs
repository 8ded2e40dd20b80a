//! Decides whether a user may run a request: [`User::check`]. Every way of a client to the data leads through it.

use std::borrow::Cow;
use std::cell::OnceCell;

use bytes::Bytes;

use super::index::{self, Entry};
use super::selector::{Access, Selector};
use super::user::User;
use crate::catalogue::command::places;
use quorate_machine::commands::{self, key_places};
use quorate_machine::feed::Options;
use quorate_machine::rdb;

/// Why a user may not run a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Denied {
    /// The command or subcommand.
    Command(&'static str),
    /// A key that the request names.
    Key(Bytes),
    Channel(Bytes),
    /// `BY` or `GET` of `SORT` may read any key, which the user may not.
    Sort(&'static str),
}

/// Options by which a write tells what the key holds. Redis 7.0 has none of them.
const COMPARE: &[&str] = &["ifeq", "ifne", "ifdeq", "ifdne"];

/// The position of the destination in `XDEADLETTER key group TO destination …`.
const DESTINATION: usize = 4;

/// A refusal by one selector. Of several, the largest is reported, as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Refusal {
    Command,
    /// With the position in the request.
    Key(usize),
    Channel(usize),
}

/// A request, taken apart as far as selectors need it.
struct Called<'a> {
    entry: &'static Entry,
    /// With the name of a subcommand as a word of its own.
    request: Cow<'a, [Bytes]>,
    /// Positions of its keys, and what the command does with each. Most users may use all keys, and need them not.
    keys: OnceCell<Vec<(usize, Access)>>,
}

impl<'a> Called<'a> {
    fn of(request: &'a [Bytes]) -> Option<Called<'a>> {
        let name = request.first()?;
        // The gateway joins the names of `MEMORY USAGE`.
        let request = match name.iter().position(|&byte| byte == b'|') {
            None => Cow::Borrowed(request),
            Some(bar) => {
                let names = [name.slice(..bar), name.slice(bar + 1..)];
                names.into_iter().chain(request[1..].iter().cloned()).collect()
            }
        };
        Some(Called {
            entry: index::called(&request)?,
            request,
            keys: OnceCell::new(),
        })
    }

    fn keys(&self) -> &[(usize, Access)] {
        self.keys.get_or_init(|| self.find_keys())
    }

    /// The keys that the command will use, as its own table says. Redis's metadata tells what it does with them; without that, it counts as
    /// reading and writing them.
    fn find_keys(&self) -> Vec<(usize, Access)> {
        let described = self.entry.fact.map(|fact| places(fact, &self.request));
        let described = described.and_then(Result::ok).unwrap_or_default();
        let compares = self.compares();
        let access = |flags: &[&str]| Access {
            reads: compares || flags.contains(&"access"),
            writes: ["insert", "delete", "update"]
                .iter()
                .any(|flag| flags.contains(flag)),
        };
        let described = described.into_iter().map(|(at, flags)| (at, access(&flags)));
        let by_name = commands::find(&self.request[0]).map(|spec| (spec, 1));
        let by_subcommand = || commands::find(self.entry.name.as_bytes()).map(|spec| (spec, 2));
        let Some((spec, before)) = by_name.or_else(by_subcommand) else {
            return described.collect();
        };
        let described: Vec<(usize, Access)> = described.collect();
        let used = key_places(spec, self.request.get(before..).unwrap_or_default());
        let of = |place: usize| {
            let at = place + before;
            let known = described.iter().find(|(other, _)| *other == at);
            (at, known.map_or(Access::BOTH, |(_, access)| *access))
        };
        // It only stores the name of the stream for dead letters, but whoever does that can have entries added there.
        let names_later_key = spec.name == "xdeadletter" && self.request.len() > DESTINATION;
        let later = names_later_key.then(|| (DESTINATION, access(&["insert"])));
        used.into_iter().map(of).chain(later).collect()
    }

    /// The position of a key that is restored from a payload with dead letters, which may name any key.
    fn restores_dead_letters(&self) -> Option<usize> {
        if !matches!(self.entry.name, "restore" | "restore-asking" | "mrestore") {
            return None;
        }
        let mut keys = self.keys().iter().map(|(at, _)| *at);
        keys.find(|at| {
            self.request
                .get(at + 2)
                .is_some_and(|payload| rdb::may_have_dead_letters(payload))
        })
    }

    /// The position of the key of a new feed, if it would get changes of keys that the selector may not read.
    fn captures_unreadable(&self, selector: &Selector) -> Option<usize> {
        let options = self
            .request
            .get(3..)
            .filter(|_| self.entry.name == "feed|create")?;
        (!selector.reads_prefixes(&Options::parse(options).ok()?.prefixes)).then_some(2)
    }

    /// Whether the reply to this write depends on the value of its key: `SET key value IFEQ guess`, `DELEX key IFEQ guess`.
    fn compares(&self) -> bool {
        let options = match self.entry.name {
            "set" => 3,
            "delex" => 2,
            _ => return false,
        };
        let mut words = self.request.iter().skip(options);
        words.any(|word| {
            COMPARE
                .iter()
                .any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
        })
    }

    /// Positions of its channels, and whether they are patterns. Everyone may unsubscribe.
    fn channels(&self) -> (std::ops::Range<usize>, bool) {
        let count = self.request.len();
        match self.entry.name {
            "subscribe" | "ssubscribe" => (1..count, false),
            "psubscribe" => (1..count, true),
            "publish" | "spublish" => (1..count.min(2), false),
            _ => (0..0, false),
        }
    }

    fn fits(&self, selector: &Selector) -> Result<(), Refusal> {
        if !self.entry.is_for_strangers() && !selector.commands.allows(self.entry, &self.request) {
            return Err(Refusal::Command);
        }
        if !selector.has_all_keys() {
            let mut keys = self.keys().iter();
            let refused = keys.find(|(at, access)| !selector.allows_key(&self.request[*at], *access));
            if let Some(at) = refused
                .map(|(at, _)| *at)
                .or_else(|| self.restores_dead_letters())
                .or_else(|| self.captures_unreadable(selector))
            {
                return Err(Refusal::Key(at));
            }
        }
        let (mut channels, are_patterns) = self.channels();
        match channels.find(|&at| !selector.allows_channel(&self.request[at], are_patterns)) {
            Some(at) => Err(Refusal::Channel(at)),
            None => Ok(()),
        }
    }

    /// The option of `SORT` that makes it read keys which it doesn't name.
    fn reads_other_keys(&self) -> Option<&'static str> {
        if !matches!(self.entry.name, "sort" | "sort_ro") {
            return None;
        }
        let mut at = 2;
        while let Some(word) = self.request.get(at) {
            at += match word.to_ascii_lowercase().as_slice() {
                b"get" if at + 1 < self.request.len() => return Some("GET"),
                b"by" => match self.request.get(at + 1) {
                    Some(pattern) if pattern.contains(&b'*') => return Some("BY"),
                    _ => 2,
                },
                b"limit" => 3,
                b"store" => 2,
                _ => 1,
            };
        }
        None
    }

    fn denied(&self, refusal: Refusal) -> Denied {
        match refusal {
            Refusal::Command => Denied::Command(self.entry.name),
            Refusal::Key(at) => Denied::Key(self.request[at].clone()),
            Refusal::Channel(at) => Denied::Channel(self.request[at].clone()),
        }
    }
}

impl User {
    /// Whether the user may run this request, which begins with the command's name.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check(&self, request: &[Bytes]) -> Result<(), Denied> {
        // A unit test makes sure that the index has all commands.
        let called = Called::of(request).ok_or(Denied::Command("unknown"))?;
        let mut worst = Refusal::Command;
        for selector in &self.selectors {
            match called.fits(selector) {
                Ok(()) => return self.check_other_keys(&called),
                Err(refusal) => worst = worst.max(refusal),
            }
        }
        Err(called.denied(worst))
    }

    /// `SORT` may read keys that it doesn't name only for users who may read every key.
    fn check_other_keys(&self, called: &Called<'_>) -> Result<(), Denied> {
        let may = |selector: &Selector| selector.reads_every_key() && called.fits(selector).is_ok();
        match called.reads_other_keys() {
            Some(option) if !self.selectors.iter().any(may) => Err(Denied::Sort(option)),
            _ => Ok(()),
        }
    }

    /// Whether the user may listen to a channel, or to a pattern.
    #[must_use]
    pub(crate) fn may_listen(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| selector.allows_channel(name, is_pattern))
    }
}
