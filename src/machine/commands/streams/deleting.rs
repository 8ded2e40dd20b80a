//! `XDELEX` and `XACKDEL`: delete entries with regard to the consumer groups for which they are pending.

use bytes::Bytes;

use super::{View, edit, has_group, ids, read};
use crate::commands::Done;
use crate::commands::args::Args;
use crate::values::stream::{Id, References, Stream};
use quorate_base::Reply;

commands! {
    "xackdel" "Acknowledges entries and deletes them." {
        run: Guarded(xackdel, super::feeds::refuse_change), arity: -6, keys: At(&[key_at(1, "RW update delete")]), across: OneKey,
        access: Writes(Shrinks, OfStream(Compared::Deleted), Verbatim), misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: stream busy IDS 1 #-1; linear: stream busy DELREF IDS N (#-1)",
        since: Rules::FIRST, version: "8.2.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "arguments key,key,#0 group,string references,oneof,?(keepref,pure-token,=KEEPREF delref,pure-token,=DELREF \
            acked,pure-token,=ACKED) ids,block,=IDS(numids,integer id,string,*)",
    }
    "xdelex" "Deletes entries, with or without those that groups refer to." {
        run: Guarded(xdelex, super::feeds::refuse_change), arity: -5, keys: At(&[key_at(1, "RW delete")]), across: OneKey,
        access: Writes(Shrinks, OfStream(Compared::Deleted), Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: stream IDS 1 #-1; linear: stream DELREF IDS N (#-1)",
        since: Rules::FIRST, version: "8.2.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "arguments key,key,#0 references,oneof,?(keepref,pure-token,=KEEPREF delref,pure-token,=DELREF acked,pure-token,=ACKED) \
            ids,block,=IDS(numids,integer id,string,*)",
    }
}

/// What the commands reply for an id.
const MISSING: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

/// The option `KEEPREF`, `DELREF` or `ACKED`, in upper case.
pub(crate) fn references(word: &str) -> Option<References> {
    match word {
        "KEEPREF" => Some(References::Keep),
        "DELREF" => Some(References::Delete),
        "ACKED" => Some(References::Respect),
        _ => None,
    }
}

/// `[KEEPREF|DELREF|ACKED] IDS numids id [id …]`, in any order.
struct Deletion {
    references: References,
    ids: Vec<Bytes>,
}

impl Deletion {
    fn parse(a: &mut Args<'_>) -> Result<Deletion, Reply> {
        let (mut wanted, mut ids) = (None, None);
        while let Some(word) = a.word() {
            if word == "IDS" && a.remaining() > 0 {
                ids = Some(ids::counted(
                    a,
                    "ERR Number of IDs must be a positive integer",
                    "ERR The `numids` parameter must match the number of arguments",
                )?);
            } else if wanted.is_none() {
                wanted = Some(references(&word).ok_or_else(Reply::syntax)?);
            } else {
                return Err(Reply::syntax());
            }
        }
        Ok(Deletion {
            references: wanted.unwrap_or_default(),
            ids: ids.ok_or_else(|| Reply::err("ERR IDS option is required"))?,
        })
    }

    /// The reply if there is no stream or no group.
    fn all_missing(&self) -> Reply {
        Reply::Array(vec![Reply::Int(MISSING); self.ids.len()])
    }

    /// Deletes an entry. Returns what to reply for it, and whether anything has changed.
    fn delete(&self, stream: &mut Stream, id: Id) -> (i64, bool) {
        if self.references == References::Respect && stream.is_referenced(id) {
            return (REFERENCED, false);
        }
        let dereferenced = self.references == References::Delete && stream.dereference(id);
        let deleted = stream.delete(id);
        (if deleted { DELETED } else { MISSING }, deleted || dereferenced)
    }
}

fn xdelex(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let there = read(view, &key)?.is_some();
    let deletion = Deletion::parse(a)?;
    if !there {
        return Ok(deletion.all_missing());
    }
    let ids = ids::all_exact(&deletion.ids)?;
    let replies = edit(view, &key, |stream| {
        let mut replies = Vec::with_capacity(ids.len());
        let mut changed = false;
        for id in ids {
            let (reply, changes) = deletion.delete(stream, id);
            replies.push(Reply::Int(reply));
            changed |= changes;
        }
        (replies, changed)
    })?;
    Ok(Reply::Array(replies.unwrap_or_default()))
}

fn xackdel(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, group) = (a.key()?, a.key()?);
    let known = has_group(view, &key, &group)?;
    let deletion = Deletion::parse(a)?;
    if !known {
        return Ok(deletion.all_missing());
    }
    let ids = ids::all_exact(&deletion.ids)?;
    let replies = edit(view, &key, |stream| {
        let mut replies = Vec::with_capacity(ids.len());
        let mut changed = false;
        for id in ids {
            let acknowledged = stream.edit_group(&group, |_, group| group.acknowledge(id));
            if acknowledged != Some(true) {
                replies.push(Reply::Int(MISSING));
                continue;
            }
            changed = true;
            // An entry that was deleted before counts as deleted now.
            let (reply, _) = deletion.delete(stream, id);
            replies.push(Reply::Int(reply.max(DELETED)));
        }
        (replies, changed)
    })?;
    Ok(Reply::Array(replies.unwrap_or_default()))
}
