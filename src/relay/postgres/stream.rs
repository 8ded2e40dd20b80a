//! Streams a slot with version 1 of `pgoutput`. The publication is empty, so no rows arrive, only messages.

use bytes::{Buf, BufMut};
use postgres_protocol::message::{backend, frontend};

use super::connection::Connection;
use super::slot::PUBLICATION;
use crate::Relay;
use crate::error::{Error, Result};
use crate::ledger::Id;
use crate::wal::{Header, Lsn};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Begin(Header),
    /// The transaction says that it has rows in the outbox.
    Emitted(Id),
    /// With the end of its record.
    Commit(Lsn),
    /// All commits before this were sent.
    Progress(Lsn),
}

pub(crate) struct Stream {
    connection: Connection,
    /// The process in PostgreSQL that holds the slot for this stream.
    pub pid: u32,
}

impl Stream {
    /// Takes the slot, and begins at its confirmed position.
    pub(crate) async fn start(relay: &Relay) -> Result<Stream> {
        let mut connection = Connection::for_replication(&relay.url).await?;
        let pid = connection.query("SELECT pg_backend_pid()").await?.get(0)?;
        let publication = connection.query(PUBLICATION).await?;
        let options = format!(
            "proto_version '1', publication_names '{}', messages 'true'",
            publication.text(0)
        );
        connection
            .query(&format!(
                "START_REPLICATION SLOT \"{}\" LOGICAL 0/0 ({options})",
                relay.name
            ))
            .await?;
        Ok(Stream { connection, pid })
    }

    /// May be dropped and called again.
    pub(crate) async fn next(&mut self) -> Result<Event> {
        loop {
            let backend::Message::CopyData(body) = self.connection.receive().await? else {
                return Err(Error::Temporary(format!(
                    "PostgreSQL at {} is shutting down",
                    self.connection.address
                )));
            };
            if let Some(event) = decode(body.data())? {
                return Ok(event);
            }
        }
    }

    /// Whether it has failed for an object or a file that is missing, as any later stream of this slot would. Before PostgreSQL 18, a slot
    /// can't pass rows that were written while its publication was gone, as during `pg_restore --clean`.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.connection.code.as_str(), "42704" | "58P01")
    }

    /// Shows that this relay is alive, and asks for an [`Event::Progress`]. PostgreSQL may forget the WAL before `confirmed`.
    pub(crate) async fn report(&mut self, confirmed: Option<Lsn>) -> Result<()> {
        let lsn = confirmed.unwrap_or_default().0;
        let mut status = vec![b'r'];
        // Written, flushed, applied, and a time that is only displayed.
        for field in [lsn, lsn, lsn, 0] {
            status.put_u64(field);
        }
        status.put_u8(1);
        frontend::CopyData::new(&status[..])?.write(&mut self.connection.output);
        self.connection.flush().await
    }

    /// Returns when the slot is free.
    pub(crate) async fn stop(mut self) -> Result<()> {
        frontend::copy_done(&mut self.connection.output);
        self.connection.result().await.map(drop)
    }
}

/// `None` for what doesn't concern the relay.
fn decode(mut data: &[u8]) -> Result<Option<Event>> {
    if data.try_get_u8()? == b'k' {
        return Ok(Some(Event::Progress(Lsn(data.try_get_u64()?))));
    }
    // Two positions and the time of sending.
    data.try_copy_to_slice(&mut [0; 24])?;
    Ok(match data.try_get_u8()? {
        b'B' => Some(Event::Begin(Header {
            lsn: Lsn(data.try_get_u64()?),
            time: data.try_get_i64()?,
            xid: data.try_get_u32()?,
        })),
        b'C' => {
            let (_flags, _lsn) = (data.try_get_u8()?, data.try_get_u64()?);
            Some(Event::Commit(Lsn(data.try_get_u64()?)))
        }
        b'M' => {
            let (is_transactional, _lsn) = (data.try_get_u8()? == 1, data.try_get_u64()?);
            // The prefix ends with a zero. The content's length follows, and the content.
            match data.strip_prefix(b"quorate\0\0\0\0\x10") {
                Some(mut content) if is_transactional && content.len() == 16 => Some(Event::Emitted(Id {
                    era: content.get_i64(),
                    xid: content.get_u64(),
                })),
                _ => None,
            }
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_messages_with_a_known_prefix_count() {
        let message = |prefix: &str| {
            [
                &b"w"[..],
                &[0; 24],
                b"M\x01",
                &[0; 8],
                prefix.as_bytes(),
                b"\0\0\0\0\x10",
                &[0; 15],
                b"\x07",
            ]
            .concat()
        };
        let data = message("quorate");
        assert_eq!(decode(&data), Ok(Some(Event::Emitted(Id { era: 0, xid: 7 }))));
        for end in 0..data.len() {
            assert!(!matches!(decode(&data[..end]), Ok(Some(_))), "{end}");
        }
        assert_eq!(decode(&message("quorate:x")), Ok(None));
    }
}
