//! The change of a JSON document as `JSON.SET`, `JSON.DEL`, `JSON.ARRAPPEND` and `JSON.ARRINSERT` with paths. Where these would be longer
//! than an object or array itself, that is set as a whole.

use bytes::Bytes;

use super::{ELEMENTS_MAX, Output, Replaced};
use crate::json::{Element, Type};
use crate::values::ValueRef;
use quorate_base::limits::JSON_PATH_BYTES_MAX;

/// What a command counts for besides its arguments.
const COMMAND_BYTES: usize = 32;
/// Up to 32 members may be removed or inserted at a place of an array, besides the number by which its length changes.
const SHIFT_MAX: usize = 32;
/// Only 64 places are searched for that, so that a change of all members stays fast.
const SEARCHES_MAX: usize = 64;

pub(super) fn change(
    before: Option<ValueRef<'_>>,
    after: ValueRef<'_>,
    out: &mut Output<'_>,
) -> Result<(), Replaced> {
    let new = Element::root(after).ok_or(Replaced)?;
    let mut commands = Commands::default();
    match before.and_then(Element::root) {
        Some(old) => commands.value(&old, &new, b"$"),
        None => commands.add("JSON.SET", b"$", [text(&new)]),
    }
    for (name, arguments) in commands.all {
        out.command(name, arguments);
    }
    Ok(())
}

fn text(element: &Element<'_>) -> Bytes {
    element.text().into_owned().into()
}

/// The path of an object's member; `None` if a server would refuse or misread it. Redis skips the spaces with which a key begins.
fn member_path(parent: &[u8], member: &Element<'_>) -> Option<Vec<u8>> {
    let (name, mut path) = (member.name(), [parent, b"[\""].concat());
    for &byte in name.iter() {
        path.extend(matches!(byte, b'"' | b'\\').then_some(b'\\'));
        path.push(byte);
    }
    path.extend_from_slice(b"\"]");
    (!name.starts_with(b" ") && path.len() < JSON_PATH_BYTES_MAX / 2).then_some(path)
}

fn indexed(parent: &[u8], index: impl std::fmt::Display) -> Vec<u8> {
    [parent, format!("[{index}]").as_bytes()].concat()
}

/// A place in an object or array. A step from it reads one member, whereas a lookup by index may read hundreds.
#[derive(Clone, Copy)]
struct Cursor<'a> {
    parent: &'a Element<'a>,
    index: usize,
    /// `None` behind the last one.
    member: Option<Element<'a>>,
}

impl<'a> Cursor<'a> {
    fn at(parent: &'a Element<'a>, index: usize) -> Cursor<'a> {
        Cursor {
            parent,
            index,
            member: parent.nth(index),
        }
    }

    fn skip(self, count: usize) -> Cursor<'a> {
        match count {
            0 => self,
            1 => Cursor {
                index: self.index + 1,
                member: self.member.and_then(|it| self.parent.after(&it)),
                ..self
            },
            _ => Cursor::at(self.parent, self.index + count),
        }
    }
}

/// How many bytes two objects or arrays have in common from these places on.
fn common_bytes(from: &Cursor<'_>, to: &Cursor<'_>) -> usize {
    from.member.zip(to.member).map_or(0, |(one, other)| {
        from.parent
            .common(one.member_start(), to.parent, other.member_start())
    })
}

/// How many members are equal from these places on, at least.
fn common_members(from: &Cursor<'_>, to: &Cursor<'_>) -> usize {
    let Some(first) = from.member else { return 0 };
    let end = first.member_start() + common_bytes(from, to);
    if end <= first.range().end {
        0
    } else {
        from.parent.index_at(end) - from.index
    }
}

fn is_same(old: &Element<'_>, new: &Element<'_>) -> bool {
    old.bytes() == new.bytes() && old.common(old.range().start, new, new.range().start) == old.bytes()
}

/// How many members were removed and added where two arrays differ, judged by how much is equal behind them. `(0, 0)`: a member was changed.
/// It tries `rest`, which evens out their lengths, and all numbers up to `reach`.
fn best_shift(from: Cursor<'_>, to: Cursor<'_>, rest: (usize, usize), reach: usize) -> (usize, usize) {
    let mut best = (
        common_bytes(&from.skip(1), &to.skip(1)) + common_bytes(&from, &to),
        (0, 0),
    );
    let mut consider = |old: &Cursor<'_>, new: &Cursor<'_>| {
        let shift = (old.index - from.index, new.index - to.index);
        // Any other shift needs a second one.
        let cost = if shift == rest { 0 } else { 2 * COMMAND_BYTES };
        if old
            .member
            .is_some_and(|first| old.parent.range().end - first.range().start > best.0 + cost)
        {
            let gain = common_bytes(old, new).saturating_sub(cost);
            if gain > best.0 {
                best = (gain, shift);
            }
        }
    };
    consider(&from.skip(rest.0), &to.skip(rest.1));
    let (mut old, mut new) = (from, to);
    for _ in 0..reach {
        (old, new) = (old.skip(1), new.skip(1));
        consider(&old, &to);
        consider(&from, &new);
    }
    best.1
}

#[derive(Default)]
struct Commands {
    all: Vec<(&'static str, Vec<Bytes>)>,
    bytes: usize,
    /// Places so far at which arrays differ.
    differences: usize,
}

impl Commands {
    fn add(&mut self, name: &'static str, path: &[u8], rest: impl IntoIterator<Item = Bytes>) {
        let arguments: Vec<Bytes> = [Bytes::copy_from_slice(path)].into_iter().chain(rest).collect();
        self.bytes += COMMAND_BYTES + arguments.iter().map(Bytes::len).sum::<usize>();
        self.all.push((name, arguments));
    }

    fn value(&mut self, old: &Element<'_>, new: &Element<'_>, path: &[u8]) {
        if is_same(old, new) {
            return;
        }
        let (count, bytes) = (self.all.len(), self.bytes);
        let most = bytes + COMMAND_BYTES + path.len() + new.bytes();
        let edited = match (old.kind(), new.kind()) {
            (Type::Object, Type::Object) if new.has_members() => self.object(old, new, path, most),
            (Type::Array, Type::Array) if new.has_members() => self.array(old, new, path, most),
            _ => None,
        };
        if edited.is_none() || self.bytes > most {
            self.all.truncate(count);
            self.bytes = bytes;
            self.add("JSON.SET", path, [text(new)]);
        }
    }

    /// A new key can only be added at the end, so a key that is out of order is deleted and added again. `None` if the commands exceed
    /// `most` bytes, or would empty the object on the way, for which Redis removes a document.
    fn object(&mut self, old: &Element<'_>, new: &Element<'_>, path: &[u8], most: usize) -> Option<()> {
        let (mut from, mut to) = (Cursor::at(old, 0), Cursor::at(new, 0));
        while self.bytes <= most {
            let same = common_members(&from, &to);
            (from, to) = (from.skip(same), to.skip(same));
            match (from.member, to.member) {
                (None, None) => return Some(()),
                (None, Some(_)) if to.index == 0 => return None,
                (None, Some(added)) => {
                    self.add("JSON.SET", &member_path(path, &added)?, [text(&added)]);
                    to = to.skip(1);
                }
                (Some(before), Some(after)) if before.key() == after.key() => {
                    self.value(&before, &after, &member_path(path, &after)?);
                    (from, to) = (from.skip(1), to.skip(1));
                }
                (Some(gone), _) => {
                    self.add("JSON.DEL", &member_path(path, &gone)?, []);
                    from = from.skip(1);
                }
            }
        }
        None
    }

    /// Finds changes of members, and places where members were inserted or removed. `None` if the commands exceed `most` bytes.
    fn array(&mut self, old: &Element<'_>, new: &Element<'_>, path: &[u8], most: usize) -> Option<()> {
        let (old_len, new_len) = (old.len(), new.len());
        let (mut from, mut to) = (Cursor::at(old, 0), Cursor::at(new, 0));
        while self.bytes <= most {
            let same = common_members(&from, &to);
            (from, to) = (from.skip(same), to.skip(same));
            let (old_left, new_left) = (old_len - from.index, new_len - to.index);
            let rest = (
                old_left.saturating_sub(new_left),
                new_left.saturating_sub(old_left),
            );
            let members = (from.member, to.member);
            let (removed, added) = match members {
                (Some(before), Some(after)) if is_same(&before, &after) => (0, 0),
                (Some(_), Some(_)) => {
                    self.differences += 1;
                    let reach = if self.differences <= SEARCHES_MAX {
                        SHIFT_MAX
                    } else {
                        0
                    };
                    best_shift(from, to, rest, reach)
                }
                _ => rest,
            };
            match members {
                (None, None) => return Some(()),
                (Some(before), Some(after)) if removed + added == 0 => {
                    self.value(&before, &after, &indexed(path, to.index));
                    (from, to) = (from.skip(1), to.skip(1));
                }
                _ if removed > 0 => {
                    self.add(
                        "JSON.DEL",
                        &indexed(path, format_args!("{}:{}", to.index, to.index + removed)),
                        [],
                    );
                    from = from.skip(removed);
                }
                (next, _) => {
                    let count = added.min(ELEMENTS_MAX);
                    let values = new.members_from(to.index).take(count).map(|member| text(&member));
                    match next {
                        Some(_) => self.add(
                            "JSON.ARRINSERT",
                            path,
                            [super::text(&to.index)].into_iter().chain(values),
                        ),
                        None => self.add("JSON.ARRAPPEND", path, values),
                    }
                    to = to.skip(count);
                }
            }
        }
        None
    }
}
