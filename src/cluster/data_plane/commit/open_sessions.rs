//! Remembers which groups have got requests of a resumable connection's session, so that only those are told when the session ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use quorate_base::{GroupId, SessionId};
use quorate_host::Stripes;

type Groups = Mutex<Vec<GroupId>>;

/// The sessions of this node's resumable connections. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct OpenSessions(Arc<Stripes<BTreeMap<SessionId, Weak<Groups>>>>);

/// The groups that have got requests of one session from this node. They are noted for as long as this exists.
#[derive(Debug)]
pub(crate) struct UsedGroups {
    pub session: SessionId,
    groups: Arc<Groups>,
    all: OpenSessions,
}

fn stripe(session: SessionId) -> u32 {
    (session >> 64 ^ session) as u32
}

impl OpenSessions {
    /// Begins to note the groups of a session. An earlier connection of the same client may still be here, and is replaced.
    pub(crate) fn open(&self, session: SessionId) -> UsedGroups {
        let groups = Arc::default();
        self.0
            .of(stripe(session))
            .insert(session, Arc::downgrade(&groups));
        UsedGroups {
            session,
            groups,
            all: self.clone(),
        }
    }

    /// Notes that a request of the session goes to `group`, if the session is open.
    pub(crate) fn note(&self, session: SessionId, group: GroupId) {
        let open = self.0.of(stripe(session)).get(&session).and_then(Weak::upgrade);
        let Some(groups) = open else { return };
        let mut groups = groups.lock();
        if let Err(at) = groups.binary_search(&group) {
            groups.insert(at, group);
        }
    }
}

impl UsedGroups {
    pub(crate) fn take(&self) -> Vec<GroupId> {
        std::mem::take(&mut self.groups.lock())
    }
}

impl Drop for UsedGroups {
    fn drop(&mut self) {
        let mut open = self.all.0.of(stripe(self.session));
        if open
            .get(&self.session)
            .is_some_and(|it| it.as_ptr() == Arc::as_ptr(&self.groups))
        {
            open.remove(&self.session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_noted_for_the_newest_connection_of_a_session_until_it_ends() {
        let (all, [one, two]) = (OpenSessions::default(), [1, 2].map(GroupId::Shard));
        all.note(7, one);
        let (old, new) = (all.open(7), all.open(7));
        drop(old);
        for (session, group) in [(7, two), (8, one), (7, two)] {
            all.note(session, group);
        }
        assert_eq!(new.take(), [two]);
        drop(new);
        assert!(all.0.of(stripe(7)).is_empty());
    }
}
