//! Expands the examples of the commands' declarations for a size N, and makes the keys that they name.
//!
//! Examples are separated by `;`. Each has its [`Growth`], a colon, and the arguments: `flat: set m#; linear: set (m#)`.
//!
//! | word | stands for |
//! |---|---|
//! | `list`, `set2`, `set:#` … | a key of [`FIXTURES`]. Other keys, such as `new` and `none`, don't exist. |
//! | `N`, `-N`, `N+1`, `N/2`, `N/10+1` | a number, computed from left to right |
//! | `(a b)`, `(a b)/10` | these words N times, or a tenth as often |
//! | `#` within a word | the number of the repetition, from 1: of the group, or else of the whole command |
//! | `m7`, `m#`, `mN/2`, `[m7` | that member of the fixtures: the number in 56 digits |
//! | `job#` | a long string that differs from the others only in a few bytes |
//! | `TEXT`, `DOCUMENT` | 256 N bytes; the contents of the key `json` |
//! | `SCRIPT`, `SHA` | [`SCRIPT`] and its name. The function `read` of [`library`] does the same. |
//! | `<dump,list>` | the reply to that command |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use quorate_machine::commands::{Across, COMMANDS, Command, Spec, Touches, parse};

/// From this N on, no fixture of N elements is packed.
pub const UNPACKED: usize = 20;

/// Members are long, so that a few of them make a large value.
const ZEROS: &str = "00000000000000000000000000000000000000000000000000000000";

/// Reads the lists that it gets.
pub const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('LRANGE', key, 0, -1) end return #ARGV";
const SHA: &str = "38c6baa25d85386ce59836eb0e7309a9ab035cf4";

/// Keys and the commands that make them. A command with `#` outside of a group runs N times.
#[rustfmt::skip]
pub const FIXTURES: &[(&str, &str)] = &[
    ("number", "SET number 5"),
    ("lock", "LOCK lock me 9000000"),
    ("few", "SADD few m1 m2 x"),
    // Long enough to be stored in chunks for any N.
    ("string", "SET string x EX 90000; SETRANGE string 12000 TEXT"),
    ("string2", "SET string2 TEXT"),
    ("zeros", "SETBIT zeros N*512 1"),
    ("short", "SETRANGE short N x"),
    ("short2", "SETRANGE short2 N y"),
    ("hll", "PFADD hll (a# b# c# d# e#)"),
    ("list", "RPUSH list (m#)"),
    ("list2", "RPUSH list2 (m#)"),
    ("mixed", "RPUSH mixed (m# x)"),
    ("jobs", "RPUSH jobs (job#)"),
    ("set", "SADD set (m#)"),
    ("set2", "SADD set2 (m#*2)"),
    ("zset", "ZADD zset (# m#)"),
    ("zset2", "ZADD zset2 (# m#*2)"),
    ("lex", "ZADD lex (0 m#)"),
    ("geo", "GEOADD geo 60 10 far (10.#1 50.#7 m#)"),
    // The long values end the packed form, which would otherwise hold 512 fields.
    ("hash", "HSET hash a job1 b job2 c job3 (m# 1)"),
    ("timed", "HSET timed a job1 b job2 c job3 (m# 1); HEXPIRE timed 90000 FIELDS N (m#)"),
    // The first lookups build the filters of a document's keys.
    ("json", "JSON.SET json $ DOCUMENT; JSON.GET json $.x $.o.x"),
    ("json2", "JSON.SET json2 $ DOCUMENT; JSON.GET json2 $.x"),
    ("stream", "XADD stream #-1 f m#; XGROUP CREATE stream idle 0; XGROUP CREATE stream busy 0; XREADGROUP GROUP busy c STREAMS stream >"),
    ("crowd", "XADD crowd #-1 f v; XGROUP CREATE crowd busy 0; XREADGROUP GROUP busy c# COUNT 1 STREAMS crowd >"),
    ("groups", "XGROUP CREATE groups g# 0 MKSTREAM"),
    ("delayed", "XDELAY delayed AFTER 9000000 f m#; XDELAY delayed AT 1 f v"),
    ("due", "XDELAY due AT 1 f m#"),
    ("string:#", "MSET (string:# m#)"),
    ("weight:*", "MSET (weight:m# -#)"),
    ("hll:#", "PFADD hll:# m#"),
    ("list:#", "RPUSH list:# a b"),
    ("set:#", "SADD set:# m# all"),
    ("zset:#", "ZADD zset:# # m# 0 all"),
    ("json:#", "JSON.SET json:# $ {\"n\":2}"),
    ("stream:#", "XADD stream:# 1-1 f v; XGROUP CREATE stream:# idle 0"),
];

/// A command's name and arguments.
pub type Words = Vec<Bytes>;

/// How the work of Redis grows with N. For a command that Redis lacks, how it should grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// Constant or logarithmic.
    Flat,
    /// Up to N log N.
    Linear,
    Square,
}

#[derive(Debug, Clone, Copy)]
pub struct Example {
    pub spec: &'static Spec,
    pub growth: Growth,
    args: &'static str,
}

/// The examples of all commands.
pub fn all() -> impl Iterator<Item = Example> {
    COMMANDS.iter().flat_map(of)
}

pub fn of(spec: &'static Spec) -> impl Iterator<Item = Example> {
    spec.examples.split(';').map(move |text| {
        let (growth, args) = match text.trim().split_once(':') {
            Some(("flat", args)) => (Growth::Flat, args),
            Some(("linear", args)) => (Growth::Linear, args),
            Some(("square", args)) => (Growth::Square, args),
            _ => panic!(
                "the example {text:?} of {} must begin with flat:, linear: or square:",
                spec.name
            ),
        };
        Example { spec, growth, args }
    })
}

impl fmt::Display for Example {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}",
            self.spec.name.to_uppercase().replace('|', " "),
            self.args
        )
    }
}

impl Example {
    /// The names of the fixtures that it needs.
    pub fn fixtures(&self) -> BTreeSet<&'static str> {
        let many = matches!(self.spec.across, Across::AllKeys).then_some("string:#");
        let words = self.args.split([' ', '(', ')', ',', '>']).chain(many);
        words
            .filter(|word| FIXTURES.iter().any(|(name, _)| name == word))
            .collect()
    }

    /// Whether a pipeline of such requests takes a round of consensus for each: they may block, or write to all shards.
    pub fn ends_pipeline(&self) -> bool {
        let words = self.request(UNPACKED, 1, |_| Bytes::new());
        let is_alone =
            |command: Command| command.waits().is_some() || command.touches() == Touches::Everything;
        self.spec.may_write() && parse(self.spec, &words[1..]).is_ok_and(is_alone)
    }

    /// The request for its repetition `round`, from 1. `ask` runs a command on the fixtures, and returns the reply as text.
    pub fn request(&self, n: usize, round: usize, mut ask: impl FnMut(Words) -> Bytes) -> Words {
        let (mut words, mut replies) = (expand(&self.to_string(), n, round), BTreeMap::new());
        for word in &mut words {
            if let [b'<', command @ .., b'>'] = &word[..] {
                let command = command.split(|byte| *byte == b',').map(Bytes::copy_from_slice);
                *word = replies
                    .entry(word.clone())
                    .or_insert_with(|| ask(command.collect()))
                    .clone();
            }
        }
        words
    }
}

/// The commands that make these fixtures.
pub fn setup(names: &BTreeSet<&str>, n: usize) -> Vec<Words> {
    let wanted = FIXTURES.iter().filter(|(name, _)| names.contains(name));
    let rounds = |text: &'static str| {
        let count = if text.contains('#') && !text.contains('(') {
            n
        } else {
            1
        };
        (1..=count).map(move |round| expand(text, n, round))
    };
    wanted
        .flat_map(|(_, commands)| commands.split(';'))
        .flat_map(rounds)
        .collect()
}

/// The code of a library with the function `read`.
pub fn library() -> String {
    let function = format!(
        "function_name = 'read', flags = {{'no-writes'}}, callback = function(KEYS, ARGV) {SCRIPT} end"
    );
    format!("#!lua name=examples\nredis.register_function{{{function}}}")
}

fn expand(text: &str, n: usize, round: usize) -> Words {
    let (mut words, mut rest) = (Words::new(), text);
    let mut add = |text: &str, rounds: std::ops::RangeInclusive<usize>| {
        let parts: Vec<Vec<&str>> = text
            .split_ascii_whitespace()
            .map(|word| word.split('#').collect())
            .collect();
        for round in rounds.map(|round| round.to_string()) {
            words.extend(parts.iter().map(|parts| Bytes::from(word(parts.join(&round), n))));
        }
    };
    while let Some((before, open)) = rest.split_once('(') {
        let (group, after) = open
            .split_once(')')
            .unwrap_or_else(|| panic!("{text:?} lacks a `)`"));
        let (count, after) = after
            .strip_prefix("/10")
            .map_or((n, after), |after| (n / 10, after));
        add(before, round..=round);
        add(group, 1..=count);
        rest = after;
    }
    add(rest, round..=round);
    words
}

fn word(text: String, n: usize) -> String {
    let member = |at: usize| {
        let digits = number(&text[at + 1..], n)?.to_string();
        Some([&text[..at], &ZEROS[digits.len()..], &digits].concat())
    };
    let expanded = match text.as_bytes() {
        b"TEXT" => Some("0123456789abcdef".repeat(16 * n)),
        b"DOCUMENT" => Some(document(n)),
        b"SCRIPT" => Some(SCRIPT.into()),
        b"SHA" => Some(SHA.into()),
        b"-N" => Some(format!("-{n}")),
        [b'N', ..] => number(&text, n).map(|number| number.to_string()),
        [b'j', b'o', b'b', ..] => number(&text[3..], n).map(job),
        bytes => bytes.iter().position(|byte| *byte == b'm').and_then(member),
    };
    expanded.unwrap_or(text)
}

fn number(text: &str, n: usize) -> Option<usize> {
    let term = |text: &str| if text == "N" { Some(n) } else { text.parse().ok() };
    let Some(at) = text.bytes().rposition(|byte| matches!(byte, b'+' | b'*' | b'/')) else {
        return term(text);
    };
    let (left, right) = (number(&text[..at], n)?, term(&text[at + 1..])?);
    Some(match &text[at..=at] {
        "+" => left + right,
        "*" => left * right,
        _ => left / right,
    })
}

/// Lua's own hash of a string of this length skips the first 12 bytes.
fn job(id: usize) -> String {
    format!(r#"{{"id":{:6},"text":"{}"}}"#, id, "x".repeat(379))
}

fn document(n: usize) -> String {
    let each = |one: fn(usize) -> String| (1..=n).map(one).collect::<Vec<_>>().join(",");
    format!(
        r#"{{"a":[{}],"o":{{{}}},"rows":{{{}}},"pair":[1,2],"n":2,"s":"x","t":true,"long":"{}"}}"#,
        each(|at| at.to_string()),
        each(|at| format!(r#""k{at:056}":{at}"#)),
        each(|at| format!(r#""k{at:056}":{{"a":[1,2],"n":2,"s":"x","t":true}}"#)),
        "x".repeat(100),
    )
}
