//! Reads and edits the collections of an [`Overlay`].

use bytes::Bytes;

use super::{Base, Overlay};
use crate::keyspace::{Edited, Value, ValueRef};
use crate::notices::{Before, Touched};
use crate::shard::removals::bucket_of;
use crate::values::Kind;
use crate::writes::version_after;
use crate::{Command, Touches};
use quorate_base::{Millis, Reply};

/// Changes a value, and returns whether it has changed anything.
type Edit<'a> = &'a mut dyn FnMut(&mut Value) -> bool;

/// What an edit does with a key that doesn't exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Absent {
    Skipped,
    Created,
}

impl Overlay<'_> {
    /// The collection at a key.
    ///
    /// # Errors
    /// `WRONGTYPE`: the key has another type.
    pub fn collection(&self, key: &[u8], kind: Kind) -> Result<Option<ValueRef<'_>>, Reply> {
        match self.get(key) {
            None => Ok(None),
            Some((value, _)) if value.kind() == Some(kind) => Ok(Some(value)),
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    /// Changes the collection at a key, and removes the key if the collection becomes empty. `edit` returns whether it has changed
    /// anything. `None` if the key is absent.
    ///
    /// # Errors
    /// `WRONGTYPE`: the key has another type.
    pub fn edit<R>(
        &mut self,
        key: &Bytes,
        kind: Kind,
        edit: impl FnOnce(&mut Value) -> (R, bool),
    ) -> Result<Option<R>, Reply> {
        self.edit_once(key, kind, Absent::Skipped, edit)
    }

    /// As [`Overlay::edit`], but creates the collection if the key is absent.
    ///
    /// # Errors
    /// `WRONGTYPE`: the key has another type.
    pub(crate) fn edit_or_new<R>(
        &mut self,
        key: &Bytes,
        kind: Kind,
        edit: impl FnOnce(&mut Value) -> (R, bool),
    ) -> Result<R, Reply> {
        let edited = self.edit_once(key, kind, Absent::Created, edit)?;
        edited.ok_or_else(|| Reply::err("ERR the key that was looked up is gone"))
    }

    /// Hides the type of `edit`, so that the way to the value is compiled once, and not for each command.
    fn edit_once<R>(
        &mut self,
        key: &Bytes,
        kind: Kind,
        absent: Absent,
        edit: impl FnOnce(&mut Value) -> (R, bool),
    ) -> Result<Option<R>, Reply> {
        let (mut edit, mut done) = (Some(edit), None);
        self.edit_value(key, kind, absent, &mut |value| {
            done = edit.take().map(|edit| edit(value));
            matches!(done, Some((_, true)))
        })?;
        Ok(done.map(|(result, _)| result))
    }

    fn edit_value(&mut self, key: &Bytes, kind: Kind, absent: Absent, edit: Edit<'_>) -> Result<(), Reply> {
        match self.get(key) {
            None if absent == Absent::Skipped => {}
            None => {
                let mut value = Value::empty(kind);
                edit(&mut value);
                if !value.is_empty() {
                    self.put(key, value, None);
                }
            }
            Some((value, _)) if value.kind() != Some(kind) => return Err(Reply::wrong_type()),
            Some(_) if matches!(self.base, Base::Direct { .. }) => self.edit_in_place(key, edit),
            Some((value, expires)) => self.edit_copy(key, value.to_value(), expires, edit),
        }
        Ok(())
    }

    fn edit_copy(&mut self, key: &Bytes, mut value: Value, expires: Option<Millis>, edit: Edit<'_>) {
        // A large value that the buffer shared with this copy would have its nodes copied again for each command.
        let mut buffered = match value {
            Value::Large(_) => self.writes.keys.get_mut(key).and_then(Option::as_mut),
            _ => None,
        };
        if let Some((own, _)) = &mut buffered {
            *own = Value::empty(Kind::List);
        }
        if edit(&mut value) {
            self.write(key, (!value.is_empty()).then_some((value, expires)));
        } else if let Some((own, _)) = buffered {
            *own = value;
        }
    }

    pub(super) fn edit_in_place(&mut self, key: &Bytes, edit: Edit<'_>) {
        let Base::Direct {
            keyspace,
            version,
            done,
        } = &mut self.base
        else {
            return;
        };
        let version = version_after(keyspace, key, *version);
        let Some(((), edited)) = keyspace.edit(key, version, |value| ((), edit(value))) else {
            return;
        };
        done.changed |= edited != Edited::Nothing;
        if edited == Edited::Removed {
            done.removed.push(bucket_of(key, keyspace.rules));
        }
        if edited != Edited::Nothing {
            self.touch(key, Before::There, edited == Edited::Changed);
        }
    }

    /// Removes the expired fields of the command's keys, so that commands needn't look at the expiries of fields.
    pub(crate) fn refresh(&mut self, command: &Command) {
        if !self.base().has_expired_fields(self.now) {
            return;
        }
        if let Touches::Keys(keys) = command.touches() {
            keys.into_iter().for_each(|key| self.drop_expired_fields(key));
        }
    }

    /// Removes the fields of a hash that have expired, and the hash if none is left.
    pub(crate) fn drop_expired_fields(&mut self, key: &Bytes) {
        let now = self.now;
        let Some((value, _)) = self.get(key) else { return };
        if value.next_expiry().is_none_or(|at| at > now) {
            return;
        }
        let dropped = if value.has_expired(now) {
            // Another thread frees it, which may take long.
            self.remove(key)
        } else {
            let dropped = self.edit(key, Kind::Hash, |value| (value.drop_expired(now), true));
            matches!(dropped, Ok(Some(1..)))
        };
        if dropped {
            let touched = self.take_touched();
            self.say(touched.into_iter().flat_map(Touched::expired_fields).collect());
        }
    }
}
