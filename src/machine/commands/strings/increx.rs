//! `INCREX`: adds to a number within bounds, and sets the key's expiry.

use bytes::Bytes;

use super::write_events::{WriteEvent, write};
use super::{absolute, current};
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64};
use crate::commands::expiry::{Expiry, ExpiryOption};
use crate::commands::float::{add, double, not_a_float, not_finite};
use crate::overlay::Overlay;
use crate::values::Text;
use quorate_base::events::Events;
use quorate_base::{Millis, Reply};

commands! {
    "increx" "Increments a number within bounds, and sets the expiration time of its key." {
        run: Called(increx), arity: -2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Recorded, TimedIf(|it| again::has(it, &["exat", "pxat"]))), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: number BYINT N EX 900",
        since: Rules::FIRST, version: "8.8.0", group: "string", acl: &[Strings, Fast], tags: &[],
        docs: "arguments key,key,#0 increment,oneof,?(float,double,=BYFLOAT integer,integer,=BYINT) saturate,pure-token,=SATURATE,? \
            lower,string,=LBOUND,? upper,string,=UBOUND,? expiration,oneof,?(seconds,integer,=EX milliseconds,integer,=PX \
            unix-time-seconds,unix-time,=EXAT unix-time-milliseconds,unix-time,=PXAT persist,pure-token,=PERSIST) \
            enx,pure-token,=ENX,?",
    }
}

/// The arguments after the key.
#[derive(Debug, Default)]
struct Wanted<'a> {
    /// What to add, and whether as a float. `None`: 1.
    by: Option<(&'a Bytes, bool)>,
    lower: Option<&'a Bytes>,
    upper: Option<&'a Bytes>,
    /// Whether a result beyond a bound becomes the bound. Otherwise it changes nothing.
    saturates: bool,
    /// Whether the key must exist, or must not.
    exists: Option<bool>,
    expiry: Option<ExpiryOption<'a>>,
    /// Whether an expiry that the key has is kept.
    keeps_first: bool,
}

impl<'a> Wanted<'a> {
    fn parse(a: &mut Args<'a>) -> Result<Wanted<'a>, Reply> {
        let mut wanted = Wanted::default();
        while let Some(word) = a.word() {
            match word.as_str() {
                "BYINT" | "BYFLOAT" => {
                    let is_float = word == "BYFLOAT";
                    let before = wanted.by.replace((a.value()?, is_float));
                    if before.is_some_and(|(_, before)| before != is_float) {
                        return Err(Reply::syntax());
                    }
                }
                "LBOUND" => wanted.lower = Some(a.value()?),
                "UBOUND" => wanted.upper = Some(a.value()?),
                "SATURATE" => wanted.saturates = true,
                "NX" if wanted.exists != Some(true) => wanted.exists = Some(false),
                "XX" if wanted.exists != Some(false) => wanted.exists = Some(true),
                "ENX" => wanted.keeps_first = true,
                other => wanted.expiry = Some(ExpiryOption::take(other, "PERSIST", wanted.expiry, a)?),
            }
        }
        match wanted.expiry {
            Some(ExpiryOption::Persist) if wanted.keeps_first => Err(Reply::syntax()),
            None if wanted.keeps_first => Err(Reply::err("ERR ENX flag requires an expiration")),
            _ => Ok(wanted),
        }
    }
}

/// The outcome of an addition.
#[derive(Debug)]
struct Sum {
    /// The number afterwards, and what was added.
    reply: [Reply; 2],
    /// The text to store; `None` if the key doesn't change.
    text: Option<String>,
}

/// Adds integers. `may`: whether the key may change at all.
fn integers(old: &[u8], wanted: &Wanted<'_>, may: bool) -> Result<Sum, Reply> {
    let number = |text: &[u8]| parse_i64(text).ok_or_else(Reply::not_an_integer);
    let bound = |text: Option<&Bytes>, default| text.map_or(Ok(default), |text| number(text));
    let by = wanted.by.map_or(Ok(1), |(by, _)| number(by))?;
    let (lower, upper) = (bound(wanted.lower, i64::MIN)?, bound(wanted.upper, i64::MAX)?);
    if lower > upper {
        return Err(crossed());
    }
    let old = number(old)?;
    let exact = i128::from(old) + i128::from(by);
    let new = exact.clamp(lower.into(), upper.into());
    if !may || (new != exact && !wanted.saturates) {
        let reply = [Reply::Int(old), Reply::Int(0)];
        return Ok(Sum { reply, text: None });
    }
    let overflow = |_| Reply::err("ERR increment or decrement would overflow");
    let added = i64::try_from(new - i128::from(old)).map_err(overflow)?;
    let new = i64::try_from(new).map_err(overflow)?;
    Ok(Sum {
        reply: [Reply::Int(new), Reply::Int(added)],
        text: Some(new.to_string()),
    })
}

fn crossed() -> Reply {
    Reply::err("ERR LBOUND can't be greater than UBOUND")
}

/// The sum as text, or an error if it isn't finite.
fn finite_sum(a: &[u8], b: &[u8]) -> Result<String, Reply> {
    let sum = add(a, b).ok_or_else(not_a_float)?;
    if sum.is_empty() {
        Err(not_finite())
    } else {
        Ok(sum)
    }
}

/// As [`integers`], for floats.
fn floats(old: &[u8], wanted: &Wanted<'_>, may: bool) -> Result<Sum, Reply> {
    let number = |text: &[u8]| double(text).ok_or_else(not_a_float);
    let bound = |text: Option<&Bytes>, default| text.map_or(Ok(default), |text| number(text));
    let by = wanted.by.map_or(&b"1"[..], |(by, _)| &by[..]);
    let towards = number(by)?;
    let (lower, upper) = (bound(wanted.lower, f64::MIN)?, bound(wanted.upper, f64::MAX)?);
    if lower > upper {
        return Err(crossed());
    }
    // As text without signs and zeros that the stored one may have.
    let old = finite_sum(b"0", old)?;
    if towards.is_infinite() {
        return Err(not_finite());
    }
    let exact = add(old.as_bytes(), by).ok_or_else(not_a_float)?;
    let reached = match exact.as_str() {
        "" => towards * f64::INFINITY,
        text => number(text.as_bytes())?,
    };
    let beyond = if reached > upper {
        Some(wanted.upper)
    } else if reached < lower {
        Some(wanted.lower)
    } else {
        None
    };
    let new = match beyond {
        None if may => exact,
        Some(bound) if may && wanted.saturates => finite_sum(b"0", bound.ok_or_else(not_finite)?)?,
        _ => {
            let reply = [Reply::Number(old.into()), Reply::Number(Bytes::from_static(b"0"))];
            return Ok(Sum { reply, text: None });
        }
    };
    let negated = old
        .strip_prefix('-')
        .map_or_else(|| format!("-{old}"), str::to_owned);
    let added = finite_sum(new.as_bytes(), negated.as_bytes())?;
    Ok(Sum {
        reply: [Reply::Number(new.clone().into()), Reply::Number(added.into())],
        text: Some(new),
    })
}

/// The expiry that the key gets, and the event for it.
fn next_expiry(
    wanted: &Wanted<'_>,
    given: Expiry,
    old: Option<Millis>,
    now: Millis,
) -> (Option<Millis>, Option<WriteEvent>) {
    match given {
        Expiry::Keep => (old, None),
        Expiry::Never => (None, old.map(|_| (Events::GENERIC, "persist"))),
        Expiry::When(_) if wanted.keeps_first && old.is_some() => (old, None),
        Expiry::When(_) => (absolute(given, old, now), Some((Events::GENERIC, "expire"))),
    }
}

/// `INCREX key [BYINT | BYFLOAT increment] [LBOUND bound] [UBOUND bound] [SATURATE] [EX | PX | EXAT | PXAT time | PERSIST] [ENX]` as in
/// Redis, and `[NX | XX]` as in Valkey. Replies the number and what was added to it.
fn increx(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let wanted = Wanted::parse(a)?;
    let given = wanted
        .expiry
        .map_or(Ok(Expiry::Keep), |option| option.expiry(a.name()))?;
    let (text, old) = current(view, &key)?;
    let there = text.is_some();
    let text = &text.unwrap_or(Text::Slice(b"0")).to_bytes()[..];
    let may = wanted.exists.is_none_or(|exists| exists == there);
    let is_float = wanted.by.is_some_and(|(_, is_float)| is_float);
    let (sum, event) = if is_float {
        (floats(text, &wanted, may)?, "incrbyfloat")
    } else {
        (integers(text, &wanted, may)?, "incrby")
    };
    if let Some(new) = sum.text {
        let (expires, second) = next_expiry(&wanted, given, old, view.now());
        let events: Vec<WriteEvent> = std::iter::once((Events::STRING, event)).chain(second).collect();
        write(view, &key, Some((new.as_bytes(), expires)), &events);
    }
    Ok(Reply::Array(sum.reply.into()))
}

#[cfg(test)]
mod tests {
    use crate::commands::testing::replies;

    #[test]
    fn integers_stay_within_their_bounds() {
        replies(&[
            ("INCREX n", "1 1"),
            ("INCREX n BYINT -11", "-10 -11"),
            ("INCREX n BYINT 5 LBOUND 0", "-10 0"),
            ("INCREX n BYINT 5 LBOUND 0 SATURATE", "0 10"),
            ("INCREX n BYINT 101 UBOUND 100", "0 0"),
            ("INCREX n BYINT 101 UBOUND 100 SATURATE", "100 100"),
            ("INCREX n BYINT 9223372036854775807", "100 0"),
            (
                "INCREX n BYINT 9223372036854775807 SATURATE",
                "9223372036854775807 9223372036854775707",
            ),
            ("INCREX none UBOUND 0", "0 0"),
            ("EXISTS none", "0"),
            (
                "INCREX n LBOUND 2 UBOUND 1",
                "ERR LBOUND can't be greater than UBOUND",
            ),
            (
                "INCREX n BYINT 1.5",
                "ERR value is not an integer or out of range",
            ),
        ]);
    }

    #[test]
    fn floats_stay_within_their_bounds() {
        replies(&[
            ("INCREX f BYFLOAT 1.5", "1.5 1.5"),
            ("INCREX f BYFLOAT 0.25", "1.75 0.25"),
            ("INCREX f BYFLOAT -2", "-0.25 -2"),
            ("INCREX f BYFLOAT 1 UBOUND 0.5", "-0.25 0"),
            ("INCREX f BYFLOAT 1 UBOUND 0.5 SATURATE", "0.5 0.75"),
            ("INCREX f", "ERR value is not an integer or out of range"),
            (
                "INCREX g BYFLOAT inf",
                "ERR increment would produce NaN or Infinity",
            ),
        ]);
    }

    #[test]
    fn the_expiry_changes_with_the_number() {
        replies(&[
            ("INCREX n EX 60 ENX", "1 1"),
            ("TTL n", "60"),
            ("INCREX n EX 100 ENX", "2 1"),
            ("TTL n", "60"),
            ("INCREX n EX 100 UBOUND 2", "2 0"),
            ("TTL n", "60"),
            ("INCREX n EX 100", "3 1"),
            ("TTL n", "100"),
            ("INCREX n", "4 1"),
            ("TTL n", "100"),
            ("INCREX n PERSIST", "5 1"),
            ("TTL n", "-1"),
            ("INCREX n ENX", "ERR ENX flag requires an expiration"),
            ("INCREX n NX", "5 0"),
            ("INCREX n XX", "6 1"),
            ("INCREX none XX EX 5", "0 0"),
            ("EXISTS none", "0"),
        ]);
    }

    #[test]
    fn options_exclude_each_other() {
        let wrong = [
            "BYINT 1 BYFLOAT 1",
            "NX XX",
            "EX 1 PX 1",
            "EX 1 PERSIST",
            "PERSIST ENX",
            "BYINT",
            "STRICT",
        ];
        for options in wrong {
            let line = format!("INCREX n {options}");
            replies(&[(line.as_str(), "ERR syntax error")]);
        }
    }
}
