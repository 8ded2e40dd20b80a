//! The wait queues of one shard's keys, for blocked clients.
//! Decides which of them are called when a key is written. Does no I/O; `blocked_clients.rs` runs it at the shard's
//! leader.
//!
//! ```text
//!  join ─▶ waits in the queues of all its keys ─call─▶ its client runs the command ─┬─ done: leave
//!                                                                                   └─ found nothing: join again, at the old place
//! ```
//!
//! At most as many clients are called to a key as will find an element there.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;

use crate::rpc::payloads::WaiterId;
use quorate_machine::commands::Need;

/// Position in a queue: the time at which the client began to wait. Clients with the same time are in the order
/// of their joins.
type QueuePosition = (Instant, u64);

type QueueKey = (Bytes, Need);

/// The wait queues of one shard. `A` is what [`WaitQueues::serve`] returns for each client that it calls.
#[derive(Debug)]
pub(crate) struct WaitQueues<A> {
    waiters: BTreeMap<WaiterId, Waiter<A>>,
    queues: BTreeMap<QueueKey, Queue>,
    joins: u64,
}

#[derive(Debug)]
enum Waiter<A> {
    Waits {
        place: QueuePosition,
        queues: Vec<QueueKey>,
        call: A,
    },
    Called {
        queue: QueueKey,
        queues: Vec<QueueKey>,
        at: Instant,
    },
}

#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeMap<QueuePosition, WaiterId>,
    /// Clients that were called to this key and have not left yet.
    called: usize,
}

impl<A> Default for WaitQueues<A> {
    fn default() -> Self {
        WaitQueues {
            waiters: BTreeMap::new(),
            queues: BTreeMap::new(),
            joins: 0,
        }
    }
}

impl<A> WaitQueues<A> {
    /// Adds a client that began to wait at `since`, or moves it there. Returns the keys to
    /// [`WaitQueues::serve`] next.
    pub(crate) fn join(
        &mut self,
        id: WaiterId,
        keys: Vec<(Bytes, Need)>,
        since: Instant,
        call: A,
    ) -> BTreeSet<Bytes> {
        let mut changed = self.leave(id);
        self.joins += 1;
        let place = (since, self.joins);
        for key in &keys {
            self.queues
                .entry(key.clone())
                .or_default()
                .waiting
                .insert(place, id);
        }
        changed.extend(keys.iter().map(|(key, _)| key.clone()));
        let queues = keys;
        self.waiters.insert(id, Waiter::Waits { place, queues, call });
        changed
    }

    /// Removes a client. Returns its keys: the next client there may have its turn, or nobody waits for the key
    /// any more.
    pub(crate) fn leave(&mut self, id: WaiterId) -> BTreeSet<Bytes> {
        match self.waiters.remove(&id) {
            None => BTreeSet::new(),
            Some(Waiter::Waits { place, queues, .. }) => {
                self.take_out(place, &queues);
                names(queues)
            }
            Some(Waiter::Called { queue, queues, .. }) => {
                if let Some(counted) = self.queues.get_mut(&queue) {
                    counted.called = counted.called.saturating_sub(1);
                }
                self.forget_if_unused(&queue);
                names(queues)
            }
        }
    }

    fn take_out(&mut self, place: QueuePosition, queues: &[QueueKey]) {
        for key in queues {
            if let Some(queue) = self.queues.get_mut(key) {
                queue.waiting.remove(&place);
            }
            self.forget_if_unused(key);
        }
    }

    fn forget_if_unused(&mut self, key: &QueueKey) {
        let unused = |queue: &Queue| queue.waiting.is_empty() && queue.called == 0;
        if self.queues.get(key).is_some_and(unused) {
            self.queues.remove(key);
        }
    }

    /// Calls the next clients at `key`. `serves` returns how many clients with the same need can find something
    /// there at the same time. Clients that were called before and have not left are included in that number.
    pub(crate) fn serve(&mut self, key: &Bytes, now: Instant, serves: impl Fn(&Need) -> usize) -> Vec<A> {
        let mut calls = Vec::new();
        let needs: Vec<QueueKey> = self
            .queues
            .range((key.clone(), Need::FIRST)..)
            .map(|(queue, _)| queue)
            .take_while(|(other, _)| other == key)
            .cloned()
            .collect();
        for queue_key in needs {
            let most = serves(&queue_key.1);
            while let Some(queue) = self.queues.get_mut(&queue_key)
                && queue.called < most
                && let Some((_, id)) = queue.waiting.pop_first()
            {
                calls.extend(self.call(id, &queue_key, now));
            }
        }
        calls
    }

    /// Calls a client before its turn. `None` if it isn't waiting.
    pub(crate) fn call_now(&mut self, id: WaiterId, now: Instant) -> Option<A> {
        let Some(Waiter::Waits { queues, .. }) = self.waiters.get(&id) else {
            return None;
        };
        let queue = queues.first()?.clone();
        self.call(id, &queue, now)
    }

    fn call(&mut self, id: WaiterId, queue: &QueueKey, at: Instant) -> Option<A> {
        let Some(Waiter::Waits { place, queues, call }) = self.waiters.remove(&id) else {
            return None;
        };
        if let Some(queue) = self.queues.get_mut(queue) {
            queue.called += 1;
        }
        self.take_out(place, &queues);
        let queue = queue.clone();
        self.waiters.insert(id, Waiter::Called { queue, queues, at });
        Some(call)
    }

    /// The keys that may have something for a client without being written, because time passes.
    #[must_use]
    pub(crate) fn depend_on_time(&self) -> BTreeSet<Bytes> {
        let queues = self.queues.keys().filter(|(_, need)| need.depends_on_time());
        queues.map(|(key, _)| key.clone()).collect()
    }

    /// The clients that have not been called, and to which `is_meant` applies at their first key.
    pub(crate) fn waiting_for(&self, is_meant: impl Fn(&Bytes, &Need) -> bool) -> Vec<WaiterId> {
        let meant = self.waiters.iter().filter(|(_, waiter)| match waiter {
            Waiter::Waits { queues, .. } => queues.first().is_some_and(|(key, need)| is_meant(key, need)),
            Waiter::Called { .. } => false,
        });
        meant.map(|(id, _)| *id).collect()
    }

    /// How many clients wait for the key or were called to it, by their need.
    #[must_use]
    pub(crate) fn clients(&self, key: &Bytes) -> Vec<(Need, usize)> {
        let from = self.queues.range((key.clone(), Need::FIRST)..);
        let of_key = from.take_while(|((other, _), _)| other == key);
        of_key
            .map(|((_, need), queue)| (need.clone(), queue.waiting.len() + queue.called))
            .collect()
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// All clients; for those that were called, also the time of the call.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = (WaiterId, Option<Instant>)> + '_ {
        self.waiters.iter().map(|(&id, waiter)| match waiter {
            Waiter::Waits { .. } => (id, None),
            Waiter::Called { at, .. } => (id, Some(*at)),
        })
    }
}

fn names(queues: Vec<QueueKey>) -> BTreeSet<Bytes> {
    queues.into_iter().map(|(key, _)| key).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)]
    use std::time::Duration;

    use super::*;
    use quorate_machine::commands::parsed;

    fn id(number: u64) -> WaiterId {
        WaiterId {
            node: 1,
            boot: 7,
            number,
        }
    }

    fn list(keys: &[&'static str]) -> Vec<(Bytes, Need)> {
        let key = |key: &&'static str| (Bytes::from_static(key.as_bytes()), Need::List);
        keys.iter().map(key).collect()
    }

    fn key(key: &'static str) -> Bytes {
        Bytes::from_static(key.as_bytes())
    }

    #[test]
    fn clients_are_called_in_order_and_only_as_many_as_there_are_elements() {
        let now = Instant::now();
        let mut queues = WaitQueues::default();
        for number in 1..=3 {
            queues.join(id(number), list(&["a"]), now, number);
        }
        assert_eq!(queues.serve(&key("a"), now, |_| 0), Vec::<u64>::new());
        assert_eq!(queues.serve(&key("a"), now, |_| 2), [1, 2]);
        assert_eq!(
            queues.serve(&key("a"), now, |_| 2),
            Vec::<u64>::new(),
            "both elements are reserved for the called clients"
        );
        assert_eq!(queues.leave(id(1)), BTreeSet::from([key("a")]));
        // One element is left, and the second client is still about to take it.
        assert_eq!(queues.serve(&key("a"), now, |_| 1), Vec::<u64>::new());
        queues.leave(id(2));
        assert_eq!(queues.serve(&key("a"), now, |_| 1), [3]);
        queues.leave(id(3));
        assert!(queues.is_empty() && queues.clients(&key("a")).is_empty() && queues.queues.is_empty());
    }

    #[test]
    fn a_client_that_found_nothing_keeps_its_place() {
        let now = Instant::now();
        let mut queues = WaitQueues::default();
        let waited = |seconds| now.checked_sub(Duration::from_secs(seconds)).unwrap_or(now);
        queues.join(id(1), list(&["a"]), waited(9), 1);
        queues.join(id(2), list(&["a"]), waited(8), 2);
        assert_eq!(queues.serve(&key("a"), now, |_| 1), [1]);
        queues.join(id(1), list(&["a"]), waited(9), 1);
        assert_eq!(queues.serve(&key("a"), now, |_| 1), [1]);
        // A client that comes from the previous leader and has waited longest.
        queues.join(id(3), list(&["a"]), waited(20), 3);
        queues.leave(id(1));
        assert_eq!(queues.serve(&key("a"), now, |_| 2), [3, 2]);
    }

    #[test]
    fn a_free_lock_is_offered_to_one_owner_at_a_time() {
        let now = Instant::now();
        let mut queues = WaitQueues::default();
        for (number, owner) in [(1, "zoe"), (2, "ann")] {
            let waits = parsed(&format!("LOCK a {owner} 100 WAIT 0")).waits();
            queues.join(id(number), waits.expect("it waits").keys, now, number);
        }
        let free = |_: &Need| 1;
        assert_eq!(queues.serve(&key("a"), now, free), [1]);
        assert_eq!(queues.serve(&key("a"), now, free), Vec::<u64>::new());
        queues.leave(id(1));
        assert_eq!(queues.serve(&key("a"), now, free), [2]);
    }

    #[test]
    fn one_call_ends_the_wait_for_all_keys_and_each_type_has_its_own_queue() {
        let now = Instant::now();
        let mut queues = WaitQueues::default();
        queues.join(id(1), list(&["a", "b"]), now, 1);
        queues.join(id(2), vec![(key("a"), Need::SortedSet)], now, 2);
        queues.join(id(3), list(&["b"]), now, 3);
        let sorted = |need: &Need| usize::from(*need == Need::SortedSet);
        assert_eq!(
            queues.serve(&key("a"), now, sorted),
            [2],
            "the list waiter before it is no obstacle"
        );
        assert_eq!(queues.serve(&key("a"), now, |need| 1 - sorted(need)), [1]);
        assert_eq!(
            queues.serve(&key("b"), now, |_| 1),
            [3],
            "the first client was called to another key"
        );
        for number in 1..=3 {
            queues.leave(id(number));
        }
        assert!(queues.is_empty() && queues.queues.is_empty());
    }
}
