//! What a string has besides its bytes, as numbers that can be sent to another cluster.

use super::{Blob, Flagged, Locked, Value, ValueRef};

/// A plain string has the default. No string has both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Marks {
    /// The fencing token of a lock.
    pub token: u64,
    /// The flags of memcached clients, and then one bit each for "stale" and "won". CAS numbers mean nothing in another cluster.
    pub memcached: u64,
}

impl Marks {
    #[must_use]
    pub fn of(value: ValueRef<'_>) -> Marks {
        let memcached = match value.whole() {
            Some(Value::Flagged(it)) => {
                u64::from(it.flags) << 2 | u64::from(it.stale) << 1 | u64::from(it.won)
            }
            _ => 0,
        };
        let token = value.token().unwrap_or(0);
        Marks { token, memcached }
    }

    /// A string with these marks. `None` if no string can have them.
    pub(crate) fn on(self, string: Blob) -> Option<Value> {
        Some(match (self.token, self.memcached) {
            (0, 0) => Value::Str(string),
            (token, 0) if i64::try_from(token).is_ok() => {
                Value::Locked(Box::new(Locked { owner: string, token }))
            }
            (0, bits) => Value::Flagged(Box::new(Flagged {
                data: string,
                flags: u32::try_from(bits >> 2).ok()?,
                stale: bits & 2 != 0,
                won: bits & 1 != 0,
                issued_cas: 0,
            })),
            _ => return None,
        })
    }
}
