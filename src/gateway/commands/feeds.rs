//! `FEED`: creates, shows and drops change feeds (`cluster/control_plane/feeds/`).

use bytes::Bytes;

use crate::catalogue::help;
use crate::observe::replies::{array, failed, int, record};
use quorate_base::bounds::FEEDS_MAX;
use quorate_base::database::{key_in, name_of, split};
use quorate_base::limits::FEED_PREFIX_BYTES_MAX;
use quorate_base::{Reply, RequestId, Result};
use quorate_cluster::{Context, Node, new_feed};
use quorate_machine::feed::{Description, Format, Options};

/// A client's number for the request.
type Number = Option<(RequestId, u64)>;

/// `FEED CREATE key [option …] | DROP key | INFO key | LIST | HELP`, for a client in `database`. The arity is checked.
pub(crate) async fn feed(
    node: &Node,
    context: &Context,
    database: u16,
    number: Number,
    args: &[Bytes],
) -> Reply {
    let key = || key_in(database, &args[1]);
    let replied = match args[0].to_ascii_lowercase().as_slice() {
        b"help" => Ok(help::reply("feed")),
        b"list" => node.feeds().list().await.map(|all| array(&all, info)),
        b"info" => node
            .feeds()
            .describe_feed(&key())
            .await
            .map(|found| found.as_ref().map_or(Reply::Nil, info)),
        b"drop" => node.feeds().drop_feed(context, &key(), number).await,
        _ => match options(node, &args[1], &args[2..]) {
            Ok(options) => create(node, context, &key(), options, number).await,
            Err(reply) => Ok(reply),
        },
    };
    replied.unwrap_or_else(failed)
}

fn options(node: &Node, name: &[u8], args: &[Bytes]) -> std::result::Result<Options, Reply> {
    let (options, databases) = (Options::parse(args)?, node.databases());
    if name.len() > FEED_PREFIX_BYTES_MAX {
        return Err(Reply::err(format!(
            "ERR the key of a feed may have {FEED_PREFIX_BYTES_MAX} bytes"
        )));
    }
    if options.database.is_some_and(|database| database >= databases) {
        return Err(Reply::err(format!(
            "ERR DB of FEED CREATE must be below {databases}"
        )));
    }
    Ok(options)
}

/// Replies when the feed gets all later changes.
async fn create(
    node: &Node,
    context: &Context,
    key: &Bytes,
    options: Options,
    number: Number,
) -> Result<Reply> {
    let users = node.cluster_users().newest_users().await?;
    if FEEDS_MAX.is_reached(users.feeds().filter(|other| other.key != key).count()) {
        return Ok(Reply::err(format!(
            "ERR a cluster may have {FEEDS_MAX} feeds. Drop one, or let several groups read the same"
        )));
    }
    let reply = node
        .feeds()
        .create_feed(context, new_feed(key, options, Format::Json), None, number)
        .await?;
    if !reply.is_error() {
        node.feeds().feed_begun(key).await?;
    }
    Ok(reply)
}

fn info(description: &Description) -> Reply {
    let Description { feed, last, .. } = description;
    let (filter, ended) = (&feed.filter, feed.progress.ended.clone());
    let state = match ended {
        Some(_) => "ended",
        None if feed.has_begun() => "running",
        None => "starting",
    };
    let prefixes = filter.prefixes.iter().cloned().map(Reply::Bulk);
    record([
        ("key", Reply::Bulk(name_of(&filter.key))),
        ("key-db", int(split(&filter.key).0.into())),
        ("prefixes", Reply::Array(prefixes.collect())),
        ("db", filter.database.map_or(Reply::Nil, |only| int(only.into()))),
        ("state", Reply::bulk(state)),
        ("error", ended.map_or(Reply::Nil, Reply::bulk)),
        ("max-age-ms", int(feed.max_age_ms)),
        ("max-bytes", int(feed.max_bytes)),
        ("length", int(description.length)),
        ("bytes", int(description.bytes)),
        ("last-id", Reply::bulk(last.to_string())),
        ("trimmed-id", Reply::bulk(feed.trimmed.to_string())),
    ])
}
