//! `ACL`. `access/` has the users and what rules mean.

use std::collections::BTreeSet;
use std::fmt::Write;

use bytes::Bytes;

use crate::access::accounts::{Accounts, DEFAULT, Login};
use crate::access::changes::{Edit, change};
use crate::access::check::Denied;
use crate::access::configured::{Configured, reload};
use crate::access::file;
use crate::access::selector::Selector;
use crate::access::user::User;
use crate::catalogue::errors::{self, text};
use crate::catalogue::facts::CATEGORIES;
use crate::catalogue::{command, help};
use crate::observe::replies::{Fields, array, record};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::{Context, Node};
use quorate_host::{blocking, random_u64};
use quorate_machine::commands::parse_i64;

/// Bits of a password, if `ACL GENPASS` names no other number.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
/// Entries that `ACL LOG` shows, if it names no other number.
const LOGGED: usize = 10;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command \
                       and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the \
                       Redis configuration.";

/// `ACL` and its subcommands. The gateway has checked the number of arguments.
pub(crate) async fn acl(
    node: &Node,
    context: &Context,
    shared: &Shared,
    login: &Login,
    args: &[Bytes],
) -> Reply {
    let accounts = || shared.doors.accounts(node.users());
    match (args[0].to_ascii_lowercase().as_slice(), &args[1..]) {
        (b"whoami", _) => Reply::Bulk(login.account.name.clone()),
        (b"users", _) => {
            let accounts = accounts();
            let names = accounts.iter().map(|account| Reply::Bulk(account.name.clone()));
            Reply::Array(names.collect())
        }
        (b"list", _) => {
            let accounts = accounts();
            let lines = accounts.iter().map(|account| Reply::Bulk(account.line()));
            Reply::Array(lines.collect())
        }
        (b"getuser", [name, ..]) => {
            let accounts = accounts();
            let found = accounts.get(name);
            found.map_or(Reply::Nil, |account| described(&account.user))
        }
        (b"setuser", [name, rules @ ..]) => set_user(node, context, name, rules).await,
        (b"deluser", names) => delete_users(node, context, names).await,
        (b"load", _) => load(node, context).await,
        (b"save", _) => save(node, context, &accounts()).await,
        (b"cat", []) => names(CATEGORIES),
        (b"cat", [category]) => category_of(category),
        (b"dryrun", [name, request @ ..]) => dry_run(&accounts(), name, request),
        (b"log", []) => shared.doors.refusals.shown(LOGGED, node.now()),
        (b"log", [word]) if word.eq_ignore_ascii_case(b"reset") => {
            shared.doors.refusals.clear();
            Reply::ok()
        }
        (b"log", [count]) => parse_i64(count).map_or_else(Reply::not_an_integer, |count| {
            shared
                .doors
                .refusals
                .shown(usize::try_from(count).unwrap_or(0), node.now())
        }),
        (b"genpass", []) => password(PASSWORD_BITS),
        (b"genpass", [bits]) => parse_i64(bits).map_or_else(Reply::not_an_integer, password),
        (b"help", _) => help::reply("acl"),
        _ => errors::unknown_or_arity("ACL", &text(&args[0])),
    }
}

fn names(names: &[&'static str]) -> Reply {
    Reply::Array(names.iter().map(|name| Reply::bulk(*name)).collect())
}

fn fields_of(selector: &Selector) -> Fields {
    let line = |rules: Vec<Bytes>| Reply::bulk(rules.join(&b' '));
    vec![
        ("commands", line(selector.commands.rules())),
        ("keys", line(selector.key_rules())),
        ("channels", line(selector.channel_rules())),
    ]
}

/// `ACL GETUSER`.
fn described(user: &User) -> Reply {
    let flags = user.flags().into_iter().map(Reply::bulk);
    let hashes = user.hashes().iter().cloned().map(Reply::Bulk);
    let mut fields = vec![
        ("flags", Reply::Set(flags.collect())),
        ("passwords", Reply::Array(hashes.collect())),
    ];
    let mut selectors = user.selectors.iter().map(fields_of);
    fields.extend(selectors.next().into_iter().flatten());
    fields.push(("selectors", array(selectors, record)));
    let limits = user.limits.rules();
    if !limits.is_empty() {
        fields.push(("limits", Reply::bulk(limits.join(&b' '))));
    }
    record(fields)
}

async fn set_user(node: &Node, context: &Context, name: &Bytes, rules: &[Bytes]) -> Reply {
    if !file::is_name(name) {
        return Reply::err("ERR Usernames can't contain spaces or null characters");
    }
    let changed = change(node, context, |accounts| {
        let known = accounts.get(name);
        let mut user = known.map_or_else(User::created, |account| account.user.clone());
        user.set_all(rules)
            .map_err(|why| Reply::err(format!("ERR {why}")))?;
        let edit = Edit {
            put: [(name.clone(), user)].into(),
            ..Edit::default()
        };
        Ok((edit, ()))
    });
    changed.await.map_or_else(|reply| reply, |()| Reply::ok())
}

async fn delete_users(node: &Node, context: &Context, names: &[Bytes]) -> Reply {
    if names.iter().any(|name| name == DEFAULT) {
        return Reply::err("ERR The 'default' user cannot be removed");
    }
    let names: BTreeSet<&Bytes> = names.iter().collect();
    let deleted = change(node, context, |accounts| {
        let known = names.iter().filter(|name| accounts.get(name).is_some());
        let removed: Vec<Bytes> = known.map(|name| Bytes::copy_from_slice(name)).collect();
        let count = removed.len();
        let edit = Edit {
            removed,
            ..Edit::default()
        };
        Ok((edit, count))
    });
    deleted.await.map_or_else(|reply| reply, Reply::count)
}

/// `ACL LOAD`: replaces the users of all nodes by those in this node's ACL file.
async fn load(node: &Node, context: &Context) -> Reply {
    let Some(path) = node.config().access.file().map(ToOwned::to_owned) else {
        return Reply::err(NO_FILE);
    };
    let users = match blocking(move || Ok(file::load(&path))).await {
        Ok(Ok(users)) => users,
        Ok(Err(why)) => return Reply::err(format!("ERR {why}")),
        Err(e) => return Reply::err(format!("ERR {e}")),
    };
    let access = &node.config().access;
    let replace = |accounts: &Accounts, _: &BTreeSet<String>| reload(access, accounts, users.clone());
    let configured = Configured::of(access, users.clone());
    let loaded = configured.supply(node, context, replace).await;
    loaded.map_or_else(|reply| reply, |()| Reply::ok())
}

/// `ACL SAVE`: writes the users to this node's ACL file.
async fn save(node: &Node, context: &Context, accounts: &Accounts) -> Reply {
    let access = &node.config().access;
    let Some(path) = access.file().map(ToOwned::to_owned) else {
        return Reply::err(NO_FILE);
    };
    let users = file::text_of(accounts);
    let written = blocking(move || {
        file::save(&path, &users)?;
        file::load(&path).map_err(std::io::Error::other)
    });
    let configured = match written.await {
        Ok(users) => Configured::of(access, users),
        Err(e) => {
            tracing::warn!("ACL SAVE: {e}");
            return Reply::err(
                "ERR There was an error trying to save the ACLs. Please check the server logs for more information",
            );
        }
    };
    // Otherwise the next start would take the file for edited, and undo the changes that follow.
    let noted = configured.supply(node, context, |_, _| Edit::default()).await;
    noted.map_or_else(|reply| reply, |()| Reply::ok())
}

/// `ACL CAT category`: its commands.
fn category_of(given: &Bytes) -> Reply {
    let known = CATEGORIES
        .iter()
        .find(|category| category.as_bytes().eq_ignore_ascii_case(given));
    known.map_or_else(
        || Reply::err(format!("ERR Unknown category '{}'", text(given))),
        |category| names(&command::in_category(category)),
    )
}

/// `ACL DRYRUN`.
fn dry_run(accounts: &Accounts, name: &Bytes, request: &[Bytes]) -> Reply {
    let Some(account) = accounts.get(name) else {
        return Reply::err(format!("ERR User '{}' not found", text(name)));
    };
    let possible = command::dry_run(request);
    if possible.is_error() {
        return possible;
    }
    let what = match account.user.check(request) {
        Err(Denied::Command(name)) => format!("run the '{name}' command"),
        Err(Denied::Key(key)) => format!("access the '{}' key", text(&key)),
        Err(Denied::Channel(channel)) => format!("access the '{}' channel", text(&channel)),
        Ok(()) | Err(Denied::Sort(_)) => return possible,
    };
    Reply::bulk(format!("This user has no permissions to {what}"))
}

/// `ACL GENPASS`: as many random bits in hexadecimal digits, rounded up to whole digits.
fn password(bits: i64) -> Reply {
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Reply::err(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {PASSWORD_BITS_MAX}"
        ));
    }
    let digits = usize::try_from(bits).unwrap_or_default().div_ceil(4);
    let mut password = String::new();
    while password.len() < digits {
        // Writing to a string does not fail.
        let _ = write!(password, "{:016x}", random_u64());
    }
    password.truncate(digits);
    Reply::bulk(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_have_the_requested_length_and_differ() {
        let digits = |bits| match password(bits) {
            Reply::Bulk(password) => {
                assert!(password.iter().all(u8::is_ascii_hexdigit), "{bits}");
                password.len()
            }
            other => unreachable!("{bits}: {other:?}"),
        };
        assert_eq!([256, 1, 5, 4096].map(digits), [64, 1, 2, 1024]);
        assert_ne!(password(256), password(256));
        assert!(password(0).is_error() && password(4097).is_error());
    }
}
