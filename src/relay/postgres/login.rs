//! Opens a connection: the socket, TLS, the session's settings and the password.

use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use quorate_host::{Duplex, Network, Tcp};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::connection::{Connection, broken, within};
use super::tls;
use super::url::{SslMode, Url};
use crate::error::{Error, Result};

const SETTINGS: [(&str, &str); 5] = [
    ("client_encoding", "UTF8"),
    ("search_path", "pg_catalog, pg_temp"),
    ("default_transaction_isolation", "read committed"),
    ("standard_conforming_strings", "on"),
    // Frees the slot of a relay that is frozen or cut off.
    ("wal_sender_timeout", "10s"),
];

async fn socket(url: &Url) -> Result<Box<dyn Duplex>> {
    let address = url.address();
    let failed = |e| broken(&address, &e);
    if address.starts_with('/') {
        return Ok(Box::new(UnixStream::connect(&address).await.map_err(failed)?));
    }
    let mut socket = Tcp.connect(&address).await.map_err(failed)?;
    if url.ssl_mode == SslMode::Disable {
        return Ok(Box::new(socket));
    }
    let mut request = bytes::BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await.map_err(failed)?;
    // Exactly one byte, so that nothing unencrypted is taken for a part of the session.
    match socket.read_u8().await.map_err(failed)? {
        b'S' => {
            let name = ServerName::try_from(url.host.clone());
            let name = name.map_err(|e| Error::Refused(format!("cannot use TLS with {address}: {e}")))?;
            Ok(Box::new(
                tls::connector(url)?.connect(name, socket).await.map_err(failed)?,
            ))
        }
        b'N' if url.ssl_mode == SslMode::Prefer => Ok(Box::new(socket)),
        b'N' => Err(Error::Refused(format!(
            "PostgreSQL at {address} offers no TLS. Set ssl = on there, or change sslmode"
        ))),
        _ => Err(Error::protocol(format_args!("{address} speaks another protocol"))),
    }
}

impl Connection {
    pub(crate) async fn for_sql(url: &Url) -> Result<Connection> {
        within(
            url.connect_timeout,
            &url.address(),
            Connection::open(url, "false"),
        )
        .await
    }

    /// It also runs SQL, but without parameters. Unlike an ordinary session, it doesn't hold up a smart shutdown.
    pub(crate) async fn for_replication(url: &Url) -> Result<Connection> {
        within(
            url.connect_timeout,
            &url.address(),
            Connection::open(url, "database"),
        )
        .await
    }

    async fn open(url: &Url, replication: &str) -> Result<Connection> {
        let mut connection = Connection::over(socket(url).await?, url.address());
        let login = [
            ("user", url.user.as_str()),
            ("database", &url.database),
            ("application_name", &url.application),
            ("replication", replication),
        ];
        frontend::startup_message(login.into_iter().chain(SETTINGS), &mut connection.output)?;
        let refused = |why: &str| Error::Refused(format!("PostgreSQL at {} {why}", url.address()));
        let password = url.password.as_deref().map(str::as_bytes);
        let password =
            || password.ok_or_else(|| refused("wants a password. Set PGPASSWORD, or put it into the URL"));
        loop {
            match connection.exchange().await? {
                Message::AuthenticationCleartextPassword => {
                    frontend::password_message(password()?, &mut connection.output)?;
                }
                Message::AuthenticationMd5Password(body) => {
                    let hash = md5_hash(url.user.as_bytes(), password()?, body.salt());
                    frontend::password_message(hash.as_bytes(), &mut connection.output)?;
                }
                Message::AuthenticationSasl(_) => connection.scram(password()?).await?,
                Message::AuthenticationOk | Message::BackendKeyData(_) => {}
                Message::ReadyForQuery(_) => return Ok(connection),
                _ => {
                    return Err(refused(
                        "wants an unsupported kind of login. Use scram-sha-256 or cert in pg_hba.conf",
                    ));
                }
            }
        }
    }

    async fn scram(&mut self, password: &[u8]) -> Result<()> {
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut self.output)?;
        let Message::AuthenticationSaslContinue(challenge) = self.exchange().await? else {
            return Err(Error::protocol("no SCRAM challenge"));
        };
        scram.update(challenge.data())?;
        frontend::sasl_response(scram.message(), &mut self.output)?;
        let Message::AuthenticationSaslFinal(proof) = self.exchange().await? else {
            return Err(Error::protocol("no SCRAM proof"));
        };
        Ok(scram.finish(proof.data())?)
    }
}
