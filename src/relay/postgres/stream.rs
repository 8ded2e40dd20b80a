//! Streams a slot with version 1 of `pgoutput`. The publication is empty, so no rows arrive, only messages.

use bytes::{Buf, BufMut, Bytes};
use postgres_protocol::message::{backend, frontend};

use super::connection::Connection;
use crate::Relay;
use crate::commit::{Event, Header, Kind, Message};
use crate::error::{Error, Result};
use crate::position::Lsn;

pub(crate) struct Stream {
    connection: Connection,
    /// The secret prefix of the messages from `quorate.send`.
    pub prefix: String,
    /// The process in PostgreSQL that holds the slot for this stream.
    pub pid: u32,
}

impl Stream {
    /// Takes the slot, and begins at its confirmed position.
    pub(crate) async fn start(relay: &Relay) -> Result<Stream> {
        let mut connection = Connection::for_replication(&relay.url).await?;
        let row = connection
            .query("SELECT prefix, pg_backend_pid() FROM quorate.secret")
            .await?;
        let options = "proto_version '1', publication_names 'quorate', messages 'true'";
        connection
            .query(&format!(
                "START_REPLICATION SLOT \"{}\" LOGICAL 0/0 ({options})",
                relay.name
            ))
            .await?;
        Ok(Stream {
            connection,
            prefix: row.get(0)?,
            pid: row.get(1)?,
        })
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
            if let Some(event) = decode(body.data(), &self.prefix)? {
                return Ok(event);
            }
        }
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
fn decode(mut data: &[u8], prefix: &str) -> Result<Option<Event>> {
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
            match data.strip_prefix(prefix.as_bytes()) {
                // The prefix ends with a zero, and the content's length follows.
                Some([0, _, _, _, _, content @ ..]) if is_transactional => {
                    Some(message(content).map_or(Event::Oversized, Event::Message))
                }
                _ => None,
            }
        }
        _ => None,
    })
}

/// Decodes what `quorate.send` has encoded. `None` if the connection has cut it.
fn message(content: &[u8]) -> Option<Message> {
    // A copy, since a slice would keep the whole input buffer alive.
    let mut content = Bytes::copy_from_slice(content);
    let kind = match content.try_get_u8().ok()? {
        b'c' => Kind::Command,
        b'i' => Kind::Invalidation,
        b'r' => Kind::Receipt,
        _ => return None,
    };
    let (database, count) = (content.try_get_u32().ok()?, content.try_get_u32().ok()?);
    if !(1..=quorate_base::limits::COMMAND_ARGS_MAX).contains(&(count as usize)) {
        return None;
    }
    let word = |_| {
        let length = content.try_get_u32().ok()? as usize;
        (length <= content.len()).then(|| content.split_to(length))
    };
    Some(Message {
        kind,
        database,
        words: (0..count).map(word).collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_message_with_the_secret_prefix_is_a_command() {
        let content = b"c\0\0\0\x03\0\0\0\x02\0\0\0\x03DEL\0\0\0\x01k";
        let data = [
            &b"w"[..],
            &[0; 24],
            b"M\x01",
            &[0; 8],
            b"secret\0\0\0\0\x15",
            content,
        ]
        .concat();
        let expected = Message {
            kind: Kind::Command,
            database: 3,
            words: vec!["DEL".into(), "k".into()],
        };
        assert_eq!(decode(&data, "secret"), Ok(Some(Event::Message(expected))));
        assert_eq!(decode(&data, "secre"), Ok(None));
        for end in 0..data.len() {
            assert!(
                !matches!(decode(&data[..end], "secret"), Ok(Some(Event::Message(_)))),
                "{end}"
            );
        }
    }
}
