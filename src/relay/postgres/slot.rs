//! Asks PostgreSQL about the installation, the slot and the WAL.

use super::connection::Connection;
use crate::Name;
use crate::error::{Error, Result};
use crate::position::{History, Lsn, Timestamp};
use crate::queue::Snapshot;

/// A slot and its server at one moment.
pub(crate) struct Slot {
    /// The process that streams it.
    pub holder: Option<u32>,
    pub confirmed: Lsn,
    /// The oldest WAL that it keeps.
    pub restart: Lsn,
    pub wal_end: Lsn,
    pub now: Timestamp,
    /// Whether `synchronous_standby_names` matches the relay.
    pub is_synchronous: bool,
}

fn matches_standby(setting: &str, application: &str) -> bool {
    setting.contains('*') || setting.to_lowercase().contains(&application.to_lowercase())
}

impl Connection {
    pub(crate) async fn has_schema(&mut self) -> Result<bool> {
        Ok(self
            .query("SELECT to_regclass('quorate.relays') IS NOT NULL")
            .await?
            .is(0))
    }

    pub(crate) async fn is_installed(&mut self, name: &Name) -> Result<bool> {
        let sql = format!("SELECT true FROM quorate.relays WHERE name = '{name}'");
        Ok(self.has_schema().await? && self.query(&sql).await?.is(0))
    }

    pub(crate) async fn require_installed(&mut self, name: &Name) -> Result<()> {
        if self.query("SELECT pg_is_in_recovery()").await?.is(0) {
            return Err(Error::Refused(format!(
                "PostgreSQL at {} is a standby. Name the primary in the URL",
                self.address
            )));
        }
        if self.is_installed(name).await? {
            return Ok(());
        }
        Err(Error::Fatal(format!(
            "the relay '{name}' is not installed in this database at {}. Run `quorate relay install` with the same options",
            self.address
        )))
    }

    /// Whether the slot exists, even if it is invalidated. Fails if the name is taken by one that can't be the relay's.
    pub(crate) async fn has_slot(&mut self, name: &Name) -> Result<bool> {
        let sql = format!(
            "SELECT true, database = current_database() AND plugin = 'pgoutput' FROM pg_replication_slots WHERE slot_name = '{name}'"
        );
        let row = self.query(&sql).await?;
        if row.is(0) && !row.is(1) {
            return Err(Error::Fatal(format!(
                "the slot '{name}' at {} belongs to another database or program. Choose another --name",
                self.address
            )));
        }
        Ok(row.is(0))
    }

    /// [`Error::Gap`] if the slot is lost.
    pub(crate) async fn slot(&mut self, name: &Name) -> Result<Slot> {
        let sql = format!(
            "SELECT true, wal_status = 'lost', coalesce(active_pid, 0), confirmed_flush_lsn, restart_lsn, pg_current_wal_flush_lsn(), \
             (extract(epoch FROM clock_timestamp() - '2000-01-01 00:00+00') * 1000000)::bigint, \
             current_setting('synchronous_standby_names'), current_setting('application_name') \
             FROM pg_replication_slots WHERE slot_name = '{name}' AND database = current_database()"
        );
        let row = self.query(&sql).await?;
        let is = |what: &str| format!("the replication slot '{name}' at {} is {what}", self.address);
        if !row.is(0) {
            return Err(Error::Gap(is(
                "lost: it was dropped, or hasn't survived a failover, restore or upgrade",
            )));
        } else if row.is(1) {
            return Err(Error::Gap(is(
                "lost: PostgreSQL has invalidated it, usually because of max_slot_wal_keep_size",
            )));
        } else if row.text(3).is_empty() {
            return Err(Error::Temporary(is(
                "being created, which waits for all open transactions",
            )));
        }
        Ok(Slot {
            holder: Some(row.get(2)?).filter(|pid| *pid != 0),
            confirmed: row.get(3)?,
            restart: row.get(4)?,
            wal_end: row.get(5)?,
            now: row.get(6)?,
            is_synchronous: matches_standby(row.text(7), row.text(8)),
        })
    }

    /// Needs a connection for replication.
    pub(crate) async fn history(&mut self) -> Result<History> {
        let row = self.query("IDENTIFY_SYSTEM").await?;
        let timeline = row.get(1)?;
        let mut ends = vec![(timeline, row.get(2)?)];
        if timeline > 1 {
            let file = self.query(&format!("TIMELINE_HISTORY {timeline}")).await?;
            // The other lines are empty or comments.
            ends.extend(file.text(1).lines().filter_map(|line| {
                let mut words = line.split_whitespace();
                Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
            }));
        }
        Ok(History {
            system: row.get(0)?,
            timeline,
            ends,
        })
    }

    pub(crate) async fn snapshot(&mut self) -> Result<Snapshot> {
        let row = self.query("SELECT pg_current_snapshot()").await?;
        Snapshot::parse(row.text(0)).ok_or_else(|| Error::protocol("a malformed snapshot"))
    }
}
