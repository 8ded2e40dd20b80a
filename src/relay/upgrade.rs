//! Takes over from version 0.3, whose commands are messages in the WAL, behind a secret prefix.
//!
//! `setup` replaces the SQL functions and turns the position into a ledger, which ends the old relays. Until the slot has passed the last
//! message, the [`Converter`] copies each into the outbox, so that it takes the same way as any other command. These commits are era 0, and
//! their ids are the positions of their commit records. So the old position is that era's bound.
//!
//! The table `quorate.relays` has the names that still have an old relay. It exists until the [`Ending`].

mod position;

use std::fmt::Write;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::position::{History, Position};
use crate::commit::Message;
use crate::error::{Error, Result};
use crate::ledger::{Era, Id, Ledger};
use crate::postgres::connection::{Connection, literal};
use crate::postgres::outbox;
use crate::postgres::stream::Event;
use crate::queue::Queue;
use crate::wal::{Header, Lsn, Snapshot};
use crate::{Name, Relay};

/// Messages are inserted when their SQL has reached this size.
const INSERT_BYTES: usize = 1 << 20;
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(5);
const END: &str = "DROP TABLE IF EXISTS quorate.relays; DELETE FROM quorate.secret";

async fn has_old_table(postgres: &mut Connection) -> Result<bool> {
    Ok(postgres
        .query("SELECT to_regclass('quorate.relays') IS NOT NULL")
        .await?
        .is(0))
}

/// The names that nobody has taken over yet.
pub(crate) async fn old_names(postgres: &mut Connection) -> Result<Vec<String>> {
    if !has_old_table(postgres).await? {
        return Ok(Vec::new());
    }
    let rows = postgres.rows("SELECT name FROM quorate.relays").await?;
    Ok(rows.iter().map(|row| row.text(0).into()).collect())
}

pub(crate) async fn forget_old_name(postgres: &mut Connection, name: &Name) -> Result<()> {
    if has_old_table(postgres).await? {
        postgres
            .query(&format!("DELETE FROM quorate.relays WHERE name = '{name}'"))
            .await?;
    }
    Ok(())
}

/// An old schema that has no relay, as from a dump without data, has no messages either.
pub(crate) async fn end_if_unused(postgres: &mut Connection) -> Result<()> {
    if has_old_table(postgres).await?
        && old_names(postgres).await?.is_empty()
        && postgres.progress_of_all().await?.is_empty()
    {
        postgres.query(END).await?;
    }
    Ok(())
}

/// The prefix of old messages, as long as a slot may have some. Like the old `quorate.send`, this takes the first row.
pub(crate) async fn old_prefix(postgres: &mut Connection) -> Result<Option<String>> {
    if !has_old_table(postgres).await? {
        return Ok(None);
    }
    let row = postgres
        .query("SELECT prefix FROM quorate.secret LIMIT 1")
        .await?;
    // An empty one would match messages that anyone can write.
    Ok(Some(row.text(0))
        .filter(|prefix| !prefix.is_empty())
        .map(Into::into))
}

pub(crate) fn lost_slot(name: &Name) -> Error {
    Error::Gap(format!(
        "the replication slot '{name}' is lost, with the commands that version 0.3 had left in it"
    ))
}

/// The ledger for an old position, which was read after the slot's `confirmed`. Needs a connection for replication.
pub(crate) async fn ledger_of(
    replication: &mut Connection,
    confirmed: Lsn,
    stored: Option<&[u8]>,
    accepts_loss: bool,
) -> Result<Ledger> {
    let (history, stored) = (
        History::read(replication).await?,
        stored.and_then(Position::parse),
    );
    let own = match history.check(confirmed, stored) {
        Err(_) if accepts_loss => stored.filter(|stored| stored.system == history.system),
        checked => Some(checked?),
    };
    let era = own.map(|own| Era {
        below: own.lsn.min(history.end_of(own.timeline).unwrap_or_default()).0,
        newest: own.time,
        ..Era::default()
    });
    Ok(Ledger {
        eras: era.map(|era| (0, era)).into_iter().collect(),
        ..Ledger::default()
    })
}

/// Makes an old relay reconnect, so that its position stands still for a moment.
pub(crate) async fn interrupt_old_relay(postgres: &mut Connection, name: &Name) -> Result<()> {
    let sql = format!(
        "SELECT pg_terminate_backend(pid, 1000) FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid \
         WHERE slot_name = '{name}' AND pg_has_role(usesysid, 'USAGE')"
    );
    postgres.query(&sql).await.map(drop)
}

/// Whether this is a position of version 0.3.
pub(crate) fn is_position(stored: &[u8]) -> bool {
    Position::parse(stored).is_some()
}

/// Copies old messages into the outbox. A commit's rows are written in one transaction, and the same way each time.
pub(crate) struct Converter {
    postgres: Connection,
    /// How many messages of the current commit it has seen.
    count: u64,
    /// Their rows that aren't inserted yet.
    values: String,
    /// Set if the commit has called both versions of the functions.
    new_id: Option<Id>,
}

impl Converter {
    pub(crate) async fn new(relay: &Relay) -> Result<Converter> {
        let mut postgres = Connection::for_sql(&relay.url).await?;
        // After a crash, the slot has the messages again: it is confirmed only after a later commit that is on disk.
        postgres.query("SET synchronous_commit = off").await?;
        Ok(Converter {
            postgres,
            count: 0,
            values: String::new(),
            new_id: None,
        })
    }

    /// Takes an event of a transaction, and the id that it announces. Returns what to announce instead.
    pub(crate) async fn pass(
        &mut self,
        event: &Event,
        id: Option<Id>,
        header: Header,
        queue: &Mutex<Queue>,
    ) -> Result<[Option<Id>; 2]> {
        let old_id = Id {
            era: 0,
            xid: header.lsn.0,
        };
        match event {
            Event::Old(content) if !queue.lock().ledger().has(old_id) => {
                self.add(content.clone(), header).await?;
            }
            // A session never goes back to the old functions, so its messages come first.
            Event::Emitted(_) if self.count > 0 => self.new_id = self.new_id.or(id),
            Event::Commit(_) if self.count > 0 => {
                self.commit(header).await?;
                return Ok([Some(old_id), self.new_id.take()]);
            }
            _ => return Ok([id, None]),
        }
        Ok([None; 2])
    }

    async fn add(&mut self, content: Bytes, header: Header) -> Result<()> {
        if self.count == 0 {
            self.postgres.query("BEGIN").await?;
        }
        self.count += 1;
        // One that was too large to be read becomes a malformed row, which fails its commit.
        let (kind, database, size, words) = match decode(content.clone()) {
            Some(message) => {
                let word = |word| format!("decode('{}', 'base64')", BASE64_STANDARD.encode(word));
                let words: Vec<String> = message.words.iter().map(word).collect();
                (
                    char::from(content[0]),
                    message.database,
                    message.size(),
                    words.join(","),
                )
            }
            None => ('?', 0, 0, String::new()),
        };
        let _ = write!(
            self.values,
            ",(0, {}, '{}', timestamptz '2000-01-01 00:00+00' + interval '{} microseconds', {database}, {size}, '{kind}', ARRAY[{words}]::bytea[])",
            header.lsn.0,
            Lsn(self.count),
            header.time
        );
        if self.values.len() >= INSERT_BYTES {
            self.insert().await?;
        }
        Ok(())
    }

    async fn insert(&mut self) -> Result<()> {
        if let Some(values) = std::mem::take(&mut self.values).strip_prefix(',') {
            self.postgres
                .query(&format!(
                    "INSERT INTO quorate.outbox VALUES {values} ON CONFLICT DO NOTHING"
                ))
                .await?;
        }
        Ok(())
    }

    async fn commit(&mut self, header: Header) -> Result<()> {
        self.insert().await?;
        // Another name may have applied only the old part. It would take the rest for applied too, if that had the same id.
        if let Some(Id { era, xid }) = self.new_id
            && self.postgres.progress_of_all().await?.len() == 1
        {
            self.new_id = None;
            let begun = Instant::now();
            while !self
                .postgres
                .query("SELECT pg_current_snapshot()")
                .await?
                .get::<Snapshot>(0)?
                .shows(header.xid)
            {
                if begun.elapsed() > VISIBILITY_TIMEOUT {
                    return Err(Error::Temporary(format!(
                        "transaction {xid} waits for a synchronous standby"
                    )));
                }
                sleep(Duration::from_millis(10)).await;
            }
            // With one id, both parts are applied at once.
            let sql = format!(
                "UPDATE quorate.outbox SET era = 0, xid = {} WHERE era = {era} AND xid = {xid}",
                header.lsn.0
            );
            self.postgres.query(&sql).await?;
        }
        self.count = 0;
        self.postgres.query("COMMIT").await.map(drop)
    }
}

/// The kind, the database, the number of words, and the words.
fn decode(mut content: Bytes) -> Option<Message> {
    let kind = content.try_get_u8().ok()?;
    outbox::message(
        &[kind],
        content.try_get_u32().ok()?,
        content.try_get_u32().ok()?,
        content,
    )
}

/// The steps after which no slot can have an old message.
#[derive(Default)]
pub(crate) enum Ending {
    #[default]
    Start,
    /// A transaction that has begun before the upgrade may still run the old functions. These are the virtual ids of all that may have.
    Transactions(String),
    /// All slots must get here.
    Slots(Lsn),
}

impl Ending {
    /// Returns true when the old messages count no longer.
    pub(crate) async fn step(&mut self, postgres: &mut Connection) -> Result<bool> {
        match self {
            Ending::Start => {
                let sql = "SELECT ARRAY(SELECT virtualxid FROM pg_locks JOIN pg_stat_activity USING (pid) \
                    WHERE locktype = 'virtualxid' AND datname = current_database() AND pid <> pg_backend_pid())";
                *self = Ending::Transactions(literal(postgres.query(sql).await?.text(0)));
            }
            Ending::Transactions(ids) => {
                // Those that were prepared have no process, but keep their locks.
                let sql = format!(
                    "SELECT count(*) = 0 FROM pg_locks WHERE virtualxid = ANY({ids}) OR pid IS NULL AND relation = 'quorate.secret'::regclass"
                );
                if postgres.query(&sql).await?.is(0) {
                    *self = Ending::Slots(postgres.flush_wal().await?);
                }
            }
            Ending::Slots(lsn) => {
                let sql = format!(
                    "SELECT bool_and(ledger IS NOT NULL AND (confirmed_flush_lsn >= '{lsn}') IS TRUE) \
                     FROM quorate.progress LEFT JOIN pg_replication_slots ON slot_name = name"
                );
                if postgres.query(&sql).await?.is(0) {
                    postgres.query(END).await?;
                    tracing::info!("all commands of version 0.3 are applied, and its secret is deleted");
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
