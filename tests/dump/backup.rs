//! A backup is of one moment, although clients go on with transactions over several shards, and fills a cluster of another shape.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate::base::protection::IMPORT_MARK;
use quorate::resp::Protocol;

use crate::dump::machine::words;
use crate::in_process;
use test_support::redis::Connection;
use test_support::resp::render;

const ACCOUNTS: u64 = 24;
const OPENING: i64 = 1000;
/// Transfers before the backup begins, and after it.
const TRANSFERS: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(20);
const LIBRARY: &str = "#!lua name=l\nredis.register_function('answer', function() return 42 end)";

pub fn quorate(args: &[&str], folder: &Path, node: Option<SocketAddr>) -> Output {
    test_support::deadline::arm();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(args).arg(folder);
    if let Some(node) = node {
        command.args(["--addr", &node.to_string()]);
    }
    command.output().expect("the program runs")
}

pub fn succeed(args: &[&str], folder: &Path, node: Option<SocketAddr>) {
    let ran = quorate(args, folder, node);
    assert!(
        ran.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&ran.stderr)
    );
}

/// Sends lines to a memcached port, and returns all that it answers.
pub fn memcached(address: SocketAddr, lines: &[&str]) -> String {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    let sent = stream.write_all(format!("{}\r\nquit\r\n", lines.join("\r\n")).as_bytes());
    sent.and_then(|()| io::read_to_string(stream))
        .expect("it answers")
}

pub fn ask(connection: &mut Connection, command: &[&str]) -> String {
    render(&connection.call(&words(command)))
}

fn number(connection: &mut Connection, key: &str) -> i64 {
    let text = ask(connection, &["GET", key]);
    text.trim_matches('"').parse().expect("a number")
}

fn account(n: u64) -> String {
    format!("account:{}", n % ACCOUNTS)
}

/// Moves money until the end. Each transfer also counts at two keys, which are mostly on two further shards.
fn transfer(node: SocketAddr, first: u64, made: &AtomicU64, ends: &AtomicBool) {
    let mut connection = Connection::open(node, Protocol::Resp3);
    for n in (first..).step_by(7) {
        if ends.load(Ordering::SeqCst) {
            return;
        }
        let (from, to) = (account(n), account(n * n + 1));
        for command in [
            &["MULTI"][..],
            &["DECRBY", &from, "3"],
            &["INCRBY", &to, "3"],
            &["INCR", "count:a"],
            &["INCR", "count:b"],
        ] {
            ask(&mut connection, command);
        }
        let done = ask(&mut connection, &["EXEC"]);
        assert!(!done.contains("(error)"), "{done}");
        made.fetch_add(1, Ordering::SeqCst);
    }
}

/// Returns false if the transfers don't go on.
fn wait_for_more(made: &AtomicU64) -> bool {
    let (begun, limit) = (Instant::now(), made.load(Ordering::SeqCst) + TRANSFERS);
    while made.load(Ordering::SeqCst) < limit {
        if begun.elapsed() > TIMEOUT {
            return false;
        }
        thread::yield_now();
    }
    true
}

/// Backs a cluster up while clients use it.
fn back_up(folder: &Path) {
    let cluster = in_process::start(3, 4);
    let nodes = cluster.addrs();
    let mut client = Connection::open(nodes[0], Protocol::Resp3);
    for n in 0..ACCOUNTS {
        ask(&mut client, &["SET", &account(n), &OPENING.to_string()]);
    }
    assert_eq!(ask(&mut client, &["FUNCTION", "LOAD", LIBRARY]), "\"l\"");
    ask(
        &mut client,
        &["ACL", "SETUSER", "ann", "on", ">secret", "~account:*", "+get"],
    );
    ask(&mut client, &["SELECT", "3"]);
    ask(&mut client, &["SADD", "set", "a", "b"]);
    let (made, ends) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for (node, first) in nodes.iter().zip(1..) {
            let (made, ends) = (&made, &ends);
            scope.spawn(move || transfer(*node, first, made, ends));
        }
        let before = wait_for_more(&made);
        let backed_up = quorate(&["backup", "--keep", "2"], folder, Some(nodes[1]));
        let after = wait_for_more(&made);
        // Before anything can fail, because the threads have to end.
        ends.store(true, Ordering::SeqCst);
        assert!(before && after, "the transfers don't go on");
        let said = String::from_utf8_lossy(&backed_up.stderr);
        assert!(backed_up.status.success(), "{said}");
    });
}

#[test]
fn a_backup_under_load_is_of_one_moment_and_fills_another_cluster() {
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let folder = folder.path();
    back_up(folder);
    succeed(&["backup", "verify"], folder, None);

    let cluster = in_process::start(5, 7);
    let node = cluster.addrs()[4];
    succeed(&["restore"], folder, Some(node));
    let mut client = Connection::open(node, Protocol::Resp3);
    let total: i64 = (0..ACCOUNTS).map(|n| number(&mut client, &account(n))).sum();
    assert_eq!(total, ACCOUNTS.cast_signed() * OPENING);
    let counted = number(&mut client, "count:a");
    assert!(counted >= TRANSFERS.cast_signed());
    assert_eq!(number(&mut client, "count:b"), counted);
    assert_eq!(ask(&mut client, &["FCALL", "answer", "0"]), "(integer) 42");
    ask(&mut client, &["SELECT", "3"]);
    assert_eq!(ask(&mut client, &["SCARD", "set"]), "(integer) 2");
    assert_eq!(ask(&mut client, &["AUTH", "ann", "secret"]), "OK");

    let again = quorate(&["restore"], folder, Some(node));
    let said = String::from_utf8_lossy(&again.stderr);
    assert!(!again.status.success() && said.contains("--replace"), "{said}");

    damage(folder);
    let verified = quorate(&["backup", "verify"], folder, None);
    assert_eq!(verified.status.code(), Some(1));
}

#[test]
fn backups_right_after_each_other_are_all_kept() {
    const BACKUPS: usize = 3;
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let cluster = in_process::start(1, 1);
    for _ in 0..BACKUPS {
        succeed(&["backup"], folder.path(), Some(cluster.addrs()[0]));
    }
    let entries = std::fs::read_dir(folder.path()).expect("a folder");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    assert_eq!(paths.filter(|path| path.is_dir()).count(), BACKUPS);
}

#[test]
fn tar_unpacks_a_backup_from_standard_output() {
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let cluster = in_process::start(1, 2);
    let sent = quorate(&["backup"], Path::new("-"), Some(cluster.addrs()[0]));
    assert!(sent.status.success(), "{}", String::from_utf8_lossy(&sent.stderr));
    std::fs::write(folder.path().join("backup.tar"), sent.stdout).expect("room");
    let tar = Command::new("tar")
        .args(["-xf", "backup.tar"])
        .current_dir(folder.path())
        .status();
    assert!(tar.expect("tar is installed").success());
    succeed(&["backup", "verify"], folder.path(), None);
}

#[test]
fn keep_is_refused_for_a_backup_to_standard_output() {
    let cluster = in_process::start(1, 1);
    let ran = quorate(
        &["backup", "--keep", "2"],
        Path::new("-"),
        Some(cluster.addrs()[0]),
    );
    let said = String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(2), "{said}");
    assert!(
        said.contains("--keep cannot delete") && said.contains("name a directory or a bucket"),
        "{said}"
    );
    assert!(ran.stdout.is_empty(), "an archive was written all the same");
}

#[test]
fn a_restore_says_why_the_cluster_has_fewer_keys_than_the_backup() {
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let cluster = in_process::start(1, 1);
    let node = cluster.addrs()[0];
    let client = &mut Connection::open(node, Protocol::Resp3);
    // On a busy machine, a short time may be over before the backup is taken.
    for millis in ["500", "4000", "30000"] {
        ask(client, &["SET", "brief", "1", "PX", millis]);
        succeed(&["backup"], folder.path(), Some(node));
        if ask(client, &["EXISTS", "brief"]) == "(integer) 1" {
            break;
        }
    }
    while ask(client, &["EXISTS", "brief"]) == "(integer) 1" {
        thread::yield_now();
    }
    let ran = quorate(&["restore", "--replace"], folder.path(), Some(node));
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(
        ran.status.success() && said.contains("have expired since"),
        "{said}"
    );
}

/// Changes a byte in the largest file of a backup.
fn damage(folder: &Path) {
    let backup = std::fs::read_dir(folder)
        .expect("a folder")
        .filter_map(Result::ok);
    let mut backup = backup.filter(|entry| entry.path().join("manifest.json").exists());
    let backup = backup.next().expect("there is a backup").path();
    let files = std::fs::read_dir(backup)
        .expect("a folder")
        .filter_map(Result::ok);
    let size = |entry: &std::fs::DirEntry| entry.metadata().map_or(0, |facts| facts.len());
    let largest = files
        .filter(|entry| entry.file_name() != "manifest.json")
        .max_by_key(size)
        .expect("there are files");
    let mut bytes = std::fs::read(largest.path()).expect("a file");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(largest.path(), bytes).expect("room");
}

/// The bug: the nightly job ran after a restore was interrupted, and replaced the backup that was being restored.
#[test]
fn a_backup_during_a_restore_replaces_no_other() {
    const MARK: &str = r#"{"from": "a backup", "held": 0, "releasing": false, "place": {"Files": [[0, 0]]}}"#;
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let cluster = in_process::start(1, 1);
    let (folder, node) = (folder.path(), cluster.addrs()[0]);
    let mut client = Connection::open(node, Protocol::Resp3);
    let keep = |count| {
        quorate(&["backup", "--keep", count], folder, Some(node))
            .status
            .code()
    };
    let backups = || {
        let all = std::fs::read_dir(folder).expect("it is there").flatten();
        let folders = all.map(|entry| entry.path()).filter(|path| path.is_dir());
        Vec::from_iter(folders.collect::<std::collections::BTreeSet<_>>())
    };
    ask(&mut client, &["SET", "key", "1"]);
    assert_eq!(keep("1"), Some(0));
    let whole = backups().remove(0);
    ask(&mut client, &["DEL", "key"]);
    assert_eq!(ask(&mut client, &["SET", IMPORT_MARK, MARK]), "OK");
    assert_eq!((keep("1"), backups().len()), (Some(3), 2));

    let refused = quorate(&["restore", "--replace"], folder, Some(node));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && said.contains(&*whole.to_string_lossy()),
        "{said}"
    );
    succeed(&["restore", "--replace"], &whole, Some(node));
    assert_eq!(number(&mut client, "key"), 1);
    assert_eq!((keep("2"), backups().len()), (Some(0), 3));
    assert_eq!((keep("1"), backups().len()), (Some(0), 1));
}
