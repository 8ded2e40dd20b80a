//! A linked list of the known operations that aren't in the order yet: their calls and returns, sorted by time. Operations are removed and
//! restored in O(1), in reverse order (Knuth's dancing links).

/// An entry of the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The call of this operation. It may come next if no return is in front of it.
    Call(usize),
    /// The return of this operation. Everything behind it must wait until the operation is in the order.
    Return(usize),
    End,
}

/// Entries are numbered: `2n` is the call of operation `n`, `2n + 1` its return, and the highest number is the list's head.
#[derive(Debug)]
pub(super) struct Timeline {
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The time of each entry.
    times: Vec<u64>,
}

impl Timeline {
    /// Creates the list from the operations' (invoked, returned). At equal times, calls come before returns, so that the operations count
    /// as concurrent.
    pub(super) fn new(spans: &[(u64, u64)]) -> Timeline {
        let mut times: Vec<u64> = Vec::with_capacity(2 * spans.len() + 1);
        for (invoked, returned) in spans {
            assert!(invoked <= returned, "an operation returned before it was invoked");
            times.extend([*invoked, *returned]);
        }
        let mut order: Vec<usize> = (0..times.len()).collect();
        order.sort_by_key(|place| (times[*place], place % 2, *place));
        let head = times.len();
        times.push(u64::MAX);
        let mut timeline = Timeline {
            next: vec![head; head + 1],
            previous: vec![head; head + 1],
            times,
        };
        let mut last = head;
        for place in order {
            timeline.link(last, place);
            last = place;
        }
        timeline.link(last, head);
        timeline
    }

    fn link(&mut self, left: usize, right: usize) {
        self.next[left] = right;
        self.previous[right] = left;
    }

    /// The number of the list's head, which is in front of the first entry.
    pub(super) fn head(&self) -> usize {
        self.next.len() - 1
    }

    /// The entry after `place`, with its number.
    pub(super) fn after(&self, place: usize) -> (usize, Place) {
        let next = self.next[place];
        let what = match next {
            end if end == self.head() => Place::End,
            call if call % 2 == 0 => Place::Call(call / 2),
            back => Place::Return(back / 2),
        };
        (next, what)
    }

    /// The operations that may come next in the order, by time of invocation.
    pub(super) fn candidates(&self) -> impl Iterator<Item = usize> + '_ {
        let mut place = self.head();
        std::iter::from_fn(move || {
            let (next, Place::Call(operation)) = self.after(place) else {
                return None;
            };
            place = next;
            Some(operation)
        })
    }

    /// The time of the first return in the list, or `u64::MAX`. Operations that were invoked later can't come next.
    pub(super) fn deadline(&self) -> u64 {
        let mut place = self.head();
        loop {
            let (next, what) = self.after(place);
            match what {
                Place::Call(_) => place = next,
                Place::Return(_) | Place::End => return self.times[next],
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next[self.head()] == self.head()
    }

    /// Removes an operation from the list.
    pub(super) fn take(&mut self, operation: usize) {
        for place in [2 * operation, 2 * operation + 1] {
            self.link_around(place);
        }
    }

    /// Removes an entry. It keeps its own links, by which `put_back` finds its old position.
    fn link_around(&mut self, place: usize) {
        let (left, right) = (self.previous[place], self.next[place]);
        self.link(left, right);
    }

    /// Undoes [`take`](Timeline::take). `operation` must be the last one that was taken and not put back.
    pub(super) fn put_back(&mut self, operation: usize) {
        for place in [2 * operation + 1, 2 * operation] {
            let (left, right) = (self.previous[place], self.next[place]);
            self.next[left] = place;
            self.previous[right] = place;
        }
    }
}
