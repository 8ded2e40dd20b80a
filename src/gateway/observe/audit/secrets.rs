//! What the audit log shows of a request. The slow log hides whole users, but here it matters who got which rights. So rules and settings
//! are shown if they are known to be harmless: a mistyped one may be a password.

use bytes::Bytes;

use crate::access::user::User;
use crate::catalogue::{facts, table};
use crate::observe::slowlog::{REDACTED, redacted};
use quorate_base::limits::{SLOWLOG_ARG_BYTES_MAX, SLOWLOG_ARGS_MAX};
use quorate_config::Setting;
use quorate_machine::gateway_commands::Effect;

/// The request without its secrets, as far as a line has room for it.
pub(super) fn hidden(request: &[Bytes]) -> Vec<Bytes> {
    let mut shown = redacted(request).into_owned();
    let name = facts::called(request).map_or("", |fact| fact.name);
    let has_code = table::effect(request) == Effect::ChangesFunctions;
    for (at, (arg, given)) in shown
        .iter_mut()
        .zip(request)
        .enumerate()
        .take(SLOWLOG_ARGS_MAX)
        .skip(2)
    {
        *arg = match name {
            "acl|setuser" if is_password(given) => Bytes::from([&given[..1], REDACTED].concat()),
            "acl|setuser" if (at == 2 && !given.contains(&b' ')) || are_rights(given) => given.clone(),
            // `at & !1` is the name in a pair of a name and a value.
            "config|set" if Setting::named(&request[at & !1]).is_some() => given.clone(),
            "config|set" if at % 2 == 1 || at + 1 == request.len() => Bytes::from_static(REDACTED),
            // The first line names the library.
            _ if has_code => arg.slice(..arg.iter().position(u8::is_ascii_control).unwrap_or(arg.len())),
            _ => continue,
        };
    }
    shown
}

/// Whether a rule adds or removes a password or its hash.
fn is_password(rule: &[u8]) -> bool {
    matches!(rule.first(), Some(b'>' | b'<' | b'#' | b'!'))
}

/// Whether an argument is a valid rule without a password, or a part of a selector with such rules.
fn are_rights(arg: &[u8]) -> bool {
    let inner = arg.strip_prefix(b"(").unwrap_or(arg);
    let mut rules = inner
        .strip_suffix(b")")
        .unwrap_or(inner)
        .split(u8::is_ascii_whitespace);
    arg.len() <= 2 * SLOWLOG_ARG_BYTES_MAX
        && rules.all(|rule| !is_password(rule) && User::created().set(rule).is_ok())
}
