//! Looks at the replication slot, and creates it.

use std::time::Duration;

use super::connection::Connection;
use crate::Name;
use crate::error::{Error, Result};
use crate::wal::{Lsn, Timestamp};

/// pgoutput needs a publication, which must be older than the slot. It stays empty. Version 0.3 has called it `quorate`.
pub(super) const PUBLICATION: &str =
    "SELECT pubname FROM pg_publication WHERE pubname ~ '^quorate(_relay_[0-9]+)?$' ORDER BY oid LIMIT 1";

/// A slot and its server at one moment.
pub(crate) struct Slot {
    /// The process that streams it.
    pub holder: Option<u32>,
    pub confirmed: Lsn,
    /// The oldest WAL that it keeps.
    pub restart: Lsn,
    pub wal_end: Lsn,
    pub now: Timestamp,
    /// Whether `synchronous_standby_names` matches the relay. Then the relay confirms by SQL and not on its stream, so that commits don't
    /// wait for it (`session.rs`).
    pub is_synchronous: bool,
}

/// Errs towards true, which is safe: confirming by SQL works for any relay.
fn matches_standby(setting: &str, application: &str) -> bool {
    setting.contains('*') || setting.to_lowercase().contains(&application.to_lowercase())
}

impl Connection {
    /// Whether the slot can be the relay's, if there is one of this name.
    pub(crate) async fn owns_slot(&mut self, name: &Name) -> Result<Option<bool>> {
        let sql = format!(
            "SELECT true, database = current_database() AND plugin = 'pgoutput' FROM pg_replication_slots WHERE slot_name = '{name}'"
        );
        let row = self.query(&sql).await?;
        Ok(row.is(0).then(|| row.is(1)))
    }

    /// Whether the slot exists, even if it is unusable. Fails if the name is taken by one that can't be the relay's.
    pub(crate) async fn has_slot(&mut self, name: &Name) -> Result<bool> {
        match self.owns_slot(name).await? {
            Some(false) => Err(Error::Refused(format!(
                "the slot '{name}' at {} belongs to another database or program. Choose another --name, and in a copy of that database, \
                 uninstall this one. If this database replaces that one, stop its relays and run SELECT pg_drop_replication_slot('{name}')",
                self.address
            ))),
            owns => Ok(owns.is_some()),
        }
    }

    /// `None` if it is missing, invalidated or being created, or has lost its publication.
    pub(crate) async fn slot(&mut self, name: &Name) -> Result<Option<Slot>> {
        let sql = format!(
            "SELECT true, coalesce(active_pid, 0), confirmed_flush_lsn, restart_lsn, pg_current_wal_flush_lsn(), {}, \
             current_setting('synchronous_standby_names'), current_setting('application_name') \
             FROM pg_replication_slots WHERE slot_name = '{name}' AND database = current_database() AND plugin = 'pgoutput' \
             AND wal_status <> 'lost' AND confirmed_flush_lsn IS NOT NULL AND EXISTS ({PUBLICATION})",
            timestamp("clock_timestamp()")
        );
        let row = self.query(&sql).await?;
        if !row.is(0) {
            return Ok(None);
        }
        Ok(Some(Slot {
            holder: Some(row.get(1)?).filter(|pid| *pid != 0),
            confirmed: row.get(2)?,
            restart: row.get(3)?,
            wal_end: row.get(4)?,
            now: row.get(5)?,
            is_synchronous: matches_standby(row.text(6), row.text(7)),
        }))
    }

    /// Creates the slot, and drops an unusable one first. Creation waits for all open transactions. The caller has the administration lock.
    pub(crate) async fn create_slot(&mut self, name: &Name) -> Result<()> {
        // A new slot doesn't announce older commits. This flag makes the relay apply those from the outbox before it streams
        // (`recovery::catch_up`). It is set first, so that a crash can't leave a new slot without it.
        self.query(&format!(
            "UPDATE quorate.progress SET is_slot_new = true WHERE name = '{name}'"
        ))
        .await?;
        self.drop_slot(name).await?;
        if self.rows(PUBLICATION).await?.is_empty() {
            // A restore may be about to create the dump's, and would fail if this one had the same name.
            self.query(&format!(
                "CREATE PUBLICATION quorate_relay_{}",
                quorate_host::random_u64() as u32
            ))
            .await?;
        }
        // Standbys copy only slots with this flag.
        let has_failover = self
            .query("SELECT current_setting('server_version_num')::int >= 170000")
            .await?
            .is(0);
        let failover = if has_failover { ", failover => true" } else { "" };
        self.query(&format!(
            "SELECT pg_create_logical_replication_slot('{name}', 'pgoutput'{failover})"
        ))
        .await
        .map(drop)
    }

    pub(crate) async fn require_free_slot(&mut self, name: &Name) -> Result<()> {
        let sql = format!("SELECT active, active_pid FROM pg_replication_slots WHERE slot_name = '{name}'");
        let holder = self.query(&sql).await?;
        if holder.is(0) {
            return Err(Error::Temporary(format!(
                "the slot '{name}' is in use by PostgreSQL's process {}. Stop all relays first",
                holder.text(1)
            )));
        }
        Ok(())
    }

    pub(crate) async fn drop_slot(&mut self, name: &Name) -> Result<()> {
        if self.has_slot(name).await? {
            self.require_free_slot(name).await?;
            self.query(&format!("SELECT pg_drop_replication_slot('{name}')"))
                .await?;
        }
        Ok(())
    }

    /// Keeps installations and the creation of slots from running at the same time, until this connection closes. The lock's number is
    /// "quorate" in ASCII.
    pub(crate) async fn lock_administration(&mut self, limit: Duration) -> Result<()> {
        // PostgreSQL gives up a little earlier, so that nothing happens after an error.
        self.timeout = limit + Duration::from_secs(5);
        self.query(&format!(
            "SET lock_timeout = 0; SET statement_timeout = {}",
            limit.as_millis()
        ))
        .await?;
        self.query("SELECT pg_advisory_lock(x'71756f72617465'::bigint)")
            .await
            .map(drop)
    }
}

/// The SQL for a `timestamptz` as a [`Timestamp`].
pub(super) fn timestamp(time: &str) -> String {
    format!("(extract(epoch FROM {time} - '2000-01-01 00:00+00') * 1000000)::bigint")
}
