//! Keeps a second copy of the node's identity and of each record, in plain files, and rebuilds a damaged store from them. Without its store,
//! a node that has joined would know neither its id nor its peers, so they could not refill it.
//!
//! A copy is written before the store is, so it is never older. Release 0.1.0 writes none, so a read brings the copy up to date, too. The store
//! notes the checksum of the last copy that it has caught up with, which tells which of the two is newer if they differ.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::{ASIDE, Disk, Store, identity};

/// The folder of the copies. Each file has a record's name, and its value followed by a checksum.
pub const COPIES: &str = "store-copy";

/// Not 0, or a file of zeros would be a valid copy of an empty value.
const CHECKSUM_SEED: u32 = 1;

fn checksum(value: &[u8]) -> [u8; 4] {
    let mut checksum = crc32fast::Hasher::new_with_initial(CHECKSUM_SEED);
    checksum.update(value);
    checksum.finalize().to_le_bytes()
}

fn sealed(value: &[u8]) -> Vec<u8> {
    [value, &checksum(value)].concat()
}

fn note_key(name: &str) -> Vec<u8> {
    format!("{name}/copied").into_bytes()
}

/// `None` if the copy is missing, torn or damaged.
fn read(disk: &dyn Disk, name: &str) -> io::Result<Option<Vec<u8>>> {
    let path = format!("{COPIES}/{name}");
    let named = |e: io::Error| match e.kind() {
        ErrorKind::PermissionDenied => {
            io::Error::new(e.kind(), format!("{}/{path} can't be read: {e}", disk.place()))
        }
        _ => e,
    };
    let file = disk.read(&path).map_err(named)?.unwrap_or_default();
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
    /// Whether a start would find the store, or could rebuild it. It reads the copies in either case.
    pub(super) fn would_open(&self) -> io::Result<bool> {
        Ok(!read_all(self.disk.as_ref())?.is_empty() || self.db.is_in_place()?)
    }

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

    /// Notes that the store has caught up with this copy, and syncs it.
    pub(super) fn note_copy(&self, name: &str, value: &[u8]) -> io::Result<()> {
        self.db.put(&note_key(name), &checksum(value))?;
        self.db.sync()
    }

    fn has_noted(&self, name: &str, value: &[u8]) -> io::Result<bool> {
        Ok(self
            .db
            .get(&note_key(name))?
            .is_some_and(|noted| noted == checksum(value)))
    }

    /// For a value that was read from the store. A full disk must not keep the node from starting.
    pub(super) fn update_copy(&self, name: &str, value: &[u8]) {
        let update = || {
            self.copy(name, value)?;
            if name == identity::NAME || self.has_noted(name, value)? {
                return Ok(());
            }
            self.note_copy(name, value)
        };
        if let Err(e) = update() {
            tracing::warn!("cannot write {}/{COPIES}/{name}: {e}", self.disk.place());
        }
    }

    /// Restores records that are behind their copies, and fails if one is lost.
    /// sled silently drops all that was written after a damaged byte.
    fn check(self, copies: &[(String, Vec<u8>)]) -> io::Result<Store> {
        for (name, value) in copies {
            let is_there = match name.as_str() {
                identity::NAME => self.db.get(name.as_bytes())?.as_ref() == Some(value),
                _ => match self.stored(name)? {
                    Some(stored) if stored != *value && !self.has_noted(name, value)? => {
                        tracing::warn!(
                            "{}/store lacks the last {name}, so its copy is used. Unless the node has crashed, check the disk",
                            self.disk.place()
                        );
                        self.keep(name, value)?;
                        true
                    }
                    stored => stored.is_some(),
                },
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
    fn the_newer_of_a_record_and_its_copy_counts() {
        let dir = tempfile::tempdir().expect("temp dir");
        let open = || open_store(dir.path()).expect("opens");
        Identity::new(7, 4, "layout".into(), true)
            .save(&open())
            .expect("writes");
        open().keep("map", b"1").expect("writes");
        // As if the store had lost its last write.
        open().copy("map", b"2").expect("writes");
        let store = open();
        assert_eq!(store.record("map").expect("reads"), Some(b"2".to_vec()));
        // As if release 0.1.0 had written the next value.
        store.keep("map", b"3").expect("writes");
        store
            .copy("map", b"2")
            .and_then(|()| store.note_copy("map", b"2"))
            .expect("writes");
        drop(store);
        assert_eq!(open().record("map").expect("reads"), Some(b"3".to_vec()));
    }

    #[test]
    fn what_is_set_aside_replaces_only_what_had_its_name() {
        let dir = tempfile::tempdir().expect("temp dir");
        let disk = Arc::clone(&open_store(dir.path()).expect("opens").disk);
        for (name, file) in [("a", "old"), ("a", "new"), ("b", "new")] {
            fs::create_dir_all(dir.path().join(name).join(file)).expect("writes");
            disk.set_aside(&["a", "b"]).expect("moves");
        }
        let kept = ["a/old", "a/new", "b/new"].map(|path| dir.path().join(ASIDE).join(path).exists());
        assert_eq!(kept, [false, true, true]);
    }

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
