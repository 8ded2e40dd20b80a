//! Reads and edits the collections of an [`Overlay`].

use bytes::Bytes;

use super::{Base, Overlay};
use crate::keyspace::{Edited, Value, ValueRef};
use crate::notices::{Before, Touched};
use crate::shard::removals::bucket_of;
use crate::values::Kind;
use crate::writes::version_after;
use crate::{Command, Touches};
use quorate_base::Reply;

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
        let Some(value) = self.collection(key, kind)? else {
            return Ok(None);
        };
        if let Base::Kept(_) | Base::Scratch(_) = self.base {
            let mut value = value.to_value();
            let expires = self.get(key).and_then(|(_, expires)| expires);
            // A large value that the buffer shared with this copy would have its nodes copied again for each command.
            let buffered = self
                .writes
                .keys
                .get_mut(key)
                .and_then(Option::as_mut)
                .map(|(own, _)| own);
            let mut buffered = buffered.filter(|own| matches!(own, Value::Large(_)));
            if let Some(own) = &mut buffered {
                **own = Value::empty(Kind::List);
            }
            let (result, changed) = edit(&mut value);
            if changed {
                let write = (!value.is_empty()).then_some((value, expires));
                self.write(key, write);
            } else if let Some(own) = buffered {
                *own = value;
            }
            return Ok(Some(result));
        }
        let Base::Direct {
            keyspace,
            version,
            done,
        } = &mut self.base
        else {
            return Ok(None);
        };
        let edited = keyspace.edit(key, version_after(keyspace, key, *version), edit);
        let Some((result, edited)) = edited else {
            return Ok(None);
        };
        done.changed |= edited != Edited::Nothing;
        if edited == Edited::Removed {
            done.removed.push(bucket_of(key, keyspace.rules));
        }
        if edited != Edited::Nothing {
            self.touch(key, Before::There, edited == Edited::Changed);
        }
        Ok(Some(result))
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
        if self.collection(key, kind)?.is_none() {
            let mut value = Value::empty(kind);
            let (result, _) = edit(&mut value);
            if !value.is_empty() {
                self.put(key, value, None);
            }
            return Ok(result);
        }
        let edited = self.edit(key, kind, edit)?;
        edited.ok_or_else(|| Reply::err("ERR the key that was looked up is gone"))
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
