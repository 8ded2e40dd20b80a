//! `quorate export`: writes all keys and functions to an RDB file, which a Redis can load.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use quorate::config::url_scheme;
use quorate::machine::rdb::file::{FEED_FACT, facts};
use tempfile::NamedTempFile;
use tokio::io::AsyncWriteExt;

use super::backup::manifest::{self, FeedPosition};
use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit, wrong};
use super::rdb_transfer::receive;
use super::signals::unless_interrupted;

/// Options of `quorate export`.
#[derive(Debug, Args)]
pub struct ExportOptions {
    /// The file to write, for example dump.rdb; or - for standard output.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    nodes: NodeOptions,
}

const REQUEST: &[u8] = b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\n";
/// The facts about a file are within so many of its first bytes.
const FACTS_BYTES: usize = 64 << 10;

/// Exit code 1 if the export failed, 2 if the file can't be written. Then an older file of this name is still there.
pub fn run(options: &ExportOptions) -> Exit {
    if let Some(scheme) = url_scheme(&options.file) {
        return Err(wrong(format!(
            "{scheme}: URLs are not supported here. Name a file, or pipe `quorate export -` to another program"
        )));
    }
    let runtime = crate::cli::runtime()?;
    let target =
        Target::open(&options.file).map_err(|why| wrong(format!("{}: {why}", options.file.display())))?;
    let nodes = options.nodes.nodes()?;
    runtime.block_on(unless_interrupted(export(options, &nodes, target)))?;
    Ok(ExitCode::SUCCESS)
}

async fn export(options: &ExportOptions, nodes: &Nodes, mut target: Target) -> Result<(), String> {
    let reachable = options.nodes.reach(nodes).await?;
    let address = reachable.first().ok_or("no usable node")?;
    let failed = |why: String| format!("{address}: {why}");
    let mut stream = nodes.open(address).await.map_err(|e| failed(e.to_string()))?;
    stream
        .write_all(REQUEST)
        .await
        .map_err(|e| failed(e.to_string()))?;
    let bar = super::backup::bar("{spinner} {bytes} in {elapsed} ({bytes_per_sec})");
    let mut head: Vec<u8> = Vec::new();
    let write = async |bytes: Bytes| {
        head.extend(bytes.iter().take(FACTS_BYTES - head.len()));
        target.write(&bytes)
    };
    let received = receive(&mut stream, write, &bar).await;
    let feeds: Vec<_> = facts(&head, FEED_FACT)
        .into_iter()
        .filter_map(FeedPosition::of_fact)
        .collect();
    let bytes = bar.position();
    bar.finish_and_clear();
    received.map_err(failed)?;
    let told = match &target {
        Target::File { path, .. } => format!(
            "{}: {bytes} bytes from {address}\n{}",
            path.display(),
            FeedPosition::lines(&feeds)
        ),
        Target::Output => String::new(),
    };
    target
        .finish()
        .map_err(|e| format!("cannot save the file: {e}"))?;
    // The file is complete, even if this line can't be printed.
    let _ = out::print(&told);
    Ok(())
}

/// Where the data goes.
#[derive(Debug)]
enum Target {
    /// A new file beside the one that it replaces in the end. It is removed if that doesn't happen.
    File {
        part: NamedTempFile,
        path: PathBuf,
    },
    Output,
}

impl Target {
    fn open(file: &Path) -> io::Result<Target> {
        if file == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(io::Error::other(
                    "refusing to write binary data to a terminal; redirect standard output",
                ));
            }
            return Ok(Target::Output);
        }
        // A link stays, and what it leads to is replaced.
        let path = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
        let before = fs::metadata(&path).ok();
        if before.as_ref().is_some_and(|before| !before.is_file()) {
            return Err(io::Error::other("it exists, and isn't a file"));
        }
        if before.is_some() && !is_replaceable(&path)? {
            return Err(io::Error::other(
                "it exists, and is no earlier export. Remove it first, or name another file",
            ));
        }
        if path.file_name().is_none() {
            return Err(io::Error::other("it is not the name of a file"));
        }
        let part = tempfile::Builder::new()
            .prefix(".quorate-export-")
            .tempfile_in(folder(&path))?;
        if let Some(before) = before {
            part.as_file().set_permissions(before.permissions())?;
        }
        Ok(Target::File { part, path })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Target::File { part, .. } => part.write_all(bytes),
            Target::Output => io::stdout().lock().write_all(bytes),
        }
    }

    /// Returns when the data is on disk under its name.
    fn finish(self) -> io::Result<()> {
        match self {
            Target::File { part, path } => {
                part.as_file().sync_all()?;
                part.persist(&path).map_err(|failed| failed.error)?;
                File::open(folder(&path))?.sync_all()
            }
            Target::Output => io::stdout().lock().flush(),
        }
    }
}

/// Whether a file is empty, or an RDB file that Quorate has exported. The dump of a Redis and the file of a backup are not.
fn is_replaceable(path: &Path) -> io::Result<bool> {
    let mut head = Vec::new();
    File::open(path)?
        .take(FACTS_BYTES as u64)
        .read_to_end(&mut head)?;
    // Redis stores this number as an integer, so `facts` doesn't find it there.
    let is_ours = facts(&head, "redis-bits") == [b"64"];
    let is_shard = path
        .file_name()
        .and_then(OsStr::to_str)
        .is_some_and(manifest::is_shard_name);
    let is_of_backup = is_shard && path.with_file_name(manifest::NAME).exists();
    Ok(head.is_empty() || is_ours && !is_of_backup)
}

fn folder(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use indicatif::ProgressBar;

    use super::*;
    use crate::cli::rdb_transfer::{MARK_BYTES, READ_BYTES};

    /// What a node answers, with this data.
    fn answer(data: &[u8]) -> Vec<u8> {
        let mark = "m".repeat(MARK_BYTES);
        [
            &b"+OK\r\n\n$EOF:"[..],
            mark.as_bytes(),
            b"\r\n",
            data,
            mark.as_bytes(),
        ]
        .concat()
    }

    fn with_checksum(data: &[u8]) -> Vec<u8> {
        [data, &crc64::crc64(0, data).to_le_bytes()].concat()
    }

    fn older() -> Vec<u8> {
        quorate::machine::rdb::file::FileWriter::begin(0).end()
    }

    /// Exports over an older file. Returns the result, and what the folder has then.
    async fn exported(answer: &[u8]) -> (Result<(), String>, Vec<Vec<u8>>) {
        let folder = tempfile::TempDir::new().expect("a folder");
        let path = folder.path().join("dump.rdb");
        fs::write(&path, older()).expect("a file");
        let mut target = Target::open(&path).expect("a target");
        let mut from = answer;
        let write = async |bytes: Bytes| target.write(&bytes);
        let mut received = receive(&mut from, write, &ProgressBar::hidden()).await;
        if received.is_ok() {
            received = target.finish().map_err(|e| e.to_string());
        } else {
            drop(target);
        }
        let files = fs::read_dir(folder.path()).expect("a folder");
        let files = files.map(|file| fs::read(file.expect("a file").path()).expect("a file"));
        (received, files.collect())
    }

    #[tokio::test]
    async fn a_whole_export_replaces_the_older_file() {
        for data in [Vec::new(), vec![7; 3], vec![7; 3 * READ_BYTES + 1]] {
            let data = with_checksum(&data);
            assert_eq!(exported(&answer(&data)).await, (Ok(()), vec![data]));
        }
    }

    #[tokio::test]
    async fn a_failed_export_leaves_the_older_file_and_nothing_else() {
        let whole = answer(&with_checksum(b"some data"));
        let mut damaged = whole.clone();
        damaged[60] ^= 1;
        for (answer, why) in [
            (&whole[..whole.len() - 1], "closed the connection"),
            (&whole[..20], "closed the connection"),
            (&damaged[..], "checksum"),
            (&b"-NOPERM no right to SYNC\r\n"[..], "NOPERM"),
            (&b"+OK\r\n-CLUSTERDOWN no leader\r\n"[..], "CLUSTERDOWN"),
            (&b"+OK\r\n$12\r\n"[..], "Quorate"),
        ] {
            let (received, files) = exported(answer).await;
            assert!(received.expect_err(why).contains(why));
            assert_eq!(files, [older()]);
        }
    }

    #[test]
    fn only_files_can_be_replaced() {
        let folder = tempfile::TempDir::new().expect("a folder");
        assert!(Target::open(folder.path()).is_err());
        assert!(Target::open(&folder.path().join("no-such-folder/dump.rdb")).is_err());
        assert!(Target::open(Path::new("/dev/null")).is_err());
    }
}
