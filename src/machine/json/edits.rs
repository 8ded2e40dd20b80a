//! Changes a document by replacing ranges of its text. The result is a new value, so a command that fails has changed nothing.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::work::check_size;
use super::{Element, SHORT_BYTES_MAX, Type, Work, value_of};
use crate::values::{Large, Value, ValueRef};
use quorate_base::Reply;

/// The steps for an edit, and for applying edits in the middle of a command.
const EDIT_STEPS: usize = 8;
const APPLY_STEPS: usize = 256;

#[derive(Debug)]
pub(super) struct Edit {
    pub(super) range: Range<usize>,
    pub(super) text: Bytes,
}

/// Applies edits to the text at position `base`, and removes those that end in it from `edits`. An edit's new text goes where it begins.
pub(super) fn spliced(text: &[u8], base: usize, edits: &mut &[Edit]) -> Vec<u8> {
    let (mut new, mut at, end) = (Vec::with_capacity(text.len() + 32), base, base + text.len());
    while let Some((edit, later)) = edits.split_first().filter(|(edit, _)| edit.range.start < end) {
        if edit.range.start >= base {
            new.extend_from_slice(&text[at - base..edit.range.start - base]);
            new.extend_from_slice(&edit.text);
        }
        at = edit.range.end.min(end);
        if edit.range.end > end {
            break;
        }
        *edits = later;
    }
    new.extend_from_slice(&text[at - base..]);
    new
}

/// Edits of one version of a document. They must not overlap.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    all: Vec<Edit>,
    added: usize,
    removed: usize,
}

impl Edits {
    pub(crate) fn replace(&mut self, range: Range<usize>, text: impl Into<Bytes>) {
        let text = text.into();
        self.added += text.len();
        self.removed += range.len();
        self.all.push(Edit { range, text });
    }

    /// Adds members, separated by commas, at the end of an object or array. `has_others`: it keeps some of its own.
    pub(crate) fn append(&mut self, parent: &Element<'_>, members: &[u8], has_others: bool) {
        let (end, comma) = (parent.inside().end, &b","[..usize::from(has_others)]);
        self.replace(end..end, [comma, members].concat());
    }

    /// Removes the consecutive members from `first` to `last` with one of the commas beside them.
    pub(crate) fn remove_run(&mut self, first: &Element<'_>, last: &Element<'_>) {
        let (start, end) = (first.member_start(), last.range().end);
        let range = match (first.is_first, last.is_last) {
            (false, _) => start - 1..end,
            (true, false) => start..end + 1,
            (true, true) => start..end,
        };
        self.replace(range, Bytes::new());
    }

    /// Removes members from their objects and arrays. Returns how many, without those that are repeated or inside of another one.
    pub(crate) fn remove(&mut self, mut members: Vec<Element<'_>>) -> usize {
        members.sort_by_key(|member| member.range().start);
        members.dedup_by(|next, kept| next.range().start < kept.range().end);
        let is_next = |one: &Element<'_>, next: &Element<'_>| {
            !one.is_last && one.range().end + 1 == next.member_start()
        };
        for run in members.chunk_by(is_next) {
            self.remove_run(&run[0], &run[run.len() - 1]);
        }
        members.len()
    }

    /// Applies [RFC 7396](https://www.rfc-editor.org/rfc/rfc7396)'s merge patch to an element.
    pub(crate) fn merge(
        &mut self,
        target: &Element<'_>,
        patch: &Element<'_>,
        work: &mut Work,
    ) -> Result<(), Reply> {
        if target.kind() != Type::Object || patch.kind() != Type::Object {
            let mut text = Vec::new();
            write_without_nulls(patch, &mut text);
            self.replace(target.range(), text);
            return Ok(());
        }
        let (mut removed, mut added) = (Vec::new(), Vec::new());
        for member in patch.members() {
            work.visit(target)?;
            work.visit(&member)?;
            match (target.get(member.key()), member.kind()) {
                (old, Type::Null) => removed.extend(old),
                (Some(old), _) => self.merge(&old, &member, work)?,
                (None, _) => write_member(&member, &mut added),
            }
        }
        if added.pop().is_some() {
            self.append(target, &added, target.len() > removed.len());
        }
        self.remove(removed);
        Ok(())
    }

    fn bytes_after(&self, document: ValueRef<'_>) -> usize {
        document.weight() + self.added - self.removed
    }

    /// The document after the edits; `None` if there are none.
    pub(crate) fn apply(mut self, document: ValueRef<'_>) -> Result<Option<Value>, Reply> {
        if self.all.is_empty() {
            return Ok(None);
        }
        check_size(self.bytes_after(document))?;
        self.all.sort_by_key(|edit| (edit.range.start, edit.range.end));
        let Some(Large::Json(rope)) = document.large() else {
            let text = document.short_json().ok_or_else(Reply::wrong_type)?;
            return Ok(Some(value_of(&spliced(text, 0, &mut &self.all[..]))));
        };
        let rope = rope.edited(&self.all);
        Ok(Some(if rope.weight() <= SHORT_BYTES_MAX {
            value_of(&rope.text())
        } else {
            Value::Large(Arc::new(Large::Json(rope)))
        }))
    }

    /// Lets `edit` change each target, inside of its own range. Returns the new document, if there was an edit, and the results in the
    /// order of the targets.
    ///
    /// Targets may be repeated or contain each other. They are edited from the last in the text to the first, so each still begins where it
    /// did, and one that contains earlier edits is read again.
    pub(crate) fn of_each<R>(
        document: ValueRef<'_>,
        targets: &[Element<'_>],
        work: &mut Work,
        mut edit: impl FnMut(&Element<'_>, &mut Edits, &mut Work) -> Result<Option<R>, Reply>,
    ) -> Result<(Option<Value>, Vec<Option<R>>), Reply> {
        let mut order: Vec<usize> = (0..targets.len()).collect();
        order.sort_by_key(|at| Reverse(targets[*at].range().start));
        let mut results: Vec<Option<R>> = targets.iter().map(|_| None).collect();
        let (mut changed, mut edits, mut edited_from) = (None::<Value>, Edits::default(), usize::MAX);
        for at in order {
            let is_stale = targets[at].range().end > edited_from;
            if is_stale {
                work.take(APPLY_STEPS + edits.added / 4)?;
                let current = changed.as_ref().map_or(document, Value::view);
                changed = std::mem::take(&mut edits).apply(current)?.or(changed);
            }
            let current = changed.as_ref().map_or(document, Value::view);
            let target = match Element::root(current).filter(|_| is_stale) {
                Some(root) => root.at(targets[at].range().start, targets[at].depth),
                None => targets[at],
            };
            work.visit(&target)?;
            let count = edits.all.len();
            results[at] = edit(&target, &mut edits, work)?;
            if edits.all.len() > count {
                edited_from = target.range().start;
                work.take(EDIT_STEPS * (edits.all.len() - count))?;
                check_size(edits.bytes_after(current))?;
            }
        }
        let current = changed.as_ref().map_or(document, Value::view);
        Ok((edits.apply(current)?.or(changed), results))
    }
}

/// Writes a member of a patch and a comma.
fn write_member(member: &Element<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(member.key());
    out.push(b':');
    write_without_nulls(member, out);
    out.push(b',');
}

/// Writes what a patch makes of a value that is no object.
fn write_without_nulls(patch: &Element<'_>, out: &mut Vec<u8>) {
    if patch.kind() != Type::Object {
        return patch.write(out);
    }
    out.push(b'{');
    for member in patch.members().filter(|member| member.kind() != Type::Null) {
        write_member(&member, out);
    }
    out.pop_if(|last| *last == b',');
    out.push(b'}');
}
