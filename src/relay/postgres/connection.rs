//! Messages and queries on one connection. After an error, it must not be used again.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::{
    COPY_DATA_TAG, COPY_OUT_RESPONSE_TAG, ErrorResponseBody, Header, Message,
};
use postgres_protocol::message::frontend;
use quorate_base::limits::{TXN_BYTES_MAX, TXN_MEMORY_BYTES_MAX};
use quorate_host::Duplex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::error::{Error, Result};

const COPY_BOTH_RESPONSE_TAG: u8 = b'W';
const READ_BYTES: usize = 64 << 10;
/// What is kept of a replication message that no transaction could hold. Any role can write one of a gigabyte.
const CUT_BYTES: u32 = 1024;

pub(crate) struct Connection {
    socket: Box<dyn Duplex>,
    input: BytesMut,
    /// What is still to come of a message that was cut.
    to_discard: usize,
    pub(super) output: BytesMut,
    pub address: String,
    /// For each query.
    pub timeout: Duration,
    /// The SQLSTATE of the last error.
    pub(super) code: String,
}

/// The columns of a result, in which NULL is empty.
#[derive(Default)]
pub(crate) struct Row(Vec<Bytes>);

impl Row {
    pub(crate) fn bytes(&self, column: usize) -> Bytes {
        self.0.get(column).cloned().unwrap_or_default()
    }

    /// PostgreSQL sends text only as valid UTF-8.
    pub(crate) fn text(&self, column: usize) -> &str {
        self.0
            .get(column)
            .and_then(|bytes| str::from_utf8(bytes).ok())
            .unwrap_or_default()
    }

    pub(crate) fn is(&self, column: usize) -> bool {
        self.text(column) == "t"
    }

    pub(crate) fn get<T: FromStr>(&self, column: usize) -> Result<T> {
        let text = self.text(column);
        text.parse()
            .map_err(|_| Error::protocol(format_args!("{text:?} in column {column}")))
    }
}

pub(super) fn broken(address: &str, error: &io::Error) -> Error {
    match error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>())
    {
        Some(why) => Error::Refused(format!(
            "TLS with PostgreSQL at {address} failed: {why}. Check sslmode, sslrootcert and sslcert, and that the server's \
             certificate names this host"
        )),
        None => Error::Temporary(format!(
            "no connection to PostgreSQL at {address}: {error}. Check that it runs there"
        )),
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    address: &str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let late = |_| {
        Error::Temporary(format!(
            "PostgreSQL at {address} didn't answer within {limit:?}. Check the address, and what it waits for in pg_stat_activity"
        ))
    };
    tokio::time::timeout(limit, work).await.map_err(late)?
}

impl Connection {
    pub(super) fn over(socket: Box<dyn Duplex>, address: String) -> Connection {
        Connection {
            socket,
            input: BytesMut::new(),
            to_discard: 0,
            output: BytesMut::new(),
            address,
            timeout: Duration::from_secs(10),
            code: String::new(),
        }
    }

    pub(super) async fn flush(&mut self) -> Result<()> {
        let failed = |e| broken(&self.address, &e);
        within(self.timeout, &self.address, async {
            self.socket
                .write_all_buf(&mut self.output)
                .await
                .map_err(failed)?;
            self.socket.flush().await.map_err(failed)
        })
        .await
    }

    fn parse(&mut self) -> Result<Option<Message>> {
        let discarded = self.to_discard.min(self.input.len());
        self.input.advance(discarded);
        self.to_discard -= discarded;
        let Some(header) = Header::parse(&self.input)? else {
            return Ok(None);
        };
        let length = header.len().unsigned_abs() as usize;
        match header.tag() {
            COPY_DATA_TAG if length > TXN_BYTES_MAX => {
                if self.input.len() <= CUT_BYTES as usize {
                    return Ok(None);
                }
                self.input[1..5].copy_from_slice(&CUT_BYTES.to_be_bytes());
                self.to_discard = length - CUT_BYTES as usize;
            }
            _ if length > TXN_MEMORY_BYTES_MAX => {
                return Err(Error::protocol(format_args!(
                    "{} speaks another protocol",
                    self.address
                )));
            }
            // The parser knows only the second, which has the same fields.
            COPY_BOTH_RESPONSE_TAG => self.input[0] = COPY_OUT_RESPONSE_TAG,
            _ => {}
        }
        Ok(Message::parse(&mut self.input)?)
    }

    /// May be dropped and called again.
    pub(super) async fn receive(&mut self) -> Result<Message> {
        loop {
            match self.parse()? {
                Some(Message::ErrorResponse(body)) => return Err(self.error_of(&body)?),
                Some(Message::NoticeResponse(_) | Message::ParameterStatus(_)) => {}
                Some(message) => return Ok(message),
                None => {
                    if self.input.len() < READ_BYTES {
                        self.input.reserve(READ_BYTES);
                    }
                    let read = self.socket.read_buf(&mut self.input).await;
                    if read.map_err(|e| broken(&self.address, &e))? == 0 {
                        return Err(broken(&self.address, &io::Error::other("closed by the server")));
                    }
                }
            }
        }
    }

    pub(super) async fn exchange(&mut self) -> Result<Message> {
        self.flush().await?;
        self.receive().await
    }

    fn error_of(&mut self, body: &ErrorResponseBody) -> Result<Error> {
        let (mut fields, mut texts) = (body.fields(), Vec::new());
        while let Some(field) = fields.next()? {
            let text = String::from_utf8_lossy(field.value_bytes())
                .trim_end_matches('.')
                .to_owned();
            match field.type_() {
                b'C' => self.code = text,
                b'M' | b'D' | b'H' => texts.push(text),
                _ => {}
            }
        }
        let said = format!("PostgreSQL at {}: {}", self.address, texts.join(". "));
        Ok(match self.code.as_str() {
            "28P01" => Error::Refused(format!(
                "{said}. Check the user, and the password in the URL or PGPASSWORD"
            )),
            "28000" => Error::Refused(format!("{said}. Check the user, sslmode and pg_hba.conf")),
            "3D000" => Error::Refused(format!("{said}. Check the database in the URL")),
            "42501" => Error::Refused(format!(
                "{said}. The relay's role must be the owner of the schema quorate, or a member of that role"
            )),
            // Our own code, from install.sql.
            "QR003" => Error::Refused(said),
            _ => Error::Temporary(said),
        })
    }

    /// Runs statements, and returns the rows of all.
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<Row>> {
        frontend::query(sql, &mut self.output)?;
        self.result().await
    }

    /// Runs statements, and returns the last row. Without any, all columns are empty.
    pub(crate) async fn query(&mut self, sql: &str) -> Result<Row> {
        Ok(self.rows(sql).await?.pop().unwrap_or_default())
    }

    /// As [`Connection::query`], for one statement with a value for `$1`.
    pub(crate) async fn query_with(&mut self, sql: &str, value: &str) -> Result<Row> {
        let write = |value: &str, out: &mut BytesMut| {
            out.extend_from_slice(value.as_bytes());
            Ok(IsNull::No)
        };
        frontend::parse("", sql, [], &mut self.output)?;
        let bound = frontend::bind("", "", [], [value], write, [], &mut self.output);
        bound.map_err(|_| Error::Fatal("an argument is too long for PostgreSQL".into()))?;
        frontend::execute("", 0, &mut self.output)?;
        frontend::sync(&mut self.output);
        Ok(self.result().await?.pop().unwrap_or_default())
    }

    pub(super) async fn result(&mut self) -> Result<Vec<Row>> {
        self.flush().await?;
        within(self.timeout, &self.address.clone(), async {
            let mut rows = Vec::new();
            loop {
                match self.receive().await? {
                    Message::DataRow(body) => {
                        // A copy, since a slice would keep the whole input buffer alive.
                        let bytes = Bytes::copy_from_slice(body.buffer());
                        let columns = body
                            .ranges()
                            .map(|range| Ok(bytes.slice(range.unwrap_or_default())));
                        rows.push(Row(columns.collect()?));
                    }
                    Message::ReadyForQuery(_) | Message::CopyOutResponse(_) => return Ok(rows),
                    _ => {}
                }
            }
        })
        .await
    }
}

/// A string constant of SQL, since connections for replication take no parameters. It is the same with any `standard_conforming_strings`.
pub(crate) fn literal(text: &str) -> String {
    postgres_protocol::escape::escape_literal(&text.replace('\0', " "))
}

/// A constant of the type `bigint[]`.
pub(crate) fn array(numbers: impl IntoIterator<Item = impl ToString>) -> String {
    let numbers: Vec<String> = numbers.into_iter().map(|number| number.to_string()).collect();
    format!("'{{{}}}'::bigint[]", numbers.join(","))
}
