//! Installs, resumes and uninstalls a relay. Each of them can be interrupted and run again, and returns a text for the user.

use std::time::Duration;

use quorate_client::Client;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::commit::{Event, Header};
use crate::error::{Error, Result};
use crate::position::{Lsn, Position};
use crate::postgres::connection::Connection;
use crate::postgres::stream::Stream;
use crate::{Relay, requirements};

/// A new slot waits for all open transactions. PostgreSQL gives up a little earlier, so that nothing happens after an error.
const TIMEOUT: Duration = Duration::from_secs(65);
/// Replaces the timeouts of the role or database, which would end that wait. `transaction_timeout` is new in PostgreSQL 17.
///
/// The lock keeps these commands from running at the same time. Its number is "quorate" in ASCII.
const BEGIN: &str = "SET statement_timeout = '60s'; \
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('lock_timeout', 'transaction_timeout'); \
    SELECT pg_advisory_lock(x'71756f72617465'::bigint)";

impl Relay {
    async fn administer(&self) -> Result<Connection> {
        let mut postgres = Connection::for_sql(&self.url).await?;
        postgres.timeout = TIMEOUT;
        postgres.query(BEGIN).await?;
        Ok(postgres)
    }

    /// Creates the schema, the slot and the first position, and lets these roles emit.
    pub async fn install(&self, client: Client, allow: &[String]) -> Result<String> {
        let (name, cluster) = (&self.name, Cluster::new(client, &self.name));
        let mut postgres = self.administer().await?;
        let has_slot = postgres.has_slot(name).await?;
        requirements::check(&mut postgres, has_slot).await?;
        let mut replication = Connection::for_replication(&self.url).await?;
        let (is_new, has_position) = (
            !postgres.is_installed(name).await?,
            cluster.position().await?.is_some(),
        );
        // The order is schema, slot, position. So an interrupted installation leaves none of them without those before it.
        if is_new && (has_slot && !postgres.has_schema().await? || has_position && !has_slot) {
            return Err(Error::Fatal(format!(
                "a slot or position named '{name}' exists already, from another PostgreSQL system or an earlier \
                 installation. Choose another --name, or remove it with `quorate relay uninstall`"
            )));
        }
        postgres
            .query(concat!("BEGIN;", include_str!("install.sql")))
            .await?;
        for role in allow {
            postgres.query_with("SELECT quorate.allow($1)", role).await?;
        }
        postgres.query("COMMIT").await?;
        if is_new && !has_slot {
            self.create_slot(&mut postgres).await?;
        }
        let slot = postgres.slot(name).await?;
        let stored = cluster.position().await?;
        let history = replication.history().await?;
        if is_new && stored.is_none() {
            cluster
                .replace(None, Some(history.at(slot.confirmed, slot.now)))
                .await?;
        } else {
            history.check(slot.confirmed, stored)?;
        }
        // From now on, a missing slot or position is a loss.
        postgres
            .query_with(
                "INSERT INTO quorate.relays VALUES ($1) ON CONFLICT DO NOTHING",
                &name.0,
            )
            .await?;
        if postgres
            .query("SELECT count(*) > 1 FROM quorate.relays")
            .await?
            .is(0)
        {
            tracing::warn!(
                "this database has relays with other names, too (table quorate.relays). Each name gets all commands, so each \
                 needs its own cluster"
            );
        }
        Ok(format!(
            "the relay '{name}' is installed. Run `quorate relay` with the same URL: PostgreSQL keeps its WAL until then"
        ))
    }

    async fn create_slot(&self, postgres: &mut Connection) -> Result<()> {
        tracing::info!("creating the slot, which waits up to a minute for open transactions to end");
        let has_failover = "SELECT current_setting('server_version_num')::int >= 170000";
        // Standbys copy only slots with this flag. A copy that doesn't fit the position is a gap, like any other slot.
        let sql = if postgres.query(has_failover).await?.is(0) {
            "SELECT pg_create_logical_replication_slot($1, 'pgoutput', failover => true)"
        } else {
            "SELECT pg_create_logical_replication_slot($1, 'pgoutput')"
        };
        postgres.query_with(sql, &self.name.0).await.map(drop)
    }

    async fn drop_slot(&self, postgres: &mut Connection) -> Result<()> {
        let name = &self.name;
        if postgres.has_slot(name).await? {
            let holder = "SELECT active, active_pid FROM pg_replication_slots WHERE slot_name = $1";
            let holder = postgres.query_with(holder, &name.0).await?;
            if holder.is(0) {
                return Err(Error::Fatal(format!(
                    "the slot '{name}' is in use by PostgreSQL's process {}. Stop all relays first",
                    holder.text(1)
                )));
            }
            postgres
                .query_with("SELECT pg_drop_replication_slot($1)", &name.0)
                .await?;
        }
        Ok(())
    }

    /// Accepts the loss after an [`Error::Gap`], and continues with the oldest commit that is available and not applied.
    pub async fn resume(&self, client: Client) -> Result<String> {
        let (name, cluster) = (&self.name, Cluster::new(client, &self.name));
        let mut postgres = self.administer().await?;
        postgres.require_installed(name).await?;
        let slot = match postgres.slot(name).await {
            Err(Error::Gap(_)) => {
                self.drop_slot(&mut postgres).await?;
                requirements::check(&mut postgres, false).await?;
                // Without a position, the loss stays visible if this is interrupted.
                cluster.replace(cluster.position().await?, None).await?;
                self.create_slot(&mut postgres).await?;
                postgres.slot(name).await?
            }
            slot => slot?,
        };
        let stored = cluster.position().await?;
        let history = Connection::for_replication(&self.url).await?.history().await?;
        let checked = history.check(slot.confirmed, stored);
        let lsn = match stored {
            // The relay that runs checks the rest.
            Some(stored) if checked.is_ok() && slot.holder.is_some() => stored.lsn,
            Some(stored) if stored.system == history.system && stored.lsn > slot.confirmed => {
                let end = history.end_of(stored.timeline).unwrap_or(slot.wal_end);
                self.first_unapplied(stored, end.min(stored.lsn))
                    .await?
                    .max(slot.confirmed)
            }
            _ => slot.confirmed,
        };
        if checked.is_ok_and(|stored| stored.lsn == lsn) {
            return Ok(format!("the relay '{name}' has no gap; nothing was changed"));
        }
        cluster.replace(stored, Some(history.at(lsn, slot.now))).await?;
        Ok(format!(
            "the relay '{name}' continues at {lsn}. Start it again.\nCache keys may be stale: delete those of the view \
             quorate.rules, or flush the cache's database. Compare queues with their tables, since emitted commands may be lost."
        ))
    }

    /// Where the WAL of a restored PostgreSQL departs from what the cluster has applied, or else `end`.
    async fn first_unapplied(&self, stored: Position, end: Lsn) -> Result<Lsn> {
        let mut stream = Stream::start(self).await?;
        let (mut header, mut heard, mut report_at) = (Header::default(), Instant::now(), Instant::now());
        let found = loop {
            if Instant::now() >= report_at {
                stream.report(None).await?;
                report_at = Instant::now() + Duration::from_secs(1);
            }
            let event = match timeout_at(report_at, stream.next()).await {
                Ok(event) => event?,
                Err(_) if heard.elapsed() < TIMEOUT => continue,
                Err(_) => {
                    return Err(Error::Temporary(
                        "PostgreSQL has stopped sending its WAL. Try again".into(),
                    ));
                }
            };
            heard = Instant::now();
            match event {
                Event::Begin(next) => header = next,
                Event::Message(_) | Event::Oversized if header.time > stored.time => {
                    break header.lsn.min(end);
                }
                Event::Commit(lsn) | Event::Progress(lsn) if lsn >= end => break end,
                _ => {}
            }
        };
        stream.stop().await?;
        Ok(found)
    }

    /// Removes the slot and the position, and the schema with the database's last relay. Dead letters stay.
    pub async fn uninstall(&self, client: Client) -> Result<String> {
        let (name, cluster) = (&self.name, Cluster::new(client, &self.name));
        let mut postgres = self.administer().await?;
        let (stored, has_schema) = (cluster.position().await?, postgres.has_schema().await?);
        let system = Connection::for_replication(&self.url)
            .await?
            .history()
            .await?
            .system;
        self.drop_slot(&mut postgres).await?;
        if stored.is_some_and(|stored| stored.system != system) {
            tracing::warn!(
                "the key {} stays, since it is from another PostgreSQL system. Delete it if that system is gone",
                name.position_key()
            );
        } else {
            cluster.replace(stored, None).await?;
        }
        if has_schema {
            postgres.query("BEGIN").await?;
            postgres
                .query_with("DELETE FROM quorate.relays WHERE name = $1", &name.0)
                .await?;
            postgres
                .query(concat!(include_str!("uninstall.sql"), "COMMIT"))
                .await?;
        }
        Ok(format!(
            "the relay '{name}' is uninstalled. Any dead letters stay in {}",
            name.dead_letters_key()
        ))
    }
}
