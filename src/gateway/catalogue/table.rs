//! Checks and classifies requests by the declarations of the gateway's own commands (`machine/gateway_commands/`).

use bytes::Bytes;

use super::errors::{self, arity};
use super::facts;
use quorate_base::Reply;
use quorate_machine::commands::{self, Spec};
use quorate_machine::gateway_commands::{Effect, Tag};
pub use quorate_machine::gateway_commands::{GATEWAY_COMMANDS, GatewayCommand, find};

/// The name of a request's command in `CLIENT LIST`, or `None` if the command is unknown.
#[must_use]
pub(crate) fn full_name(request: &[Bytes]) -> Option<&'static str> {
    let (name, args) = request.split_first()?;
    match commands::find(name) {
        Some(spec) => Some(data_name(spec, args)),
        None => find(name).map(|own| facts::full_name(own.name, args)),
    }
}

/// The name of a data command in `CLIENT LIST`.
#[must_use]
pub(crate) fn data_name(spec: &Spec, args: &[Bytes]) -> &'static str {
    if spec.subcommands().is_empty() {
        spec.name
    } else {
        facts::full_name(spec.name, args)
    }
}

pub(crate) fn is_among(arg: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Whether a request reads or writes keys of the selected database.
#[must_use]
pub(crate) fn is_about_data(request: &[Bytes]) -> bool {
    let Some((name, args)) = request.split_first() else {
        return false;
    };
    let uses_database = |tag: &Tag| match *tag {
        Tag::UsesDatabase => true,
        Tag::HasConditions => !args.is_empty(),
        Tag::UsesDatabaseWith(words) => args.first().is_some_and(|arg| is_among(arg, words)),
        _ => false,
    };
    commands::find(name).is_some() || find(name).is_some_and(|own| own.usage.tags.iter().any(uses_database))
}

/// The effect of a request for one of the gateway's commands. Never [`Effect::ArgumentsChangeServer`], since the arguments are known.
#[must_use]
pub(crate) fn effect(request: &[Bytes]) -> Effect {
    let own = facts::called(request).and_then(|fact| fact.own);
    match own.map_or(Effect::Ordinary, |own| own.effect) {
        Effect::ArgumentsChangeServer { except } => match request.get(2) {
            Some(arg) if !is_among(arg, except) => Effect::ChangesServer,
            _ => Effect::Ordinary,
        },
        effect => effect,
    }
}

/// Whether the audit log has a request.
#[must_use]
pub(crate) fn is_audited(request: &[Bytes]) -> bool {
    // `acl|setuser` is a name for rules, and no command.
    let Some(fact) = facts::called(request).filter(|_| !request[0].contains(&b'|')) else {
        return false;
    };
    let Some(own) = fact.own else {
        return fact.data.is_some_and(Spec::is_audited);
    };
    let is_tagged = |tag: &Tag| match *tag {
        Tag::Audited => true,
        Tag::AuditedWith(words) => request.get(2).is_some_and(|arg| is_among(arg, words)),
        _ => false,
    };
    match own.effect {
        Effect::Ordinary | Effect::Publishes => own.tags.iter().any(is_tagged),
        _ => effect(request) != Effect::Ordinary,
    }
}

/// Checks the number of arguments after the name, and the subcommand. Inside `MULTI`, an error here invalidates the transaction, while
/// wrong values of arguments don't.
///
/// # Errors
/// The number of arguments is wrong, or the subcommand is unknown.
pub fn check(own: &'static GatewayCommand, args: &[Bytes]) -> Result<(), Reply> {
    if !fits(own.usage.arity, args.len()) {
        return Err(arity(own.name));
    }
    let Some(given) = args.first().filter(|_| !own.checked().is_empty()) else {
        return Ok(());
    };
    let Some(at) = own.position(given) else {
        return Err(errors::unknown_subcommand(
            &own.name.to_uppercase(),
            &commands::shown(given),
        ));
    };
    let sub = &own.checked()[at];
    let is_exceeded = |tag: &Tag| matches!(tag, Tag::ArityMax(most) if args.len() >= *most);
    if !fits(sub.arity, args.len()) || sub.tags.iter().any(is_exceeded) {
        return Err(arity(sub.name));
    }
    Ok(())
}

/// Renames `MEMORY USAGE`, which is a data command, to its declared name.
#[must_use]
pub fn renamed(mut request: Vec<Bytes>) -> Vec<Bytes> {
    let is = |at: usize, word: &[u8]| request.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    if is(0, b"memory") && is(1, b"usage") {
        request.remove(0);
        request[0] = Bytes::from_static(b"memory|usage");
    }
    request
}

/// Whether the number of arguments without the name, `args`, agrees with `arity`.
#[must_use]
pub fn fits(arity: i64, args: usize) -> bool {
    commands::fits(arity, args + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &'static str) -> Vec<Bytes> {
        text.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn the_effect_depends_on_the_subcommand_and_its_arguments() {
        for (text, expected) in [
            ("SPUBLISH c m", Effect::Publishes),
            ("FUNCTION LIST", Effect::Ordinary),
            ("FUNCTION FLUSH", Effect::ChangesFunctions),
            ("QUORATE SHARDS", Effect::Ordinary),
            ("QUORATE SHARDS OF k", Effect::Ordinary),
            ("QUORATE SHARDS SET 4", Effect::ChangesServer),
            ("QUORATE REPLICAS SET 3", Effect::ChangesServer),
        ] {
            assert_eq!(effect(&request(text)), expected, "{text}");
        }
    }

    #[test]
    fn only_changes_of_feeds_count_as_writes() {
        let all = ["FEED CREATE f", "feed drop f", "FEED INFO f", "FEED LIST"];
        assert_eq!(
            all.map(|text| effect(&request(text)).is_write()),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_subcommand_may_have_a_largest_arity() {
        let client = find(b"client").unwrap();
        assert_eq!(check(client, &request("PAUSE 1 WRITE")), Ok(()));
        for text in ["PAUSE", "PAUSE 1 WRITE x"] {
            assert_eq!(check(client, &request(text)), Err(arity("client|pause")));
        }
    }
}
