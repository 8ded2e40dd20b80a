//! Connections to the old server.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame as Reply;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

use super::Position;
use crate::base::Millis;
use crate::client::{Credentials, Identity, parse_address};
use crate::host::tls::{Connector, TlsFiles};
use crate::host::{Network, Stream, Tcp};
use crate::import::job::Failed;
use crate::import::rdb::{Entry, for_restore};
use crate::import::target::command;
use crate::machine::rdb::file::Dialect;

/// Redis's port, if an address has none.
const PORT: u16 = 6379;
/// Time for a connection, and for replies.
const TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without a byte a connection counts as broken, as for Redis's replicas. A server sends a PING every 10 s.
pub(crate) const SILENCE: Duration = Duration::from_secs(60);

/// Where the old server is, and how to log in there.
#[derive(Clone)]
pub struct Server {
    /// `host:port`. Clones share it.
    address: watch::Sender<String>,
    pub(super) is_by_tls: bool,
    network: Arc<dyn Network>,
    credentials: Option<Credentials>,
    /// Its cluster, once it is known to be a node of Quorate. Clones share it.
    pub(super) identity: Arc<OnceLock<Identity>>,
    /// The form that it is asked for. A Redis ignores that.
    pub(in crate::import) dialect: Dialect,
}

fn with_port(host: &str) -> String {
    // The last part of an IPv6 address is no port.
    let after_ip = host.rsplit_once(']').map_or(host, |(_, rest)| rest);
    if after_ip.contains(':') {
        host.into()
    } else {
        format!("{host}:{PORT}")
    }
}

impl Server {
    /// Takes `redis://user:password@host:port`, or `rediss://` for TLS with these certificates. `ask` returns the password of a user whose
    /// address has none; without a user, it gets `None`.
    ///
    /// # Errors
    /// Text for the user.
    pub fn new(
        address: &str,
        tls: &TlsFiles,
        ask: impl FnOnce(Option<&str>) -> Result<Option<Credentials>, String>,
    ) -> Result<Server, String> {
        let place = parse_address(address).map_err(|e| e.to_string())?;
        let network: Arc<dyn Network> = if place.is_by_tls {
            Arc::new(Connector::new(tls).map_err(|e| e.to_string())?)
        } else {
            Arc::new(Tcp)
        };
        let credentials = match place.credentials {
            Some(named) if !named.password().is_empty() => Some(named),
            named => ask(named.as_ref().map(Credentials::user))?,
        };
        Ok(Server {
            address: watch::Sender::new(with_port(&place.host)),
            is_by_tls: place.is_by_tls,
            network,
            credentials,
            identity: Arc::default(),
            dialect: Dialect::Valkey,
        })
    }

    #[must_use]
    pub fn address(&self) -> String {
        self.address.borrow().clone()
    }

    /// Hears of each new address.
    pub(in crate::import) fn addresses(&self) -> watch::Receiver<String> {
        self.address.subscribe()
    }

    /// Another server with the same login.
    pub(super) fn at(&self, address: &str) -> Server {
        Server {
            address: watch::Sender::new(address.into()),
            ..self.clone()
        }
    }

    pub(super) fn without_login(&self) -> Server {
        Server {
            credentials: None,
            ..self.clone()
        }
    }

    /// The server at this address has taken the place of this one.
    pub(super) fn move_to(&self, address: &str) {
        if self.address() != address {
            self.address.send_replace(address.into());
        }
    }

    /// Names the server in an error.
    fn blamed(&self, error: &io::Error) -> io::Error {
        let why = error.to_string();
        // A server that wants a certificate says so by an alert, or just closes the connection.
        let may_want_one = why.contains("requires a client certificate")
            || matches!(
                error.kind(),
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
            );
        let advice = if self.is_by_tls && may_want_one {
            ". --from-cert and --from-key name a certificate for it"
        } else {
            ""
        };
        io::Error::new(
            error.kind(),
            format!("the old server {}: {why}{advice}", self.address()),
        )
    }

    /// Connects and logs in.
    pub(in crate::import) async fn connect(&self) -> io::Result<Link> {
        let address = self.address();
        let connecting = async {
            let stream = self.network.connect(&address);
            let stream = match self.identity.get() {
                Some(identity) => identity.connect(&address, stream).await?,
                None => stream.await?,
            };
            let mut link = Link {
                stream,
                address,
                input: BytesMut::new(),
            };
            if let Some(credentials) = &self.credentials {
                // Servers before Redis 6 know no users.
                let login = match credentials.user() {
                    "default" => command(&["AUTH", credentials.password()]),
                    user => command(&["AUTH", user, credentials.password()]),
                };
                if let [Reply::Error(why)] = &link.ask(&[login]).await?[..] {
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, why.to_string()));
                }
            }
            Ok(link)
        };
        let connected = tokio::time::timeout(TIMEOUT, connecting).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(|e| self.blamed(&e))
    }
}

/// A connection.
pub(crate) struct Link {
    stream: Stream,
    address: String,
    /// What was received and not yet used.
    pub input: BytesMut,
}

impl Link {
    pub(crate) async fn send(&mut self, requests: &[Vec<Bytes>]) -> io::Result<()> {
        let mut out = Vec::new();
        for request in requests {
            out.extend_from_slice(format!("*{}\r\n", request.len()).as_bytes());
            for word in request {
                out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                out.extend_from_slice(word);
                out.extend_from_slice(b"\r\n");
            }
        }
        self.stream.write_all(&out).await
    }

    /// Waits for more input.
    pub(crate) async fn receive(&mut self) -> io::Result<()> {
        self.input.reserve(64 << 10);
        match tokio::time::timeout(SILENCE, self.stream.read_buf(&mut self.input)).await?? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "it has closed the connection",
            )),
            _ => Ok(()),
        }
    }

    /// Sends requests together, and returns all replies.
    pub(crate) async fn ask(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Reply>> {
        self.send(requests).await?;
        let mut replies = Vec::with_capacity(requests.len());
        while replies.len() < requests.len() {
            match decode_bytes_mut(&mut self.input) {
                Ok(Some((reply, ..))) => replies.push(reply),
                Ok(None) => self.receive().await?,
                Err(e) => return Err(io::Error::new(io::ErrorKind::InvalidData, e.to_string())),
            }
        }
        Ok(replies)
    }

    /// The next line that isn't empty. A server sends empty ones while it prepares its dump.
    pub(crate) async fn line(&mut self) -> io::Result<String> {
        loop {
            let Some(end) = self.input.iter().position(|&byte| byte == b'\n') else {
                self.receive().await?;
                continue;
            };
            let line = String::from_utf8_lossy(&self.input[..end]).trim().to_owned();
            self.input.advance(end + 1);
            if !line.is_empty() {
                return Ok(line);
            }
        }
    }
}

/// A connection for questions, which is opened again when it breaks.
pub(crate) struct Old {
    server: Server,
    link: Option<Link>,
}

impl Old {
    pub(crate) fn new(server: &Server) -> Old {
        Old {
            server: server.clone(),
            link: None,
        }
    }

    pub(crate) fn server(&self) -> &Server {
        &self.server
    }

    async fn try_to_ask(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Reply>> {
        let mut link = match self.link.take() {
            Some(link) if link.address == self.server.address() => link,
            _ => self.server.connect().await?,
        };
        let asked = tokio::time::timeout(TIMEOUT, link.ask(requests)).await;
        let replies = asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let replies = replies.map_err(|e| self.server.blamed(&e))?;
        self.link = Some(link);
        Ok(replies)
    }

    /// Asks questions, which change nothing.
    pub(crate) async fn ask(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Reply>> {
        let is_new = self.link.is_none();
        match self.try_to_ask(requests).await {
            Err(_) if !is_new => self.try_to_ask(requests).await,
            outcome => outcome,
        }
    }

    /// Reads keys, with their expiry by the clock `now`. The payload of one that doesn't exist is empty.
    pub(crate) async fn entries(
        &mut self,
        database: u16,
        keys: &[Bytes],
        now: impl Fn() -> Millis,
    ) -> Result<Vec<Entry>, Failed> {
        const ABSENT: i64 = -2;
        // The times come first and alone, because large values take seconds, by which the keys would live longer.
        let times = self.times_to_live(database, keys).await?;
        let now = now();
        let name = if self.server.dialect == Dialect::Quorate {
            "STANDBYDUMP"
        } else {
            "DUMP"
        };
        let dump = |key: &Bytes| command(&[name.as_bytes(), &key[..]]);
        let asked: Vec<_> = keys.iter().map(dump).collect();
        let replies = self.ask_in(database, &asked).await?;
        let entry = |((key, reply), left): ((&Bytes, Reply), i64)| {
            let (payload, expires) = match reply {
                Reply::BulkString(payload) if left != ABSENT => (
                    for_restore(payload),
                    u64::try_from(left).map_or(0, |left| now + left),
                ),
                Reply::BulkString(_) | Reply::Null => (Ok(Bytes::new()), 0),
                other => {
                    return Err(Failed::told(format!(
                        "the old server's reply to DUMP is {other:?}"
                    )));
                }
            };
            Ok(Entry {
                database,
                key: key.clone(),
                expires,
                payload,
            })
        };
        keys.iter().zip(replies).zip(times).map(entry).collect()
    }

    /// Asks questions about a database.
    pub(crate) async fn ask_in(
        &mut self,
        database: u16,
        requests: &[Vec<Bytes>],
    ) -> Result<Vec<Reply>, Failed> {
        let mut all = vec![command(&["SELECT", &database.to_string()])];
        all.extend_from_slice(requests);
        let mut replies = self.ask(&all).await?;
        match replies.remove(0) {
            Reply::Error(why) => Err(Failed::told(format!("the old server: {why}"))),
            _ => Ok(replies),
        }
    }

    /// Asks a question that the server must not refuse.
    pub(crate) async fn reply(&mut self, words: &[&str]) -> io::Result<Reply> {
        let (kind, why) = match self.ask(&[command(words)]).await?.remove(0) {
            Reply::Error(why) if why.starts_with("NOPERM") || why.starts_with("NOAUTH") => {
                (io::ErrorKind::PermissionDenied, why.to_string())
            }
            Reply::Error(why) => (io::ErrorKind::Other, why.to_string()),
            reply => return Ok(reply),
        };
        let why = format!("it refuses {}: {why}", words.join(" "));
        Err(self.server.blamed(&io::Error::new(kind, why)))
    }

    /// Asks a question whose reply is a text.
    pub(crate) async fn text(&mut self, words: &[&str]) -> io::Result<String> {
        let why = match self.reply(words).await? {
            Reply::BulkString(text) => return Ok(String::from_utf8_lossy(&text).into_owned()),
            other => format!("it refuses {}: {other:?}", words.join(" ")),
        };
        Err(self
            .server
            .blamed(&io::Error::new(io::ErrorKind::InvalidData, why)))
    }

    pub(super) async fn info(&mut self, section: &str) -> io::Result<Info> {
        self.text(&["INFO", section]).await.map(Info)
    }

    /// An id of the server's process. Cursors of `SCAN` mean nothing to another one.
    pub(crate) async fn run(&mut self) -> io::Result<String> {
        Ok(self
            .info("server")
            .await?
            .get("run_id")
            .unwrap_or_default()
            .into())
    }

    /// The end of the server's history.
    ///
    /// # Errors
    /// Also if it is a replica that may lack changes of its master.
    pub(crate) async fn position(&mut self) -> io::Result<Position> {
        let info = self.info("replication").await?;
        if info.get("master_link_status").is_some_and(|link| link != "up") {
            let why = "it is a replica without a connection to its master, so it may lack changes. Import from the master";
            return Err(self.server.blamed(&io::Error::other(why)));
        }
        Ok(Position {
            id: info.get("master_replid").map(Into::into),
            earlier: info.get("master_replid2").map(Into::into),
            offset: info
                .get("master_repl_offset")
                .and_then(|offset| offset.parse().ok()),
        })
    }

    /// The databases that have keys.
    pub(crate) async fn sizes(&mut self) -> io::Result<Vec<(u16, Size)>> {
        Ok(self.info("keyspace").await?.0.lines().filter_map(size).collect())
    }

    /// Whether a dump for a replica would stay on the disk of a server that otherwise saves nothing. False if the server doesn't tell.
    pub(crate) async fn would_keep_dump(&mut self) -> io::Result<bool> {
        let names = ["repl-diskless-sync", "appendonly", "save", "rdb-del-sync-files"];
        let replies = self
            .ask(&names.map(|name| command(&["CONFIG", "GET", name])))
            .await?;
        let values: Vec<_> = replies.iter().map(|reply| super::strings(reply).pop()).collect();
        let is = |at: usize, value: &str| values[at].as_deref() == Some(value);
        Ok(is(0, "no") && is(1, "no") && is(2, "") && !is(3, "yes"))
    }

    /// The milliseconds after which keys expire. Negative for keys that never do, or don't exist.
    pub(crate) async fn times_to_live(&mut self, database: u16, keys: &[Bytes]) -> Result<Vec<i64>, Failed> {
        let ask = |key: &Bytes| command(&[&b"PTTL"[..], &key[..]]);
        let asked: Vec<_> = keys.iter().map(ask).collect();
        let replies = self.ask_in(database, &asked).await?;
        replies.iter().map(time_left).collect()
    }
}

/// A section of `INFO`.
pub(super) struct Info(String);

impl Info {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let mut lines = self.0.lines();
        lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }
}

/// The keys of a database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// With those that have expired and aren't deleted yet.
    pub keys: u64,
    /// At least so many of them don't expire, neither as a whole nor field by field.
    pub lasting: u64,
}

/// Reads a line such as `db0:keys=2,expires=1,avg_ttl=0`.
fn size(line: &str) -> Option<(u16, Size)> {
    let (database, counts) = line.trim().strip_prefix("db")?.split_once(':')?;
    let count = |name: &str| -> Option<u64> {
        let mut counts = counts.split(',');
        counts.find_map(|part| part.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
    };
    let keys = count("keys")?;
    let expiring = ["expires", "subexpiry", "keys_with_volatile_items"].map(count);
    let lasting = keys.saturating_sub(expiring.into_iter().flatten().sum());
    Some((database.parse().ok()?, Size { keys, lasting }))
}

/// The number in a reply to `PTTL`. If an error counted as "never", keys would live for ever.
fn time_left(reply: &Reply) -> Result<i64, Failed> {
    match reply {
        Reply::Integer(left) => Ok(*left),
        other => Err(Failed::told(format!(
            "the old server's reply to PTTL is {other:?}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_lack_the_port() {
        for (host, full) in [
            ("old", "old:6379"),
            ("old:7", "old:7"),
            ("[::1]", "[::1]:6379"),
            ("[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(with_port(host), full);
        }
    }

    #[test]
    fn databases_with_expiring_keys_are_found() {
        let lasting = |line: &str| size(line).map(|(database, size)| (database, size.keys, size.lasting));
        assert_eq!(
            lasting("db3:keys=20,expires=10,avg_ttl=5,subexpiry=4"),
            Some((3, 20, 6))
        );
        assert_eq!(lasting("db0:keys=20,expires=0,avg_ttl=0"), Some((0, 20, 20)));
        assert_eq!(lasting("# Keyspace"), None);
    }

    #[test]
    fn a_refused_question_about_expiry_is_no_answer() {
        let refused = Reply::Error("NOPERM this user has no permissions to run 'pttl'".into());
        assert!(time_left(&refused).is_err());
        assert!(matches!(time_left(&Reply::Integer(-1)), Ok(-1)));
    }

    #[test]
    fn a_password_is_asked_for_only_if_the_address_has_none() {
        let asked = |address: &str| {
            let mut asked = None;
            let server = Server::new(address, &TlsFiles::default(), |user| {
                asked = Some(user.map(str::to_owned));
                Ok(None)
            });
            assert!(server.is_ok(), "{address}");
            asked
        };
        assert_eq!(asked("redis://ann:x@old"), None);
        assert_eq!(asked("redis://ann@old"), Some(Some("ann".into())));
        assert_eq!(asked("redis://old"), Some(None));
    }
}
