//! Determines the keyspace events (`notify-keyspace-events`) of a command from its name, arguments and reply, and from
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
use super::strings::SetReply;
use super::{Command, Touches};
use crate::keyspace::Value;
use crate::notices::{Before, Notice, Touched};
use crate::overlay::Overlay;
use quorate_base::Reply;
use quorate_base::events::Events;
use streams::Streams;

/// Commands with one event for each key that they change, followed by `del` if the key is gone: name, class, event.
const SIMPLE: &[(&str, Events, &str)] = &[
    ("append", Events::STRING, "append"),
    ("setrange", Events::STRING, "setrange"),
    ("incrby", Events::STRING, "incrby"),
    ("incrbyfloat", Events::STRING, "incrbyfloat"),
    ("setbit", Events::STRING, "setbit"),
    ("bitfield", Events::STRING, "setbit"),
    ("pfadd", Events::STRING, "pfadd"),
    ("pfmerge", Events::STRING, "pfadd"),
    ("mset", Events::STRING, "set"),
    ("msetnx", Events::STRING, "set"),
    ("persist", Events::GENERIC, "persist"),
    ("restore", Events::GENERIC, "restore"),
    ("mrestore", Events::GENERIC, "restore"),
    ("rpush", Events::LIST, "rpush"),
    ("rpushx", Events::LIST, "rpush"),
    ("lpush", Events::LIST, "lpush"),
    ("lpushx", Events::LIST, "lpush"),
    ("linsert", Events::LIST, "linsert"),
    ("lset", Events::LIST, "lset"),
    ("lrem", Events::LIST, "lrem"),
    ("ltrim", Events::LIST, "ltrim"),
    ("lpop", Events::LIST, "lpop"),
    ("blpop", Events::LIST, "lpop"),
    ("rpop", Events::LIST, "rpop"),
    ("brpop", Events::LIST, "rpop"),
    ("sadd", Events::SET, "sadd"),
    ("srem", Events::SET, "srem"),
    ("spop", Events::SET, "spop"),
    ("hset", Events::HASH, "hset"),
    ("hmset", Events::HASH, "hset"),
    ("hsetnx", Events::HASH, "hset"),
    ("hincrby", Events::HASH, "hincrby"),
    ("hincrbyfloat", Events::HASH, "hincrbyfloat"),
    ("hdel", Events::HASH, "hdel"),
    ("zincrby", Events::ZSET, "zincr"),
    ("geoadd", Events::ZSET, "zadd"),
    ("zrem", Events::ZSET, "zrem"),
    ("zremrangebyrank", Events::ZSET, "zremrangebyrank"),
    ("zremrangebyscore", Events::ZSET, "zremrangebyscore"),
    ("zremrangebylex", Events::ZSET, "zremrangebylex"),
    ("zpopmin", Events::ZSET, "zpopmin"),
    ("bzpopmin", Events::ZSET, "zpopmin"),
    ("zpopmax", Events::ZSET, "zpopmax"),
    ("bzpopmax", Events::ZSET, "zpopmax"),
    ("xtrim", Events::STREAM, "xtrim"),
    ("xdel", Events::STREAM, "xdel"),
    ("xdelay", Events::STREAM, "xdelay"),
    ("xpromote", Events::STREAM, "xadd"),
    ("xdeadletter", Events::STREAM, "xdeadletter"),
    ("xsetid", Events::STREAM, "xsetid"),
];

/// Commands that store their result. If it is empty, the only event is `del`, and only if the key existed.
const STORING: &[(&str, Events, &str)] = &[
    ("bitop", Events::STRING, "set"),
    ("sinterstore", Events::SET, "sinterstore"),
    ("sunionstore", Events::SET, "sunionstore"),
    ("sdiffstore", Events::SET, "sdiffstore"),
    ("zunionstore", Events::ZSET, "zunionstore"),
    ("zinterstore", Events::ZSET, "zinterstore"),
    ("zdiffstore", Events::ZSET, "zdiffstore"),
    ("zrangestore", Events::ZSET, "zrangestore"),
    ("geosearchstore", Events::ZSET, "geosearchstore"),
    ("georadius", Events::ZSET, "georadiusstore"),
    ("georadiusbymember", Events::ZSET, "georadiusstore"),
    ("sort", Events::LIST, "sortstore"),
];

/// These cause their event whenever they succeed, even if they change nothing.
const ALWAYS: &[&str] = &["hset", "hmset", "lset", "pfmerge", "ltrim", "xsetid"];

fn rule(rules: &[(&str, Events, &'static str)], name: &str) -> Option<(Events, &'static str)> {
    let found = rules.iter().find(|(known, ..)| *known == name);
    found.map(|(_, class, event)| (*class, *event))
}

/// The name as in the tables above, with the arguments if the [`Command`] keeps them.
fn parts(command: &Command) -> (&'static str, &[Bytes]) {
    let name = match command {
        Command::Call(call) | Command::Page(call) => return call.parts(),
        Command::Set(_) => "set",
        Command::GetDel { .. } => "getdel",
        Command::GetEx { .. } => "getex",
        Command::MSet { .. } => "mset",
        Command::MSetNx { .. } => "msetnx",
        Command::Append { .. } => "append",
        Command::IncrBy { .. } => "incrby",
        Command::IncrByFloat { .. } => "incrbyfloat",
        Command::SetRange { .. } => "setrange",
        Command::Del { .. } => "del",
        Command::Expire(_) => "expire",
        Command::Persist { .. } => "persist",
        Command::Rename { .. } => "rename",
        Command::Move { .. } => "move",
        Command::Copy(_) => "copy",
        _ => "",
    };
    (name, &[])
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
fn read_keys<'a>(name: &str, args: &[Bytes], command: &'a Command) -> Vec<&'a Bytes> {
    let mut keys = keys(command);
    let all = match command {
        Command::Set(set) => set.reply == SetReply::Old,
        Command::GetDel { .. } | Command::GetEx { .. } => true,
        Command::Copy(_) => {
            keys.truncate(1);
            true
        }
        Command::Fetch { .. } | Command::RecordedReplies { .. } | Command::Stamp { .. } => false,
        _ => match name {
            "object" | "memory|usage" | "hgetex" => false,
            "bitfield" => !args
                .iter()
                .any(|arg| is(Some(arg), "set") || is(Some(arg), "incrby")),
            "sort" | "georadius" | "georadiusbymember" => {
                keys.truncate(1);
                true
            }
            "pfmerge" | "xack" | "xackcheck" | "xackdel" | "xreadgroup" => true,
            _ if rule(STORING, name).is_some() => {
                keys.remove(0);
                true
            }
            _ => !command.is_write(),
        },
    };
    if !all {
        return Vec::new();
    }
    if name == "xread" {
        // Redis looks each key up twice, and reports both.
        return keys.iter().chain(&keys).copied().collect();
    }
    keys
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

/// The string that a command on bits is about to change. If it is the same afterwards, there is no event.
fn bits(name: &str, args: &[Bytes], view: &Overlay<'_>) -> Option<Value> {
    let key = args.first().filter(|_| matches!(name, "setbit" | "bitfield"))?;
    view.get(key).map(|(value, _)| value.to_value())
}

fn zadd_increments(args: &[Bytes]) -> bool {
    let options = args
        .iter()
        .skip(1)
        .take_while(|arg| arg.iter().all(u8::is_ascii_alphabetic));
    options.into_iter().any(|arg| is(Some(arg), "incr"))
}

/// Runs a command on an overlay that has a recorder, and records its events.
pub(super) fn run_recorded(command: &Command, view: &mut Overlay<'_>) -> Reply {
    let (name, args) = parts(command);
    let mut events = Collector { notices: Vec::new() };
    for key in read_keys(name, args, command) {
        if view.before(key) != Before::There {
            events.add(Events::MISS, "keymiss", key);
        }
    }
    let before = Streams::look(name, args, command, view);
    let bits = bits(name, args, view);
    let reply = command.perform(view);
    let mut touched = view.take_touched();
    let text = bits.as_ref().and_then(Value::as_str);
    if text.is_some() && text == self::bits(name, args, view).as_ref().and_then(Value::as_str) {
        touched.clear();
    }
    let after = Streams::look(name, args, command, view);
    if name == "mset" || name == "msetnx" || name.is_empty() || matches!(command, Command::Del { .. }) {
        // Each write separately, even if a key is named twice.
        if name.starts_with("mset") {
            for touched in &touched {
                events.simple(Events::STRING, "set", touched);
            }
        } else {
            events.variants(command, &reply, &touched);
        }
        view.say(events.notices);
        return reply;
    }
    let touched = merged(touched);
    let told = events.moves(name, args, &touched)
        || events.hashes(name, args, &reply, view, &touched)
        || events.streams(name, args, (&before, &after), &touched);
    if !told {
        let always = ALWAYS.contains(&name) && !reply.is_error() && touched.is_empty();
        let unchanged: Vec<Touched> = keys(command)
            .into_iter()
            .take(usize::from(always))
            .filter(|key| view.before(key) == Before::There)
            .map(|key| Touched {
                key: key.clone(),
                before: Before::There,
                after: true,
            })
            .collect();
        for touched in touched.iter().chain(&unchanged) {
            if name == "zadd" {
                let event = if zadd_increments(args) { "zincr" } else { "zadd" };
                events.simple(Events::ZSET, event, touched);
            } else if name.starts_with("json.") {
                // As in Redis, no `del` follows if the key is gone.
                let event = if name == "json.forget" { "json.del" } else { name };
                events.appears(touched);
                events.add(Events::MODULE, event, &touched.key);
            } else if let Some((class, event)) = rule(SIMPLE, name) {
                events.simple(class, event, touched);
            } else if let Some((class, event)) = rule(STORING, name) {
                events.stored(class, event, touched);
            }
        }
        events.variants(command, &reply, &touched);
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
