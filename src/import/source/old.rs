//! Connections to the old server.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame as Reply;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::job::Failed;
use super::target::command;
use crate::base::Millis;
use crate::client::{Credentials, parse_address};
use crate::host::tls::{Connector, TlsFiles};
use crate::host::{Network, Stream, Tcp};

/// Redis's port, if an address has none.
const PORT: u16 = 6379;
/// Time for a connection, and for replies.
const PATIENCE: Duration = Duration::from_secs(30);

/// Names the old server in messages about its number of keys.
pub const AT_OLD: &str = "at the old server";

/// Where the old server is, and how to log in there.
#[derive(Clone)]
pub struct Server {
    /// `host:port`.
    address: String,
    network: Arc<dyn Network>,
    credentials: Option<Credentials>,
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
            address: with_port(&place.host),
            network,
            credentials,
        })
    }

    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Connects and logs in.
    pub(super) async fn connect(&self) -> io::Result<Link> {
        let connecting = async {
            let mut link = Link {
                stream: self.network.connect(&self.address).await?,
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
        let connected = tokio::time::timeout(PATIENCE, connecting).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(|e| io::Error::new(e.kind(), format!("the old server {}: {e}", self.address)))
    }
}

/// A connection.
pub struct Link {
    stream: Stream,
    /// What was received and not yet used.
    pub input: BytesMut,
}

impl Link {
    pub async fn send(&mut self, requests: &[Vec<Bytes>]) -> io::Result<()> {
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
    pub async fn receive(&mut self) -> io::Result<()> {
        self.input.reserve(64 << 10);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "it has closed the connection",
            )),
            _ => Ok(()),
        }
    }

    /// Sends requests together, and returns all replies.
    pub async fn ask(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Reply>> {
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
    pub async fn line(&mut self) -> io::Result<String> {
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
pub struct Old {
    server: Server,
    link: Option<Link>,
}

impl Old {
    pub fn new(server: &Server) -> Old {
        Old {
            server: server.clone(),
            link: None,
        }
    }

    async fn try_to_ask(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Reply>> {
        let mut link = match self.link.take() {
            Some(link) => link,
            None => self.server.connect().await?,
        };
        let asked = tokio::time::timeout(PATIENCE, link.ask(requests)).await;
        let replies = asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        self.link = Some(link);
        Ok(replies)
    }

    /// Asks questions, which change nothing.
    pub async fn ask(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Reply>> {
        let is_new = self.link.is_none();
        match self.try_to_ask(requests).await {
            Err(_) if !is_new => self.try_to_ask(requests).await,
            outcome => outcome,
        }
    }

    /// Reads keys: the reply to `DUMP`, and when the key expires by the clock `now`; 0: never.
    pub async fn dumps(
        &mut self,
        database: u16,
        keys: &[&Bytes],
        now: impl Fn() -> Millis,
    ) -> Result<Vec<(Reply, Millis)>, Failed> {
        const ABSENT: i64 = -2;
        // The times come first and alone, because large values take seconds, by which the keys would live longer.
        let times = self.times_to_live(database, keys).await?;
        let now = now();
        let asked: Vec<_> = keys
            .iter()
            .map(|key| command(&[&b"DUMP"[..], &key[..]]))
            .collect();
        let payloads = self.ask_in(database, &asked).await?;
        let both = payloads.into_iter().zip(times).map(|(payload, time)| match time {
            ABSENT => (Reply::Null, 0),
            left => (payload, u64::try_from(left).map_or(0, |left| now + left)),
        });
        Ok(both.collect())
    }

    /// Asks questions about a database.
    pub async fn ask_in(&mut self, database: u16, requests: &[Vec<Bytes>]) -> Result<Vec<Reply>, Failed> {
        let mut all = vec![command(&["SELECT", &database.to_string()])];
        all.extend_from_slice(requests);
        let mut replies = self.ask(&all).await?;
        match replies.remove(0) {
            Reply::Error(why) => Err(Failed::told(format!("the old server: {why}"))),
            _ => Ok(replies),
        }
    }

    /// The lines `name:value` of a section of `INFO`.
    pub async fn info(&mut self, section: &str) -> io::Result<Vec<(String, String)>> {
        let replies = self.ask(&[command(&["INFO", section])]).await?;
        let text = match replies.first() {
            Some(Reply::BulkString(text)) => String::from_utf8_lossy(text).into_owned(),
            Some(Reply::Error(why)) if why.starts_with("NOPERM") => {
                let why = format!("the old server refuses INFO: {why}");
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            }
            other => {
                return Err(io::Error::other(format!(
                    "the old server's reply to INFO is {other:?}"
                )));
            }
        };
        let pair = |line: &str| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_owned(), value.trim().to_owned()))
        };
        Ok(text.lines().filter_map(pair).collect())
    }

    /// An id of the server's process. Cursors of `SCAN` mean nothing to another one.
    pub async fn run(&mut self) -> io::Result<String> {
        let facts = self.info("server").await?;
        let id = facts.into_iter().find(|(name, _)| name == "run_id");
        Ok(id.map(|(_, id)| id).unwrap_or_default())
    }

    /// The end of the server's history, as an offset.
    pub async fn offset(&mut self) -> io::Result<u64> {
        let facts = self.info("replication").await?;
        let offset = facts.iter().find(|(name, _)| name == "master_repl_offset");
        let offset = offset.and_then(|(_, value)| value.parse().ok());
        offset.ok_or_else(|| io::Error::other("the old server's reply to INFO has no replication offset"))
    }

    /// The databases that have keys, with their number.
    pub async fn databases(&mut self) -> io::Result<Vec<(u16, u64)>> {
        let facts = self.info("keyspace").await?;
        let size = |(name, value): &(String, String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        Ok(facts.iter().filter_map(size).collect())
    }

    /// The databases with keys that expire.
    pub async fn expiring(&mut self) -> io::Result<Vec<u16>> {
        let facts = self.info("keyspace").await?;
        Ok(facts.iter().filter_map(has_expiring).collect())
    }

    /// The milliseconds after which keys expire. Negative for keys that never do, or don't exist.
    pub async fn times_to_live(&mut self, database: u16, keys: &[&Bytes]) -> Result<Vec<i64>, Failed> {
        let ask = |key: &&Bytes| command(&[&b"PTTL"[..], &key[..]]);
        let asked: Vec<_> = keys.iter().map(ask).collect();
        let replies = self.ask_in(database, &asked).await?;
        replies.iter().map(time_left).collect()
    }
}

/// The database of a line such as `db0:keys=2,expires=1,avg_ttl=0`, if some of its keys expire.
fn has_expiring((name, value): &(String, String)) -> Option<u16> {
    let count = value.split(',').find_map(|part| part.strip_prefix("expires="))?;
    let database = name.strip_prefix("db")?.parse().ok()?;
    (count != "0").then_some(database)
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
        let found = |value: &str| has_expiring(&("db3".into(), value.into()));
        assert_eq!(found("keys=20,expires=10,avg_ttl=5"), Some(3));
        assert_eq!(found("keys=20,expires=0,avg_ttl=0"), None);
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
