//! `SORT`. A pattern after `BY` or `GET` refers to keys that only the elements determine. A command with such patterns
//! runs as a script outside the log, which can fetch keys that it didn't name.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::args::Args;
use super::bounded::{Growth, Out};
use super::float::double;
use super::script::Eval;
use super::{Command, Done, View};
use crate::overlay::Overlay;
use crate::overlay::room::size_of_new;
use crate::values::{Item, Kind, Text, ValueRef, hash, list, set, zset};
use quorate_base::Reply;
use quorate_base::limits::WORK_BYTES_MAX;

commands! {
    "sort" "Sorts a list, a set or a sorted set, also by what other keys hold; may store the result." {
        run: Scripted(sort, as_script), arity: -2,
        keys: FoundBy(keys, &[key_at(1, "RO access"), anywhere("RO access"), anywhere("OW update")]), across: WholeValues,
        access: WritesIf(writes, Amplifies, Stored(Events::LIST, "sortstore"), OnlyValue), misses: FirstKey, reply: AnySize,
        work: Handles(Part(handled)),
        examples: "linear: set DESC STORE new; linear: list BY weight:* GET weight:*; linear: few ALPHA (GET x)",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Sets, SortedSets, Lists, Slow, Dangerous], tags: &[],
        docs: AS_REDIS,
    }
    "sort_ro" "Sorts a list, a set or a sorted set, also by what other keys hold." {
        run: Scripted(sort, as_script), arity: -2, keys: FoundBy(keys, &[key_at(1, "RO access"), anywhere("RO access")]),
        across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Part(handled)),
        examples: "flat: zset BY nosort LIMIT 0 10; linear: set ALPHA LIMIT 0 10; linear: few ALPHA (GET x)",
        since: Rules::FIRST, version: "7.0.0", group: "generic", acl: &[Sets, SortedSets, Lists, Slow, Dangerous], tags: &[],
        docs: AS_REDIS,
    }
}

/// The argument of `BY` or `GET`: `prefix*suffix` refers to a key for each element, `prefix*suffix->field` to a field of a hash.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pattern {
    /// `#` refers to the element itself.
    Element,
    /// Without `*` it refers to nothing.
    Nothing,
    Key {
        prefix: Bytes,
        suffix: Bytes,
        field: Option<Bytes>,
    },
}

impl Pattern {
    fn parse(text: &Bytes) -> Pattern {
        if text == "#" {
            return Pattern::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Pattern::Nothing;
        };
        let rest = text.slice(star + 1..);
        let arrow = rest.windows(2).position(|two| two == b"->");
        let arrow = arrow.filter(|at| at + 2 < rest.len());
        Pattern::Key {
            prefix: text.slice(..star),
            suffix: arrow.map_or_else(|| rest.clone(), |at| rest.slice(..at)),
            field: arrow.map(|at| rest.slice(at + 2..)),
        }
    }

    fn is_key(&self) -> bool {
        matches!(self, Pattern::Key { .. })
    }

    fn key(&self, element: &[u8]) -> Option<Bytes> {
        match self {
            Pattern::Key { prefix, suffix, .. } => Some([prefix, element, suffix].concat().into()),
            Pattern::Element | Pattern::Nothing => None,
        }
    }

    fn look_up(&self, view: &Overlay<'_>, element: Item<'_>) -> Option<Bytes> {
        if *self == Pattern::Element {
            return Some(element.to_bytes());
        }
        let (value, _) = view.get(&self.key(&element)?)?;
        match (self, value) {
            (Pattern::Key { field: None, .. }, value) => value.as_str().map(Text::to_bytes),
            (
                Pattern::Key {
                    field: Some(field), ..
                },
                value,
            ) if value.kind() == Some(Kind::Hash) => hash::get(value, field).map(Item::to_bytes),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
struct Sort {
    key: Bytes,
    by: Option<Pattern>,
    get: Vec<Pattern>,
    limit: Option<(i64, i64)>,
    descending: bool,
    alphabetical: bool,
    store: Option<Bytes>,
}

impl Sort {
    fn parse(a: &mut Args<'_>) -> Result<Sort, Reply> {
        let read_only = a.name() == "sort_ro";
        let mut sort = Sort {
            key: a.key()?,
            ..Sort::default()
        };
        while let Some(word) = a.word() {
            match word.as_str() {
                "ASC" => sort.descending = false,
                "DESC" => sort.descending = true,
                "ALPHA" => sort.alphabetical = true,
                "LIMIT" if a.remaining() >= 2 => sort.limit = Some((a.int()?, a.int()?)),
                "STORE" if !read_only => sort.store = Some(a.value()?.clone()),
                "BY" => sort.by = Some(Pattern::parse(a.value()?)),
                "GET" => sort.get.push(Pattern::parse(a.value()?)),
                _ => return Err(Reply::syntax()),
            }
        }
        Ok(sort)
    }

    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.by.iter().chain(&self.get)
    }

    /// The collection to sort.
    fn source<'a>(&self, view: &'a Overlay<'_>) -> Result<Option<ValueRef<'a>>, Reply> {
        match view.get(&self.key) {
            None => Ok(None),
            Some((value, _)) if matches!(value.kind(), Some(Kind::List | Kind::Set | Kind::Zset)) => {
                Ok(Some(value))
            }
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    fn weighed<'a>(&self, view: &Overlay<'_>, element: Item<'a>) -> Result<Weighed<'a>, Reply> {
        Ok(match (&self.by, self.alphabetical) {
            (Some(Pattern::Nothing), _) | (None, true) => (0.0, None, element),
            (None, false) => (number(&element)?, None, element),
            (Some(by), true) => (0.0, by.look_up(view, element), element),
            (Some(by), false) => (
                number(&by.look_up(view, element).unwrap_or_default())?,
                None,
                element,
            ),
        })
    }

    /// The elements within the limit, in their order.
    fn in_order<'a>(&self, view: &'a Overlay<'_>) -> Result<Vec<Item<'a>>, Reply> {
        let Some(value) = self.source(view)? else {
            return Ok(Vec::new());
        };
        let (len, is_set) = (value.len(), value.kind() == Some(Kind::Set));
        let wanted = self.limited(len);
        // A set has no defined order, but Redis gives it one for a stored list and for a script.
        let needs_order = is_set && (self.store.is_some() || view.in_script);
        if self.by == Some(Pattern::Nothing) && !needs_order {
            if is_set || !self.descending {
                return Ok(elements(value, wanted));
            }
            let mut found = elements(value, len - wanted.end..len - wanted.start);
            found.reverse();
            return Ok(found);
        }
        let mut all = Vec::with_capacity(len);
        for element in elements(value, 0..len) {
            all.push(self.weighed(view, element)?);
        }
        // Only equal elements tie, so the result doesn't depend on the algorithm.
        let compare = |a: &Weighed<'a>, b: &Weighed<'a>| {
            let by_number = a.0.partial_cmp(&b.0).unwrap_or(Ordering::Equal);
            let order = by_number
                .then_with(|| a.1.cmp(&b.1))
                .then_with(|| a.2[..].cmp(&b.2[..]));
            if self.descending { order.reverse() } else { order }
        };
        if wanted.end < len {
            all.select_nth_unstable_by(wanted.end, compare);
            all.truncate(wanted.end);
        }
        if (1..wanted.end).contains(&wanted.start) {
            all.select_nth_unstable_by(wanted.start, compare);
        }
        let found = &mut all[wanted];
        found.sort_unstable_by(compare);
        Ok(found.iter().map(|(_, _, element)| *element).collect())
    }

    /// The positions that `LIMIT` selects among so many elements.
    fn limited(&self, len: usize) -> Range<usize> {
        let (start, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(start).unwrap_or(0).min(len);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }

    /// What the `GET`s find for each element.
    fn found(&self, view: &Overlay<'_>) -> Result<Vec<Option<Bytes>>, Reply> {
        let itself = [Pattern::Element];
        let gets = if self.get.is_empty() {
            &itself[..]
        } else {
            &self.get[..]
        };
        let out = if self.store.is_some() {
            Out::Store(Kind::List)
        } else {
            Out::Reply
        };
        let (mut found, mut growth) = (Vec::new(), Growth::new(out));
        for element in self.in_order(view)? {
            for get in gets {
                let one = get.look_up(view, element);
                growth.count(view, one.as_ref().map_or(0, Bytes::len))?;
                found.push(one);
            }
        }
        Ok(found)
    }

    fn run(self, view: View<'_, '_>) -> Done {
        let found = self.found(view)?;
        let Some(to) = &self.store else {
            let found = found
                .into_iter()
                .map(|found| found.map_or(Reply::Nil, Reply::Bulk));
            return Ok(Reply::Array(found.collect()));
        };
        let lengths = found.iter().map(|found| found.as_ref().map_or(0, Bytes::len));
        view.claim(to, size_of_new(Kind::List, lengths))?;
        view.remove(to);
        let found: Vec<Bytes> = found.into_iter().map(Option::unwrap_or_default).collect();
        if !found.is_empty() {
            view.edit_or_new(to, Kind::List, |value| {
                (list::push_all(value, list::End::Right, &found), true)
            })?;
        }
        Ok(Reply::count(found.len()))
    }
}

/// An element behind the number and the text by which it is sorted.
type Weighed<'a> = (f64, Option<Bytes>, Item<'a>);

fn number(text: &[u8]) -> Result<f64, Reply> {
    let number = if text.is_empty() { Some(0.0) } else { double(text) };
    number.ok_or_else(|| Reply::err("ERR One or more scores can't be converted into double"))
}

/// The elements at these positions, in the order in which they are stored.
fn elements(value: ValueRef<'_>, range: Range<usize>) -> Vec<Item<'_>> {
    match value.kind() {
        _ if range.is_empty() => Vec::new(),
        Some(Kind::List) => list::range(value, range),
        Some(Kind::Zset) => zset::range(value, range).map(|(member, _)| member).collect(),
        _ => set::iter(value).take(range.end).skip(range.start).collect(),
    }
}

/// How many elements are sorted and looked up.
fn handled(args: &[Bytes], value: ValueRef<'_>) -> usize {
    let Ok(sort) = Sort::parse(&mut Args::new("sort", args)) else {
        return 0;
    };
    let keeps_order = sort.by == Some(Pattern::Nothing) && value.kind() != Some(Kind::Set);
    let found = sort
        .limited(value.len())
        .len()
        .saturating_mul(sort.get.len().max(1));
    if keeps_order {
        found
    } else {
        found.max(value.len())
    }
}

fn sort(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    Sort::parse(a)?.run(view)
}

/// The positions of the arguments of these options.
fn places_of(options: &[&[u8]], args: &[Bytes]) -> Vec<usize> {
    let (mut at, mut places) = (1, Vec::new());
    while let Some(word) = args.get(at).map(|word| word.to_ascii_uppercase()) {
        if options.contains(&&word[..]) {
            places.push(at + 1);
        }
        at += match &word[..] {
            b"LIMIT" => 3,
            b"GET" | b"BY" | b"STORE" => 2,
            _ => 1,
        };
    }
    places
}

/// The destination key, if the result is stored.
fn stored(args: &[Bytes]) -> Option<&Bytes> {
    args.get(places_of(&[b"STORE"], args).pop()?)
}

/// The key to sort, and the destination key if there is one.
pub(crate) fn keys(args: &[Bytes]) -> SmallVec<&Bytes, 2> {
    args.first().into_iter().chain(stored(args)).collect()
}

/// The positions of the patterns that refer to keys.
pub(crate) fn patterns(args: &[Bytes]) -> Vec<usize> {
    let mut places = places_of(&[b"GET", b"BY"], args);
    places.retain(|at| args.get(*at).is_some_and(|pattern| pattern.contains(&b'*')));
    places
}

pub(crate) fn writes(args: &[Bytes]) -> bool {
    stored(args).is_some()
}

/// A script that does the same, if there are patterns that refer to keys.
pub(crate) fn as_script(name: &'static str, args: &[Bytes]) -> Option<Command> {
    let sort = Sort::parse(&mut Args::new(name, args)).ok()?;
    sort.patterns().find(|pattern| pattern.is_key())?;
    // A read-only script may not call `SORT`, because that may write.
    let name = if writes(args) { name } else { "sort_ro" };
    let body = format!("return redis.pcall('{name}', KEYS[1], unpack(ARGV))");
    Some(Command::Eval(Arc::new(Eval {
        body: Some(body.into()),
        sha: String::new(),
        keys: keys(args).into_iter().cloned().collect(),
        args: args.get(1..)?.to_vec(),
        read_only: !writes(args),
        function: None,
        refuse: None,
        database: 0,
        guard: None,
        auditor: None,
    })))
}

impl Command {
    /// The options of a `SORT` with patterns that name keys.
    fn sort_with_patterns(&self) -> Option<Sort> {
        let Command::Call(call) = self else { return None };
        let (name @ ("sort" | "sort_ro"), args) = call.parts() else {
            return None;
        };
        let sort = Sort::parse(&mut Args::new(name, args)).ok();
        sort.filter(|sort| sort.patterns().any(Pattern::is_key))
    }

    /// Whether it may have [`Command::found_keys`].
    #[must_use]
    pub fn finds_keys(&self) -> bool {
        self.sort_with_patterns().is_some()
    }

    /// Keys that the command reads in addition to those it names. They depend on the elements in `view`. `None`: their names
    /// are longer than a transaction may be.
    #[must_use]
    pub fn found_keys(&self, view: &Overlay<'_>) -> Option<Vec<Bytes>> {
        let Some(sort) = self.sort_with_patterns() else {
            return Some(Vec::new());
        };
        let patterns: BTreeSet<&Pattern> = sort.patterns().filter(|pattern| pattern.is_key()).collect();
        // The command itself replies the errors.
        let elements = match sort.source(view) {
            Ok(Some(value)) if sort.limit.is_none() || sort.by.as_ref().is_some_and(Pattern::is_key) => {
                elements(value, 0..value.len())
            }
            _ => sort.in_order(view).unwrap_or_default(),
        };
        let keys = patterns
            .into_iter()
            .flat_map(|pattern| elements.iter().filter_map(|element| pattern.key(element)));
        let mut bytes = 0;
        let within = |key: Bytes| {
            bytes += key.len();
            (bytes <= WORK_BYTES_MAX).then_some(key)
        };
        keys.map(within).collect()
    }
}
