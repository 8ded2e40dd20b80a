//! The fields of `COMMAND DOCS` besides summary, version and group: complexity, history, arguments. `docs.txt` has them for all commands of
//! Redis 7.0, and declarations have those that differ. `tests/golden/facts.py` records the file and describes the format.
//!
//! A paragraph is parsed each time it is asked for. So little memory is in use: an index of the names, once there has been a `COMMAND DOCS`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::facts::Fact;
use quorate_base::Reply;

/// Each command's paragraph in `docs.txt`.
static PARAGRAPHS: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let paragraphs = include_str!("docs.txt").split("\n\n");
    let named = paragraphs.filter_map(|paragraph| paragraph.split_once('\n'));
    named.filter(|(name, _)| !name.starts_with('#')).collect()
});

/// The values of a field, in their order: the declared ones, or else those of Redis.
fn values(fact: &Fact, field: &str) -> Vec<&'static str> {
    let in_paragraph = |paragraph: &'static str| -> Vec<&'static str> {
        let fields = paragraph.lines().filter_map(|line| line.split_once(' '));
        let wanted = fields.filter(|(known, _)| *known == field);
        wanted.map(|(_, value)| value).collect()
    };
    let recorded = PARAGRAPHS.get(fact.name).copied().unwrap_or_default();
    let mut found = [fact.docs, recorded].into_iter().map(in_paragraph);
    found.find(|values| !values.is_empty()).unwrap_or_default()
}

/// What a subcommand does. Commands have their summaries in their declarations.
#[must_use]
pub fn summary(fact: &Fact) -> Option<&'static str> {
    values(fact, "summary").first().copied()
}

/// A command's further fields in Redis's order.
#[must_use]
pub fn fields(fact: &Fact) -> Vec<(&'static str, Reply)> {
    let text = |field: &str| values(fact, field).first().copied();
    let changes = values(fact, "history").into_iter().map(|line| {
        let (version, what) = line.split_once(' ').unwrap_or((line, ""));
        Reply::Array(vec![Reply::bulk(version), Reply::bulk(what)])
    });
    let changes: Vec<Reply> = changes.collect();
    let history = (!changes.is_empty()).then_some(Reply::Set(changes));
    let flags = |flags: &'static str| words(flags.split(','));
    let fields = [
        ("complexity", text("complexity").map(Reply::bulk)),
        ("doc_flags", text("doc_flags").map(flags)),
        ("deprecated_since", text("deprecated_since").map(Reply::bulk)),
        ("replaced_by", text("replaced_by").map(Reply::bulk)),
        ("history", history),
        (
            "arguments",
            text("arguments").map(|mut text| arguments(&mut text)),
        ),
    ];
    let present = fields.into_iter();
    present
        .filter_map(|(field, value)| value.map(|value| (field, value)))
        .collect()
}

/// A set of flags.
#[must_use]
pub fn words(words: impl IntoIterator<Item = &'static str>) -> Reply {
    Reply::Set(words.into_iter().map(|word| Reply::Simple(word.into())).collect())
}

/// Parses a list of arguments, and removes it from `text` with the parenthesis that ends it.
fn arguments(text: &mut &'static str) -> Reply {
    let mut all = Vec::new();
    loop {
        let whole = *text;
        let (about, rest) = whole.split_at(whole.find([' ', '(', ')']).unwrap_or(whole.len()));
        *text = rest;
        let parts = rest.strip_prefix('(').map(|inside| {
            *text = inside;
            arguments(text)
        });
        all.push(argument(about, parts));
        let whole = *text;
        if let Some(next) = whole.strip_prefix(' ') {
            *text = next;
        } else {
            *text = whole.strip_prefix(')').unwrap_or(whole);
            return Reply::Array(all);
        }
    }
}

/// One argument, with the arguments that it consists of.
fn argument(about: &'static str, parts: Option<Reply>) -> Reply {
    let (name, about) = about.split_once(',').unwrap_or((about, ""));
    let (kind, marks) = about.split_once(',').unwrap_or((about, ""));
    let mut fields = vec![("name", Reply::bulk(name)), ("type", Reply::bulk(kind))];
    let mut flags = Vec::new();
    for mark in marks.split(',') {
        match mark.split_at_checked(1) {
            Some(("#", index)) => {
                fields.push(("key_spec_index", Reply::Int(index.parse().unwrap_or_default())));
            }
            Some(("=", token)) => fields.push(("token", Reply::bulk(token))),
            Some(("+", version)) => fields.push(("since", Reply::bulk(version))),
            Some(("-", version)) => fields.push(("deprecated_since", Reply::bulk(version))),
            Some(("?", _)) => flags.push("optional"),
            Some(("*", _)) => flags.push("multiple"),
            Some(("&", _)) => flags.push("multiple_token"),
            _ => {}
        }
    }
    if !flags.is_empty() {
        fields.push(("flags", words(flags)));
    }
    fields.extend(parts.map(|parts| ("arguments", parts)));
    let fields = fields.into_iter();
    Reply::Map(fields.map(|(field, value)| (Reply::bulk(field), value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::facts::find;

    fn pair(name: &'static str, value: Reply) -> (Reply, Reply) {
        (Reply::bulk(name), value)
    }

    #[test]
    fn nested_arguments_are_parsed() {
        let mut text = "a,key,#0 b,oneof,=B,+6.2.0,?,*(c,pure-token,=C d,block(e,string)) f,integer";
        let named = |name: &'static str, kind: &'static str| {
            vec![pair("name", Reply::bulk(name)), pair("type", Reply::bulk(kind))]
        };
        let with = |mut fields: Vec<(Reply, Reply)>, more: Vec<(Reply, Reply)>| {
            fields.extend(more);
            Reply::Map(fields)
        };
        let c = with(named("c", "pure-token"), vec![pair("token", Reply::bulk("C"))]);
        let e = Reply::Array(vec![Reply::Map(named("e", "string"))]);
        let d = with(named("d", "block"), vec![pair("arguments", e)]);
        let b = vec![
            pair("token", Reply::bulk("B")),
            pair("since", Reply::bulk("6.2.0")),
            pair("flags", words(["optional", "multiple"])),
            pair("arguments", Reply::Array(vec![c, d])),
        ];
        let expected = vec![
            with(named("a", "key"), vec![pair("key_spec_index", Reply::Int(0))]),
            with(named("b", "oneof"), b),
            Reply::Map(named("f", "integer")),
        ];
        assert_eq!(arguments(&mut text), Reply::Array(expected));
        assert_eq!(text, "");
    }

    #[test]
    fn fields_have_the_order_of_redis() {
        let names = |name: &str| -> Vec<&'static str> {
            fields(find(name.as_bytes()).unwrap())
                .into_iter()
                .map(|(field, _)| field)
                .collect()
        };
        let all = [
            "complexity",
            "doc_flags",
            "deprecated_since",
            "replaced_by",
            "history",
            "arguments",
        ];
        assert_eq!(names("georadius"), all);
        assert_eq!(names("feed"), [""; 0]);
        assert_eq!(
            summary(find(b"acl|whoami").unwrap()).map(str::is_empty),
            Some(false)
        );
    }
}
