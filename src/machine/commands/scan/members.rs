//! `HSCAN`, `SSCAN`, `ZSCAN`: reply with the members of a collection, page by page.

use bytes::Bytes;

use crate::Rules;
use crate::commands::Done;
use crate::commands::args::{Args, parse_i64};
use crate::glob;
use crate::values::members::MemberValue;
use crate::values::{Cursor, Members, ValueRef};
use quorate_base::Reply;

/// The members on a page, each with its value or score if it has one, and the cursor of the next page.
#[derive(Debug, Default)]
pub(crate) struct Scanned {
    found: Vec<(Bytes, Option<Reply>)>,
    next: u64,
}

impl Scanned {
    /// All members of a small collection, on one page.
    pub(crate) fn all(found: impl Iterator<Item = (Bytes, Option<Reply>)>) -> Scanned {
        Scanned {
            found: found.collect(),
            next: 0,
        }
    }

    /// A page of a large collection. `with` replies the value or score of a member.
    pub(crate) fn page<V: MemberValue>(
        members: &Members<V>,
        cursor: Cursor,
        count: usize,
        with: impl Fn(&V) -> Option<Reply>,
    ) -> Scanned {
        let (page, next) = members.page(cursor, count);
        let found = page
            .into_iter()
            .map(|(name, value)| (name.to_bytes(), with(value)));
        Scanned {
            found: found.collect(),
            next,
        }
    }

    fn reply(self, pattern: Option<&Bytes>) -> Reply {
        let wanted = self.found.into_iter();
        let wanted = wanted.filter(|(name, _)| pattern.is_none_or(|pattern| glob::matches(pattern, name)));
        let flat = wanted
            .flat_map(|(name, with)| [Some(Reply::Bulk(name)), with])
            .flatten();
        Reply::Array(vec![
            Reply::bulk(self.next.to_string()),
            Reply::Array(flat.collect()),
        ])
    }
}

/// Parses `cursor [MATCH pattern] [COUNT count] [NOVALUES | NOSCORES]` and replies the page that `page(value, cursor, count)` returns. As
/// in Redis, the options are not checked if there is no value.
pub(crate) fn scan<'a>(
    args: &mut Args<'_>,
    rules: Rules,
    value: Result<Option<ValueRef<'a>>, Reply>,
    page: impl FnOnce(ValueRef<'a>, Cursor, usize) -> Scanned,
) -> Done {
    let cursor = args.next()?;
    let number = std::str::from_utf8(cursor)
        .ok()
        .and_then(|text| text.parse().ok());
    // Redis accepts an empty cursor as 0.
    let number = if cursor.is_empty() { Some(0) } else { number };
    let cursor = args.cursor(number.ok_or_else(|| Reply::err("ERR invalid cursor"))?);
    let Some(value) = value? else {
        return Ok(Scanned::default().reply(None));
    };
    let (mut pattern, mut count, mut only_names) = (None, 10, false);
    while let Some(word) = args.word() {
        match word.as_str() {
            "MATCH" => pattern = Some(args.value()?),
            "COUNT" => {
                count = parse_i64(args.value()?).ok_or_else(Reply::not_an_integer)?;
                if count < 1 {
                    return Err(Reply::syntax());
                }
            }
            "NOVALUES" | "NOSCORES" if rules >= Rules::VALKEY_9 => {
                let command = if word == "NOVALUES" { "HSCAN" } else { "ZSCAN" };
                if !args.name().eq_ignore_ascii_case(command) {
                    return Err(Reply::err(format!(
                        "ERR {word} option can only be used in {command}"
                    )));
                }
                only_names = true;
            }
            _ => return Err(Reply::syntax()),
        }
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let mut page = page(value, cursor, count);
    if only_names {
        page.found.iter_mut().for_each(|(_, with)| *with = None);
    }
    Ok(page.reply(pattern))
}
