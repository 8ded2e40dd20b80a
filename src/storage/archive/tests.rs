use std::fs;
use std::time::Duration;

use super::*;

const NOW: Millis = 20_512 * DAY_MS;
const GROUP: u32 = 0x1_0003;
const POLLS: u32 = 2000;

struct Fixture {
    dir: tempfile::TempDir,
    now: Arc<AtomicU64>,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture {
            dir: tempfile::tempdir().expect("a directory"),
            now: Arc::new(AtomicU64::new(NOW)),
        }
    }

    fn start(&self, dir: &str) -> Archive {
        let now = Arc::clone(&self.now);
        Archive::start(ArchiveOptions {
            dir: self.dir.path().join(dir),
            cluster_id: 7,
            node: 1,
            days: 3,
            now: Arc::new(move || now.load(Ordering::Relaxed)),
        })
        .expect("a thread")
    }
}

fn payload(index: u64) -> Bytes {
    vec![index as u8; index as usize * 100].into()
}

fn note(archive: &Archive, indexes: impl IntoIterator<Item = u64>) {
    for index in indexes {
        archive.note(GROUP, index, payload(index));
    }
}

fn indexes(folder: &Path) -> Vec<u64> {
    let Ok(found) = files_in(folder) else {
        return Vec::new();
    };
    let entries = found.logs.iter().flat_map(|log| log.entries().expect("it opens"));
    let entries = entries.map(|entry| entry.expect("it can be read"));
    entries
        .inspect(|entry| assert_eq!((entry.group, &entry.payload), (GROUP, &payload(entry.index))))
        .map(|entry| entry.index)
        .collect()
}

/// The writer is a thread of its own.
fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..POLLS {
        if is_so() {
            return;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    panic!("never: {what}");
}

#[test]
fn entries_and_states_are_read_back_and_damage_ends_a_file() {
    let place = Fixture::new();
    let archive = place.start("archive");
    let folder = archive.folders[2].clone();
    assert!(archive.wants_state(GROUP));
    note(&archive, 0..20);
    let state = vec![5; 3 << 20];
    let kept = archive.keep_state(GROUP, 19, NOW, |put| state.chunks(1000).try_for_each(put));
    kept.expect("it is written");
    assert!(!archive.wants_state(GROUP));
    drop(archive);
    wait_until("all is written", || indexes(&folder).len() == 20);

    let found = files_in(&folder).expect("a folder");
    let read = || {
        let mut read = Vec::new();
        let taken = found.states[0].read(|piece| {
            read.extend_from_slice(piece);
            Ok(())
        });
        taken.map(|()| read)
    };
    assert_eq!((found.states[0].group, found.states[0].index), (GROUP, 19));
    assert!(read().expect("it is whole") == state);
    for (path, at) in [(&found.states[0].path, 1 << 20), (&found.logs[0].path, 4000)] {
        let mut bytes = fs::read(path).expect("a file");
        bytes[at] ^= 1;
        fs::write(path, bytes).expect("a file");
    }
    assert!(read().is_err());
    let left = indexes(&folder);
    assert!(!left.is_empty() && left.len() < 20, "{left:?}");
}

#[test]
fn a_gap_makes_a_state_due_which_closes_it() {
    let place = Fixture::new();
    // The folder above it is missing, as if a disk weren't mounted.
    let archive = place.start("disk/archive");
    note(&archive, 1..3);
    wait_until("both are lost", || archive.figures().lost == 2);
    assert_eq!(archive.figures().gaps, 1);
    let keep = |index| archive.keep_state(GROUP, index, NOW, |put| put(b"state"));
    assert!(keep(2).is_err());
    assert!(!archive.wants_state(GROUP), "it was just tried");
    place.now.fetch_add(AGAIN_MS, Ordering::Relaxed);
    assert!(archive.wants_state(GROUP));
    fs::create_dir(place.dir.path().join("disk")).expect("a directory");
    keep(1).expect("it is written");
    assert_eq!(archive.figures().gaps, 1, "it lacks the second entry");
    keep(2).expect("it is written");
    assert_eq!(archive.figures().gaps, 0);
    note(&archive, [3, 9]);
    assert_eq!(
        archive.figures().gaps,
        1,
        "a snapshot has replaced the entries between"
    );
}

#[test]
fn files_that_no_moment_needs_are_deleted() {
    let place = Fixture::new();
    let archive = place.start("archive");
    let folder = archive.folders[2].clone();
    writer::create_folders(&archive.folders).expect("folders");
    let times = [9, 8, 4, 1].map(|days| NOW - days * DAY_MS);
    for time in times {
        fs::write(LogFile::new(&folder, time).path, "").expect("a file");
        fs::write(StateFile::new(&folder, GROUP, 1, time).path, "").expect("a file");
    }
    writer::delete_old(&folder, NOW, 3, &[GROUP].into()).expect("a folder");
    let found = files_in(&folder).expect("a folder");
    let logs: Vec<Millis> = found.logs.iter().map(|log| log.begin).collect();
    assert_eq!(logs, times[1..], "the second one ends four days ago");
    let mut states: Vec<Millis> = found.states.iter().map(|state| state.time).collect();
    states.sort_unstable();
    assert_eq!(states, times[2..]);
}

/// A group with a replica on the node, during some months.
struct Used {
    group: u32,
    is_written: fn(u64) -> bool,
    /// The times of its entries. The first one has the index 1.
    entries: Vec<Millis>,
}

impl Used {
    /// Whether the files have a state from which a replay of this moment can begin, and all entries from there to the moment.
    fn is_restorable(&self, moment: Millis, states: &[StateFile], archived: &BTreeSet<(u32, u64)>) -> bool {
        let last = self.entries.partition_point(|time| *time <= moment) as u64;
        let early = states
            .iter()
            .filter(|state| state.group == self.group && state.time + 20_000 <= moment);
        let begin = early.map(|state| state.index).max();
        begin.is_some_and(|begin| (begin + 1..=last).all(|index| archived.contains(&(self.group, index))))
    }
}

#[test]
fn each_moment_of_the_last_days_stays_restorable_for_months_in_bounded_space() {
    const STEP_MS: Millis = DAY_MS / 2;
    let place = Fixture::new();
    let archive = place.start("archive");
    let folder = archive.folders[2].clone();
    let kinds: [fn(u64) -> bool; 3] = [|_| true, |step| step == 0, |step| step % 41 == 0];
    let used = |(group, is_written)| Used {
        group,
        is_written,
        entries: Vec::new(),
    };
    let mut groups: Vec<Used> = (0..).zip(kinds).map(used).collect();
    // The node is off for twelve days.
    for step in (0..200).filter(|step| !(100..124).contains(step)) {
        let now = NOW + step * STEP_MS;
        place.now.store(now, Ordering::Relaxed);
        let before = archive.figures().written;
        archive.follow(
            &groups
                .iter()
                .map(|used| (used.group, used.entries.len() as u64))
                .collect(),
        );
        let mut bytes = 0;
        for used in groups.iter_mut().filter(|used| (used.is_written)(step)) {
            used.entries.push(now);
            archive.note(used.group, used.entries.len() as u64, Bytes::new());
            bytes += 20;
        }
        wait_until("all is written", || archive.figures().written == before + bytes);
        for used in groups.iter().filter(|used| archive.wants_state(used.group)) {
            let (index, time) = (used.entries.len() as u64, used.entries[used.entries.len() - 1]);
            archive
                .keep_state(used.group, index, time, |put| put(b"state"))
                .expect("it is written");
        }

        let found = files_in(&folder).expect("a folder");
        let entries = found.logs.iter().flat_map(|log| log.entries().expect("it opens"));
        let entries = entries.map(|entry| entry.expect("it can be read"));
        let archived = entries.map(|entry| (entry.group, entry.index)).collect();
        // The newest file isn't synced yet.
        for moment in (1..=6)
            .map(|back| now - back * STEP_MS)
            .filter(|moment| *moment > NOW)
        {
            for used in &groups {
                let group = used.group;
                assert!(
                    used.is_restorable(moment, &found.states, &archived),
                    "group {group}, step {step}"
                );
            }
        }
        let counts = [found.logs.len(), found.ends.len(), found.states.len()];
        assert!(counts.iter().all(|count| *count <= 21), "step {step}: {counts:?}");
    }
}

#[test]
fn ends_are_read_back_and_groups_with_gaps_do_not_count_as_archived() {
    let place = Fixture::new();
    let archive = place.start("archive");
    let folder = archive.folders[2].clone();
    let lists: [&[(u32, u64)]; 4] = [&[(GROUP, 2), (7, 1)], &[(GROUP, 2), (7, 1)], &[], &[(GROUP, 3)]];
    let ends = |(time, indexes): (u64, &[(u32, u64)])| LogEnds {
        time,
        indexes: indexes.to_vec(),
    };
    let all: Vec<LogEnds> = (NOW..).zip(lists).map(ends).collect();
    for ends in &all {
        archive.note_ends(ends.clone());
    }
    note(&archive, 1..3);
    assert_eq!(archive.follow(&[(GROUP, 2), (7, 1)].into()), [7, GROUP]);
    assert_eq!(
        archive.follow(&[(GROUP, 9), (7, 1)].into()),
        [7],
        "a snapshot was installed"
    );
    assert_eq!(archive.figures().gaps, 1);
    assert_eq!(archive.follow(&[(7, 1)].into()), [7]);
    assert_eq!(archive.figures().gaps, 0, "the replica has moved away");
    drop(archive);
    wait_until("all is written", || {
        let mut read = Vec::new();
        for file in files_in(&folder).unwrap_or_default().ends.values() {
            file.read_ends(|ends| read.push(ends.clone()))
                .expect("it can be read");
        }
        read == all
    });
}

#[test]
fn files_that_a_mount_hides_leave_a_gap() {
    let place = Fixture::new();
    let archive = place.start("archive");
    note(&archive, 1..3);
    wait_until("both are written", || archive.figures().written > 300);
    fs::rename(place.dir.path().join("archive"), place.dir.path().join("hidden")).expect("a folder");
    writer::create_folders(&archive.folders).expect("folders");
    place.now.fetch_add(2000, Ordering::Relaxed);
    archive.note_ends(LogEnds::default());
    wait_until("the gap is noticed", || archive.figures().gaps == 1);
}

#[test]
fn entries_that_do_not_fit_into_the_queue_leave_a_gap() {
    let large = Bytes::from(vec![0; ARCHIVE_QUEUE_BYTES_MAX.get() / 2]);
    for (payload, fitting) in [(Bytes::new(), ARCHIVE_QUEUE_MAX.get_u64()), (large, 2)] {
        let place = Fixture::new();
        // A queue that no writer reads.
        let (queue, waiting) = sync_channel(ARCHIVE_QUEUE_MAX.get());
        let archive = Archive {
            queue,
            ..place.start("archive")
        };
        (0..=fitting).for_each(|index| archive.note(GROUP, index, payload.clone()));
        assert_eq!(waiting.try_iter().count() as u64, fitting);
        assert_eq!(archive.known.groups.lock()[&GROUP].gap, Some(fitting));
    }
    ARCHIVE_QUEUE_MAX.assert_reached();
    ARCHIVE_QUEUE_BYTES_MAX.assert_reached();
}
