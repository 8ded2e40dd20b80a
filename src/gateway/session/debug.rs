//! `DEBUG`: the subcommands that the tests of client libraries use. Enabled by `debug_commands = true` in the config file.

use std::time::Duration;

use bytes::Bytes;
use sha1::{Digest, Sha1};

use super::client_state::ClientState;
use super::replies::Replies;
use crate::burst::{self, Item};
use crate::catalogue::errors::{self, text};
use crate::catalogue::help;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::database::key_in;
use quorate_base::limits::{DEBUG_DIGEST_KEYS_MAX, DEBUG_SLEEP_MS_MAX};
use quorate_base::resp::Protocol;
use quorate_cluster::{Node, Setting, status};
use quorate_machine::commands::{self, parse_f64, parse_i64};
use quorate_machine::glob::matches;

const OFF: &str = "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local \
                   connection, otherwise you need to set this option in the configuration file, and then restart the server.";

const TYPES: &str = "ERR Wrong protocol type name. Please use one of the following: \
                     string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false";

/// Longest string for `DEBUG STRINGMATCH-LEN`, in bytes.
const MATCHED_BYTES_MAX: i64 = 1 << 20;

/// `DEBUG SLEEP | OBJECT | SET-ACTIVE-EXPIRE | DIGEST | DIGEST-VALUE | RELOAD | STRINGMATCH-LEN | PROTOCOL | ERROR | LOG | HELP`.
pub(super) async fn debug(
    node: &Node,
    shared: &Shared,
    state: &ClientState,
    replies: &mut Replies,
    args: &[Bytes],
) -> Reply {
    if !node.config().cluster.debug_commands {
        return Reply::err(OFF);
    }
    match (args[0].to_ascii_lowercase().as_slice(), &args[1..]) {
        (b"help", []) => help::reply("debug"),
        (b"sleep", [seconds]) => {
            let seconds = parse_f64(seconds).unwrap_or(0.0);
            // All clients of this node wait, as in Redis.
            let time = Duration::try_from_secs_f64(seconds).unwrap_or_default();
            let time = time.min(Duration::from_millis(DEBUG_SLEEP_MS_MAX));
            shared.pause.begin(time, false);
            tokio::time::sleep(time).await;
            Reply::ok()
        }
        (b"set-active-expire", [on]) => {
            let on = u64::from(parse_i64(on).is_some_and(|on| on != 0));
            node.cluster_settings()
                .change_until_restart(vec![(Setting::ActiveExpire, on)])
                .await;
            Reply::ok()
        }
        (b"reload", _) => status::save(node)
            .await
            .map_or_else(|why| Reply::err(format!("ERR {why}")), |()| Reply::ok()),
        (b"object", [name]) => object(node, &key_in(state.database, name)).await,
        (b"digest", []) => whole_digest(node).await,
        (b"digest-value", keys) => {
            let mut digests = Vec::with_capacity(keys.len());
            for name in keys {
                let key = key_in(state.database, name);
                digests.push(match value_digest(node, &key).await {
                    Ok(digest) => Reply::Simple(hex::encode(digest).into()),
                    Err(reply) => reply,
                });
            }
            Reply::Array(digests)
        }
        (b"stringmatch-len", [length, pattern]) => {
            let length = parse_i64(length).unwrap_or(0).clamp(0, MATCHED_BYTES_MAX);
            let string = vec![b'A'; usize::try_from(length).unwrap_or(0)];
            Reply::Int(i64::from(matches(pattern, &string)))
        }
        (b"error", [error]) => Reply::err(text(error)),
        (b"log", [message]) => {
            tracing::warn!("DEBUG LOG: {}", text(message));
            Reply::ok()
        }
        (b"protocol", [kind]) => protocol_sample(kind, replies, state.protocol),
        _ => errors::unknown_or_arity("DEBUG", &text(&args[0])),
    }
}

fn protocol_sample(kind: &Bytes, replies: &mut Replies, protocol: Protocol) -> Reply {
    let numbers = || (0..3).map(Reply::Int);
    let resp3 = protocol == Protocol::Resp3;
    let truth = |truth: bool| Reply::Int(i64::from(truth));
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => Reply::bulk("Hello World"),
        b"integer" => Reply::Int(12345),
        b"double" => Reply::Number("3.141".into()),
        // Quorate never uses RESP3's big numbers, booleans and attributes, so their samples are those of RESP2.
        b"bignum" => Reply::bulk("1234567999999999999999999999999999999"),
        b"null" => Reply::Nil,
        b"array" => Reply::Array(numbers().collect()),
        b"set" => Reply::Set(numbers().collect()),
        b"map" => Reply::Map(
            numbers()
                .map(|n| (n.clone(), truth(n == Reply::Int(1))))
                .collect(),
        ),
        b"attrib" => Reply::bulk("Some real reply following the attribute"),
        b"push" if resp3 => {
            let push = vec![Reply::bulk("server-cpu-usage"), Reply::Int(42)];
            replies.reply(&Reply::Push(push), protocol);
            Reply::bulk("Some real reply following the push reply")
        }
        b"push" => Reply::err("ERR RESP2 is not supported by this command"),
        b"verbatim" => Reply::Verbatim("This is a verbatim\nstring".into()),
        b"true" => truth(true),
        b"false" => truth(false),
        _ => Reply::err(TYPES),
    }
}

/// Runs a single data command. Its arguments name keys with their database.
async fn ask(node: &Node, name: &str, args: &[&Bytes]) -> Reply {
    ask_in(node, 0, name, args).await
}

async fn ask_in(node: &Node, database: u16, name: &str, args: &[&Bytes]) -> Reply {
    let args: Vec<Bytes> = args.iter().map(|&arg| arg.clone()).collect();
    let Some(spec) = commands::find(name.as_bytes()) else {
        return Reply::err(format!("ERR there is no command {name}"));
    };
    let command = commands::parse(spec, &args).map(|command| command.within(name, database));
    let item = command.map_or_else(Item::Ready, Item::Run);
    let replies = burst::run_all(node, vec![item]).await;
    replies.into_iter().next().unwrap_or(Reply::Nil)
}

async fn object(node: &Node, key: &Bytes) -> Reply {
    let encoding = ask(node, "object", &[&Bytes::from_static(b"encoding"), key]).await;
    let bytes = ask(node, "memory|usage", &[key]).await;
    match (encoding, bytes) {
        (Reply::Bulk(encoding), Reply::Int(bytes)) => Reply::Simple(
            format!(
                "Value at:0x0 refcount:1 encoding:{} serializedlength:{bytes} lru:0 lru_seconds_idle:0",
                text(&encoding)
            )
            .into(),
        ),
        (error @ Reply::Error(_), _) | (_, error @ Reply::Error(_)) => error,
        _ => Reply::err("ERR no such key"),
    }
}

type Sum = [u8; 20];

/// Combines two digests so that their order doesn't matter.
fn add(sum: &mut Sum, more: &[u8]) {
    sum.iter_mut().zip(more).for_each(|(a, b)| *a ^= b);
}

/// A digest of the key's type and content, and of whether it expires. It doesn't depend on the commands that wrote the content. Zeros for
/// an absent key.
async fn value_digest(node: &Node, key: &Bytes) -> Result<Sum, Reply> {
    let word = Bytes::from_static;
    let kind = match ask(node, "type", &[key]).await {
        Reply::Simple(kind) => kind,
        other => return Err(other),
    };
    let (from, to, withscores) = (word(b"0"), word(b"-1"), word(b"withscores"));
    let content = match &*kind {
        "none" => return Ok(Sum::default()),
        "string" => ask(node, "get", &[key]).await,
        "list" => ask(node, "lrange", &[key, &from, &to]).await,
        "set" => ask(node, "smembers", &[key]).await,
        "hash" => ask(node, "hgetall", &[key]).await,
        "zset" => ask(node, "zrange", &[key, &from, &to, &withscores]).await,
        _ => ask(node, "xrange", &[key, &word(b"-"), &word(b"+")]).await,
    };
    let mut sum = Sum::default();
    let one = |reply: &Reply| Sha1::digest(format!("{reply:?}").as_bytes());
    match &content {
        Reply::Error(_) => return Err(content),
        // Sets and maps have no order.
        Reply::Set(members) => members.iter().for_each(|member| add(&mut sum, &one(member))),
        Reply::Map(fields) => {
            for (field, value) in fields {
                let both = Reply::Array(vec![field.clone(), value.clone()]);
                add(&mut sum, &one(&both));
            }
        }
        other => add(&mut sum, &one(other)),
    }
    let expires = ask(node, "pexpiretime", &[key]).await;
    add(
        &mut sum,
        &Sha1::digest(format!("{kind} {}", expires != Reply::Int(-1))),
    );
    Ok(sum)
}

async fn whole_digest(node: &Node) -> Reply {
    let mut sum = Sum::default();
    for database in 0..node.databases() {
        let names = match ask_in(node, database, "keys", &[&Bytes::from_static(b"*")]).await {
            Reply::Array(names) if names.len() <= DEBUG_DIGEST_KEYS_MAX => names,
            Reply::Array(_) => return Reply::err("ERR there are too many keys for DEBUG DIGEST"),
            other => return other,
        };
        for name in names {
            let Reply::Bulk(name) = name else { continue };
            let key = key_in(database, &name);
            match value_digest(node, &key).await {
                Ok(value) => add(&mut sum, &Sha1::digest([key.as_ref(), value.as_slice()].concat())),
                Err(reply) => return reply,
            }
        }
    }
    Reply::Simple(hex::encode(sum).into())
}
