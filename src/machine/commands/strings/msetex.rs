//! `MSETEX`: sets several keys with one condition and one expiry for all.

use bytes::Bytes;
use smallvec::SmallVec;

use super::absolute;
use super::write_events::{WriteEvent, write};
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64};
use crate::commands::expiry::{Expiry, ExpiryOption};
use crate::overlay::Overlay;
use quorate_base::Reply;
use quorate_base::events::Events;

commands! {
    "msetex" "Sets the string values of keys, with one condition and one expiration time for all." {
        run: Called(msetex), arity: -4, keys: FoundBy(keys, &[numkeys_at(1, 2, "OW update")]), across: WholeValues,
        access: Writes(Grows, Recorded, TimedIf(|it| again::has(it, &["exat", "pxat"]))), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "linear: 1 new TEXT EX 900; linear: N (new:# v) NX EX 900",
        since: Rules::FIRST, version: "8.4.0", group: "string", acl: &[Strings, Slow],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:all_succeeded")],
        docs: "arguments numkeys,integer data,block,*(key,key,#0 value,string) condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX) \
            expiration,oneof,?(seconds,integer,=EX milliseconds,integer,=PX unix-time-seconds,unix-time,=EXAT \
            unix-time-milliseconds,unix-time,=PXAT keepttl,pure-token,=KEEPTTL)",
    }
}

/// The keys among the arguments; none if the arguments are wrong.
pub(crate) fn keys(args: &[Bytes]) -> SmallVec<&Bytes, 2> {
    let pairs = pairs(&mut Args::new("msetex", args)).unwrap_or_default();
    pairs.into_iter().map(|(key, _)| key).collect()
}

/// The options after the keys and values.
#[derive(Debug)]
struct Options {
    /// Whether all keys must exist, or none of them.
    exist: Option<bool>,
    expiry: Expiry,
}

impl Options {
    fn parse(a: &mut Args<'_>) -> Result<Options, Reply> {
        let mut exist = None;
        let mut expiry: Option<ExpiryOption<'_>> = None;
        while let Some(word) = a.word() {
            match word.as_str() {
                "NX" if exist != Some(true) => exist = Some(false),
                "XX" if exist != Some(false) => exist = Some(true),
                other => expiry = Some(ExpiryOption::take(other, "KEEPTTL", expiry, a)?),
            }
        }
        let expiry = expiry.map_or(Ok(Expiry::Never), |option| option.expiry(a.name()))?;
        Ok(Options { exist, expiry })
    }
}

/// Reads the number of keys, and each key with its value.
fn pairs<'a>(a: &mut Args<'a>) -> Result<Vec<(&'a Bytes, &'a Bytes)>, Reply> {
    let count = parse_i64(a.next()?).and_then(|count| i32::try_from(count).ok());
    let count = count
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0);
    let count = count.ok_or_else(|| Reply::err("ERR invalid numkeys value"))?;
    if count > a.remaining() / 2 {
        return Err(Reply::err("ERR wrong number of key-value pairs"));
    }
    (0..count).map(|_| Ok((a.next()?, a.next()?))).collect()
}

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX | PX | EXAT | PXAT time | KEEPTTL]`.
fn msetex(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let pairs = pairs(a)?;
    let Options { exist, expiry } = Options::parse(a)?;
    if let Some(exist) = exist
        && pairs.iter().any(|(key, _)| view.contains(key) != exist)
    {
        return Ok(Reply::Int(0));
    }
    let events: &[WriteEvent] = match expiry {
        Expiry::When(_) => &[(Events::GENERIC, "expire"), (Events::STRING, "set")],
        Expiry::Keep | Expiry::Never => &[(Events::STRING, "set")],
    };
    for (key, value) in pairs {
        let old = match expiry {
            Expiry::Keep => view.get(key).and_then(|(_, expires)| expires),
            Expiry::Never | Expiry::When(_) => None,
        };
        let expires = absolute(expiry, old, view.now());
        write(view, key, Some((&value[..], expires)), events);
        if expires.is_some_and(|at| at <= view.now()) {
            view.note_if_gone(key);
        }
    }
    Ok(Reply::Int(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Touches;
    use crate::commands::{Command, find, parse_plain, parsed};
    use crate::keyspace::Keyspace;

    #[test]
    fn all_keys_are_set_or_none() {
        let keyspace = Keyspace::default();
        let mut view = Overlay::new(&keyspace, 1_000_000, 1);
        let lines = [
            ("MSETEX 2 a 1 b 2 XX", 0),
            ("EXISTS a b", 0),
            ("MSETEX 2 a 1 b 2 EX 10 NX", 1),
            ("TTL b", 10),
            ("MSETEX 2 b 3 c 3 NX", 0),
            ("EXISTS c", 0),
            ("MSETEX 2 b 3 c 3 KEEPTTL", 1),
            ("TTL b", 10),
            ("TTL c", -1),
            ("INCR b", 4),
            ("MSETEX 2 b 5 b 6 XX", 1),
            ("TTL b", -1),
            ("INCR b", 7),
        ];
        for (line, wanted) in lines {
            assert_eq!(parsed(line).run(&mut view), Reply::Int(wanted), "{line}");
        }
    }

    #[test]
    fn wrong_arguments_are_errors() {
        let spec = find(b"msetex").expect("a command");
        let run = |text: &str| {
            let args: Vec<Bytes> = text.split(' ').map(|word| word.to_owned().into()).collect();
            let keyspace = Keyspace::default();
            match parse_plain(spec, &args) {
                Ok(command) => command.run(&mut Overlay::new(&keyspace, 1000, 1)),
                Err(reply) => reply,
            }
        };
        for count in ["0", "-1", "x", "2147483648"] {
            let reply = run(&format!("{count} a 1"));
            assert_eq!(reply, Reply::err("ERR invalid numkeys value"), "{count}");
        }
        assert_eq!(run("2 a 1 b"), Reply::err("ERR wrong number of key-value pairs"));
        for options in ["NX XX", "EX 1 KEEPTTL", "EX", "IFEQ 1", "GET"] {
            assert_eq!(run(&format!("1 a 1 {options}")), Reply::syntax(), "{options}");
        }
        assert_eq!(
            run("1 a 1 EX 0"),
            Reply::err("ERR invalid expire time in 'msetex' command")
        );
    }

    #[test]
    fn its_keys_are_every_second_argument() {
        let keys = |command: &Command| match command.touches() {
            Touches::Keys(keys) => keys.into_iter().cloned().collect::<Vec<Bytes>>(),
            other => unreachable!("{other:?}"),
        };
        assert_eq!(keys(&parsed("MSETEX 2 a b c d NX EX 5")), ["a", "c"]);
    }
}
