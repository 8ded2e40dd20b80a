//! Determines the keyspace events (`notify-keyspace-events`) of a command from its declaration, arguments and reply, and from
//! the keys that it has written.
//!
//! Not here: `evicted`, and `expired` of keys that no command touches. The code that removes those keys reports them.

mod hashes;
mod moves;
mod streams;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::expiry::Expiry;
use super::memcached::Memcached;
use super::table::spec::Test;
use super::{Command, Touches};
use crate::keyspace::Value;
use crate::notices::{Before, Notice, Touched};
use crate::overlay::Overlay;
pub(super) use hashes::{of_hexpire, of_hgetex, of_hsetex};
use quorate_base::Reply;
use quorate_base::events::Events;
pub(super) use streams::Compared;
use streams::Streams;

/// The events of a write.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::enum_variant_names, reason = "declarations name the variants alone")]
pub(crate) enum Event {
    NoEvent,
    /// One for each key that it changes, followed by `del` if the key is gone.
    Each(Events, &'static str),
    /// The same, and twice for a key that is named twice.
    EachWrite(Events, &'static str),
    /// The same whenever it succeeds, even if it changes nothing.
    Always(Events, &'static str),
    /// The same, unless the string has the same bytes afterwards.
    IfChanged(Events, &'static str),
    /// The same, with a name that depends on the arguments.
    Chosen(Events, fn(&[Bytes]) -> &'static str),
    /// It stores a result. If that is empty, the only event is `del`, and only if the key existed.
    Stored(Events, &'static str),
    /// As in Redis's modules, no `del` follows if the key is gone.
    Module(&'static str),
    /// Those of its pops and pushes (`transfer.rs`).
    OfTransfer,
    /// The function names the events of a hash, from the arguments, the reply and the state afterwards.
    OfFields(fn(&[Bytes], &Reply, &Overlay<'_>) -> &'static [&'static str]),
    OfStream(Compared),
    /// They follow from the variant of [`Command`].
    OfVariant,
    /// The command's function records them.
    Recorded,
}

/// The keys for which a command reports `keymiss` if they don't exist.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Misses {
    NoKey,
    EachKey,
    EachKeyIf(Test),
    /// Redis looks each key up twice, and reports both.
    EachKeyTwice,
    FirstKey,
    /// All but the first.
    Sources,
}

fn is(arg: Option<&Bytes>, word: &str) -> bool {
    arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

fn keys(command: &Command) -> Vec<&Bytes> {
    match command.touches() {
        Touches::Keys(keys) => keys.into_iter().collect(),
        Touches::Everything | Touches::Shard(_) => Vec::new(),
    }
}

/// Keys that the command reads. For those that don't exist Redis reports `keymiss`.
fn read_keys(command: &Command) -> Vec<&Bytes> {
    let misses = match command {
        Command::Memcached(_) | Command::Feed { .. } if !command.is_write() => Misses::EachKey,
        _ => command.spec().map_or(Misses::NoKey, |spec| spec.misses),
    };
    match misses {
        Misses::EachKey => keys(command),
        Misses::EachKeyIf(reads) if reads(command.args()) => keys(command),
        Misses::NoKey | Misses::EachKeyIf(_) => Vec::new(),
        Misses::EachKeyTwice => keys(command).repeat(2),
        Misses::FirstKey => keys(command).into_iter().take(1).collect(),
        Misses::Sources => keys(command).into_iter().skip(1).collect(),
    }
}

/// Collects the events of one command.
struct Collector {
    notices: Vec<Notice>,
}

impl Collector {
    fn add(&mut self, class: Events, event: &'static str, key: &Bytes) {
        // Copied, because a slice would keep the request's whole buffer in memory.
        let key = Bytes::copy_from_slice(key);
        self.notices.push(Notice { class, event, key });
    }

    /// Adds `new` if the command has created the key, after `expired` if an expired one was there.
    fn appears(&mut self, touched: &Touched) {
        if touched.before == Before::Expired {
            self.add(Events::EXPIRED, "expired", &touched.key);
        }
        if touched.before != Before::There && touched.after {
            self.add(Events::NEW, "new", &touched.key);
        }
    }

    /// Adds `del` if the command has removed the key.
    fn goes(&mut self, touched: &Touched) {
        if touched.before == Before::There && !touched.after {
            self.add(Events::GENERIC, "del", &touched.key);
        }
    }

    fn simple(&mut self, class: Events, event: &'static str, touched: &Touched) {
        self.appears(touched);
        if touched.before == Before::There || touched.after {
            self.add(class, event, &touched.key);
        }
        self.goes(touched);
    }

    fn each(&mut self, class: Events, event: &'static str, touched: &[Touched]) {
        for one in touched {
            self.simple(class, event, one);
        }
    }

    fn stored(&mut self, class: Events, event: &'static str, touched: &Touched) {
        self.appears(touched);
        if touched.after {
            self.add(class, event, &touched.key);
        }
        self.goes(touched);
    }

    fn expires(&mut self, touched: &Touched) {
        self.appears(touched);
        if touched.after {
            self.add(Events::GENERIC, "expire", &touched.key);
        }
        self.goes(touched);
    }

    fn of_memcached(&mut self, command: &Memcached, touched: &Touched) {
        match (command, command.event()) {
            (_, Some((event, expires))) => {
                self.stored(Events::STRING, event, touched);
                if expires && touched.after {
                    self.add(Events::GENERIC, "expire", &touched.key);
                }
            }
            (Memcached::Touch { .. } | Memcached::Look(_), None) => self.expires(touched),
            (Memcached::Delete(_), None) => {
                self.appears(touched);
                self.goes(touched);
            }
            // `gets` stores the CAS number that it returns. That is no change of the value.
            _ => {}
        }
    }

    fn variants(&mut self, command: &Command, reply: &Reply, touched: &[Touched]) {
        match command {
            Command::Memcached(command) => {
                for touched in touched {
                    self.of_memcached(command, touched);
                }
            }
            Command::Set(set) => {
                for touched in touched {
                    self.appears(touched);
                    self.add(Events::STRING, "set", &touched.key);
                    if matches!(set.expiry, Expiry::When(_)) {
                        self.add(Events::GENERIC, "expire", &touched.key);
                    }
                    if !touched.after {
                        self.add(Events::EXPIRED, "expired", &touched.key);
                    }
                }
            }
            Command::GetEx { expiry, .. } if *expiry == Expiry::Never => {
                for touched in touched {
                    self.simple(Events::GENERIC, "persist", touched);
                }
            }
            Command::GetEx { .. } | Command::Expire(_) => {
                for touched in touched {
                    self.expires(touched);
                }
            }
            Command::GetDel { .. } | Command::Del { .. } => {
                for touched in touched {
                    self.appears(touched);
                    self.goes(touched);
                }
            }
            Command::Rename { from, to, .. } if from != to && !touched.is_empty() => {
                if touched
                    .iter()
                    .any(|touched| touched.key == to && touched.before == Before::Expired)
                {
                    self.add(Events::EXPIRED, "expired", to);
                }
                self.add(Events::NEW, "new", to);
                self.add(Events::GENERIC, "rename_from", from);
                self.add(Events::GENERIC, "rename_to", to);
            }
            // The gateway has collected all other events.
            Command::Put { .. } | Command::Redo(_) => {
                for touched in touched.iter().filter(|it| it.before == Before::Expired) {
                    self.add(Events::EXPIRED, "expired", &touched.key);
                }
            }
            Command::Move { from, to } if *reply == Reply::Int(1) => {
                self.add(Events::NEW, "new", to);
                self.add(Events::GENERIC, "move_from", from);
                self.add(Events::GENERIC, "move_to", to);
            }
            Command::Copy(copy) if *reply == Reply::Int(1) => {
                if touched.iter().any(|touched| touched.before == Before::Expired) {
                    self.add(Events::EXPIRED, "expired", &copy.to);
                }
                self.add(Events::NEW, "new", &copy.to);
                self.add(Events::GENERIC, "copy_to", &copy.to);
            }
            _ => {}
        }
    }
}

/// Runs a command on an overlay that has a recorder, and records its events.
pub(super) fn run_recorded(command: &Command, view: &mut Overlay<'_>) -> Reply {
    let (mut events, args) = (Collector { notices: Vec::new() }, command.args());
    for key in read_keys(command) {
        if view.before(key) != Before::There {
            events.add(Events::MISS, "keymiss", key);
        }
    }
    let declared = command
        .spec()
        .map(|spec| spec.write().map_or(Event::NoEvent, |(_, event, _)| *event));
    let event = declared.unwrap_or(Event::OfVariant);
    let string = |view: &Overlay<'_>| {
        let key = args.first().filter(|_| matches!(event, Event::IfChanged(..)))?;
        Some(view.get(key)?.0.to_value())
    };
    let (stream_before, string_before) = (Streams::look(event, command, view), string(view));
    let reply = command.perform(view);
    let mut touched = view.take_touched();
    if declared.is_some() && !matches!(event, Event::EachWrite(..)) {
        touched = merged(touched);
    }
    if matches!(event, Event::Always(..)) && touched.is_empty() && !reply.is_error() {
        let there = args
            .first()
            .filter(|key| view.before(key) == Before::There)
            .cloned();
        touched.extend(there.map(|key| Touched {
            key,
            before: Before::There,
            after: true,
        }));
    }
    let text = string_before.as_ref().and_then(Value::as_str);
    match event {
        Event::IfChanged(..) if text.is_some() && text == string(view).as_ref().and_then(Value::as_str) => {}
        Event::NoEvent | Event::Recorded => {}
        Event::Each(class, name)
        | Event::EachWrite(class, name)
        | Event::Always(class, name)
        | Event::IfChanged(class, name) => events.each(class, name, &touched),
        Event::Chosen(class, name) => events.each(class, name(args), &touched),
        Event::Stored(class, name) => touched.iter().for_each(|one| events.stored(class, name, one)),
        Event::Module(name) => {
            for one in &touched {
                events.appears(one);
                events.add(Events::MODULE, name, &one.key);
            }
        }
        Event::OfTransfer => events.transfer(command, &touched),
        Event::OfFields(names) => events.fields(names(args, &reply, view), &touched),
        Event::OfStream(compared) => {
            let after = Streams::look(event, command, view);
            events.streams(compared, args, (&stream_before, &after), &touched);
        }
        Event::OfVariant => events.variants(command, &reply, &touched),
    }
    view.say(events.notices);
    reply
}

/// Merges the writes of each key, in the order of the first ones.
fn merged(touched: Vec<Touched>) -> Vec<Touched> {
    if touched.len() <= 1 {
        return touched;
    }
    let (mut merged, mut places) = (Vec::<Touched>::with_capacity(touched.len()), BTreeMap::new());
    for one in touched {
        let place = *places.entry(one.key.clone()).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(other) => other.after = one.after,
            None => merged.push(one),
        }
    }
    merged
}
