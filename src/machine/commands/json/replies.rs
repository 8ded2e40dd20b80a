//! Turns values of documents into replies: as JSON text, or as the types of RESP.

use super::super::args::Args;
use crate::json::{Element, Indentation, Number, Type, Work};
use quorate_base::Reply;

/// What [`Reply::weight`] counts for each part of a reply.
const PART_BYTES: usize = 16;
/// The steps for building such a part.
const PART_STEPS: usize = 4;

/// The option `FORMAT`, which needs RESP3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON text, as without the option.
    Text,
    /// `EXPAND1`: numbers, booleans and null as such, and all else as JSON text.
    Scalars,
    /// `EXPAND`: objects as maps, arrays as arrays.
    Nested,
}

impl Format {
    /// Parses the argument after `FORMAT`. `text` is the command's word for [`Format::Text`].
    pub(super) fn parse(a: &mut Args<'_>, text: &str) -> Result<Format, Reply> {
        let format = match &a.next()?[..] {
            b"EXPAND1" => Format::Scalars,
            b"EXPAND" => Format::Nested,
            word if word == text.as_bytes() => Format::Text,
            _ => return Err(Reply::err("ERR wrong reply format")),
        };
        if !a.is_resp3 {
            return Err(Reply::err("ERR FORMAT argument is not supported on RESP2"));
        }
        Ok(format)
    }

    pub(super) fn reply(
        self,
        element: &Element<'_>,
        indent: &Indentation<'_>,
        work: &mut Work,
    ) -> Result<Reply, Reply> {
        part(element, work)?;
        let members = element.members();
        match (self, element.kind()) {
            (Format::Text, _) | (Format::Scalars, Type::String | Type::Array | Type::Object) => {
                work.reply(element.bytes())?;
                indent.of(element.text().into_owned(), work).map(Reply::bulk)
            }
            (_, Type::Array) => {
                let replies = members.map(|member| self.reply(&member, indent, work));
                replies.collect::<Result<_, _>>().map(Reply::Array)
            }
            (_, Type::Object) => {
                let pair =
                    |member: Element<'_>| Ok((name(&member, work)?, self.reply(&member, indent, work)?));
                members.map(pair).collect::<Result<_, _>>().map(Reply::Map)
            }
            _ => scalar(element, work),
        }
    }
}

fn part(element: &Element<'_>, work: &mut Work) -> Result<(), Reply> {
    work.visit(element)?;
    work.take(PART_STEPS)?;
    work.reply(PART_BYTES)
}

pub(super) fn name(member: &Element<'_>, work: &mut Work) -> Result<Reply, Reply> {
    work.take(PART_STEPS)?;
    work.reply(PART_BYTES + member.key().len())?;
    Ok(Reply::bulk(member.name().into_owned()))
}

pub(super) fn number(number: Number) -> Reply {
    match number {
        Number::Integer(integer) => Reply::Int(integer),
        // With the fewest digits, as in Redis 8.
        other => {
            let text = Number::Float(other.float()).text();
            Reply::Number(text.strip_suffix(b".0").unwrap_or(&text).to_vec().into())
        }
    }
}

fn scalar(element: &Element<'_>, work: &mut Work) -> Result<Reply, Reply> {
    work.reply(element.bytes())?;
    let string = || Some(Reply::bulk(element.string()?.into_owned()));
    let other = element
        .number()
        .map(number)
        .or(element.boolean().map(Reply::Bool));
    Ok(other.or_else(string).unwrap_or(Reply::Nil))
}

/// The reply of `JSON.RESP`.
pub(super) fn resp(element: &Element<'_>, work: &mut Work) -> Result<Reply, Reply> {
    part(element, work)?;
    let bracket = match element.kind() {
        Type::Array => "[",
        Type::Object => "{",
        Type::Boolean => {
            return Ok(Reply::Simple(
                if element.boolean() == Some(true) {
                    "true"
                } else {
                    "false"
                }
                .into(),
            ));
        }
        _ => return scalar(element, work),
    };
    let mut parts = vec![Reply::Simple(bracket.into())];
    for member in element.members() {
        if element.kind() == Type::Object {
            parts.push(name(&member, work)?);
        }
        parts.push(resp(&member, work)?);
    }
    Ok(Reply::Array(parts))
}
