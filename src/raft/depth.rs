//! Decides how many log entries a group has in flight.
//!
//! If the processor is the limit, one is best, because a large entry costs about as much as a small one. If disks and links are, a request
//! would wait for a whole round of the entry before its own. The shortest recent round tells the two apart: load lengthens most rounds, but
//! only disks and links lengthen all. (TCP BBR estimates its round trip in the same way.)
//!
//! With one entry in flight, the cores are idle while all clients wait for the same round. On fast disks, more entries fill that time but
//! gain no throughput: they get two fifths smaller, and each has a fixed cost of about four `SET`s.

use std::time::Duration;

use quorate_base::bounds::BATCHES_IN_FLIGHT_MAX;

/// One entry is in flight for each such time in a round. It is somewhat more than the processor time that an entry costs on three nodes.
const SPACING: Duration = Duration::from_micros(750);
/// A round is congested if it takes so many times as long as the shortest.
const CONGESTED: u32 = 8;
/// A round counts as recent for at least this many entries.
const WINDOW: u32 = 20_000;

/// The shortest recent round of a log entry, or of a batch of transactions.
#[derive(Default)]
pub struct Rounds {
    /// Those of the window before and of this one.
    shortest: [Option<Duration>; 2],
    entries: u32,
}

impl Rounds {
    /// Records how long a round took.
    pub fn note(&mut self, took: Duration) {
        if self.entries == WINDOW {
            (self.shortest, self.entries) = ([self.shortest[1], None], 0);
        }
        self.entries += 1;
        self.shortest[1] = Some(self.shortest[1].map_or(took, |shortest| shortest.min(took)));
    }

    fn shortest(&self) -> Duration {
        self.shortest.iter().flatten().min().copied().unwrap_or_default()
    }

    /// Whether a round that took so long has mostly waited for processors. Fewer and larger rounds then shorten all of them.
    #[must_use]
    pub fn is_congested(&self, took: Duration) -> bool {
        took > self.shortest().max(SPACING) * CONGESTED
    }

    /// The number of entries in flight.
    pub(crate) fn depth(&self) -> usize {
        let shortest = self.shortest();
        let fitting = shortest.as_micros() / SPACING.as_micros();
        let most = BATCHES_IN_FLIGHT_MAX.get() as u128;
        BATCHES_IN_FLIGHT_MAX.note_if(fitting > most);
        fitting.clamp(1, most) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_overlap_only_if_no_recent_round_was_short() {
        let (mut rounds, slow) = (Rounds::default(), Duration::from_millis(10));
        assert_eq!(rounds.depth(), 1);
        rounds.note(slow);
        assert_eq!(rounds.depth(), BATCHES_IN_FLIGHT_MAX.get());
        rounds.note(Duration::from_micros(400));
        (0..WINDOW).for_each(|_| rounds.note(slow));
        assert_eq!(rounds.depth(), 1);
        (0..WINDOW).for_each(|_| rounds.note(slow));
        assert_eq!(rounds.depth(), BATCHES_IN_FLIGHT_MAX.get());
    }
}
