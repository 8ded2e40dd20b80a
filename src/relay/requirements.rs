//! Checks that a PostgreSQL server can have a relay, with advice for where it is hosted, and that the schema stays safe.

use crate::error::{Error, Result};
use crate::postgres::connection::Connection;

/// A setting by which a provider is recognized, how to get logical WAL there, and how a role gets the right to replicate.
const PROVIDERS: [(&str, &str, &str); 3] = [
    (
        "rds.logical_replication",
        "Set rds.logical_replication = 1 in the parameter group, and reboot the instance",
        "GRANT rds_replication TO {}",
    ),
    (
        "cloudsql.logical_decoding",
        "Set the flag cloudsql.logical_decoding to on, and restart the instance",
        ALTER_ROLE,
    ),
    (
        "azure.extensions",
        "Set the server parameter wal_level to logical in Azure, and restart the server",
        ALTER_ROLE,
    ),
];
const ALTER_SYSTEM: &str = "Run ALTER SYSTEM SET wal_level = logical, and restart PostgreSQL";
const ALTER_ROLE: &str = "ALTER ROLE {} REPLICATION";

async fn advice(postgres: &mut Connection) -> Result<(&'static str, &'static str)> {
    for (setting, wal, grant) in PROVIDERS {
        if postgres
            .query_with("SELECT current_setting($1, true) IS NOT NULL", setting)
            .await?
            .is(0)
        {
            return Ok((wal, grant));
        }
    }
    Ok((ALTER_SYSTEM, ALTER_ROLE))
}

/// What must be true in a `SELECT`, and what to say if it isn't.
async fn conditions(postgres: &mut Connection, has_slot: bool) -> Result<Vec<(&'static str, String)>> {
    let (wal, grant) = advice(postgres).await?;
    let names = postgres
        .query("SELECT quote_ident(current_user), quote_ident(current_database())")
        .await?;
    let (role, database) = (names.text(0), names.text(1));
    let mut required = vec![
        (
            "current_setting('server_version_num')::int >= 140000",
            "It is too old. Upgrade to PostgreSQL 14 or later".into(),
        ),
        (
            "NOT pg_is_in_recovery()",
            "It is a standby. Name the primary in the URL".into(),
        ),
        (
            "current_setting('wal_level') = 'logical'",
            format!("wal_level is not logical. {wal}"),
        ),
        (
            "rolsuper OR rolreplication OR pg_has_role(to_regrole('rds_replication'), 'USAGE') FROM pg_roles WHERE rolname = current_user",
            format!(
                "The role may not replicate. As an administrator, run {}",
                grant.replace("{}", role)
            ),
        ),
        (
            "has_database_privilege(current_database(), 'CREATE')",
            format!(
                "The role may not create a schema or a publication. Run GRANT CREATE ON DATABASE {database} TO {role}"
            ),
        ),
        (
            "count(*) = 0 FROM pg_namespace WHERE nspname = 'quorate' AND NOT pg_has_role(nspowner, 'USAGE')",
            format!(
                "The schema quorate belongs to another role. Connect as that one, or run GRANT THAT_ROLE TO {role}"
            ),
        ),
    ];
    if !has_slot {
        required.extend([
            (
                "count(*) < current_setting('max_replication_slots')::int FROM pg_replication_slots",
                "No replication slot is free. Raise max_replication_slots and restart, \
                 or drop an unused slot"
                    .into(),
            ),
            (
                "count(*) + 2 <= current_setting('max_wal_senders')::int FROM pg_stat_replication",
                "A relay needs two free WAL senders, and each standby relay one. \
                 Raise max_wal_senders and restart"
                    .into(),
            ),
        ]);
    }
    Ok(required)
}

/// Fails with all that is missing, so that one restart is enough.
pub(crate) async fn check(postgres: &mut Connection, has_slot: bool) -> Result<()> {
    let mut missing = Vec::new();
    for (condition, problem) in conditions(postgres, has_slot).await? {
        if !postgres.query(&format!("SELECT {condition}")).await?.is(0) {
            missing.push(problem);
        }
    }
    if !missing.is_empty() {
        return Err(Error::Fatal(format!(
            "PostgreSQL at {} is not ready for a relay:\n- {}",
            postgres.address,
            missing.join("\n- ")
        )));
    }
    let all_tables = postgres
        .query("SELECT pubname FROM pg_publication WHERE puballtables")
        .await?;
    if !all_tables.text(0).is_empty() {
        tracing::warn!(
            "the publication {} has all tables, so each subscriber stops until it has those of `quorate relay sql`",
            all_tables.text(0)
        );
    }
    if postgres.query("SHOW max_slot_wal_keep_size").await?.text(0) == "-1" {
        tracing::warn!(
            "max_slot_wal_keep_size is unlimited, so WAL can fill PostgreSQL's disk while no relay runs. Set it to what the disk can spare"
        );
    }
    Ok(())
}

/// Looks after what can go wrong with the schema while a relay runs.
pub(crate) async fn watch(postgres: &mut Connection) -> Result<()> {
    let sql = "SELECT proacl IS NULL, (
            SELECT min(subname) FROM pg_subscription JOIN pg_subscription_rel ON srsubid = oid WHERE subenabled AND srrelid = 'quorate.outbox'::regclass
        ) FROM pg_proc WHERE oid = 'quorate.send'::regproc";
    let row = postgres.query(sql).await?;
    if row.is(0) {
        postgres.query("SELECT quorate.restrict()").await?;
        tracing::warn!(
            "the schema quorate had lost its privileges, as by pg_restore --no-acl. Only its owner may emit now: run \
             `quorate relay install --allow ROLE` for the others"
        );
    }
    match row.text(1) {
        "" => Ok(()),
        // Its rows can't be told from those of a loaded dump.
        subscription => Err(Error::Refused(format!(
            "the subscription {subscription} writes to quorate.outbox, so this relay would apply the publisher's commands too. Leave the \
             schema quorate out of the publication, or disable the subscription"
        ))),
    }
}
