//! Installs, resumes and uninstalls a relay. Each of them can be interrupted and run again, and returns a text for the user.

use std::time::Duration;

use quorate_client::Client;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::ledger::Ledger;
use crate::postgres::connection::{Connection, literal};
use crate::postgres::outbox::is_in;
use crate::postgres::progress::{Progress, not_installed};
use crate::{Relay, requirements};

const SCHEMA: &str = include_str!("install.sql");
/// A new slot waits for all open transactions.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The functions run with their owner's rights, so what is added to them must have the same owner.
const BEGIN: &str = "BEGIN; \
    SELECT set_config('role', pg_get_userbyid(proowner), true) FROM pg_proc WHERE oid = to_regproc('quorate.send');";

/// The SQL that creates or updates the schema `quorate`, and lets these roles emit.
pub fn migration(allow: &[String]) -> String {
    let grants = allow
        .iter()
        .map(|role| format!("SELECT quorate.allow({});\n", literal(role)));
    SCHEMA.to_owned() + &grants.collect::<String>()
}

/// Fails if version 0.4 has yet to apply commands that version 0.3 has left in the WAL.
pub(crate) async fn refuse_version_0_3(postgres: &mut Connection) -> Result<()> {
    let check = SCHEMA
        .split_inclusive("END $$;")
        .next()
        .expect("the script begins with this check");
    postgres.query(check).await.map(drop)
}

impl Relay {
    async fn administer(&self) -> Result<Connection> {
        let mut postgres = Connection::for_sql(&self.url).await?;
        postgres.lock_administration(TIMEOUT).await?;
        refuse_version_0_3(&mut postgres).await?;
        Ok(postgres)
    }

    /// Creates or updates the schema, the ledger and the slot, and lets these roles emit. With `revokes_unlisted`, they replace those of
    /// the last such call.
    pub async fn install(&self, client: Client, allow: &[String], revokes_unlisted: bool) -> Result<String> {
        let name = &self.name;
        self.establish(&Cluster::new(client, name), allow, false).await?;
        if revokes_unlisted {
            self.revoke_unlisted(allow).await?;
        }
        Ok(format!(
            "the relay '{name}' is installed. Run `quorate relay` with the same URL: PostgreSQL keeps its commands and WAL until then"
        ))
    }

    /// Spares the roles that no list has named, such as those of a migration, and those that another name still lists.
    async fn revoke_unlisted(&self, allow: &[String]) -> Result<()> {
        let (name, roles) = (&self.name, allow.iter().map(|role| literal(role)));
        let listed = format!("ARRAY[{}]::text[]", roles.collect::<Vec<_>>().join(", "));
        // Granted again, since another installation may have revoked them before this list was stored.
        let sql = format!(
            "{BEGIN} SELECT quorate.allow(role_name) FROM unnest({listed}) role_name; \
             SELECT quorate.disallow(rolname) FROM pg_roles WHERE rolname <> current_user AND rolname <> ALL({listed}) \
             AND ARRAY(SELECT name FROM quorate.progress WHERE rolname = ANY(listed_roles)) = ARRAY['{name}']; \
             UPDATE quorate.progress SET listed_roles = {listed} WHERE name = '{name}'; COMMIT"
        );
        self.administer().await?.query(&sql).await.map(drop)
    }

    /// Accepts the loss after an [`Error::Gap`], and continues with the commits that are left.
    pub async fn resume(&self, client: Client) -> Result<String> {
        let name = &self.name;
        if !self.establish(&Cluster::new(client, name), &[], true).await? {
            return Ok(format!("the relay '{name}' has no gap; nothing was changed"));
        }
        Ok(format!(
            "the relay '{name}' continues with what is in the outbox. Start it again.\nCache keys may be stale: delete those of the view \
             quorate.rules, or flush the cache's database. Compare queues with their tables, since emitted commands may be lost."
        ))
    }

    /// Makes schema, ledger and slot fit together. Returns whether the ledger was replaced.
    async fn establish(&self, cluster: &Cluster, allow: &[String], accepts_loss: bool) -> Result<bool> {
        let (name, mut postgres) = (&self.name, self.administer().await?);
        let has_slot = postgres.has_slot(name).await?;
        requirements::check(&mut postgres, has_slot).await?;
        let mut replication = Connection::for_replication(&self.url).await?;
        if postgres.find_progress(name).await?.is_none() && cluster.stored().await?.is_none() {
            if accepts_loss {
                return Err(not_installed(name, &postgres.address));
            } else if has_slot {
                return Err(Error::Fatal(format!(
                    "a slot named '{name}' exists already, from another program or an earlier installation. Choose another --name, or \
                     remove it with `quorate relay uninstall`"
                )));
            }
        }
        let lacks_slot = postgres.slot(name).await?.is_none();

        postgres.query(&format!("{BEGIN}{}", migration(allow))).await?;
        // The same each time, so that a ledger which an interrupted installation has stored is recognized.
        let system = replication.query("IDENTIFY_SYSTEM").await?.get::<u64>(0)?;
        let sql = format!(
            "INSERT INTO quorate.progress (name, id) SELECT $1::text, md5(concat_ws(' ', '{system}', oid, $1::text)) \
             FROM pg_database WHERE datname = current_database() ON CONFLICT DO NOTHING"
        );
        postgres.query_with(&sql, &name.0).await?;
        let is_replaced = self.fit_ledger(&mut postgres, cluster, accepts_loss).await?;
        postgres.query("COMMIT").await?;

        if lacks_slot {
            tracing::info!("creating the slot, which waits up to a minute for open transactions to end");
            postgres.create_slot(name).await?;
        }
        self.finish(&mut postgres).await?;
        Ok(is_replaced)
    }

    async fn finish(&self, postgres: &mut Connection) -> Result<()> {
        // If no commit is older than the slot, all have their exact order, whenever the relay starts.
        let sql = "UPDATE quorate.progress SET is_slot_new = false WHERE name = $1 AND is_slot_new AND NOT EXISTS (TABLE quorate.outbox)";
        postgres.query_with(sql, &self.name.0).await?;
        enable_rules_for_replicas(postgres).await?;
        let others = postgres.other_names(&self.name).await?;
        if !others.is_empty() {
            tracing::warn!(
                "this database has relays with other names, too: {}. Each name gets all commands, so each needs its own cluster",
                others.join(", ")
            );
        }
        Ok(())
    }

    /// Stores a ledger that fits this database, and notes it there. Returns whether the cluster had another, or none.
    async fn fit_ledger(
        &self,
        postgres: &mut Connection,
        cluster: &Cluster,
        accepts_loss: bool,
    ) -> Result<bool> {
        let all = postgres.progress_of_all().await?;
        let own = all
            .iter()
            .find(|one| one.name == self.name.0)
            .ok_or_else(|| not_installed(&self.name, &postgres.address))?;
        let stored = cluster.stored().await?;
        let found = stored.as_deref().and_then(Ledger::parse);
        let mut ledger = match Ledger::check(found.clone(), &own.id, own.ledger.as_ref()) {
            Ok(ledger) => return postgres.note(&self.name, &ledger).await.map(|()| false),
            Err(_) if own.ledger.is_none() && stored.is_none() => Ledger::default(),
            Err(_) if accepts_loss => resumed(own, found),
            Err(_) if own.ledger.is_none() => return Err(self.foreign()),
            Err(gap) => return Err(gap),
        };
        ledger.database.clone_from(&own.id);
        cluster.replace(stored.as_ref(), Some(&ledger)).await?;
        postgres.note(&self.name, &ledger).await.map(|()| true)
    }

    fn foreign(&self) -> Error {
        Error::Fatal(format!(
            "the cluster has a position for the relay '{}' already, from another PostgreSQL system or database. Choose another --name. \
             If this database replaces that one, run `quorate relay resume` with the same options",
            self.name
        ))
    }

    /// Removes the slot and the ledger, and the schema with the database's last relay. Dead letters stay.
    pub async fn uninstall(&self, client: Client) -> Result<String> {
        let (name, cluster) = (&self.name, Cluster::new(client, &self.name));
        let mut postgres = self.administer().await?;
        // Then this is a copy, and the slot and the ledger are the original's.
        let is_copy = postgres.owns_slot(name).await? == Some(false);
        if !is_copy {
            postgres.require_free_slot(name).await?;
        }
        let (stored, own) = (cluster.stored().await?, postgres.find_progress(name).await?);
        let ledger = stored.as_deref().and_then(Ledger::parse);
        let waiting = match (&ledger, &own) {
            (Some(ledger), Some(_)) => {
                let sql = format!(
                    "SELECT count(DISTINCT (era, xid)) FROM quorate.outbox WHERE NOT {}",
                    is_in(ledger)
                );
                postgres.query(&sql).await?.get(0)?
            }
            _ => 0_u64,
        };
        let is_own = !is_copy && ledger.map(|one| one.database) == own.map(|own| own.id);
        if stored.is_none() || is_own {
            cluster.replace(stored.as_ref(), None).await?;
        } else {
            tracing::warn!(
                "the key {} stays, since it is from another database. Delete it if that one is gone",
                name.ledger_key()
            );
        }
        if postgres.has_schema().await? {
            // The schema of an earlier version is updated first, so that one script removes either.
            let sql = format!(
                "{BEGIN}{SCHEMA}; RESET ROLE; DELETE FROM quorate.progress WHERE name = '{name}'; \
                 DELETE FROM quorate.skipped WHERE relay = '{name}'; {} COMMIT",
                include_str!("uninstall.sql")
            );
            postgres.query(&sql).await?;
        }
        // Last, since a relay that is still installed would create it again.
        if !is_copy {
            postgres.drop_slot(name).await?;
        }
        let dropped = if waiting > 0 {
            format!(" {waiting} commits were still waiting, and won't be applied.")
        } else {
            String::new()
        };
        Ok(format!(
            "the relay '{name}' is uninstalled.{dropped} Any dead letters stay in {}",
            name.dead_letters_key()
        ))
    }
}

/// Makes rules fire under `session_replication_role = replica` that don't: those from before version 0.5, and those of a table that has
/// had `ENABLE TRIGGER ALL`. Each table has a transaction of its own, since its writers wait for that.
async fn enable_rules_for_replicas(postgres: &mut Connection) -> Result<()> {
    let sql = "SELECT format('ALTER TABLE ONLY %s %s', tgrelid::regclass, \
        string_agg(format('ENABLE ALWAYS TRIGGER %I', tgname), ', ')) FROM pg_trigger \
        WHERE tgfoid IN ('quorate.on_change'::regproc, 'quorate.before_truncate'::regproc) AND tgenabled = 'O' GROUP BY tgrelid";
    for table in postgres.rows(sql).await? {
        let alter = table.text(0);
        // The error comes back as a row, so that the connection goes on.
        let attempt = format!(
            "BEGIN SET LOCAL lock_timeout = '2s'; EXECUTE {}; PERFORM set_config('quorate.refusal', '', true); \
             EXCEPTION WHEN insufficient_privilege OR lock_not_available THEN PERFORM set_config('quorate.refusal', SQLERRM, true); END",
            literal(alter)
        );
        let sql = format!(
            "DO {}; SELECT current_setting('quorate.refusal')",
            literal(&attempt)
        );
        let refusal = postgres.query(&sql).await?;
        if !refusal.text(0).is_empty() {
            tracing::warn!(
                "the rules of a table miss what logical replication writes, and can't be updated: {}. As its owner, run: {alter}",
                refusal.text(0)
            );
        }
    }
    Ok(())
}

/// The ledger to go on with after a gap. The note has what was deleted from the outbox. The ledger of a database that this one replaces
/// has what was applied of that one's dumps.
fn resumed(own: &Progress, found: Option<Ledger>) -> Ledger {
    let mut ledger = own.ledger.clone().unwrap_or_default();
    if let Some(found) = found.filter(|found| found.database != own.id) {
        ledger.eras.extend(found.eras);
        (ledger.version, ledger.horizon) = (
            ledger.version.max(found.version),
            ledger.horizon.max(found.horizon),
        );
    }
    Ledger {
        version: ledger.version + 1,
        writer: quorate_host::random_u64(),
        noted: 0,
        ..ledger
    }
}
