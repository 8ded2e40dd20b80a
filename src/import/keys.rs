//! Turns keys into commands, and sends these to the cluster. Each command has the keys of one slot, so that none needs a transaction over
//! shards.

use bytes::Bytes;
use futures::future::try_join_all;

use super::job::{Failed, Job, shown};
use super::pieces::{Pieces, SMALL_BYTES};
use super::rdb::Entry;
use super::target::{command, refusal};
use crate::base::slot::slot_of_name;
use crate::base::{Error, Millis};
use crate::client::{Client, Frame, Request};
use crate::host::blocking;
use crate::machine::rdb::{self, form};

/// The key's slot, if one `MSET` can write it together with other keys of that slot. Backups have their keys in the order of slots.
pub fn shared_slot(entry: &Entry) -> Option<u16> {
    let is_string = |payload: &Bytes| payload.first() == Some(&form::STRING);
    let is_plain = entry.expires == 0 && entry.payload.as_ref().is_ok_and(is_string);
    is_plain.then(|| slot_of_name(&entry.key))
}

/// Writes keys of one database at the same time, and returns what the cluster refuses. No key expires before `held`.
pub async fn write_all(
    job: &Job<'_>,
    held: Millis,
    database: u16,
    runs: &[Vec<Entry>],
) -> Result<Vec<String>, Failed> {
    let client = job.target.client(database).await?;
    let writes = runs.iter().map(|run| write_run(&client, held, run));
    Ok(try_join_all(writes).await?.concat())
}

/// Writes keys that [share a command](shared_slot), or one by one if the cluster refuses that.
async fn write_run(client: &Client, held: Millis, run: &[Entry]) -> Result<Vec<String>, Failed> {
    if run.len() > 1
        && let Some(request) = mset(run)
        && send(client, request).await?.is_none()
    {
        return Ok(Vec::new());
    }
    let writes = run.iter().map(|entry| async move {
        let why = send(client, restore(entry, held)).await?;
        Ok::<_, Failed>(why.map(|why| named(entry, &why)))
    });
    Ok(try_join_all(writes).await?.into_iter().flatten().collect())
}

/// Returns why the cluster refuses the request, if it does.
async fn send(client: &Client, request: Request) -> Result<Option<String>, Failed> {
    match client.call::<()>(request).await {
        Ok(()) => Ok(None),
        Err(error) => Ok(Some(refusal(&error).ok_or(error)?)),
    }
}

/// `None` if a value is malformed, or so large that it should stay compressed.
fn mset(run: &[Entry]) -> Option<Request> {
    run.iter().try_fold(Request::write("MSET"), |request, entry| {
        let payload = entry.payload.as_ref().ok()?;
        if let Some(value) = rdb::plain_string(payload).filter(|value| value.len() <= SMALL_BYTES) {
            return Some(request.pairs((&entry.key[..], value)));
        }
        let value = rdb::load_within(payload, SMALL_BYTES).ok()?;
        Some(request.pairs((&entry.key[..], &value.as_str()?[..])))
    })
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
        entry.expires.max(held)
    }
}

/// Writes a key whose value is too large for `RESTORE`. If the cluster refuses a piece, the whole key is left out.
pub async fn write_large(job: &Job<'_>, entry: &Entry, payload: Bytes, held: Millis) -> Result<(), Failed> {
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

fn error_in(reply: Frame) -> Option<Error> {
    match reply {
        Frame::SimpleError { data, .. } => Some(Error::Invalid(data.to_string())),
        _ => None,
    }
}
