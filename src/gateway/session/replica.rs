//! `SYNC`, `PSYNC` and `REPLCONF`: clients that want all data as an RDB file, such as `redis-cli --rdb`, and a Redis that is told to
//! replicate this node.
//!
//! ```text
//!  REPLCONF capa eof ─▶ OK
//!  SYNC              ─▶ $EOF:mark, file, mark ─┬─▶ after REPLCONF rdb-only 1: the connection ends
//!                                              └─▶ else: REPLCONF ACK ─▶ PING, PING …
//! ```
//!
//! A Redis gets no later writes. It is kept connected, because it would load everything again after each new connection.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::replies::Replies;
use super::socket::sleep_until;
use crate::catalogue::errors::text;
use crate::commands::export::{Content, Export, named};
use crate::connections::clients::Client;
use crate::connections::output::{Exchanged, Output};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::limits::INLINE_BYTES_MAX;
use quorate_base::resp::RequestReader;
use quorate_cluster::Node;
use quorate_host::{Stream, random_u64};

/// Parts of the file that wait for the client.
const PARTS_AHEAD: usize = 1;
/// Bytes that are given to the socket at once.
const PIECE_BYTES: usize = 256 << 10;
/// How often a replica hears from this node. Redis gives up after 60 s of silence.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// What a client wants from `SYNC`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replica {
    /// The client finds the end of the file by a mark, and needn't know its length.
    finds_mark: bool,
    /// The connection ends after the file.
    wants_only_file: bool,
    content: Content,
    /// The export that `SYNC` has prepared.
    due: Option<Box<Export>>,
}

impl Replica {
    /// `SYNC`, `PSYNC replicationid offset` and `REPLCONF`. After the first two, no further requests are run, and [`Replica::feed`] sends
    /// the data.
    pub(super) async fn replicate(
        &mut self,
        node: &Node,
        name: &str,
        args: &[Bytes],
        replies: &mut Replies,
    ) -> Reply {
        if name == "replconf" {
            let configured = self.configure(args);
            return configured.map_or_else(|refused| refused, |()| Reply::ok());
        }
        if !self.finds_mark {
            let why = "ERR REPLCONF capa eof must come first: the length of the data is not known before it is sent";
            return Reply::err(why);
        }
        match Export::prepare(node, self.content).await {
            Ok(export) => self.due = Some(Box::new(export)),
            Err(error) => return Reply::err(error.to_string()),
        }
        replies.close();
        // Only PSYNC has a reply before the data.
        replies.skip(u8::from(name == "sync"));
        Reply::Simple(format!("FULLRESYNC {} 0", random_mark()).into())
    }

    /// Sends the data, if the client has asked for it.
    pub(super) async fn feed(&mut self, mut feed: Feed<'_>, stream: &mut Stream) -> io::Result<()> {
        match self.due.take() {
            Some(export) => Box::pin(feed.send(&export, self.wants_only_file, stream)).await,
            None => Ok(()),
        }
    }

    /// `REPLCONF option value …`.
    fn configure(&mut self, args: &[Bytes]) -> Result<(), Reply> {
        for pair in args.chunks(2) {
            let [option, value] = pair else {
                return Err(Reply::syntax());
            };
            match option.to_ascii_lowercase().as_slice() {
                b"capa" => self.finds_mark |= value.eq_ignore_ascii_case(b"eof"),
                b"rdb-only" => self.wants_only_file = value == "1",
                b"rdb-filter-only" => {
                    self.content = match text(value).trim() {
                        "" => Content::Nothing,
                        word if word.eq_ignore_ascii_case("functions") => Content::Functions,
                        other => {
                            let why = format!("ERR Unsupported rdb-filter-only option: {other}");
                            return Err(Reply::err(why));
                        }
                    };
                }
                b"quorate-copy" => {
                    let copied = named(value).ok_or_else(|| {
                        Reply::err("ERR quorate-copy needs a name from QUORATE BACKUP BEGIN")
                    })?;
                    self.content = Content::Shard(copied);
                }
                b"listening-port" | b"ip-address" | b"version" => {}
                _ => {
                    let why = format!("ERR Unrecognized REPLCONF option: {}", text(option));
                    return Err(Reply::err(why));
                }
            }
        }
        Ok(())
    }
}

/// 40 random characters.
fn random_mark() -> String {
    let [first, second, third] = [random_u64(), random_u64(), random_u64() >> 32];
    format!("{first:016x}{second:016x}{third:08x}")
}

fn is_ack(request: &[Bytes]) -> bool {
    let is = |at: usize, word: &[u8]| request.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    is(0, b"replconf") && is(1, b"ack")
}

/// The connection of a client that gets the data.
pub(super) struct Feed<'a> {
    pub node: &'a Node,
    pub shared: &'a Shared,
    pub client: &'a Client,
    pub id: u64,
    pub out: &'a mut Output,
}

impl Feed<'_> {
    async fn send(&mut self, export: &Export, only_file: bool, stream: &mut Stream) -> io::Result<()> {
        let (client, node, id) = (self.client, self.node, self.id);
        let mark = random_mark();
        let (to, mut parts) = mpsc::channel(PARTS_AHEAD);
        let writing = Box::pin(export.write(node, to));
        let sending = async {
            self.pass_on(format!("$EOF:{mark}\r\n").as_bytes(), stream)
                .await?;
            while let Some(part) = parts.recv().await {
                self.pass_on(&part, stream).await?;
            }
            Ok::<(), io::Error>(())
        };
        let sent = tokio::select! {
            biased;
            () = client.killed() => None,
            sent = async { tokio::try_join!(writing, sending) } => Some(sent),
        };
        export.end(node).await;
        let Some(sent) = sent else {
            return Ok(());
        };
        // Without the mark, the client knows that the data is incomplete.
        if let Err(why) = sent {
            tracing::warn!(client = id, "SYNC: not all data was sent: {why}");
            return Err(why);
        }
        self.pass_on(mark.as_bytes(), stream).await?;
        if only_file {
            return Ok(());
        }
        tracing::info!(
            client = id,
            "SYNC: transfer complete. Later writes are not replicated, so run REPLICAOF NO ONE on a Redis that replicates this node"
        );
        self.accompany(stream).await
    }

    /// Returns once the socket has taken all bytes, so that they don't pile up here.
    async fn pass_on(&mut self, bytes: &[u8], stream: &mut Stream) -> io::Result<()> {
        for piece in bytes.chunks(PIECE_BYTES) {
            self.shared.stats.bytes_out.add(piece.len());
            self.out.fresh.extend_from_slice(piece);
            self.out.write(stream).await?;
            self.out.send_all(stream).await?;
        }
        Ok(())
    }

    /// Keeps the connection of a client that has got the data, until either side ends it.
    async fn accompany(&mut self, stream: &mut Stream) -> io::Result<()> {
        let client = self.client;
        let (mut reader, mut buffer) = (RequestReader::default(), BytesMut::new());
        let mut next_ping = None;
        loop {
            while let Some(request) = reader.next(&mut buffer).map_err(io::Error::other)? {
                // Until a replica has loaded the file, it would take a PING for a part of it.
                if next_ping.is_none() && is_ack(&request) {
                    next_ping = Some(Instant::now());
                }
            }
            if reader.unfinished() > INLINE_BYTES_MAX {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = client.killed() => return Ok(()),
                () = sleep_until(next_ping) => {
                    self.out.fresh.extend_from_slice(PING);
                    self.out.write(stream).await?;
                    next_ping = Some(Instant::now() + PING_INTERVAL);
                }
                read = self.out.exchange(stream, Some(&mut buffer)) => if read? == Exchanged::Read(0) {
                    return Ok(());
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(words: &[&str]) -> Result<Replica, Reply> {
        let args: Vec<Bytes> = words.iter().map(|word| Bytes::from((*word).to_owned())).collect();
        let mut replica = Replica::default();
        replica.configure(&args).map(|()| replica)
    }

    #[test]
    fn replconf_takes_what_redis_and_its_tools_send() {
        let replica = configured(&["capa", "eof", "CAPA", "psync2", "rdb-only", "1"]).expect("known options");
        assert!(replica.finds_mark && replica.wants_only_file);
        let of_redis = configured(&["listening-port", "6379"]).expect("a known option");
        assert!(!of_redis.finds_mark && of_redis.content == Content::All);
        let content = |filter| configured(&["rdb-filter-only", filter]).map(|replica| replica.content);
        assert_eq!(content("functions"), Ok(Content::Functions));
        assert_eq!(content(""), Ok(Content::Nothing));
        assert!(content("keys").is_err());
        let copied = configured(&["quorate-copy", "ab/3/12"]).map(|replica| replica.content);
        assert!(matches!(copied, Ok(Content::Shard(copied)) if copied.shard == 3));
        assert!(configured(&["quorate-copy", "3"]).is_err());
        assert!(configured(&["capa"]).is_err() && configured(&["nosuch", "1"]).is_err());
    }

    #[test]
    fn marks_have_the_length_that_clients_expect() {
        assert_eq!(random_mark().len(), 40);
    }
}
