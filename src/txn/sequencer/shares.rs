//! Keeps log entries short while light clients write, since each of them waits for the whole entry before its own, and for that one.
//!
//! An entry then takes only a few bulky requests. That costs them little: the fixed cost of an entry is small beside theirs.

use std::time::Duration;

use quorate_machine::Request;

/// A request is light with at most this number of items, and bulky with more than that.
const LIGHT_ITEMS: usize = 16;
const BULKY_ITEMS: usize = 256;
/// An entry takes bulky requests until they have this number of items.
const SHARED_ITEMS: usize = 512;
/// A light client is expected to come again within this time.
const EXPECTED: Duration = Duration::from_millis(500);
/// After this time a bulky request goes in any case, long before it would time out.
const HELD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Shares {
    light_until: Duration,
    /// What the next entry still takes.
    room: usize,
}

impl Shares {
    /// Notes a request that has arrived. Returns its items if it is bulky, and 0 otherwise.
    pub(super) fn note_arrival(&mut self, request: &Request, now: Duration) -> usize {
        // Joined writes are those of many light clients.
        let items = if request.is_joined() {
            Some(1)
        } else {
            request.client_items()
        };
        if items.is_some_and(|items| items <= LIGHT_ITEMS) {
            self.light_until = now + EXPECTED;
        }
        items.filter(|items| *items > BULKY_ITEMS).unwrap_or(0)
    }

    pub(super) fn begin_entry(&mut self, now: Duration) {
        self.room = if now < self.light_until {
            SHARED_ITEMS
        } else {
            usize::MAX
        };
    }

    /// Whether a bulky request has to wait further. The first one always fits, so each entry shortens their queue.
    pub(super) fn holds(&self, waited: Duration) -> bool {
        self.room == 0 && waited < HELD
    }

    pub(super) fn take(&mut self, bulk: usize) {
        self.room = self.room.saturating_sub(bulk);
    }
}
