//! Keeps a second copy of the node's identity and of each record, in plain files, and rebuilds a damaged store from them. Without its store,
//! a node that has joined would know neither its id nor its peers, so they could not refill it.
//!
//! A copy is written before the store is, so it is never older. Release 0.1.0 writes none, so a read brings the copy up to date, too.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::{ASIDE, Disk, Store, identity};

/// The folder of the copies. Each file has a record's name, and its value followed by a checksum.
pub const COPIES: &str = "store-copy";

/// Not 0, or a file of zeros would be a valid copy of an empty value.
const CHECKSUM_SEED: u32 = 1;

fn sealed(value: &[u8]) -> Vec<u8> {
    let mut checksum = crc32fast::Hasher::new_with_initial(CHECKSUM_SEED);
    checksum.update(value);
    [value, &checksum.finalize().to_le_bytes()].concat()
}

/// `None` if the copy is missing, torn or damaged.
fn read(disk: &dyn Disk, name: &str) -> io::Result<Option<Vec<u8>>> {
    let file = disk.read(&format!("{COPIES}/{name}"))?.unwrap_or_default();
    let value = &file[..file.len().saturating_sub(size_of::<u32>())];
    Ok((sealed(value) == file).then(|| value.to_vec()))
}

/// Names and values of all copies, with the identity last. Empty unless all are intact, and the identity is among them.
fn read_all(disk: &dyn Disk) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut names = disk.files(COPIES)?;
    names.retain(|name| name != identity::NAME);
    names.push(identity::NAME.into());
    let each = names
        .into_iter()
        .map(|name| Ok(read(disk, &name)?.map(|value| (name, value))));
    Ok(each.collect::<io::Result<Option<_>>>()?.unwrap_or_default())
}

fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

impl Store {
    /// Durable when this returns.
    pub(super) fn copy(&self, name: &str, value: &[u8]) -> io::Result<()> {
        if read(self.disk.as_ref(), name)?.as_deref() == Some(value) {
            return Ok(());
        }
        let (path, bytes) = (format!("{COPIES}/{name}"), sealed(value));
        self.disk.create(&path, bytes.len() as u64)?;
        let mut file = self.disk.open(&path)?;
        file.write_at(&bytes, 0)?;
        file.sync()
    }

    /// For a value that was read from the store. A full disk must not keep the node from starting.
    pub(super) fn update_copy(&self, name: &str, value: &[u8]) {
        if let Err(e) = self.copy(name, value) {
            tracing::warn!("cannot write {}/{COPIES}/{name}: {e}", self.disk.place());
        }
    }

    /// Fails if the store has lost one of these. sled silently drops all that was written after a damaged byte.
    fn check(self, copies: &[(String, Vec<u8>)]) -> io::Result<Store> {
        for (name, value) in copies {
            let is_there = match name.as_str() {
                identity::NAME => self.db.get(name.as_bytes())?.as_ref() == Some(value),
                _ => self.stored(name)?.is_some(),
            };
            if !is_there {
                let why = format!("{}/store lacks the last {name}", self.disk.place());
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
        }
        Ok(self)
    }

    /// Returns the store that was opened, or a new one with the copies if that one is damaged.
    pub(super) fn or_rebuilt(opened: io::Result<Store>, disk: Arc<dyn Disk>) -> io::Result<Store> {
        if opened.as_ref().is_err_and(|e| !is_damage(e)) {
            return opened;
        }
        let copies = read_all(disk.as_ref())?;
        let why = match opened.and_then(|store| store.check(&copies)) {
            Err(e) if is_damage(&e) && !copies.is_empty() => e,
            checked => return checked,
        };
        disk.set_aside(&["store"])?;
        let store = Store::as_it_is(disk)?;
        for (name, value) in &copies {
            match name.as_str() {
                identity::NAME => store.keep_identity(value)?,
                _ => store.keep(name, value)?,
            }
        }
        tracing::warn!(
            "{why}, so the store was rebuilt from its copy. Unless the node has crashed, check the disk. Then delete {}/{ASIDE}",
            store.disk.place()
        );
        Ok(store)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{Identity, open_store};

    #[test]
    fn a_store_is_rebuilt_only_from_copies_that_are_all_intact() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (open, path) = (
            || open_store(dir.path()).expect("opens"),
            |name| dir.path().join(name),
        );
        let known = |store: &Store| {
            (
                Identity::find(store).expect("reads"),
                store.record("map").expect("reads"),
            )
        };
        let identity = Identity::new(7, 4, "layout".into(), true);
        identity.save(&open()).expect("writes");
        open().keep("map", b"nodes").expect("writes");
        let all = (Some(identity), Some(b"nodes".to_vec()));
        // As release 0.1.0 has left it.
        fs::remove_dir_all(path(COPIES)).expect("it is there");
        assert_eq!(known(&open()), all);
        assert!(!path(ASIDE).exists());

        fs::remove_dir_all(path("store")).expect("it is there");
        assert_eq!(known(&open()), all);

        fs::remove_dir_all(path("store")).expect("it is there");
        fs::write(path(COPIES).join("map"), [0; 4]).expect("writes");
        assert_eq!(known(&open()), (None, None));
    }
}
