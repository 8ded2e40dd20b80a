//! Opens a session on the primary: tries each address of each host, with or without TLS as `sslmode` says.

use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use quorate_host::Duplex;
use tokio::net::UnixStream;

use super::authentication::Authentication;
use super::connection::{Connection, broken, within};
use super::socket::{Endpoint, Host};
use super::tls::{Channel, SslMode};
use super::url::Url;
use crate::error::Error;

/// These override the settings of the role, the database and the server.
const SETTINGS: &[(&str, &str)] = &[
    ("client_encoding", "UTF8"),
    ("search_path", "pg_catalog, pg_temp"),
    ("default_transaction_isolation", "read committed"),
    ("standard_conforming_strings", "on"),
    // Frees the slot of a relay that is frozen or cut off.
    ("wal_sender_timeout", "10s"),
    // The relay has time limits of its own. But a query that it has given up must not wait for a lock for ever.
    ("statement_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("lock_timeout", "5s"),
    ("default_transaction_read_only", "off"),
    // What the relay writes needs no standby: after a failover, it writes that again.
    ("synchronous_commit", "local"),
    // The outbox's statistics are never right for long, and most of its pages hold deleted rows.
    ("enable_seqscan", "off"),
    ("enable_bitmapscan", "off"),
    ("enable_indexscan", "on"),
    ("enable_nestloop", "on"),
    ("jit", "off"),
    ("max_parallel_workers_per_gather", "0"),
    ("work_mem", "32MB"),
];

/// Why a login has failed, by what can be tried next at the same address.
pub(super) enum Failure {
    /// The server or its certificate was refused, or has refused us. `allow` and `prefer` try again, with or without TLS.
    Rejected(Error),
    /// The session was accepted, and has ended or could end by a `transaction_timeout`.
    Interrupted(Error),
    Other(Error),
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Other(error.into())
    }
}

impl Failure {
    fn error(self) -> Error {
        let (Failure::Rejected(error) | Failure::Interrupted(error) | Failure::Other(error)) = self;
        error
    }
}

/// One error for several tries. It is temporary if one of them is.
fn combined(mut errors: Vec<Error>) -> Error {
    errors.dedup();
    let text = errors
        .iter()
        .map(Error::to_string)
        .collect::<Vec<_>>()
        .join("; then: ");
    if errors.iter().any(|error| matches!(error, Error::Temporary(_))) {
        Error::Temporary(text)
    } else {
        Error::Refused(text)
    }
}

impl Connection {
    pub(crate) async fn for_sql(url: &Url) -> Result<Connection, Error> {
        Box::pin(primary(url, "false")).await
    }

    /// It also runs SQL, but without parameters. Unlike an ordinary session, it doesn't hold up a smart shutdown.
    pub(crate) async fn for_replication(url: &Url) -> Result<Connection, Error> {
        Box::pin(primary(url, "database")).await
    }
}

/// Passes over standbys and outages. As in libpq, a refused password or certificate ends the search.
async fn primary(url: &Url, replication: &str) -> Result<Connection, Error> {
    let (mut errors, mut standby) = (Vec::new(), None);
    for host in &url.hosts {
        let address = host.address();
        let lookup = async { host.endpoints().await.map_err(|e| broken(&address, &e)) };
        let endpoints = within(url.connect_timeout, &address, lookup)
            .await
            .unwrap_or_else(|error| {
                errors.push(error);
                Vec::new()
            });
        for endpoint in &endpoints {
            let login = Login {
                url,
                host,
                endpoint,
                replication,
            };
            match within(url.connect_timeout, &address, login.run()).await {
                Ok(Some(connection)) => return Ok(connection),
                Ok(None) => {
                    let error = Error::Refused(format!(
                        "PostgreSQL at {address} is a standby. Name the primary in the URL"
                    ));
                    errors.push(error.clone());
                    standby = Some(error);
                }
                Err(error @ Error::Temporary(_)) => errors.push(error),
                Err(error) => return Err(error),
            }
        }
    }
    // A single name often has a second address, of IPv6, at which nothing listens. That is no outage to wait for.
    Err(standby
        .filter(|_| url.hosts.len() == 1)
        .unwrap_or_else(|| combined(errors)))
}

/// A login at one address. It yields no connection if the server is a standby.
struct Login<'a> {
    url: &'a Url,
    host: &'a Host,
    endpoint: &'a Endpoint,
    replication: &'a str,
}

impl Login<'_> {
    async fn run(&self) -> Result<Option<Connection>, Error> {
        let mode = self.url.tls.mode;
        let mut has_tls = mode >= SslMode::Prefer;
        let first = match self.session(&mut has_tls).await {
            Err(Failure::Rejected(error)) => error,
            result => return result.map_err(Failure::error),
        };
        let mut has_tls = match (mode, self.endpoint) {
            (SslMode::Allow, Endpoint::Tcp(_)) => true,
            (SslMode::Prefer, Endpoint::Tcp(_)) if has_tls => false,
            _ => return Err(first),
        };
        let second = self.session(&mut has_tls).await;
        if second.is_ok() && mode == SslMode::Prefer {
            tracing::warn!("connected without TLS, as sslmode=prefer allows, after this error: {first}");
        }
        second.map_err(|failure| combined(vec![first, failure.error()]))
    }

    /// Servers before version 17 refuse `transaction_timeout` in the startup message, and a short one ends a session before it can run
    /// `SET`. So it is sent only in a second login.
    async fn session(&self, has_tls: &mut bool) -> Result<Option<Connection>, Failure> {
        match self.start(has_tls, None).await {
            Err(Failure::Interrupted(first)) => {
                match self.start(has_tls, Some(("transaction_timeout", "0"))).await {
                    // An old server may only have refused the setting, which must not turn an outage into a refusal.
                    Err(second) => Err(combined(vec![first, second.error()]).into()),
                    session => session,
                }
            }
            result => result,
        }
    }

    /// Asks for TLS if `has_tls` is set, and clears that if the server has none.
    async fn start(
        &self,
        has_tls: &mut bool,
        setting: Option<(&str, &str)>,
    ) -> Result<Option<Connection>, Failure> {
        let Login { url, host, .. } = *self;
        let (socket, channel) = self.socket(*has_tls).await?;
        *has_tls = channel.is_some();
        let mut connection = Connection::over(socket, host.address());
        let login = [
            ("user", url.user.as_str()),
            ("database", &url.database),
            ("application_name", &url.application),
            ("replication", self.replication),
        ];
        // The server applies `options` first, so our settings override them.
        let options = url.options.as_deref().map(|options| ("options", options));
        let startup = login
            .into_iter()
            .chain(options)
            .chain(SETTINGS.iter().copied())
            .chain(setting);
        frontend::startup_message(startup, &mut connection.output)?;
        Authentication { url, host, channel }.run(&mut connection).await?;
        match prepare(&mut connection).await {
            Ok(is_primary) => Ok(is_primary.then_some(connection)),
            Err(error @ Error::Temporary(_)) => Err(Failure::Interrupted(error)),
            Err(error) => Err(error.into()),
        }
    }

    async fn socket(&self, wants_tls: bool) -> Result<(Box<dyn Duplex>, Option<Channel>), Failure> {
        let failed = |e| broken(&self.host.address(), &e);
        match self.endpoint {
            Endpoint::Unix(path) => Ok((Box::new(UnixStream::connect(path).await.map_err(failed)?), None)),
            Endpoint::Tcp(address) => {
                let socket = self.url.tcp.connect(*address).await.map_err(failed)?;
                if wants_tls {
                    self.url.tls.negotiate(socket, self.host).await
                } else {
                    Ok((Box::new(socket), None))
                }
            }
        }
    }
}

/// Waits until the session is ready, and returns whether it is on a primary.
async fn prepare(connection: &mut Connection) -> Result<bool, Error> {
    while !matches!(connection.receive().await?, Message::ReadyForQuery(_)) {}
    let row = connection
        .query("SELECT pg_is_in_recovery(), current_setting('transaction_timeout', true)")
        .await?;
    match row.text(1) {
        _ if row.is(0) => Ok(false),
        "" => Ok(true),
        // Also overrides what a later reload of the server's configuration sets.
        "0" => connection
            .query("SET transaction_timeout = 0")
            .await
            .map(|_| true),
        _ => Err(Error::Temporary(format!(
            "PostgreSQL at {} has a transaction_timeout",
            connection.address
        ))),
    }
}
