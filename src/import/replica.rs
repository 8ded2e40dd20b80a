//! Is a replica of the old server: receives a dump of one moment and all changes after it, into the [`Spool`].

use std::convert::Infallible;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::job::Failed;
use super::rdb::END_MARK_BYTES;
use super::source::{Link, SILENCE, Server};
use super::spool::Spool;
use super::target::command;
use crate::machine::rdb::file::Dialect;

/// A server ends the connection to a replica that is silent for long.
const ACKNOWLEDGED: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_secs(1);

/// A larger `repl-backlog-size` of the old server makes this rarer.
pub(crate) const LOST: &str = "the old server no longer knows the changes since the connection broke";

/// What is known of the connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct News {
    /// The offset up to which the server's changes are here.
    pub received: u64,
    /// Why there is no connection at the moment.
    pub broken: Option<String>,
    /// The server doesn't know any more what has changed since the connection broke.
    pub lost: bool,
}

/// The server's answer to a replica.
enum Answer {
    /// It sends the changes that are missing. Its history may have another id now.
    Changes(Option<String>),
    /// It sends a dump, which ends at this offset.
    Dump(String, u64),
}

async fn ask(server: &Server, link: &mut Link, received: Option<(String, u64)>) -> Result<Answer, Failed> {
    // Servers that don't know these say so, and go on. Without `eof`, a server leaves the dump on its disk, and loads it at its next start.
    // Without a version, Valkey writes a format that can't hold fields that expire.
    let mut abilities = vec![command(&["REPLCONF", "capa", "eof", "capa", "psync2"])];
    match server.dialect {
        Dialect::Quorate => abilities.push(command(&["REPLCONF", "capa", "quorate"])),
        Dialect::Valkey => abilities.push(command(&["REPLCONF", "version", "9.0.0"])),
        Dialect::Redis | Dialect::Backup => {}
    }
    link.ask(&abilities).await?;
    let (id, next) = match received {
        Some((id, offset)) => (id, (offset + 1).to_string()),
        None => ("?".into(), "-1".into()),
    };
    link.send(&[command(&["PSYNC", &id, &next])]).await?;
    let line = link.line().await?;
    let words: Vec<&str> = line.split(' ').collect();
    match &words[..] {
        ["+CONTINUE"] => Ok(Answer::Changes(None)),
        ["+CONTINUE", id] => Ok(Answer::Changes(Some((*id).into()))),
        ["+FULLRESYNC", id, offset] => {
            let offset = offset
                .parse()
                .map_err(|_| Failed::told(format!("the old server says {line:?}")))?;
            Ok(Answer::Dump((*id).into(), offset))
        }
        ["-LOADING" | "-NOMASTERLINK" | "-MASTERDOWN" | "-BUSY", ..] => Err(Failed::told(format!(
            "the old server is not ready: {}",
            &line[1..]
        ))),
        _ => Err(Failed::NoReplicas(line.trim_start_matches('-').into())),
    }
}

/// Connects, and takes a new dump. With `only_dump`, no changes follow. `received` hears of each part's size.
pub(crate) async fn start(
    server: &Server,
    spool: &Spool,
    only_dump: bool,
    received: &impl Fn(usize),
) -> Result<Link, Failed> {
    let mut link = server.connect().await?;
    if only_dump {
        link.ask(&[command(&["REPLCONF", "rdb-only", "1"])]).await?;
    }
    match ask(server, &mut link, None).await? {
        Answer::Dump(id, offset) => {
            let taken = take_dump(&mut link, spool, received).await;
            taken
                .map_err(|e| Failed::told(format!("the dump of the old server {}: {e}", server.address())))?;
            spool.keep(&id, offset)?;
            Ok(link)
        }
        Answer::Changes(_) => Err(Failed::told("the old server sends no dump")),
    }
}

/// Connects again, for the changes since the connection broke.
///
/// # Errors
/// [`Failed::Again`] if the server doesn't know them any more.
pub(crate) async fn go_on(server: &Server, spool: &Spool) -> Result<Link, Failed> {
    let mut link = server.connect().await?;
    match ask(server, &mut link, spool.received()).await? {
        Answer::Changes(id) => {
            if let Some(id) = id {
                spool.rename(&id)?;
            }
            Ok(link)
        }
        Answer::Dump(..) => Err(Failed::Again(LOST)),
    }
}

/// A dump begins with its size, or with random bytes that come again at its end.
async fn take_dump(link: &mut Link, spool: &Spool, received: &impl Fn(usize)) -> io::Result<()> {
    let mut file = spool.clear()?;
    let line = link.line().await?;
    let end = line
        .strip_prefix("$EOF:")
        .filter(|end| end.len() == END_MARK_BYTES);
    let mut left: usize = match (end, line.strip_prefix('$').map(str::parse)) {
        (Some(_), _) => usize::MAX,
        (_, Some(Ok(size))) => size,
        _ => return Err(io::Error::other(format!("it sends {line:?} instead"))),
    };
    loop {
        let here = link.input.len();
        let (part, is_last) = match end.map(|end| find(&link.input, end.as_bytes())) {
            Some(Some(at)) => (at, true),
            // The last bytes may be the begin of the end.
            Some(None) => (here.saturating_sub(END_MARK_BYTES), false),
            None => (here.min(left), here >= left),
        };
        file.write_all(&link.input[..part])
            .map_err(|e| spool.give_up(e))?;
        link.input.advance(part);
        left -= part;
        received(part);
        if is_last {
            link.input.advance(end.map_or(0, str::len));
            return Ok(());
        }
        link.receive().await?;
    }
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    let mut parts = bytes.windows(wanted.len());
    parts.position(|part| part[0] == wanted[0] && part == wanted)
}

/// Receives changes until the connection breaks, or is silent for too long. TCP alone would notice a lost peer after a quarter of an hour,
/// when the server may have forgotten what is missing.
async fn receive(
    link: &mut Link,
    spool: &Spool,
    news: &watch::Sender<News>,
    silence: Duration,
) -> io::Result<Infallible> {
    let mut acknowledgements = tokio::time::interval(ACKNOWLEDGED);
    let mut heard = Instant::now();
    loop {
        if !link.input.is_empty() {
            let received = spool.append(&link.input)?;
            link.input.clear();
            news.send_modify(|news| news.received = received);
        }
        tokio::select! {
            received = timeout_at(heard + silence, link.receive()) => {
                received??;
                heard = Instant::now();
            }
            // With its true offset, the import would count for WAIT, and FAILOVER could choose it as the next master.
            _ = acknowledgements.tick() => link.send(&[command(&["REPLCONF", "ACK", "0"])]).await?,
        }
    }
}

/// Receives changes, and connects again when the connection breaks. Ends when the server doesn't know them any more.
pub(crate) async fn follow(server: Server, spool: Arc<Spool>, mut link: Link, news: watch::Sender<News>) {
    let mut address = server.addresses();
    loop {
        let why = tokio::select! {
            Err(e) = receive(&mut link, &spool, &news, SILENCE) => e.to_string(),
            Ok(()) = address.changed() => "another server has become the master".into(),
        };
        drop(link);
        news.send_modify(|news| news.broken = Some(why));
        link = loop {
            tokio::time::sleep(AGAIN).await;
            address.mark_unchanged();
            let why = match timeout(SILENCE, go_on(&server, &spool)).await {
                Ok(Ok(link)) => break link,
                Ok(Err(Failed::Again(_))) => {
                    news.send_modify(|news| news.lost = true);
                    return;
                }
                Ok(Err(e)) => e.to_string(),
                Err(_) => "the old server doesn't answer".into(),
            };
            news.send_modify(|news| news.broken = Some(why));
        };
        news.send_modify(|news| news.broken = None);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::host::tls::TlsFiles;

    #[tokio::test]
    async fn a_connection_that_is_silent_for_too_long_counts_as_broken() {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = format!("redis://{}", silent.local_addr().expect("it is bound"));
        let server = Server::new(&address, &TlsFiles::default(), |_| Ok(None)).expect("an address");
        let folder = tempfile::tempdir().expect("a folder");
        let spool = Spool::open(folder.path()).expect("it is new");
        let mut link = server.connect().await.expect("it listens");
        let (news, _) = watch::channel(News::default());
        let Err(e) = receive(&mut link, &spool, &news, Duration::from_millis(20)).await;
        assert_eq!(e.kind(), io::ErrorKind::TimedOut);
    }
}
