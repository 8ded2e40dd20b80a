//! What an operator does about commits that wait or have failed: look at them, skip them, and send them again.

use std::fmt::Write;

use quorate_client::Client;

use crate::cluster::{Cluster, Letter};
use crate::commit::Collector;
use crate::error::{Error, Result};
use crate::ledger::Id;
use crate::postgres::connection::{Connection, Row};
use crate::postgres::outbox::{Outbox, ScanTimeout, is_in};
use crate::queue::Outcome;
use crate::{Relay, letter};

/// How many commits `status` lists of each kind.
const LISTED: usize = 10;

/// What to send again.
#[derive(Debug)]
pub enum Retry {
    /// A skipped commit, by its transaction's id.
    Skipped(u64),
    /// A dead letter, by its id in the stream.
    Letter(String),
    All,
}

impl Relay {
    async fn inspect(&self) -> Result<(Connection, String)> {
        let mut postgres = Connection::for_sql(&self.url).await?;
        postgres.timeout *= 6;
        crate::setup::refuse_version_0_3(&mut postgres).await?;
        let ledger = postgres.progress(&self.name).await?.ledger.unwrap_or_default();
        Ok((postgres, format!("quorate.outbox WHERE NOT {}", is_in(&ledger))))
    }

    /// Describes the slot, and the commits that wait or are skipped. It needs only PostgreSQL, and is up to a second behind.
    pub async fn status(&self) -> Result<String> {
        let (name, (mut postgres, unapplied)) = (&self.name, self.inspect().await?);
        let mut text = match postgres.slot(name).await? {
            None => format!("the slot '{name}' is lost or being created. A running relay replaces it"),
            Some(slot) if slot.holder.is_none() => format!("no relay holds the slot '{name}'"),
            Some(_) => format!("a relay holds the slot '{name}'"),
        };
        let others = postgres.other_names(name).await?;
        if !others.is_empty() {
            let _ = write!(text, "\nrows also wait for other names: {}", others.join(", "));
        }
        let obstacle = postgres.progress(name).await?.obstacle;
        if !obstacle.is_empty() {
            let _ = write!(text, "\nheld up by {obstacle}");
        }
        let sql = format!(
            "SELECT is_skipped, total, xid, floor(extract(epoch FROM now() - began)), rows, pg_size_pretty(size), reason FROM (
                SELECT *, reason IS NOT NULL AS is_skipped, count(*) OVER kind AS total,
                    row_number() OVER (kind ORDER BY era = quorate.era(), era, last) AS place
                FROM (SELECT era, xid, min(emitted_at) began, max(lsn) last, count(*) rows, sum(size) size FROM {unapplied} GROUP BY 1, 2) commits
                LEFT JOIN (SELECT era, xid, reason FROM quorate.skipped WHERE relay = '{name}') skipped USING (era, xid)
                WINDOW kind AS (PARTITION BY reason IS NULL)
            ) listed WHERE place <= {LISTED} ORDER BY place"
        );
        let (skipped, waiting): (Vec<Row>, Vec<Row>) =
            postgres.rows(&sql).await?.into_iter().partition(|row| row.is(0));
        for (kind, rows) in [("waiting", waiting), ("skipped", skipped)] {
            let _ = write!(
                text,
                "\n{kind} commits: {}",
                rows.first().map_or("0", |row| row.text(1))
            );
            for row in rows {
                let [xid, age, count, size, reason] = [2, 3, 4, 5, 6].map(|column| row.text(column));
                let separator = if reason.is_empty() { "" } else { ": " };
                let _ = write!(
                    text,
                    "\n  transaction {xid}, {age} s old, {count} rows, {size}{separator}{reason}"
                );
            }
        }
        Ok(text)
    }

    /// Lets later commits pass this one. Its rows stay in the outbox.
    pub async fn skip(&self, xid: u64) -> Result<String> {
        let (name, (mut postgres, unapplied)) = (&self.name, self.inspect().await?);
        // If several eras have this id, the commit that waits longest is meant.
        let sql = format!(
            "SELECT true, era FROM {unapplied} AND xid = {xid} AND (era, xid) NOT IN (SELECT era, xid FROM quorate.skipped WHERE relay = '{name}') \
             ORDER BY era = quorate.era(), emitted_at LIMIT 1"
        );
        let found = postgres.query(&sql).await?;
        if !found.is(0) {
            return Err(Error::Fatal(format!(
                "transaction {xid} isn't waiting. See `quorate relay status`"
            )));
        }
        let mut outbox = Outbox {
            postgres: &mut postgres,
            scan_timeout: &mut ScanTimeout::default(),
            name,
        };
        outbox
            .skip(
                Id {
                    era: found.get(1)?,
                    xid,
                },
                "skipped by `quorate relay skip`",
            )
            .await?;
        Ok(format!(
            "transaction {xid} is skipped, unless it has just been applied. To apply it later, run `quorate relay retry --xid {xid}`"
        ))
    }

    /// Sends skipped commits or dead letters again. `connect` is called only for the latter.
    pub async fn retry(&self, what: &Retry, connect: impl AsyncFnOnce() -> Result<Client>) -> Result<String> {
        let queued = "The running relay applies them in a few seconds";
        match what {
            Retry::Skipped(xid) if self.unskip(&format!("xid = {xid}")).await? == 0 => {
                Err(Error::Fatal(format!(
                    "transaction {xid} isn't skipped. See `quorate relay status`. For a dead letter, use --letter"
                )))
            }
            Retry::Skipped(xid) => Ok(format!(
                "the commands of transaction {xid} are waiting again. {queued}"
            )),
            Retry::Letter(id) => {
                let cluster = Cluster::new(connect().await?, &self.name);
                let missing = || {
                    Error::Fatal(format!(
                        "there is no dead letter {id}. See XRANGE {} - +",
                        self.name.dead_letters_key()
                    ))
                };
                let letter = cluster.letter(id, id).await?.ok_or_else(missing)?;
                send(&cluster, letter).await.map_err(Error::Fatal)?;
                Ok(format!("dead letter {id} is applied and deleted"))
            }
            Retry::All => {
                let cluster = Cluster::new(connect().await?, &self.name);
                let (sent, failed) = send_all(&cluster).await?;
                let text = format!("{sent} dead letters are applied and deleted, and {failed} remain");
                let text = match self.unskip("true").await? {
                    0 => text,
                    skipped => format!("{text}. {skipped} skipped commits are waiting again. {queued}"),
                };
                if failed == 0 {
                    Ok(text)
                } else {
                    Err(Error::Fatal(text))
                }
            }
        }
    }

    async fn unskip(&self, condition: &str) -> Result<usize> {
        let sql = format!(
            "DELETE FROM quorate.skipped WHERE relay = '{}' AND {condition} RETURNING xid",
            self.name
        );
        Ok(self.inspect().await?.0.rows(&sql).await?.len())
    }
}

/// Goes through as many letters as there are now, from the oldest. Returns how many were applied, and how many have failed again.
async fn send_all(cluster: &Cluster) -> Result<(u64, u64)> {
    let (mut start, mut sent, mut failed) = ("-".to_owned(), 0, 0);
    for _ in 0..cluster.dead_letters().await? {
        let Some(letter) = cluster.letter(&start, "+").await? else {
            break;
        };
        start = format!("({}", letter.0);
        match send(cluster, letter).await {
            Ok(()) => sent += 1,
            Err(why) => {
                tracing::warn!("{why}");
                failed += 1;
            }
        }
    }
    Ok((sent, failed))
}

async fn send(cluster: &Cluster, (id, fields): Letter) -> std::result::Result<(), String> {
    let stays = |why: &str| format!("dead letter {id} stays: {why}");
    // Version 0.3 has cut large ones.
    let whole = fields.get("commands").filter(|_| !fields.contains_key("cut"));
    let messages = whole
        .and_then(|json| letter::decode(json))
        .ok_or_else(|| stays("its commands are incomplete or unreadable"))?;
    let mut collector = Collector::default();
    for message in messages {
        collector.add(message);
    }
    let commit = collector.finish();
    if let Some(why) = commit.failure {
        return Err(stays(&why));
    }
    match cluster.send_letter(&id, &commit.messages).await {
        Outcome::Applied | Outcome::Moved(_) => Ok(()),
        Outcome::Failed(why) | Outcome::Aborted(why) | Outcome::Full(why) => Err(stays(&why)),
        Outcome::Unsure(why) => Err(format!(
            "dead letter {id} may have been applied: {why}. If it is still there, it wasn't; try again"
        )),
    }
}
