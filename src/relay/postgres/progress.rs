//! The table `quorate.progress`: which relays a database has, and what they have applied.

use super::connection::{Connection, literal};
use crate::Name;
use crate::error::{Error, Result};
use crate::ledger::Ledger;

/// One name's row.
#[derive(Default)]
pub(crate) struct Progress {
    pub name: String,
    pub id: String,
    /// `None` until this name is installed.
    pub ledger: Option<Ledger>,
    pub is_slot_new: bool,
    pub obstacle: String,
}

impl Progress {
    pub(crate) fn version(&self) -> u64 {
        self.ledger.as_ref().map_or(0, |ledger| ledger.version)
    }
}

pub(crate) fn not_installed(name: &Name, address: &str) -> Error {
    Error::Refused(format!(
        "the relay '{name}' is not installed in this database at {address}. Run `quorate relay install` with the same options"
    ))
}

impl Connection {
    /// A restore creates triggers after it has loaded all rows. So this is false while the outbox may be incomplete.
    pub(crate) async fn has_schema(&mut self) -> Result<bool> {
        let sql = "SELECT true FROM pg_trigger WHERE tgrelid = to_regclass('quorate.progress') AND tgname = 'keep_own_relays'";
        Ok(self.query(sql).await?.is(0))
    }

    pub(crate) async fn progress_of_all(&mut self) -> Result<Vec<Progress>> {
        if !self.has_schema().await? {
            return Ok(Vec::new());
        }
        let rows = self
            .rows("SELECT name, id, ledger, is_slot_new, obstacle FROM quorate.progress")
            .await?;
        let progress = rows.iter().map(|row| Progress {
            name: row.text(0).into(),
            id: row.text(1).into(),
            ledger: Ledger::parse(&row.bytes(2)),
            is_slot_new: row.is(3),
            obstacle: row.text(4).into(),
        });
        Ok(progress.collect())
    }

    pub(crate) async fn other_names(&mut self, name: &Name) -> Result<Vec<String>> {
        let names = self.progress_of_all().await?.into_iter().map(|one| one.name);
        Ok(names.filter(|other| *other != name.0).collect())
    }

    /// `None` if this name isn't installed.
    pub(crate) async fn find_progress(&mut self, name: &Name) -> Result<Option<Progress>> {
        let all = self.progress_of_all().await?;
        Ok(all
            .into_iter()
            .find(|one| one.name == name.0 && one.ledger.is_some()))
    }

    pub(crate) async fn progress(&mut self, name: &Name) -> Result<Progress> {
        self.find_progress(name)
            .await?
            .ok_or_else(|| not_installed(name, &self.address))
    }

    /// Keeps a copy of a ledger that the cluster has stored, unless there is a later one.
    pub(crate) async fn note(&mut self, name: &Name, ledger: &Ledger) -> Result<()> {
        let (text, id, version) = (
            literal(&ledger.to_string()),
            literal(&ledger.database),
            ledger.version,
        );
        let sql = format!(
            "UPDATE quorate.progress SET version = {version}, ledger = {text} WHERE name = '{name}' AND id = {id} AND version <= {version}"
        );
        self.query(&sql).await.map(drop)
    }
}
