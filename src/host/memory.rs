//! Free memory for this process: of the machine, and of the control groups that a container runtime or service manager has
//! put the process into. The lowest value counts.
//!
//! A container may see only its own group, while the limit is on a parent, as on that of a task in ECS. Version 1 tells such a limit. Version
//! 2 doesn't, so an operator has to state it ([`with_stated_limit`]).

use std::fs::read_to_string;
use std::path::Path;
use std::sync::Arc;

use crate::cgroups::{Cgroup, Version};

/// Memory in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// The lowest limit. Other processes may share it.
    pub limit: u64,
    /// Free memory, including file cache that the kernel can drop.
    pub free: u64,
    /// Memory of this process, including what its allocator keeps for reuse.
    pub own: u64,
}

impl Room {
    fn within(self, (limit, free): (u64, u64)) -> Room {
        Room {
            limit: self.limit.min(limit),
            free: self.free.min(free),
            ..self
        }
    }
}

/// Measures the memory. `None`: unknown on this system.
pub type LookAtMemory = Arc<dyn Fn() -> Option<Room> + Send + Sync>;

/// Reads Linux's files below `root`, which is `/` except in tests. Other systems are asked by system calls.
#[must_use]
pub fn system_memory(root: &Path) -> LookAtMemory {
    #[cfg(not(target_os = "linux"))]
    if root == Path::new("/") {
        return Arc::new(without_proc);
    }
    let root = root.to_path_buf();
    // Read once, because the list of mounts may be long. A process is in its groups before it starts.
    let groups = Cgroup::all(&root, "memory");
    Arc::new(move || look(&root, &groups))
}

/// Adds a limit that the system doesn't show. What else counts against it is unknown too, so only this process does. 0: there is none.
#[must_use]
pub fn with_stated_limit(look: LookAtMemory, limit: u64) -> LookAtMemory {
    if limit == 0 {
        return look;
    }
    Arc::new(move || look().map(|room| room.within((limit, limit.saturating_sub(room.own)))))
}

#[cfg(any(test, not(target_os = "linux")))]
fn without_proc() -> Option<Room> {
    use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System, get_current_pid};
    let (mut system, me) = (System::new().ok()?, get_current_pid().ok()?);
    system.refresh_memory();
    let only_memory = ProcessRefreshKind::nothing().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[me]), false, only_memory);
    let room = Room {
        limit: system.total_memory(),
        // What macOS calls available includes pages that are in use.
        free: system.total_memory().saturating_sub(system.used_memory()),
        own: system.process(me).map_or(0, sysinfo::Process::memory),
    };
    (room.limit > 0).then_some(room)
}

fn look(root: &Path, groups: &[Cgroup]) -> Option<Room> {
    let machine = read_to_string(root.join("proc/meminfo")).ok()?;
    let of = |name| Some(field(&machine, name)?.saturating_mul(1024));
    let (total, available) = (of("MemTotal:")?, of("MemAvailable:")?);
    let own = read_to_string(root.join("proc/self/status")).unwrap_or_default();
    let rooms = groups.iter().filter_map(room_in);
    let machine = Room {
        limit: total,
        free: available,
        own: field(&own, "RssAnon:").unwrap_or(0).saturating_mul(1024),
    };
    Some(rooms.fold(machine, Room::within))
}

/// The number behind a name, in a file with one name and number on each line.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| (words.next() == Some(name)).then(|| words.next()?.parse().ok())?)
}

/// A group's limit and free memory. `None`: it has no limit.
fn room_in(group: &Cgroup) -> Option<(u64, u64)> {
    let stat = || group.text("memory.stat").unwrap_or_default();
    let (limit, used, stat, prefix) = match group.version {
        Version::One => {
            // The second is the lowest limit of the group and its ancestors, including those that aren't visible here.
            let stat = stat();
            let limits = [
                group.number("memory.limit_in_bytes"),
                field(&stat, "hierarchical_memory_limit"),
            ];
            // Without a limit, both have a number just below 2^63.
            let limit = limits
                .into_iter()
                .flatten()
                .min()
                .filter(|limit| *limit < 1 << 62)?;
            (limit, group.number("memory.usage_in_bytes")?, stat, "total_")
        }
        Version::Two => {
            // Above `high` the kernel throttles the process so much that it stalls.
            let limits = [group.number("memory.max"), group.number("memory.high")];
            let limit = limits.into_iter().flatten().min()?;
            (limit, group.number("memory.current")?, stat(), "")
        }
    };
    let pages = |name: &str| field(&stat, &format!("{prefix}{name}")).unwrap_or(0);
    let (dirty, writeback) = match group.version {
        Version::One => ("dirty", "writeback"),
        Version::Two => ("file_dirty", "file_writeback"),
    };
    let files = pages("inactive_file") + pages("active_file");
    let cache = files.saturating_sub(pages(dirty) + pages(writeback));
    let free = limit.saturating_sub(used.saturating_sub(cache));
    Some((limit, free))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroups::tests::root;

    const MB: u64 = 1 << 20;

    fn machine(total: u64, available: u64) -> (&'static str, String) {
        let text = format!(
            "MemTotal:  {} kB\nMemFree: 1 kB\nMemAvailable:  {} kB\n",
            total / 1024,
            available / 1024
        );
        ("proc/meminfo", text)
    }

    #[test]
    fn memory_is_known_on_systems_without_proc() {
        let room = without_proc().expect("the system tells");
        assert!(
            room.own > 0 && room.free > 0 && room.own.max(room.free) < room.limit,
            "{room:?}"
        );
    }

    fn room(files: &[(&str, String)]) -> Option<Room> {
        system_memory(root(files).path())()
    }

    #[test]
    fn without_control_groups_the_memory_of_the_machine_counts() {
        let free = 300 * MB;
        let machine = machine(1000 * MB, free);
        let expected = Room {
            limit: 1000 * MB,
            free,
            own: 7 * MB,
        };
        let status = (
            "proc/self/status",
            format!("VmRSS: 1 kB\nRssAnon:\t {} kB\n", 7 << 10),
        );
        assert_eq!(room(&[machine, status]), Some(expected));
        assert_eq!(room(&[]), None);
    }

    #[test]
    fn the_limit_of_a_parent_group_counts_and_file_cache_is_free() {
        let stat = format!(
            "anon 7\ninactive_file {}\nactive_file {}\nfile_dirty {}\nfile_writeback 0\n",
            40 * MB,
            20 * MB,
            10 * MB
        );
        let files = [
            machine(1000 * MB, 900 * MB),
            (
                "proc/self/mountinfo",
                "29 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n".into(),
            ),
            ("proc/self/cgroup", "0::/pod/box\n".into()),
            ("sys/fs/cgroup/pod/memory.max", format!("{}\n", 500 * MB)),
            ("sys/fs/cgroup/pod/memory.high", "max\n".into()),
            ("sys/fs/cgroup/pod/memory.current", format!("{}\n", 400 * MB)),
            ("sys/fs/cgroup/pod/memory.stat", stat),
            ("sys/fs/cgroup/pod/box/memory.max", "max\n".into()),
            ("sys/fs/cgroup/pod/box/memory.high", "max\n".into()),
            ("sys/fs/cgroup/pod/box/memory.current", format!("{}\n", 390 * MB)),
        ];
        let expected = Room {
            limit: 500 * MB,
            free: 150 * MB,
            own: 0,
        };
        assert_eq!(room(&files), Some(expected));
    }

    #[test]
    fn a_version_one_container_may_see_its_own_group_as_the_root() {
        let mount = "36 32 0:33 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                     30 32 0:31 /docker/1f /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n";
        let group = "4:memory:/docker/1f\n3:cpu:/docker/1f\n0::/\n";
        let of = |limit: u64| {
            [
                machine(1000 * MB, 900 * MB),
                ("proc/self/mountinfo", mount.into()),
                ("proc/self/cgroup", group.into()),
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", limit.to_string()),
                (
                    "sys/fs/cgroup/memory/memory.usage_in_bytes",
                    (200 * MB).to_string(),
                ),
                (
                    "sys/fs/cgroup/memory/memory.stat",
                    format!("inactive_file 1\ntotal_inactive_file {}\n", 50 * MB),
                ),
            ]
        };
        let expected = Room {
            limit: 256 * MB,
            free: 106 * MB,
            own: 0,
        };
        assert_eq!(room(&of(256 * MB)), Some(expected));
        let unlimited = room(&of(9_223_372_036_854_771_712)).expect("the machine's");
        assert_eq!((unlimited.limit, unlimited.free), (1000 * MB, 900 * MB));
    }

    #[test]
    fn version_one_tells_the_limit_of_a_parent_that_is_not_visible() {
        const NONE: u64 = 9_223_372_036_854_771_712;
        let mount = "36 32 0:33 /ecs/task/box /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        for (own, lowest, expected) in [
            (NONE, 512 * MB, (512, 362)),
            (600 * MB, 512 * MB, (512, 362)),
            (256 * MB, 256 * MB, (256, 106)),
            (NONE, NONE, (1000, 900)),
        ] {
            let stat = format!(
                "hierarchical_memory_limit {lowest}\nhierarchical_memsw_limit {NONE}\ntotal_inactive_file {}\n",
                50 * MB
            );
            let files = [
                machine(1000 * MB, 900 * MB),
                ("proc/self/mountinfo", mount.into()),
                ("proc/self/cgroup", "4:memory:/ecs/task/box\n".into()),
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", own.to_string()),
                (
                    "sys/fs/cgroup/memory/memory.usage_in_bytes",
                    (200 * MB).to_string(),
                ),
                ("sys/fs/cgroup/memory/memory.stat", stat),
            ];
            let room = room(&files).expect("there are files");
            assert_eq!((room.limit / MB, room.free / MB), expected);
        }
    }

    #[test]
    fn a_stated_limit_counts_where_it_is_the_lowest() {
        let root = root(&[
            machine(1000 * MB, 700 * MB),
            ("proc/self/status", format!("RssAnon: {} kB\n", 200 << 10)),
            (
                "proc/self/mountinfo",
                "29 23 0:26 / /sys/fs/cgroup ro - cgroup2 cgroup2 rw\n".into(),
            ),
            ("proc/self/cgroup", "0::/\n".into()),
            ("sys/fs/cgroup/memory.max", "max\n".into()),
        ]);
        for (stated, expected) in [
            (0, (1000, 700)),
            (512, (512, 312)),
            (100, (100, 0)),
            (2000, (1000, 700)),
        ] {
            let room = with_stated_limit(system_memory(root.path()), stated * MB)().expect("there are files");
            assert_eq!((room.limit / MB, room.free / MB), expected);
        }
    }
}
