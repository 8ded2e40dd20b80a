//! Writes that depend on the current string: the conditions of `SET`, `DELEX` and `DELIFEQ`. `DIGEST` returns what some of them compare.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::SetCondition;
use super::write_events::write;
use crate::commands::Done;
use crate::commands::args::{Args, wrong_arity};
use crate::overlay::Overlay;
use crate::values::{Text, ValueRef};
use quorate_base::Reply;

commands! {
    "digest" "Returns a hash of the string value of a key." {
        run: Called(digest_of), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Visits(Whole),
        examples: "linear: string",
        since: Rules::FIRST, version: "8.4.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: "arguments key,key,#0",
    }
    "delex" "Deletes a key only when its value matches." {
        run: Called(delex), arity: -2, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Recorded, Verbatim), misses: NoKey, reply: AnySize,
        work: Visits(Part(|args, _| usize::from(args.len() > 1))),
        examples: "linear: string IFDEQ <digest,string>",
        since: Rules::FIRST, version: "8.4.0", group: "string", acl: &[Strings, Fast], tags: &[ComparesFrom(2)],
        docs: "arguments key,key,#0 condition,oneof,?(value,string,=IFEQ value,string,=IFNE digest,string,=IFDEQ digest,string,=IFDNE)",
    }
    "delifeq" "Deletes a key only when it has this value." {
        run: Called(delifeq), arity: 3, keys: At(&[key_at(1, "RM access delete")]), across: OneKey,
        access: Writes(Shrinks, Recorded, Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "linear: string <get,string>",
        since: Rules::FIRST, version: "9.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: "arguments key,key,#0 value,string",
    }
}

/// A digest is XXH3 with 64 bits, as hexadecimal digits.
const DIGEST_DIGITS: usize = 16;

fn digest(value: Text<'_>) -> String {
    format!("{:016x}", xxh3_64(&value.whole()))
}

fn has_digest(value: Text<'_>, wanted: &Bytes) -> Result<bool, Reply> {
    if wanted.len() != DIGEST_DIGITS {
        return Err(Reply::err(format!(
            "ERR must be exactly {DIGEST_DIGITS} hexadecimal characters"
        )));
    }
    Ok(wanted.eq_ignore_ascii_case(digest(value).as_bytes()))
}

impl SetCondition {
    /// The condition named `word`, with its argument from `args`; `None` if `word` is not a condition.
    pub(super) fn take(word: &str, args: &mut Args<'_>) -> Result<Option<SetCondition>, Reply> {
        Ok(Some(match word {
            "NX" => SetCondition::IfAbsent,
            "XX" => SetCondition::IfPresent,
            "IFEQ" => SetCondition::IfEqual(args.value()?.clone().into()),
            "IFNE" => SetCondition::IfDifferent(args.value()?.clone().into()),
            "IFDEQ" => SetCondition::IfDigestEqual(args.value()?.clone().into()),
            "IFDNE" => SetCondition::IfDigestDifferent(args.value()?.clone().into()),
            _ => return Ok(None),
        }))
    }

    /// Whether the condition holds for what the key has now. An absent key differs from every value.
    pub(crate) fn holds(&self, old: Option<ValueRef<'_>>) -> Result<bool, Reply> {
        use SetCondition as C;
        let Some(value) = old else {
            return Ok(matches!(
                self,
                C::Always | C::IfAbsent | C::IfDifferent(_) | C::IfDigestDifferent(_)
            ));
        };
        let string = || value.as_str().ok_or_else(Reply::wrong_type);
        match self {
            C::Always | C::IfPresent => Ok(true),
            C::IfAbsent => Ok(false),
            C::IfEqual(wanted) => Ok(string()?.is(wanted)),
            C::IfDifferent(wanted) => Ok(!string()?.is(wanted)),
            C::IfDigestEqual(wanted) => has_digest(string()?, wanted),
            C::IfDigestDifferent(wanted) => Ok(!has_digest(string()?, wanted)?),
        }
    }

    /// The value or digest that is compared.
    pub(crate) fn operand(&self) -> Option<&Bytes> {
        use SetCondition as C;
        match self {
            C::Always | C::IfAbsent | C::IfPresent => None,
            C::IfEqual(wanted)
            | C::IfDifferent(wanted)
            | C::IfDigestEqual(wanted)
            | C::IfDigestDifferent(wanted) => Some(wanted),
        }
    }

    /// See [`crate::Request::detach`].
    pub(in crate::commands) fn detach(&mut self) {
        use SetCondition as C;
        match self {
            C::Always | C::IfAbsent | C::IfPresent => {}
            C::IfEqual(wanted)
            | C::IfDifferent(wanted)
            | C::IfDigestEqual(wanted)
            | C::IfDigestDifferent(wanted) => **wanted = Bytes::copy_from_slice(wanted),
        }
    }
}

/// Deletes the key if `condition` holds, and replies how many keys that were.
fn delete_if(view: &mut Overlay<'_>, key: &Bytes, condition: &SetCondition) -> Done {
    let Some((value, _)) = view.get(key) else {
        return Ok(Reply::Int(0));
    };
    let deletes = condition.holds(Some(value))?;
    if deletes {
        write(view, key, None, &[]);
    }
    Ok(Reply::Int(i64::from(deletes)))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`. Like in Redis, what follows an absent key isn't looked at.
fn delex(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    if a.remaining() == 0 {
        return delete_if(view, &key, &SetCondition::Always);
    }
    match view.get(&key) {
        None => return Ok(Reply::Int(0)),
        Some((value, _)) if value.as_str().is_none() => {
            return Err(Reply::err(
                "ERR Key should be of string type if conditions are specified",
            ));
        }
        Some(_) => {}
    }
    if a.remaining() != 2 {
        return Err(wrong_arity(a.name()));
    }
    let word = a.word().unwrap_or_default();
    match SetCondition::take(&word, a)? {
        Some(condition) if condition.operand().is_some() => delete_if(view, &key, &condition),
        _ => Err(Reply::err(
            "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
        )),
    }
}

/// `DELIFEQ key value`, as in Valkey.
fn delifeq(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let (key, wanted) = (a.key()?, a.key()?);
    delete_if(view, &key, &SetCondition::IfEqual(wanted.into()))
}

/// `DIGEST key`.
fn digest_of(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let value = view.get_str(&key)?;
    Ok(value.map_or(Reply::Nil, |value| Reply::bulk(digest(value))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::replies;

    const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn set_compares_the_current_value() {
        replies(&[
            ("SET k b IFEQ a", "nil"),
            ("EXISTS k", "0"),
            ("SET k a IFNE a", "OK"),
            ("SET k b IFNE a", "nil"),
            ("SET k b IFEQ a GET", "a"),
            ("SET k c IFEQ a GET", "b"),
            ("GET k", "b"),
            ("SET k c IFEQ x IFEQ b EX 10", "OK"),
            ("TTL k", "10"),
            ("RPUSH l a", "1"),
            ("SET l a IFEQ a", WRONG_TYPE),
            ("SET l a IFNE a", WRONG_TYPE),
        ]);
    }

    #[test]
    fn set_and_delex_compare_digests_in_any_case() {
        // XXH3 of the empty string, as its reference implementation gives it.
        let empty = "2d06800538d394c2";
        replies(&[
            ("DIGEST k", "nil"),
            ("SETRANGE k 0 x", "1"),
            ("SET k ", "OK"),
            ("DIGEST k", empty),
            ("SET k a IFDEQ 2D06800538D394C2", "OK"),
            ("SET k b IFDEQ 2d06800538d394c2", "nil"),
            ("SET k b IFDNE 2d06800538d394c2", "OK"),
            ("SET k b IFDNE 1", "ERR must be exactly 16 hexadecimal characters"),
            ("SET none b IFDEQ 1", "nil"),
            ("DELEX k IFDEQ 2d06800538d394c2", "0"),
            ("DELEX k IFDNE 2d06800538d394c2", "1"),
            ("EXISTS k", "0"),
        ]);
    }

    #[test]
    fn keys_are_deleted_if_their_value_matches() {
        replies(&[
            ("MSET a 1 b 2 c 3", "OK"),
            ("DELEX a IFEQ 2", "0"),
            ("DELEX a IFEQ 1", "1"),
            ("DELEX a IFEQ", "0"),
            ("DELEX b IFNE 2", "0"),
            ("DELEX b IFNE 3", "1"),
            (
                "DELEX c IFEQ",
                "ERR wrong number of arguments for 'delex' command",
            ),
            (
                "DELEX c NX 1",
                "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
            ),
            ("DELIFEQ c 4", "0"),
            ("DELIFEQ c 3", "1"),
            ("DELIFEQ c 3", "0"),
            ("RPUSH l a", "1"),
            (
                "DELEX l IFEQ a",
                "ERR Key should be of string type if conditions are specified",
            ),
            ("DELIFEQ l a", WRONG_TYPE),
            ("DELEX l", "1"),
        ]);
    }

    #[test]
    fn conditions_exclude_each_other() {
        let spec = crate::commands::find(b"set").expect("a command");
        for text in ["k v IFEQ a NX", "k v XX IFNE a", "k v IFEQ a IFDEQ b", "k v IFEQ"] {
            let args: Vec<Bytes> = text.split(' ').map(|word| word.to_owned().into()).collect();
            let parsed = crate::commands::parse_plain(spec, &args);
            assert_eq!(parsed, Err(Reply::syntax()), "{text}");
        }
    }
}
