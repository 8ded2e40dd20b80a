//! Stream commands without consumer groups: `XADD`, `XDEL`, `XTRIM`, `XRANGE`, `XLEN`, `XSETID`.

use bytes::Bytes;

use super::deleting;
use super::ids::{self, New};
use super::producing::Idempotent;
use super::work;
use super::{View, edit, entry, id_reply, read};
use crate::Rules;
use crate::commands::args::{Args, parse_i64, wrong_arity};
use crate::commands::{Done, bounded};
use crate::values::stream::{self, Id, References, Stream};
use crate::values::{Kind, Packed};
use quorate_base::Reply;

commands! {
    "xadd" "Appends an entry to a stream." {
        run: Guarded(xadd, super::feeds::refuse_change), arity: -5, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, OfStream(Compared::Added), Rewritten(again::xadd)), misses: NoKey, reply: Short,
        work: Trims(Part(work::trimmed)),
        examples: "flat: stream MAXLEN N * f v; flat: stream IDMPAUTO p * f #; linear: stream * (m# v); linear: stream MAXLEN 1 * f v",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Fast],
        tags: &[Tip("nondeterministic_output"), Pushes, TakesNothing],
        docs: "arguments key,key,#0 nomkstream,pure-token,=NOMKSTREAM,+6.2.0,? references,oneof,+8.2.0,?(keepref,pure-token,=KEEPREF \
            delref,pure-token,=DELREF acked,pure-token,=ACKED) idempotent,oneof,+8.6.0,?(producer,string,=IDMPAUTO \
            ids,block,=IDMP(producer,string message,string)) trim,block,?(strategy,oneof(maxlen,pure-token,=MAXLEN \
            minid,pure-token,=MINID,+6.2.0) operator,oneof,?(equal,pure-token,== approximately,pure-token,=~) threshold,string \
            count,integer,=LIMIT,+6.2.0,?) id_or_auto,oneof(auto_id,pure-token,=* id,string) field_value,block,*(field,string \
            value,string)",
    }
    "xlen" "Returns the number of entries of a stream." {
        run: Called(xlen), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: stream",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Fast], tags: &[], docs: AS_REDIS,
    }
    "xrange" "Returns entries within a range of ids." {
        run: Called(|view, a| range(view, a, false)), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Part(|args, all| work::between(1, 2, args, all))),
        examples: "flat: stream N/2 + COUNT 10; linear: stream - +",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Slow], tags: &[], docs: AS_REDIS,
    }
    "xrevrange" "Returns entries within a range of ids, from the last on." {
        run: Called(|view, a| range(view, a, true)), arity: -4, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Handles(Part(|args, all| work::between(2, 1, args, all))),
        examples: "flat: stream + - COUNT 10; linear: stream + -",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Slow], tags: &[], docs: AS_REDIS,
    }
    "xdel" "Deletes entries of a stream." {
        run: Guarded(xdel, super::feeds::refuse_change), arity: -3, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::STREAM, "xdel"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: stream #-1; linear: stream (#-1)",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Fast], tags: &[], docs: AS_REDIS,
    }
    "xtrim" "Drops the oldest entries of a stream." {
        run: Guarded(xtrim, super::feeds::refuse_change), arity: -4, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::STREAM, "xtrim"), Verbatim), misses: NoKey, reply: Short, work: Trims(Part(work::trimmed)),
        examples: "flat: stream MINID #-2; linear: stream MAXLEN N/2",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Slow], tags: &[Tip("nondeterministic_output")],
        docs: "arguments key,key,#0 trim,block(strategy,oneof(maxlen,pure-token,=MAXLEN minid,pure-token,=MINID,+6.2.0) \
            operator,oneof,?(equal,pure-token,== approximately,pure-token,=~) threshold,string count,integer,=LIMIT,+6.2.0,?) \
            references,oneof,+8.2.0,?(keepref,pure-token,=KEEPREF delref,pure-token,=DELREF acked,pure-token,=ACKED)",
    }
    "xsetid" "Sets the last id of a stream." {
        run: Guarded(xsetid, super::feeds::refuse_change), arity: -3, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, Always(Events::STREAM, "xsetid"), Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: stream N+1",
        since: Rules::FIRST, version: "5.0.0", group: "stream", acl: &[Streams, Fast], tags: &[], docs: AS_REDIS,
    }
}

/// How many entries `~` removes at most if there is no `LIMIT`, as in Redis.
const APPROXIMATE_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy)]
enum Keep {
    Newest(usize),
    From(Id),
}

/// `MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
#[derive(Debug)]
struct Trim {
    rules: Rules,
    keep: Option<Keep>,
    approximate: bool,
    limit: Option<usize>,
    references: Option<References>,
}

impl Trim {
    fn new(rules: Rules) -> Trim {
        Trim {
            rules,
            keep: None,
            approximate: false,
            limit: None,
            references: None,
        }
    }

    /// Parses the option `word`; returns `false` if it is not about trimming.
    fn take(&mut self, word: &str, a: &mut Args<'_>) -> Result<bool, Reply> {
        match word {
            "MAXLEN" | "MINID" if self.keep.is_some() => Err(Reply::err(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            )),
            "MAXLEN" | "MINID" => {
                let mut threshold = a.value()?;
                if threshold == "~" || threshold == "=" {
                    self.approximate = threshold == "~";
                    threshold = a.value()?;
                }
                self.keep = Some(if word == "MAXLEN" {
                    let most = parse_i64(threshold).ok_or_else(Reply::not_an_integer)?;
                    let most = usize::try_from(most)
                        .map_err(|_| Reply::err("ERR The MAXLEN argument must be >= 0."))?;
                    Keep::Newest(most)
                } else {
                    Keep::From(ids::exact(threshold, 0)?)
                });
                Ok(true)
            }
            "LIMIT" => {
                let limit = parse_i64(a.value()?).ok_or_else(Reply::not_an_integer)?;
                let limit =
                    usize::try_from(limit).map_err(|_| Reply::err("ERR The LIMIT argument must be >= 0."))?;
                self.limit = Some(limit);
                Ok(true)
            }
            _ if self.references.is_none() && self.rules >= Rules::REDIS_8 => {
                self.references = deleting::references(word);
                Ok(self.references.is_some())
            }
            _ => Ok(false),
        }
    }

    fn check(&self) -> Result<(), Reply> {
        if self.limit.is_some() && self.keep.is_none() {
            return Err(Reply::err(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.limit.is_some() && !self.approximate {
            return Err(Reply::err(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        Ok(())
    }

    fn apply(&self, stream: &mut Stream) -> usize {
        let most = match self.limit {
            Some(0) => usize::MAX,
            Some(limit) => limit,
            None if self.approximate => APPROXIMATE_MAX,
            None => usize::MAX,
        };
        let references = self.references.unwrap_or_default();
        match self.keep {
            None => 0,
            Some(Keep::Newest(newest)) => stream.trim_with(references, most, |len, _| len > newest),
            Some(Keep::From(from)) => stream.trim_with(references, most, |_, id| id < from),
        }
    }
}

fn xadd(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let mut trim = Trim::new(view.rules());
    let mut make = true;
    let mut idempotent = Idempotent::new(view.rules());
    let new = loop {
        let word = a.next()?;
        match String::from_utf8_lossy(word).to_ascii_uppercase().as_str() {
            "NOMKSTREAM" => make = false,
            option if trim.take(option, a)? => {}
            option if idempotent.take(option, a)? => {}
            _ => break New::parse(word)?,
        }
    };
    idempotent.check(new)?;
    trim.check()?;
    let fields = a.all();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(wrong_arity(a.name()));
    }
    if new == New::Exact(Id::ZERO) {
        return Err(Reply::err(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let (last, there) = match read(view, &key)? {
        Some(stream) => (stream.last, true),
        None => (Id::ZERO, false),
    };
    if !there && !make {
        return Ok(Reply::Nil);
    }
    let now = view.now();
    let message = idempotent.message(fields);
    if let Some(message) = &message
        && let Some(added) = message.added_before(view, &key)?
    {
        return Ok(id_reply(added));
    }
    let id = new.after(last, now)?;
    view.edit_or_new(&key, Kind::Stream, |value| {
        let stream = stream::of_mut(value);
        stream.add(id, &Packed::of(fields));
        if let Some(message) = &message {
            message.remember(stream, id, now);
        }
        trim.apply(stream);
        ((), true)
    })?;
    Ok(id_reply(id))
}

fn xlen(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    Ok(Reply::count(read(view, &a.key()?)?.map_or(0, Stream::len)))
}

fn xtrim(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let mut trim = Trim::new(view.rules());
    while let Some(word) = a.word() {
        if !trim.take(&word, a)? {
            return Err(Reply::syntax());
        }
    }
    trim.check()?;
    if trim.keep.is_none() {
        return Err(Reply::err(
            "ERR syntax error, XTRIM must be called with the MAXLEN or MINID options",
        ));
    }
    let trimmed = edit(view, &key, |stream| {
        let gone = trim.apply(stream);
        (gone, gone > 0)
    })?;
    Ok(Reply::count(trimmed.unwrap_or(0)))
}

fn xdel(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    if read(view, &key)?.is_none() {
        return Ok(Reply::Int(0));
    }
    let ids = ids::all_exact(a.all())?;
    let deleted = edit(view, &key, |stream| {
        let deleted = ids.iter().filter(|id| stream.delete(**id)).count();
        (deleted, deleted > 0)
    })?;
    Ok(Reply::count(deleted.unwrap_or(0)))
}

fn range(view: View<'_, '_>, a: &mut Args<'_>, reverse: bool) -> Done {
    let key = a.key()?;
    let (first, second) = (a.next()?, a.next()?);
    let (from, to) = if reverse { (second, first) } else { (first, second) };
    let (from, to) = (ids::start(from)?, ids::end(to)?);
    let mut count = None;
    while let Some(word) = a.word() {
        if word != "COUNT" {
            return Err(Reply::syntax());
        }
        let most = parse_i64(a.value()?).ok_or_else(Reply::not_an_integer)?;
        count = Some(usize::try_from(most).unwrap_or(0));
    }
    let Some(stream) = read(view, &key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    if count == Some(0) {
        return Ok(Reply::NilArray);
    }
    if from > to {
        return Ok(Reply::Array(Vec::new()));
    }
    let most = count.unwrap_or(usize::MAX);
    let show = |(id, fields)| entry(id, fields);
    let entries = if reverse {
        bounded::replies(view.rules(), stream.range_back(from..=to).take(most).map(show))
    } else {
        bounded::replies(view.rules(), stream.range(from..=to).take(most).map(show))
    };
    entries.map(Reply::Array)
}

fn count_of(text: &Bytes, name: &str) -> Result<u64, Reply> {
    let count = parse_i64(text).ok_or_else(Reply::not_an_integer)?;
    u64::try_from(count).map_err(|_| Reply::err(format!("ERR {name} must be positive")))
}

fn xsetid(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, id) = (a.key()?, ids::exact(a.next()?, 0)?);
    let (mut added, mut deleted) = (None, None);
    while let Some(word) = a.word() {
        match word.as_str() {
            "ENTRIESADDED" => added = Some(count_of(a.value()?, "entries_added")?),
            "MAXDELETEDID" => {
                let given = ids::exact(a.value()?, 0)?;
                if id < given {
                    return Err(Reply::err(
                        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
                deleted = Some(given);
            }
            _ => return Err(Reply::syntax()),
        }
    }
    let stream = read(view, &key)?.ok_or_else(|| Reply::err("ERR no such key"))?;
    if let Some(newest) = stream.newest_id() {
        if id < newest {
            return Err(Reply::err(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            ));
        }
        if added.is_some_and(|added| added < stream.len() as u64) {
            return Err(Reply::err(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
    }
    edit(view, &key, |stream| {
        stream.last = id;
        stream.added = added.unwrap_or(stream.added);
        if let Some(deleted) = deleted.filter(|deleted| *deleted != Id::ZERO) {
            stream.max_deleted = deleted;
        }
        ((), true)
    })?;
    Ok(Reply::ok())
}
