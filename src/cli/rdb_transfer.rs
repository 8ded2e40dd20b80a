//! Receives an RDB file from a node, for exports and backups.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use indicatif::ProgressBar;
use quorate::machine::rdb::trailer;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

/// What a node writes in front of the mark that will follow the data.
const MARKED: &str = "$EOF:";
pub const MARK_BYTES: usize = 40;
const CHECKSUM_BYTES: usize = 8;
pub const READ_BYTES: usize = 256 << 10;
/// A node that sends nothing for this time has failed. It waits up to 30 s for a shard's new leader.
const SILENCE: Duration = Duration::from_secs(60);

/// Reads a node's answers to `REPLCONF` and `SYNC`, and passes the data on, after which its checksum is known to be right.
///
/// # Errors
/// Text for the user.
pub async fn receive(
    from: &mut (impl AsyncRead + Unpin),
    mut to: impl AsyncFnMut(Bytes) -> io::Result<()>,
    bar: &ProgressBar,
) -> Result<(), String> {
    let mut input = BytesMut::new();
    line(from, &mut input).await?;
    let begin = line(from, &mut input).await?;
    let mark = begin.strip_prefix(MARKED).filter(|mark| mark.len() == MARK_BYTES);
    let mark = mark.ok_or("unexpected reply to SYNC; is this a Quorate node?")?;
    let mut sum = 0;
    let unwritten = |e: io::Error| format!("cannot write: {e}");
    while !input.ends_with(mark.as_bytes()) {
        // The last bytes received may belong to the checksum and the mark.
        let ready = input.len().saturating_sub(CHECKSUM_BYTES + MARK_BYTES);
        let piece = input.split_to(ready).freeze();
        sum = trailer::checksum(sum, &piece);
        bar.inc(piece.len() as u64);
        to(piece).await.map_err(unwritten)?;
        more(from, &mut input).await?;
    }
    input.truncate(input.len() - MARK_BYTES);
    let (rest, checksum) = input
        .split_last_chunk::<CHECKSUM_BYTES>()
        .ok_or("the RDB data is truncated")?;
    if trailer::checksum(sum, rest) != u64::from_le_bytes(*checksum) {
        return Err("the RDB data has a bad checksum".into());
    }
    bar.inc(input.len() as u64);
    to(input.freeze()).await.map_err(unwritten)
}

/// Reads a line that isn't empty.
async fn line(from: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> Result<String, String> {
    loop {
        while let Some(end) = input.iter().position(|&byte| byte == b'\n') {
            let line = input.split_to(end + 1);
            let line = String::from_utf8_lossy(&line).trim().to_owned();
            if let Some(refused) = line.strip_prefix('-') {
                return Err(refused.into());
            }
            if !line.is_empty() {
                return Ok(line);
            }
        }
        more(from, input).await?;
    }
}

async fn more(from: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> Result<(), String> {
    input.reserve(READ_BYTES);
    match timeout(SILENCE, from.read_buf(input)).await {
        Ok(Ok(0)) => {
            Err("the node closed the connection before the transfer was complete; see its log".into())
        }
        Ok(Ok(_)) => Ok(()),
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("timed out: no data received for {} s", SILENCE.as_secs())),
    }
}
