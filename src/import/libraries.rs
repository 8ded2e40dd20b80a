//! Loads libraries of functions into the cluster. Like keys, its own are overwritten only with `--merge` or `--replace`.

use bytes::Bytes;

use super::job::{Existing, Failed, Job};
use super::rdb::{Dump, Item};
use super::target::{command, refusal};
use crate::client::Request;
use crate::machine::rdb::{self, trailer};

/// Loads libraries in the form of `FUNCTION DUMP`. This may be repeated.
pub(crate) async fn restore(job: &Job<'_>, payload: &[u8]) -> Result<(), Failed> {
    if job.how.existing != Existing::Refuse {
        return send(job, payload, "REPLACE").await;
    }
    let dump = Request::read("FUNCTION").arg("DUMP");
    let present: Bytes = job.target.client(0).await?.call(dump).await?;
    let present = each_of(&present)?;
    for (code, library) in each_of(payload)? {
        if !present.iter().any(|(other, _)| *other == code) {
            send(job, &library, "APPEND").await?;
        }
    }
    Ok(())
}

async fn send(job: &Job<'_>, payload: &[u8], policy: &str) -> Result<(), Failed> {
    let restore = command(&[&b"FUNCTION"[..], b"RESTORE", payload, policy.as_bytes()]);
    let Err(error) = job.target.client(0).await?.command(&restore, true).await else {
        return Ok(());
    };
    let why = refusal(&error).ok_or(error)?;
    let advice = match policy {
        "APPEND" => " (to overwrite one of the cluster's own, add --merge)",
        _ => "",
    };
    job.leave_out(format!("a library of functions: {why}{advice}"))
}

/// The code of each library in a payload, with a payload that has only that library.
fn each_of(payload: &[u8]) -> Result<Vec<(Vec<u8>, Bytes)>, Failed> {
    let malformed = || Failed::told("the reply to FUNCTION DUMP is malformed");
    // The libraries are encoded as in a file. Those of version 4 end without a checksum.
    let file = [
        b"REDIS0004",
        trailer::open(payload).ok_or_else(malformed)?,
        b"\xff",
    ]
    .concat();
    let (mut dump, mut all) = (Dump::open(&file[..])?, Vec::new());
    while let Item::Library(library) = dump.item(|_| false)? {
        let code = trailer::open(&library).and_then(|body| rdb::string(body.get(1..)?).ok());
        let code = code.ok_or_else(malformed)?.into_owned();
        all.push((code, library));
    }
    Ok(all)
}
