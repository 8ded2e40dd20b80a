//! Where the keys are among a command's arguments, in the terms of Redis's key specs. The command's name is argument 0.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::commands::parse_i64;

type KeyArguments<'a> = SmallVec<&'a Bytes, 2>;

/// The keys of a command.
#[derive(Debug, Clone, Copy)]
pub enum Keys {
    /// The specs that begin at an index find them. Others describe names that the command only stores.
    At(&'static [KeySpec]),
    /// The function finds them among the arguments after the name. The specs are for `COMMAND` and access lists.
    FoundBy(fn(&[Bytes]) -> KeyArguments<'_>, &'static [KeySpec]),
}

/// Where to find some of a command's keys: `begin` gives the first, `find` the others.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    /// What the command does with them: Redis's flags, separated by spaces.
    pub flags: &'static str,
    pub begin: Begin,
    pub find: Find,
}

#[derive(Debug, Clone, Copy)]
pub enum Begin {
    Index(i64),
    /// After this word. The search begins at this argument, or, if negative, that far from the end and goes backwards.
    Keyword(&'static str, i64),
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub enum Find {
    /// Every `step`th argument. If `last` isn't negative, it is the distance from the first key to the last one. Otherwise it counts from
    /// the end of the arguments or, with a `limit` above 1, from the end of the first of that many equal parts of them.
    Range {
        last: i64,
        step: i64,
        limit: i64,
    },
    /// As many keys as the argument `at` says, beginning at `first`. Both are relative to the position that `begin` gives.
    Counted {
        at: i64,
        first: i64,
        step: i64,
    },
    Unknown,
}

/// One key.
#[must_use]
pub const fn key_at(index: i64, flags: &'static str) -> KeySpec {
    keys_from(index, 0, 1, flags)
}

/// See [`Find::Range`].
#[must_use]
pub const fn keys_from(index: i64, last: i64, step: i64, flags: &'static str) -> KeySpec {
    KeySpec {
        flags,
        begin: Begin::Index(index),
        find: Find::Range { last, step, limit: 0 },
    }
}

/// Keys whose positions no spec can describe.
#[must_use]
pub const fn keys_anywhere(flags: &'static str) -> KeySpec {
    KeySpec {
        flags,
        begin: Begin::Unknown,
        find: Find::Unknown,
    }
}

/// A count, and as many keys.
pub(crate) const fn numkeys_at(index: i64, step: i64, flags: &'static str) -> KeySpec {
    KeySpec {
        flags,
        begin: Begin::Index(index),
        find: Find::Counted {
            at: 0,
            first: 1,
            step,
        },
    }
}

/// One key after a word.
pub(crate) const fn key_after(word: &'static str, from: i64, flags: &'static str) -> KeySpec {
    KeySpec {
        begin: Begin::Keyword(word, from),
        ..key_at(0, flags)
    }
}

/// The first half of the arguments after a word.
pub(crate) const fn half_after(word: &'static str, from: i64, flags: &'static str) -> KeySpec {
    KeySpec {
        find: Find::Range {
            last: -1,
            step: 1,
            limit: 2,
        },
        ..key_after(word, from, flags)
    }
}

/// Keys whose positions a spec can't describe.
pub(crate) const fn anywhere(flags: &'static str) -> KeySpec {
    KeySpec {
        flags,
        begin: Begin::Unknown,
        find: Find::Unknown,
    }
}

impl Keys {
    #[must_use]
    pub fn specs(&self) -> &'static [KeySpec] {
        let (Keys::At(specs) | Keys::FoundBy(_, specs)) = self;
        specs
    }

    /// The keys among the arguments after the name; none if the arguments are wrong.
    pub(crate) fn among<'a>(&self, args: &'a [Bytes]) -> KeyArguments<'a> {
        let specs = match self {
            Keys::At(specs) => *specs,
            Keys::FoundBy(find, _) => return find(args),
        };
        let (mut keys, size) = (KeyArguments::new(), |number: i64| number.unsigned_abs() as usize);
        for spec in specs {
            let Begin::Index(index) = spec.begin else { continue };
            let rest = args.get(size(index) - 1..).unwrap_or_default();
            match spec.find {
                Find::Range { last: 0, .. } => keys.extend(rest.first()),
                Find::Range { last, step, .. } => {
                    let len = if last < 0 {
                        (rest.len() + 1).saturating_sub(size(last))
                    } else {
                        size(last) + 1
                    };
                    keys.extend(rest.iter().take(len).step_by(size(step)));
                }
                Find::Counted { at, first, step } => {
                    let count = rest.get(size(at)).and_then(|count| parse_i64(count));
                    let len = count
                        .filter(|count| *count > 0)
                        .map(|count| size(count.saturating_mul(step)));
                    let Some(counted) = len.and_then(|len| rest.get(size(first)..)?.get(..len)) else {
                        return KeyArguments::new();
                    };
                    keys.extend(counted.iter().step_by(size(step)));
                }
                Find::Unknown => {}
            }
        }
        keys
    }
}
