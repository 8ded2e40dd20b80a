//! Reads, searches and deletes the rows of the outbox.

use std::fmt::Write;
use std::time::Duration;

use bytes::Buf;
use quorate_base::limits::{COMMAND_ARGS_MAX, TXN_MEMORY_BYTES_MAX};
use tokio::time::Instant;

use super::connection::{Connection, Row, array, literal};
use super::slot::timestamp;
use crate::Name;
use crate::commit::{Entry, Kind, Message};
use crate::error::Result;
use crate::ledger::{Census, Id, Ledger, Question};
use crate::queue::Page;
use crate::wal::{Lsn, Snapshot, Timestamp};

const PAGE_ROWS: usize = 8000;
/// A page ends with the row that reaches this.
const PAGE_BYTES: usize = 4 << 20;
const FOUND_MAX: usize = 100_000;
const SCAN_TIMEOUT_MAX: Duration = Duration::from_secs(600);
const SCAN_TIMEOUT_RESET_AFTER: Duration = Duration::from_secs(3600);

/// The time limit of queries whose work grows with the outbox. A fixed one would either notice a hanging server late, or never let a large
/// query finish. So it doubles each time that it is reached.
#[derive(Default)]
pub(crate) struct ScanTimeout(Option<(Duration, Instant)>);

/// Which commits a search is for.
pub(crate) enum Scope<'a> {
    /// All, for lack of a slot.
    All,
    /// Those that a new slot, which begins here, may not know.
    Before(Lsn),
    /// Those that had ended at this time, which the slot has passed.
    Ended(&'a Snapshot),
}

pub(crate) struct Search<'a> {
    pub scope: Scope<'a>,
    pub ledger: &'a Ledger,
    /// The ledgers that all names have noted. What they have is found too, so that it is deleted.
    pub noted: &'a [Ledger],
    pub takes_skipped: bool,
}

pub(crate) struct Outbox<'a> {
    pub postgres: &'a mut Connection,
    pub scan_timeout: &'a mut ScanTimeout,
    pub name: &'a Name,
}

/// The SQL for [`Ledger::has`].
pub(crate) fn is_in(ledger: &Ledger) -> String {
    let eras = ledger.eras.iter().map(|(era, known)| {
        format!(
            " OR era = {era} AND xid < {} AND xid <> ALL({})",
            known.below,
            array(&known.except)
        )
    });
    format!("(false{})", eras.collect::<String>())
}

/// The SQL for a table with the columns `era` and `xid`.
fn table_of(ids: &[Id]) -> String {
    format!(
        "unnest({}, {})",
        array(ids.iter().map(|id| id.era)),
        array(ids.iter().map(|id| id.xid))
    )
}

fn id_of(row: &Row) -> Result<Id> {
    Ok(Id {
        era: row.get(0)?,
        xid: row.get(1)?,
    })
}

/// Decodes a row, whose words are in the binary form of an array: a header, and then each word behind its length.
fn message_of(row: &Row) -> Option<Message> {
    let mut words = row.bytes(6);
    // The dimensions, flags, the type, the length and the first index.
    let [Ok(1), _, _, Ok(count), Ok(_)] = [(); 5].map(|()| words.try_get_u32()) else {
        return None;
    };
    let word = |_| {
        let length = words.try_get_u32().ok()? as usize;
        (length <= words.len()).then(|| words.split_to(length))
    };
    (1..=COMMAND_ARGS_MAX).contains(&(count as usize)).then_some(())?;
    Some(Message {
        kind: Kind::of(&row.bytes(5))?,
        database: row.bytes(4).try_get_u32().ok()?,
        words: (0..count).map(word).collect::<Option<_>>()?,
    })
}

impl Outbox<'_> {
    async fn scan(&mut self, sql: &str) -> Result<Vec<Row>> {
        let (usual, begun) = (self.postgres.timeout, Instant::now());
        let raised = self
            .scan_timeout
            .0
            .filter(|(_, since)| since.elapsed() < SCAN_TIMEOUT_RESET_AFTER);
        let limit = raised.map_or(usual, |(limit, _)| limit);
        self.postgres.timeout = limit;
        let rows = self.postgres.rows(sql).await;
        self.postgres.timeout = usual;
        if begun.elapsed() >= limit {
            self.scan_timeout.0 = Some((SCAN_TIMEOUT_MAX.min(limit * 2), Instant::now()));
        }
        rows
    }

    /// The first rows of these commits, for the first one only those behind `after`.
    pub(crate) async fn page(&mut self, ids: &[Id], after: Lsn) -> Result<Page> {
        // Each statement has a snapshot of its own, so the cursor sees at least what the first one shows.
        let sql = format!(
            "SELECT pg_current_snapshot(), quorate.era();
            DECLARE page BINARY CURSOR FOR
            SELECT at - 1, size, lsn, emitted_at, database, kind, CASE WHEN size < {TXN_MEMORY_BYTES_MAX} THEN words END FROM (
                SELECT *, sum(size) OVER (ORDER BY at, lsn) - size AS before FROM (
                    SELECT at, found.* FROM {} WITH ORDINALITY wanted (era, xid, at), LATERAL (
                        SELECT * FROM quorate.outbox
                        WHERE era = wanted.era AND xid = wanted.xid AND lsn > CASE at WHEN 1 THEN '{after}'::pg_lsn ELSE '0/0' END
                        ORDER BY lsn LIMIT {PAGE_ROWS}
                    ) found ORDER BY at, lsn LIMIT {PAGE_ROWS}
                ) first
            ) summed WHERE before < {PAGE_BYTES} ORDER BY at, lsn;
            FETCH ALL page",
            table_of(ids)
        );
        let mut rows = self.scan(&sql).await?.into_iter();
        let head = rows.next().unwrap_or_default();
        let (mut entries, mut size) = (Vec::new(), 0);
        for row in rows {
            size += row.bytes(1).try_get_u32()? as usize;
            let entry = Entry {
                lsn: Lsn(row.bytes(2).try_get_u64()?),
                time: row.bytes(3).try_get_i64()?,
                message: message_of(&row),
            };
            entries.push((row.bytes(0).try_get_u64()? as usize, entry));
        }
        Ok(Page {
            snapshot: head.get(0)?,
            era: head.get(1)?,
            is_full: entries.len() == PAGE_ROWS || size >= PAGE_BYTES,
            entries,
        })
    }

    /// Must come after the page with the commits that are about to be applied.
    pub(crate) async fn census(&mut self, questions: &[Question]) -> Result<Census> {
        let mut sql = format!(
            "SELECT era, xid, true FROM quorate.skipped WHERE relay = '{}'",
            self.name
        );
        for Question { era, range, others } in questions {
            // The recursion visits one row of each commit. A prepared transaction can run on in a later era, so all that run count.
            let first = format!(
                "SELECT xid FROM quorate.outbox WHERE era = {era} AND xid < {} AND xid",
                range.end
            );
            let _ = write!(sql,
                "; WITH RECURSIVE walk (id) AS (
                    ({first} >= {} ORDER BY xid LIMIT 1) UNION ALL SELECT xid FROM walk, LATERAL ({first} > id ORDER BY xid LIMIT 1) next
                )
                SELECT {era}, id FROM walk
                UNION ALL SELECT {era}, xid FROM unnest({}) id, LATERAL (SELECT xid FROM quorate.outbox WHERE era = {era} AND xid = id LIMIT 1) one
                UNION ALL SELECT {era}, pg_snapshot_xip(pg_current_snapshot())::text::bigint",
                range.start,
                array(others)
            );
        }
        let mut census = Census::default();
        for row in self.scan(&sql).await? {
            if row.is(2) {
                &mut census.skipped
            } else {
                &mut census.open
            }
            .insert(id_of(&row)?);
        }
        if questions.iter().any(Question::is_new) {
            let sql = "WITH RECURSIVE walk (id) AS (
                    SELECT min(era) FROM quorate.outbox UNION ALL SELECT (SELECT min(era) FROM quorate.outbox WHERE era > id) FROM walk WHERE id IS NOT NULL
                ) SELECT coalesce(id, quorate.era()) FROM walk";
            census.eras = Some(
                self.scan(sql)
                    .await?
                    .iter()
                    .map(|row| row.get(0))
                    .collect::<Result<_>>()?,
            );
        }
        Ok(census)
    }

    /// The first commits that wait, each with the time of its first row. They are in the order of their last rows, so one that has ended
    /// before another's last `emit` comes before that.
    pub(crate) async fn search(&mut self, search: Search<'_>) -> Result<Vec<(Id, Timestamp)>> {
        let (is_in_scope, is_loading) = match search.scope {
            Scope::All => ("true".into(), "false".into()),
            Scope::Before(lsn) => (
                format!("era <> quorate.era() OR max(lsn) < '{lsn}'"),
                "false".into(),
            ),
            Scope::Ended(Snapshot { xmax, running }) => (
                format!(
                    "xid <> ALL({}) AND (era <> quorate.era() OR xid < {xmax})",
                    array(running)
                ),
                // A dump of INSERT statements has no transactions. While new rows of other eras appear, their commits may be incomplete.
                format!(
                    "era <> quorate.era() AND bool_or(age(xmin) BETWEEN 0 AND age('{}'::xid))",
                    *xmax as u32
                ),
            ),
        };
        let is_applied = is_in(search.ledger);
        let is_noted: Vec<String> = search.noted.iter().map(is_in).collect();
        let sql = format!(
            "SELECT era, xid, {}, bool_or(is_loading) OVER () FROM (
                SELECT era, xid, min(emitted_at) AS began, max(lsn) AS last, {is_loading} AS is_loading FROM quorate.outbox
                WHERE CASE WHEN {is_applied} THEN {}
                    ELSE {} OR (era, xid) NOT IN (SELECT era, xid FROM quorate.skipped WHERE relay = '{}') END
                GROUP BY era, xid HAVING {is_in_scope}
            ) commits ORDER BY era = quorate.era(), min(began) OVER (PARTITION BY era), era, last, xid LIMIT {FOUND_MAX}",
            timestamp("began"),
            is_noted.join(" AND "),
            search.takes_skipped,
            self.name,
        );
        let rows = self.scan(&sql).await?;
        if rows.first().is_none_or(|row| row.is(3)) {
            return Ok(Vec::new());
        }
        // With synchronous_commit = off, a commit is visible before it is on disk. This later commit puts it there.
        self.postgres
            .query("SELECT pg_logical_emit_message(true, 'quorate', '')")
            .await?;
        rows.iter().map(|row| Ok((id_of(row)?, row.get(2)?))).collect()
    }

    /// Deletes commits, each at once.
    pub(crate) async fn delete(&mut self, ids: &[Id]) -> Result<()> {
        let ids = table_of(ids);
        let sql = format!(
            "WITH done AS (SELECT * FROM {ids} done (era, xid)),
                marks AS (DELETE FROM quorate.skipped WHERE (era, xid) IN (TABLE done))
            DELETE FROM quorate.outbox WHERE ctid = ANY(ARRAY(
                SELECT place FROM done, LATERAL (SELECT ctid AS place FROM quorate.outbox WHERE era = done.era AND xid = done.xid OFFSET 0) one
            ))"
        );
        self.scan(&sql).await.map(drop)
    }

    /// Makes the relay pass over a commit.
    pub(crate) async fn skip(&mut self, Id { era, xid }: Id, reason: &str) -> Result<()> {
        let (name, reason) = (self.name, literal(reason));
        let sql = format!(
            "INSERT INTO quorate.skipped VALUES ('{name}', {era}, {xid}, {reason}) ON CONFLICT DO NOTHING"
        );
        self.postgres.query(&sql).await.map(drop)
    }
}

impl Connection {
    /// Its bytes on disk, and how many commits this name has skipped.
    pub(crate) async fn measure_outbox(&mut self, name: &Name) -> Result<(u64, u64)> {
        let sql = format!(
            "SELECT pg_total_relation_size('quorate.outbox'), count(*) FROM quorate.skipped WHERE relay = '{name}'"
        );
        let row = self.query(&sql).await?;
        Ok((row.get(0)?, row.get(1)?))
    }
}
