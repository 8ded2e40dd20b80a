//! `XNACK`: takes pending entries away from their consumers, so that any consumer can claim them at once.

use super::claims::check_group;
use super::{View, edit, ids};
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64, shown};
use crate::values::stream::{Group, Stream};
use quorate_base::Reply;

commands! {
    "xnack" "Lets any consumer claim what was delivered to others." {
        run: Called(xnack), arity: -7, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: stream busy FAIL IDS 1 #-1; linear: stream busy FAIL IDS N (#-1)",
        since: Rules::FIRST, version: "8.8.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "arguments key,key,#0 group,string mode,oneof(silent,pure-token,=SILENT fail,pure-token,=FAIL fatal,pure-token,=FATAL) \
            ids,block,=IDS(numids,integer id,string,*) count,integer,=RETRYCOUNT,? force,pure-token,=FORCE,?",
    }
}

/// Stands for an entry that no consumer can process.
const FATAL: u64 = i64::MAX.cast_unsigned();

/// How the number of an entry's deliveries changes.
#[derive(Debug, Clone, Copy)]
enum Count {
    /// The last one doesn't count.
    Less,
    Same,
    Fatal,
    To(u64),
}

impl Count {
    fn after(self, times: u64) -> u64 {
        match self {
            Count::Less => times.saturating_sub(1),
            Count::Same => times,
            Count::Fatal => FATAL,
            Count::To(given) => given,
        }
    }
}

fn xnack(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, group) = (a.key()?, a.key()?);
    check_group(&view, &key, &group)?;
    let mut count = match a.next()?.to_ascii_uppercase().as_slice() {
        b"SILENT" => Count::Less,
        b"FAIL" => Count::Same,
        b"FATAL" => Count::Fatal,
        _ => return Err(Reply::err("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut given, mut force) = (None, false);
    while let Ok(option) = a.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"IDS" if a.remaining() > 0 => {
                given = Some(ids::counted(
                    a,
                    "ERR numids must be a positive integer",
                    "ERR number of IDs doesn't match numids",
                )?);
            }
            b"FORCE" => force = true,
            b"RETRYCOUNT" if a.remaining() > 0 => {
                let times = parse_i64(a.next()?).ok_or_else(Reply::not_an_integer)?;
                let times = u64::try_from(times)
                    .map_err(|_| Reply::err("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                count = Count::To(times);
            }
            _ => {
                let option = shown(option);
                return Err(Reply::err(format!("ERR Unrecognized XNACK option '{option}'")));
            }
        }
    }
    let given = given.ok_or_else(|| Reply::err("ERR syntax error, expected IDS keyword"))?;
    let ids = ids::all_exact(&given)?;
    let release = |stream: &Stream, group: &mut Group| {
        let mut released = 0;
        for id in ids {
            let times = match group.pending_of(id) {
                Some(pending) => pending.times,
                None if force && stream.get(id).is_some() => 0,
                None => continue,
            };
            group.release(id, count.after(times));
            released += 1;
        }
        released
    };
    let released = edit(view, &key, |stream| {
        let released = stream.edit_group(&group, release).unwrap_or(0);
        (released, released > 0)
    })?;
    Ok(Reply::Int(released.unwrap_or(0)))
}
