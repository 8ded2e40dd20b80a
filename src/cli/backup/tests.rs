//! Backups in directories and archives.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate::import::{Contents, Readable};
use sha2::{Digest, Sha256};

use super::archive;
use super::manifest::{FORMAT, FileFacts, Manifest, NAME};
use super::place::Place;
use super::shelf::Shelf;
use super::stored::{Stored, Summing};

const DAY: u64 = 86_400_000;
const SHARD: &str = "shard-0.rdb";
const KEYS: &[u8] = b"some keys";

/// Of a day in March 2026.
fn manifest(cluster: &str, day: u64) -> Manifest {
    Manifest {
        feeds: Vec::new(),
        format: FORMAT,
        cluster: cluster.into(),
        time: (20_512 + day) * DAY,
        nodes: [(1, "0.1.0".into())].into(),
        databases: 16,
        version: 7,
        files: vec![FileFacts {
            name: SHARD.into(),
            bytes: KEYS.len() as u64,
            sha256: hex::encode(Sha256::digest(KEYS)),
            contents: Contents::default(),
            ahead_ms: 0,
        }],
        users: None,
        settings: None,
    }
}

/// Adds a backup, and returns its folder.
fn add(shelf: &Shelf, cluster: &str, day: u64) -> PathBuf {
    add_as(shelf, &manifest(cluster, day))
}

fn add_as(shelf: &Shelf, manifest: &Manifest) -> PathBuf {
    let unfinished = shelf.begin(&manifest.cluster, manifest.time).unwrap().unwrap();
    fs::write(unfinished.place().join(SHARD).to_string(), KEYS).unwrap();
    unfinished.finish(manifest).unwrap().to_string().into()
}

fn check(stored: &Stored) -> io::Result<()> {
    let facts = &stored.manifest.files[0];
    Summing::new(&stored.file(facts)?, &|_| {})?.check(facts)
}

#[test]
fn the_newest_backup_in_a_directory_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let shelf = Shelf::open(dir.path()).unwrap();
    assert!(Stored::find(dir.path()).is_err());
    let all = [2, 3, 1, 4, 5].map(|day| add(&shelf, "ab", day));
    fs::rename(&all[3], dir.path().join("before-the-upgrade")).unwrap();
    fs::remove_file(all[4].join(NAME)).unwrap();
    assert_eq!(Stored::find(&all[0]).unwrap().manifest, manifest("ab", 2));
    assert!(
        Stored::find(dir.path())
            .unwrap()
            .name
            .ends_with("2026-03-03T00-00-00Z")
    );
    let mode = fs::metadata(all[1].join(NAME)).unwrap().permissions().mode();
    assert_eq!(mode & 0o77, 0, "others can read it");
    fs::write(all[1].join(NAME), r#"{"format": 2}"#).unwrap();
    assert!(Stored::find(dir.path()).is_err_and(|why| why.contains("newer release")));
}

#[test]
fn versions_after_a_restore_are_higher_than_those_that_the_cluster_gave_after_the_backup() {
    let manifest = manifest("ab", 1);
    // Twelve hours with 5000 log entries a second.
    let last = manifest.version + 12 * 3600 * 5000;
    assert!(manifest.version_at(manifest.time + DAY / 2) > last);
    assert!(
        manifest.version_at(manifest.time - DAY) > last,
        "a clock is wrong"
    );
    assert!(
        manifest.version_at(manifest.time - 1000) > manifest.version + 60 * 5000,
        "a clock is behind"
    );
    assert!(manifest.version_at(manifest.time + 4000 * DAY) < 1 << 37);
}

#[test]
fn a_file_with_another_size_content_or_place_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let folder = add(&Shelf::open(dir.path()).unwrap(), "ab", 1);
    let mut stored = Stored::find(&folder).unwrap();
    for content in ["some keys", "some kexs", "some"] {
        fs::write(folder.join(SHARD), content).unwrap();
        assert_eq!(check(&stored).is_ok(), content.as_bytes() == KEYS);
    }
    fs::remove_file(folder.join(SHARD)).unwrap();
    assert!(check(&stored).is_err());
    stored.manifest.files[0].name = "../a.rdb".into();
    assert!(check(&stored).is_err_and(|e| e.to_string().contains("not the name")));
}

#[test]
fn a_backup_that_is_not_finished_costs_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let shelf = Shelf::open(dir.path()).unwrap();
    let first = add(&shelf, "ab", 1);
    let time = manifest("ab", 1).time;
    assert!(
        shelf.begin("ab", time + 999).unwrap().is_none(),
        "it is of the same second"
    );
    let left = shelf
        .begin("ab", time + DAY)
        .unwrap()
        .unwrap()
        .place()
        .to_string();
    // It was deleted, and is put back as a killed process would leave it.
    fs::create_dir(&left).unwrap();
    assert!(Shelf::open(dir.path()).is_err(), "it is in use");
    drop(shelf);
    assert!(Shelf::open(dir.path()).is_ok());
    assert!(first.exists() && !Path::new(&left).exists());
}

#[test]
fn only_complete_backups_of_the_same_cluster_are_counted_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let shelf = Shelf::open(dir.path()).unwrap();
    let (other, renamed) = (add(&shelf, "cd", 1), dir.path().join("0-of-the-user"));
    fs::rename(add(&shelf, "ab", 2), &renamed).unwrap();
    let all = [3, 4, 5, 6].map(|day| add(&shelf, "ab", day));
    fs::remove_file(all[2].join(SHARD)).unwrap();
    let left = |count: usize, day: u64| {
        shelf.keep(count, &manifest("ab", day)).unwrap();
        all.each_ref().map(|folder| folder.exists())
    };
    assert_eq!(left(3, 6), [true; 4]);
    assert_eq!(left(1, 3), [true; 4], "the others are newer");
    assert_eq!(left(2, 6), [false, true, true, true]);
    assert!(other.exists() && renamed.exists());
}

#[test]
fn a_backup_that_cannot_give_back_all_keys_replaces_no_other() {
    let flaws: [fn(&mut Contents); 2] = [
        |contents| contents.is_partial = true,
        |contents| contents.refused.push("key \"big\": it is too large".into()),
    ];
    for flaw in flaws {
        let dir = tempfile::tempdir().unwrap();
        let shelf = Shelf::open(dir.path()).unwrap();
        let (whole, mut flawed) = (add(&shelf, "ab", 1), manifest("ab", 2));
        flaw(&mut flawed.files[0].contents);
        add_as(&shelf, &flawed);
        shelf.keep(1, &flawed).unwrap();
        add(&shelf, "ab", 3);
        shelf.keep(2, &manifest("ab", 3)).unwrap();
        assert!(whole.exists());
    }
}

#[test]
fn a_backup_that_is_dated_in_the_future_is_not_taken_for_the_newest() {
    let dir = tempfile::tempdir().unwrap();
    let shelf = Shelf::open(dir.path()).unwrap();
    let ahead = add(&shelf, "ab", 100 * 365);
    assert!(Stored::find(dir.path()).is_ok(), "there is no choice");
    add(&shelf, "ab", 1);
    let why = Stored::find(dir.path()).err().expect("either may be the newest");
    assert!(why.contains("future") && why.contains("2026-03-01"), "{why}");
    assert!(Stored::find(&ahead).is_ok());
}

#[test]
fn an_archive_is_read_from_a_file_or_a_pipe_unless_it_is_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let folder = Place::Disk(add(&Shelf::open(dir.path()).unwrap(), "ab", 1));
    let (file, mut bytes) = (dir.path().join("backup.tar"), Vec::<u8>::new());
    archive::write(&folder, &manifest("ab", 1), &mut bytes).unwrap();
    for length in [0, 100, 300, 515, 1024, 1600, bytes.len()] {
        fs::write(&file, &bytes[..length]).unwrap();
        assert_eq!(Stored::find(&file).is_ok(), length == bytes.len(), "{length}");
    }
    check(&Stored::find(&file).unwrap()).unwrap();

    let (from, mut to) = io::pipe().unwrap();
    to.write_all(&bytes).unwrap();
    drop(to);
    let blob = archive::seekable("a pipe".into(), File::from(OwnedFd::from(from))).unwrap();
    let (_, members) = archive::read(&blob).unwrap();
    let (mut reader, mut rest) = (members[SHARD].reader().unwrap(), String::new());
    reader.seek(SeekFrom::Start(5)).unwrap();
    reader.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "keys");
}

#[test]
fn a_url_is_never_taken_for_a_path() {
    for url in [
        "gs://b/x",
        "sftp://ann:hush@host/x",
        "file:///x",
        "s3:/b/x",
        "S3://b",
    ] {
        let why = Place::parse(Path::new(url)).err().expect(url);
        assert!(why.contains("not supported") && !why.contains("hush"), "{why}");
    }
    for path in ["./s3:/b/x", "/a/b://c", "at-03:00/x"] {
        assert!(matches!(Place::parse(Path::new(path)), Ok(Place::Disk(_))));
    }
}

#[test]
fn backups_that_are_dated_in_the_future_take_no_place_of_those_to_keep() {
    let dir = tempfile::tempdir().unwrap();
    let shelf = Shelf::open(dir.path()).unwrap();
    let all = [30, 1, 2, 3].map(|day| add(&shelf, "ab", day));
    shelf.keep(2, &manifest("ab", 3)).unwrap();
    assert_eq!(all.map(|folder| folder.exists()), [true, false, true, true]);
}
