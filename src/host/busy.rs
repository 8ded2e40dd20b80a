//! How long the threads that run a node's tasks have worked.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::cgroups::{Cgroup, Version};

/// Reads how long the threads of the caller's runtime have worked so far, on average. Call it in a spawned task.
pub type BusyTime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The processor time of a single thread, or the time for which the threads of a pool were not parked.
///
/// The second also includes waits for a processor, but a task can't read the clocks of other threads. It would mislead where nodes with one
/// thread each share a few processors: one of them would seem saturated, although its work would run no faster on another.
///
/// Under a quota of one core or less, a single thread is throttled before it is saturated. The used share of the quota counts then.
#[must_use]
pub fn system_busy_time() -> BusyTime {
    busy_time(Path::new("/"))
}

fn busy_time(root: &Path) -> BusyTime {
    let lowest = Cgroup::all(root, "cpu").iter().filter_map(quota).reduce(f64::min);
    let (clock, cores) = match lowest {
        Some(cores) if cores <= 1.0 => (ClockId::ProcessCPUTime, cores),
        _ => (ClockId::ThreadCPUTime, 1.0),
    };
    Arc::new(move || {
        let metrics = tokio::runtime::Handle::current().metrics();
        let workers = metrics.num_workers();
        if workers == 1 {
            return processor_time(clock).div_f64(cores);
        }
        let all: Duration = (0..workers)
            .map(|worker| metrics.worker_total_busy_duration(worker))
            .sum();
        all / workers as u32
    })
}

fn processor_time(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

/// A group's quota in cores. `None`: it has no limit.
fn quota(group: &Cgroup) -> Option<f64> {
    let (time, period) = match group.version {
        Version::One => (
            group.number("cpu.cfs_quota_us")?,
            group.number("cpu.cfs_period_us")?,
        ),
        Version::Two => {
            let text = group.text("cpu.max")?;
            let (time, period) = text.trim().split_once(' ')?;
            (time.parse().ok()?, period.parse().ok()?)
        }
    };
    (time > 0 && period > 0).then(|| time as f64 / period as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroups::tests::root;

    #[tokio::test]
    async fn a_single_thread_is_saturated_when_the_process_uses_up_its_quota() {
        let mounts =
            "1 0 0:1 / /two rw - cgroup2 cgroup2 rw\n2 0 0:2 / /one rw - cgroup cgroup rw,cpu,cpuacct\n";
        for (file, quota, clock, factor) in [
            ("two/pod/cpu.max", "25000 100000\n", ClockId::ProcessCPUTime, 4),
            ("two/pod/cpu.max", "max 100000\n", ClockId::ThreadCPUTime, 1),
            ("one/box/cpu.cfs_quota_us", "5000\n", ClockId::ProcessCPUTime, 2),
            ("one/box/cpu.cfs_quota_us", "-1\n", ClockId::ThreadCPUTime, 1),
        ] {
            let root = root(&[
                ("proc/self/mountinfo", mounts.into()),
                ("proc/self/cgroup", "3:cpu,cpuacct:/box\n0::/pod/box\n".into()),
                ("two/pod/box/cpu.max", "150000 100000\n".into()),
                ("one/box/cpu.cfs_period_us", "10000\n".into()),
                (file, quota.into()),
            ]);
            let busy_time = busy_time(root.path());
            let (before, busy, after) = (processor_time(clock), busy_time(), processor_time(clock));
            assert!(
                (before * factor..=after * factor).contains(&busy),
                "{file}: {quota}"
            );
        }
    }
}
