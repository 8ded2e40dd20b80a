//! Estimates the size of a shard's next snapshot, for the disk reserve.

use quorate_machine::{Machine, Shard};

use super::shared::State;

/// The last snapshot says little about keys that took less memory than this, since it has replies and sessions, too.
const SAMPLE_BYTES_MIN: u64 = 64 << 10;

pub(super) fn memory_of(machine: &Machine) -> u64 {
    machine.as_shard().map_or(0, Shard::bytes)
}

/// In bytes. A coordinator's snapshots count as constant.
pub(crate) fn next_size(state: &State) -> u64 {
    let (last, logged) = (state.snapshot_bytes, state.bytes_since_snapshot);
    let shard = state.machine.as_shard();
    shard.map_or(last, |shard| {
        estimate(shard.bytes(), last, state.snapshot_memory, logged)
    })
}

/// Most values are smaller in a snapshot than in `memory`. Streams can be many times larger, since only in memory do their entries share
/// field names. So the ratio of the `last` snapshot to the memory at its time counts, as far as the log since then can explain the result.
fn estimate(memory: u64, last: u64, last_memory: u64, logged: u64) -> u64 {
    let scaled = u128::from(memory) * u128::from(last) / u128::from(last_memory.max(SAMPLE_BYTES_MIN));
    memory.max(scaled.min(u128::from(last + logged)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_snapshots_that_are_larger_than_memory() {
        for (what, mib, expected) in [
            ("no snapshot yet", [10, 0, 0, 50], 10),
            ("small keys", [200, 50, 100, 80], 200),
            ("a stream has doubled", [20, 100, 10, 150], 200),
            ("it was trimmed", [1, 100, 10, 0], 10),
            ("strings were added beside it", [60, 100, 10, 50], 150),
            ("all was deleted", [0, 100, 10, 50], 0),
        ] {
            let [memory, last, last_memory, logged] = mib.map(|size: u64| size << 20);
            assert_eq!(
                estimate(memory, last, last_memory, logged) >> 20,
                expected,
                "{what}"
            );
        }
    }
}
