//! Parses command lines. Those of the meta commands are passed on to `meta.rs`.

use bytes::Bytes;

use super::meta;
use crate::memcached::head::{Head, Start};
use crate::memcached::request::{BAD_FORMAT, Counted, Form, Request, UNKNOWN_COMMAND, number};
use crate::memcached::stats;
use quorate_base::limits::MEMCACHED_KEY_BYTES_MAX;
use quorate_machine::commands::memcached::{Delta, Memcached, Mode, Store};

/// The range that `cache_memlimit` accepts, in megabytes. The command has no effect.
const MEMLIMIT: std::ops::RangeInclusive<u64> = 8..=1_000_000_000;
/// The largest length of data that a line may announce.
const LENGTH_MAX: u64 = i32::MAX as u64 - 2;

/// Parses a line, which is given without its end.
pub(crate) fn parse(line: &Bytes) -> Start {
    let words: Vec<Bytes> = line
        .split(|&byte| byte == b' ')
        .filter(|word| !word.is_empty())
        .map(|word| line.slice_ref(word))
        .collect();
    let Some((name, args)) = words.split_first() else {
        return Start::Request(error());
    };
    let store = |mode| stored(mode, args).unwrap_or_else(Start::Request);
    let request = match name.as_ref() {
        b"get" | b"gets" => get(args, name.ends_with(b"s")),
        b"gat" | b"gats" => gat(args, name.ends_with(b"s")),
        b"cas" => return compared(args).unwrap_or_else(Start::Request),
        b"set" => return store(Mode::Set),
        b"add" => return store(Mode::Add),
        b"replace" => return store(Mode::Replace),
        b"append" => return store(Mode::Append),
        b"prepend" => return store(Mode::Prepend),
        b"delete" => delete(args),
        b"incr" | b"decr" => count(args, name == "decr"),
        b"touch" => touch(args),
        b"mg" => meta::get(args),
        b"ms" => return meta::set(args),
        b"md" => meta::delete(args),
        b"ma" => meta::arithmetic(args),
        b"me" => meta::debug(args),
        b"mn" => Ok(Request::text("MN")),
        b"flush_all" => flush(args),
        b"stats" => stats::asked(args),
        b"version" => Ok(Request::new(Vec::new(), Form::Version)),
        b"verbosity" => verbosity(args),
        b"cache_memlimit" => memlimit(args),
        b"shutdown" => Ok(Request::text("ERROR: shutdown not enabled")),
        b"quit" => Ok(Request::close(None)),
        _ => Err(error()),
    };
    Start::Request(request.unwrap_or_else(|refused| refused))
}

pub(super) type Parsed = Result<Request, Request>;

pub(super) fn error() -> Request {
    Request::text(UNKNOWN_COMMAND)
}

pub(super) fn bad_format() -> Request {
    Request::text(BAD_FORMAT)
}

/// Whether a word of a line can be a key: it must not be too long or contain control characters.
pub(super) fn is_key(word: &[u8]) -> bool {
    word.len() <= MEMCACHED_KEY_BYTES_MAX && !word.iter().any(u8::is_ascii_control)
}

/// Splits off the optional last argument. Returns the `expected` number of arguments, and whether the last one is `noreply`.
fn maybe_quiet(args: &[Bytes], expected: usize) -> Result<(&[Bytes], bool), Request> {
    if args.len() != expected && args.len() != expected + 1 {
        return Err(error());
    }
    Ok((
        &args[..expected],
        args.last().is_some_and(|last| last == "noreply"),
    ))
}

fn key(word: &Bytes) -> Result<Bytes, Request> {
    if is_key(word) {
        Ok(word.clone())
    } else {
        Err(bad_format())
    }
}

fn keys(args: &[Bytes]) -> Result<Vec<Bytes>, Request> {
    args.iter().map(key).collect()
}

fn get(args: &[Bytes], cas: bool) -> Parsed {
    if args.is_empty() {
        return Err(error());
    }
    Ok(Request::get(keys(args)?, cas))
}

fn gat(args: &[Bytes], cas: bool) -> Parsed {
    let Some((exptime, args)) = args.split_first() else {
        return Err(error());
    };
    let exptime = number(exptime).ok_or_else(|| Request::text("CLIENT_ERROR invalid exptime argument"))?;
    Ok(Request::get_and_touch(keys(args)?, exptime, cas))
}

fn stored(mode: Mode, args: &[Bytes]) -> Result<Start, Request> {
    let (args, quiet) = maybe_quiet(args, 4)?;
    let head = head(mode, args, None).map_err(|refused| refused.quiet(quiet))?;
    Ok(Head { quiet, ..head }.start())
}

fn compared(args: &[Bytes]) -> Result<Start, Request> {
    let (args, quiet) = maybe_quiet(args, 5)?;
    let cas = number(&args[4]).ok_or_else(bad_format);
    let head = cas.and_then(|cas| head(Mode::Set, &args[..4], Some(cas)));
    let head = head.map_err(|refused| refused.quiet(quiet))?;
    Ok(Head { quiet, ..head }.start())
}

/// Parses `key flags exptime length`.
fn head(mode: Mode, args: &[Bytes], cas: Option<u64>) -> Result<Head, Request> {
    let key = key(&args[0])?;
    let flags: u32 = number(&args[1]).ok_or_else(bad_format)?;
    let exptime = number(&args[2]).ok_or_else(bad_format)?;
    Ok(Head {
        length: length(&args[3])?,
        store: Store {
            key,
            value: Bytes::new(),
            flags,
            exptime,
            mode,
            cas,
            invalidate: false,
            tell: false,
        },
        meta: None,
        quiet: false,
        frame: None,
    })
}

pub(super) fn length(word: &[u8]) -> Result<usize, Request> {
    let length = number(word).filter(|&length: &u64| length <= LENGTH_MAX);
    length
        .and_then(|length| usize::try_from(length).ok())
        .ok_or_else(bad_format)
}

fn delete(args: &[Bytes]) -> Parsed {
    let last = args.last().is_some_and(|last| last == "noreply");
    let (word, quiet) = match args {
        [key] => (key, false),
        // Old clients send a time, which may only be 0.
        [key, zero] if zero == "0" || last => (key, last),
        [key, zero, _] if zero == "0" && last => (key, true),
        [_, _] | [_, _, _] => {
            let usage = "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]";
            return Err(Request::text(usage).quiet(last));
        }
        _ => return Err(error()),
    };
    let key = key(word).map_err(|refused| refused.quiet(quiet))?;
    Ok(Request::delete(key, None).quiet(quiet))
}

fn count(args: &[Bytes], decr: bool) -> Parsed {
    let (args, quiet) = maybe_quiet(args, 2)?;
    let parsed = key(&args[0]).and_then(|key| {
        let delta = number(&args[1]);
        let wrong = || Request::text("CLIENT_ERROR invalid numeric delta argument");
        let delta = Delta {
            key,
            decr,
            delta: delta.ok_or_else(wrong)?,
            cas: None,
            initial: None,
            exptime: None,
            tell: false,
        };
        Ok(Request::count(delta))
    });
    both_quiet(parsed, quiet)
}

fn touch(args: &[Bytes]) -> Parsed {
    let (args, quiet) = maybe_quiet(args, 2)?;
    let parsed = key(&args[0]).and_then(|key| {
        let exptime = number(&args[1]);
        let wrong = || Request::text("CLIENT_ERROR invalid exptime argument");
        let exptime = exptime.ok_or_else(wrong)?;
        Ok(Request::one(
            Memcached::Touch { key, exptime },
            Form::Word(Counted::Touch),
        ))
    });
    both_quiet(parsed, quiet)
}

fn both_quiet(parsed: Parsed, quiet: bool) -> Parsed {
    match parsed {
        Ok(request) => Ok(request.quiet(quiet)),
        Err(refused) => Err(refused.quiet(quiet)),
    }
}

fn flush(args: &[Bytes]) -> Parsed {
    let quiet = args.last().is_some_and(|last| last == "noreply");
    let delay = match args {
        [] => Some(0),
        [_] if quiet => Some(0),
        [delay] | [delay, _] => number::<i64>(delay),
        _ => return Err(error()),
    };
    let wrong = || Request::text("CLIENT_ERROR invalid exptime argument");
    let request = delay.map_or_else(wrong, Request::flush);
    Ok(request.quiet(quiet))
}

fn verbosity(args: &[Bytes]) -> Parsed {
    let (args, quiet) = maybe_quiet(args, 1)?;
    let request = if number::<u32>(&args[0]).is_some() {
        Request::new(Vec::new(), Form::Done)
    } else {
        bad_format()
    };
    Ok(request.quiet(quiet))
}

fn memlimit(args: &[Bytes]) -> Parsed {
    let (args, quiet) = maybe_quiet(args, 1)?;
    let text = match number::<u32>(&args[0]).map(u64::from) {
        None => "ERROR",
        Some(limit) if limit < *MEMLIMIT.start() => "MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m",
        Some(limit) if limit > *MEMLIMIT.end() => "MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes",
        Some(_) => "OK",
    };
    Ok(Request::text(text).quiet(quiet))
}
