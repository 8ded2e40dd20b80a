//! Looks through a dump before anything is written: whether it is whole, what it has, and what the cluster can't take.

use std::collections::BTreeMap;
use std::path::Path;

use super::job::{Failed, Job, Unit, shown};
use super::rdb::{Dump, Facts, Item};
use super::readable::Readable;
use super::source::Slots;

/// Bytes after which other tasks get their turn. A replica must answer its server meanwhile.
const TURN_BYTES: u64 = 1 << 20;

pub(crate) struct Census {
    /// Tells this dump from others.
    pub from: String,
    pub bytes: u64,
    /// Keys by database, without those that the cluster can't take.
    pub keys: BTreeMap<u16, u64>,
    pub facts: Facts,
}

/// Opens a dump, with the file's name in errors.
fn open<O: Readable + ?Sized>(file: &O) -> Result<Dump<O::Reader>, Failed> {
    let dump = file.reader().and_then(Dump::open);
    dump.map_err(|e| Failed::told(format!("{}: {e}", file.name())))
}

/// Opens a dump that was found to be whole, to read its values.
pub(crate) fn open_again<O: Readable + ?Sized>(file: &O) -> Result<Dump<O::Reader>, Failed> {
    let mut dump = open(file)?;
    dump.trust();
    Ok(dump)
}

/// `slots` are those of the server that has written the file.
pub(crate) async fn take(file: &Path, slots: &Slots, job: &Job<'_>) -> Result<Census, Failed> {
    let mut dump = open(file)?;
    let bytes = file.metadata()?.len();
    job.show.step("checking", bytes, Unit::Bytes);
    let (mut keys, mut turn, mut fits) = (BTreeMap::new(), TURN_BYTES, Ok(()));
    loop {
        // Asks for no values, since the keys are only checked and counted.
        let item = dump.item(|_| false);
        match item.map_err(|e| Failed::told(format!("{}: {e}", file.display())))? {
            Item::Key(key) if !slots.has_key(key.name) => {
                return Err(Failed::told(format!(
                    "a master has {}, whose slot belongs to another one. Try again when no slots move",
                    shown(key.database, key.name)
                )));
            }
            Item::Key(key) => match key.value {
                Ok(_) => *keys.entry(key.database).or_default() += 1,
                Err(why) => {
                    // Lists all of them before it fails, so that the user can decide about `--skip`.
                    let left = job.leave_out(format!("{}: {why}", shown(key.database, key.name)));
                    fits = fits.and(left);
                }
            },
            Item::Library(_) => {}
            Item::End => break,
        }
        let (position, _) = dump.place();
        if position >= turn {
            turn = position + TURN_BYTES;
            job.show.done(position);
            tokio::task::yield_now().await;
        }
    }
    fits?;
    if dump.facts().has_module_data {
        job.show
            .say("what modules store beside their keys, such as search indexes, is not copied");
    }
    Ok(Census {
        from: format!("a dump of {bytes} bytes with the checksum {:016x}", dump.sum()),
        bytes,
        keys,
        facts: dump.facts(),
    })
}
