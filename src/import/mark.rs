//! How far an import has come: a key of the cluster, which is there only until the import is complete.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::target::Target;
use crate::base::Millis;
use crate::client::Error;
use crate::cluster::Followed;

/// The key's name, in database 0.
pub(crate) const NAME: &str = crate::base::protection::IMPORT_MARK;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// What is imported: the sizes and checksums of dumps, or the processes that are scanned.
    pub from: String,
    /// No imported key expires before this time; see `hold`. 0: keys expire when they should.
    pub held: Millis,
    /// Whether keys have begun to get their true expiry.
    pub releasing: bool,
    /// Whether something was left out. The run that completes the import must say so, too.
    #[serde(default)]
    pub lacks: bool,
    /// Whether streams lack their delayed entries and settings for dead letters until the switch. Otherwise this cluster would act on them
    /// as well as the one that it follows. Only without the native form.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_queues: bool,
    /// Only if the source is a Quorate cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    pub place: Progress,
    /// For the nodes, which show it to operators. Only if the import follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followed: Option<Followed>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Progress {
    /// All before this position of the dump is in the cluster.
    Dump {
        position: u64,
        database: u16,
    },
    /// So are the whole dump, and all changes before this offset of the old server.
    Changes {
        offset: u64,
        database: u16,
    },
    /// As `Dump`, for each file of a backup.
    Files(Vec<(u64, u16)>),
    /// All keys that `SCAN` has replied before this cursor are in the cluster.
    Scan {
        #[serde(default)]
        master: usize,
        database: u16,
        cursor: String,
    },
    Masters(Masters),
}

/// How far the import of a running source has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Masters {
    /// `Dump` or `Changes`, for each master.
    pub each: Vec<Progress>,
    /// The databases that the import has written to.
    pub databases: BTreeSet<u16>,
    /// Whether the source has had fields of hashes that expire. They have no hold, so a change may come after they have expired here.
    /// Or it has changed JSON documents, whose floats may differ here.
    pub may_drift: bool,
}

/// Whether the key is the mark of an import that was under way when the dump was written.
pub(crate) fn is_it(database: u16, name: &[u8]) -> bool {
    database == 0 && name == NAME.as_bytes()
}

impl Mark {
    /// The mark of an import that hasn't begun.
    pub(crate) fn new(from: String, place: Progress) -> Mark {
        Mark {
            from,
            held: 0,
            releasing: false,
            lacks: false,
            lacks_queues: false,
            lineage: None,
            place,
            followed: None,
        }
    }

    pub(crate) fn is_native(&self) -> bool {
        self.lineage.is_some_and(|lineage| lineage.is_native)
    }

    /// What the key holds.
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The mark in a value as `DUMP` gives it, if it is one.
    pub(crate) fn of(payload: &[u8]) -> Option<Mark> {
        let value = crate::machine::rdb::load(payload).ok()?;
        serde_json::from_slice(&value.as_str()?.whole()).ok()
    }

    /// Whether all keys of a running source were copied.
    pub(crate) fn has_loaded(&self) -> bool {
        let follows = |place: &Progress| matches!(place, Progress::Changes { .. });
        matches!(&self.place, Progress::Masters(masters) if masters.each.iter().all(follows))
    }

    /// The mark in the cluster, if an import isn't complete.
    pub(crate) async fn read(target: &Target) -> Result<Option<Mark>, Error> {
        let found: Option<Bytes> = target.client(0).await?.get(NAME).await?;
        let parsed = found.map(|text| serde_json::from_slice(&text)).transpose();
        parsed.map_err(|e| {
            Error::Invalid(format!(
                "this release can't read the key {NAME} in the cluster: {e}"
            ))
        })
    }

    pub(crate) async fn write(&self, target: &Target) -> Result<(), Error> {
        target.client(0).await?.set(NAME, self.text()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An import goes on only if the cluster has exactly the text of the mark that it has read.
    #[test]
    fn a_mark_of_release_0_3_keeps_its_text() {
        let text = r#"{"from":"a server","held":5,"releasing":false,"lacks":false,"lineage":{"is_native":true,"version":[7,8]},"#.to_owned()
            + r#""place":{"Masters":{"each":[{"Changes":{"offset":9,"database":0}}],"databases":[0],"may_drift":false}}}"#;
        let mark: Mark = serde_json::from_str(&text).expect("it can be read");
        assert_eq!(mark.text(), text);
    }
}
