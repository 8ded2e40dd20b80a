//! The groups of a stream, and their part of its sums.

use std::sync::Arc;

use super::{Group, Key, Stream, group_share};

impl Stream {
    #[must_use]
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(|group| &**group)
    }

    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&Key, &Group)> {
        self.groups.iter().map(|(name, group)| (name, &**group))
    }

    /// Adds a group; returns `false` if the name is taken.
    pub fn add_group(&mut self, name: &[u8], group: Group) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        self.count_in(name, &group);
        self.groups.insert(Key::from(name), Arc::new(group));
        true
    }

    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else {
            return false;
        };
        self.count_out(name, &group);
        true
    }

    /// Changes a group, with access to the rest of the stream. `None` if there is no group of this name.
    pub(crate) fn edit_group<R>(
        &mut self,
        name: &[u8],
        edit: impl FnOnce(&Stream, &mut Group) -> R,
    ) -> Option<R> {
        let mut shared = self.groups.get(name)?.clone();
        // Removed from the tree meanwhile, or `make_mut` would copy the group because the tree shares it.
        let (key, _) = self.groups.remove_with_key(name)?;
        self.count_out(name, &shared);
        let group = Arc::make_mut(&mut shared);
        let result = edit(self, group);
        self.count_in(name, group);
        self.groups.insert(key, shared);
        Some(result)
    }

    fn count_in(&mut self, name: &[u8], group: &Group) {
        self.group_bytes += group.weight();
        self.groups_with_dead += usize::from(group.has_dead());
        self.group_digest = self.group_digest.wrapping_add(group_share(name, group.digest()));
    }

    fn count_out(&mut self, name: &[u8], group: &Group) {
        self.group_bytes -= group.weight();
        self.groups_with_dead -= usize::from(group.has_dead());
        self.group_digest = self.group_digest.wrapping_sub(group_share(name, group.digest()));
    }
}
