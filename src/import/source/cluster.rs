//! A Quorate cluster whose changes are followed. All its nodes send the same stream, so any of them can take the place of another.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame as Reply;
use tokio::time::timeout;

use super::{Master, Old, Position};
use crate::base::host_port;
use crate::import::job::Failed;
use crate::import::target::command;

/// A node that takes longer to say that it is ready isn't used.
const ANSWERS: Duration = Duration::from_secs(3);

const NO_CHANGES: &str = "the old server is a Quorate that sends no changes to follow, since its upgrade is not final. Finish the \
                          upgrade, or stop the writes and import without following";

pub(super) struct Cluster {
    /// The addresses of the nodes that are known.
    addresses: BTreeSet<String>,
    /// The keys of its change feeds, which it lists and counts, but doesn't send.
    pub feeds: BTreeSet<(u16, Bytes)>,
}

fn items(reply: Option<&Reply>) -> &[Reply] {
    match reply {
        Some(Reply::Array(items)) => items,
        _ => &[],
    }
}

/// The value with this name in a reply that is a map.
fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let mut pairs = items(Some(map)).chunks_exact(2);
    let is_it = |pair: &&[Reply]| matches!(&pair[0], Reply::BulkString(it) if it == name);
    pairs.find(is_it).map(|pair| &pair[1])
}

/// Whether a node is ready. Connections to one of another cluster fail.
async fn is_ready(old: &mut Old) -> bool {
    let info = timeout(ANSWERS, old.info("quorate")).await;
    matches!(info, Ok(Ok(info)) if info.get("ready") == Some("1"))
}

impl Cluster {
    /// # Errors
    /// The cluster sends no changes, or refuses what the import has to ask.
    pub(super) async fn find(old: &mut Old) -> Result<Cluster, Failed> {
        let replication = old.info("replication").await?;
        if replication
            .get("repl_backlog_size")
            .is_none_or(|size| size == "0")
        {
            return Err(Failed::told(NO_CHANGES));
        }
        let mut cluster = Cluster {
            addresses: [old.server().address()].into(),
            feeds: BTreeSet::new(),
        };
        cluster.learn_addresses(old).await?;
        cluster.learn_feeds(old).await?;
        Ok(cluster)
    }

    async fn learn_addresses(&mut self, old: &mut Old) -> Result<(), Failed> {
        let routes = old.reply(&["QUORATE", "ROUTES"]).await?;
        for node in items(items(Some(&routes)).get(1)) {
            if let [_, Reply::BulkString(host), Reply::Integer(port)] = items(Some(node)) {
                let host = String::from_utf8_lossy(host);
                self.addresses.insert(host_port(&host, port));
            }
        }
        Ok(())
    }

    pub(super) async fn learn_feeds(&mut self, old: &mut Old) -> Result<(), Failed> {
        let key = |feed: &Reply| match (field(feed, "key-db")?, field(feed, "key")?) {
            (&Reply::Integer(database), Reply::BulkString(key)) => {
                Some((u16::try_from(database).ok()?, key.clone()))
            }
            _ => None,
        };
        let feeds = old.reply(&["FEED", "LIST"]).await?;
        self.feeds = items(Some(&feeds)).iter().filter_map(key).collect();
        Ok(())
    }

    /// Turns to another node unless the present one is ready.
    pub(super) async fn look_again(&mut self, master: &mut Master) -> Result<(), Failed> {
        if is_ready(&mut master.old).await {
            return self.learn_addresses(&mut master.old).await;
        }
        let present = master.server.address();
        for address in self.addresses.iter().filter(|address| **address != present) {
            if is_ready(&mut Old::new(&master.server.at(address))).await {
                master.server.move_to(address);
                return Ok(());
            }
        }
        Err(Failed::told("no node of the old cluster is ready"))
    }
}

/// The place in a stream that this option of `REPLCONF` tells.
pub(super) async fn position(old: &mut Old, option: &str) -> std::io::Result<Position> {
    let reply = old.reply(&["REPLCONF", option]).await?;
    Ok(match items(Some(&reply)) {
        [Reply::BulkString(id), Reply::Integer(offset)] => Position {
            id: Some(String::from_utf8_lossy(id).into_owned()),
            offset: u64::try_from(*offset).ok(),
            ..Position::default()
        },
        // The stream is gone.
        _ => Position::default(),
    })
}

/// The streams of a database that have delayed entries, or groups with a destination for dead letters.
pub(super) async fn queues(old: &mut Old, database: u16) -> Result<Vec<Bytes>, Failed> {
    let (mut found, mut cursor) = (Vec::new(), Bytes::from_static(b"0"));
    loop {
        let scan = [&b"SCAN"[..], &cursor, b"TYPE", b"stream", b"COUNT", b"10000"];
        let page = old.ask_in(database, &[command(&scan)]).await?;
        let [Reply::BulkString(next), Reply::Array(keys)] = items(page.first()) else {
            return Err(Failed::told(format!(
                "the old server's reply to SCAN is {page:?}"
            )));
        };
        let keys: Vec<&[u8]> = keys.iter().filter_map(bulk).collect();
        let asked: Vec<_> = keys.iter().map(|key| command(&[b"XQUEUEINFO", *key])).collect();
        for (key, info) in keys.iter().zip(old.ask_in(database, &asked).await?) {
            if is_queue(&info)? {
                found.push(Bytes::copy_from_slice(key));
            }
        }
        if next == "0" {
            return Ok(found);
        }
        cursor = next.clone();
    }
}

fn bulk(reply: &Reply) -> Option<&[u8]> {
    match reply {
        Reply::BulkString(bytes) => Some(bytes),
        _ => None,
    }
}

/// Reads the reply to `XQUEUEINFO`. The stream may have expired meanwhile.
fn is_queue(info: &Reply) -> Result<bool, Failed> {
    match info {
        Reply::Error(why) if !why.contains("no such key") => {
            Err(Failed::told(format!("the old server refuses XQUEUEINFO: {why}")))
        }
        _ => Ok(matches!(field(info, "delayed"), Some(Reply::Integer(1..)))
            || !items(field(info, "dead-letters")).is_empty()),
    }
}
