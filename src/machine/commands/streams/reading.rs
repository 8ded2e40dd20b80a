//! `XREAD` and `XREADGROUP`, and what they wait for if they block.

use bytes::Bytes;
use smallvec::SmallVec;

use super::delivering::{Consumer, Room};
use super::feeds::{check_pending, check_position};
use super::info::LAST;
use super::work;
use super::{View, edit_group, entry, has_group, ids, no_group, read};
use crate::Rules;
use crate::commands::args::{Args, parse_i64};
use crate::commands::blocking::{Need, Waits};
use crate::commands::table::spec::Shares;
use crate::commands::{Command, Done, Spec, bounded, table};
use crate::values::stream::{Id, Stream};
use quorate_base::database::name_of;
use quorate_base::limits::REPLIES_BYTES_MAX;
use quorate_base::{ErrorKind, Millis, Reply};

commands! {
    "xread" "Returns entries of streams beyond ids, waiting for some." {
        run: Waits(xread, |args| waits("xread", args)), arity: -4, keys: FoundBy(keys, &[half_after("STREAMS", 1, "RO access")]),
        across: ByKey(shares, Join::Keyed),
        access: Reads, misses: EachKeyTwice, reply: AnySize, work: Computed(work::delivered),
        examples: "flat: COUNT 10 STREAMS stream none 0 0; linear: STREAMS stream 0; linear: STREAMS (stream:#) (0)",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Slow], tags: &[],
        docs: "arguments count,integer,=COUNT,? count,integer,=MAXCOUNT,? bytes,integer,=MAXSIZE,? milliseconds,integer,=BLOCK,? \
            streams,block,=STREAMS(key,key,#0,* id,string,*)",
    }
    "xreadgroup" "Delivers entries of streams to a consumer of a group, waiting for some." {
        run: Waits(xreadgroup, |args| waits("xreadgroup", args)), arity: -7, keys: FoundBy(keys, &[half_after("STREAMS", 4, "RO access")]),
        across: ByKey(shares, Join::Keyed),
        access: Writes(Shrinks, OfStream(Compared::Consumers), TimedIf(|it| selects_by_time(it.args()))), misses: EachKey, reply: AnySize,
        work: Computed(work::delivered),
        examples: "flat: GROUP idle c COUNT 2 STREAMS stream >; linear: GROUP idle c STREAMS stream >; \
            linear: GROUP busy c STREAMS stream 0; linear: GROUP busy d CLAIM 0 STREAMS stream >; \
            linear: GROUP idle c STREAMS (stream:#) (>)",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Slow], tags: &[],
        docs: "arguments group_consumer,block,=GROUP(group,string consumer,string) count,integer,=COUNT,? count,integer,=MAXCOUNT,? \
            bytes,integer,=MAXSIZE,? milliseconds,integer,=BLOCK,? min-idle-time,integer,=CLAIM,+8.4.0,? noack,pure-token,=NOACK,? \
            streams,block,=STREAMS(key,key,#0,* id,string,*)",
    }
}

/// The position from which a stream is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum From {
    /// `$`: entries that are added from now on.
    Now,
    /// `>`: entries that were not delivered to the group.
    New,
    /// `+`: the last entry.
    Last,
    After(Id),
}

/// The parsed arguments of either command.
#[derive(Debug)]
struct Reading {
    /// Group and consumer.
    group: Option<(Bytes, Bytes)>,
    /// For each stream.
    count: usize,
    /// For all streams together.
    most: usize,
    bytes: Option<usize>,
    timeout_ms: Option<Millis>,
    acknowledged: bool,
    min_idle: Option<Millis>,
    /// An invalid id is reported only if there is no error with its group.
    streams: Vec<(Bytes, Result<From, Reply>)>,
}

impl From {
    fn parse(text: &[u8], in_group: bool) -> Result<From, Reply> {
        match (text, in_group) {
            (b"$", false) => Ok(From::Now),
            (b"$", true) => Err(Reply::err(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return \
                 an empty result set.",
            )),
            (b">", true) => Ok(From::New),
            (b">", false) => Err(Reply::err(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            (b"+", false) => Ok(From::Last),
            (id, _) => ids::exact(id, 0).map(From::After),
        }
    }
}

fn timeout(text: &[u8]) -> Result<Millis, Reply> {
    let ms = parse_i64(text).ok_or_else(|| Reply::err("ERR timeout is not an integer or out of range"))?;
    Millis::try_from(ms).map_err(|_| Reply::err("ERR timeout is negative"))
}

fn min_idle(text: &[u8]) -> Result<Millis, Reply> {
    let ms =
        parse_i64(text).ok_or_else(|| Reply::err("ERR min-idle-time is not an integer or out of range"))?;
    Millis::try_from(ms).map_err(|_| Reply::err("ERR min-idle-time must be a positive integer"))
}

/// Parses the value of `MAXCOUNT` or `MAXSIZE`.
fn limit(text: &[u8], option: &str) -> Result<usize, Reply> {
    let most = parse_i64(text).ok_or_else(Reply::not_an_integer)?;
    let most = usize::try_from(most).ok().filter(|most| *most > 0);
    most.ok_or_else(|| Reply::err(format!("ERR {option} must be a positive integer")))
}

fn only_for_groups(option: &str) -> Reply {
    Reply::err(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

impl Reading {
    fn parse(a: &mut Args<'_>) -> Result<Reading, Reply> {
        let in_group = a.name() == "xreadgroup";
        let mut reading = Reading {
            group: None,
            count: usize::MAX,
            most: usize::MAX,
            bytes: None,
            timeout_ms: None,
            acknowledged: false,
            min_idle: None,
            streams: Vec::new(),
        };
        loop {
            match a.word().ok_or_else(Reply::syntax)?.as_str() {
                "BLOCK" => reading.timeout_ms = Some(timeout(a.value()?)?),
                "COUNT" => {
                    let count = parse_i64(a.value()?).ok_or_else(Reply::not_an_integer)?;
                    // Zero and negative counts mean all entries.
                    let count = usize::try_from(count).ok().filter(|count| *count > 0);
                    reading.count = count.unwrap_or(usize::MAX);
                }
                "MAXCOUNT" => reading.most = limit(a.value()?, "MAXCOUNT")?,
                "MAXSIZE" => reading.bytes = Some(limit(a.value()?, "MAXSIZE")?),
                "CLAIM" if !in_group => return Err(only_for_groups("CLAIM")),
                "CLAIM" => reading.min_idle = Some(min_idle(a.value()?)?),
                "GROUP" if !in_group => return Err(only_for_groups("GROUP")),
                "GROUP" => reading.group = Some((a.value()?.clone(), a.value()?.clone())),
                "NOACK" if !in_group => return Err(only_for_groups("NOACK")),
                "NOACK" => reading.acknowledged = true,
                "STREAMS" => break,
                _ => return Err(Reply::syntax()),
            }
        }
        let rest = a.all();
        if rest.is_empty() {
            return Err(Reply::syntax());
        }
        if !rest.len().is_multiple_of(2) {
            return Err(Reply::err(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
            ));
        }
        if in_group && reading.group.is_none() {
            return Err(Reply::err("ERR Missing GROUP option for XREADGROUP"));
        }
        if reading.count != usize::MAX && reading.most < reading.count {
            return Err(Reply::err("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        let (keys, from) = rest.split_at(rest.len() / 2);
        for (key, from) in keys.iter().zip(from) {
            reading.streams.push((key.clone(), From::parse(from, in_group)));
        }
        Ok(reading)
    }
}

/// The number of arguments that an option takes up; `None` for unknown ones and `STREAMS`.
fn width(option: &[u8]) -> Option<usize> {
    match option.to_ascii_uppercase().as_slice() {
        b"BLOCK" | b"COUNT" | b"MAXCOUNT" | b"MAXSIZE" | b"CLAIM" => Some(2),
        b"GROUP" => Some(3),
        b"NOACK" => Some(1),
        _ => None,
    }
}

/// Whether the arguments have one of these options.
fn has_any(args: &[Bytes], options: &[&str]) -> bool {
    let mut at = 0;
    while let Some(word) = args.get(at) {
        if options
            .iter()
            .any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
        {
            return true;
        }
        let Some(width) = width(word) else { return false };
        at += width;
    }
    false
}

/// Splits the arguments into those up to `STREAMS`, the keys, and the ids; `None` if they are wrong.
pub(super) fn parts(args: &[Bytes]) -> Option<(&[Bytes], &[Bytes], &[Bytes])> {
    let mut at = 0;
    while let Some(word) = args.get(at)
        && !word.eq_ignore_ascii_case(b"STREAMS")
    {
        at += width(word)?;
    }
    let (options, rest) = args.split_at_checked(at + 1)?;
    let (keys, ids) = rest.split_at(rest.len() / 2);
    (keys.len() == ids.len()).then_some((options, keys, ids))
}

/// Whether there is a `BLOCK` option, and no wrong argument in front of it.
#[must_use]
pub fn has_block_option(spec: &Spec, args: &[Bytes]) -> bool {
    let in_group = spec.name == "xreadgroup";
    let mut a = Args::new(spec.name, args);
    if !in_group && spec.name != "xread" {
        return false;
    }
    loop {
        let fine = match a.word().as_deref() {
            Some("BLOCK") => return a.remaining() > 0,
            Some("COUNT") => a.value().is_ok_and(|count| parse_i64(count).is_some()),
            Some(option @ ("MAXCOUNT" | "MAXSIZE")) => {
                a.value().is_ok_and(|most| limit(most, option).is_ok())
            }
            Some("CLAIM") => in_group && a.value().is_ok_and(|idle| min_idle(idle).is_ok()),
            Some("GROUP") => in_group && a.value().is_ok() && a.value().is_ok(),
            Some("NOACK") => in_group,
            _ => false,
        };
        if !fine {
            return false;
        }
    }
}

/// The keys among the arguments; none if the arguments are wrong.
pub(crate) fn keys(args: &[Bytes]) -> SmallVec<&Bytes, 2> {
    parts(args).map_or_else(SmallVec::new, |(_, keys, _)| keys.iter().collect())
}

/// Whether `XREADGROUP` has the option `CLAIM`.
pub(crate) fn selects_by_time(args: &[Bytes]) -> bool {
    has_any(args, &["CLAIM"])
}

/// `None` if all streams have a common limit.
fn shares(args: &[Bytes]) -> Option<Shares> {
    let (options, keys, ids) = parts(args).filter(|_| !has_any(args, &["MAXCOUNT", "MAXSIZE"]))?;
    let share = |(key, id)| options.iter().chain([key, id]).cloned().collect();
    Some(keys.iter().zip(ids).map(share).enumerate().collect())
}

impl Command {
    /// Commands that return the last ids of streams that are read from `$`. They must run before the command blocks, so
    /// that `$` means the same moment each time it is run again.
    #[must_use]
    pub fn looks_before_waiting(&self) -> Vec<Command> {
        let Command::Call(call) = self else {
            return Vec::new();
        };
        let ("xread", args) = call.parts() else {
            return Vec::new();
        };
        let Some((_, keys, ids)) = parts(args) else {
            return Vec::new();
        };
        let unknown = keys.iter().zip(ids).filter(|(_, id)| **id == "$");
        unknown.filter_map(|(key, _)| last_id(key)).collect()
    }

    /// Replaces each `$` with an id from the replies to [`Command::looks_before_waiting`].
    ///
    /// # Errors
    /// The reply for the client, if a last id could not be read.
    pub fn resolved(&self, looks: Vec<Reply>) -> Result<Command, Reply> {
        let Command::Call(call) = self else {
            return Ok(self.clone());
        };
        let (name, args) = call.parts();
        let mut args = args.to_vec();
        let first = parts(&args).map_or(args.len(), |(_, _, ids)| args.len() - ids.len());
        let unknown = args[first..].iter_mut().filter(|id| **id == "$");
        for (id, look) in unknown.zip(looks) {
            *id = match look {
                Reply::Array(ids) => match ids.into_iter().next() {
                    Some(Reply::Bulk(last)) => last,
                    _ => Bytes::from_static(b"0-0"),
                },
                other => return Err(other),
            };
        }
        let spec = table::find(name.as_bytes()).ok_or_else(Reply::syntax)?;
        table::parse(spec, &args)
    }

    /// For `XREADGROUP`: commands that show, for each of its streams in order, whether it fails there. None for other
    /// commands. [`Command::first_failure`] needs their replies.
    #[must_use]
    pub fn looks_after_failing(&self) -> Vec<Command> {
        let look = |reading: &Reading| {
            let (group, _) = reading.group.as_ref()?;
            let spec = table::find(b"xpending")?;
            let keys = reading.streams.iter();
            let looks = keys.map(|(key, _)| table::parse(spec, &[key.clone(), group.clone()]).ok());
            looks.collect::<Option<Vec<Command>>>()
        };
        self.group_reading().as_ref().and_then(look).unwrap_or_default()
    }

    /// The error that the command would reply, according to the replies to [`Command::looks_after_failing`]. `None` if
    /// it would succeed.
    #[must_use]
    pub fn first_failure(&self, looks: Vec<Reply>) -> Option<Reply> {
        let streams = self.group_reading()?.streams.into_iter().zip(looks);
        let mut failures = streams.filter_map(|((_, from), look)| match look {
            Reply::Error(_) => Some(in_group(look)),
            _ => from.err(),
        });
        failures.next()
    }

    fn group_reading(&self) -> Option<Reading> {
        let Command::Call(call) = self else { return None };
        let ("xreadgroup", args) = call.parts() else {
            return None;
        };
        Reading::parse(&mut Args::new("xreadgroup", args)).ok()
    }
}

/// Completes the error for a missing stream or group as `XREADGROUP` replies it.
fn in_group(error: Reply) -> Reply {
    match error {
        Reply::Error(text) if ErrorKind::of(&text) == ErrorKind::NoGroup => {
            Reply::Error(format!("{text} in XREADGROUP with GROUP option"))
        }
        other => other,
    }
}

fn last_id(key: &Bytes) -> Option<Command> {
    let spec = table::find(b"xinfo")?;
    let args = [Bytes::from_static(LAST.as_bytes()), key.clone()];
    table::parse(spec, &args).ok()
}

/// What the command waits for; `None` if it doesn't block with these arguments.
pub(crate) fn waits(name: &str, args: &[Bytes]) -> Option<Waits> {
    let reading = Reading::parse(&mut Args::new(name, args)).ok()?;
    let timeout_ms = reading.timeout_ms?;
    let need = |from: &Result<From, Reply>| match (from.as_ref().ok()?, &reading.group) {
        (From::New, Some((group, _))) => {
            let group = Bytes::copy_from_slice(group);
            Some(match reading.min_idle {
                Some(min_idle) => Need::Claimable { group, min_idle },
                None => Need::Undelivered(group),
            })
        }
        (From::After(id), None) => Some(Need::After(*id)),
        (From::Now, None) => Some(Need::After(Id::MAX)),
        (From::Last, None) => Some(Need::After(Id::ZERO)),
        // Reading a consumer's pending entries never blocks.
        _ => None,
    };
    let keys = reading.streams.iter();
    let keys = keys.map(|(key, from)| need(from).map(|need| (key.clone(), need)));
    Some(Waits {
        keys: keys.collect::<Option<_>>()?,
        timeout_ms: (timeout_ms > 0).then_some(timeout_ms),
    })
}

fn found(streams: Vec<(Reply, Reply)>) -> Reply {
    if streams.is_empty() {
        Reply::NilArray
    } else {
        Reply::Keyed(streams)
    }
}

fn xread(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let reading = Reading::parse(a)?;
    for (key, from) in &reading.streams {
        read(view, key)?;
        if from.clone()? == From::Last && view.rules() < Rules::REDIS_8 {
            return Err(ids::invalid());
        }
    }
    let mut room = Room::new(reading.most, reading.bytes);
    let (mut streams, mut weight) = (Vec::new(), 0);
    for (key, from) in reading.streams {
        let Some(stream) = read(view, &key)? else { continue };
        let newest = stream.newest_id().and_then(Id::prev);
        let after = match from? {
            From::After(id) => Some(id),
            From::Last => newest,
            From::Now | From::New => None,
        };
        check_position(stream, after.unwrap_or(stream.last))?;
        let Some(after) = after else { continue };
        let mut entries = Vec::new();
        for (id, fields) in stream.after(after).take(reading.count) {
            if !room.is_open() {
                break;
            }
            let entry = entry(id, fields);
            weight += entry.weight();
            bounded::check(view.rules(), weight)?;
            room.put(entry, &mut entries);
        }
        if !entries.is_empty() {
            streams.push((Reply::Bulk(name_of(&key)), Reply::Array(entries)));
        }
    }
    Ok(found(streams))
}

fn xreadgroup(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let reading = Reading::parse(a)?;
    let Some((group, consumer)) = &reading.group else {
        return Err(Reply::syntax());
    };
    // Checks all streams before it reads one, because an error must not deliver anything.
    for (key, from) in &reading.streams {
        if !has_group(view, key, group)? {
            return Err(in_group(no_group(key, group)));
        }
        let is_new = from.clone()? == From::New;
        if let Some((stream, group)) = read(view, key)?.and_then(|it| Some((it, it.group(group)?))) {
            check_pending(stream, group)?;
            if is_new {
                check_position(stream, group.delivered)?;
            }
        }
    }
    let consumer = Consumer {
        name: consumer,
        now: view.now(),
        rules: view.rules(),
        count: reading.count,
        acknowledged: reading.acknowledged,
        min_idle: reading.min_idle,
    };
    // A reply of that size is refused anyway, and the deliveries are dropped.
    let limit = (consumer.rules >= Rules::LARGE_REPLIES_STOP).then_some(REPLIES_BYTES_MAX);
    let mut room = Room::new(reading.most, reading.bytes.into_iter().chain(limit).min());
    let mut streams = Vec::new();
    for (key, from) in &reading.streams {
        if !room.is_open() {
            break;
        }
        let is_served = |stream: &Stream| {
            let group = stream.group(group);
            group.is_some_and(|group| consumer.is_served(stream, group))
        };
        // Under older rules, a consumer is created only if something is delivered to it.
        let is_new = *from == Ok(From::New);
        if is_new && consumer.rules < Rules::QUEUES && !read(view, key)?.is_some_and(is_served) {
            continue;
        }
        let entries = edit_group(view, key, group, |stream, group| {
            consumer.asks(group);
            match from {
                Ok(From::After(id)) => consumer.redeliver(stream, group, *id, &mut room),
                _ => consumer.deliver(stream, group, &mut room),
            }
        })?;
        if let Some(entries) = entries.filter(|entries| !is_new || !entries.is_empty()) {
            streams.push((Reply::Bulk(name_of(key)), Reply::Array(entries)));
        }
    }
    Ok(found(streams))
}
