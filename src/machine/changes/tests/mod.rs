mod examples;
mod random;

use std::fmt::Write;

use super::*;
use crate::commands::parsed;
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::values::list::{self, End};
use crate::values::stream::{self, Id, Stream};
use crate::values::{hash, set, zset};
use quorate_base::{Reply, codec};

const NOW: Millis = 1_000_000;

type Owned = Option<(Value, Option<Millis>)>;

fn state(keyspace: &Keyspace) -> Owned {
    keyspace
        .get(b"k")
        .map(|object| (object.value().to_value(), object.expires()))
}

fn borrowed(state: &Owned) -> State<'_> {
    state.as_ref().map(|(value, expiry)| (value.view(), *expiry))
}

/// A copy that shares nothing, as after loading a snapshot.
fn reloaded(state: &Owned) -> Owned {
    codec::decode(&codec::encode(state).expect("it encodes")).expect("it decodes")
}

fn run(keyspace: &mut Keyspace, line: &str, now: Millis) -> Reply {
    parsed(line).run(&mut Overlay::direct(keyspace, 1, now, now))
}

/// The commands for the key `k`, with words separated by spaces.
fn lines(before: State<'_>, after: State<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    between(before, after, crate::Rules::NEWEST, &mut |command, arguments| {
        assert!(arguments.len() <= 2 * ELEMENTS_MAX);
        let words = arguments
            .iter()
            .map(|word| String::from_utf8(word.to_vec()).expect("it is text"));
        lines.push(words.fold(format!("{command} k"), |line, word| line + " " + &word));
    });
    lines
}

fn shown_stream(stream: &Stream) -> String {
    let entries: Vec<_> = stream
        .range(..)
        .map(|(id, fields)| (id, fields.to_packed()))
        .collect();
    let mut shown = format!(
        "{entries:?} {} {} {}",
        stream.last, stream.added, stream.max_deleted
    );
    for (name, group) in stream.groups() {
        let consumers: Vec<_> = group
            .consumers()
            .map(|(name, consumer)| (name, consumer.len()))
            .collect();
        let pending: Vec<_> = group.pending(Id::ZERO).collect();
        let released: Vec<_> = group.released().iter().map(|(id, ..)| *id).collect();
        let position = (group.delivered, group.read);
        write!(
            shown,
            "\n{name:?} {position:?} {consumers:?} {pending:?} {released:?}"
        )
        .unwrap();
    }
    shown
}

/// All that the commands must reproduce. The order of a hash or set counts only if `is_ordered`.
fn shown(state: &Owned, is_ordered: bool) -> (Vec<String>, Option<Millis>) {
    let Some((value, expiry)) = borrowed(state) else {
        return (Vec::new(), None);
    };
    let word = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let field =
        |name: &[u8], is: &[u8]| format!("{} {} {:?}", word(name), word(is), hash::expiry(value, name));
    let mut all: Vec<String> = match value.kind() {
        None => vec![word(&value.as_str().unwrap().whole())],
        Some(Kind::List) => list::iter(value, End::Left).map(|item| word(&item)).collect(),
        Some(Kind::Set) => set::iter(value).map(|item| word(&item)).collect(),
        Some(Kind::Zset) => zset::iter(value)
            .map(|(name, score)| format!("{} {score:?}", word(&name)))
            .collect(),
        Some(Kind::Hash) => hash::iter(value).map(|(name, is)| field(&name, &is)).collect(),
        Some(Kind::Json) => vec![word(&crate::json::text(value).unwrap())],
        Some(Kind::Stream) => vec![shown_stream(stream::of(value).unwrap())],
    };
    if !is_ordered && matches!(value.kind(), Some(Kind::Set | Kind::Hash)) {
        all.sort();
    }
    all.push(value.type_name().into());
    (all, expiry)
}

/// A keyspace, and a copy that receives only the changes of the key `k`.
#[derive(Default, Clone)]
struct Pair {
    original: Keyspace,
    copy: Keyspace,
    steps: u64,
    /// The copy has got an `XDEL` that the original's largest deleted id doesn't show.
    has_deleted_more: bool,
}

impl Pair {
    /// Runs commands that are separated by `; `, and returns their change. Checks that it is canonical and that the copy follows.
    fn step(&mut self, commands: &str) -> Vec<String> {
        self.steps += 1;
        let (before, now) = (state(&self.original), NOW + self.steps);
        for line in commands.split("; ") {
            run(&mut self.original, line, now);
        }
        let after = state(&self.original);
        let stored = self
            .original
            .get(b"k")
            .map(|object| (object.value(), object.expires()));
        let change = lines(borrowed(&before), stored);
        let (old, new) = (reloaded(&before), reloaded(&after));
        assert_eq!(lines(borrowed(&old), borrowed(&new)), change, "{commands}");
        assert_eq!(lines(stored, borrowed(&new)), [""; 0], "{commands}");
        for line in &change {
            let reply = run(&mut self.copy, line, now);
            assert!(!reply.is_error(), "{commands}: {line}: {reply:?}");
        }
        let mut copy = state(&self.copy);
        let has = |start: &str, end: &str| {
            change
                .iter()
                .any(|line| line.starts_with(start) && line.ends_with(end))
        };
        self.has_deleted_more &= !has("DEL", "");
        self.has_deleted_more |= has("XDEL", "") && has("XSETID", "MAXDELETEDID 0-0");
        if self.has_deleted_more
            && let (Some((copy, _)), Some((after, _))) = (&mut copy, &after)
        {
            stream::of_mut(copy).max_deleted = stream::of(after.view()).unwrap().max_deleted;
        }
        let is_packed = |state| {
            borrowed(state).is_some_and(|(it, _)| hash::large(it).is_none() && set::large(it).is_none())
        };
        let is_ordered = is_packed(&after) && is_packed(&copy);
        assert_eq!(
            shown(&copy, is_ordered),
            shown(&after, is_ordered),
            "{commands}: {change:?}"
        );
        change
    }
}

#[test]
fn a_register_or_a_fields_expiry_is_sent_without_the_rest_of_the_value() {
    let many = (0..5000).fold(String::new(), |all, n| all + " " + &n.to_string());
    for (first, change) in [
        (format!("PFADD k{many}"), "PFADD k a b c"),
        (
            format!("HSET k f {}", "v".repeat(20_000)),
            "HPEXPIREAT k 2000000 FIELDS 1 f",
        ),
    ] {
        let mut keyspace = Keyspace::default();
        run(&mut keyspace, &first, NOW);
        let before = state(&keyspace);
        run(&mut keyspace, change, NOW);
        let [old, new] = [Rules::WHOLE_REPLIES, Rules::NEWEST].map(|rules| {
            let mut bytes = 0;
            between(
                borrowed(&before),
                borrowed(&state(&keyspace)),
                rules,
                &mut |_, args| bytes += args.concat().len(),
            );
            bytes
        });
        assert!(
            old > 12_000 && (1..200).contains(&new),
            "{change}: {old} and {new} bytes"
        );
    }
}
