//! Decides whether a user may run a request: [`User::check`]. Every way of a client to the data leads through it.

use std::borrow::Cow;
use std::cell::OnceCell;

use bytes::Bytes;

use super::counterparts;
use super::selector::{Access, Selector};
use super::user::User;
use crate::catalogue::facts::{self, Fact};
use crate::catalogue::keys::{has_flag, places};
use quorate_machine::commands::{self, Begin, Keys, Spec, key_places};
use quorate_machine::feed::Options;
use quorate_machine::gateway_commands::{Effect, Tag};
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
    entry: &'static Fact,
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
            entry: facts::called(&request)?,
            request,
            keys: OnceCell::new(),
        })
    }

    fn keys(&self) -> &[(usize, Access)] {
        self.keys.get_or_init(|| self.find_keys())
    }

    /// The keys that the command will use. Its key specs tell what it does with them; a key that they miss counts as read and written.
    fn find_keys(&self) -> Vec<(usize, Access)> {
        let mut described = self.entry.keys(&self.request).unwrap_or_default();
        let compares = self.compares();
        let access = |flags: &str| Access {
            reads: compares || has_flag(flags, "access"),
            writes: flags
                .split(' ')
                .any(|flag| matches!(flag, "insert" | "delete" | "update")),
        };
        let Some(spec) = self.entry.data else {
            return described
                .into_iter()
                .map(|(at, flags)| (at, access(flags)))
                .collect();
        };
        described.sort_by_key(|(at, _)| *at);
        let before = 1 + usize::from(spec.name.contains('|'));
        let used = key_places(spec, self.request.get(before..).unwrap_or_default());
        let of = |place: usize| {
            let at = place + before;
            match described.get(described.partition_point(|(other, _)| *other < at)) {
                Some(&(other, flags)) if other == at => (at, access(flags)),
                _ => (at, Access::BOTH),
            }
        };
        let mut keys: Vec<(usize, Access)> = used.into_iter().map(of).collect();
        // It only stores these names, but whoever names a stream for dead letters can have entries added there.
        if let Keys::At(specs) = spec.keys {
            for stored in specs.iter().filter(|key| matches!(key.begin, Begin::Keyword(..))) {
                let found = places(stored, &self.request).unwrap_or_default();
                keys.extend(found.into_iter().map(|at| (at, access(stored.flags))));
            }
        }
        keys
    }

    /// The position of a key that is restored from a payload with dead letters, which may name any key.
    fn restores_dead_letters(&self) -> Option<usize> {
        if !self.entry.data?.tags.contains(&commands::Tag::Restores) {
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
            .filter(|_| self.entry.has(Tag::CreatesFeed))?;
        (!selector.reads_prefixes(&Options::parse(options).ok()?.prefixes)).then_some(2)
    }

    /// Whether the reply to this write depends on the value of its key: `SET key value IFEQ guess`, `DELEX key IFEQ guess`.
    fn compares(&self) -> bool {
        let tags = self.entry.data.map(|spec| spec.tags).unwrap_or_default();
        let options = tags.iter().find_map(|tag| match tag {
            commands::Tag::ComparesFrom(at) => Some(*at),
            _ => None,
        });
        let Some(options) = options else { return false };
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
        let are_patterns = self.entry.has(Tag::SubscribesToPatterns);
        if are_patterns || self.entry.has(Tag::Subscribes) {
            (1..count, are_patterns)
        } else if self.entry.own.is_some_and(|own| own.effect == Effect::Publishes) {
            (1..count.min(2), false)
        } else {
            (0..0, false)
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
        if !self.entry.data.is_some_and(Spec::has_patterns) {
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
        let called = Called::of(request).ok_or(Denied::Command("unknown"))?;
        let mut worst = Refusal::Command;
        for selector in &self.selectors {
            match called.fits(selector) {
                Ok(()) => {
                    self.check_counterparts(&called, selector)?;
                    return self.check_other_keys(&called);
                }
                Err(refusal) => worst = worst.max(refusal),
            }
        }
        Err(called.denied(worst))
    }

    /// One of Quorate's own commands, which `granting` allows, also needs the Redis command that it mirrors.
    fn check_counterparts(&self, called: &Called<'_>, granting: &Selector) -> Result<(), Denied> {
        let lacks = |needed: &&Fact| {
            !self
                .selectors
                .iter()
                .any(|selector| selector.commands.has(needed))
        };
        let lacking = counterparts::needed_for(called.entry, &called.request, &granting.commands).find(lacks);
        lacking.map_or(Ok(()), |lacking| Err(Denied::Command(lacking.name)))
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
