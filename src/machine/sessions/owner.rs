//! Gives each user its own sessions. Errors and logs show ids, so another user may know a session. If it could use that session, it would
//! get the recorded replies, and could finish or abort the owner's next numbers.
//!
//! So a gateway replaces the session that a client names by one that includes the user, and all tables of the cluster see only that:
//!
//! ```text
//!  │ 64 bits: hash of the named session, its *family* │ 32 bits: MARK │ 32 bits: hash of the user's name │
//! ```
//!
//! A client has no say in the last part. Sessions of the user `default` stay as they are, unless they look like those of another user or of
//! a gateway. The sessions of one family are neighbours in a table, so an id can be looked up without knowing its owner.

use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use quorate_base::{Mutant, SessionId, gateway_of, mutant};

/// Where the session of a gateway has its group. No group has this number.
const MARK: u32 = 0x9e37_79b9;

/// The user that a session belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionOwner {
    tag: u32,
    is_default: bool,
}

impl SessionOwner {
    #[must_use]
    pub fn named(user: &[u8]) -> SessionOwner {
        SessionOwner {
            tag: xxh3_64(user) as u32,
            is_default: user == b"default",
        }
    }

    /// The session under which the cluster records the requests that this user numbers in `named`.
    #[must_use]
    pub fn session(self, named: SessionId) -> SessionId {
        let is_plain = !SessionOwner::is_in(named) && gateway_of(named).is_none();
        if self.is_default && is_plain || mutant::is(Mutant::SessionsShared) {
            return named;
        }
        first_of(hash(named)) | SessionId::from(self.tag)
    }

    /// Whether a session that the cluster has recorded is this user's.
    #[must_use]
    pub fn owns(self, session: SessionId) -> bool {
        if SessionOwner::is_in(session) {
            session as u32 == self.tag
        } else {
            self.is_default
        }
    }

    /// Whether a session includes its owner.
    #[must_use]
    pub fn is_in(session: SessionId) -> bool {
        (session >> 32) as u32 == MARK
    }
}

fn hash(named: SessionId) -> u64 {
    xxh3_64(&named.to_le_bytes())
}

fn first_of(family: u64) -> SessionId {
    SessionId::from(family) << 64 | SessionId::from(MARK) << 32
}

/// The same for a session as a client names it, and for what it becomes for any user.
pub(super) fn family(session: SessionId) -> u64 {
    if SessionOwner::is_in(session) {
        (session >> 64) as u64
    } else {
        hash(session)
    }
}

/// The sessions of the same family that include their owners.
pub(super) fn relatives(session: SessionId) -> RangeInclusive<SessionId> {
    let first = first_of(family(session));
    first..=first | SessionId::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::{GroupId, gateway_session};

    #[test]
    fn no_session_that_a_user_names_is_that_of_another_user_or_a_gateway() {
        let [default, shop, guest] =
            ["default", "shop", "guest"].map(|name| SessionOwner::named(name.as_bytes()));
        let like_a_gateway = gateway_session(1 << 60, GroupId::Shard(3), 9);
        for named in [7, u128::MAX, like_a_gateway] {
            let shops = shop.session(named);
            for other in [default, guest] {
                assert!(!other.owns(shops) && other.owns(other.session(named)));
                assert!(other.session(named) != shops && other.session(shops) != shops);
                assert_eq!(gateway_of(other.session(named)), None);
                assert_eq!(family(other.session(named)), family(named));
            }
            assert!(shop.owns(shops) && relatives(named).contains(&shops));
        }
        assert_eq!(default.session(7), 7);
    }

    /// Copies of a request may come through nodes of different releases.
    #[test]
    fn the_session_of_a_user_never_changes() {
        assert_eq!(
            format!("{:032x}", SessionOwner::named(b"shop").session(0x7f3a)),
            "d2913547be6b71269e3779b94d518cd9"
        );
    }
}
