//! `SYNC`, `PSYNC` and `REPLCONF`: clients that want all data as an RDB file, such as `redis-cli --rdb`, and a Redis that is told to
//! replicate this node.
//!
//! ```text
//!  REPLCONF capa eof ─▶ OK
//!  SYNC, PSYNC ? -1  ─▶ $EOF:mark, file, mark ─┬─▶ after REPLCONF rdb-only 1: the connection ends
//!                                              └─▶ else: REPLCONF ACK ─▶ the changes after the file (`backlog.rs`)
//!  PSYNC id offset   ─▶ CONTINUE ─▶ the changes from the offset on
//!  REPLCONF quorate-offset ─▶ id, and an offset that includes all committed writes
//!
//!  REPLCONF capa quorate ─▶ OK; the file and the changes will have the native form, for a standby
//!  REPLCONF quorate-standby-offset, quorate-standby-merged ─▶ id and offset of that stream: with all committed writes, or as it is
//! ```

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::backlog::Backlog;
use super::replies::Replies;
use crate::catalogue::errors::text;
use crate::commands::export::{Content, Export, named};
use crate::commands::sentinel::masters::host_of;
use crate::connections::clients::Client;
use crate::connections::following::Following;
use crate::connections::output::{Exchanged, Output, STALL};
use crate::shared::Shared;
use quorate_base::limits::INLINE_BYTES_MAX;
use quorate_base::resp::RequestReader;
use quorate_base::{Error, Reply};
use quorate_cluster::Node;
use quorate_host::{Stream, random_u64};
use quorate_machine::feed::{replication_key, standby_key};
use quorate_machine::rdb::file::Dialect;

/// Parts of the file that wait for the client.
const PARTS_AHEAD: usize = 1;
/// Bytes that are given to the socket at once.
const PIECE_BYTES: usize = 256 << 10;
const HOST_BYTES_MAX: usize = 255;

/// What a client wants from `SYNC`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replica {
    /// The client finds the end of the file by a mark, and needn't know its length.
    finds_mark: bool,
    /// The connection ends after the file.
    wants_only_file: bool,
    content: Content,
    dialect: Dialect,
    /// Where the client says that it listens.
    host: Option<String>,
    port: u16,
    /// The export that `SYNC` has prepared.
    due: Option<Box<Export>>,
    /// The changes that follow.
    backlog: Option<Box<Backlog>>,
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
            if let [option] = args {
                return offset_reply(node, option).await;
            }
            let configured = self.configure(args);
            return configured.map_or_else(|refused| refused, |()| Reply::ok());
        }
        if !self.finds_mark {
            let why = "ERR REPLCONF capa eof must come first: the length of the data is not known before it is sent";
            return Reply::err(why);
        }
        let begun = match self.prepare(node, args).await {
            Ok(begun) => begun,
            Err(error) => return self.refusal(name.as_bytes(), Reply::err(error.to_string())),
        };
        replies.close();
        // Only PSYNC has a reply before the data.
        replies.skip(u8::from(name == "sync"));
        Reply::Simple(begun.into())
    }

    /// Redis tries `PSYNC` again only after `NOMASTERLINK` and `LOADING`. After any other error it goes on with `SYNC`, which has no offsets.
    pub(super) fn refusal(&self, name: &[u8], error: Reply) -> Reply {
        match error {
            Reply::Error(why) if name.eq_ignore_ascii_case(b"psync") && !self.wants_only_file => {
                Reply::err(format!("NOMASTERLINK cannot serve a replica now: {why}"))
            }
            error => error,
        }
    }

    /// The key of the stream that the client follows.
    fn stream_key(&self) -> Bytes {
        match self.dialect {
            Dialect::Quorate => standby_key(),
            Dialect::Redis | Dialect::Valkey | Dialect::Backup => replication_key(),
        }
    }

    /// Finds out what the client gets, and returns the reply to `PSYNC`.
    async fn prepare(&mut self, node: &Node, args: &[Bytes]) -> quorate_base::Result<String> {
        let (is_native, key) = (self.dialect == Dialect::Quorate, self.stream_key());
        let follows = !self.wants_only_file && self.content == Content::All;
        if !follows {
            let mut export = Export::prepare(node, self.content).await?;
            export.dialect = if is_native {
                Dialect::Quorate
            } else {
                Dialect::Backup
            };
            self.due = Some(Box::new(export));
            return Ok(format!("FULLRESYNC {} 0", random_mark()));
        }
        if let [id, next, ..] = args
            && let Some(backlog) = Backlog::resume(node, &key, id, next).await?
        {
            return Ok(format!(
                "CONTINUE {}",
                self.backlog.insert(Box::new(backlog)).id(node)
            ));
        }
        let mut backlog = Backlog::open(node, &key).await?;
        let libraries = node.functions().libraries().await?.version();
        let mut export = Export::prepare(node, Content::All).await?;
        export.dialect = self.dialect;
        // A cut doesn't stop changes of libraries, so one may be neither in the file nor behind its offset.
        let now = node.functions().libraries().await;
        let position = if now.is_ok_and(|now| now.version() == libraries) {
            node.feeds().feed_position(&backlog.filter, export.cut).await
        } else {
            Err(Error::Retry(
                "the libraries of functions have just changed".into(),
            ))
        };
        if position.is_err() {
            export.end(node).await;
        }
        backlog.offset = position?.seq;
        let begun = format!("FULLRESYNC {} {}", backlog.id(node), backlog.offset);
        (self.due, self.backlog) = (Some(Box::new(export)), Some(Box::new(backlog)));
        Ok(begun)
    }

    /// Sends the data and the changes, if the client has asked for them.
    pub(super) async fn feed(&mut self, mut link: Link<'_>, stream: &mut Stream) -> io::Result<()> {
        let (export, backlog) = (self.due.take(), self.backlog.take());
        if export.is_none() && backlog.is_none() {
            return Ok(());
        }
        let (node, follows) = (link.node, backlog.is_some());
        if follows {
            let replica = Following {
                host: self.host.take().unwrap_or_else(|| host_of(link.client.address())),
                port: self.port,
                offset: None,
                heard: Instant::now(),
            };
            link.client.note(|seen| seen.replica = Some(replica));
        }
        let key = self.stream_key();
        let sending = Box::pin(async move {
            if let Some(export) = &export
                && !link.send(export, stream).await?
            {
                return Ok(());
            }
            let Some(backlog) = backlog else { return Ok(()) };
            let (client, shared) = (link.client, link.shared);
            tokio::select! {
                biased;
                () = client.killed() => Ok(()),
                () = shared.stopping.cancelled() => Ok(()),
                ended = link.accompany(backlog, export.is_none(), stream) => ended,
            }
        });
        tokio::select! {
            ended = sending => ended,
            never = Box::pin(Backlog::keep(node, &key)), if follows => match never {},
        }
    }

    /// `REPLCONF option value …`.
    fn configure(&mut self, args: &[Bytes]) -> Result<(), Reply> {
        for pair in args.chunks(2) {
            let [option, value] = pair else {
                return Err(Reply::syntax());
            };
            match option.to_ascii_lowercase().as_slice() {
                b"capa" if value.eq_ignore_ascii_case(b"quorate") => self.dialect = Dialect::Quorate,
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
                b"listening-port" => self.port = text(value).parse().map_err(|_| Reply::not_an_integer())?,
                b"ip-address" => {
                    // It becomes a part of a line of `INFO`.
                    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || b".:-_%".contains(byte);
                    if value.len() > HOST_BYTES_MAX || !value.iter().all(fits) {
                        return Err(Reply::err(
                            "ERR REPLCONF ip-address must be an address or a host name",
                        ));
                    }
                    self.host = Some(text(value));
                }
                // Only Valkey sends it.
                b"version" => {
                    let major = text(value)
                        .split('.')
                        .next()
                        .and_then(|major| major.parse::<u32>().ok());
                    self.dialect = if major >= Some(9) {
                        Dialect::Valkey
                    } else {
                        Dialect::Redis
                    };
                }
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

/// `REPLCONF quorate-offset` and its relatives.
async fn offset_reply(node: &Node, option: &[u8]) -> Reply {
    let found = match option.to_ascii_lowercase().as_slice() {
        // Of the stream that `INFO` shows.
        b"quorate-offset" => match Backlog::committed(node, &replication_key()).await {
            Ok(None) => Backlog::committed(node, &standby_key()).await,
            found => found,
        },
        b"quorate-standby-offset" => Backlog::committed(node, &standby_key()).await,
        b"quorate-standby-merged" => Backlog::merged(node, &standby_key()).await,
        _ => return Reply::syntax(),
    };
    match found {
        Ok(Some(end)) => {
            let offset = i64::try_from(end.offset).unwrap_or(i64::MAX);
            Reply::Array(vec![Reply::bulk(end.id(node)), Reply::Int(offset)])
        }
        Ok(None) => Reply::Nil,
        Err(error) => Reply::err(error.to_string()),
    }
}

/// The offset in `REPLCONF ACK offset`.
fn acknowledged(request: &[Bytes]) -> Option<u64> {
    let [name, option, offset, ..] = request else {
        return None;
    };
    let is_ack = name.eq_ignore_ascii_case(b"replconf") && option.eq_ignore_ascii_case(b"ack");
    is_ack.then(|| text(offset).parse().unwrap_or(0))
}

/// The connection of a client that gets the data.
pub(super) struct Link<'a> {
    pub node: &'a Node,
    pub shared: &'a Shared,
    pub client: &'a Client,
    pub id: u64,
    pub out: &'a mut Output,
}

impl Link<'_> {
    /// Sends the file. Returns false if the connection was killed meanwhile.
    async fn send(&mut self, export: &Export, stream: &mut Stream) -> io::Result<bool> {
        let (client, node, id) = (self.client, self.node, self.id);
        let (mark, stall) = (random_mark(), export.stall());
        let (to, mut parts) = mpsc::channel(PARTS_AHEAD);
        let writing = Box::pin(export.write(node, to));
        let sending = async {
            self.pass_on(format!("$EOF:{mark}\r\n").as_bytes(), stall, stream)
                .await?;
            while let Some(part) = parts.recv().await {
                self.pass_on(&part, stall, stream).await?;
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
            return Ok(false);
        };
        // Without the mark, the client knows that the data is incomplete.
        if let Err(why) = sent {
            tracing::warn!(client = id, "SYNC: not all data was sent: {why}");
            return Err(why);
        }
        self.pass_on(mark.as_bytes(), stall, stream).await?;
        Ok(true)
    }

    /// Returns once the socket has taken all bytes, so that they don't pile up here.
    async fn pass_on(&mut self, bytes: &[u8], stall: Duration, stream: &mut Stream) -> io::Result<()> {
        for piece in bytes.chunks(PIECE_BYTES) {
            self.shared.stats.bytes_out.add(piece.len());
            self.out.fresh.extend_from_slice(piece);
            self.out.write(stream).await?;
            self.out.send_patiently(stall, stream).await?;
        }
        Ok(())
    }

    fn note_acknowledged(&self, offset: u64) {
        self.client.note(|seen| {
            if let Some(replica) = &mut seen.replica {
                (replica.offset, replica.heard) = (Some(offset), Instant::now());
            }
        });
    }

    /// Sends the changes to a client that has got the data, until either side ends the connection. Until a replica has loaded the file, it
    /// would take them for a part of it.
    async fn accompany(
        &mut self,
        mut backlog: Box<Backlog>,
        mut has_loaded: bool,
        stream: &mut Stream,
    ) -> io::Result<()> {
        let (node, id) = (self.node, self.id);
        let (mut reader, mut buffer) = (RequestReader::default(), BytesMut::new());
        loop {
            let mut next = Box::pin(backlog.following(node));
            let bytes = loop {
                while let Some(request) = reader.next(&mut buffer).map_err(io::Error::other)? {
                    if let Some(offset) = acknowledged(&request) {
                        has_loaded = true;
                        self.note_acknowledged(offset);
                    }
                }
                if reader.unfinished() > INLINE_BYTES_MAX {
                    return Ok(());
                }
                tokio::select! {
                    biased;
                    read = self.out.exchange(stream, Some(&mut buffer)) => match read? {
                        Exchanged::Read(0) => return Ok(()),
                        Exchanged::Read(bytes) => self.client.totals.note_received(bytes),
                        Exchanged::Sent => {}
                    },
                    bytes = &mut next, if has_loaded => break bytes,
                }
            };
            drop(next);
            let bytes = bytes
                .inspect_err(|why| tracing::warn!(client = id, "a replica has to connect again: {why}"))?;
            self.pass_on(&bytes, STALL, stream).await?;
            backlog.offset += bytes.len() as u64;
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
        assert!(configured(&["ip-address", "db-1.example"]).is_ok());
        assert!(configured(&["ip-address", "a\r\nrole:slave"]).is_err());
        assert!(configured(&["capa"]).is_err() && configured(&["nosuch", "1"]).is_err());
    }

    #[test]
    fn psync_fails_with_an_error_that_redis_retries() {
        let refusal = Replica::default().refusal(b"psync", Reply::err("MISCONF no room"));
        assert!(
            matches!(refusal, Reply::Error(text) if text.starts_with("NOMASTERLINK ") && text.contains("no room"))
        );
    }

    #[test]
    fn marks_have_the_length_that_clients_expect() {
        assert_eq!(random_mark().len(), 40);
    }
}
