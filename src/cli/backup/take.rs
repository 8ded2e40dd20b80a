//! Takes a backup: has the cluster copy all shards at one moment, and fetches the copies, from all nodes at the same time.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all, try_join_all};
use indicatif::ProgressBar;
use quorate::client::{Client, Error, Frame, Options};
use quorate::host::{Urgency, background};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, mpsc};

use super::manifest::{FORMAT, FeedPosition, FileFacts, Manifest, shard_name};
use super::place::Place;
use super::shelf::{Shelf, Unfinished};
use super::writer::{ShardWriter, Written};
use crate::cli::nodes::{NodeOptions, Nodes};
use crate::cli::rdb_transfer::receive;

/// Time for the cluster to find a moment at which no transaction is open.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often the nodes hear that their copies are still needed.
const KEEP_EVERY: Duration = Duration::from_secs(60);
/// Pieces of a shard, of about 256 KiB, that may wait for its writer.
const WAITING_PIECES: usize = 8;

/// What `QUORATE BACKUP BEGIN` replies.
#[derive(Debug, Deserialize)]
struct Begun {
    cluster: String,
    time: u64,
    version: u64,
    databases: u16,
    settings: BTreeMap<String, String>,
    feeds: Vec<FeedPosition>,
    shards: Vec<Copied>,
}

impl Begun {
    /// A command about all copies.
    fn command<'a>(&'a self, word: &'a str) -> Vec<&'a str> {
        let names = self.shards.iter().map(|copied| copied.copy.as_str());
        ["QUORATE", "BACKUP", word].into_iter().chain(names).collect()
    }
}

/// A shard that was copied.
#[derive(Debug, Deserialize)]
struct Copied {
    shard: u16,
    /// The node that keeps the copy, and the version of its program.
    node: u64,
    program: String,
    /// The name of the copy.
    copy: String,
    /// See [`FileFacts::ahead_ms`].
    ahead_ms: u64,
}

/// Writes the files of a backup. They are durable when this returns. `None`: the shelf has another backup of the same second.
///
/// # Errors
/// Text for the user.
pub async fn take<'a>(
    options: &NodeOptions,
    nodes: &Nodes,
    with_users: bool,
    shelf: &'a Shelf,
    bar: &ProgressBar,
) -> Result<Option<(Unfinished<'a>, Manifest)>, String> {
    let addresses = options.reach(nodes).await?;
    let client = nodes.client_with_timeout(&addresses, TIMEOUT).await?;
    let users = if with_users {
        Some(users(&client).await?)
    } else {
        None
    };
    let text = text(client.command(&["QUORATE", "BACKUP", "BEGIN"], false).await)?;
    let begun: Begun = serde_json::from_str(&text).map_err(|e| format!("unexpected answer: {e}"))?;
    let places = places(nodes, &addresses).await;
    let fetched = match shelf.begin(&begun.cluster, begun.time) {
        Ok(Some(unfinished)) => {
            let folder = unfinished.place();
            let files = tokio::select! {
                files = fetch(&begun.shards, nodes, addresses.as_slice(), &places, &folder, bar) => files,
                never = keep_copies(&client, &begun) => match never {},
            };
            files.map(|files| Some((unfinished, files)))
        }
        Ok(None) => Ok(None),
        Err(e) => Err(format!("{}: {e}", shelf.place())),
    };
    // Without it, the nodes free the copies after some minutes.
    drop(client.command(&begun.command("END"), false).await);
    let Some((unfinished, files)) = fetched? else {
        return Ok(None);
    };
    let manifest = Manifest {
        format: FORMAT,
        cluster: begun.cluster,
        time: begun.time,
        nodes: begun
            .shards
            .into_iter()
            .map(|copied| (copied.node, copied.program))
            .collect(),
        databases: begun.databases,
        version: begun.version,
        files,
        users,
        settings: Some(begun.settings),
        feeds: begun.feeds,
    };
    Ok(Some((unfinished, manifest)))
}

/// A node drops copies of which nothing is read for five minutes, and one part of a slow upload may take longer.
async fn keep_copies(client: &Client, begun: &Begun) -> Infallible {
    loop {
        tokio::time::sleep(KEEP_EVERY).await;
        // After a failure, the next try is still in time. If a copy is lost, fetching it fails and says so.
        drop(client.command(&begun.command("KEEP"), false).await);
    }
}

/// Tells the cluster that a backup is complete, so that it can report the backup's age.
pub async fn record(options: &NodeOptions, nodes: &Nodes, manifest: &Manifest) -> Result<(), String> {
    let client = nodes
        .client(&options.reach(nodes).await?, Options::default())
        .await?;
    // The cluster counts the age in its replicated time.
    let time = manifest.time + manifest.ahead_ms();
    let done = ["QUORATE", "BACKUP", "DONE", &time.to_string()];
    client
        .command(&done, false)
        .await
        .map(drop)
        .map_err(|e| e.to_string())
}

fn text(reply: Result<Frame, Error>) -> Result<String, String> {
    match reply {
        Ok(Frame::BlobString { data, .. }) => {
            String::from_utf8(data.to_vec()).map_err(|_| "an answer isn't text".into())
        }
        Ok(other) => Err(format!("unexpected answer {other:?}")),
        // The error's code is left out, since it is for programs.
        Err(Error::Invalid(why)) => Err(why),
        Err(error) => Err(error.to_string()),
    }
}

async fn users(client: &Client) -> Result<Vec<String>, String> {
    let listed = client.command(&["ACL", "LIST"], false).await;
    let advice = "--no-users leaves the users out";
    match listed {
        Ok(Frame::Array { data, .. }) => data
            .into_iter()
            .map(|line| text(Ok(line)).map_err(|why| format!("ACL LIST: {why}. {advice}")))
            .collect(),
        other => Err(format!(
            "ACL LIST: {}. {advice}",
            text(other).err().unwrap_or_default()
        )),
    }
}

/// The addresses of nodes by id.
async fn places(nodes: &Nodes, addresses: &[String]) -> BTreeMap<u64, String> {
    let asked = addresses.iter().map(|address| async move {
        let status = nodes
            .ask_for_maps(address, &["QUORATE", "STATUS"], TIMEOUT)
            .await
            .ok()?;
        let Frame::BlobString { data, .. } = status else {
            return None;
        };
        let status: serde_json::Value = serde_json::from_slice(&data).ok()?;
        Some((status["node"].as_u64()?, address.clone()))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Fetches the shards of each node one after another, and those of different nodes at the same time. They are checked meanwhile, so that
/// the nodes needn't keep their copies for that time.
async fn fetch(
    shards: &[Copied],
    nodes: &Nodes,
    addresses: &[String],
    places: &BTreeMap<u64, String>,
    folder: &Place,
    bar: &ProgressBar,
) -> Result<Vec<FileFacts>, String> {
    let mut by_node: BTreeMap<u64, Vec<&Copied>> = BTreeMap::new();
    for copied in shards {
        by_node.entry(copied.node).or_default().push(copied);
    }
    let (done, whole) = (Cell::new(0), shards.len());
    let done = &done;
    let fetching = by_node.into_iter().map(|(node, shards)| async move {
        // Any node can pass on the copies of a node that can't be reached from here.
        let address = places.get(&node).or(addresses.first()).ok_or("no usable node")?;
        // One check at a time, since it may need much memory.
        let (turn, mut checks) = (Arc::new(Mutex::new(())), Vec::new());
        for copied in shards {
            let fetched = fetch_one(copied, nodes, address, folder, bar).await?;
            let turn = Arc::clone(&turn);
            let checking = quorate_host::spawn(async move {
                let _turn = turn.lock().await;
                background("check", Urgency::Lower, move || fetched.check()).await
            });
            checks.push(async move {
                let checked = checking.await.map_err(|e| e.to_string())?;
                let facts = checked.map_err(|e| format!("{}: {e}", shard_name(copied.shard)))?;
                let ahead_ms = copied.ahead_ms;
                Ok::<_, String>((copied.shard, FileFacts { ahead_ms, ..facts }))
            });
            done.set(done.get() + 1);
            bar.set_message(format!("{} of {whole} shards", done.get()));
        }
        try_join_all(checks).await
    });
    let mut files: Vec<(u16, FileFacts)> = try_join_all(fetching).await?.into_iter().flatten().collect();
    files.sort_unstable_by_key(|(shard, _)| *shard);
    Ok(files.into_iter().map(|(_, file)| file).collect())
}

/// Another thread writes the file, so that a slow disk or bucket holds up neither the other nodes nor Ctrl-C.
async fn fetch_one(
    copied: &Copied,
    nodes: &Nodes,
    address: &str,
    folder: &Place,
    bar: &ProgressBar,
) -> Result<Written, String> {
    let unwritten = |e: io::Error| format!("cannot write {}: {e}", shard_name(copied.shard));
    let unreached = |e: io::Error| format!("{address}: {e}");
    let mut file = ShardWriter::create(folder, copied.shard).map_err(unwritten)?;
    let mut stream = nodes.open(address).await.map_err(unreached)?;
    let request = format!(
        "REPLCONF capa eof rdb-only 1 quorate-copy {}\r\nSYNC\r\n",
        copied.copy
    );
    stream.write_all(request.as_bytes()).await.map_err(unreached)?;
    let (pieces, mut waiting) = mpsc::channel::<Bytes>(WAITING_PIECES);
    let writing = background("write", Urgency::Lower, move || {
        while let Some(piece) = waiting.blocking_recv() {
            file.write(&piece)?;
        }
        Ok(file)
    });
    // The writer ends when this is dropped, with the end of `receive`.
    let pass_on = async move |piece: Bytes| pieces.send(piece).await.map_err(io::Error::other);
    let (file, received) = join(writing, receive(&mut stream, pass_on, bar)).await;
    let file = file.map_err(unwritten)?;
    received.map_err(|why| format!("{address}: {why}"))?;
    background("write", Urgency::Lower, move || file.close())
        .await
        .map_err(unwritten)
}
