//! Reads the memory and processor time of this process from `/proc`. If the process runs several nodes (`quorate dev`), these are the
//! sums of all of them.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_base::limits::JOURNAL_MEMORY_BYTES;

/// Memory that each node may need besides its keys: recent log, tables, buffers, interpreters, the snapshot that is being written. Nobody
/// counts it, so this is a rough size of a node without data that has been busy.
const WORK_BYTES: u64 = 128 << 20;
const _: () = assert!(WORK_BYTES > 2 * JOURNAL_MEMORY_BYTES as u64);

/// Sizes in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Memory {
    pub resident: u64,
    /// The largest resident size so far.
    pub peak: u64,
    /// Memory that the kernel has moved to the disk.
    pub swapped: u64,
    /// The memory of the machine.
    pub machine: u64,
}

/// Clock ticks a second in `/proc`: 100 on every Linux that Rust runs on.
const TICKS: f64 = 100.0;

fn kilobytes(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.trim_start_matches(':').split_whitespace().next());
    number.and_then(|number| number.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// The memory of the process and the machine; zeros on systems without `/proc`.
#[must_use]
pub(crate) fn memory() -> Memory {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let machine = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    Memory {
        resident: kilobytes(&status, "VmRSS"),
        peak: kilobytes(&status, "VmHWM"),
        swapped: kilobytes(&status, "VmSwap"),
        machine: kilobytes(&machine, "MemTotal"),
    }
}

/// The resident size before any node of this process had read its data.
static AT_START: AtomicU64 = AtomicU64::new(0);

/// Called when a node starts. Only the first call counts.
pub(crate) fn starts() {
    let (now, order) = (memory().resident, Ordering::Relaxed);
    // Fails if another node has started before.
    let _ = AT_START.compare_exchange(0, now, order, order);
}

/// How much of the memory of the process is explained. mimalloc doesn't tell how much it has given out, so this is what the nodes know of:
/// the program itself, keys, and [`WORK_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Explained {
    /// The resident size before there was data.
    pub start: u64,
    /// With `start`. At most the memory that the process has.
    pub bytes: u64,
    pub resident: u64,
}

impl Explained {
    /// `keys`: memory of the keys of each of the `nodes` in this process.
    #[must_use]
    pub(crate) fn new(memory: Memory, keys: u64, nodes: u64) -> Explained {
        Explained::since(AT_START.load(Ordering::Relaxed), memory, keys, nodes)
    }

    fn since(start: u64, memory: Memory, keys: u64, nodes: u64) -> Explained {
        let all = memory.resident + memory.swapped;
        let start = start.min(memory.resident);
        let data = nodes.saturating_mul(keys.saturating_add(WORK_BYTES));
        Explained {
            start,
            bytes: start.saturating_add(data).min(all),
            resident: memory.resident,
        }
    }

    /// Resident memory for each explained byte. Less than 1 only if the kernel has swapped some of it out.
    #[must_use]
    pub(crate) fn ratio(&self) -> f64 {
        if self.bytes == 0 {
            return 1.0;
        }
        self.resident as f64 / self.bytes as f64
    }

    /// Resident memory that isn't explained. Negative if some is swapped out.
    #[must_use]
    pub(crate) fn rest(&self) -> i64 {
        self.resident.cast_signed() - self.bytes.cast_signed()
    }
}

/// Processor time in seconds: spent in the kernel, and in the program.
#[must_use]
pub(crate) fn cpu() -> (f64, f64) {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The program's name stands in parentheses and may contain spaces.
    let rest = stat.rsplit(')').next().unwrap_or_default();
    let mut fields = rest
        .split_whitespace()
        .skip(11)
        .map(|n| n.parse::<f64>().unwrap_or(0.0));
    let (user, system) = (fields.next().unwrap_or(0.0), fields.next().unwrap_or(0.0));
    (system / TICKS, user / TICKS)
}

/// Formats a size as Redis does: `1.50M`.
#[must_use]
pub(crate) fn human(bytes: u64) -> String {
    let units = ["B", "K", "M", "G", "T", "P"];
    let (mut size, mut unit) = (bytes as f64, 0);
    while size >= 1024.0 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes}B")
    } else {
        format!("{size:.2}{}", units[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_shown_as_by_redis() {
        for (bytes, shown) in [
            (0, "0B"),
            (200, "200B"),
            (2_076_864, "1.98M"),
            (65 << 10, "65.00K"),
        ] {
            assert_eq!(human(bytes), shown);
        }
    }

    #[test]
    fn memory_is_explained_by_the_program_its_keys_and_its_log() {
        const MB: u64 = 1 << 20;
        let memory = |resident: u64, swapped: u64| Memory {
            resident: resident * MB,
            swapped: swapped * MB,
            ..Memory::default()
        };
        let explained = |memory, keys: u64, nodes| Explained::since(20 * MB, memory, keys * MB, nodes);
        let small = explained(memory(140, 0), 0, 1);
        assert_eq!(
            (small.ratio(), small.rest()),
            (1.0, 0),
            "it needs less than it may"
        );
        let large = explained(memory(1200, 0), 852, 1);
        assert_eq!((large.ratio(), large.rest() >> 20), (1.2, 200));
        let three = explained(memory(1200, 0), 200, 3);
        assert_eq!(three.bytes, (20 + 3 * 328) * MB);
        let swapped = explained(memory(500, 500), 852, 1);
        assert_eq!((swapped.ratio(), swapped.rest() >> 20), (0.5, -500));
        let unknown = Explained::since(0, Memory::default(), 0, 1);
        assert_eq!((unknown.ratio(), unknown.rest()), (1.0, 0), "without /proc");
    }

    #[test]
    fn memory_of_this_process_is_read() {
        let memory = memory();
        assert!(
            memory.resident > 1 << 20 && memory.peak >= memory.resident && memory.machine > memory.resident
        );
    }
}
