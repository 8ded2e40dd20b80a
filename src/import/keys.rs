//! Turns keys into commands, and sends these to the cluster. Each command has the keys of one slot, so that none needs a transaction over
//! shards.

use bytes::Bytes;
use futures::future::{try_join, try_join_all};

use super::follow::held_until;
use super::job::{Failed, Job, shown};
use super::pieces::Pieces;
use super::rdb::Entry;
use super::target::{command, refusal};
use crate::base::Millis;
use crate::client::{Client, Error, Frame, Request};
use crate::host::blocking;

/// Keys of one slot that follow each other. Backups have their keys in the order of slots.
pub(crate) struct Run {
    pub slot: u16,
    /// Strings that never expire, for one `MSET`.
    pub strings: Strings,
    /// All other keys, for one `MRESTORE`.
    pub others: Vec<Entry>,
}

impl Run {
    pub(crate) fn new(slot: u16) -> Run {
        Run {
            slot,
            strings: Strings::default(),
            others: Vec::new(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Strings {
    /// Names and values in turn.
    bytes: Vec<u8>,
    /// The lengths of each name and its value.
    lengths: Vec<(usize, usize)>,
}

impl Strings {
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);
        self.lengths.push((name.len(), value.len()));
    }

    fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.lengths.iter().scan(&self.bytes[..], |rest, &(name, value)| {
            Some((rest.split_off(..name)?, rest.split_off(..value)?))
        })
    }
}

/// Writes keys of one database at the same time, and returns what the cluster refuses. No key expires before `held`.
pub(crate) async fn write_all(
    job: &Job<'_>,
    held: Millis,
    database: u16,
    runs: &[Run],
) -> Result<Vec<String>, Failed> {
    let client = &job.target.writer(database).await?;
    let writes = runs.iter().map(|run| async move {
        let strings = write_strings(client, database, &run.strings);
        let (strings, others) = try_join(strings, write_others(client, held, &run.others)).await?;
        Ok::<_, Failed>([strings, others].concat())
    });
    Ok(try_join_all(writes).await?.concat())
}

async fn write_strings(client: &Client, database: u16, strings: &Strings) -> Result<Vec<String>, Failed> {
    if strings.lengths.len() > 1 {
        let all = strings.pairs().fold(Request::write("MSET"), Request::pairs);
        if takes_together(client, all).await? {
            return Ok(Vec::new());
        }
    }
    let writes = strings.pairs().map(|(name, value)| async move {
        let why = send(client, Request::write("MSET").pairs((name, value))).await?;
        Ok::<_, Failed>(why.map(|why| format!("{}: {why}", shown(database, name))))
    });
    Ok(try_join_all(writes).await?.into_iter().flatten().collect())
}

async fn write_others(client: &Client, held: Millis, entries: &[Entry]) -> Result<Vec<String>, Failed> {
    if entries.len() > 1 {
        let all = entries.iter().fold(Request::write("MRESTORE"), |request, entry| {
            let payload = entry.payload.as_deref().unwrap_or_default();
            request.triples((&entry.key[..], expiry(entry, held), payload))
        });
        if takes_together(client, all).await? {
            return Ok(Vec::new());
        }
    }
    let writes = entries.iter().map(|entry| async move {
        let why = send(client, restore(entry, held)).await?;
        Ok::<_, Failed>(why.map(|why| named(entry, &why)))
    });
    Ok(try_join_all(writes).await?.into_iter().flatten().collect())
}

/// Sends a command with several keys. Returns false if they have to be written one by one: the cluster may refuse one of them, or lack the
/// command until an upgrade is final.
async fn takes_together(client: &Client, request: Request) -> Result<bool, Failed> {
    match client.call::<()>(request).await {
        Ok(()) => Ok(true),
        Err(Error::Invalid(_)) => Ok(false),
        // Both a full disk and an upgrade that isn't final are told by `MISCONF`.
        Err(error) if error.is_disk_full() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns why the cluster refuses the request, if it does.
async fn send(client: &Client, request: Request) -> Result<Option<String>, Failed> {
    match client.call::<()>(request).await {
        Ok(()) => Ok(None),
        Err(error) => Ok(Some(refusal(&error).ok_or(error)?)),
    }
}

fn restore(entry: &Entry, held: Millis) -> Request {
    let (expires, payload) = (expiry(entry, held), entry.payload.as_deref().unwrap_or_default());
    let request = Request::write("RESTORE").key(&entry.key[..]);
    request.arg((expires, payload, "REPLACE", (expires > 0).then_some("ABSTTL")))
}

fn named(entry: &Entry, why: &str) -> String {
    format!("{}: {why}", shown(entry.database, &entry.key))
}

/// When a key expires in the cluster; 0: never.
fn expiry(entry: &Entry, held: Millis) -> Millis {
    if entry.expires == 0 {
        0
    } else {
        held_until(entry.expires, held)
    }
}

/// Writes a key whose value is too large for `RESTORE`. If the cluster refuses a piece, the whole key is left out.
pub(crate) async fn write_large(
    job: &Job<'_>,
    entry: &Entry,
    payload: Bytes,
    held: Millis,
) -> Result<(), Failed> {
    let leave_out = |why: String| job.leave_out(named(entry, &why));
    let pieces = match blocking(move || Ok(Pieces::of(&payload))).await? {
        Ok(pieces) => pieces,
        Err(why) => return leave_out(why.to_string()),
    };
    let expires = expiry(entry, held);
    for commands in pieces.transactions(&entry.key, expires) {
        let error = match job.target.execute(entry.database, &commands).await {
            Ok(replies) => replies.into_iter().find_map(error_in),
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            let why = refusal(&error).ok_or(error)?;
            let delete = command(&[b"DEL", &entry.key[..]]);
            job.target.execute(entry.database, &[delete]).await?;
            let has_expired = expires != 0 && expires <= job.now();
            return if has_expired { Ok(()) } else { leave_out(why) };
        }
    }
    Ok(())
}

pub(crate) fn error_in(reply: Frame) -> Option<Error> {
    match reply {
        Frame::SimpleError { data, .. } => Some(Error::Invalid(data.to_string())),
        _ => None,
    }
}
