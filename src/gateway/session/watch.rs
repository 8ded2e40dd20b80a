//! `WATCH`: remembers the versions of keys. `EXEC` runs only if they are still the same.

use bytes::Bytes;

use super::requests::Session;
use quorate_base::Reply;
use quorate_base::database::key_in;
use quorate_base::limits::{KEY_BYTES_MAX, WATCHED_BYTES_MAX, WATCHED_KEYS_MAX};
use quorate_machine::Condition;

impl Session {
    pub(super) async fn watch(&mut self, names: &[Bytes]) -> Reply {
        let keys: Vec<Bytes> = names
            .iter()
            .map(|name| key_in(self.state.database, name))
            .collect();
        if self.watched.len() + keys.len() > WATCHED_KEYS_MAX {
            return Reply::err(format!(
                "ERR a connection may watch {WATCHED_KEYS_MAX} keys at the most"
            ));
        }
        let bytes = self
            .watched
            .iter()
            .filter_map(Condition::key)
            .chain(&keys)
            .map(Bytes::len);
        if bytes.sum::<usize>() > WATCHED_BYTES_MAX || keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
            return Reply::err(format!(
                "ERR a key may have {KEY_BYTES_MAX} bytes at the most, and all that a connection watches {WATCHED_BYTES_MAX}"
            ));
        }
        match self.node.versions(&keys).await {
            Ok(conditions) => {
                // Keys that are watched already keep their older versions, so that changes since then are noticed.
                let known = self.watched.clone();
                let watched = |new: &Condition| known.iter().any(|old| old.key() == new.key());
                self.watched
                    .extend(conditions.into_iter().filter(|condition| !watched(condition)));
                Reply::ok()
            }
            Err(error) => {
                // The keys may have changed. Programs run their transaction again after nil, and that may succeed.
                self.refused_state.watch.get_or_insert(Reply::NilArray);
                Reply::err(error.to_string())
            }
        }
    }

    pub(super) fn unwatch(&mut self) {
        self.watched.clear();
        self.refused_state.watch = None;
    }
}
